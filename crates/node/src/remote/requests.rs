//! Questions to the leaders of queues, until they are answered: asked again when the connection or the leader was lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::Proposed;
use leveret_cluster::replication::NodeId;
use leveret_cluster::replication::wire::proxy::{Ask, Done, How, Told};
use leveret_engine::view::DeleteOnly;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, HandOver, Outcome, QueueDeclare,
    QueueId, QueueMeta, ResourceName, Seq, SeqRange, Timestamp,
};
use leveret_protocol::{Answer, Counts, Declared, Event};
use parking_lot::Mutex;

use super::Consumer;
use super::consumer::delivery;
use crate::connections::Handle;
use crate::effects::Scope;
use crate::mailbox::Retry;
use crate::node::Node;
use crate::peers::Leads;
use crate::ports::told_counts;

/// The questions that are open.
#[derive(Default)]
pub(super) struct Requests {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    last: u64,
    open: BTreeMap<u64, Open>,
}

struct Open {
    /// Who was asked, if anybody has been.
    asked: Option<NodeId>,
    question: Question,
}

/// A question, and who wants to know.
pub(crate) struct Question {
    pub(crate) queue: QueueId,
    /// The client.
    pub(crate) handle: Arc<Handle>,
    pub(crate) wanted: Wanted,
}

/// What a client is answered, given what a proposal came to; `None` if somebody else answers.
pub(crate) type Shape = Arc<dyn Fn(&Node, Proposed, Timestamp) -> Option<Answer> + Send + Sync>;

/// What is wanted.
pub(crate) enum Wanted {
    /// To consume.
    Consuming { consumer: Arc<Consumer>, channel: ChannelKey },
    /// To cancel a consumer, once the last messages for it have come. The client's connection does that.
    Finished { consumer: Arc<Consumer> },
    /// A message.
    Got { channel: ChannelKey, no_ack: bool },
    /// To purge.
    Purged { channel: ChannelKey },
    /// What is in the queue, for a passive declare.
    Counts { channel: ChannelKey },
    /// A change that the queue's node makes; and what the client is answered.
    Applied { channel: ChannelKey, command: Box<Command>, shape: Shape },
    /// The same for a declare.
    Declared { channel: ChannelKey, queue: Arc<QueueMeta>, declare: Arc<QueueDeclare> },
    /// The same, to delete the queue then.
    Deleted { channel: ChannelKey, queue: Arc<QueueMeta>, if_unused: bool, if_empty: bool },
}

impl Wanted {
    /// Whether it is for a consumer that was cancelled before a leader had taken it.
    fn is_void(&self) -> bool {
        matches!(self, Self::Consuming { consumer, .. } if consumer.is_gone())
    }

    /// Whether a client waits for `basic.consume-ok`.
    fn is_new_consumer(&self) -> bool {
        matches!(self, Self::Consuming { consumer, .. } if !consumer.is_told())
    }

    fn channel(&self) -> ChannelKey {
        match self {
            Self::Consuming { channel, .. }
            | Self::Got { channel, .. }
            | Self::Purged { channel }
            | Self::Counts { channel }
            | Self::Applied { channel, .. }
            | Self::Declared { channel, .. }
            | Self::Deleted { channel, .. } => *channel,
            Self::Finished { consumer } => consumer.spec.channel,
        }
    }
}

impl Requests {
    fn open(&self, question: Question) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let number = inner.last;
        inner.open.insert(number, Open { asked: None, question });
        number
    }

    /// The question that `from` answers.
    fn answered(&self, number: u64, from: NodeId) -> Option<Question> {
        let mut inner = self.inner.lock();
        let asked = inner.open.get(&number)?.asked;
        (asked == Some(from))
            .then(|| inner.open.remove(&number))
            .flatten()
            .map(|open| open.question)
    }

    fn take(&self, number: u64) -> Option<Question> {
        self.inner.lock().open.remove(&number).map(|open| open.question)
    }

    /// Notes who is asked; the asking connection and the request, if the question is open.
    fn asking(&self, number: u64, node: NodeId, is_v1: bool) -> Option<(ConnectionId, Ask)> {
        let mut inner = self.inner.lock();
        let open = inner.open.get_mut(&number)?;
        open.asked = Some(node);
        let queue = open.question.queue;
        let ask = match &open.question.wanted {
            Wanted::Consuming { consumer, .. } => {
                consumer.attach(Some(node));
                let (held, was_active) = (consumer.held(), consumer.was_active());
                let resumes = is_v1 && consumer.is_told();
                let consumer = Box::new(consumer.subscriber());
                match resumes {
                    true => Ask::Resume { request: number, queue, consumer, held, was_active },
                    false => Ask::Consume { request: number, queue, consumer },
                }
            }
            Wanted::Finished { consumer } => {
                Ask::Finish { request: number, queue, consumer: consumer.spec.id }
            }
            Wanted::Got { .. } => Ask::Get { request: number, queue },
            Wanted::Purged { .. } => Ask::Purge { request: number, queue },
            Wanted::Applied { command, .. } => {
                Ask::Apply { request: number, queue, command: command.clone() }
            }
            &Wanted::Deleted { if_unused, if_empty, .. } if is_v1 && (if_unused || if_empty) => {
                Ask::DeleteIf { request: number, queue, if_unused, if_empty }
            }
            Wanted::Counts { .. } | Wanted::Declared { .. } | Wanted::Deleted { .. } => {
                Ask::Counts { request: number, queue }
            }
        };
        Some((open.question.handle.id, ask))
    }

    /// Takes out what a connection asked.
    fn of_connection(&self, id: ConnectionId) -> Vec<Question> {
        let mut inner = self.inner.lock();
        let its = |open: &Open| open.question.handle.id == id;
        let taken: Vec<_> = inner.open.extract_if(.., |_, open| its(open)).collect();
        taken.into_iter().map(|(_, open)| open.question).collect()
    }

    /// The consumers of a queue that are asked to be taken.
    pub(super) fn consumers(&self, queue: QueueId) -> Vec<ConsumerId> {
        let inner = self.inner.lock();
        let of_queue = inner.open.values().filter(|open| open.question.queue == queue);
        let consumers = of_queue.filter_map(|open| match &open.question.wanted {
            Wanted::Consuming { consumer, .. } => Some(consumer.spec.id),
            _ => None,
        });
        consumers.collect()
    }

    /// The open requests of a queue's new consumers.
    pub(super) fn new_consumers(&self, queue: QueueId) -> Vec<u64> {
        let inner = self.inner.lock();
        let is_new = |it: &Question| it.queue == queue && it.wanted.is_new_consumer();
        inner.open.iter().filter(|(_, open)| is_new(&open.question)).map(|(n, _)| *n).collect()
    }

    fn is_new_consumer(&self, number: u64) -> bool {
        let inner = self.inner.lock();
        inner.open.get(&number).is_some_and(|open| open.question.wanted.is_new_consumer())
    }

    /// The open questions for which clients wait, by their queues.
    pub(super) fn of_clients(&self) -> BTreeMap<QueueId, Vec<u64>> {
        let mut of_queues: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let inner = self.inner.lock();
        for (number, open) in &inner.open {
            of_queues.entry(open.question.queue).or_default().push(*number);
        }
        of_queues
    }

    /// The open questions of a queue. Those whose answer nobody wants any more are forgotten.
    pub(super) fn of_queue(&self, queue: QueueId) -> Vec<u64> {
        let mut inner = self.inner.lock();
        inner
            .open
            .retain(|_, open| open.question.queue != queue || !open.question.wanted.is_void());
        let of_queue = inner.open.iter().filter(|(_, open)| open.question.queue == queue);
        of_queue.map(|(number, _)| *number).collect()
    }
}

impl Node {
    /// Asks the leader of a queue, now or when there is a connection to it.
    pub(crate) fn question(&self, question: Question, now: Timestamp) {
        let queue = question.queue;
        let far = self.far_to_ask(queue);
        let number = self.remote.requests.open(question);
        let mut scope = Scope::new(now);
        // It may be this node by now.
        self.ask_leader(queue, vec![number], &mut scope);
        self.end_if_deleted(&far, &mut scope);
        self.finish(&mut scope);
    }

    /// Nobody answers for a queue: what a client is told.
    pub(crate) fn nobody_leads(&self, queue: QueueId) -> Option<BrokerError> {
        if self.leader_of(queue) != Leads::Nobody {
            return None;
        }
        self.is_down(queue)
    }

    /// What a client is told of a queue whose leader is not there, unless the queue is gone as well.
    fn is_down(&self, queue: QueueId) -> Option<BrokerError> {
        let meta = self.queue_meta(queue)?;
        let queue = ResourceName::queue(&meta.vhost, Arc::clone(&meta.name));
        Some(BrokerError::HomeNodeDown { queue, node: self.home_node(meta.id) })
    }

    /// Puts open questions to whoever leads their queue now.
    pub(super) fn ask_leader(&self, queue: QueueId, open: Vec<u64>, scope: &mut Scope<'_>) {
        let leads = self.leader_of(queue);
        for number in open {
            match leads {
                Leads::There(node) if self.remote.is_linked(node) => {
                    let (far, is_v1) = (self.remote.far(queue), self.uses_rosters());
                    // Locked, so that no ack overtakes the list of messages that a consumer holds.
                    let mut state = far.as_ref().map(|far| far.state.lock());
                    if let Some((connection, ask)) =
                        self.remote.requests.asking(number, node, is_v1)
                    {
                        let follows_publishes =
                            !matches!(ask, Ask::Consume { .. } | Ask::Resume { .. });
                        if let Some(state) = state.as_mut().filter(|_| follows_publishes) {
                            self.flush_publishes((node, queue), state, connection);
                        }
                        self.ask(node, ask);
                    }
                }
                Leads::There(_) => {}
                Leads::Here
                    if self.defers_consumers(queue)
                        && self.remote.requests.is_new_consumer(number) => {}
                Leads::Here => {
                    if let Some(question) = self.remote.requests.take(number) {
                        self.answer_here(question, scope);
                    }
                }
                Leads::Nobody => {
                    let Some(error) = self.is_down(queue) else { continue };
                    let Some(question) = self.remote.requests.take(number) else { continue };
                    self.refuse(&question, error, scope);
                }
            }
        }
    }

    /// The leader of a queue was not reached for too long.
    pub(super) fn refuse_questions(&self, queue: QueueId, open: Vec<u64>, scope: &mut Scope<'_>) {
        for number in open {
            let Some(error) = self.is_down(queue) else { return };
            if let Some(question) = self.remote.requests.take(number) {
                self.refuse(&question, error, scope);
            }
        }
    }

    fn refuse(&self, question: &Question, error: BrokerError, scope: &mut Scope<'_>) {
        question.answer(match &question.wanted {
            Wanted::Finished { consumer } => return finish(consumer),
            Wanted::Consuming { consumer, .. } => {
                return self.consuming(question, consumer, Err(error), scope);
            }
            Wanted::Got { .. } => Answer::Got(Err(error)),
            Wanted::Purged { .. } => Answer::Purged(Err(error)),
            Wanted::Counts { .. } => Answer::Counts(Err(error)),
            Wanted::Applied { .. } => Answer::Applied(Err(error)),
            Wanted::Declared { .. } => Answer::Declared(Err(error)),
            Wanted::Deleted { .. } => Answer::Deleted(Err(error)),
        });
    }

    /// This node leads the queue of a question itself.
    fn answer_here(&self, question: Question, scope: &mut Scope<'_>) {
        let Some(cell) = self.queues.get(question.queue) else {
            return self.queue_gone(&question, scope);
        };
        let now = scope.now;
        match &question.wanted {
            Wanted::Consuming { consumer, .. } => {
                if let Some(far) = self.remote.far(question.queue) {
                    far.state.lock().consumers.remove(&consumer.spec.id);
                }
                // The answer has to be there before what the consumer is handed.
                let turn = self.with_queue(&cell, scope, |queue, fx| {
                    let taken = self.consume_here((&cell, queue), consumer, now, fx);
                    question.answer_consumer(consumer, taken)
                });
                self.look_after_resume(&cell, scope);
                self.tell_of_turn(consumer, turn, scope);
            }
            Wanted::Finished { consumer } => finish(consumer),
            Wanted::Got { channel, no_ack } => {
                let (queue, channel, no_ack) = (cell, *channel, *no_ack);
                question.handle.mailbox.retry(Retry::Get {
                    queue,
                    channel,
                    no_ack,
                    asked_at: None,
                });
            }
            Wanted::Purged { .. } => {
                let n = self.with_queue(&cell, scope, |queue, fx| queue.purge(fx));
                question.answer(Answer::Purged(Ok(n)));
            }
            // What is not durable does not move to another node.
            Wanted::Applied { .. } => self.queue_gone(&question, scope),
            &Wanted::Deleted { ref queue, if_unused, if_empty, .. } => {
                let counts = self.decide_delete_if(queue, DeleteOnly { if_unused, if_empty });
                self.counted(question, Some(counts), scope);
            }
            Wanted::Counts { .. } | Wanted::Declared { .. } => {
                let counts = self.with_queue(&cell, scope, |queue, _| {
                    queue.touch(now);
                    told_counts(queue)
                });
                self.counted(question, Some(counts), scope);
            }
        }
    }

    /// The queue of a question was deleted.
    fn queue_gone(&self, question: &Question, scope: &mut Scope<'_>) {
        if let Wanted::Applied { shape, command, .. } = &question.wanted {
            let outcome = match command.deed() {
                Command::Bind(it) => {
                    let name = Arc::clone(it.destination.name());
                    Err(BrokerError::NotFound(ResourceName::queue(&it.vhost, name)))
                }
                // rabbitmq: to delete or unbind what is not there is no error
                _ => Ok(Outcome::Deleted { existed: false }),
            };
            if let Some(answer) = shape(self, outcome, scope.now) {
                question.answer(answer);
            }
            return;
        }
        question.answer(match &question.wanted {
            Wanted::Finished { consumer } => return finish(consumer),
            Wanted::Consuming { consumer, .. } => {
                return self.consuming(question, consumer, Ok(None), scope);
            }
            Wanted::Got { .. } => Answer::Got(Ok(None)),
            Wanted::Purged { .. } => Answer::Purged(Ok(0)),
            Wanted::Counts { .. } | Wanted::Applied { .. } => Answer::Counts(Ok(None)),
            Wanted::Declared { channel, declare, .. } => {
                let (channel, declare) = (*channel, Arc::clone(declare));
                return question.handle.mailbox.retry(Retry::Declare { channel, declare });
            }
            Wanted::Deleted { .. } => Answer::Deleted(Ok(0)),
        });
    }

    /// Answers all questions of a queue that was deleted.
    pub(super) fn answer_gone(&self, queue: QueueId, scope: &mut Scope<'_>) {
        for number in self.remote.requests.of_queue(queue) {
            if let Some(question) = self.remote.requests.take(number) {
                self.queue_gone(&question, scope);
            }
        }
    }

    /// The leader has answered.
    pub(super) fn answered(
        &self,
        from: NodeId,
        (number, queue): (u64, QueueId),
        told: Told,
        scope: &mut Scope<'_>,
    ) {
        let Some(question) = self.remote.requests.answered(number, from) else {
            // Whoever asked is gone, or has been answered otherwise.
            if let Told::Got(Some((messages, _))) = told {
                self.give_back_got(from, queue, messages.first);
            }
            return;
        };
        match (&question.wanted, told) {
            (Wanted::Consuming { consumer, .. }, Told::Consuming(taken)) => {
                self.consuming(&question, consumer, taken, scope);
            }
            (Wanted::Finished { consumer }, Told::Finished) => finish(consumer),
            (Wanted::Got { channel, no_ack }, Told::Got(found)) => {
                self.got(from, &question, (*channel, *no_ack), found);
            }
            (Wanted::Purged { .. }, Told::Purged(n)) => question.answer(Answer::Purged(Ok(n))),
            (Wanted::Applied { shape, .. }, Told::Applied(came)) => {
                if let Some(answer) = shape(self, came, scope.now) {
                    question.answer(answer);
                }
            }
            (_, Told::Counts(counts)) => {
                let counts = counts.map(|(ready, consumers)| Counts { ready, consumers });
                self.counted(question, counts, scope);
            }
            _ => tracing::error!(node = %from, "an answer that is none to what was asked"),
        }
    }

    fn consuming(
        &self,
        question: &Question,
        consumer: &Consumer,
        taken: Result<Option<u64>, BrokerError>,
        scope: &mut Scope<'_>,
    ) {
        if taken.is_err()
            && let Some(far) = self.remote.far(question.queue)
        {
            far.state.lock().drop_consumer(consumer.spec.id);
        }
        let turn = question.answer_consumer(consumer, taken.map(|offset| consumer.begins(offset)));
        self.tell_of_turn(consumer, turn, scope);
    }

    fn tell_of_turn(&self, consumer: &Consumer, turn: Option<Turn>, scope: &mut Scope<'_>) {
        let Consumer { queue_name, spec, handle, .. } = consumer;
        match turn {
            Some(Turn::Begun) => {
                self.tell_of(handle, scope, |client| client.consumes(queue_name, spec));
                if self.is_deleted(consumer.queue) {
                    self.cancel_with_queue(consumer, scope);
                }
            }
            Some(Turn::Lost) => self.tell_cancelled(consumer, scope),
            None => {}
        }
    }

    fn got(
        &self,
        from: NodeId,
        question: &Question,
        (channel, no_ack): (ChannelKey, bool),
        found: Option<(leveret_cluster::replication::wire::proxy::Messages, u64)>,
    ) {
        let queue = question.queue;
        let found =
            found.and_then(|(messages, left)| Some((delivery(ConsumerId::GET, &messages)?, left)));
        let Some(position) = found.as_ref().map(|(delivery, _)| delivery.first_seq) else {
            return question.answer(Answer::Got(Ok(None)));
        };
        let far = self.remote.far_or_new(queue);
        // Locked, so that the client does not settle it before it is noted.
        let mut state = far.state.lock();
        let answer = Answer::Got(Ok(found));
        if !question.handle.mailbox.try_post(Event::Answer { channel, answer }) {
            self.give_back_got(from, queue, position);
        } else if no_ack {
            self.settle_got(from, queue, position, How::Ack);
        } else {
            state.has_got(position);
        }
    }

    fn give_back_got(&self, leader: NodeId, queue: QueueId, position: Seq) {
        self.settle_got(leader, queue, position, How::Requeue);
    }

    fn settle_got(&self, leader: NodeId, queue: QueueId, position: Seq, how: How) {
        let done = Done { consumer: None, range: SeqRange { first: position, n: 1 }, how };
        self.ask(leader, Ask::Settle { queue, settles: vec![done] });
    }

    /// A connection is gone, and wants no answer any more.
    pub(crate) fn forget_questions_of(&self, handle: &Handle) {
        let _held = self.hold_consumers();
        for question in self.remote.requests.of_connection(handle.id) {
            if let Wanted::Consuming { consumer, .. } = &question.wanted {
                self.cancel_far(consumer, HandOver::WhenSettled);
            }
        }
    }

    fn counted(&self, question: Question, counts: Option<Counts>, scope: &mut Scope<'_>) {
        let told = counts.unwrap_or_default();
        match &question.wanted {
            Wanted::Declared { queue, .. } => {
                let Counts { ready, consumers } = told;
                let queue = Arc::clone(queue);
                question.answer(Answer::Declared(Ok(Declared { queue, ready, consumers })));
            }
            Wanted::Deleted { channel, queue, if_unused, if_empty } => {
                let flags = (*if_unused, *if_empty);
                let handle = &question.handle;
                let answer = self.delete_counted(handle, *channel, queue, flags, told, scope.now);
                if let Some(answer) = answer {
                    question.answer(answer);
                }
            }
            _ => question.answer(Answer::Counts(Ok(counts))),
        }
    }
}

/// Lets the connection of a consumer cancel it: nothing more comes for it.
fn finish(consumer: &Arc<Consumer>) {
    consumer.handle.mailbox.retry(Retry::Cancel(Arc::clone(consumer)));
}

/// What the answer of a leader has made of a consumer.
#[derive(Clone, Copy)]
enum Turn {
    Begun,
    Lost,
}

impl Question {
    /// The client of a consumer that is moved to another leader waits for no answer, and hears only if that does not take it.
    fn answer_consumer(&self, consumer: &Consumer, taken: Result<(), BrokerError>) -> Option<Turn> {
        let is_taken = taken.is_ok();
        if consumer.tell() {
            return (!is_taken && !consumer.is_gone()).then_some(Turn::Lost);
        }
        self.answer(Answer::Consuming(taken));
        (is_taken && !consumer.is_gone()).then_some(Turn::Begun)
    }

    fn answer(&self, answer: Answer) {
        self.handle.mailbox.post(Event::Answer { channel: self.wanted.channel(), answer });
    }
}
