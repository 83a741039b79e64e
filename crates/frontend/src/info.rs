//! Snapshots and counters of a connection and its channels, for the management API and metrics.

use std::sync::Arc;

use leveret_codec::{ReplyCode, Table};
use leveret_model::view::MessageStats;
use leveret_model::{ChannelKey, ConnectionId, ConsumerId, QueueId, Timestamp};

/// Monotonic counters of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionCounters {
    /// Bytes received.
    pub bytes_received: u64,
    /// Frames received.
    pub frames_received: u64,
    /// Channels opened.
    pub channels_opened: u64,
    /// Channels closed by either side.
    pub channels_closed: u64,
    /// Message counters of all channels, including closed ones.
    pub messages: MessageCounters,
    /// Messages routed, counted once per target queue.
    pub routed: u64,
    /// Messages delivered to direct reply-to consumers; these come from no queue.
    pub replies: u64,
}

/// The number of buckets in the body size histogram.
pub(crate) const SIZE_CLASSES: usize = leveret_model::view::MESSAGE_SIZE_BOUNDS.len() + 1;

/// Returns the histogram bucket of a body size: the number of
/// [`leveret_model::view::MESSAGE_SIZE_BOUNDS`] that it exceeds.
#[inline]
pub(crate) fn size_class(bytes: u64) -> usize {
    leveret_model::view::MESSAGE_SIZE_BOUNDS.iter().map(|bound| usize::from(bytes > *bound)).sum()
}

/// Monotonic message counters, named as in RabbitMQ's `message_stats`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounters {
    /// Messages published.
    pub publish: u64,
    /// Publishes confirmed with basic.ack.
    pub confirm: u64,
    /// Publishes refused with basic.nack.
    pub nack_published: u64,
    /// Mandatory messages returned.
    pub return_unroutable: u64,
    /// Messages that matched no queue and were dropped.
    pub drop_unroutable: u64,
    /// Deliveries with manual acknowledgement.
    pub deliver: u64,
    /// Deliveries with automatic acknowledgement.
    pub deliver_no_ack: u64,
    /// Redeliveries.
    pub redeliver: u64,
    /// Messages fetched by basic.get with manual acknowledgement.
    pub get: u64,
    /// Messages fetched by basic.get with automatic acknowledgement.
    pub get_no_ack: u64,
    /// basic.get calls on an empty queue.
    pub get_empty: u64,
    /// Deliveries acknowledged.
    pub ack: u64,
    /// Body bytes published.
    pub publish_bytes: u64,
    /// A histogram of published body sizes. Bucket `i` counts the bodies that exceed exactly `i` of
    /// the [`leveret_model::view::MESSAGE_SIZE_BOUNDS`].
    pub publish_sizes: [u64; SIZE_CLASSES],
    /// Body bytes delivered or fetched.
    pub deliver_bytes: u64,
}

impl MessageCounters {
    /// Counts a publish with a body of `bytes`.
    #[inline]
    pub(crate) fn note_publish(&mut self, bytes: u64) {
        self.publish += 1;
        self.publish_bytes += bytes;
        if let Some(n) = self.publish_sizes.get_mut(size_class(bytes)) {
            *n += 1;
        }
    }

    /// Adds a histogram of body sizes.
    pub(crate) fn add_sizes(&mut self, sizes: &[u64; SIZE_CLASSES]) {
        for (sum, n) in self.publish_sizes.iter_mut().zip(sizes) {
            *sum += n;
        }
    }

    /// Counts an unroutable message.
    pub(crate) fn note_unroutable(&mut self, returned: bool) {
        if returned {
            self.return_unroutable += 1;
        } else {
            self.drop_unroutable += 1;
        }
    }

    /// Adds all counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.publish += other.publish;
        self.confirm += other.confirm;
        self.nack_published += other.nack_published;
        self.return_unroutable += other.return_unroutable;
        self.drop_unroutable += other.drop_unroutable;
        self.deliver += other.deliver;
        self.deliver_no_ack += other.deliver_no_ack;
        self.redeliver += other.redeliver;
        self.get += other.get;
        self.get_no_ack += other.get_no_ack;
        self.get_empty += other.get_empty;
        self.ack += other.ack;
        self.publish_bytes += other.publish_bytes;
        self.add_sizes(&other.publish_sizes);
        self.deliver_bytes += other.deliver_bytes;
    }
}

/// The state of a connection, as RabbitMQ names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    /// Waiting for connection.start-ok.
    Starting,
    /// Waiting for connection.tune-ok.
    Tuning,
    /// The vhost is not open yet.
    Opening,
    /// Open.
    Running,
    /// A resource alarm is active; the next publish blocks the connection.
    Blocking,
    /// The connection is not read because of a resource alarm.
    Blocked,
    /// The close handshake is in progress.
    Closing,
    /// Closed.
    Closed,
}

impl ConnectionState {
    /// Returns the name that the management API shows.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Tuning => "tuning",
            Self::Opening => "opening",
            Self::Running => "running",
            Self::Blocking => "blocking",
            Self::Blocked => "blocked",
            Self::Closing => "closing",
            Self::Closed => "closed",
        }
    }
}

/// The reason why a connection ended, for the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionEnd {
    /// The connection has not ended.
    #[default]
    Open,
    /// The peer disconnected without sending a protocol header, as a load balancer's health check
    /// does.
    HealthCheck,
    /// The peer did not speak AMQP 0-9-1.
    WrongProtocol,
    /// The handshake timed out.
    HandshakeTimeout,
    /// Authentication failed.
    LoginRefused {
        /// The user name that the client gave, if any.
        user: String,
        /// The reason, which is not sent to the client.
        reason: String,
    },
    /// The handshake was invalid, and the socket was closed without an error frame.
    Handshake(String),
    /// The client closed the connection in an orderly way.
    ByClient {
        /// The client's reply code.
        code: u16,
        /// The client's reply text.
        text: String,
    },
    /// The server closed the connection.
    ByServer {
        /// The reply code.
        code: ReplyCode,
        /// The reply text sent to the client.
        text: String,
    },
    /// The client sent nothing for more than two heartbeat intervals.
    HeartbeatTimeout {
        /// The heartbeat interval in seconds.
        seconds: u16,
    },
    /// The socket closed without connection.close.
    SocketLost,
}

/// A snapshot of a connection for the management API.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// The connection's id.
    pub id: ConnectionId,
    /// The peer's address and port.
    pub peer: Arc<str>,
    /// The user; empty before authentication.
    pub user: Arc<str>,
    /// The vhost; empty before connection.open.
    pub vhost: Arc<str>,
    /// The SASL mechanism; empty before authentication.
    pub mechanism: &'static str,
    /// The client-properties as received.
    pub client_properties: Table,
    /// The `connection_name` client property.
    pub user_provided_name: Option<String>,
    /// The state.
    pub state: ConnectionState,
    /// The negotiated channel limit; 0 means unlimited.
    pub channel_max: u16,
    /// The negotiated frame size limit; 0 means unlimited.
    pub frame_max: u32,
    /// The heartbeat interval in seconds; 0 means disabled.
    pub heartbeat: u16,
    /// The number of open channels.
    pub channels: usize,
    /// When the connection was accepted.
    pub connected_at: Timestamp,
    /// The connection's counters.
    pub counters: ConnectionCounters,
}

/// A snapshot of a channel for the management API.
#[derive(Clone, Debug)]
pub struct ChannelInfo {
    /// The channel's key.
    pub key: ChannelKey,
    /// The channel's consumers.
    pub consumers: Vec<ConsumerInfo>,
    /// Deliveries that wait for an ack.
    pub unacked: u64,
    /// Publishes that wait for a confirm.
    pub unconfirmed: u64,
    /// Publishes in the open transaction.
    pub uncommitted: u64,
    /// Acknowledgements in the open transaction.
    pub uncommitted_acks: u64,
    /// The prefetch for new consumers.
    pub prefetch: u16,
    /// The prefetch shared by all consumers of the channel; 0 means unlimited.
    pub global_prefetch: u32,
    /// Whether the channel is in confirm mode.
    pub confirm: bool,
    /// Whether the channel is transactional.
    pub transactional: bool,
    /// Whether the channel is waiting for the answer to a call.
    pub waiting: bool,
    /// The channel's message counters.
    pub counters: MessageCounters,
    /// The message counters by exchange and queue.
    pub flows: FlowsInfo,
}

/// A channel's message counters by exchange and queue. May include deleted exchanges and queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlowsInfo {
    /// Publish counters by exchange name.
    pub exchanges: Vec<(Arc<str>, MessageStats)>,
    /// Delivery and acknowledgement counters by queue.
    pub queues: Vec<(QueueId, MessageStats)>,
    /// The number of messages routed from each exchange to each queue.
    pub routed: Vec<(Arc<str>, QueueId, u64)>,
}

/// A snapshot of a consumer for the management API.
#[derive(Clone, Debug)]
pub struct ConsumerInfo {
    /// The consumer's id.
    pub id: ConsumerId,
    /// The consumer tag.
    pub tag: Arc<str>,
    /// The queue.
    pub queue: QueueId,
    /// The queue's name.
    pub queue_name: Arc<str>,
    /// Whether deliveries are acknowledged automatically.
    pub no_ack: bool,
    /// Whether the consumer is exclusive.
    pub exclusive: bool,
    /// The prefetch; 0 means unlimited.
    pub prefetch: u16,
    /// The consumer's arguments.
    pub arguments: Table,
}
