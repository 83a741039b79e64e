//! [`Request`] and [`Notice`]: the open part of the contract, from feature level 2 on. New messages
//! are added here, because [`Call`](crate::Call) and [`Event`](crate::Event) are released enums.

use std::sync::Arc;

use leveret_model::queue::lookup::{Found, Lookup, LookupError};
use leveret_model::session::SessionNotice;
use leveret_model::{
    Amendment, ChannelKey, Confirm, ConsumerId, ConsumerNotice, Flow, QueueId, Seq, SeqRange,
};

/// A request to the node that does not block its channel. Any answer is a [`Notice`].
#[derive(Clone, Debug)]
pub enum Request {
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
    /// them. The consumer is served again after its next [`Request::Flow`]. During a change of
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
    /// Asks for [`Notice::Unstored`] on all channels of the connection.
    ReportUnstored,
    /// Asks for one [`Notice::QueueDeleted`], at once if the queue is gone already.
    WatchQueue(QueueId),
    /// Ends the channel's watch of a queue. All watches end with their connection.
    UnwatchQueue(QueueId),
    /// Asks the node of a direct reply-to token whether its consumer exists. The answer is one
    /// [`Notice::ReplyChecked`], which the channel must await before it asks again.
    CheckReply(Arc<str>),
    /// Asks a queue's leader for messages by their sequence numbers. It follows the connection's
    /// earlier settlements and confirmed publishes. The answer is one [`Notice::Found`].
    Lookup {
        /// The queue.
        queue: QueueId,
        /// The caller's number for the request.
        ticket: u64,
        /// The lookup.
        lookup: Lookup,
    },
}

/// A notification from the node. It follows the [`Event`](crate::Event)s that were sent before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A notice for a consumer in credit mode. It follows the deliveries that were made before it.
    Consumer {
        /// The consumer's channel.
        channel: ChannelKey,
        /// The consumer.
        consumer: ConsumerId,
        /// The notice.
        notice: ConsumerNotice,
    },
    /// Directly follows each pass of deliveries to a connection that has sent a [`Request::Flow`],
    /// so that it can grant more credit before it hears of a drain.
    Delivered,
    /// Takes the place of an [`Event::Settled`](crate::Event::Settled) for messages that their
    /// queue does not hold.
    Unstored {
        /// The confirm as other connections get it.
        confirm: Confirm,
        /// The queue and the cause.
        why: Unstored,
    },
    /// Answers the claim of a [`SessionLock`](crate::subscriber::SessionLock). It may be repeated.
    Session {
        /// The consumer's channel.
        channel: ChannelKey,
        /// The answer.
        notice: SessionNotice,
    },
    /// A watched queue is deleted.
    QueueDeleted {
        /// The channel that has watched it.
        channel: ChannelKey,
        /// The queue.
        queue: QueueId,
    },
    /// Answers [`Request::Lookup`].
    Found {
        /// The channel that has asked.
        channel: ChannelKey,
        /// As in the request.
        ticket: u64,
        /// The answer.
        result: Result<Found, LookupError>,
    },
    /// Answers [`Request::CheckReply`].
    ReplyChecked {
        /// The channel that has asked.
        channel: ChannelKey,
        /// Whether the consumer exists and its node is reachable.
        is_alive: bool,
    },
}

/// A queue that does not hold a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unstored {
    /// The queue.
    pub queue: QueueId,
    /// The cause.
    pub cause: UnstoredCause,
}

/// Why a queue does not hold a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnstoredCause {
    /// It has reached a length limit.
    Full,
    /// It has no reachable leader or no majority. The message may be stored nevertheless.
    Unavailable,
    /// It is deleted.
    Deleted,
}
