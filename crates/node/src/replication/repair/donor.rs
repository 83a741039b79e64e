//! [`Donor`]: gives a replica's intact messages to a peer whose chunk for them is damaged.
//!
//! Any replica answers, in sync or not. The store's writer does the work, so no chunk is written or
//! deleted meanwhile. Each response is a copy of a chunk, so it waits for room on its connection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::repair::{RepairMessage, RepairRequest};
use leveret_engine::queue::storage::excerpt::Excerpt;
use leveret_engine::{SeqRange, Timestamp};
use leveret_store::{ChunkKey, MessageStore, StoreError};
use parking_lot::Mutex;

use super::damage::ATTEMPTS_MAX;
use crate::state::{Holdings, NodeState, QueueCell, Sender, chunk_key};

/// The result of reading a chunk.
pub(super) enum ChunkRead {
    Intact(Bytes),
    Failed {
        /// Whether the peer may count the chunk's messages as absent from this node.
        is_lasting: bool,
    },
}

/// Reads a chunk of a queue, and reports a failure.
type ChunkReader<'a> = &'a dyn Fn(&Arc<QueueCell>, ChunkKey) -> ChunkRead;

/// Answers the repair requests of peers.
pub(super) struct Donor {
    state: Arc<NodeState>,
    requests: Mutex<BTreeMap<NodeId, Requests>>,
}

/// The requests of one peer.
#[derive(Default)]
struct Requests {
    /// The newest [`ATTEMPTS_MAX`]. The peer repeats an older one that it still needs.
    waiting: VecDeque<RepairRequest>,
    /// The bytes that may follow a wait for the connection, even if others have filled it again.
    turn_bytes: usize,
}

/// A response that is being sent.
struct Response<'a> {
    state: &'a NodeState,
    to: NodeId,
    request: RepairRequest,
    n_excerpts: usize,
    bytes: usize,
}

impl Donor {
    pub(super) fn new(state: &Arc<NodeState>) -> Self {
        Self { state: Arc::clone(state), requests: Mutex::default() }
    }

    pub(super) fn enqueue(&self, from: NodeId, request: RepairRequest) {
        {
            let mut requests = self.requests.lock();
            let of_peer = &mut requests.entry(from).or_default().waiting;
            if of_peer.len() == ATTEMPTS_MAX {
                of_peer.pop_front();
            }
            of_peer.push_back(request);
        }
        self.state.journal().request_tasks();
    }

    /// Gives a turn to the responses for a peer whose connection has had room.
    pub(super) fn resume(&self, to: NodeId) {
        if let Some(of_peer) = self.requests.lock().get_mut(&to) {
            of_peer.turn_bytes = self.state.peers().send_queues().budget_bytes(to);
        }
        self.state.journal().request_tasks();
    }

    pub(super) fn serve(&self, read: ChunkReader<'_>, store: &dyn MessageStore) {
        let peers = Vec::from_iter(self.requests.lock().keys().copied());
        for to in peers {
            for request in std::iter::from_fn(|| self.take_request(to)).take(ATTEMPTS_MAX) {
                let mut response =
                    Response { state: &self.state, to, request, n_excerpts: 0, bytes: 0 };
                let is_exhaustive = response.send_excerpts(read, store);
                let attempt = request.attempt;
                let n_excerpts = response.n_excerpts;
                let end = RepairMessage::End { attempt, n_excerpts, is_exhaustive };
                self.state.peers().send_frame(to, end);
                if let Some(of_peer) = self.requests.lock().get_mut(&to) {
                    of_peer.turn_bytes = of_peer.turn_bytes.saturating_sub(response.bytes);
                }
            }
        }
    }

    /// Takes the oldest request of a peer, if its response may be sent now.
    fn take_request(&self, to: NodeId) -> Option<RepairRequest> {
        let mut requests = self.requests.lock();
        let of_peer = requests.get_mut(&to)?;
        let may_send = of_peer.turn_bytes > 0
            || self.state.peers().send_queues().admits(to, Sender::Repairs(to));
        let request = of_peer.waiting.pop_front_if(|_| may_send);
        if of_peer.waiting.is_empty() {
            requests.remove(&to);
        }
        request
    }
}

impl Response<'_> {
    /// Sends the wanted messages that this node has. Returns whether it certainly has no others.
    fn send_excerpts(&mut self, read: ChunkReader<'_>, store: &dyn MessageStore) -> bool {
        // Without a queue or a replica, one of the two nodes has yet to apply an assignment.
        let Some(cell) = self.state.queues().get(self.request.queue) else { return false };
        let Some(holdings) = self.holdings(&cell) else { return false };
        holdings.excerpts.iter().for_each(|excerpt| self.send(excerpt, holdings.certain));
        let Ok(chunks) = self.chunks(&cell, &holdings, store) else { return false };
        let mut is_exhaustive = holdings.is_exhaustive;
        for (key, arrived_at) in chunks {
            match read(&cell, key) {
                ChunkRead::Intact(data) => {
                    if let Ok(excerpt) = Excerpt::decode(&data, arrived_at) {
                        self.send(&excerpt, self.request.wanted);
                    }
                }
                ChunkRead::Failed { is_lasting } => is_exhaustive &= is_lasting,
            }
        }
        is_exhaustive
    }

    fn holdings(&self, cell: &QueueCell) -> Option<Holdings> {
        let queue = cell.queue.lock();
        cell.replica.lock().as_ref()?.holdings(&queue, &self.request)
    }

    /// Returns the stored chunks to read, each with the arrival time of its first message.
    fn chunks(
        &self,
        cell: &QueueCell,
        holdings: &Holdings,
        store: &dyn MessageStore,
    ) -> Result<BTreeMap<ChunkKey, Timestamp>, StoreError> {
        let mut chunks = BTreeMap::new();
        if let Some(slot) = cell.journal.slot() {
            let own = holdings.chunks.iter();
            chunks.extend(own.map(|chunk| (chunk_key(slot, chunk.id), chunk.arrived_at)));
        }
        if !holdings.has_other_chunks {
            return Ok(chunks);
        }
        let first = self.request.wanted.first;
        let end = self.request.wanted.end();
        for slot in cell.journal.slot().into_iter().chain(cell.journal.incoming()) {
            store.chunk_indexes(slot, &mut |key, index| {
                let overlaps = key.first_seq < end.index() && index.end_seq > first.index();
                if key.priority == first.level() && overlaps {
                    chunks.insert(key, Timestamp(index.first_at));
                }
            })?;
        }
        Ok(chunks)
    }

    fn send(&mut self, excerpt: &Excerpt, positions: SeqRange) {
        let Some(data) = excerpt.encode(positions) else { return };
        self.bytes += data.len();
        let attempt = self.request.attempt;
        let arrived_at = excerpt.arrived_at;
        let message = RepairMessage::Excerpt { attempt, arrived_at, data: data.into() };
        self.state.peers().send_frame(self.to, message);
        self.n_excerpts += 1;
    }
}
