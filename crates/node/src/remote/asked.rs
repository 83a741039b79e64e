//! What this node is asked as the leader of a queue.

use std::sync::Arc;
use std::task::Poll;

use leveret_cluster::ids::{Epoch, NodeId, ProducerId};
use leveret_cluster::wire::proxy::{
    DeliveryBatch, ProxyEvent, ProxyRequest, ProxyResponse, RemoteConsumerSpec, SettledRange,
};
use leveret_engine::Command as C;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    Block, BrokerError, Budget, ConsumerId, ConsumerSpec, DeleteCause, Delivery, Effects, HandOver,
    Queue, QueueId, Resumed, SeqRange, Settle, Settlement, StreamOffset, StreamRead, Timestamp,
};

use super::consumer::weight;
use super::node_of_id;
use super::settling::{requeued, settle_earlier, settle_of};
use crate::effects::Turn;
use crate::links::Sender;
use crate::node::Node;
use crate::ports::declare_counts;
use crate::queues::QueueCell;
use crate::topology::may_delete;

/// Records that are taken at once for a consumer of another node: bounds the time a queue's lock is held.
const TURN_RECORDS: u32 = 4096;

/// Bytes of bodies that go into one frame for a consumer, about.
const TURN_BYTES: u32 = 256 * 1024;

/// Whether a node is told what becomes of what it asks.
fn is_answered(ask: &ProxyRequest) -> bool {
    match ask {
        ProxyRequest::Publish { .. }
        | ProxyRequest::Consume { .. }
        | ProxyRequest::Resume { .. }
        | ProxyRequest::DeleteIf { .. }
        | ProxyRequest::Finish { .. }
        | ProxyRequest::Get { .. }
        | ProxyRequest::Purge { .. }
        | ProxyRequest::Apply { .. }
        | ProxyRequest::Counts { .. } => true,
        ProxyRequest::EndSession { .. }
        | ProxyRequest::Settle { .. }
        | ProxyRequest::Cancel { .. }
        | ProxyRequest::Room { .. }
        | ProxyRequest::Credit { .. }
        | ProxyRequest::HeldUp { .. }
        | ProxyRequest::PutBack { .. }
        | ProxyRequest::Roster { .. }
        | ProxyRequest::StoodDown { .. } => false,
    }
}

/// The queue of which something is asked.
pub(super) fn queue_of(ask: &ProxyRequest) -> QueueId {
    match ask {
        ProxyRequest::Publish { queue, .. }
        | ProxyRequest::EndSession { queue, .. }
        | ProxyRequest::Settle { queue, .. }
        | ProxyRequest::Consume { queue, .. }
        | ProxyRequest::Resume { queue, .. }
        | ProxyRequest::DeleteIf { queue, .. }
        | ProxyRequest::Roster { queue, .. }
        | ProxyRequest::Cancel { queue, .. }
        | ProxyRequest::Finish { queue, .. }
        | ProxyRequest::Room { queue, .. }
        | ProxyRequest::Credit { queue, .. }
        | ProxyRequest::HeldUp { queue, .. }
        | ProxyRequest::PutBack { queue, .. }
        | ProxyRequest::Get { queue, .. }
        | ProxyRequest::Purge { queue, .. }
        | ProxyRequest::Apply { queue, .. }
        | ProxyRequest::Counts { queue, .. }
        | ProxyRequest::StoodDown { queue, .. } => *queue,
    }
}

impl Node {
    /// Takes what a node asks of the leader of a queue, which it knows in this epoch.
    pub(crate) fn handle_request(
        &self,
        from: NodeId,
        epoch: Epoch,
        ask: ProxyRequest,
        now: Timestamp,
    ) {
        let queue = queue_of(&ask);
        if is_answered(&ask) && epoch < self.epoch_of(queue) {
            // It asks again in each new epoch, and another leader may have done this long ago.
            return;
        }
        let may_be_early = matches!(ask, ProxyRequest::StoodDown { .. });
        // Other nodes may have applied more of what was agreed on than this one.
        let is_not_here = match self.cell(queue) {
            Some(_) => !self.leads(queue),
            None => self.topology.read().is_future_queue_id(queue),
        };
        if is_not_here && !may_be_early {
            if let ProxyRequest::Settle { settles, .. } = ask {
                self.settle_elsewhere(from, queue, settles);
            }
            // It knows more than this node does, or less. In the first case it is told when this one knows, too; that may be now.
            self.remote.producers.turn_away(queue, from);
            return self.notify_waiting(queue);
        }
        if is_answered(&ask) && !self.remote.reaches(from) {
            // Its frames come here already, those of this node do not go there yet. It asks again when they do.
            return;
        }
        let mut turn = Turn::new(now);
        self.dispatch_request((from, epoch), ask, &mut turn);
        self.finish(&mut turn);
    }

    fn cell(&self, queue: QueueId) -> Option<Arc<QueueCell>> {
        self.queues.get(queue)
    }

    fn dispatch_request(
        &self,
        (from, epoch): (NodeId, Epoch),
        ask: ProxyRequest,
        turn: &mut Turn<'_>,
    ) {
        let answer = |request, queue, told| {
            self.send_event(from, ProxyEvent::Answer { request, queue, told });
        };
        let now = turn.now;
        match ask {
            ProxyRequest::Publish { queue, session, after, first, block } => {
                self.handle_publish(from, queue, session, (after, first), &block, turn);
            }
            ProxyRequest::EndSession { queue, session } => {
                self.end_producer(queue, session, turn);
            }
            ProxyRequest::Settle { queue, settles } => {
                self.handle_settle(from, queue, settles, turn)
            }
            ProxyRequest::Consume { request, queue, consumer } => {
                self.handle_consume((from, epoch), (request, queue), &consumer, None, turn);
            }
            ProxyRequest::Resume { request, queue, consumer, held, was_active } => {
                let resumed = Some(Resumed { held: &held, lost: &[], was_active });
                self.handle_consume((from, epoch), (request, queue), &consumer, resumed, turn);
            }
            ProxyRequest::Roster { queue, roster } => {
                self.handle_roster((from, epoch), queue, &roster, turn)
            }
            // Version 0.1.0 sends this to the old leader when it moves a consumer to the new one.
            ProxyRequest::Cancel { queue, .. } if epoch > self.epoch_of(queue) => {
                if let Some(cell) = self.cell(queue) {
                    self.suspend_consumers(&cell, from, epoch, turn);
                }
            }
            ProxyRequest::Cancel { queue, consumer, untaken, hand_over } => {
                self.handle_cancel(from, (queue, consumer), &untaken, hand_over, turn);
            }
            ProxyRequest::Finish { request, queue, consumer } => {
                self.handle_finish(from, queue, consumer, turn);
                answer(request, queue, ProxyResponse::Finished);
            }
            ProxyRequest::Room { consumer, bytes, .. } => {
                if self.remote.consumers.add_room(from, consumer, bytes) {
                    self.serve_consumer(consumer, turn);
                }
            }
            ProxyRequest::Credit { consumer, limit, .. } => {
                self.handle_credit(consumer, limit, turn)
            }
            ProxyRequest::HeldUp { consumer, .. } => self.handle_held_up(from, consumer),
            ProxyRequest::PutBack { consumer, untaken, .. } => {
                self.handle_put_back(from, consumer, &untaken, turn)
            }
            ProxyRequest::Get { request, queue } => match self.cell(queue) {
                Some(cell) => self.handle_get(from, request, (&cell, None), turn),
                None => answer(request, queue, ProxyResponse::Got(None)),
            },
            ProxyRequest::Purge { request, queue } => {
                let n = self.cell(queue).map_or(0, |cell| {
                    let purge = || self.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
                    self.remote.purges.once((queue, from), request, purge)
                });
                answer(request, queue, ProxyResponse::Purged(n));
            }
            // Its name may be another queue's by now. The node hears that it is gone, which is its answer.
            ProxyRequest::Apply { queue, .. } if self.is_deleted(queue) => {}
            ProxyRequest::Apply { request, queue, command } => {
                // It concerns this node alone, and so is done at once.
                let (C::DeleteQueue { .. } | C::Bind(_) | C::Unbind(_)) = command.inner() else {
                    return tracing::error!(node = %from, "a change that is not one of a queue");
                };
                let before = self.remote.last_sent();
                let came = self.propose(*command, now, Box::new(|_| {}));
                let came = came.unwrap_or(Err(BrokerError::Internal("not applied at once".into())));
                let told = ProxyResponse::Applied(came);
                self.send_once_acked(before, from, ProxyEvent::Answer { request, queue, told });
            }
            ProxyRequest::StoodDown { queue, reign, had } => {
                let Some(cell) = self.cell(queue) else { return };
                self.with_queue(&cell, turn, |_, _| {
                    if let Some(copy) = cell.replica.lock().as_mut() {
                        copy.note_previous_leader(reign, &had);
                    }
                });
                self.poll_replica(&cell, turn);
            }
            ProxyRequest::DeleteIf { request, queue, if_unused, if_empty } => {
                self.handle_delete_if(
                    from,
                    (request, queue),
                    DeleteConditions { if_unused, if_empty },
                    turn,
                );
            }
            ProxyRequest::Counts { request, queue } => {
                self.handle_counts(from, (request, queue), turn)
            }
        }
    }

    fn handle_finish(
        &self,
        from: NodeId,
        queue: QueueId,
        consumer: ConsumerId,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        if let Some(cell) = self.cell(queue) {
            self.with_queue(&cell, turn, |queue, fx| {
                let mut last = Vec::new();
                queue.take_remaining(consumer, now, &mut last, fx);
                self.send_taken(from, queue, &last, now, fx);
                self.remote.consumers.mark_cancelled(from, consumer);
                queue.cancel(consumer, HandOver::AtOnce, now, fx);
            });
        }
    }

    fn handle_counts(&self, from: NodeId, (request, queue): (u64, QueueId), turn: &mut Turn<'_>) {
        let now = turn.now;
        // It may answer a declare. For a deleted queue the node hears nothing: it learns of the deletion, and declares a new one.
        let Some(cell) = self.cell(queue) else { return };
        let counts = self.with_queue(&cell, turn, |queue, _| {
            queue.touch(now);
            declare_counts(queue)
        });
        if cell.is_deleting() {
            return self.remote.producers.turn_away(queue, from);
        }
        let counts = Some((counts.ready, counts.consumers));
        let tell = ProxyEvent::Answer { request, queue, told: ProxyResponse::Counts(counts) };
        if queue.is_transient() {
            // It may answer a declare, and until then the queue may lose its name.
            return self.send_once_acked(0, from, tell);
        }
        self.send_event(from, tell);
    }

    /// Decides a conditional delete under the queue's lock, and completes it even if the asking node fails.
    fn handle_delete_if(
        &self,
        from: NodeId,
        (request, queue): (u64, QueueId),
        only: DeleteConditions,
        turn: &mut Turn<'_>,
    ) {
        // The node learns that the queue is deleted, which is its answer.
        let Some(cell) = self.cell(queue) else { return };
        if cell.is_deleting() {
            return self.remote.producers.turn_away(queue, from);
        }
        let counts = self.with_queue(&cell, turn, |queue, fx| {
            if may_delete(queue, only) {
                fx.delete = Some(DeleteCause::Unused);
            }
            queue.counts()
        });
        let told = ProxyResponse::Counts(Some((counts.ready, counts.consumers)));
        self.send_event(from, ProxyEvent::Answer { request, queue, told });
    }

    fn handle_publish(
        &self,
        from: NodeId,
        queue: QueueId,
        session: ProducerId,
        numbers: (u64, u64),
        block: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Ok(block) = Block::unpack(block) else {
            tracing::error!(node = %from, "publishes with damaged messages");
            return;
        };
        if node_of_id(session.channel) != from || numbers.0 >= numbers.1 {
            tracing::error!(node = %from, "publishes of a session that is none of the node's");
            return;
        }
        self.receive_publishes(Some(from), queue, session, numbers, block, turn);
    }

    fn handle_settle(
        &self,
        from: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let Some(cell) = self.cell(queue) else { return };
        let any_earlier = self.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                self.settle_when_led(cell.id, settles);
                return false;
            }
            let sorted = self.remote.consumers.split_settles(from, cell.id, &settles);
            let present: Vec<_> = sorted.present.iter().map(settle_of).collect();
            if !present.is_empty() {
                queue.settle(&present, now, fx);
            }
            let earlier: Vec<_> = sorted.earlier.iter().map(settle_of).collect();
            settle_earlier(queue, &cell, &earlier, fx);
            !earlier.is_empty()
        });
        if any_earlier {
            self.poll_replica(&cell, turn);
        }
    }

    fn handle_consume(
        &self,
        (from, epoch): (NodeId, Epoch),
        (request, queue): (u64, QueueId),
        consumer: &RemoteConsumerSpec,
        resumed: Option<Resumed<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let answer = |taken| {
            let told = ProxyResponse::Consuming(taken);
            self.send_event(from, ProxyEvent::Answer { request, queue, told });
        };
        let Some(cell) = self.cell(queue) else { return answer(Ok(None)) };
        let spec = match self.subscriber_spec(from, &cell, consumer) {
            Ok(Some(spec)) => spec,
            Ok(None) => return answer(Ok(None)),
            Err(error) => return answer(Err(error)),
        };
        let (id, now, subscribers) = (spec.id, turn.now, &self.remote.consumers);
        // The frame may have overtaken the thread that applies the election.
        self.call_roll_if_elected(queue, now);
        self.with_queue(&cell, turn, |queue, fx| {
            if let Err(error) = cell.check_not_deleting(queue) {
                return answer(Err(error));
            }
            let is_new = resumed.is_none() && subscribers.queue_of(id).is_none();
            if is_new && self.defers_consumers(cell.id) {
                // Its node is called back when the existing consumers have resumed.
                return self.remote.producers.turn_away(cell.id, from);
            }
            let resumed = resumed.unwrap_or_default();
            let held = if queue.is_stream() { &[] } else { resumed.held };
            let lost = subscribers.subscribe(id, &cell, epoch, held).unwrap_or_default();
            if queue.is_stream() {
                // A reader starts again at the offset that its node names.
                queue.release_taken(Some(id), &lost, now, fx);
                queue.cancel(id, HandOver::AtOnce, now, fx);
            }
            let channel_credit =
                consumer.channel_limit.map(|n| queue.remote_credit(spec.channel, n));
            let spec = ConsumerSpec { channel_credit, ..spec };
            let taken = match is_new || queue.is_stream() {
                true => queue.consume(spec, now, fx),
                false => {
                    let adopted = queue.resume(spec, Resumed { lost: &lost, ..resumed }, now, fx);
                    adopted.map(|adopted| {
                        adopted.iter().for_each(|range| _ = subscribers.note_sent(id, *range, 0));
                        self.note_resumed(&cell, &adopted, resumed.was_active);
                    })
                }
            };
            if taken.is_err() {
                subscribers.remove(id);
            }
            // Under the queue's lock: what others publish meanwhile is sent to the consumer after the answer.
            answer(taken.map(|()| queue.next_offset_of(id)));
        });
        if resumed.is_some() {
            self.after_resume(&cell, turn);
        }
    }

    /// What the queue here has to know of a consumer of another node; `None` if the queue is about to be gone.
    fn subscriber_spec(
        &self,
        from: NodeId,
        cell: &QueueCell,
        subscriber: &RemoteConsumerSpec,
    ) -> Result<Option<ConsumerSpec>, BrokerError> {
        let id = subscriber.id;
        if node_of_id(id.0) != from || node_of_id(subscriber.channel.connection.0) != from {
            return Err(BrokerError::Internal("a consumer that is none of the node's".into()));
        }
        let Some(meta) = self.queue_meta(cell.id) else { return Ok(None) };
        let arguments = &subscriber.arguments;
        let mut read = StreamRead::from_arguments(arguments, meta.kind, &meta.resource())?;
        if let Some(offset) = subscriber.from {
            read.from = StreamOffset::At(offset);
        }
        Ok(Some(ConsumerSpec {
            id,
            channel: subscriber.channel,
            tag: Arc::clone(&subscriber.tag),
            // Its node acknowledges what its client is handed, so that nothing is lost on the way there.
            no_ack: false,
            exclusive: subscriber.exclusive,
            prefetch: subscriber.prefetch,
            priority: subscriber.priority,
            channel_credit: None,
            read,
            arguments: arguments.clone(),
            user: Arc::clone(&subscriber.user),
        }))
    }

    fn handle_cancel(
        &self,
        from: NodeId,
        (queue, consumer): (QueueId, ConsumerId),
        untaken: &[SeqRange],
        hand_over: HandOver,
        turn: &mut Turn<'_>,
    ) {
        // Not sorted after it has left: then it may be forgotten.
        let sorted = self.remote.consumers.split_settles(from, queue, &requeued(consumer, untaken));
        self.remote.consumers.mark_cancelled(from, consumer);
        let Some(cell) = self.cell(queue) else { return };
        let back: Vec<_> = sorted.present.iter().map(settle_of).collect();
        let now = turn.now;
        self.with_queue(&cell, turn, |queue, fx| {
            queue.settle(&back, now, fx);
            queue.cancel(consumer, hand_over, now, fx);
        });
    }

    /// Answers a `basic.get` of another node; later if the message has to be read from disk.
    pub(crate) fn handle_get(
        &self,
        from: NodeId,
        request: u64,
        (cell, asked_at): (&Arc<QueueCell>, Option<OpIndex>),
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let found = self.with_queue(cell, turn, |queue, fx| {
            let upto = asked_at.or_else(|| queue.last_op()).unwrap_or_default();
            let Poll::Ready(found) = cell.get(queue, upto, |queue| queue.get(now, fx)) else {
                // Under the queue's lock: it cannot be there before this is noted.
                self.journal.loads.wait_for_node(cell, (from, request), upto);
                return None;
            };
            Some(found)
        });
        let Some(found) = found else { return };
        let queue = cell.id;
        let found = found.map(|(delivery, left)| {
            self.remote.consumers.note_get(
                from,
                queue,
                SeqRange { first: delivery.first_seq, n: 1 },
            );
            (messages(&delivery), left)
        });
        if found.is_some() && !self.remote.reaches(from) {
            // It went meanwhile, and would not give it back.
            self.suspend_node(from, turn);
        }
        self.send_event(
            from,
            ProxyEvent::Answer { request, queue, told: ProxyResponse::Got(found) },
        );
    }

    /// Takes for a consumer of another node what its queue has for it, and in between what there is for others on its channel.
    pub(crate) fn serve_consumer(&self, consumer: ConsumerId, turn: &mut Turn<'_>) {
        let Some(cell) = self.remote.consumers.queue_of(consumer) else { return };
        let node = node_of_id(consumer.0);
        let (now, mut taken, mut more) = (turn.now, Vec::new(), true);
        while more {
            more = self.with_queue(&cell, turn, |queue, fx| {
                let Some(room) = self.remote.consumers.room(consumer) else { return false };
                if !self.peers.links.admits(node, Sender::Deliveries(consumer)) {
                    return false;
                }
                let bytes = u32::try_from(room).unwrap_or(u32::MAX).min(TURN_BYTES);
                let budget = Budget { records: TURN_RECORDS, bytes };
                let more = queue.take_in_order(consumer, budget, now, &mut taken, fx);
                self.send_taken(node, queue, &taken, now, fx);
                taken.clear();
                more
            });
        }
    }

    /// Sends what was taken for consumers of another node. Under the queue's lock: it arrives in the order in which it was taken,
    /// and whoever ends a consumer gives back all that it has.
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
                let (queue, consumer) = (queue.id(), delivery.consumer);
                let messages = messages(delivery);
                self.send_event(node, ProxyEvent::Deliver { queue, consumer, messages });
            }
        }
    }

    /// Notes that a consumer of another node has something; false if it is gone, and then that is back.
    fn note_sending(
        &self,
        queue: &mut Queue,
        delivery: &Delivery,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Delivery { consumer, n, first_seq, .. } = *delivery;
        let range = SeqRange { first: first_seq, n };
        match self.remote.consumers.note_sent(consumer, range, weight(delivery)) {
            None => {
                let how = Settlement::Requeue;
                queue.settle(&[Settle { consumer: Some(consumer), range, how }], now, fx);
                return false;
            }
            Some(0) => {}
            // Whoever had it of an earlier leader has given it back meanwhile.
            Some(again) => queue.discount_duplicates(consumer, again, now, fx),
        }
        true
    }

    /// A queue has cancelled a consumer of another node.
    pub(crate) fn cancel_remote_consumer(&self, queue: QueueId, consumer: ConsumerId) {
        if self.remote.consumers.remove(consumer) {
            self.send_event(node_of_id(consumer.0), ProxyEvent::Cancelled { queue, consumer });
        }
    }
}

fn messages(delivery: &Delivery) -> DeliveryBatch {
    let records = delivery.first..delivery.first + delivery.n;
    DeliveryBatch {
        first: delivery.first_seq,
        redelivered: delivery.redelivered,
        returns: (delivery.returns.all, delivery.returns.failed),
        from_stream: delivery.from_stream,
        block: delivery.block.pack(records).into(),
    }
}
