//! [`Event`], the node's notification to a connection.

use std::sync::Arc;

use leveret_codec::ReplyCode;
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::session::SessionNotice;
use leveret_model::{Block, ChannelKey, Confirm, ConsumerId, ConsumerNotice, QueueId};

use super::Answer;
#[cfg(doc)]
use super::Call;

/// An asynchronous notification from the node to a connection. Events arrive in order.
///
/// The events from [`Event::Consumer`] on reach only a connection that has asked for them, with a
/// [`Call`] or by consuming in credit mode. Other protocols ignore them.
#[doc(hidden)]
#[derive(Debug)]
pub enum Event {
    /// The answer to a call that was not answered immediately.
    Answer {
        /// The channel that made the call.
        channel: ChannelKey,
        /// The answer.
        answer: Answer,
    },
    /// A queue has accepted or rejected a run of publishes; the source of publisher confirms.
    Settled(Confirm),
    /// The broker cancelled a consumer because its queue is gone.
    Cancelled {
        /// The consumer's channel.
        channel: ChannelKey,
        /// The consumer.
        consumer: ConsumerId,
    },
    /// Messages for the direct reply-to consumer of a channel.
    Reply {
        /// The channel.
        channel: ChannelKey,
        /// The messages.
        block: Block,
    },
    /// A resource alarm was raised, with the reason to report to publishers, such as `low on
    /// memory`. `None` means that it has cleared.
    Alarm(Option<Arc<str>>),
    /// The node closes the connection, for example for an operator, a shutdown, or a deleted vhost
    /// or user.
    Close {
        /// The AMQP 0-9-1 reply code, usually 320.
        code: ReplyCode,
        /// The explanation, without the name of the code.
        text: String,
    },
    /// A notice for a consumer in credit mode. It follows the deliveries that were made before it.
    Consumer {
        /// The consumer's channel.
        channel: ChannelKey,
        /// The consumer.
        consumer: ConsumerId,
        /// The notice.
        notice: ConsumerNotice,
    },
    /// Directly follows each pass of deliveries to a connection that has sent a [`Call::Flow`],
    /// so that it can grant more credit before it hears of a drain. It also tells that the output
    /// has room again for messages that have waited in a file.
    Delivered,
    /// Takes the place of an [`Event::Settled`] for messages that their queue does not hold.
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
    /// Answers [`Call::Lookup`] and [`Call::Lock`].
    Found {
        /// The channel that has asked.
        channel: ChannelKey,
        /// As in the request.
        ticket: u64,
        /// The answer.
        result: Result<Found, LookupError>,
    },
    /// Answers [`Call::CheckReply`].
    ReplyChecked {
        /// The channel that has asked.
        channel: ChannelKey,
        /// Whether the consumer exists and its node is reachable.
        is_alive: bool,
    },
}

impl Event {
    /// Returns the answer to [`Broker::await_turn`](super::Broker::await_turn).
    #[doc(hidden)]
    #[must_use]
    pub fn next_turn(channel: ChannelKey) -> Self {
        Self::Found { channel, ticket: 0, result: Ok(Found::Done) }
    }

    /// Creates the [`Event::Close`] for a client that is not at fault.
    #[must_use]
    pub fn forced_close(text: impl Into<String>) -> Self {
        Self::Close { code: ReplyCode::CONNECTION_FORCED, text: text.into() }
    }

    /// Creates the [`Event::Close`] for a client that needs more than the node has.
    #[must_use]
    pub fn resource_close(text: String) -> Self {
        Self::Close { code: ReplyCode::RESOURCE_ERROR, text }
    }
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
