//! The requests to queue leaders that await a response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leveret_cluster::ProposalResult;
use leveret_cluster::ids::NodeId;
use leveret_cluster::wire::proxy::ProxyRequest;
use leveret_engine::view::DeleteConditions;
use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, QueueDeclare, QueueId, QueueMeta,
    Timestamp,
};
use leveret_frontend::contract::Event;
use leveret_frontend::{Answer, Counts};
use parking_lot::Mutex;

use crate::state::{ConnectionHandle, NodeState, Peers, ProxyConsumer, Removal, RequestFence};

/// The bits of a request's number. On the wire, the bits above count the attempts of a consume
/// request, because only the response to the last one says which deliveries are valid.
const NUMBER_BITS: u32 = 48;

/// The open requests of this node, by request number.
#[derive(Default)]
pub(crate) struct RequestTable {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    last: u64,
    open: BTreeMap<u64, OpenRequest>,
    by_queue: BTreeSet<(QueueId, u64)>,
}

impl Inner {
    fn remove(&mut self, number: u64) -> Option<PendingRequest> {
        let OpenRequest { request, .. } = self.open.remove(&number)?;
        self.by_queue.remove(&(request.queue, number));
        debug_assert_eq!(self.open.len(), self.by_queue.len(), "one index entry per request");
        Some(request)
    }

    /// Returns a queue's requests with their numbers, oldest first.
    fn of_queue(&self, queue: QueueId) -> impl Iterator<Item = (u64, &PendingRequest)> {
        let numbers = self.by_queue.range((queue, 0)..=(queue, u64::MAX));
        numbers.map(|(_, number)| (*number, &self.open[number].request))
    }
}

struct OpenRequest {
    /// The node that the request was last sent to.
    sent_to: Option<NodeId>,
    /// The number that it was last sent with.
    sent_as: u64,
    /// Whether it waits for a lease, for its queue's majority or for earlier publishes.
    is_held: bool,
    /// The number of its connection's first later publish to the queue.
    next_publish: u64,
    /// `None` unless it could undo later work.
    fence: Option<RequestFence>,
    request: PendingRequest,
}

/// A request to a queue's leader, and the client that awaits the answer.
pub(crate) struct PendingRequest {
    pub(crate) queue: QueueId,
    /// The client's connection.
    pub(crate) handle: Arc<ConnectionHandle>,
    pub(crate) kind: RequestKind,
}

/// Continues a delete with the counts that the queue's leader has reported. Returns the client's
/// answer, or `None` if that follows later.
pub(crate) type DeleteContinuation = Box<dyn Fn(Counts, Timestamp) -> Option<Answer> + Send + Sync>;

/// Builds the client's answer from a proposal's result. Returns `None` if the answer is sent
/// elsewhere.
pub(crate) type ReplyBuilder =
    Arc<dyn Fn(ProposalResult, Timestamp) -> Option<Answer> + Send + Sync>;

/// The operation of a request.
pub(crate) enum RequestKind {
    /// Starts or resumes a consumer.
    Consume { consumer: Arc<ProxyConsumer>, channel: ChannelKey },
    /// Fetches a consumer's final deliveries. The client's connection then completes the cancel.
    Finish { consumer: Arc<ProxyConsumer> },
    /// Fetches one message (`basic.get`).
    Get { channel: ChannelKey, no_ack: bool },
    /// Purges the queue.
    Purge { channel: ChannelKey },
    /// Reads the message and consumer counts for a passive declare.
    Counts { channel: ChannelKey },
    /// Applies a command on a transient queue's node; `reply` builds the client's answer.
    Apply { channel: ChannelKey, command: Box<Command>, reply: ReplyBuilder },
    /// Reads the counts for a declare of an existing queue.
    Declare { channel: ChannelKey, queue: Arc<QueueMeta>, declare: Arc<QueueDeclare> },
    /// Only waits for earlier publishes. The client's connection then runs the declare.
    DeclareLater { channel: ChannelKey, declare: Arc<QueueDeclare> },
    /// Reads the counts for a delete, which `then` continues.
    Delete {
        channel: ChannelKey,
        queue: Arc<QueueMeta>,
        if_unused: bool,
        if_empty: bool,
        then: DeleteContinuation,
    },
}

impl RequestKind {
    /// Returns whether the request is for a consumer that was cancelled before a leader accepted
    /// it.
    fn is_cancelled(&self) -> bool {
        matches!(self, Self::Consume { consumer, .. } if consumer.is_cancelled())
    }

    /// Whether a client waits for `basic.consume-ok`.
    fn is_new_consumer(&self) -> bool {
        matches!(self, Self::Consume { consumer, .. } if !consumer.is_announced())
    }

    fn removal(&self) -> Option<Removal> {
        match *self {
            Self::Purge { .. } => Some(Removal::Purge),
            Self::Delete { if_unused, if_empty, .. } => {
                Some(Removal::Delete(DeleteConditions { if_unused, if_empty }))
            }
            _ => None,
        }
    }

    fn is_get(&self) -> bool {
        matches!(self, Self::Get { .. })
    }

    fn channel(&self) -> ChannelKey {
        match self {
            Self::Consume { channel, .. }
            | Self::Get { channel, .. }
            | Self::Purge { channel }
            | Self::Counts { channel }
            | Self::Apply { channel, .. }
            | Self::Declare { channel, .. }
            | Self::DeclareLater { channel, .. }
            | Self::Delete { channel, .. } => *channel,
            Self::Finish { consumer } => consumer.spec.channel,
        }
    }
}

impl RequestTable {
    pub(super) fn open(&self, request: PendingRequest, next_publish: u64, node: &NodeState) -> u64 {
        let fence = match &request.kind {
            RequestKind::Apply { command, .. } => {
                RequestFence::of_command(command, &request.handle, node)
            }
            RequestKind::Purge { .. } | RequestKind::Delete { .. } => {
                Some(RequestFence::of_removal(&request.handle, node))
            }
            _ => None,
        };
        let mut inner = self.inner.lock();
        inner.last += 1;
        let number = inner.last;
        inner.by_queue.insert((request.queue, number));
        let open = OpenRequest {
            sent_to: None,
            sent_as: number,
            is_held: false,
            next_publish,
            fence,
            request,
        };
        inner.open.insert(number, open);
        number
    }

    /// Removes and returns a request, if it was last sent to `from` with this number.
    pub(super) fn take_answered(&self, sent_as: u64, from: NodeId) -> Option<PendingRequest> {
        let mut inner = self.inner.lock();
        let number = sent_as % (1 << NUMBER_BITS);
        let open = inner.open.get(&number)?;
        (open.sent_to == Some(from) && open.sent_as == sent_as)
            .then(|| inner.remove(number))
            .flatten()
    }

    pub(super) fn take(&self, number: u64) -> Option<PendingRequest> {
        self.inner.lock().remove(number)
    }

    /// Drops a request that would start an ended consumer. Returns whether it was one.
    pub(super) fn drop_if_unwanted(&self, number: u64, peers: &Peers) -> bool {
        let mut inner = self.inner.lock();
        let is_unwanted = match inner.open.get(&number).map(|open| &open.request.kind) {
            Some(RequestKind::Consume { consumer, .. }) => !consumer.must_resume(peers),
            _ => false,
        };
        is_unwanted && inner.remove(number).is_some()
    }

    /// Returns the fence of a request that could undo later work.
    pub(super) fn fence(&self, number: u64) -> Option<RequestFence> {
        self.inner.lock().open.get(&number)?.fence.clone()
    }

    /// Returns a request's connection and the number below which its publishes must go first.
    pub(super) fn earlier_publishes(&self, number: u64) -> Option<(ConnectionId, u64)> {
        let inner = self.inner.lock();
        let open = inner.open.get(&number)?;
        match open.request.kind {
            RequestKind::Consume { .. } => None,
            // These neither take nor count messages, so they follow only those that have credit.
            RequestKind::Finish { .. } | RequestKind::Apply { .. } => {
                Some((open.request.handle.id, 0))
            }
            _ => Some((open.request.handle.id, open.next_publish)),
        }
    }

    /// Returns a request if it is the purge or delete of a client that has left.
    pub(super) fn departed_removal(&self, number: u64) -> Option<Removal> {
        let inner = self.inner.lock();
        let request = &inner.open.get(&number)?.request;
        if request.handle.presence.has_left() { request.kind.removal() } else { None }
    }

    /// Records that a request is sent to `node`. Returns its wire message, if it is still open.
    pub(super) fn prepare(&self, number: u64, node: NodeId, peers: &Peers) -> Option<ProxyRequest> {
        let is_v1 = peers.uses_rosters();
        let mut inner = self.inner.lock();
        let open = inner.open.get_mut(&number)?;
        (open.sent_to, open.is_held) = (Some(node), false);
        let queue = open.request.queue;
        let message = match &open.request.kind {
            RequestKind::Consume { consumer, .. } => {
                if is_v1 {
                    open.sent_as = open.sent_as.wrapping_add(1 << NUMBER_BITS);
                }
                let request = open.sent_as;
                consumer.attach_after(Some(node), is_v1.then_some(request));
                let held = consumer.held();
                let was_active = consumer.was_active();
                let resumes = is_v1 && consumer.is_announced();
                let consumer = Box::new(consumer.remote_spec(peers));
                match resumes {
                    true => ProxyRequest::Resume { request, queue, consumer, held, was_active },
                    false => ProxyRequest::Consume { request, queue, consumer },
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
            RequestKind::Counts { .. } if is_v1 && !open.request.handle.is_link() => {
                ProxyRequest::PassiveCounts { request: number, queue }
            }
            RequestKind::Counts { .. }
            | RequestKind::Declare { .. }
            | RequestKind::DeclareLater { .. }
            | RequestKind::Delete { .. } => ProxyRequest::Counts { request: number, queue },
        };
        Some(message)
    }

    /// Returns the numbers and queues of a connection's requests.
    pub(super) fn of_connection(&self, id: ConnectionId) -> Vec<(u64, QueueId)> {
        let inner = self.inner.lock();
        let own = inner.open.iter().filter(|(_, open)| open.request.handle.id == id);
        own.map(|(number, open)| (*number, open.request.queue)).collect()
    }

    /// Returns the consumers of a queue that have an open consume request.
    pub(crate) fn consumers(&self, queue: QueueId) -> Vec<ConsumerId> {
        let inner = self.inner.lock();
        let consumers = inner.of_queue(queue).filter_map(|(_, request)| match &request.kind {
            RequestKind::Consume { consumer, .. } => Some(consumer.spec.id),
            _ => None,
        });
        consumers.collect()
    }

    /// The open requests that a queue's roll call may postpone: new consumers, purges and deletes.
    pub(super) fn postponable(&self, queue: QueueId) -> Vec<u64> {
        let inner = self.inner.lock();
        let waits = |kind: &RequestKind| kind.is_new_consumer() || kind.removal().is_some();
        inner.of_queue(queue).filter(|(_, it)| waits(&it.kind)).map(|(number, _)| number).collect()
    }

    /// Makes a request wait for the local queue if it starts a consumer, and returns whether it
    /// does. An earlier leader's response no longer counts, since it would start the consumer
    /// nowhere.
    pub(super) fn postpone_if_new_consumer(&self, number: u64) -> bool {
        let mut inner = self.inner.lock();
        let open = inner.open.get_mut(&number).filter(|open| open.request.kind.is_new_consumer());
        open.map(|open| open.sent_to = None).is_some()
    }

    /// Describes a request if it is a purge or a delete.
    pub(super) fn removal(&self, number: u64) -> Option<Removal> {
        self.inner.lock().open.get(&number)?.request.kind.removal()
    }

    pub(super) fn is_unsent(&self, number: u64) -> bool {
        self.inner.lock().open.get(&number).is_some_and(|open| open.sent_to.is_none())
    }

    pub(crate) fn is_get(&self, number: u64) -> bool {
        self.inner.lock().open.get(&number).is_some_and(|open| open.request.kind.is_get())
    }

    /// Marks a request as held, so that a lease renewal sends it.
    pub(super) fn hold(&self, number: u64) {
        if let Some(open) = self.inner.lock().open.get_mut(&number) {
            open.is_held = true;
        }
    }

    pub(crate) fn is_held(&self, number: u64) -> bool {
        self.inner.lock().open.get(&number).is_some_and(|open| open.is_held)
    }

    /// Returns the numbers of a queue's open requests.
    pub(crate) fn numbers(&self, queue: QueueId) -> Vec<u64> {
        self.inner.lock().of_queue(queue).map(|(number, _)| number).collect()
    }

    /// Like [`Self::numbers`], after dropping the requests of cancelled consumers. A resync opens
    /// new ones for those that must resume.
    pub(crate) fn of_queue(&self, queue: QueueId) -> Vec<u64> {
        let mut inner = self.inner.lock();
        let cancelled = inner.of_queue(queue).filter(|(_, request)| request.kind.is_cancelled());
        let cancelled: Vec<_> = cancelled.map(|(number, _)| number).collect();
        cancelled.into_iter().for_each(|number| _ = inner.remove(number));
        inner.of_queue(queue).map(|(number, _)| number).collect()
    }
}

/// The effect of a leader's response on a consumer.
#[derive(Clone, Copy)]
pub(super) enum ConsumerChange {
    Started,
    Cancelled,
}

impl PendingRequest {
    /// Answers a consume request. The client of a resumed consumer awaits no answer, and is
    /// notified only if the leader rejects the consumer.
    pub(super) fn answer_consumer(
        &self,
        consumer: &ProxyConsumer,
        result: Result<(), BrokerError>,
    ) -> Option<ConsumerChange> {
        let is_accepted = result.is_ok();
        if consumer.mark_announced() {
            return (!is_accepted && !consumer.is_cancelled()).then_some(ConsumerChange::Cancelled);
        }
        self.answer(Answer::Consuming(result));
        (is_accepted && !consumer.is_cancelled()).then_some(ConsumerChange::Started)
    }

    pub(super) fn answer(&self, answer: Answer) {
        self.handle.mailbox.post(Event::Answer { channel: self.kind.channel(), answer });
    }
}
