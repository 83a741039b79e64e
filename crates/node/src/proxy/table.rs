//! The proxies of this node: one for each queue that its clients use through the queue's leader.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use foldhash::HashSet;
use leveret_cluster::ids::{Epoch, Incarnation, NodeId, ProducerId};
use leveret_cluster::replication::ProducerState;
use leveret_cluster::wire::proxy::{ProxyRequest, Roster, SettleAction, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    Confirm, ConnectionId, ConsumerId, QueueId, Seq, SeqRange, Settle, Timestamp,
};
use parking_lot::{Mutex, ReentrantMutex, RwLock};

use super::leader::{Purges, RollCalls};
use super::numbers::PublishNumbers;
use super::origin::RequestTable;
use super::producer::Producer;
use crate::metadata::Transients;
use crate::node::Node;
use crate::proposals::PeerAcks;
use crate::remote::{ProducerTable, RemoteConsumers};
use crate::state::{IdMap, Leads, ProxyConsumer, range_of, ranges_of, row};

/// Sessions that have ended and whose leader could not be told, at most: what a leader remembers of the others goes when
/// this node starts again.
const ENDED_MAX: usize = 4096;

/// Ranges that clients have settled of one queue and nobody could be told of, at most: what is beyond is forgotten, and
/// delivered again.
const LATE_MAX: usize = 4096;

/// Messages of one queue that its next leader is told to be acknowledged although the last one was: what may be on its way.
const ACKED_MAX: u64 = 4096;

/// How long they wait, in milliseconds.
pub(super) const WAIT_MS: u64 = 60_000;

/// All that this node does for its clients with queues that it does not lead alone, and for clients of others.
#[derive(Default)]
pub(crate) struct Remote {
    pub(super) proxies: RwLock<IdMap<QueueId, Arc<QueueProxy>>>,
    /// See [`Node::lock_consumers`].
    moving: ReentrantMutex<()>,
    pub(super) requests: RequestTable,
    pub(crate) producers: ProducerTable,
    pub(crate) consumers: RemoteConsumers,
    pub(super) roll_calls: Mutex<RollCalls>,
    pub(super) purges: Purges,
    pub(crate) transients: Mutex<Transients>,
    pub(crate) acks: PeerAcks,
    pub(super) numbers: PublishNumbers,
    /// The nodes that this node's frames reach, with their starts.
    pub(crate) linked: RwLock<IdMap<NodeId, Incarnation>>,
    /// The nodes whose frames come here.
    pub(crate) heard: RwLock<HashSet<NodeId>>,
}

/// A queue as clients of this node use it by way of its leader.
pub(crate) struct QueueProxy {
    pub(crate) id: QueueId,
    pub(super) state: Mutex<ProxyState>,
}

#[derive(Default)]
pub(super) struct ProxyState {
    /// Who leads, as consumers know.
    pub(super) leader: Option<Leads>,
    /// Who leads in which epoch, as was last acted on.
    pub(super) followed: Option<(Leads, Epoch)>,
    /// Whether the queue here has not taken in what it was handed, since it did not lead yet.
    pub(super) awaits_leader: bool,
    pub(super) producers: IdMap<ConnectionId, Producer>,
    /// Those with something that the leader has not been sent.
    pub(super) waiting: VecDeque<ConnectionId>,
    /// Whether somebody is handing it over.
    pub(super) sending: bool,
    /// Since when nobody takes it.
    stuck_since: Option<Timestamp>,
    pub(super) consumers: IdMap<ConsumerId, Arc<ProxyConsumer>>,
    /// What clients of this node have from earlier leaders, or from this node when it led before, and have not settled;
    /// but for what is with `consumers`.
    pub(super) earlier: RangeSet,
    /// What clients have acknowledged last: a leader that dies may not have heard of it.
    acked: RangeSet,
    /// What clients have settled while nobody could be told.
    pub(super) late: Vec<SettledRange>,
    /// Sessions that have ended while nobody could be told.
    pub(super) ended: Vec<ProducerId>,
    /// Whether a client cancelled a consumer while no leader could be told.
    pub(super) consumer_left: bool,
}

impl ProxyState {
    /// A client has got a message of the queue's leader.
    pub(super) fn note_got(&mut self, position: Seq) {
        self.earlier.insert(position.0..position.0 + 1);
    }

    /// Forgets a consumer. What its client has of it stays with its channel.
    pub(super) fn drop_consumer(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.consumers.remove(&id) {
            let has = consumer.release_unacked();
            has.into_iter().for_each(|range| self.earlier.insert(row(range)));
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.producers.is_empty()
            && self.consumers.is_empty()
            && self.earlier.is_empty()
            && self.late.is_empty()
            && self.ended.is_empty()
    }

    pub(super) fn roster(&mut self) -> Roster {
        let consumer_left = std::mem::take(&mut self.consumer_left);
        let mut roster =
            Roster { held: ranges_of(&self.earlier), consumer_left, ..Roster::default() };
        let mut consumers: Vec<_> = self.consumers.values().collect();
        consumers.sort_by_key(|consumer| consumer.spec.id);
        for consumer in consumers {
            match (consumer.is_cancelled(), consumer.is_announced()) {
                (true, _) => roster.held.extend(consumer.held()),
                (false, true) => roster.running.push(consumer.spec.id),
                (false, false) => roster.starting.push(consumer.spec.id),
            }
        }
        roster
    }

    /// The part of `ranges` that clients have from earlier leaders and have not settled.
    pub(super) fn still_held(&self, ranges: &[SeqRange]) -> Vec<SeqRange> {
        let mut held = RangeSet::new();
        ranges.iter().for_each(|range| held.insert(row(*range)));
        let mut settled = held.clone();
        self.earlier.iter().for_each(|range| _ = settled.remove(range));
        settled.iter().for_each(|range| _ = held.remove(range));
        ranges_of(&held)
    }

    /// A session has ended, and the leader cannot be told now.
    pub(super) fn note_ended(&mut self, session: ProducerId) {
        if self.ended.len() < ENDED_MAX {
            self.ended.push(session);
        }
    }

    /// Notes that a client has settled a range.
    pub(super) fn note_settled(&mut self, settle: &Settle) {
        let Some(id) = settle.consumer else { return };
        if self.consumers.get(&id).is_some_and(|consumer| consumer.settled(settle.range)) {
            self.consumers.remove(&id);
        }
    }

    /// Notes what the leader is told to be acknowledged.
    pub(super) fn note_acked(&mut self, acked: impl IntoIterator<Item = SeqRange>) {
        acked.into_iter().for_each(|range| self.acked.insert(row(range)));
        while self.acked.len() > ACKED_MAX
            && let Some(oldest) = self.acked.first()
        {
            let excess = self.acked.len() - ACKED_MAX;
            self.acked.remove(oldest.start..oldest.end.min(oldest.start + excess));
        }
    }

    /// Keeps what clients have settled until somebody can be told.
    pub(super) fn buffer_settles(&mut self, settles: impl IntoIterator<Item = SettledRange>) {
        let room = LATE_MAX.saturating_sub(self.late.len());
        self.late.extend(settles.into_iter().take(room));
    }

    /// What the next leader is to hear first.
    pub(super) fn take_late(&mut self) -> Vec<SettledRange> {
        let (mut late, acked) = (std::mem::take(&mut self.late), std::mem::take(&mut self.acked));
        // No consumer that it knows: it may have delivered them again.
        let consumer = Some(ConsumerId::GET);
        let done = |row| SettledRange { consumer, range: range_of(&row), how: SettleAction::Ack };
        late.extend(acked.iter().map(done));
        late
    }

    /// Takes out of some settlements what was delivered by another leader than this node.
    pub(super) fn split_earlier(&mut self, settles: &[Settle]) -> (Vec<Settle>, Vec<Settle>) {
        let (mut present, mut earlier) = (Vec::new(), Vec::new());
        for settle in settles {
            let all = row(settle.range);
            let mut at = all.start;
            while at < all.end {
                let (end, is_earlier) = self.earlier.leading_run(at..all.end);
                let part = Settle { range: range_of(&(at..end)), ..*settle };
                if is_earlier {
                    self.earlier.remove(at..end);
                    earlier.push(part);
                } else {
                    present.push(part);
                }
                at = end;
            }
        }
        (present, earlier)
    }

    /// Whether something has waited for too long.
    pub(super) fn is_stuck(&mut self, is_reached: bool, is_asked: bool, now: Timestamp) -> bool {
        let consumes = || self.consumers.values().any(|consumer| !consumer.is_cancelled());
        if is_reached || self.waiting.is_empty() && !is_asked && !consumes() {
            self.stuck_since = None;
            return false;
        }
        now.since(*self.stuck_since.get_or_insert(now)) >= WAIT_MS
    }

    pub(super) fn cancel_consumers(&mut self) -> Vec<Arc<ProxyConsumer>> {
        let running = self.consumers.values().filter(|it| it.is_announced() && !it.is_cancelled());
        let mut running: Vec<_> = running.cloned().collect();
        running.sort_by_key(|consumer| consumer.spec.id);
        for consumer in &running {
            self.drop_consumer(consumer.spec.id);
            consumer.cancel();
        }
        running
    }

    /// Returns the nacks, and the number of messages that have no confirm to carry one.
    pub(super) fn refuse_publishes(&mut self) -> (Vec<Confirm>, u64) {
        let mut told = Vec::new();
        self.producers.values_mut().for_each(|publisher| publisher.nack_all(&mut told));
        let n_dropped = self.producers.values_mut().map(Producer::take_dropped).sum();
        let gone = self.producers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.id).collect();
        gone.into_iter().for_each(|session| self.note_ended(session));
        (told, n_dropped)
    }
}

impl Remote {
    pub(super) fn proxy(&self, queue: QueueId) -> Option<Arc<QueueProxy>> {
        self.proxies.read().get(&queue).cloned()
    }

    pub(super) fn proxy_or_new(&self, queue: QueueId) -> Arc<QueueProxy> {
        if let Some(proxy) = self.proxy(queue) {
            return proxy;
        }
        let mut all = self.proxies.write();
        let new = || Arc::new(QueueProxy { id: queue, state: Mutex::default() });
        Arc::clone(all.entry(queue).or_insert_with(new))
    }

    pub(super) fn all_proxies(&self) -> Vec<Arc<QueueProxy>> {
        self.proxies.read().values().cloned().collect()
    }

    /// What is known of the publishes to a queue that this node leads alone, for the log of its copies. Under the queue's lock.
    pub(crate) fn written_producers(&self, queue: QueueId) -> Vec<(ProducerId, u64)> {
        self.producers.written_producers(queue)
    }

    /// The log of a queue's copies ends: what it has of publishes in this reign stays known. Under the queue's lock.
    pub(crate) fn take_log_over(
        &self,
        queue: QueueId,
        reign: Epoch,
        log: Vec<(ProducerId, ProducerState)>,
    ) {
        self.producers.take_log_over(queue, reign, log);
    }

    /// Of what was taken from a queue that which clients of this node have.
    pub(crate) fn locally_unacked(&self, queue: QueueId, taken: Vec<SeqRange>) -> RangeSet {
        self.consumers.locally_unacked(queue, taken)
    }

    /// Forgets the remote consumers of a queue that is deleted or led elsewhere, and returns
    /// their nodes.
    pub(super) fn forget_consumers(&self, queue: QueueId) -> BTreeSet<NodeId> {
        self.roll_calls.lock().forget(queue);
        self.purges.forget_queue(queue);
        self.consumers.forget_queue(queue)
    }

    /// Whether this node's frames reach another one.
    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.linked.read().contains_key(&node)
    }

    /// Whether a node can be asked: frames go there, and answers come back. Each node connects to the other when it comes to
    /// it, so for a while they go one way only.
    pub(super) fn is_linked(&self, node: NodeId) -> bool {
        self.reaches(node) && self.heard.read().contains(&node)
    }
}

impl Node {
    /// A queue for somebody who is about to ask its leader: when another one leads, he begins again.
    pub(super) fn proxy_for_request(&self, queue: QueueId) -> Arc<QueueProxy> {
        let proxy = self.remote.proxy_or_new(queue);
        proxy.state.lock().followed.get_or_insert_with(|| self.leader_and_epoch(queue));
        proxy
    }

    /// Keeps consumers where they are, with their queue here or on the way to its leader. Whoever moves them holds this, and so
    /// does whoever begins or ends one: between the two places it would be missed.
    pub(crate) fn lock_consumers(&self) -> Option<impl Sized + '_> {
        self.membership().map(|_| self.remote.moving.lock())
    }

    /// The consumer of a client of this node, if its queue is led elsewhere.
    pub(crate) fn proxy_consumer(
        &self,
        queue: QueueId,
        id: ConsumerId,
    ) -> Option<Arc<ProxyConsumer>> {
        self.membership()?;
        self.remote.proxy(queue)?.state.lock().consumers.get(&id).cloned()
    }

    /// A node has settled messages with this one, which does not lead their queue any more, or not yet.
    pub(super) fn settle_elsewhere(
        &self,
        from: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
    ) {
        match self.leader_of(queue) {
            // Not back to where it may have come from.
            Leads::There(leader) if leader != from && self.remote.is_linked(leader) => {
                self.send_request(leader, ProxyRequest::Settle { queue, settles });
            }
            _ => self.remote.proxy_or_new(queue).state.lock().buffer_settles(settles),
        }
    }

    /// The queue here is about to lead: it hears of this when it does. Under the queue's lock, so that it cannot begin before
    /// this is noted.
    pub(super) fn settle_when_led(&self, queue: QueueId, settles: Vec<SettledRange>) {
        let proxy = self.remote.proxy_or_new(queue);
        let mut state = proxy.state.lock();
        state.awaits_leader = true;
        state.buffer_settles(settles);
    }
}
