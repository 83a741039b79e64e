//! Replicates the safe keys of deduplication exchanges to every node, from feature level 1 on.
//!
//! New keys are sent to all connected peers, and their publishes are confirmed once the live ones
//! have answered. A node that may have missed keys fetches them from each peer, one page at a time.
//! A key that fails to arrive lets a duplicate through, and never loses a message.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::Frame;
use leveret_cluster::wire::dedup::{DedupMessage, ExchangeName};
use leveret_engine::exchange::deduplication::{Stamp, StampedKey};
use leveret_engine::{Confirm, Timestamp};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::state::{Armed, NodeState, Peers, Timer, Turn};

/// How long a confirm waits for a peer to take its key, in milliseconds. Then it is sent anyway.
pub(super) const PEER_WAIT_MS: u64 = 2_000;

/// How long a fetch waits for its page before it is repeated, in milliseconds.
const FETCH_RETRY_MS: u64 = 500;

/// Keys per page, about 130 kB. One page per peer is in flight.
pub(super) const PAGE_KEYS: usize = 4096;

/// Sends deduplication keys to peers and fetches theirs.
pub(crate) struct KeySharing {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    sharing: Mutex<Sharing>,
    armed: Armed,
}

/// The batches and fetches that are in flight.
#[derive(Default)]
pub(super) struct Sharing {
    last_batch: u64,
    /// Oldest first; none stays longer than [`PEER_WAIT_MS`].
    batches: VecDeque<Batch>,
    fetches: BTreeMap<NodeId, Fetch>,
}

/// Confirms that wait until peers have their keys.
struct Batch {
    number: u64,
    deadline: Timestamp,
    awaited: SmallVec<[NodeId; 4]>,
    acks: Vec<Confirm>,
}

/// The keys that are still to be fetched from one peer.
#[derive(Default)]
struct Fetch {
    /// Where the next page of each exchange begins. The first exchange is being fetched.
    cursors: BTreeMap<ExchangeName, Stamp>,
    /// When the next request is due.
    due: Timestamp,
}

impl Sharing {
    /// Stops waiting for `peer` in the batches up to `batch`.
    fn answered(&mut self, peer: NodeId, batch: u64) {
        for waiting in self.batches.iter_mut().take_while(|it| it.number <= batch) {
            waiting.awaited.retain(|node| *node != peer);
        }
    }

    /// Fetches exchanges from `peer`, from their newest key on.
    fn fetch(&mut self, peer: NodeId, exchanges: &[ExchangeName]) {
        if !exchanges.is_empty() {
            let fetch = self.fetches.entry(peer).or_default();
            fetch.cursors.extend(exchanges.iter().map(|name| (name.clone(), Stamp::END)));
            fetch.due = Timestamp(0);
        }
    }

    /// Moves past a page, unless it answers a repeated or outdated request.
    fn advance_cursor(
        &mut self,
        peer: NodeId,
        exchange: ExchangeName,
        before: Stamp,
        next: Option<Stamp>,
    ) {
        let fetch = self.fetches.get_mut(&peer);
        if let Some(fetch) = fetch.filter(|it| it.cursors.get(&exchange) == Some(&before)) {
            fetch.cursors.remove(&exchange);
            fetch.cursors.extend(next.map(|next| (exchange, next)));
            fetch.due = Timestamp(0);
        }
        self.fetches.retain(|_, fetch| !fetch.cursors.is_empty());
    }
}

impl KeySharing {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            sharing: Mutex::default(),
            armed: Armed::default(),
        })
    }

    /// Sends safe keys to the peers. Returns `acks` if they need not wait for an answer.
    pub(super) fn share_keys(
        &self,
        keys: Vec<(ExchangeName, Vec<StampedKey>)>,
        acks: Vec<Confirm>,
        now: Timestamp,
    ) -> Vec<Confirm> {
        if keys.is_empty() || !self.shares_keys() {
            return acks;
        }
        // Under the lock, so that batches leave in order and a lost peer connection finds its batch
        // listed.
        let mut sharing = self.sharing.lock();
        sharing.last_batch += 1;
        let number = sharing.last_batch;
        let peers = self.peers.connected_nodes();
        let message = DedupMessage::Remember { batch: number, keys };
        peers.iter().for_each(|peer| self.peers.send_frame(*peer, Frame::Dedup(message.clone())));
        let awaited: SmallVec<_> = self
            .peers
            .with_metadata(|it| peers.into_iter().filter(|peer| it.is_live(*peer)).collect());
        if awaited.is_empty() || acks.is_empty() {
            return acks;
        }
        let deadline = now.plus(PEER_WAIT_MS);
        sharing.batches.push_back(Batch { number, deadline, awaited, acks });
        self.state.timers().arm(Timer::Dedup, &self.armed, Some(deadline));
        Vec::new()
    }

    /// Handles a message of a peer.
    pub(crate) fn receive(&self, from: NodeId, message: DedupMessage, now: Timestamp) {
        match message {
            DedupMessage::Remember { batch, keys } => {
                keys.iter()
                    .for_each(|(name, keys)| self.state.exchanges().merge_keys(name, keys, now));
                return self
                    .peers
                    .send_frame(from, Frame::Dedup(DedupMessage::Remembered { batch }));
            }
            DedupMessage::Fetch { exchange, before } => {
                return self.send_page(from, exchange, before, now);
            }
            DedupMessage::Remembered { batch } => self.sharing.lock().answered(from, batch),
            DedupMessage::Resync => {
                let exchanges = self.state.exchanges().deduplicating();
                self.sharing.lock().fetch(from, &exchanges);
            }
            DedupMessage::Page { exchange, before, keys, next } => {
                self.state.exchanges().merge_keys(&exchange, &keys, now);
                self.sharing.lock().advance_cursor(from, exchange, before, next);
            }
        }
        self.advance_sharing(now);
    }

    /// Starts a resync in both directions when the connection to `peer` comes up, since either side
    /// may have missed keys.
    pub(crate) fn peer_up(&self, peer: NodeId, now: Timestamp) {
        let exchanges = self.state.exchanges().deduplicating();
        if exchanges.is_empty() {
            return;
        }
        if self.shares_keys() {
            self.peers.send_frame(peer, Frame::Dedup(DedupMessage::Resync));
        }
        self.sharing.lock().fetch(peer, &exchanges);
        self.advance_sharing(now);
    }

    /// Stops confirms from waiting for `peer`, whose peer connection is down.
    pub(crate) fn peer_down(&self, peer: NodeId, now: Timestamp) {
        self.sharing.lock().answered(peer, u64::MAX);
        self.advance_sharing(now);
    }

    /// Schedules a fetch of the exchanges' keys from every connected peer. Does not lock the
    /// topology.
    pub(super) fn fetch_keys(&self, exchanges: &[ExchangeName]) {
        let mut sharing = self.sharing.lock();
        self.peers.connected_nodes().into_iter().for_each(|peer| sharing.fetch(peer, exchanges));
        if !sharing.fetches.is_empty() {
            self.state.timers().arm(Timer::Dedup, &self.armed, Some(Timestamp(0)));
        }
    }

    /// Replaces the keys of this node by those of its peers. A Raft snapshot does not show that an
    /// exchange was deleted and declared again, and keys of the old one must not suppress messages.
    pub(crate) fn refetch_keys(&self) {
        self.state.exchanges().clear_keys();
        self.fetch_keys(&self.state.exchanges().deduplicating());
    }

    /// Handles the timer.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.armed.reset();
        self.advance_sharing(now);
    }

    /// Sends the confirms and the fetches that are due.
    fn advance_sharing(&self, now: Timestamp) {
        let mut turn = Turn::new(now);
        let mut acks = Vec::new();
        {
            let mut sharing = self.sharing.lock();
            let is_done = |it: &mut Batch| it.awaited.is_empty() || it.deadline <= now;
            while let Some(batch) = sharing.batches.pop_front_if(is_done) {
                acks.extend(batch.acks);
            }
            let deadline = sharing.batches.front().map(|batch| batch.deadline);
            let due = deadline.into_iter().chain(self.send_fetches(&mut sharing, now)).min();
            self.state.timers().arm(Timer::Dedup, &self.armed, due);
        }
        acks.into_iter().for_each(|confirm| self.state.confirm_publisher(confirm, &mut turn));
        self.state.finish(&mut turn);
    }

    /// Sends the fetch requests that are due, and returns when the next one is. Below feature level
    /// 1, requests wait for the level to rise.
    fn send_fetches(&self, sharing: &mut Sharing, now: Timestamp) -> Option<Timestamp> {
        if sharing.fetches.is_empty() {
            return None;
        }
        // After a reconnect, `peer_up` restarts the fetch from the beginning.
        let connected = self.peers.connected_nodes();
        sharing.fetches.retain(|peer, _| connected.contains(peer));
        for (peer, fetch) in sharing.fetches.iter_mut().filter(|(_, it)| it.due <= now) {
            fetch.due = now.plus(FETCH_RETRY_MS);
            if let Some((exchange, before)) = fetch.cursors.first_key_value()
                && self.shares_keys()
            {
                let request = DedupMessage::Fetch { exchange: exchange.clone(), before: *before };
                self.peers.send_frame(*peer, Frame::Dedup(request));
            }
        }
        sharing.fetches.values().map(|fetch| fetch.due).min()
    }

    /// Responds to a fetch. A node whose topology may be stale could hold the keys of a deleted
    /// exchange, so it stays silent and the peer retries.
    fn send_page(&self, to: NodeId, exchange: ExchangeName, before: Stamp, now: Timestamp) {
        if !self.state.is_current(now) {
            return;
        }
        let cell = self.state.exchanges().find(&exchange.0, &exchange.1);
        let page = cell.and_then(|cell| cell.with_keys(|keys| keys.page(before, PAGE_KEYS)));
        let (keys, next) = page.unwrap_or_default();
        self.peers
            .send_frame(to, Frame::Dedup(DedupMessage::Page { exchange, before, keys, next }));
    }

    fn shares_keys(&self) -> bool {
        self.peers.is_cluster_at(FeatureLevel::V1)
    }
}
