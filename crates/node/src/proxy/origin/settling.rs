//! Forwards the acks, requeues and rejections of local clients to the queue's current leader.
//!
//! A client may settle a message that an earlier leader delivered. The new leader applies such a
//! settlement by the message's sequence number.

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{ProxyRequest, SettledRange};
use leveret_engine::view::holders::REST_UNTIL_SETTLED;
use leveret_engine::{
    ConsumerId, Delivery, Effects, Queue, QueueId, SeqRange, Settle, Settlement, Timestamp,
};

use crate::executor::QueueExecutor;
use crate::proxy::settlements::{settle_action, settle_earlier, settle_of};
use crate::proxy::table::{ProxyState, ProxyTable, QueueProxy};
use crate::state::{Leads, NodeState, Peers, QueueCell, Source, Turn, row};

/// Passes acks, requeues and rejections to the queue's leader, or buffers them while there is none.
pub(crate) struct SettleForwarder {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
}

fn requeue(consumer: ConsumerId, range: SeqRange) -> Settle {
    Settle { consumer: Some(consumer), range, how: Settlement::Requeue }
}

impl SettleForwarder {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
        })
    }

    /// Settles messages that another node, or an earlier leader, delivered. Returns `false` if the
    /// proxy is not involved; the caller then settles them on the local queue.
    pub(crate) fn settle_proxied(
        &self,
        queue: QueueId,
        settles: &[Settle],
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.peers.membership().is_none() {
            return false;
        }
        let Some(proxy) = self.proxies.get(queue) else {
            return match self.peers.leader_of(queue) {
                Leads::Here => false,
                leader => {
                    self.settle_at(leader, &self.proxies.get_or_create(queue), settles);
                    true
                }
            };
        };
        match self.peers.leader_of(queue) {
            Leads::Here => self.settle_here(&proxy, settles, turn),
            leader => {
                self.settle_at(leader, &proxy, settles);
                true
            }
        }
    }

    fn settle_at(&self, leads: Leads, proxy: &QueueProxy, settles: &[Settle]) {
        let to_wire = |settle: &Settle| {
            let Settle { consumer, range, how: settlement } = *settle;
            SettledRange { consumer, range, how: settle_action(settlement) }
        };
        let mut state = proxy.state.lock();
        settles.iter().for_each(|settle| state.note_forwarded(settle));
        match leads {
            Leads::There(leader) if self.peers.is_reachable(leader) => {
                let acks = settles.iter().filter(|settle| settle.how == Settlement::Ack);
                state.note_acked(acks.map(|settle| settle.range));
                let amendments = self.proxies.annotations().take(proxy.id, settles.iter().copied());
                let settles = Vec::from_iter(settles.iter().map(to_wire));
                state.rejected.note(&settles, amendments.clone());
                self.proxies.send_amended(leader, proxy.id, settles, amendments);
            }
            _ if Regression::ResetDropsAcks.is_planted()
                && settles.iter().all(|settle| settle.how == Settlement::Ack) => {}
            _ => state.buffer_settles(settles.iter().map(to_wire)),
        }
    }

    fn settle_here(&self, proxy: &QueueProxy, settles: &[Settle], turn: &mut Turn<'_>) -> bool {
        {
            let mut state = proxy.state.lock();
            // Consumers that have yet to move here must not resume with these messages.
            settles.iter().for_each(|settle| state.note_settled(settle));
            if state.earlier.is_empty() {
                return false;
            }
        }
        if let Some(cell) = self.state.queues().get(proxy.id) {
            self.settle_local(&cell, settles, turn);
            self.executor.poll_replica(&cell, turn);
        }
        true
    }

    /// Settles messages on the local queue, or passes the settlements on if it no longer leads.
    pub(crate) fn settle_local(
        &self,
        cell: &Arc<QueueCell>,
        settles: &[Settle],
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            if self.peers.membership().is_some() {
                return self.settle_in_cluster((cell, queue), settles, now, fx);
            }
            self.annotate_if_leader(queue, settles, now, fx);
            queue.settle(settles, now, fx);
        });
    }

    /// Settles messages if the local replica leads, and passes them on otherwise. Under the queue's
    /// lock each unacked message is known either to the queue or to its proxy, so a settlement
    /// cannot miss one that passes between them. Nor can the replica take over meanwhile.
    fn settle_in_cluster(
        &self,
        (cell, queue): (&QueueCell, &mut Queue),
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if let Some(driver) = cell.replica.lock().as_mut() {
            settles.iter().for_each(|settle| driver.forget_local_unacked(row(settle.range)));
        }
        let leads = self.peers.leader_of(cell.id);
        if !queue.is_leader() || leads != Leads::Here {
            let proxy = self.proxies.get_or_create(cell.id);
            self.settle_at(leads, &proxy, settles);
            if leads == Leads::Here {
                // They wait for a resync, and the replica may take over without a change of route.
                proxy.state.lock().followed.detach();
            }
            return;
        }
        self.annotate_if_leader(queue, settles, now, fx);
        let split = self.proxies.get(cell.id).and_then(|proxy| {
            let mut state = proxy.state.lock();
            (!state.earlier.is_empty()).then(|| state.split_earlier(settles))
        });
        match split {
            // Readers of a stream can hold the same offset from different leaders, so only the
            // stream can tell which deliveries are its own.
            Some((present, earlier)) if !queue.is_stream() => {
                settle_earlier((cell, queue), self.peers.me(), &earlier, now, fx);
                queue.settle(&present, now, fx);
            }
            _ => queue.settle(settles, now, fx),
        }
    }

    /// Applies the annotations for `settles`. On a follower they wait, as the settlements do.
    #[inline]
    pub(crate) fn annotate_if_leader(
        &self,
        queue: &mut Queue,
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if queue.is_leader() {
            self.proxies.annotate(queue, settles.iter().copied(), now, fx);
        }
    }

    /// Asks a queue's leader to rest a consumer. The request is not repeated: without it a late
    /// consumer is served as any other, and a rest ends by itself or when the consumer is resumed.
    pub(crate) fn rest(&self, queue: QueueId, consumer: ConsumerId, ms: u64, turn: &mut Turn<'_>) {
        match (self.peers.leader_of(queue), self.state.queues().get(queue)) {
            (Leads::Here, Some(cell)) => {
                let now = turn.now;
                self.executor.with_queue(&cell, turn, |queue, fx| {
                    queue.rest_consumer(consumer, ms, now, fx)
                });
            }
            (Leads::There(leader), _) if self.peers.uses_annotations() => {
                self.peers.send_request(leader, ProxyRequest::Rest { queue, consumer, ms });
                if ms == REST_UNTIL_SETTLED {
                    self.put_back_untaken(leader, queue, consumer);
                }
            }
            _ => {}
        }
    }

    /// Returns the deliveries that wait in the inbox of a released consumer, whose client may have
    /// stopped reading.
    fn put_back_untaken(&self, leader: NodeId, queue: QueueId, consumer: ConsumerId) {
        let Some(proxy) = self.proxies.get(queue) else { return };
        let state = proxy.state.lock();
        let untaken = state.consumers.get(&consumer).and_then(|it| it.withdraw(leader));
        if let Some((untaken, bytes)) = untaken {
            self.peers.send_request(leader, ProxyRequest::PutBack { queue, consumer, untaken });
            self.peers.send_request(leader, ProxyRequest::Room { queue, consumer, bytes });
            state.consumers.get(&consumer).inspect(|it| it.resend_flow(&self.peers));
        }
    }

    /// Returns deliveries that a consumer's client never saw to their places. Requeues them if the
    /// consumer is not with the queue's current leader.
    pub(crate) fn put_back(
        &self,
        (queue, consumer): (QueueId, ConsumerId),
        ranges: &[SeqRange],
        turn: &mut Turn<'_>,
    ) {
        let cell = self.state.queues().get(queue);
        let is_done = match (self.peers.leader_of(queue), &cell) {
            (Leads::Here, Some(cell)) => self.put_back_here(cell, consumer, ranges, turn),
            (Leads::There(leader), _) if self.peers.is_reachable(leader) => {
                self.put_back_at(leader, (queue, consumer), ranges)
            }
            _ => false,
        };
        if is_done {
            return;
        }
        let settles = Vec::from_iter(ranges.iter().map(|range| requeue(consumer, *range)));
        self.settle_at_leader(queue, &settles, turn);
    }

    /// Settles messages at their queue's leader, whichever node that is.
    pub(crate) fn settle_at_leader(&self, queue: QueueId, settles: &[Settle], turn: &mut Turn<'_>) {
        if !self.settle_proxied(queue, settles, turn)
            && let Some(cell) = self.state.queues().get(queue)
        {
            self.settle_local(&cell, settles, turn);
        }
    }

    /// Returns `false`, and does nothing, if an earlier leader may have delivered the messages.
    fn put_back_here(
        &self,
        cell: &Arc<QueueCell>,
        consumer: ConsumerId,
        ranges: &[SeqRange],
        turn: &mut Turn<'_>,
    ) -> bool {
        let now = turn.now;
        self.executor.with_queue(cell, turn, |queue, fx| {
            let is_moving = self.proxies.get(cell.id).is_some_and(|proxy| {
                let state = proxy.state.lock();
                !state.earlier.is_empty() || state.consumers.contains_key(&consumer)
            });
            if is_moving || !queue.is_leader() || queue.consumer(consumer).is_none() {
                return false;
            }
            if let Some(driver) = cell.replica.lock().as_mut() {
                ranges.iter().for_each(|range| driver.forget_local_unacked(row(*range)));
            }
            queue.return_undelivered(consumer, ranges, now, fx);
            true
        })
    }

    /// Returns `false`, and does nothing, unless the consumer is registered with `leader`. Its
    /// inbox is returned too, because those deliveries would overtake the others.
    fn put_back_at(
        &self,
        leader: NodeId,
        (queue, consumer): (QueueId, ConsumerId),
        ranges: &[SeqRange],
    ) -> bool {
        let Some(proxy) = self.proxies.get(queue) else { return false };
        let mut state = proxy.state.lock();
        let proxied = state.consumers.get(&consumer).filter(|it| it.attached_to() == Some(leader));
        let Some(proxied) = proxied else { return false };
        let (waiting, bytes) = proxied.withdraw(leader).unwrap_or_default();
        ranges.iter().for_each(|range| state.note_forwarded(&requeue(consumer, *range)));
        let untaken = ranges.iter().copied().chain(waiting).collect();
        self.peers.send_request(leader, ProxyRequest::PutBack { queue, consumer, untaken });
        if bytes > 0 {
            self.peers.send_request(leader, ProxyRequest::Room { queue, consumer, bytes });
        }
        true
    }

    /// Requeues a delivery for a consumer that its connection does not know. Either the queue is
    /// being deleted, or this node has just become the leader and the consume answer is still in
    /// the mailbox.
    #[cold]
    pub(crate) fn requeue_undelivered(
        &self,
        source: &Source,
        delivery: &Delivery,
        turn: &mut Turn<'_>,
    ) {
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let settle = requeue(delivery.consumer, range);
        match source {
            Source::Queue(cell) => self.settle_local(cell, &[settle], turn),
            Source::Proxy(consumer) => _ = self.settle_proxied(consumer.queue, &[settle], turn),
        }
    }

    /// Takes the settlements that a resync sends first: the buffered ones, and those to repeat.
    pub(super) fn take_unsure(
        &self,
        queue: QueueId,
        state: &mut ProxyState,
        now: Timestamp,
    ) -> Vec<SettledRange> {
        let mut settles = state.take_buffered_settles();
        for rejection in state.rejected.take() {
            for (position, amendment) in rejection.amendments {
                self.proxies.annotations().hold(queue, position, amendment, now);
            }
            settles.push(rejection.settled);
        }
        settles
    }

    pub(super) fn flush_buffered_settles(
        &self,
        queue: QueueId,
        leads: Leads,
        late: Vec<SettledRange>,
        turn: &mut Turn<'_>,
    ) {
        if late.is_empty() {
            return;
        }
        match (leads, self.state.queues().get(queue)) {
            (Leads::There(leader), _) if self.peers.is_reachable(leader) => {
                self.proxies.send_settles(leader, queue, late);
            }
            (Leads::Here, Some(cell)) => {
                let now = turn.now;
                self.executor.with_queue(&cell, turn, |queue, fx| {
                    if !queue.is_leader() {
                        return self.proxies.buffer_until_leader(cell.id, late);
                    }
                    let late: Vec<_> = late.iter().map(settle_of).collect();
                    self.annotate_if_leader(queue, &late, now, fx);
                    settle_earlier((&cell, queue), self.peers.me(), &late, now, fx);
                });
                self.executor.poll_replica(&cell, turn);
            }
            _ => {
                if let Some(proxy) = self.proxies.get(queue) {
                    proxy.state.lock().buffer_settles(late);
                }
            }
        }
    }
}
