//! Holds the origin node's proxies: one for each queue that its clients use through the leader.
//!
//! A proxy has the state that must survive a failover: unconfirmed publishes, consumers, unacked
//! deliveries and buffered settlements.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::{NodeId, ProducerId};
use leveret_cluster::wire::calls::ProxyCall;
use leveret_cluster::wire::proxy::{ProxyRequest, Roster, SettleAction, SettledRange};
use leveret_engine::seq::RangeSet;
use leveret_engine::{
    Amendment, Confirm, ConnectionId, ConsumerId, ConsumerNotice, Effects, Queue, QueueId, Seq,
    SeqRange, Settle, Timestamp,
};
use leveret_frontend::memory::StalledPublishes;
use parking_lot::{Condvar, Mutex, ReentrantMutex, RwLock};

use super::annotations::HeldAnnotations;
use super::numbers::PublishNumbers;
use super::producer::{Producer, Refused};
use super::rejections::RecentRejections;
use super::settlements::settle_of;
use crate::state::{
    IdMap, Leads, NodeState, Peers, ProxyConsumer, Route, Service, assert_not_routing,
    connection_of, count_visits, range_of, ranges_of, row,
};

/// The maximum number of ended producers buffered while no leader is reachable. The leader keeps
/// the state of any others until this node restarts.
const ENDED_MAX: usize = 4096;

/// The maximum number of settled ranges buffered per queue while no leader is reachable. Further
/// ones are dropped, and their messages are redelivered.
const LATE_MAX: usize = 4096;

/// The maximum number of recent acks per queue that are repeated on a resync, because they may have
/// been lost in flight.
const ACKED_MAX: u64 = 4096;

/// How long publishes, requests and consumers wait for a reachable leader, and publishes and gets
/// for a quorum queue's majority, in milliseconds.
pub(super) const WAIT_MS: u64 = 60_000;

/// The proxies of this node, by queue.
pub(crate) struct ProxyTable {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    by_queue: RwLock<IdMap<QueueId, Arc<QueueProxy>>>,
    /// The queues whose proxies are due for [`Self::review_active`].
    active: Mutex<Vec<QueueId>>,
    /// See [`Self::lock_consumers`].
    consumer_lock: ReentrantMutex<()>,
    numbers: PublishNumbers,
    annotations: HeldAnnotations,
}

/// The origin node's state for one queue that its clients use through the leader.
pub(crate) struct QueueProxy {
    pub(crate) id: QueueId,
    pub(super) state: Mutex<ProxyState>,
    /// Notified whenever [`ProxyState::sending`] has passed on a block.
    pub(super) sent: Condvar,
    /// Whether the proxy is listed for the next review.
    is_active: AtomicBool,
}

/// The route that a proxy's state belongs to. The proxy resynchronizes when that is not the queue's
/// current route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Followed {
    /// The proxy has sent nothing yet.
    #[default]
    Unused,
    /// The leader of this route has been sent all of the proxy's state.
    Synced(Route),
    /// The state was last at this leader, and must be sent again whatever the route is: the local
    /// queue has handed over its consumers, or has turned down work because it does not lead yet.
    Detached(Leads),
}

impl Followed {
    /// Returns the leader that last had the proxy's consumers.
    pub(super) fn leader(self) -> Option<Leads> {
        match self {
            Self::Unused => None,
            Self::Synced(route) => Some(route.leads()),
            Self::Detached(leader) => Some(leader),
        }
    }

    /// Records that the local queue has turned down work.
    pub(super) fn detach(&mut self) {
        *self = Self::Detached(self.leader().unwrap_or(Leads::Here));
    }
}

#[derive(Default)]
pub(super) struct ProxyState {
    pub(super) followed: Followed,
    pub(super) producers: IdMap<ConnectionId, Producer>,
    /// The connections with unsent publishes, in sending order.
    pub(super) waiting: VecDeque<ConnectionId>,
    /// The connection whose publishes a thread is passing to the local queue.
    pub(super) sending: Option<ConnectionId>,
    /// Whether a request has begun to wait for publishes since the last attempt to send some.
    pub(super) has_waiting_request: bool,
    /// When work began to wait for [`Service::Full`].
    degraded_since: Option<Timestamp>,
    /// When work began to wait for a reachable leader.
    unreachable_since: Option<Timestamp>,
    pub(super) consumers: IdMap<ConsumerId, Arc<ProxyConsumer>>,
    /// Unacked messages that local clients hold and no entry of `consumers` tracks: from
    /// `basic.get`, dropped consumers and earlier leaders, including this node.
    pub(super) earlier: RangeSet,
    /// Deliveries of the local queue that were settled before [`Self::inherit`] listed them.
    pub(super) settled_early: RangeSet,
    /// The most recent acks, which a failing leader may not have received.
    acked: RangeSet,
    pub(super) rejected: RecentRejections,
    /// Settlements buffered while no leader was reachable.
    pub(super) late: Vec<SettledRange>,
    /// Producers that ended while no leader was reachable.
    pub(super) ended: Vec<ProducerId>,
    /// Whether a client cancelled a consumer while no leader was reachable.
    pub(super) consumer_left: bool,
}

impl ProxyState {
    /// Returns whether a request would overtake a publish of `connection` below `number`.
    pub(super) fn has_waiting_before(&self, connection: ConnectionId, number: u64) -> bool {
        self.producers.get(&connection).is_some_and(|producer| {
            producer.has_unsent_before(number)
                || self.sending == Some(connection) && producer.has_unconfirmed_before(number)
        })
    }

    pub(super) fn has_unconfirmed(&self, connection: ConnectionId) -> bool {
        self.producers.get(&connection).is_some_and(|producer| !producer.is_done())
    }

    /// Records an unacked message that a client fetched with `basic.get`.
    pub(super) fn note_fetched(&mut self, position: Seq) {
        self.earlier.insert(position.0..position.0 + 1);
    }

    /// Returns whether a client holds this message from a `basic.get`.
    pub(super) fn holds(&self, position: Seq) -> bool {
        self.earlier.leading_run(position.0..position.0 + 1).1
    }

    /// Takes over the unacked messages that the local queue has delivered to local clients.
    pub(super) fn inherit(&mut self, mut unacked: RangeSet) {
        std::mem::take(&mut self.settled_early).iter().for_each(|it| _ = unacked.remove(it));
        unacked.iter().for_each(|range| self.earlier.insert(range));
    }

    /// Returns whether a member of a group has yet to move to the local queue.
    pub(super) fn has_moving_member(&self, peers: &Peers) -> bool {
        self.consumers
            .values()
            .any(|it| it.is_member() && it.is_announced() && it.must_resume(peers))
    }

    /// Gives a member of a group the offsets that it holds from the local queue. Call it before
    /// [`Self::inherit`].
    pub(super) fn inherit_member(&self, id: ConsumerId, held: &[SeqRange]) {
        let Some(member) = self.consumers.get(&id) else { return };
        let mut unacked = RangeSet::new();
        held.iter().for_each(|range| unacked.insert(row(*range)));
        let n_settled: u64 = self.settled_early.iter().map(|range| unacked.remove(range)).sum();
        member.inherit_held(&ranges_of(&unacked), n_settled > 0);
    }

    /// Records a settlement that the local queue does not see.
    pub(super) fn note_forwarded(&mut self, settle: &Settle) {
        let is_proxied = settle.consumer.is_some_and(|id| self.consumers.contains_key(&id));
        self.note_settled(settle);
        if self.earlier.remove(row(settle.range)) < u64::from(settle.range.n) && !is_proxied {
            self.settled_early.insert(row(settle.range));
        }
    }

    /// Removes a consumer. Its unacked messages stay with its channel.
    pub(super) fn drop_consumer(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.consumers.remove(&id) {
            let unacked = consumer.release_unacked();
            unacked.into_iter().for_each(|range| self.earlier.insert(row(range)));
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

    /// Buffers the end of a producer until a leader is reachable.
    pub(super) fn note_ended(&mut self, producer: ProducerId) {
        if self.ended.len() < ENDED_MAX {
            self.ended.push(producer);
        }
    }

    /// Records a settlement, and removes a cancelled consumer that has no unacked messages left.
    pub(super) fn note_settled(&mut self, settle: &Settle) {
        let Some(id) = settle.consumer else { return };
        let Some(consumer) = self.consumers.get(&id) else { return };
        consumer.note_settlement(settle.how);
        if consumer.settled(settle.range) {
            self.consumers.remove(&id);
        }
    }

    /// Records acks that were sent to the leader, keeping the newest [`ACKED_MAX`].
    pub(super) fn note_acked(&mut self, acked: impl IntoIterator<Item = SeqRange>) {
        acked.into_iter().for_each(|range| self.acked.insert(row(range)));
        while self.acked.len() > ACKED_MAX
            && let Some(oldest) = self.acked.first()
        {
            let excess = self.acked.len() - ACKED_MAX;
            self.acked.remove(oldest.start..oldest.end.min(oldest.start + excess));
        }
    }

    /// Buffers settlements until a leader is reachable, up to [`LATE_MAX`].
    pub(super) fn buffer_settles(&mut self, settles: impl IntoIterator<Item = SettledRange>) {
        let room = LATE_MAX.saturating_sub(self.late.len());
        self.late.extend(settles.into_iter().take(room));
    }

    /// Takes the buffered settlements and the recent acks.
    pub(super) fn take_buffered_settles(&mut self) -> Vec<SettledRange> {
        let mut late = std::mem::take(&mut self.late);
        let acked = std::mem::take(&mut self.acked);
        // Name no real consumer, because the leader may have redelivered these messages.
        let consumer = Some(ConsumerId::GET);
        let to_ack = |row| SettledRange { consumer, range: range_of(&row), how: SettleAction::Ack };
        late.extend(acked.iter().map(to_ack));
        late
    }

    /// Splits settlements into those for the local leader's deliveries and those for an earlier
    /// leader's, and forgets the latter messages.
    pub(super) fn split_earlier(&mut self, settles: &[Settle]) -> (Vec<Settle>, Vec<Settle>) {
        let mut present = Vec::new();
        let mut earlier = Vec::new();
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

    /// Returns the worst service that work has endured for [`WAIT_MS`]. Updates the timers.
    pub(super) fn overdue(
        &mut self,
        service: Service,
        has_requests: bool,
        now: Timestamp,
    ) -> Service {
        // Publishes that were sent before a peer connection broke are unconfirmed, but not in
        // `waiting`.
        let waits = service != Service::Full
            && (has_requests
                || !self.waiting.is_empty()
                || self.producers.values().any(|producer| !producer.is_done())
                || self.consumers.values().any(|consumer| !consumer.is_cancelled()));
        let is_over = |since: &mut Option<Timestamp>, lasts: bool| {
            *since = lasts.then(|| since.unwrap_or(now));
            let is_early = Regression::ShortOutageRefuses.is_planted();
            since.is_some_and(|since| now.since(since) >= WAIT_MS || is_early)
        };
        let is_degraded = is_over(&mut self.degraded_since, waits);
        if is_over(&mut self.unreachable_since, waits && service == Service::Unreachable) {
            Service::Unreachable
        } else if is_degraded {
            Service::NoMajority
        } else {
            Service::Full
        }
    }

    /// Adds the publishes to `stalled`, if the queue was unavailable at the last review.
    pub(super) fn add_stalled_publishes(&self, stalled: &mut StalledPublishes) {
        if self.degraded_since.is_some() {
            self.producers.values().for_each(|producer| producer.add_to(stalled));
        }
    }

    /// Gives a connection's publishes a place among those to send, unless they have one.
    pub(super) fn note_unsent(&mut self, connection: ConnectionId) {
        if !self.waiting.contains(&connection) {
            self.waiting.push_back(connection);
        }
    }

    /// Records that an outage holds up the unsent publishes.
    pub(super) fn note_held_up(&mut self) {
        for connection in &self.waiting {
            if let Some(producer) = self.producers.get_mut(connection) {
                producer.was_held_up = true;
            }
        }
    }

    /// Marks a connection's unconfirmed publishes for resending.
    pub(super) fn rewind(&mut self, connection: ConnectionId) {
        let Some(producer) = self.producers.get_mut(&connection) else { return };
        producer.rewind();
        if producer.has_more() {
            self.note_unsent(connection);
        }
    }

    /// Returns whether a timeout is running, or work waits for a periodic retry.
    pub(super) fn needs_review(&self) -> bool {
        self.degraded_since.is_some()
            || matches!(self.followed, Followed::Detached(_))
            || !self.waiting.is_empty() && !self.producers.is_empty()
            || self.consumers.values().any(|consumer| consumer.is_held_up())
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

    /// Nacks the publishes of all clients. Returns the nacks, and the dropped messages that
    /// requested no confirm, with their number.
    pub(super) fn refuse_publishes(&mut self) -> (Vec<Confirm>, Vec<Refused>, u64) {
        let mut confirms = Vec::new();
        self.producers.values_mut().for_each(|publisher| publisher.nack_all(&mut confirms));
        let n_dropped = self.producers.values_mut().map(Producer::take_dropped).sum();
        let refused = self.producers.values_mut().map(Producer::take_refused).collect();
        let gone = self.producers.extract_if(|_, publisher| publisher.is_over());
        let gone: Vec<_> = gone.map(|(_, publisher)| publisher.id).collect();
        gone.into_iter().for_each(|producer| self.note_ended(producer));
        (confirms, refused, n_dropped)
    }
}

impl ProxyTable {
    pub(crate) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            by_queue: RwLock::default(),
            active: Mutex::default(),
            consumer_lock: ReentrantMutex::default(),
            numbers: PublishNumbers::default(),
            annotations: HeldAnnotations::default(),
        })
    }

    pub(super) fn get(&self, queue: QueueId) -> Option<Arc<QueueProxy>> {
        let proxy = self.by_queue.read().get(&queue).cloned();
        proxy.inspect(|proxy| self.activate(proxy))
    }

    pub(super) fn get_or_create(&self, queue: QueueId) -> Arc<QueueProxy> {
        if let Some(proxy) = self.get(queue) {
            return proxy;
        }
        let (state, is_active) = Default::default();
        let new = || Arc::new(QueueProxy { id: queue, state, sent: Condvar::new(), is_active });
        let proxy = Arc::clone(self.by_queue.write().entry(queue).or_insert_with(new));
        self.activate(&proxy);
        proxy
    }

    pub(super) fn all(&self) -> Vec<Arc<QueueProxy>> {
        let all: Vec<_> = self.by_queue.read().values().cloned().collect();
        count_visits(all.len());
        all.iter().for_each(|proxy| self.activate(proxy));
        all
    }

    /// Lists a proxy for the next review. It costs one atomic load until then.
    #[inline]
    fn activate(&self, proxy: &QueueProxy) {
        if !proxy.is_active.load(Ordering::SeqCst) && !proxy.is_active.swap(true, Ordering::SeqCst)
        {
            self.active.lock().push(proxy.id);
        }
    }

    /// Calls `review` with each proxy that was looked up since its last review, or for which that
    /// review returned `true`. Every change of a proxy, its leader or its peer connection looks it
    /// up, so idle proxies cost nothing.
    pub(super) fn review_active(&self, mut review: impl FnMut(&QueueProxy) -> bool) {
        let mut active = std::mem::take(&mut *self.active.lock());
        active.sort_unstable();
        count_visits(active.len());
        for queue in active {
            let Some(proxy) = self.by_queue.read().get(&queue).cloned() else { continue };
            proxy.is_active.store(false, Ordering::SeqCst);
            fence(Ordering::SeqCst);
            // A thread that has looked the proxy up earlier may change it after this review.
            let is_in_use = Arc::strong_count(&proxy) > 2;
            if review(&proxy) || is_in_use {
                self.activate(&proxy);
            }
        }
    }

    /// Removes the proxy of a deleted queue.
    pub(super) fn remove(&self, queue: QueueId) {
        self.by_queue.write().remove(&queue);
        self.annotations.forget(queue);
    }

    /// Returns the annotations whose settlements have yet to be sent or applied.
    pub(crate) fn annotations(&self) -> &HeldAnnotations {
        &self.annotations
    }

    /// Passes the annotations for `settles` to the local leader, which must apply those next.
    #[inline]
    pub(super) fn annotate(
        &self,
        queue: &mut Queue,
        settles: impl IntoIterator<Item = Settle>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for (position, amendment) in self.annotations.take(queue.id(), settles) {
            let Some(author) = amendment.author else {
                queue.annotate(position, &amendment.annotation, now, fx);
                continue;
            };
            if let Err(error) = queue.amend(position, &amendment, now, fx) {
                self.state.notify_consumer(queue.id(), author, ConsumerNotice::AmendRefused(error));
            }
        }
    }

    /// Sends settlements to a queue's leader, after their annotations.
    pub(super) fn send_settles(&self, leader: NodeId, queue: QueueId, settles: Vec<SettledRange>) {
        let amendments = self.annotations.take(queue, settles.iter().map(settle_of));
        self.send_amended(leader, queue, settles, amendments);
    }

    /// Like [`Self::send_settles`], with annotations that the caller has taken.
    pub(super) fn send_amended(
        &self,
        leader: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
        amendments: Vec<(Seq, Amendment)>,
    ) {
        for (position, amendment) in amendments {
            if amendment.author.is_some() {
                self.peers.send_frame(leader, ProxyCall::Amend { queue, position, amendment });
                continue;
            }
            let annotation = amendment.annotation;
            self.peers.send_request(leader, ProxyRequest::Annotate { queue, position, annotation });
        }
        self.peers.send_request(leader, ProxyRequest::Settle { queue, settles });
    }

    /// Returns the source of each new producer's first publish number.
    pub(super) fn numbers(&self) -> &PublishNumbers {
        &self.numbers
    }

    /// Returns the proxy for a new publish or request. Records the current leader if none is
    /// recorded, so that a later change triggers a resync.
    pub(super) fn get_for_request(&self, queue: QueueId) -> Arc<QueueProxy> {
        let proxy = self.get_or_create(queue);
        let mut state = proxy.state.lock();
        if state.followed == Followed::Unused {
            state.followed = Followed::Synced(self.peers.route(queue));
        }
        drop(state);
        proxy
    }

    /// Takes the consumer lock, which stops consumers from moving between a local queue and its
    /// proxy. Hold it to move, start or cancel a consumer; otherwise a moving consumer is found in
    /// neither place. A standalone node needs no lock.
    pub(crate) fn lock_consumers(&self) -> Option<impl Sized + '_> {
        assert_not_routing();
        self.peers.membership().map(|_| self.consumer_lock.lock())
    }

    /// Returns whether a local producer is still publishing to a queue, or waits for confirms.
    pub(super) fn has_producer(&self, queue: QueueId, producer: ProducerId) -> bool {
        let Some(proxy) = self.by_queue.read().get(&queue).cloned() else { return false };
        let state = proxy.state.lock();
        state.producers.get(&connection_of(producer)).is_some_and(|it| it.id == producer)
    }

    /// Returns a local client's proxied consumer.
    pub(crate) fn consumer(&self, queue: QueueId, id: ConsumerId) -> Option<Arc<ProxyConsumer>> {
        self.peers.membership()?;
        self.get(queue)?.state.lock().consumers.get(&id).cloned()
    }

    /// Forwards or buffers another node's settlements for a queue that this node does not lead.
    pub(super) fn forward_settles(&self, from: NodeId, queue: QueueId, settles: Vec<SettledRange>) {
        match self.peers.leader_of(queue) {
            // Never send them back to their sender, which could loop.
            Leads::There(leader) if leader != from && self.peers.is_reachable(leader) => {
                self.send_settles(leader, queue, settles);
            }
            _ => self.get_or_create(queue).state.lock().buffer_settles(settles),
        }
    }

    /// Buffers settlements until the local replica becomes the leader. The caller holds the queue's
    /// lock, so that cannot happen first.
    pub(super) fn buffer_until_leader(&self, queue: QueueId, settles: Vec<SettledRange>) {
        let proxy = self.get_or_create(queue);
        let mut state = proxy.state.lock();
        state.followed.detach();
        state.buffer_settles(settles);
    }
}
