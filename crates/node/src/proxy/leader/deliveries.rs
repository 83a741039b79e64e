//! Sends deliveries to the consumers of other nodes, within their credit and the peer connection's
//! budget.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::limits::Limits;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::wire::calls::DeliveryHold;
use leveret_cluster::wire::proxy::{DeliveryBatch, ProxyEvent};
use leveret_engine::{
    Budget, ConsumerId, Delivery, Effects, HandOver, Queue, QueueId, SeqRange, Settle, Settlement,
    Timestamp,
};
use leveret_frontend::memory::UNCOUNTED_BYTES_MAX;

use crate::executor::QueueExecutor;
use crate::proxy::packing::pack;
use crate::proxy::settlements::requeued;
use crate::remote::RemoteClients;
use crate::state::{NodeState, Peers, Turn, node_of_id, weight, window_step_bytes};

/// Takes messages for remote consumers and sends them to their nodes.
pub(crate) struct DeliverySender {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
}

impl DeliverySender {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
        })
    }

    pub(super) fn handle_finish(
        &self,
        from: NodeId,
        queue: QueueId,
        consumer: ConsumerId,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        if let Some(cell) = self.state.queues().get(queue) {
            let waiters = self.executor.with_queue(&cell, turn, |queue, fx| {
                let mut last = Vec::new();
                self.executor.stats().deliveries().count_remote_take(queue, consumer, |queue| {
                    queue.take_remaining(consumer, now, &mut last, fx);
                });
                self.send_taken(from, queue, &last, now, fx);
                let waiters = self.remote.consumers().mark_cancelled(from, consumer);
                queue.cancel(consumer, HandOver::AtOnce, now, fx);
                waiters
            });
            turn.ready_remote.extend(waiters);
        }
    }

    /// Sends a remote consumer its assigned messages, interleaved in queue order with those of the
    /// other consumers on its channel.
    pub(crate) fn serve_consumer(&self, consumer: ConsumerId, turn: &mut Turn<'_>) {
        let Some(cell) = self.remote.consumers().queue_of(consumer) else { return };
        let node = node_of_id(consumer.0);
        let now = turn.now;
        let mut taken = Vec::new();
        let mut more = true;
        while more {
            more = self.executor.with_queue(&cell, turn, |queue, fx| {
                let Some(room) = self.admit_pass(queue, consumer) else { return false };
                let bytes =
                    u32::try_from(room).unwrap_or(u32::MAX).min(Limits::get().delivery_pass_bytes);
                let budget = Budget { records: Limits::get().delivery_pass_records, bytes };
                let counts = self.executor.stats().deliveries();
                let more = counts.count_remote_take(queue, consumer, |queue| {
                    queue.take_in_order(consumer, budget, now, &mut taken, fx)
                });
                self.send_taken(node, queue, &taken, now, fx);
                taken.clear();
                more
            });
        }
    }

    /// Returns how many bytes a consumer may get now, or `None` if it has to wait.
    fn admit_pass(&self, queue: &Queue, consumer: ConsumerId) -> Option<u64> {
        let node = node_of_id(consumer.0);
        let send_queues = self.peers.send_queues();
        let mut room = self.remote.consumers().room(consumer)?;
        let are_large = has_large_messages(queue);
        let mut stopped_by = if are_large { DeliveryHold::All } else { DeliveryHold::AllSizes };
        if send_queues.has_hold(node) {
            let step_bytes = self.longest_window_step();
            room = room.min(step_bytes);
            let next = queue.next_in_order(consumer);
            if self.remote.consumers().note_if_behind(next, step_bytes, consumer) {
                stopped_by = DeliveryHold::Behind;
            }
        }
        send_queues
            .admits_deliveries(node, queue.id(), consumer, stopped_by, are_large)
            .then_some(room)
    }

    /// Returns the largest [`window_step_bytes`] of any release that can be in the cluster.
    fn longest_window_step(&self) -> u64 {
        if self.peers.is_cluster_at(FeatureLevel::V4) {
            window_step_bytes()
        } else {
            Limits::get().consumer_window_bytes / 2
        }
    }

    /// Sends deliveries to their origin node. The caller holds the queue's lock, so they arrive in
    /// order and a concurrent cancel sees all of them.
    fn send_taken(
        &self,
        node: NodeId,
        queue: &mut Queue,
        taken: &[Delivery],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        for delivery in taken {
            if self.note_sending(queue, delivery, now, fx) {
                let queue = queue.id();
                let consumer = delivery.consumer;
                let messages = encode_delivery(delivery);
                self.peers.send_event(node, ProxyEvent::Deliver { queue, consumer, messages });
            }
        }
    }

    /// Records a delivery as unacked. If its consumer is gone, requeues it and returns `false`.
    fn note_sending(
        &self,
        queue: &mut Queue,
        delivery: &Delivery,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Delivery { consumer, n, first_seq, .. } = *delivery;
        let range = SeqRange { first: first_seq, n };
        match self.remote.consumers().note_sent(consumer, range, weight(delivery)) {
            None => {
                let how = Settlement::Requeue;
                queue.settle(&[Settle { consumer: Some(consumer), range, how }], now, fx);
                return false;
            }
            Some(0) => {}
            // The consumer held these messages from an earlier leader, and they were requeued
            // meanwhile. They must not use its prefetch twice.
            Some(n_duplicates) => queue.discount_duplicates(consumer, n_duplicates, now, fx),
        }
        true
    }

    pub(super) fn handle_credit(&self, consumer: ConsumerId, limit: u32, turn: &mut Turn<'_>) {
        let Some(cell) = self.remote.consumers().queue_of(consumer) else { return };
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
            queue.remote_credit_changed(consumer, limit, now, fx)
        });
    }

    pub(super) fn handle_held_up(&self, from: NodeId, consumer: ConsumerId) {
        let Some(cell) = self.remote.consumers().queue_of(consumer) else { return };
        if cell.queue.lock().is_wanted_by_other_channel(consumer) {
            self.peers.send_event(from, ProxyEvent::Recall { queue: cell.id, consumer });
        }
    }

    pub(super) fn handle_put_back(
        &self,
        from: NodeId,
        consumer: ConsumerId,
        untaken: &[SeqRange],
        turn: &mut Turn<'_>,
    ) {
        let Some(cell) = self.remote.consumers().queue_of(consumer) else { return };
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
            let split =
                self.remote.consumers().split_settles(from, cell.id, &requeued(consumer, untaken));
            let ranges: Vec<_> = split.present.iter().map(|settled| settled.range).collect();
            queue.return_undelivered(consumer, &ranges, now, fx);
        });
    }
}

/// Returns whether the messages that wait for consumers are large on average. Those of a queue are
/// assigned, and so count as unacknowledged.
fn has_large_messages(queue: &Queue) -> bool {
    let counts = queue.counts();
    let (n, bytes) = match queue.is_stream() {
        true => (counts.ready, counts.ready_bytes),
        false => (counts.unacked, counts.unacked_bytes),
    };
    bytes > n.saturating_mul(UNCOUNTED_BYTES_MAX as u64)
}

pub(super) fn encode_delivery(delivery: &Delivery) -> DeliveryBatch {
    let records = delivery.first..delivery.first + delivery.n;
    DeliveryBatch {
        first: delivery.first_seq,
        redelivered: delivery.redelivered,
        returns: (delivery.returns.all, delivery.returns.failed),
        from_stream: delivery.from_stream,
        block: pack(&delivery.block, records),
    }
}
