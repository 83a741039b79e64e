//! [`Call`], a connection's request to the node, and its [`Answer`].

use std::sync::Arc;

use leveret_model::command::{ClaimNumber, Outcome};
use leveret_model::queue::lookup::Lookup;
use leveret_model::{
    Amendment, BrokerError, ChannelCredit, Command, ConsumerId, ConsumerSpec, Delivery, Flow,
    HandOver, QueueDeclare, QueueId, QueueMeta, Seq, SeqRange, TopologyCommand, footprint,
};

#[cfg(doc)]
use super::Event;
use crate::lock::{LockHandOver, LockRequest};

/// A request from a connection to the node.
///
/// The channel waits for the [`Answer`] that a variant names, and processes no input meanwhile. It
/// waits for no other call. The calls from [`Call::Flow`] on need feature level 2.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub enum Call {
    /// `connection.open`: checks the connection limits of the node, the vhost and the user.
    /// Answered by [`Answer::Opened`].
    Open {
        /// The vhost, which exists.
        vhost: Arc<str>,
        /// The authenticated user.
        user: Arc<str>,
    },
    /// `channel.open`: checks the channel limits of the user and the node. Answered by
    /// [`Answer::Opened`].
    OpenChannel {
        /// The user.
        user: Arc<str>,
    },
    /// Releases a closed channel from the limits.
    CloseChannel {
        /// The user.
        user: Arc<str>,
        /// The number of consumers that the channel had when it closed.
        consumers: u32,
    },
    /// A topology change. Answered by [`Answer::Applied`].
    Command(Command),
    /// A non-passive `queue.declare`. Answered by [`Answer::Declared`].
    DeclareQueue(QueueDeclare),
    /// `queue.delete` of a queue that exists. Answered by [`Answer::Deleted`].
    DeleteQueue {
        /// The queue.
        queue: Arc<QueueMeta>,
        /// Fail if the queue has consumers.
        if_unused: bool,
        /// Fail if the queue has ready messages.
        if_empty: bool,
    },
    /// `basic.consume`. Answered by [`Answer::Consuming`].
    Consume {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        spec: ConsumerSpec,
    },
    /// Cancels a consumer, for `basic.cancel` or a closing channel. Answered by
    /// [`Answer::Cancelled`].
    Cancel {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// When the next single active consumer takes over.
        hand_over: HandOver,
    },
    /// `basic.get`. Answered by [`Answer::Got`].
    Get {
        /// The queue.
        queue: QueueId,
        /// Whether the node acknowledges the message as it returns it.
        no_ack: bool,
    },
    /// `queue.purge`. Answered by [`Answer::Purged`].
    Purge {
        /// The queue.
        queue: QueueId,
    },
    /// A passive `queue.declare`: reads the counts of an existing queue and restarts its
    /// `x-expires` timer. Answered by [`Answer::Counts`].
    Counts {
        /// The queue.
        queue: QueueId,
    },
    /// Puts an existing consumer under its channel's global prefetch.
    ShareCredit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The channel's shared credit.
        credit: Arc<ChannelCredit>,
    },
    /// Notifies a queue that the channel credit of its consumer may have increased.
    Credit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Sets the credit of a consumer in credit mode. It counts from the deliveries that the
    /// protocol has been given, and follows the connection's earlier publishes and settlements.
    Flow {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// Its credit.
        flow: Flow,
    },
    /// Returns deliveries that the client never saw to their places, without counting or delaying
    /// them. The consumer is served again after its next [`Call::Flow`]. During a change of
    /// leader they are requeued instead.
    PutBack {
        /// The queue.
        queue: QueueId,
        /// The consumer, which is in credit mode.
        consumer: ConsumerId,
        /// The messages, in the order of their delivery.
        ranges: Vec<SeqRange>,
    },
    /// Amends a delivered message, whose requeue or rejection must follow in the same turn.
    Amend {
        /// The queue.
        queue: QueueId,
        /// The message.
        position: Seq,
        /// The amendment.
        amendment: Amendment,
    },
    /// Asks for [`Event::Unstored`] on all channels of the connection.
    ReportUnstored,
    /// Asks for one [`Event::QueueDeleted`], at once if the queue is gone already.
    WatchQueue(QueueId),
    /// Ends the channel's watch of a queue. All watches end with their connection.
    UnwatchQueue(QueueId),
    /// Asks the node of a direct reply-to token whether its consumer exists. The result is one
    /// [`Event::ReplyChecked`], which the channel must await before it asks again.
    CheckReply(Arc<str>),
    /// Asks a queue's leader for messages by their sequence numbers. It follows the connection's
    /// earlier settlements and confirmed publishes. The result is one [`Event::Found`].
    Lookup {
        /// The queue.
        queue: QueueId,
        /// The caller's number for the request.
        ticket: u64,
        /// The lookup.
        lookup: Lookup,
    },
    /// A change of the topology that is no plain [`Command`], such as that of a queue in place.
    /// Answered by [`Answer::Applied`].
    Propose(Box<TopologyCommand>),
    /// Renews or settles a lock of any connection. The result is one [`Event::Found`] with the
    /// ticket 0. Below feature level 3, the locks of other nodes count as lost.
    Lock(Box<LockRequest>),
    /// Passes the locks of a consumer that ends to the node, which keeps them until they expire.
    KeepLocks(LockHandOver),
    /// Deletes a durable queue, unless it has consumers or a claim from `since` on. It needs
    /// feature level 4. Answered by [`Answer::Deleted`].
    DeleteUnclaimed {
        /// The queue.
        queue: Arc<QueueMeta>,
        /// The first claim that refuses the deletion.
        since: ClaimNumber,
    },
}

impl Call {
    /// Estimates the memory of the client's arguments, which a waiting call keeps. Those of a
    /// consumer have a charge of their own.
    #[must_use]
    pub fn argument_bytes(&self) -> usize {
        let arguments = match self {
            Self::DeclareQueue(declare) => &declare.arguments,
            Self::Command(command) => match command.inner() {
                Command::DeclareExchange(declare) => &declare.arguments,
                Command::Bind(binding) | Command::Unbind(binding) => &binding.arguments,
                _ => return 0,
            },
            _ => return 0,
        };
        footprint::table(arguments) as usize
    }
}

/// The answer to a [`Call`].
#[derive(Debug)]
pub enum Answer {
    /// Answers [`Call::Open`] and [`Call::OpenChannel`].
    Opened(Result<(), BrokerError>),
    /// Answers [`Call::Command`] and [`Call::Propose`].
    Applied(Result<Outcome, BrokerError>),
    /// Answers [`Call::DeclareQueue`].
    Declared(Result<Declared, BrokerError>),
    /// Answers [`Call::DeleteQueue`] with the number of ready messages deleted.
    Deleted(Result<u64, BrokerError>),
    /// Answers [`Call::Consume`].
    Consuming(Result<(), BrokerError>),
    /// Answers [`Call::Cancel`] with the remaining deliveries. They are sent before cancel-ok,
    /// unless the channel is closing.
    Cancelled(Vec<Delivery>),
    /// Answers [`Call::Get`] with the message and the number of ready messages left, or `None` if
    /// the queue is empty.
    Got(Result<Option<(Delivery, u64)>, BrokerError>),
    /// Answers [`Call::Purge`] with the number of messages removed.
    Purged(Result<u64, BrokerError>),
    /// Answers [`Call::Counts`]; `None` if the queue was deleted in the meantime.
    Counts(Result<Option<Counts>, BrokerError>),
    /// The optional answer to a call that names none, such as [`Call::Credit`]. Also sent by a
    /// [`Broker::waker`](crate::Broker::waker).
    Noted,
}

/// The result of [`Call::DeclareQueue`].
#[derive(Clone, Debug)]
pub struct Declared {
    /// The new or existing queue.
    pub queue: Arc<QueueMeta>,
    /// The number of ready messages.
    pub ready: u64,
    /// The number of consumers.
    pub consumers: u32,
}

/// The counts in `queue.declare-ok`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of ready messages.
    pub ready: u64,
    /// The number of consumers.
    pub consumers: u32,
}
