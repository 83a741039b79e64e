//! The requests to queue leaders that await a response.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::ProposalResult;
use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, QueueDeclare, QueueId, QueueMeta,
    Timestamp,
};
use leveret_frontend::{Answer, Counts, Event};
use parking_lot::Mutex;

use crate::state::{ConnectionHandle, ProxyConsumer};

/// The questions that are open.
#[derive(Default)]
pub(crate) struct RequestTable {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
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

/// Continues a delete with the counts that the queue's leader has reported. Returns the client's
/// answer, or `None` if that follows later.
pub(crate) type DeleteContinuation = Box<dyn Fn(Counts, Timestamp) -> Option<Answer> + Send + Sync>;

/// What a client is answered, given what a proposal came to; `None` if somebody else answers.
pub(crate) type ReplyBuilder =
    Arc<dyn Fn(ProposalResult, Timestamp) -> Option<Answer> + Send + Sync>;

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
    Delete {
        channel: ChannelKey,
        queue: Arc<QueueMeta>,
        if_unused: bool,
        if_empty: bool,
        then: DeleteContinuation,
    },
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
    pub(super) fn open(&self, question: PendingRequest) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let number = inner.last;
        inner.open.insert(number, OpenRequest { sent_to: None, request: question });
        number
    }

    /// The question that `from` answers.
    pub(super) fn take_answered(&self, number: u64, from: NodeId) -> Option<PendingRequest> {
        let mut inner = self.inner.lock();
        let asked = inner.open.get(&number)?.sent_to;
        (asked == Some(from)).then(|| inner.open.remove(&number)).flatten().map(|open| open.request)
    }

    pub(super) fn take(&self, number: u64) -> Option<PendingRequest> {
        self.inner.lock().open.remove(&number).map(|open| open.request)
    }

    /// Notes who is asked; the asking connection and the request, if the question is open.
    pub(super) fn prepare(
        &self,
        number: u64,
        node: NodeId,
        is_v1: bool,
    ) -> Option<(ConnectionId, ProxyRequest)> {
        let mut inner = self.inner.lock();
        let open = inner.open.get_mut(&number)?;
        open.sent_to = Some(node);
        let queue = open.request.queue;
        let message = match &open.request.kind {
            RequestKind::Consume { consumer, .. } => {
                consumer.attach(Some(node));
                let (held, was_active) = (consumer.held(), consumer.was_active());
                let resumes = is_v1 && consumer.is_announced();
                let consumer = Box::new(consumer.remote_spec());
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
        Some((open.request.handle.id, message))
    }

    /// Takes out what a connection asked.
    pub(super) fn of_connection(&self, id: ConnectionId) -> Vec<PendingRequest> {
        let mut inner = self.inner.lock();
        let its = |open: &OpenRequest| open.request.handle.id == id;
        let taken: Vec<_> = inner.open.extract_if(.., |_, open| its(open)).collect();
        taken.into_iter().map(|(_, open)| open.request).collect()
    }

    /// The consumers of a queue that are asked to be taken.
    pub(crate) fn consumers(&self, queue: QueueId) -> Vec<ConsumerId> {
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

    pub(super) fn is_new_consumer(&self, number: u64) -> bool {
        let inner = self.inner.lock();
        inner.open.get(&number).is_some_and(|open| open.request.kind.is_new_consumer())
    }

    /// The open questions for which clients wait, by their queues.
    pub(crate) fn of_clients(&self) -> BTreeMap<QueueId, Vec<u64>> {
        let mut of_queues: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let inner = self.inner.lock();
        for (number, open) in &inner.open {
            of_queues.entry(open.request.queue).or_default().push(*number);
        }
        of_queues
    }

    /// The open questions of a queue. Those whose answer nobody wants any more are forgotten.
    pub(crate) fn of_queue(&self, queue: QueueId) -> Vec<u64> {
        let mut inner = self.inner.lock();
        inner.open.retain(|_, open| open.request.queue != queue || !open.request.kind.is_void());
        let of_queue = inner.open.iter().filter(|(_, open)| open.request.queue == queue);
        of_queue.map(|(number, _)| *number).collect()
    }
}

/// What the answer of a leader has made of a consumer.
#[derive(Clone, Copy)]
pub(super) enum ConsumerChange {
    Started,
    Cancelled,
}

impl PendingRequest {
    /// The client of a consumer that is moved to another leader waits for no answer, and hears only if that does not take it.
    pub(super) fn answer_consumer(
        &self,
        consumer: &ProxyConsumer,
        taken: Result<(), BrokerError>,
    ) -> Option<ConsumerChange> {
        let is_taken = taken.is_ok();
        if consumer.mark_announced() {
            return (!is_taken && !consumer.is_cancelled()).then_some(ConsumerChange::Cancelled);
        }
        self.answer(Answer::Consuming(taken));
        (is_taken && !consumer.is_cancelled()).then_some(ConsumerChange::Started)
    }

    pub(super) fn answer(&self, answer: Answer) {
        self.handle.mailbox.post(Event::Answer { channel: self.kind.channel(), answer });
    }
}
