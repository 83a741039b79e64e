//! Questions to the leaders of queues, until they are answered: asked again when the connection or the leader was lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ProposalResult;
use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::{ProxyRequest, ProxyResponse, SettleAction, SettledRange};
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, HandOver, Outcome, QueueDeclare,
    QueueId, QueueMeta, ResourceName, Seq, SeqRange, Timestamp,
};
use leveret_frontend::{Answer, Counts, Declared, Event};
use parking_lot::Mutex;

use super::ProxyConsumer;
use super::consumer::delivery;
use crate::connections::ConnectionHandle;
use crate::effects::Turn;
use crate::mailbox::Retry;
use crate::node::Node;
use crate::peers::Leads;
use crate::ports::declare_counts;

/// The questions that are open.
#[derive(Default)]
pub(super) struct RequestTable {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    last: u64,
    open: BTreeMap<u64, OpenRequest>,
}

struct OpenRequest {
    /// Who was asked, if anybody has been.
    sent_to: Option<NodeId>,
    request: PendingRequest,
}

/// A question, and who wants to know.
pub(crate) struct PendingRequest {
    pub(crate) queue: QueueId,
    /// The client.
    pub(crate) handle: Arc<ConnectionHandle>,
    pub(crate) kind: RequestKind,
}

/// What a client is answered, given what a proposal came to; `None` if somebody else answers.
pub(crate) type ReplyBuilder =
    Arc<dyn Fn(&Node, ProposalResult, Timestamp) -> Option<Answer> + Send + Sync>;

/// What is wanted.
pub(crate) enum RequestKind {
    /// To consume.
    Consume { consumer: Arc<ProxyConsumer>, channel: ChannelKey },
    /// To cancel a consumer, once the last messages for it have come. The client's connection does that.
    Finish { consumer: Arc<ProxyConsumer> },
    /// A message.
    Get { channel: ChannelKey, no_ack: bool },
    /// To purge.
    Purge { channel: ChannelKey },
    /// What is in the queue, for a passive declare.
    Counts { channel: ChannelKey },
    /// A change that the queue's node makes; and what the client is answered.
    Apply { channel: ChannelKey, command: Box<Command>, reply: ReplyBuilder },
    /// The same for a declare.
    Declare { channel: ChannelKey, queue: Arc<QueueMeta>, declare: Arc<QueueDeclare> },
    /// The same, to delete the queue then.
    Delete { channel: ChannelKey, queue: Arc<QueueMeta>, if_unused: bool, if_empty: bool },
}

impl RequestKind {
    /// Whether it is for a consumer that was cancelled before a leader had taken it.
    fn is_void(&self) -> bool {
        matches!(self, Self::Consume { consumer, .. } if consumer.is_cancelled())
    }

    /// Whether a client waits for `basic.consume-ok`.
    fn is_new_consumer(&self) -> bool {
        matches!(self, Self::Consume { consumer, .. } if !consumer.is_announced())
    }

    fn channel(&self) -> ChannelKey {
        match self {
            Self::Consume { channel, .. }
            | Self::Get { channel, .. }
            | Self::Purge { channel }
            | Self::Counts { channel }
            | Self::Apply { channel, .. }
            | Self::Declare { channel, .. }
            | Self::Delete { channel, .. } => *channel,
            Self::Finish { consumer } => consumer.spec.channel,
        }
    }
}

impl RequestTable {
    fn open(&self, question: PendingRequest) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let number = inner.last;
        inner.open.insert(number, OpenRequest { sent_to: None, request: question });
        number
    }

    /// The question that `from` answers.
    fn take_answered(&self, number: u64, from: NodeId) -> Option<PendingRequest> {
        let mut inner = self.inner.lock();
        let asked = inner.open.get(&number)?.sent_to;
        (asked == Some(from)).then(|| inner.open.remove(&number)).flatten().map(|open| open.request)
    }

    fn take(&self, number: u64) -> Option<PendingRequest> {
        self.inner.lock().open.remove(&number).map(|open| open.request)
    }

    /// Notes who is asked; the asking connection and the request, if the question is open.
    fn prepare(
        &self,
        number: u64,
        node: NodeId,
        is_v1: bool,
    ) -> Option<(ConnectionId, ProxyRequest)> {
        let mut inner = self.inner.lock();
        let open = inner.open.get_mut(&number)?;
        open.sent_to = Some(node);
        let queue = open.request.queue;
        let ask = match &open.request.kind {
            RequestKind::Consume { consumer, .. } => {
                consumer.attach(Some(node));
                let (held, was_active) = (consumer.held(), consumer.was_active());
                let resumes = is_v1 && consumer.is_announced();
                let consumer = Box::new(consumer.subscriber());
                match resumes {
                    true => {
                        ProxyRequest::Resume { request: number, queue, consumer, held, was_active }
                    }
                    false => ProxyRequest::Consume { request: number, queue, consumer },
                }
            }
            RequestKind::Finish { consumer } => {
                ProxyRequest::Finish { request: number, queue, consumer: consumer.spec.id }
            }
            RequestKind::Get { .. } => ProxyRequest::Get { request: number, queue },
            RequestKind::Purge { .. } => ProxyRequest::Purge { request: number, queue },
            RequestKind::Apply { command, .. } => {
                ProxyRequest::Apply { request: number, queue, command: command.clone() }
            }
            &RequestKind::Delete { if_unused, if_empty, .. }
                if is_v1 && (if_unused || if_empty) =>
            {
                ProxyRequest::DeleteIf { request: number, queue, if_unused, if_empty }
            }
            RequestKind::Counts { .. }
            | RequestKind::Declare { .. }
            | RequestKind::Delete { .. } => ProxyRequest::Counts { request: number, queue },
        };
        Some((open.request.handle.id, ask))
    }

    /// Takes out what a connection asked.
    fn of_connection(&self, id: ConnectionId) -> Vec<PendingRequest> {
        let mut inner = self.inner.lock();
        let its = |open: &OpenRequest| open.request.handle.id == id;
        let taken: Vec<_> = inner.open.extract_if(.., |_, open| its(open)).collect();
        taken.into_iter().map(|(_, open)| open.request).collect()
    }

    /// The consumers of a queue that are asked to be taken.
    pub(super) fn consumers(&self, queue: QueueId) -> Vec<ConsumerId> {
        let inner = self.inner.lock();
        let of_queue = inner.open.values().filter(|open| open.request.queue == queue);
        let consumers = of_queue.filter_map(|open| match &open.request.kind {
            RequestKind::Consume { consumer, .. } => Some(consumer.spec.id),
            _ => None,
        });
        consumers.collect()
    }

    /// The open requests of a queue's new consumers.
    pub(super) fn new_consumers(&self, queue: QueueId) -> Vec<u64> {
        let inner = self.inner.lock();
        let is_new = |it: &PendingRequest| it.queue == queue && it.kind.is_new_consumer();
        inner.open.iter().filter(|(_, open)| is_new(&open.request)).map(|(n, _)| *n).collect()
    }

    fn is_new_consumer(&self, number: u64) -> bool {
        let inner = self.inner.lock();
        inner.open.get(&number).is_some_and(|open| open.request.kind.is_new_consumer())
    }

    /// The open questions for which clients wait, by their queues.
    pub(super) fn of_clients(&self) -> BTreeMap<QueueId, Vec<u64>> {
        let mut of_queues: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let inner = self.inner.lock();
        for (number, open) in &inner.open {
            of_queues.entry(open.request.queue).or_default().push(*number);
        }
        of_queues
    }

    /// The open questions of a queue. Those whose answer nobody wants any more are forgotten.
    pub(super) fn of_queue(&self, queue: QueueId) -> Vec<u64> {
        let mut inner = self.inner.lock();
        inner.open.retain(|_, open| open.request.queue != queue || !open.request.kind.is_void());
        let of_queue = inner.open.iter().filter(|(_, open)| open.request.queue == queue);
        of_queue.map(|(number, _)| *number).collect()
    }
}

impl Node {
    /// Asks the leader of a queue, now or when there is a connection to it.
    pub(crate) fn request(&self, question: PendingRequest, now: Timestamp) {
        let queue = question.queue;
        let proxy = self.proxy_for_request(queue);
        let number = self.remote.requests.open(question);
        let mut turn = Turn::new(now);
        // It may be this node by now.
        self.send_open(queue, vec![number], &mut turn);
        self.end_if_deleted(&proxy, &mut turn);
        self.finish(&mut turn);
    }

    /// Nobody answers for a queue: what a client is told.
    pub(crate) fn no_leader_error(&self, queue: QueueId) -> Option<BrokerError> {
        if self.leader_of(queue) != Leads::Nobody {
            return None;
        }
        self.home_down_error(queue)
    }

    /// What a client is told of a queue whose leader is not there, unless the queue is gone as well.
    fn home_down_error(&self, queue: QueueId) -> Option<BrokerError> {
        let meta = self.queue_meta(queue)?;
        let queue = ResourceName::queue(&meta.vhost, Arc::clone(&meta.name));
        Some(BrokerError::HomeNodeDown { queue, node: self.home_node(meta.id) })
    }

    /// Puts open questions to whoever leads their queue now.
    pub(super) fn send_open(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        let leads = self.leader_of(queue);
        for number in open {
            match leads {
                Leads::There(node) if self.remote.is_linked(node) => {
                    let (proxy, is_v1) = (self.remote.proxy(queue), self.uses_rosters());
                    // Locked, so that no ack overtakes the list of messages that a consumer holds.
                    let mut state = proxy.as_ref().map(|proxy| proxy.state.lock());
                    if let Some((connection, ask)) =
                        self.remote.requests.prepare(number, node, is_v1)
                    {
                        let follows_publishes = !matches!(
                            ask,
                            ProxyRequest::Consume { .. } | ProxyRequest::Resume { .. }
                        );
                        if let Some(state) = state.as_mut().filter(|_| follows_publishes) {
                            self.flush_publishes((node, queue), state, connection);
                        }
                        self.send_request(node, ask);
                    }
                }
                Leads::There(_) => {}
                Leads::Here
                    if self.defers_consumers(queue)
                        && self.remote.requests.is_new_consumer(number) => {}
                Leads::Here => {
                    if let Some(question) = self.remote.requests.take(number) {
                        self.answer_locally(question, turn);
                    }
                }
                Leads::Nobody => {
                    let Some(error) = self.home_down_error(queue) else { continue };
                    let Some(question) = self.remote.requests.take(number) else { continue };
                    self.refuse(&question, error, turn);
                }
            }
        }
    }

    /// The leader of a queue was not reached for too long.
    pub(super) fn refuse_requests(&self, queue: QueueId, open: Vec<u64>, turn: &mut Turn<'_>) {
        for number in open {
            let Some(error) = self.home_down_error(queue) else { return };
            if let Some(question) = self.remote.requests.take(number) {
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
        let Some(cell) = self.queues.get(question.queue) else {
            return self.answer_deleted(&question, turn);
        };
        let now = turn.now;
        match &question.kind {
            RequestKind::Consume { consumer, .. } => {
                if let Some(proxy) = self.remote.proxy(question.queue) {
                    proxy.state.lock().consumers.remove(&consumer.spec.id);
                }
                // The answer has to be there before what the consumer is handed.
                let change = self.with_queue(&cell, turn, |queue, fx| {
                    let taken = self.consume_locally((&cell, queue), consumer, now, fx);
                    question.answer_consumer(consumer, taken)
                });
                self.after_resume(&cell, turn);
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
                let n = self.with_queue(&cell, turn, |queue, fx| queue.purge(fx));
                question.answer(Answer::Purged(Ok(n)));
            }
            // What is not durable does not move to another node.
            RequestKind::Apply { .. } => self.answer_deleted(&question, turn),
            &RequestKind::Delete { ref queue, if_unused, if_empty, .. } => {
                let counts = self.decide_delete_if(queue, DeleteConditions { if_unused, if_empty });
                self.complete_counts(question, Some(counts), turn);
            }
            RequestKind::Counts { .. } | RequestKind::Declare { .. } => {
                let counts = self.with_queue(&cell, turn, |queue, _| {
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
            if let Some(answer) = reply(self, outcome, turn.now) {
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
    pub(super) fn answer_all_deleted(&self, queue: QueueId, turn: &mut Turn<'_>) {
        for number in self.remote.requests.of_queue(queue) {
            if let Some(question) = self.remote.requests.take(number) {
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
        let Some(question) = self.remote.requests.take_answered(number, from) else {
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
                if let Some(answer) = reply(self, came, turn.now) {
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
            && let Some(proxy) = self.remote.proxy(question.queue)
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
                self.publish_client_event(handle, turn, |client| {
                    client.consumer_created(queue_name, spec)
                });
                if self.is_deleted(consumer.queue) {
                    self.cancel_with_queue(consumer, turn);
                }
            }
            Some(ConsumerChange::Lost) => self.notify_cancelled(consumer, turn),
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
        let found =
            found.and_then(|(messages, left)| Some((delivery(ConsumerId::GET, &messages)?, left)));
        let Some(position) = found.as_ref().map(|(delivery, _)| delivery.first_seq) else {
            return question.answer(Answer::Got(Ok(None)));
        };
        let proxy = self.remote.proxy_or_new(queue);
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
        self.send_request(leader, ProxyRequest::Settle { queue, settles: vec![done] });
    }

    /// A connection is gone, and wants no answer any more.
    pub(crate) fn forget_requests_of(&self, handle: &ConnectionHandle) {
        let _held = self.lock_consumers();
        for question in self.remote.requests.of_connection(handle.id) {
            if let RequestKind::Consume { consumer, .. } = &question.kind {
                self.cancel_consumer(consumer, HandOver::WhenSettled);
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
            RequestKind::Delete { channel, queue, if_unused, if_empty } => {
                let flags = (*if_unused, *if_empty);
                let handle = &question.handle;
                let answer =
                    self.delete_with_counts(handle, *channel, queue, flags, told, turn.now);
                if let Some(answer) = answer {
                    question.answer(answer);
                }
            }
            _ => question.answer(Answer::Counts(Ok(counts))),
        }
    }
}

/// Lets the connection of a consumer cancel it: nothing more comes for it.
fn finish_cancel(consumer: &Arc<ProxyConsumer>) {
    consumer.handle.mailbox.retry(Retry::Cancel(Arc::clone(consumer)));
}

/// What the answer of a leader has made of a consumer.
#[derive(Clone, Copy)]
enum ConsumerChange {
    Begun,
    Lost,
}

impl PendingRequest {
    /// The client of a consumer that is moved to another leader waits for no answer, and hears only if that does not take it.
    fn answer_consumer(
        &self,
        consumer: &ProxyConsumer,
        taken: Result<(), BrokerError>,
    ) -> Option<ConsumerChange> {
        let is_taken = taken.is_ok();
        if consumer.mark_announced() {
            return (!is_taken && !consumer.is_cancelled()).then_some(ConsumerChange::Lost);
        }
        self.answer(Answer::Consuming(taken));
        (is_taken && !consumer.is_cancelled()).then_some(ConsumerChange::Begun)
    }

    fn answer(&self, answer: Answer) {
        self.handle.mailbox.post(Event::Answer { channel: self.kind.channel(), answer });
    }
}
