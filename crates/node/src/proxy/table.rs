//! The proxies of this node: one for each queue that its clients use through the queue's leader.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::wire::proxy::{ProxyRequest, Roster, SettleAction, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    Confirm, ConnectionId, ConsumerId, QueueId, Seq, SeqRange, Settle, Timestamp,
};
use parking_lot::{Mutex, ReentrantMutex, RwLock};

use super::numbers::PublishNumbers;
use super::producer::Producer;
use crate::state::{IdMap, Leads, NodeState, Peers, ProxyConsumer, range_of, ranges_of, row};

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

/// The proxies of this node, by queue.
pub(crate) struct ProxyTable {
    peers: Arc<Peers>,
    by_queue: RwLock<IdMap<QueueId, Arc<QueueProxy>>>,
    /// See [`Self::lock_consumers`].
    moving: ReentrantMutex<()>,
    numbers: PublishNumbers,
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
        let mut confirm = held.clone();
        self.earlier.iter().for_each(|range| _ = confirm.remove(range));
        confirm.iter().for_each(|range| _ = held.remove(range));
        ranges_of(&held)
    }

    /// A session has ended, and the leader cannot be told now.
    pub(super) fn note_ended(&mut self, producer: ProducerId) {
        if self.ended.len() < ENDED_MAX {
            self.ended.push(producer);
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
        let mut confirms = Vec::new();
        self.producers.values_mut().for_each(|publisher| publisher.nack_all(&mut confirms));
        let n_dropped = self.producers.values_mut().map(Producer::take_dropped).sum();
        let gone = self.producers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.id).collect();
        gone.into_iter().for_each(|producer| self.note_ended(producer));
        (confirms, n_dropped)
    }
}

impl ProxyTable {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            peers: Arc::clone(state.peers()),
            by_queue: RwLock::default(),
            moving: ReentrantMutex::default(),
            numbers: PublishNumbers::default(),
        })
    }

    pub(super) fn get(&self, queue: QueueId) -> Option<Arc<QueueProxy>> {
        self.by_queue.read().get(&queue).cloned()
    }

    pub(super) fn get_or_create(&self, queue: QueueId) -> Arc<QueueProxy> {
        if let Some(proxy) = self.get(queue) {
            return proxy;
        }
        let mut all = self.by_queue.write();
        let new = || Arc::new(QueueProxy { id: queue, state: Mutex::default() });
        Arc::clone(all.entry(queue).or_insert_with(new))
    }

    pub(super) fn all(&self) -> Vec<Arc<QueueProxy>> {
        self.by_queue.read().values().cloned().collect()
    }

    /// Removes the proxy of a deleted queue.
    pub(super) fn remove(&self, queue: QueueId) {
        self.by_queue.write().remove(&queue);
    }

    /// Returns the source of each new producer's first publish number.
    pub(super) fn numbers(&self) -> &PublishNumbers {
        &self.numbers
    }

    /// A queue for somebody who is about to ask its leader: when another one leads, he begins again.
    pub(super) fn get_for_request(&self, queue: QueueId) -> Arc<QueueProxy> {
        let proxy = self.get_or_create(queue);
        proxy.state.lock().followed.get_or_insert_with(|| self.peers.leader_and_epoch(queue));
        proxy
    }

    /// Keeps consumers where they are, with their queue here or on the way to its leader. Whoever moves them holds this, and so
    /// does whoever begins or ends one: between the two places it would be missed.
    pub(crate) fn lock_consumers(&self) -> Option<impl Sized + '_> {
        self.peers.membership().map(|_| self.moving.lock())
    }

    /// The consumer of a client of this node, if its queue is led elsewhere.
    pub(crate) fn consumer(&self, queue: QueueId, id: ConsumerId) -> Option<Arc<ProxyConsumer>> {
        self.peers.membership()?;
        self.get(queue)?.state.lock().consumers.get(&id).cloned()
    }

    /// A node has settled messages with this one, which does not lead their queue any more, or not yet.
    pub(super) fn settle_elsewhere(
        &self,
        from: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
    ) {
        match self.peers.leader_of(queue) {
            // Not back to where it may have come from.
            Leads::There(leader) if leader != from && self.peers.is_linked(leader) => {
                self.peers.send_request(leader, ProxyRequest::Settle { queue, settles });
            }
            _ => self.get_or_create(queue).state.lock().buffer_settles(settles),
        }
    }

    /// The queue here is about to lead: it hears of this when it does. Under the queue's lock, so that it cannot begin before
    /// this is noted.
    pub(super) fn settle_when_led(&self, queue: QueueId, settles: Vec<SettledRange>) {
        let proxy = self.get_or_create(queue);
        let mut state = proxy.state.lock();
        state.awaits_leader = true;
        state.buffer_settles(settles);
    }
}
