//! Consumers of this node whose queues are led elsewhere: they come, take, and go.

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{ProxyRequest, SettleAction, SettledRange};
use leveret_engine::{
    Budget, ConsumerId, ConsumerSpec, Delivery, HandOver, QueueId, SeqRange, Timestamp,
};
use leveret_frontend::Event;

use super::ProxyConsumer;
use super::requests::{PendingRequest, RequestKind};
use crate::connections::ConnectionHandle;
use crate::effects::Turn;
use crate::mailbox::{Ready, Source};
use crate::node::Node;
use crate::peers::Leads;

impl Node {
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

    /// Asks the leader of a queue to take a consumer.
    pub(crate) fn consume_remote(
        &self,
        queue: QueueId,
        spec: ConsumerSpec,
        handle: &Arc<ConnectionHandle>,
        now: Timestamp,
    ) {
        let (channel, id) = (spec.channel, spec.id);
        let name = self.queue_meta(queue).map(|meta| Arc::clone(&meta.name)).unwrap_or_default();
        let consumer = Arc::new(ProxyConsumer::new((queue, name), spec, Arc::clone(handle)));
        let proxy = self.proxy_for_request(queue);
        {
            let mut state = proxy.state.lock();
            state.leader.get_or_insert_with(|| self.leader_of(queue));
            state.consumers.insert(id, Arc::clone(&consumer));
        }
        let kind = RequestKind::Consume { consumer, channel };
        self.request(PendingRequest { queue, handle: Arc::clone(handle), kind }, now);
    }

    /// The queue of a consumer is deleted. One that has not been answered yet is cancelled after that.
    pub(super) fn cancel_with_queue(&self, consumer: &ProxyConsumer, turn: &mut Turn<'_>) {
        consumer.release_unacked();
        if consumer.is_announced() && !consumer.is_cancelled() {
            consumer.cancel();
            self.notify_cancelled(consumer, turn);
        }
    }

    /// Tells a client, and whoever listens, that the broker has cancelled its consumer. No lock may be held.
    pub(super) fn notify_cancelled(&self, consumer: &ProxyConsumer, turn: &mut Turn<'_>) {
        let ProxyConsumer { queue_name, spec, handle, .. } = consumer;
        handle.mailbox.post(Event::Cancelled { channel: spec.channel, consumer: spec.id });
        self.publish_client_event(handle, turn, |client| {
            client.cancelled_by_broker(queue_name, spec)
        });
    }

    /// Takes what has come for a consumer at one time; says whether there is more of it.
    pub(crate) fn take_deliveries(
        &self,
        consumer: &ProxyConsumer,
        budget: Budget,
        out: &mut Vec<Delivery>,
    ) -> bool {
        let taken = consumer.take(budget, out);
        let (queue, id) = (consumer.queue, consumer.spec.id);
        if let Some(leader) = taken.leader {
            if let Some(range) = taken.ack {
                if let Some(proxy) = self.remote.proxy(queue) {
                    proxy.state.lock().note_acked([range]);
                }
                let done = SettledRange { consumer: Some(id), range, how: SettleAction::Ack };
                self.send_request(leader, ProxyRequest::Settle { queue, settles: vec![done] });
            }
            if taken.is_held_up {
                self.send_request(leader, ProxyRequest::HeldUp { queue, consumer: id });
            }
            if let Some(bytes) = taken.room {
                self.send_request(leader, ProxyRequest::Room { queue, consumer: id, bytes });
            }
        }
        taken.more
    }

    /// Whether the leader of a consumer's queue can be asked for the last that it has for it.
    pub(crate) fn is_served(&self, consumer: &ProxyConsumer) -> bool {
        consumer.attached_to().is_some_and(|leader| self.remote.is_linked(leader))
    }

    /// Cancels a consumer and returns what its client is handed before it is told: what has come for it, unless its channel ends,
    /// too.
    pub(crate) fn end_consumer(
        &self,
        consumer: &ProxyConsumer,
        hand_over: HandOver,
        turn: &mut Turn<'_>,
    ) -> Vec<Delivery> {
        if consumer.is_announced() && !consumer.is_cancelled() {
            self.consumer_cancelled(
                &consumer.handle,
                (consumer.queue, &consumer.spec),
                hand_over,
                turn,
            );
        }
        let mut last = Vec::new();
        if hand_over == HandOver::AtOnce {
            let all = Budget { records: u32::MAX, bytes: u32::MAX };
            let mut before = None;
            while before != Some(last.len()) {
                before = Some(last.len());
                self.take_deliveries(consumer, all, &mut last);
            }
        }
        self.cancel_consumer(consumer, hand_over);
        last
    }

    /// Cancels a consumer. What its client did not take goes back.
    pub(crate) fn cancel_consumer(&self, consumer: &ProxyConsumer, hand_over: HandOver) {
        let (queue, id) = (consumer.queue, consumer.spec.id);
        let leader = consumer.attached_to();
        let (untaken, is_done) = consumer.cancel();
        if let Some(proxy) = self.remote.proxy(queue) {
            let mut state = proxy.state.lock();
            state.consumer_left |= leader.is_none() && consumer.is_announced();
            if is_done {
                state.consumers.remove(&id);
            }
        }
        if let Some(leader) = leader {
            self.send_request(
                leader,
                ProxyRequest::Cancel { queue, consumer: id, untaken, hand_over },
            );
        }
    }

    /// Takes what the leader has sent for a consumer.
    pub(super) fn receive_delivery(
        &self,
        from: NodeId,
        queue: QueueId,
        id: ConsumerId,
        delivery: Delivery,
    ) {
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let Some(consumer) = self.proxy_consumer(queue, id).filter(|known| !known.is_cancelled())
        else {
            if self.leader_of(queue) != Leads::There(from) {
                // The consumer may have moved to the new leader, and a cancel could make the
                // old one delete the queue. It drops its consumers when it learns of the change.
                return;
            }
            // It was cancelled while this was on its way, or before its leader knew that it leads.
            let (untaken, hand_over) = (vec![range], HandOver::AtOnce);
            return self.send_request(
                from,
                ProxyRequest::Cancel { queue, consumer: id, untaken, hand_over },
            );
        };
        let arrived = consumer.arrived(from, delivery);
        if arrived.is_new {
            let source = Source::Proxy(Arc::clone(&consumer));
            consumer.handle.mailbox.ready(Ready { source, consumer: id });
        }
        if let Some(range) = arrived.back {
            let done = SettledRange { consumer: Some(id), range, how: SettleAction::Requeue };
            self.send_request(from, ProxyRequest::Settle { queue, settles: vec![done] });
        }
    }
}
