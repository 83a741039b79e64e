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
use super::executed::{ExecutedRequests, GetState};
use super::failover::RollCallDriver;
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
    roll_call: Arc<RollCallDriver>,
    executed: Arc<ExecutedRequests>,
}

impl ConsumerHandler {
    pub(super) fn new(
        state: &Arc<NodeState>,
        remote: &Arc<RemoteClients>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        waiting: &Arc<WaitingOrigins>,
        roll_call: &Arc<RollCallDriver>,
        executed: &Arc<ExecutedRequests>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            remote: Arc::clone(remote),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            waiting: Arc::clone(waiting),
            roll_call: Arc::clone(roll_call),
            executed: Arc::clone(executed),
        })
    }

    pub(super) fn handle_settle(
        &self,
        from: NodeId,
        queue: QueueId,
        mut settles: Vec<SettledRange>,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let Some(cell) = self.state.queues().get(queue) else { return };
        let any_earlier = self.executor.with_queue(&cell, turn, |queue, fx| {
            if !queue.is_leader() {
                self.proxies.buffer_until_leader(cell.id, settles);
                return false;
            }
            if queue.is_stream() {
                // A repeated ack names no consumer, and would count for all that hold its offsets.
                settles.retain(|settled| settled.consumer != Some(ConsumerId::GET));
            }
            self.proxies.annotate(queue, settles.iter().map(settle_of), now, fx);
            let split = self.remote.consumers().split_settles(from, cell.id, &settles);
            let present: Vec<_> = split.present.iter().map(settle_of).collect();
            let had_claims = queue.has_claims(from.0);
            if !present.is_empty() {
                present.iter().for_each(|settle| _ = queue.unclaim(from.0, settle.range));
                self.executor.stats().deliveries().add_remote_acks(queue, &present);
                queue.settle(&present, now, fx);
            }
            let earlier: Vec<_> = split.earlier.iter().map(settle_of).collect();
            settle_earlier((&cell, queue), from, &earlier, now, fx);
            if had_claims {
                self.remote.consumers().note_claims(from, queue);
            }
            !earlier.is_empty()
        });
        if any_earlier {
            self.executor.poll_replica(&cell, turn);
        }
    }

    pub(super) fn handle_rest(
        &self,
        from: NodeId,
        (queue, consumer): (QueueId, ConsumerId),
        ms: u64,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let is_own = node_of_id(consumer.0) == from;
        if is_own && let Some(cell) = self.state.queues().get(queue) {
            self.executor
                .with_queue(&cell, turn, |queue, fx| queue.rest_consumer(consumer, ms, now, fx));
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
        let answer = |result| {
            let response = ProxyResponse::Consuming(result);
            self.peers.send_event(from, ProxyEvent::Answer { request, queue, told: response });
        };
        let Some(cell) = self.state.queues().get(queue) else { return answer(Ok(None)) };
        let spec = match self.local_spec(from, &cell, consumer) {
            Ok(Some(spec)) => spec,
            Ok(None) => return answer(Ok(None)),
            Err(error) => return answer(Err(error)),
        };
        let id = spec.id;
        let now = turn.now;
        let consumers = self.remote.consumers();
        // The frame may have overtaken the thread that applies the election.
        self.roll_call.start_roll_call_if_elected(queue, now);
        self.roll_call.hold_for_roster(&cell, from, turn);
        self.executor.with_queue(&cell, turn, |queue, fx| {
            let is_new = resumed.is_none() && consumers.queue_of(id).is_none();
            // A decided deletion may still be aborted, so existing consumers stay until it applies.
            if is_new && let Err(error) = cell.check_not_deleting(queue) {
                return answer(Err(error));
            }
            if is_new && self.roll_call.defers_consumers(cell.id) {
                // The origin is notified once the existing consumers have resumed.
                return self.waiting.add(cell.id, from);
            }
            let resumed = resumed.unwrap_or_default();
            // A stream's consumer restarts at the offset that its origin sends. Only the member of
            // a group has more state.
            let restarts = queue.is_stream() && !spec.is_group_member();
            let held = if restarts { &[] } else { resumed.held };
            let lost = consumers.subscribe(id, &cell, epoch, held).unwrap_or_default();
            if restarts {
                queue.release_taken(Some(id), &lost, now, fx);
                queue.cancel(id, HandOver::AtOnce, now, fx);
            }
            let channel_credit =
                consumer.channel_limit.map(|n| queue.remote_credit(spec.channel, n));
            let spec = ConsumerSpec { channel_credit, ..spec };
            let result = match is_new || restarts {
                true => queue.consume(spec, now, fx),
                false => {
                    self.roll_call.claim((&cell, queue), (from, Some(id)), held, now, fx);
                    let adopted = queue.resume(spec, Resumed { lost: &lost, ..resumed }, now, fx);
                    adopted.map(|adopted| {
                        for range in adopted {
                            // It is now like any other delivery to this consumer.
                            _ = consumers.note_sent(id, range, 0);
                            queue.unclaim(from.0, range);
                        }
                        consumers.note_claims(from, queue);
                        self.roll_call.note_resumed(cell.id, resumed.was_active);
                    })
                }
            };
            if result.is_err() {
                consumers.remove(id);
            }
            // Respond under the queue's lock, so that the response precedes the first delivery.
            answer(result.map(|()| queue.next_offset_of(id)));
        });
        if resumed.is_some() {
            self.roll_call.after_resume(&cell, turn);
        }
    }

    /// Converts a remote consumer's spec for the local queue. Returns `None` if the queue is being
    /// deleted.
    fn local_spec(
        &self,
        from: NodeId,
        cell: &QueueCell,
        remote_spec: &RemoteConsumerSpec,
    ) -> Result<Option<ConsumerSpec>, BrokerError> {
        let id = remote_spec.id;
        if node_of_id(id.0) != from || node_of_id(remote_spec.channel.connection.0) != from {
            return Err(BrokerError::Internal(
                "consumer does not belong to the requesting node".into(),
            ));
        }
        let Some(meta) = self.state.queue_meta(cell.id) else { return Ok(None) };
        let arguments = &remote_spec.arguments;
        let mut read = StreamRead::from_arguments(arguments, meta.kind, &meta.resource())?;
        if let Some(offset) = remote_spec.from {
            read.from = StreamOffset::At(offset);
        }
        Ok(Some(ConsumerSpec {
            id,
            channel: remote_spec.channel,
            tag: Arc::clone(&remote_spec.tag),
            // The origin acks a no-ack delivery when it passes it to the client, so a message lost
            // in transit is redelivered.
            no_ack: false,
            exclusive: remote_spec.exclusive,
            prefetch: remote_spec.prefetch,
            priority: remote_spec.priority,
            channel_credit: None,
            read,
            arguments: arguments.clone(),
            user: Arc::clone(&remote_spec.user),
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
        // Split before the cancel, which may remove the consumer's entry.
        let split =
            self.remote.consumers().split_settles(from, queue, &requeued(consumer, untaken));
        turn.ready_remote.extend(self.remote.consumers().mark_cancelled(from, consumer));
        let Some(cell) = self.state.queues().get(queue) else { return };
        let requeues: Vec<_> = split.present.iter().map(settle_of).collect();
        let now = turn.now;
        self.executor.with_queue(&cell, turn, |queue, fx| {
            queue.settle(&requeues, now, fx);
            queue.cancel(consumer, hand_over, now, fx);
        });
    }

    /// Answers a `basic.get` from another node. The response is deferred while the queue is not
    /// ready, for example while the message is read from disk. A repeated request takes no second
    /// message.
    pub(crate) fn handle_get(
        &self,
        (from, epoch): (NodeId, Epoch),
        request: u64,
        (cell, asked_at): (&Arc<QueueCell>, Option<OpIndex>),
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        if asked_at.is_none() {
            self.roll_call.hold_for_roster(cell, from, turn);
        }
        let found = self.executor.with_queue(cell, turn, |queue, fx| {
            match self.executed.get_state(from, request, epoch) {
                GetState::New => {}
                GetState::Answered(None) => return None,
                GetState::Answered(Some(first)) => {
                    // The roster that follows cannot list the message yet, and must not release it.
                    let consumers = self.remote.consumers();
                    let sent = SeqRange { first, n: 1 };
                    if consumers.forget_suspended_get(from, cell.id, sent) {
                        consumers.note_get(from, cell.id, sent);
                    }
                    return None;
                }
                GetState::Lost(first) => {
                    // Requeue the lost message first, so that it is not overtaken.
                    let lost = SeqRange { first, n: 1 };
                    if self.remote.consumers().forget_suspended_get(from, cell.id, lost) {
                        queue.release_taken(None, &[lost], now, fx);
                    }
                }
            }
            let upto = asked_at.or_else(|| queue.log().last_op()).unwrap_or_default();
            let Poll::Ready(found) = cell.get(queue, upto, |queue| queue.get(now, fx)) else {
                // Register under the queue's lock, so that the wake-up cannot be missed.
                self.state.journal().loads().wait_for_node(cell, (from, request), upto);
                return None;
            };
            let position = found.as_ref().map(|(delivery, _)| delivery.first_seq);
            self.executed.note_get(from, request, self.peers.epoch_of(cell.id), position);
            if let Some(first) = position {
                self.remote.consumers().note_get(from, cell.id, SeqRange { first, n: 1 });
            }
            Some(found)
        });
        let Some(found) = found else { return };
        let queue = cell.id;
        let found = found.map(|(delivery, left)| (encode_delivery(&delivery), left));
        if found.is_some() && !self.peers.reaches(from) {
            // The peer connection went down meanwhile, so the origin would never settle this
            // message.
            self.roll_call.suspend_node(from, turn);
        }
        self.peers.send_event(
            from,
            ProxyEvent::Answer { request, queue, told: ProxyResponse::Got(found) },
        );
    }
}
