//! Handles the requests of remote consumers: consume, resume, cancel, get and settle.

use std::sync::Arc;
use std::task::Poll;

use leveret_cluster::ids::{Epoch, NodeId};
use leveret_cluster::wire::proxy::{ProxyEvent, ProxyResponse, RemoteConsumerSpec, SettledRange};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{
    BrokerError, ConsumerId, ConsumerSpec, HandOver, QueueId, Resumed, SeqRange, StreamOffset,
    StreamRead,
};

use super::deliveries::encode_delivery;
use super::failover::RollCaller;
use super::waiting::WaitingOrigins;
use crate::executor::QueueExecutor;
use crate::proxy::settlements::{requeued, settle_earlier, settle_of};
use crate::proxy::table::ProxyTable;
use crate::remote::RemoteClients;
use crate::state::{NodeState, Peers, QueueCell, Turn, node_of_id};

/// Applies the requests of remote consumers to their queues.
pub(crate) struct ConsumerHandler {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    remote: Arc<RemoteClients>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    waiting: Arc<WaitingOrigins>,
    roll_call: Arc<RollCaller>,
}

impl ConsumerHandler {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        waiting: &Arc<WaitingOrigins>,
        roll_call: &Arc<RollCaller>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            waiting: Arc::clone(waiting),
            roll_call: Arc::clone(roll_call),
        })
    }

    pub(super) fn handle_settle(
        &self,
        from: NodeId,
        queue: QueueId,
        settles: Vec<SettledRange>,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let Some(cell) = self.state.queues().get(queue) else { return };
        let any_earlier = self.executor.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                self.proxies.settle_when_led(cell.id, settles);
                return false;
            }
            let sorted = self.remote.consumers().split_settles(from, cell.id, &settles);
            let present: Vec<_> = sorted.present.iter().map(settle_of).collect();
            if !present.is_empty() {
                queue.settle(&present, now, fx);
            }
            let earlier: Vec<_> = sorted.earlier.iter().map(settle_of).collect();
            settle_earlier(queue, &cell, &earlier, fx);
            !earlier.is_empty()
        });
        if any_earlier {
            self.executor.poll_replica(&cell, turn);
        }
    }

    pub(super) fn handle_consume(
        &self,
        (from, epoch): (NodeId, Epoch),
        (request, queue): (u64, QueueId),
        consumer: &RemoteConsumerSpec,
        resumed: Option<Resumed<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let answer = |taken| {
            let response = ProxyResponse::Consuming(taken);
            self.peers.send_event(from, ProxyEvent::Answer { request, queue, told: response });
        };
        let Some(cell) = self.state.queues().get(queue) else { return answer(Ok(None)) };
        let spec = match self.local_spec(from, &cell, consumer) {
            Ok(Some(spec)) => spec,
            Ok(None) => return answer(Ok(None)),
            Err(error) => return answer(Err(error)),
        };
        let (id, now, subscribers) = (spec.id, turn.now, self.remote.consumers());
        // The frame may have overtaken the thread that applies the election.
        self.roll_call.call_roll_if_elected(queue, now);
        self.executor.with_queue(&cell, turn, |queue, fx| {
            if let Err(error) = cell.check_not_deleting(queue) {
                return answer(Err(error));
            }
            let is_new = resumed.is_none() && subscribers.queue_of(id).is_none();
            if is_new && self.roll_call.defers_consumers(cell.id) {
                // Its node is called back when the existing consumers have resumed.
                return self.waiting.add(cell.id, from);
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
                        self.roll_call.note_resumed(&cell, &adopted, resumed.was_active);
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
            self.roll_call.after_resume(&cell, turn);
        }
    }

    /// What the queue here has to know of a consumer of another node; `None` if the queue is about to be gone.
    fn local_spec(
        &self,
        from: NodeId,
        cell: &QueueCell,
        subscriber: &RemoteConsumerSpec,
    ) -> Result<Option<ConsumerSpec>, BrokerError> {
        let id = subscriber.id;
        if node_of_id(id.0) != from || node_of_id(subscriber.channel.connection.0) != from {
            return Err(BrokerError::Internal("a consumer that is none of the node's".into()));
        }
        let Some(meta) = self.state.queue_meta(cell.id) else { return Ok(None) };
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

    pub(super) fn handle_cancel(
        &self,
        from: NodeId,
        (queue, consumer): (QueueId, ConsumerId),
        untaken: &[SeqRange],
        hand_over: HandOver,
        turn: &mut Turn<'_>,
    ) {
        // Not sorted after it has left: then it may be forgotten.
        let sorted =
            self.remote.consumers().split_settles(from, queue, &requeued(consumer, untaken));
        self.remote.consumers().mark_cancelled(from, consumer);
        let Some(cell) = self.state.queues().get(queue) else { return };
        let back: Vec<_> = sorted.present.iter().map(settle_of).collect();
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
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
        let found = self.executor.with_queue(cell, turn, |queue, fx| {
            let upto = asked_at.or_else(|| queue.last_op()).unwrap_or_default();
            let Poll::Ready(found) = cell.get(queue, upto, |queue| queue.get(now, fx)) else {
                // Under the queue's lock: it cannot be there before this is noted.
                self.state.journal().loads().wait_for_node(cell, (from, request), upto);
                return None;
            };
            Some(found)
        });
        let Some(found) = found else { return };
        let queue = cell.id;
        let found = found.map(|(delivery, left)| {
            self.remote.consumers().note_get(
                from,
                queue,
                SeqRange { first: delivery.first_seq, n: 1 },
            );
            (encode_delivery(&delivery), left)
        });
        if found.is_some() && !self.peers.reaches(from) {
            // It went meanwhile, and would not give it back.
            self.roll_call.suspend_node(from, turn);
        }
        self.peers.send_event(
            from,
            ProxyEvent::Answer { request, queue, told: ProxyResponse::Got(found) },
        );
    }
}
