//! Consumers of this node whose queues are led elsewhere: they come, take, and go.

use std::sync::Arc;

use leveret_cluster::replication::NodeId;
use leveret_cluster::replication::wire::proxy::{Ask, Done, How};
use leveret_engine::{
    Budget, ConsumerId, ConsumerSpec, Delivery, HandOver, QueueId, SeqRange, Timestamp,
};
use leveret_protocol::Event;

use super::Consumer;
use super::requests::{Question, Wanted};
use crate::connections::Handle;
use crate::effects::Scope;
use crate::mailbox::{Ready, Source};
use crate::node::Node;
use crate::peers::Leads;

impl Node {
    /// Keeps consumers where they are, with their queue here or on the way to its leader. Whoever moves them holds this, and so
    /// does whoever begins or ends one: between the two places it would be missed.
    pub(crate) fn hold_consumers(&self) -> Option<impl Sized + '_> {
        self.membership().map(|_| self.remote.moving.lock())
    }

    /// The consumer of a client of this node, if its queue is led elsewhere.
    pub(crate) fn far_consumer(&self, queue: QueueId, id: ConsumerId) -> Option<Arc<Consumer>> {
        self.membership()?;
        self.remote.far(queue)?.state.lock().consumers.get(&id).cloned()
    }

    /// Asks the leader of a queue to take a consumer.
    pub(crate) fn consume_far(
        &self,
        queue: QueueId,
        spec: ConsumerSpec,
        handle: &Arc<Handle>,
        now: Timestamp,
    ) {
        let (channel, id) = (spec.channel, spec.id);
        let name = self.queue_meta(queue).map(|meta| Arc::clone(&meta.name)).unwrap_or_default();
        let consumer = Arc::new(Consumer::new((queue, name), spec, Arc::clone(handle)));
        let far = self.far_to_ask(queue);
        {
            let mut state = far.state.lock();
            state.leads.get_or_insert_with(|| self.leader_of(queue));
            state.consumers.insert(id, Arc::clone(&consumer));
        }
        let wanted = Wanted::Consuming { consumer, channel };
        self.question(Question { queue, handle: Arc::clone(handle), wanted }, now);
    }

    /// The queue of a consumer is deleted. One that has not been answered yet is cancelled after that.
    pub(super) fn cancel_with_queue(&self, consumer: &Consumer, scope: &mut Scope<'_>) {
        consumer.give_up();
        if consumer.is_told() && !consumer.is_gone() {
            consumer.leave();
            self.tell_cancelled(consumer, scope);
        }
    }

    /// Tells a client, and whoever listens, that the broker has cancelled its consumer. No lock may be held.
    pub(super) fn tell_cancelled(&self, consumer: &Consumer, scope: &mut Scope<'_>) {
        let Consumer { queue_name, spec, handle, .. } = consumer;
        handle.mailbox.post(Event::Cancelled { channel: spec.channel, consumer: spec.id });
        self.tell_of(handle, scope, |client| client.lost_consumer(queue_name, spec));
    }

    /// Takes what has come for a consumer at one time; says whether there is more of it.
    pub(crate) fn take_far(
        &self,
        consumer: &Consumer,
        budget: Budget,
        out: &mut Vec<Delivery>,
    ) -> bool {
        let taken = consumer.take(budget, out);
        let (queue, id) = (consumer.queue, consumer.spec.id);
        if let Some(leader) = taken.at {
            if let Some(range) = taken.ack {
                if let Some(far) = self.remote.far(queue) {
                    far.state.lock().note_acked([range]);
                }
                let done = Done { consumer: Some(id), range, how: How::Ack };
                self.ask(leader, Ask::Settle { queue, settles: vec![done] });
            }
            if taken.is_held_up {
                self.ask(leader, Ask::HeldUp { queue, consumer: id });
            }
            if let Some(bytes) = taken.room {
                self.ask(leader, Ask::Room { queue, consumer: id, bytes });
            }
        }
        taken.more
    }

    /// Whether the leader of a consumer's queue can be asked for the last that it has for it.
    pub(crate) fn is_served(&self, consumer: &Consumer) -> bool {
        consumer.attached_to().is_some_and(|leader| self.remote.is_linked(leader))
    }

    /// Cancels a consumer and returns what its client is handed before it is told: what has come for it, unless its channel ends,
    /// too.
    pub(crate) fn end_far(
        &self,
        consumer: &Consumer,
        hand_over: HandOver,
        scope: &mut Scope<'_>,
    ) -> Vec<Delivery> {
        if consumer.is_told() && !consumer.is_gone() {
            self.tell_of_cancel(
                &consumer.handle,
                (consumer.queue, &consumer.spec),
                hand_over,
                scope,
            );
        }
        let mut last = Vec::new();
        if hand_over == HandOver::AtOnce {
            let all = Budget { records: u32::MAX, bytes: u32::MAX };
            let mut before = None;
            while before != Some(last.len()) {
                before = Some(last.len());
                self.take_far(consumer, all, &mut last);
            }
        }
        self.cancel_far(consumer, hand_over);
        last
    }

    /// Cancels a consumer. What its client did not take goes back.
    pub(crate) fn cancel_far(&self, consumer: &Consumer, hand_over: HandOver) {
        let (queue, id) = (consumer.queue, consumer.spec.id);
        let leader = consumer.attached_to();
        let (untaken, is_done) = consumer.leave();
        if let Some(far) = self.remote.far(queue) {
            let mut state = far.state.lock();
            state.consumer_left |= leader.is_none() && consumer.is_told();
            if is_done {
                state.consumers.remove(&id);
            }
        }
        if let Some(leader) = leader {
            self.ask(leader, Ask::Cancel { queue, consumer: id, untaken, hand_over });
        }
    }

    /// Takes what the leader has sent for a consumer.
    pub(super) fn delivered(
        &self,
        from: NodeId,
        queue: QueueId,
        id: ConsumerId,
        delivery: Delivery,
    ) {
        let range = SeqRange { first: delivery.first_seq, n: delivery.n };
        let Some(consumer) = self.far_consumer(queue, id).filter(|known| !known.is_gone()) else {
            if self.leader_of(queue) != Leads::There(from) {
                // The consumer may have moved to the new leader, and a cancel could make the
                // old one delete the queue. It drops its consumers when it learns of the change.
                return;
            }
            // It was cancelled while this was on its way, or before its leader knew that it leads.
            let (untaken, hand_over) = (vec![range], HandOver::AtOnce);
            return self.ask(from, Ask::Cancel { queue, consumer: id, untaken, hand_over });
        };
        let arrived = consumer.arrived(from, delivery);
        if arrived.is_new {
            let source = Source::Far(Arc::clone(&consumer));
            consumer.handle.mailbox.ready(Ready { source, consumer: id });
        }
        if let Some(range) = arrived.back {
            let done = Done { consumer: Some(id), range, how: How::Requeue };
            self.ask(from, Ask::Settle { queue, settles: vec![done] });
        }
    }
}
