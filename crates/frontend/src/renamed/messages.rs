//! The released [`Call`] and [`Event`], and their conversions to and from those of [`contract`].

use std::sync::Arc;

use leveret_codec::ReplyCode;
#[cfg(doc)]
use leveret_model::BrokerError;
use leveret_model::{
    Block, ChannelCredit, ChannelKey, Command, Confirm, ConsumerId, ConsumerSpec, HandOver,
    QueueDeclare, QueueId, QueueMeta,
};

use crate::{Answer, contract};

/// A request from a connection to the node. Unless stated otherwise, the channel processes no
/// further input until the [`Answer`] arrives.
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
    /// Releases a closed channel from the limits. The caller does not wait for an answer.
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
    /// Puts an existing consumer under its channel's global prefetch. The caller does not wait for
    /// an answer.
    ShareCredit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
        /// The channel's shared credit.
        credit: Arc<ChannelCredit>,
    },
    /// Notifies a queue that the channel credit of its consumer may have increased. The caller does
    /// not wait for an answer.
    Credit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerId,
    },
}

/// An asynchronous notification from the node to a connection.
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
    /// or user. Build it with [`Event::close`] and read it with [`Event::close_reason`].
    Close {
        /// The AMQP 0-9-1 reply code, usually 320.
        code: ReplyCode,
        /// The explanation, without the name of the code.
        text: String,
    },
}

impl Event {
    /// Creates an [`Event::Close`] from a protocol-neutral reason.
    #[must_use]
    pub fn close(reason: CloseReason, text: impl Into<String>) -> Self {
        Self::Close { code: reason.reply_code(), text: text.into() }
    }

    /// Creates an [`Event::Close`] with [`CloseReason::Forced`].
    #[must_use]
    pub fn forced_close(text: impl Into<String>) -> Self {
        Self::close(CloseReason::Forced, text)
    }

    /// Returns the reason of an [`Event::Close`], or `None` for any other event.
    #[must_use]
    pub fn close_reason(&self) -> Option<CloseReason> {
        let Self::Close { code, .. } = self else { return None };
        Some(match *code {
            ReplyCode::CONNECTION_FORCED => CloseReason::Forced,
            code => CloseReason::Error(code),
        })
    }
}

/// The reason why the node closes a connection. Each protocol maps it to its own error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// The client is not at fault: an operator closed the connection, the node is shutting down, or
    /// the vhost or user was deleted.
    Forced,
    /// A broker error, classified by its [`BrokerError::reply_code`].
    Error(ReplyCode),
}

impl CloseReason {
    /// Returns the AMQP 0-9-1 reply code for this reason.
    #[must_use]
    pub fn reply_code(self) -> ReplyCode {
        match self {
            Self::Forced => ReplyCode::CONNECTION_FORCED,
            Self::Error(code) => code,
        }
    }
}

/// Converts between a released enum and the product's, which has the same variants and more.
macro_rules! convert {
    ($name:ident: $($variant:ident $fields:tt,)*) => {
        impl From<$name> for contract::$name {
            #[inline]
            fn from(released: $name) -> Self {
                match released {
                    $($name::$variant $fields => Self::$variant $fields,)*
                }
            }
        }

        impl $name {
            /// Returns the released form, if there is one.
            pub(crate) fn from_current(current: contract::$name) -> Option<Self> {
                match current {
                    $(contract::$name::$variant $fields => Some(Self::$variant $fields),)*
                    _ => None,
                }
            }
        }
    };
}

convert! {
    Call:
    Open { vhost, user },
    OpenChannel { user },
    CloseChannel { user, consumers },
    Command(command),
    DeclareQueue(declare),
    DeleteQueue { queue, if_unused, if_empty },
    Consume { queue, spec },
    Cancel { queue, consumer, hand_over },
    Get { queue, no_ack },
    Purge { queue },
    Counts { queue },
    ShareCredit { queue, consumer, credit },
    Credit { queue, consumer },
}

convert! {
    Event:
    Answer { channel, answer },
    Settled(confirm),
    Cancelled { channel, consumer },
    Reply { channel, block },
    Alarm(reason),
    Close { code, text },
}

// The variants that the product adds must not enlarge the values that it passes and queues.
const _: () = assert!(size_of::<contract::Call>() <= size_of::<Call>());
const _: () = assert!(size_of::<contract::Event>() <= size_of::<Event>());
