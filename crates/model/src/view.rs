//! The values that a broker shows to its operators. They are snapshots taken on demand; nothing
//! here is on the per-message path.

mod admin;
#[doc(hidden)]
pub mod changes;
mod cluster;
mod diagnostics;
#[doc(hidden)]
pub mod holders;
mod links;
#[doc(hidden)]
pub mod payload;
mod protocols;
mod redrive;
mod resources;
#[doc(hidden)]
pub mod session_store;
#[doc(hidden)]
pub mod sessions;
#[doc(hidden)]
pub mod streams;
#[doc(hidden)]
pub mod traffic;
mod whereabouts;
mod workbench;

pub use crate::future::BoxFuture;
use crate::ids::{ChannelKey, ConnectionId, ConsumerId, QueueId};
use crate::queue::{QueueCounts, QueueStats};
pub use crate::queue_meta::conditions::DeleteConditions;
pub use crate::renamed::view::*;
use crate::settings::QueueKind;
use crate::time::Timestamp;
pub use admin::{
    AdminAckMode, AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome,
    DelayedMessageView, MessageSummary,
};
pub use cluster::{
    LeaderView, MemberState, MemberView, PeerRequest, PeerRequestError, PeerResponse,
    ReplicaChange, ReplicaChangeError, ReplicaSetView, ReplicaView,
};
#[doc(hidden)]
pub use cluster::{LinkTiming, Redundancy};
pub use diagnostics::{
    Backlogs, ConsumerFlow, ConsumerState, Drained, FollowerState, FollowerView, GroupFlow, Lag,
    QueueFlow, ReplicaLogView,
};
pub use leveret_codec::{
    Properties, PropertiesWriter, Table, TableView, TableWriter, Value, ValueView,
};
pub use links::{LinkCounts, LinkId, LinkKind, LinkState, LinkView};
#[doc(hidden)]
pub use protocols::{
    AMQP_0_9_1, ProtocolLogins, ProtocolTotals, family, version_term, without_transport,
};
pub use redrive::{
    PutMessage, REDRIVE_FAILURES_KEPT, Redrive, RedriveFailure, RedriveState, RedriveView,
};
pub use resources::{Alarm, CertificateView, ListenerView, PeerAlarm, Resources};
use std::sync::Arc;
#[doc(hidden)]
pub use whereabouts::{DropGroup, DropPublisher, DropQuery, DropSample, MessageState};
pub use workbench::{
    JobDetails, JobScope, MessageFilter, QueueOutline, Replay, Replayed, Scan, Scanned, Visitor,
    WorkbenchError,
};

/// A node's progress in the Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RaftView {
    /// The current term.
    pub term: u64,
    /// The index of the last log entry.
    pub last_written: u64,
    /// The index of the last committed and applied entry.
    pub last_applied: u64,
    /// The index of the last entry in the snapshot.
    pub snapshot: u64,
    /// The commit latency of the last command, in seconds.
    pub commit_latency_seconds: f64,
}

/// The message store's statistics: counters since it was opened, and current sizes.
#[derive(Clone, Debug, Default)]
pub struct StoreView {
    /// Group commits written.
    pub groups: u64,
    /// The content size of the group commits, in bytes.
    pub group_bytes: Distribution,
    /// The fsync duration, in seconds.
    pub sync_seconds: Distribution,
    /// Commit records that are still needed.
    pub window_records: u64,
    /// Bytes of those commit records.
    pub window_bytes: u64,
    /// Chunks written for messages that outlived their commit records.
    pub chunks: u64,
    /// Chunks read back.
    pub chunk_reads: u64,
    /// Bytes of the chunks read back.
    pub chunk_read_bytes: u64,
    /// Bytes of all files of the store, including its commit log.
    pub disk_bytes: u64,
    /// Bytes of the database's memtables.
    pub memory_bytes: u64,
    /// Writes that stalled.
    pub slow_writes: u64,
}

/// A cumulative histogram.
#[derive(Clone, Debug, Default)]
pub struct Distribution {
    /// Ascending upper bounds, each with the number of values at or below it.
    pub buckets: Vec<(f64, u64)>,
    /// The number of values.
    pub count: u64,
    /// The sum of all values.
    pub sum: f64,
}

/// The metrics of a queue.
#[derive(Clone, Debug, Default)]
pub struct QueueMetrics {
    /// The current gauges.
    pub counts: QueueCounts,
    /// The cumulative counters.
    pub stats: QueueStats,
    /// The memory used by the queue's messages, in bytes.
    pub memory: u64,
    /// The arrival time of the oldest ready message.
    pub oldest_ready: Option<Timestamp>,
    /// Whether a message that arrived now would be delivered immediately.
    pub delivers_at_once: bool,
    /// The tag of the exclusive consumer.
    pub exclusive_consumer: Option<Arc<str>>,
    /// The tag of the single active consumer.
    pub single_active_consumer: Option<Arc<str>>,
}

/// Monotonic message counters, named as in RabbitMQ's `message_stats`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageStats {
    /// Messages published with `basic.publish`.
    pub publish: u64,
    /// Publishes confirmed with `basic.ack`.
    pub confirm: u64,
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
    /// Messages fetched by `basic.get` with manual acknowledgement.
    pub get: u64,
    /// Messages fetched by `basic.get` with automatic acknowledgement.
    pub get_no_ack: u64,
    /// `basic.get` requests that found the queue empty.
    pub get_empty: u64,
    /// Acknowledged deliveries.
    pub ack: u64,
}

impl MessageStats {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.publish += other.publish;
        self.confirm += other.confirm;
        self.return_unroutable += other.return_unroutable;
        self.drop_unroutable += other.drop_unroutable;
        self.deliver += other.deliver;
        self.deliver_no_ack += other.deliver_no_ack;
        self.redeliver += other.redeliver;
        self.get += other.get;
        self.get_no_ack += other.get_no_ack;
        self.get_empty += other.get_empty;
        self.ack += other.ack;
    }

    /// Adds the delivery counters of a queue.
    pub fn add_delivered(&mut self, queue: &QueueStats) {
        self.deliver += queue.delivered;
        self.deliver_no_ack += queue.delivered_no_ack;
        self.redeliver += queue.redelivered;
        self.get += queue.got;
        self.get_no_ack += queue.got_no_ack;
        self.get_empty += queue.got_empty;
        self.ack += queue.acked;
    }
}

/// A client connection.
#[derive(Clone, Debug)]
pub struct ConnectionView {
    /// The connection.
    pub id: ConnectionId,
    /// The client's address and port, `127.0.0.1:5555`.
    pub peer: Arc<str>,
    /// The broker's address and port.
    pub local: Arc<str>,
    /// The negotiated TLS parameters, or `None` without TLS.
    pub tls: Option<Arc<TlsView>>,
    /// The user, empty before the login.
    pub user: Arc<str>,
    /// The vhost, empty before `connection.open`.
    pub vhost: Arc<str>,
    /// The SASL mechanism, empty before the login.
    pub mechanism: &'static str,
    /// The properties as the client sent them.
    pub client_properties: Table,
    /// `connection_name` of the client properties.
    pub user_provided_name: Option<Arc<str>>,
    /// The state as RabbitMQ names it, such as `running` or `blocked`.
    pub state: &'static str,
    /// Open channels.
    pub channels: u32,
    /// The maximum number of channels. 0 is unlimited.
    pub channel_max: u16,
    /// The maximum frame size, in bytes. 0 is unlimited.
    pub frame_max: u32,
    /// The heartbeat timeout, in seconds. 0 disables heartbeats.
    pub heartbeat: u16,
    /// The time at which the client connected.
    pub connected_at: Timestamp,
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Frames received.
    pub received_frames: u64,
    /// The number of writes to the client.
    pub sent_packets: u64,
}

/// The negotiated TLS parameters of a connection.
#[derive(Clone, Debug, Default)]
pub struct TlsView {
    /// The protocol version, such as `tlsv1.3`.
    pub protocol: Arc<str>,
    /// The cipher suite.
    pub cipher: Arc<str>,
    /// Subject of the client's certificate.
    pub peer_cert_subject: Option<Arc<str>>,
    /// Issuer of the client's certificate.
    pub peer_cert_issuer: Option<Arc<str>>,
    /// Validity period of the client's certificate.
    pub peer_cert_validity: Option<Arc<str>>,
}

/// A channel. Its user and vhost are those of its connection.
#[derive(Clone, Debug)]
pub struct ChannelView {
    /// The channel.
    pub key: ChannelKey,
    /// The number of consumers.
    pub consumers: u32,
    /// Unacknowledged deliveries.
    pub unacked: u64,
    /// Unconfirmed publishes.
    pub unconfirmed: u64,
    /// Publishes of the open transaction.
    pub uncommitted: u64,
    /// Acks of the open transaction.
    pub uncommitted_acks: u64,
    /// The prefetch count for new consumers. 0 is unlimited.
    pub prefetch: u32,
    /// The prefetch count of the whole channel. 0 is unlimited.
    pub global_prefetch: u32,
    /// Whether the channel is in confirm mode.
    pub confirm: bool,
    /// Whether the channel is transactional.
    pub transactional: bool,
    /// The channel's counters.
    pub stats: MessageStats,
}

/// A consumer.
#[derive(Clone, Debug)]
pub struct ConsumerView {
    /// The consumer.
    pub id: ConsumerId,
    /// The consumer's channel.
    pub channel: ChannelKey,
    /// The queue.
    pub queue: QueueId,
    /// The vhost of the queue.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub queue_name: Arc<str>,
    /// The consumer tag.
    pub tag: Arc<str>,
    /// Whether the consumer uses automatic acknowledgement.
    pub no_ack: bool,
    /// Whether the consumer is exclusive.
    pub exclusive: bool,
    /// Whether the consumer receives messages, as opposed to waiting behind a single active
    /// consumer.
    pub active: bool,
    /// Whether the queue has single active consumer enabled.
    pub alone: bool,
    /// The prefetch count. 0 is unlimited.
    pub prefetch: u16,
    /// Unacknowledged deliveries.
    pub unacked: u32,
    /// The acknowledgement timeout in milliseconds, if there is one.
    pub timeout_ms: Option<u64>,
    /// The arguments of `basic.consume`.
    pub arguments: Table,
    /// The consuming user.
    pub user: Arc<str>,
}

/// The monotonic counters of a vhost's connections since startup, including closed ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VhostTotals {
    /// Bytes received from clients.
    pub received_bytes: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
    /// The message counters of their channels.
    pub messages: MessageStats,
}

/// The counters of an exchange on this node. They are monotonic while the exchange exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeTotals {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name.
    pub exchange: Arc<str>,
    /// Messages that clients published to the exchange.
    pub published: u64,
    /// Published messages that were confirmed.
    pub confirmed: u64,
    /// Routed messages, counted once per destination queue.
    pub routed: u64,
    /// Unroutable messages that were returned.
    pub returned: u64,
    /// Unroutable messages that were dropped.
    pub dropped: u64,
}

/// The messages routed from an exchange to a queue of its vhost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedTotals {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The exchange to which the messages were published.
    pub exchange: Arc<str>,
    /// The queue's name.
    pub queue: Arc<str>,
    /// The number of messages.
    pub messages: u64,
}

/// A channel's counters per existing exchange and queue.
#[derive(Clone, Debug)]
pub struct ChannelFlows {
    /// The channel.
    pub key: ChannelKey,
    /// The vhost.
    pub vhost: Arc<str>,
    /// Publishes, by the name of the exchange.
    pub exchanges: Vec<(Arc<str>, MessageStats)>,
    /// Deliveries and acks, by queue name.
    pub queues: Vec<(Arc<str>, MessageStats)>,
    /// Publishes by exchange and queue.
    pub routed: Vec<RoutedTotals>,
}

/// The gauges and monotonic counters of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Open connections.
    pub connections: u64,
    /// Open channels.
    pub channels: u64,
    /// Current consumers.
    pub consumers: u64,
    /// Queues that this node leads.
    pub queues: u64,
    /// Ready messages in those queues.
    pub ready: u64,
    /// Messages delivered and not acknowledged.
    pub unacked: u64,
    /// Bytes of bodies of ready messages.
    pub ready_bytes: u64,
    /// Bytes of bodies of unacknowledged messages.
    pub unacked_bytes: u64,
    /// The arrival time of the oldest ready message in any queue, or slightly earlier.
    pub oldest_ready: Option<Timestamp>,
    /// Connections opened.
    pub connections_opened: u64,
    /// Connections closed.
    pub connections_closed: u64,
    /// Channels opened.
    pub channels_opened: u64,
    /// Channels closed.
    pub channels_closed: u64,
    /// Successful `queue.declare` requests.
    pub queues_declared: u64,
    /// Queues created.
    pub queues_created: u64,
    /// Queues deleted.
    pub queues_deleted: u64,
    /// Bytes received from clients.
    pub received_bytes: u64,
    /// Bytes sent to clients.
    pub sent_bytes: u64,
    /// Frames received from clients.
    pub received_frames: u64,
    /// The number of writes to clients.
    pub sent_packets: u64,
    /// The message counters of all channels, including closed ones.
    pub messages: MessageStats,
    /// Routed messages, counted once per destination queue.
    pub routed: u64,
    /// The delivery counters per queue type, including deleted queues, in the order of
    /// [`QueueKind::ALL`].
    pub delivered: [MessageStats; QueueKind::ALL.len()],
    /// Direct reply-to messages, which bypass queues.
    pub replies: u64,
    /// Bytes of bodies published.
    pub published_bytes: u64,
    /// A histogram of published body sizes. Index `i` counts the bodies that exceed exactly `i` of
    /// the [`MESSAGE_SIZE_BOUNDS`].
    pub published_sizes: [u64; MESSAGE_SIZE_BOUNDS.len() + 1],
}

/// The bucket bounds of the body size histogram, in bytes.
// rabbitmq: message_size_bytes
pub const MESSAGE_SIZE_BOUNDS: [u64; 8] =
    [100, 1_000, 10_000, 100_000, 1_000_000, 10_000_000, 50_000_000, 100_000_000];
