//! [`Report`], a connection's notification to the node.

use std::sync::Arc;

use leveret_model::drops::DropCause;
use leveret_model::{
    BrokerError, ChannelKey, NewRecord, QueueDeclare, QueueId, Record, TraceContext, TraceSampler,
};

use crate::error::ChannelException;
use crate::info::{ConnectionInfo, FlowsInfo};

/// A fact for the log, the statistics or the traces. It has no answer.
#[doc(hidden)]
#[derive(Debug)]
pub enum Report<'a> {
    /// Names the connection's protocol, and makes `info` known before the turn ends. Report it
    /// before the login, so that the login counts under that name. Only the first name is used.
    Identified {
        /// The protocol with its version, such as `Web STOMP 1.2`.
        protocol: &'static str,
        /// The connection's snapshot.
        info: &'a ConnectionInfo,
    },
    /// A published message has reached no queue, and is not returned.
    Dropped {
        /// The vhost.
        vhost: &'a Arc<str>,
        /// The exchange that it was published to.
        exchange: &'a [u8],
        /// The message.
        record: &'a NewRecord<'a>,
        /// The cause.
        cause: DropCause,
    },
    /// This many deliveries of a queue were discarded, because the client is too slow.
    Skipped(QueueId, u64),
    /// This many deliveries have exceeded their visibility timeout.
    VisibilityTimeouts(u64),
    /// An error has closed a channel.
    ChannelFailed(&'a ChannelException<'a>),
    /// The declare of a queue has failed its checks.
    DeclareRefused(&'a QueueDeclare, &'a BrokerError),
    /// A channel that has published is closing.
    PublisherClosed {
        /// The channel.
        channel: ChannelKey,
        /// The vhost.
        vhost: &'a Arc<str>,
        /// The client's user.
        user: &'a Arc<str>,
        /// The client's address and port.
        peer: &'a Arc<str>,
        /// The channel's final counters.
        flows: &'a FlowsInfo,
    },
    /// A message for the vhost's firehose, which is enabled.
    // rabbitmq: rabbit_trace
    Firehose(&'a Tap<'a>),
    /// A message that belongs to a sampled trace.
    Span(TraceContext, &'a Tap<'a>),
}

/// The observers that see messages in addition to their consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watchers {
    /// Whether the vhost's messages are copied to its firehose.
    pub firehose: bool,
    /// The sampler for distributed traces.
    pub traces: TraceSampler,
}

impl Watchers {
    /// Returns whether no observer is enabled.
    #[must_use]
    pub fn is_none(&self) -> bool {
        !self.firehose && self.traces.is_none()
    }
}

/// A published or delivered message, as reported to the firehose or to distributed tracing.
#[derive(Clone, Copy, Debug)]
pub struct Tap<'a> {
    /// The vhost.
    pub vhost: &'a str,
    /// The client's user.
    pub user: &'a str,
    /// The client's address and port.
    pub peer: &'a str,
    /// The channel's number.
    pub channel: u16,
    /// Whether the message was published or delivered.
    pub event: TapEvent<'a>,
    /// The message.
    pub record: Record<'a>,
}

/// The point at which a message is observed.
#[derive(Clone, Copy, Debug)]
pub enum TapEvent<'a> {
    /// The message was published and routed to these queues.
    Published(&'a [QueueId]),
    /// The message is being delivered.
    Delivered {
        /// The source queue.
        queue: QueueId,
        /// Whether the message was delivered before.
        redelivered: bool,
    },
}
