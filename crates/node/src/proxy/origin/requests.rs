//! Questions to the leaders of queues, until they are answered: asked again when the connection or the leader was lost.

mod table;

use std::sync::Arc;

use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{ProxyRequest, ProxyResponse, SettleAction, SettledRange};
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConsumerId, ConsumerSpec, HandOver, Outcome, QueueId,
    ResourceName, Seq, SeqRange, Timestamp,
};
use leveret_frontend::{Answer, Counts, Declared, Event};

use self::table::ConsumerChange;
use super::consumers::ProxyConsumers;
use super::publishing::PublishForwarder;
use crate::events::Events;
use crate::executor::QueueExecutor;
use crate::proposals::Deletions;
use crate::proxy::leader::LeaderProxy;
use crate::proxy::table::{ProxyTable, QueueProxy};
use crate::state::{
    ConnectionHandle, Leads, NodeState, Peers, ProxyConsumer, Retry, Turn, declare_counts,
    decode_delivery,
};

pub(crate) use self::table::{PendingRequest, RequestKind, RequestTable};

/// Sends client requests to queue leaders and turns the responses into answers.
pub(crate) struct Requester {
    state: Arc<NodeState>,
    peers: Arc<Peers>,
    events: Arc<Events>,
    deletions: Arc<Deletions>,
    executor: Arc<QueueExecutor>,
    proxies: Arc<ProxyTable>,
    leader: Arc<LeaderProxy>,
    open_requests: Arc<RequestTable>,
    publishes: Arc<PublishForwarder>,
    consumers: Arc<ProxyConsumers>,
}

impl Requester {
    #[expect(clippy::too_many_arguments, reason = "one for each lower owner that it calls")]
    pub(super) fn new(
        state: &Arc<NodeState>,
        events: &Arc<Events>,
        deletions: &Arc<Deletions>,
        executor: &Arc<QueueExecutor>,
        proxies: &Arc<ProxyTable>,
        leader: &Arc<LeaderProxy>,
        open_requests: &Arc<RequestTable>,
        publishes: &Arc<PublishForwarder>,
        consumers: &Arc<ProxyConsumers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            peers: Arc::clone(state.peers()),
            events: Arc::clone(events),
            deletions: Arc::clone(deletions),
            executor: Arc::clone(executor),
            proxies: Arc::clone(proxies),
            leader: Arc::clone(leader),
            open_requests: Arc::clone(open_requests),
            publishes: Arc::clone(publishes),
            consumers: Arc::clone(consumers),
        })
    }

    /// Asks the leader of a queue, now or when there is a connection to it.
    pub(crate) fn send(&self, question: PendingRequest, now: Timestamp) {
        let queue = question.queue;
        let proxy = self.proxies.get_for_request(queue);
        let number = self.open_requests.open(question);
        let mut turn = Turn::new(now);
        // It may be this node by now.
        self.send_open(queue, vec![number], &mut turn);
        self.end_if_deleted(&proxy, &mut turn);
        self.state.finish(&mut turn);
    }

    /// Nobody answers for a queue: what a client is told.
    pub(crate) fn no_leader_error(&self, queue: QueueId) -> Option<BrokerError> {
        if self.peers.leader_of(queue) != Leads::Nobody {
            return None;
        }
        self.home_down_error(queue)
    }

    /// What a client is told of a queue whose leader is not there, unless the queue is gone as well.
    fn home_down_error(&self, queue: QueueId) -> Option<BrokerError> {
        let meta = self.state.queue_meta(queue)?;
        let queue = ResourceName::queue(&meta.vhost, Arc::clone(&meta.name));
        Some(BrokerError::HomeNodeDown { queue, node: self.peers.home_node(meta.id) })
    }

    /// Puts open questions to whoever leads their queue now.
    pub(super) fn send_open(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        let leads = self.peers.leader_of(queue);
        for number in open {
            match leads {
                Leads::There(node) if self.peers.is_linked(node) => {
                    let (proxy, is_v1) = (self.proxies.get(queue), self.peers.uses_rosters());
                    // Locked, so that no ack overtakes the list of messages that a consumer holds.
                    let mut state = proxy.as_ref().map(|proxy| proxy.state.lock());
                    if let Some((connection, ask)) = self.open_requests.prepare(number, node, is_v1)
                    {
                        let follows_publishes = !matches!(
                            ask,
                            ProxyRequest::Consume { .. } | ProxyRequest::Resume { .. }
                        );
                        if let Some(state) = state.as_mut().filter(|_| follows_publishes) {
                            self.publishes.flush_publishes((node, queue), state, connection);
                        }
                        self.peers.send_request(node, ask);
                    }
                }
                Leads::There(_) => {}
                Leads::Here
                    if self.leader.roll_call().defers_consumers(queue)
                        && self.open_requests.is_new_consumer(number) => {}
                Leads::Here => {
                    if let Some(question) = self.open_requests.take(number) {
                        self.answer_locally(question, turn);
                    }
                }
                Leads::Nobody => {
                    let Some(error) = self.home_down_error(queue) else { continue };
                    let Some(question) = self.open_requests.take(number) else { continue };
                    self.refuse(&question, error, turn);
                }
            }
        }
    }

    /// The leader of a queue was not reached for too long.
    pub(super) fn refuse_requests(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        for number in open {
            let Some(error) = self.home_down_error(queue) else { return };
            if let Some(question) = self.open_requests.take(number) {
                self.refuse(&question, error, turn);
            }
        }
    }

    fn refuse(&self, question: &PendingRequest, error: BrokerError, turn: &mut Turn<'_>) {
        question.answer(match &question.kind {
            RequestKind::Finish { consumer } => return finish_cancel(consumer),
            RequestKind::Consume { consumer, .. } => {
                return self.complete_consume(question, consumer, Err(error), turn);
            }
            RequestKind::Get { .. } => Answer::Got(Err(error)),
            RequestKind::Purge { .. } => Answer::Purged(Err(error)),
            RequestKind::Counts { .. } => Answer::Counts(Err(error)),
            RequestKind::Apply { .. } => Answer::Applied(Err(error)),
            RequestKind::Declare { .. } => Answer::Declared(Err(error)),
            RequestKind::Delete { .. } => Answer::Deleted(Err(error)),
        });
    }

    /// This node leads the queue of a question itself.
    fn answer_locally(&self, question: PendingRequest, turn: &mut Turn<'_>) {
        let Some(cell) = self.state.queues().get(question.queue) else {
            return self.answer_deleted(&question, turn);
        };
        let now = turn.now;
        match &question.kind {
            RequestKind::Consume { consumer, .. } => {
                if let Some(proxy) = self.proxies.get(question.queue) {
                    proxy.state.lock().consumers.remove(&consumer.spec.id);
                }
                // The answer has to be there before what the consumer is handed.
                let change = self.executor.with_queue(&cell, turn, |queue, fx| {
                    let taken = self.consumers.consume_locally((&cell, queue), consumer, now, fx);
                    question.answer_consumer(consumer, taken)
                });
                self.leader.roll_call().after_resume(&cell, turn);
                self.report_consumer_change(consumer, change, turn);
            }
            RequestKind::Finish { consumer } => finish_cancel(consumer),
            RequestKind::Get { channel, no_ack } => {
                let (queue, channel, no_ack) = (cell, *channel, *no_ack);
                question.handle.mailbox.retry(Retry::Get {
                    queue,
                    channel,
                    no_ack,
                    asked_at: None,
                });
            }
            RequestKind::Purge { .. } => {
                let n = self.executor.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
                question.answer(Answer::Purged(Ok(n)));
            }
            // What is not durable does not move to another node.
            RequestKind::Apply { .. } => self.answer_deleted(&question, turn),
            &RequestKind::Delete { ref queue, if_unused, if_empty, .. } => {
                let counts = self
                    .deletions
                    .decide_delete_if(queue, DeleteConditions { if_unused, if_empty });
                self.complete_counts(question, Some(counts), turn);
            }
            RequestKind::Counts { .. } | RequestKind::Declare { .. } => {
                let counts = self.executor.with_queue(&cell, turn, |queue, _| {
                    queue.touch(now);
                    declare_counts(queue)
                });
                self.complete_counts(question, Some(counts), turn);
            }
        }
    }

    /// The queue of a question was deleted.
    fn answer_deleted(&self, question: &PendingRequest, turn: &mut Turn<'_>) {
        if let RequestKind::Apply { reply, command, .. } = &question.kind {
            let outcome = match command.inner() {
                Command::Bind(it) => {
                    let name = Arc::clone(it.destination.name());
                    Err(BrokerError::NotFound(ResourceName::queue(&it.vhost, name)))
                }
                // rabbitmq: to delete or unbind what is not there is no error
                _ => Ok(Outcome::Deleted { existed: false }),
            };
            if let Some(answer) = reply(outcome, turn.now) {
                question.answer(answer);
            }
            return;
        }
        question.answer(match &question.kind {
            RequestKind::Finish { consumer } => return finish_cancel(consumer),
            RequestKind::Consume { consumer, .. } => {
                return self.complete_consume(question, consumer, Ok(None), turn);
            }
            RequestKind::Get { .. } => Answer::Got(Ok(None)),
            RequestKind::Purge { .. } => Answer::Purged(Ok(0)),
            RequestKind::Counts { .. } | RequestKind::Apply { .. } => Answer::Counts(Ok(None)),
            RequestKind::Declare { channel, declare, .. } => {
                let (channel, declare) = (*channel, Arc::clone(declare));
                return question.handle.mailbox.retry(Retry::Declare { channel, declare });
            }
            RequestKind::Delete { .. } => Answer::Deleted(Ok(0)),
        });
    }

    /// Answers all questions of a queue that was deleted.
    fn answer_all_deleted(&self, queue: QueueId, turn: &mut Turn<'_>) {
        for number in self.open_requests.of_queue(queue) {
            if let Some(question) = self.open_requests.take(number) {
                self.answer_deleted(&question, turn);
            }
        }
    }

    /// The leader has answered.
    pub(super) fn receive_response(
        &self,
        from: NodeId,
        (number, queue): (u64, QueueId),
        told: ProxyResponse,
        turn: &mut Turn<'_>,
    ) {
        let Some(question) = self.open_requests.take_answered(number, from) else {
            // Whoever asked is gone, or has been answered otherwise.
            if let ProxyResponse::Got(Some((messages, _))) = told {
                self.give_back_got(from, queue, messages.first);
            }
            return;
        };
        match (&question.kind, told) {
            (RequestKind::Consume { consumer, .. }, ProxyResponse::Consuming(taken)) => {
                self.complete_consume(&question, consumer, taken, turn);
            }
            (RequestKind::Finish { consumer }, ProxyResponse::Finished) => finish_cancel(consumer),
            (RequestKind::Get { channel, no_ack }, ProxyResponse::Got(found)) => {
                self.complete_get(from, &question, (*channel, *no_ack), found);
            }
            (RequestKind::Purge { .. }, ProxyResponse::Purged(n)) => {
                question.answer(Answer::Purged(Ok(n)))
            }
            (RequestKind::Apply { reply, .. }, ProxyResponse::Applied(came)) => {
                if let Some(answer) = reply(came, turn.now) {
                    question.answer(answer);
                }
            }
            (_, ProxyResponse::Counts(counts)) => {
                let counts = counts.map(|(ready, consumers)| Counts { ready, consumers });
                self.complete_counts(question, counts, turn);
            }
            _ => tracing::error!(node = %from, "an answer that is none to what was asked"),
        }
    }

    fn complete_consume(
        &self,
        question: &PendingRequest,
        consumer: &ProxyConsumer,
        taken: Result<Option<u64>, BrokerError>,
        turn: &mut Turn<'_>,
    ) {
        if taken.is_err()
            && let Some(proxy) = self.proxies.get(question.queue)
        {
            proxy.state.lock().drop_consumer(consumer.spec.id);
        }
        let change =
            question.answer_consumer(consumer, taken.map(|offset| consumer.start_at(offset)));
        self.report_consumer_change(consumer, change, turn);
    }

    fn report_consumer_change(
        &self,
        consumer: &ProxyConsumer,
        change: Option<ConsumerChange>,
        turn: &mut Turn<'_>,
    ) {
        let ProxyConsumer { queue_name, spec, handle, .. } = consumer;
        match change {
            Some(ConsumerChange::Begun) => {
                self.events.publish_client_event(handle, turn, |client| {
                    client.consumer_created(queue_name, spec)
                });
                if self.state.is_deleted(consumer.queue) {
                    self.consumers.cancel_with_queue(consumer, turn);
                }
            }
            Some(ConsumerChange::Lost) => self.consumers.notify_cancelled(consumer, turn),
            None => {}
        }
    }

    fn complete_get(
        &self,
        from: NodeId,
        question: &PendingRequest,
        (channel, no_ack): (ChannelKey, bool),
        found: Option<(leveret_cluster::wire::proxy::DeliveryBatch, u64)>,
    ) {
        let queue = question.queue;
        let found = found.and_then(|(messages, left)| {
            Some((decode_delivery(ConsumerId::GET, &messages)?, left))
        });
        let Some(position) = found.as_ref().map(|(delivery, _)| delivery.first_seq) else {
            return question.answer(Answer::Got(Ok(None)));
        };
        let proxy = self.proxies.get_or_create(queue);
        // Locked, so that the client does not settle it before it is noted.
        let mut state = proxy.state.lock();
        let answer = Answer::Got(Ok(found));
        if !question.handle.mailbox.try_post(Event::Answer { channel, answer }) {
            self.give_back_got(from, queue, position);
        } else if no_ack {
            self.settle_got(from, queue, position, SettleAction::Ack);
        } else {
            state.note_got(position);
        }
    }

    fn give_back_got(&self, leader: NodeId, queue: QueueId, position: Seq) {
        self.settle_got(leader, queue, position, SettleAction::Requeue);
    }

    fn settle_got(&self, leader: NodeId, queue: QueueId, position: Seq, how: SettleAction) {
        let done = SettledRange { consumer: None, range: SeqRange { first: position, n: 1 }, how };
        self.peers.send_request(leader, ProxyRequest::Settle { queue, settles: vec![done] });
    }

    /// A connection is gone, and wants no answer any more.
    pub(crate) fn forget_requests_of(&self, handle: &ConnectionHandle) {
        let _held = self.proxies.lock_consumers();
        for question in self.open_requests.of_connection(handle.id) {
            if let RequestKind::Consume { consumer, .. } = &question.kind {
                self.consumers.cancel_consumer(consumer, HandOver::WhenSettled);
            }
        }
    }

    fn complete_counts(
        &self,
        question: PendingRequest,
        counts: Option<Counts>,
        turn: &mut Turn<'_>,
    ) {
        let told = counts.unwrap_or_default();
        match &question.kind {
            RequestKind::Declare { queue, .. } => {
                let Counts { ready, consumers } = told;
                let queue = Arc::clone(queue);
                question.answer(Answer::Declared(Ok(Declared { queue, ready, consumers })));
            }
            RequestKind::Delete { then, .. } => {
                if let Some(answer) = then(told, turn.now) {
                    question.answer(answer);
                }
            }
            _ => question.answer(Answer::Counts(Ok(counts))),
        }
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
        let name =
            self.state.queue_meta(queue).map(|meta| Arc::clone(&meta.name)).unwrap_or_default();
        let consumer = Arc::new(ProxyConsumer::new((queue, name), spec, Arc::clone(handle)));
        let proxy = self.proxies.get_for_request(queue);
        {
            let mut state = proxy.state.lock();
            state.leader.get_or_insert_with(|| self.peers.leader_of(queue));
            state.consumers.insert(id, Arc::clone(&consumer));
        }
        let kind = RequestKind::Consume { consumer, channel };
        self.send(PendingRequest { queue, handle: Arc::clone(handle), kind }, now);
    }

    /// Admits the new consumers of a queue that waited for its roll call: local ones first.
    pub(crate) fn admit_consumers(&self, queue: QueueId, turn: &mut Turn<'_>) {
        let _held = self.proxies.lock_consumers();
        self.send_open(queue, self.open_requests.new_consumers(queue), turn);
        self.leader.waiting().notify(queue);
    }

    /// Answers, confirms and cancels whatever waits for a queue, if that is deleted. Also for whoever has added to what waits:
    /// the queue may have gone since it was looked up.
    pub(crate) fn end_if_deleted(&self, proxy: &QueueProxy, turn: &mut Turn<'_>) {
        if !self.state.is_deleted(proxy.id) {
            return;
        }
        self.answer_all_deleted(proxy.id, turn);
        self.proxies.remove(proxy.id);
        let mut told = Vec::new();
        let consumers = {
            let mut state = proxy.state.lock();
            state.producers.values_mut().for_each(|it| it.confirm_all(proxy.id, &mut told));
            state.producers.values().for_each(|it| self.proxies.numbers().retire(proxy.id, it));
            std::mem::take(&mut state.consumers)
        };
        self.state.confirm_publishers(told, turn);
        consumers.values().for_each(|consumer| self.consumers.cancel_with_queue(consumer, turn));
    }
}

/// Lets the connection of a consumer cancel it: nothing more comes for it.
fn finish_cancel(consumer: &Arc<ProxyConsumer>) {
    consumer.handle.mailbox.retry(Retry::Cancel(Arc::clone(consumer)));
}
