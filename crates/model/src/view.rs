//! The management API's view of a broker: traits that the node and the server implement, and the
//! plain values that they return. The values are snapshots taken on demand; nothing here is on the
//! per-message path.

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

use crate::auth::{LoginCounts, LoginRequest, LoginResult, User};
use crate::command::{Command, Outcome, TopologyCommand};
use crate::dead_letter::DeathCount;
use crate::drops::DropTotal;
use crate::error::{AuthError, BrokerError};
pub use crate::future::BoxFuture;
use crate::ids::{ChannelKey, ConnectionId, ConsumerId, QueueId};
use crate::parameter::ParameterValue;
use crate::queue::{QueueCounts, QueueResidence, QueueStats, Stage};
pub use crate::queue_meta::conditions::DeleteConditions;
use crate::record::sections::SectionsBuf;
pub use crate::renamed::view::*;
use crate::settings::QueueKind;
use crate::time::Timestamp;
use crate::topology::Topology;
pub use admin::{
    AdminAckMode, AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome,
    DelayedMessageView, MessageSummary,
};
pub use cluster::{
    Cluster, LeaderView, MemberState, MemberView, PeerRequest, PeerRequestError, PeerResponse,
    ReplicaChange, ReplicaChangeError, ReplicaSetView, ReplicaView, Standalone,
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
pub use links::{LinkCounts, LinkId, LinkKind, LinkState, LinkView, Links};
#[doc(hidden)]
pub use protocols::{
    AMQP_0_9_1, ProtocolLogins, ProtocolTotals, family, version_term, without_transport,
};
pub use redrive::{
    PutMessage, REDRIVE_FAILURES_KEPT, Redrive, RedriveFailure, RedriveState, RedriveView,
};
pub use resources::{Alarm, CertificateView, ListenerView, PeerAlarm, Resources};
use std::collections::HashMap;
use std::sync::Arc;
#[doc(hidden)]
pub use whereabouts::{DropGroup, DropPublisher, DropQuery, DropSample, MessageState, Whereabouts};
pub use workbench::{
    JobDetails, JobScope, MessageFilter, QueueOutline, Replay, Replayed, Scan, Scanned, Visitor,
    Workbench, WorkbenchError,
};

/// Read access to the broker's state.
pub trait Registry: Send + Sync {
    /// Runs `f` with the topology locked. `f` must be quick and must not call the registry, because
    /// publishers may be waiting for the lock.
    fn with_topology(&self, f: &mut dyn FnMut(&Topology));
    /// Returns the metrics of a queue, or `None` if it does not exist or this node does not lead
    /// it.
    fn queue_figures(&self, id: QueueId) -> Option<QueueMetrics>;
    /// Returns where a queue's messages reside, or `None` if it does not exist or this node does
    /// not lead it. Scans everything that the queue has in memory.
    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence>;
    /// Returns up to `n` messages from the backing queue of a delayed message exchange, earliest
    /// due first.
    fn delayed(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView>;
    /// Returns how many of a queue's delayed messages are deferred. Only its leader knows.
    #[doc(hidden)]
    fn n_deferred(&self, _id: QueueId) -> u64 {
        0
    }
    /// Returns when a queue was last received from, peeked at or declared. `None` while it has a
    /// consumer or pending work, and on a node that does not lead it.
    #[doc(hidden)]
    fn unused_since(&self, _id: QueueId) -> Option<Timestamp> {
        None
    }
    /// Returns the login counters per protocol, since startup or the last reset.
    fn login_counts(&self) -> Vec<LoginCounts>;
    /// Returns this node's client connections, in no particular order.
    fn connections(&self) -> Vec<ConnectionView>;
    /// Returns this node's channels, in no particular order.
    fn channels(&self) -> Vec<ChannelView>;
    /// Returns the consumers of this node's queues, in no particular order.
    fn consumers(&self) -> Vec<ConsumerView>;
    /// Returns this node's counters and totals.
    fn totals(&self) -> Totals;
    /// Returns the latency distribution of a stage, in seconds. Each queue samples one message at a
    /// time.
    fn times(&self, stage: Stage) -> Distribution;
    /// Returns the counters of each exchange that was published to on this node, in no particular
    /// order.
    fn exchange_totals(&self) -> Vec<ExchangeTotals>;
    /// Returns the messages that this node's clients routed to existing queues, per exchange and
    /// queue, in no particular order.
    fn routed(&self) -> Vec<RoutedTotals>;
    /// Returns each channel's counters per exchange and queue, in no particular order.
    fn flows(&self) -> Vec<ChannelFlows>;
    /// Returns the publishers, flows and tails of this node, if it tracks them.
    #[doc(hidden)]
    fn traffic(&self) -> Option<&dyn traffic::Traffic> {
        None
    }
    /// Returns the dead-letter counters of the queues that this node leads, by queue type, reason
    /// and strategy, including confirmed dead letters where the strategy waits for confirms. Every
    /// possible combination is listed, even with a count of 0.
    fn deaths(&self) -> Vec<DeathCount>;
    /// Returns the number of deliveries to this node's clients that exceeded their visibility
    /// timeout.
    fn visibility_timeouts(&self) -> u64 {
        0
    }
    /// Returns the number of messages that this node has permanently dropped, for every cause.
    fn drops(&self) -> Vec<DropTotal> {
        Vec::new()
    }
    /// Returns the counters of each vhost that has had clients.
    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals>;
    /// Returns the inbox of the timeline. The default is an empty one that has no reader.
    #[doc(hidden)]
    fn timeline(&self) -> Arc<crate::timeline::Inbox> {
        Arc::default()
    }
    /// Returns the log of this node's replica of a queue, or `None` if it has none. The cost is
    /// bounded per follower.
    fn replica_log(&self, _id: QueueId, _now: Timestamp) -> Option<ReplicaLogView> {
        None
    }
    /// Returns the state of a queue's limits and consumers, or `None` if it does not exist or this
    /// node does not lead it.
    fn queue_flow(&self, _id: QueueId) -> Option<QueueFlow> {
        None
    }
    /// Returns the data that waits for this node's disk and for its peers.
    fn backlogs(&self) -> Backlogs {
        Backlogs::default()
    }
    /// Returns the distribution of the time from a publish to its confirm, in seconds. Each
    /// connection samples one publish at a time.
    fn confirm_times(&self) -> Distribution {
        Distribution::default()
    }
    /// Returns the name of a connection's protocol, or `None` if the connection has ended. The
    /// default suits a registry whose only protocol is AMQP 0-9-1.
    #[doc(hidden)]
    fn protocol_of(&self, _id: ConnectionId) -> Option<&'static str> {
        Some(AMQP_0_9_1)
    }
    /// Returns the login counters of AMQP 0-9-1, of HTTP and of each other protocol that has had a
    /// login. The default is as for [`Self::protocol_of`].
    #[doc(hidden)]
    fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        self.login_counts().iter().map(ProtocolLogins::of).collect()
    }
    /// Returns the totals of AMQP 0-9-1 and of each other protocol that has had a connection, by
    /// name. The default is as for [`Self::protocol_of`].
    #[doc(hidden)]
    fn protocol_totals(&self) -> Vec<ProtocolTotals> {
        vec![ProtocolTotals::of_amqp(self)]
    }
}

/// Information about the broker process.
pub trait NodeView: Send + Sync {
    /// Returns the node name.
    fn name(&self) -> &str;
    /// Returns the cluster name.
    fn cluster_name(&self) -> String;
    /// Returns an id that all nodes of a cluster share, and that survives a change of its name. A
    /// standalone broker has only its cluster name.
    fn cluster_id(&self) -> String {
        self.cluster_name()
    }
    /// Returns the advertised RabbitMQ version, which tools use to detect features.
    fn product_version(&self) -> &str;
    /// Returns the git commit of the running build, if it is known.
    #[doc(hidden)]
    fn commit(&self) -> Option<&str> {
        None
    }
    /// Returns the uptime, in milliseconds.
    fn uptime_ms(&self) -> u64;
    /// Returns the node's listeners.
    fn listeners(&self) -> Vec<ListenerView>;
    /// Returns the active alarms.
    fn alarms(&self) -> Vec<Alarm>;
    /// Returns the peers' alarms that block this node's publishers.
    fn peer_alarms(&self) -> Vec<PeerAlarm> {
        Vec::new()
    }
    /// Returns the memory, disk and file descriptor usage.
    fn resources(&self) -> Resources;
    /// Returns the limit on concurrent client connections. `None` is unlimited.
    fn connection_max(&self) -> Option<u64>;
    /// Returns the path of the data directory.
    fn data_dir(&self) -> String;
    /// Returns the directories with RabbitMQ's data that the node found when it started.
    #[doc(hidden)]
    fn unread_data(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns the current configuration in human-readable form, without secrets.
    fn configuration(&self) -> String {
        String::new()
    }
    /// Returns the queue type used when neither the declare nor the vhost sets one. `None` means
    /// classic.
    fn default_queue_type(&self) -> Option<QueueKind> {
        None
    }
    /// Returns the certificates that the listeners present.
    fn certificates(&self) -> Vec<CertificateView> {
        Vec::new()
    }
    /// Returns this node's Raft progress, or `None` if the topology is not persisted.
    fn agreement(&self) -> Option<RaftView> {
        None
    }
    /// Returns the message store's statistics, or `None` if messages are only in memory.
    fn store(&self) -> Option<StoreView> {
        None
    }
}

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

/// Changes the broker on behalf of a user whose permissions the caller has checked.
pub trait Proposer: Send + Sync {
    /// Authenticates a login.
    ///
    /// # Errors
    /// The reason why the login failed.
    fn log_in(&self, login: &LoginRequest<'_>) -> Result<Arc<User>, AuthError>;
    /// Authenticates a login through the configured backends. Defaults to [`Self::log_in`].
    fn authenticate(&self, login: &LoginRequest<'_>) -> BoxFuture<'static, LoginResult> {
        Box::pin(std::future::ready(self.log_in(login).map_err(Into::into)))
    }
    /// Resets the login counters.
    fn forget_login_counts(&self);
    /// Proposes a command. Resolves once it has been applied.
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, BrokerError>>;
    /// Like [`Self::propose`], for any command. The default passes on the command's older form, and
    /// fails if it has none.
    #[doc(hidden)]
    fn propose_command(
        &self,
        command: TopologyCommand,
    ) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        match command.into_legacy() {
            Ok(command) => self.propose(command),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }
    /// Deletes a queue for a user and returns how many messages were ready in it.
    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>>;
    /// Purges the ready messages of a queue and returns their number.
    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>>;
    /// Cancels a message in the backing queue of a delayed message exchange. Returns false if it is
    /// already due or does not exist.
    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool;
    /// Publishes a message with a user's permissions, and waits until its queues have accepted it.
    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>>;
    /// Like [`Self::publish`], for several messages of one user and vhost that have extension
    /// sections. The outcome is the worst of theirs. The default refuses them.
    #[doc(hidden)]
    fn publish_extended(
        &self,
        _messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        let text = "this broker cannot store extension sections".to_owned();
        Box::pin(std::future::ready(Err(AdminError { code: 406, text })))
    }
    /// Gets messages with a user's permissions.
    fn get(&self, wanted: AdminGet) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>>;
    /// Returns messages of a queue that this node leads, without changing the queue. The caller
    /// checks permissions.
    fn peek(&self, wanted: AdminPeek) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>>;
    /// Like [`Self::get`], which the default calls, but large payloads need not be copied.
    #[doc(hidden)]
    fn get_streamed(&self, wanted: AdminGet) -> BoxFuture<'_, payload::Streamed> {
        let whole = self.get(wanted);
        Box::pin(async move { whole.await.map(|all| all.into_iter().map(Into::into).collect()) })
    }
    /// Like [`Self::peek`], which the default calls, but large payloads need not be copied.
    #[doc(hidden)]
    fn peek_streamed(&self, wanted: AdminPeek) -> BoxFuture<'_, payload::Streamed> {
        let whole = self.peek(wanted);
        Box::pin(async move { whole.await.map(|all| all.into_iter().map(Into::into).collect()) })
    }
    /// Enqueues messages directly, bypassing exchanges, and waits until the queue has accepted all
    /// of them. The caller checks permissions.
    fn put<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<PutMessage>,
    ) -> BoxFuture<'a, Result<(), AdminError>>;
    /// Like [`Self::put`], for messages with extension sections. The default refuses those.
    #[doc(hidden)]
    fn put_extended<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        if messages.iter().all(|(_, sections)| sections.view().is_empty()) {
            return self.put(vhost, queue, messages.into_iter().map(|(it, _)| it).collect());
        }
        let text = "this broker cannot store extension sections".to_owned();
        Box::pin(std::future::ready(Err(AdminError { code: 406, text })))
    }
    /// Returns the maximum message body size in bytes, or 0 if it is unknown.
    fn message_bytes_max(&self) -> usize {
        0
    }
    /// Starts a redrive and returns its id, or `None` if too many are running.
    fn redrive(&self, wanted: Redrive) -> Option<u64>;
    /// Returns the operations on chosen messages, if the broker has them.
    fn workbench(&self) -> Option<Arc<dyn Workbench>> {
        None
    }
    /// Returns the search for messages and their drops, if the broker has it.
    #[doc(hidden)]
    fn whereabouts(&self) -> Option<Arc<dyn Whereabouts>> {
        None
    }
    /// Returns the view of unacknowledged deliveries, if the broker has one.
    #[doc(hidden)]
    fn holders(&self) -> Option<&dyn holders::Holders> {
        None
    }
    /// Returns the support for changing queues in place, if the broker has it.
    #[doc(hidden)]
    fn queue_changes(&self) -> Option<&dyn changes::QueueChanges> {
        None
    }
    /// Returns the view of AMQP 1.0 connections, if the broker has one.
    #[doc(hidden)]
    fn sessions(&self) -> Option<&dyn sessions::Sessions> {
        None
    }
    /// Returns the view of streams and their clients, if the broker has one.
    #[doc(hidden)]
    fn streams(&self) -> Option<&dyn streams::Streams> {
        None
    }
    /// Returns the shovels and federation links, if the broker runs them.
    fn links(&self) -> Option<Arc<dyn Links>> {
        None
    }
    /// Returns the reason why a valid parameter defines a shovel or upstream that can never run.
    fn link_defect(&self, _component: &str, _value: &ParameterValue) -> Option<String> {
        None
    }
    /// Returns the current time of the process clock.
    fn now(&self) -> Timestamp;
    /// Returns the running and recently finished redrives, oldest first.
    fn redrives(&self) -> Vec<RedriveView>;
    /// Cancels a redrive. Returns false if no redrive with this id is running.
    fn cancel_redrive(&self, id: u64) -> bool;
    /// Closes a connection with reply code 320 and `reason`. Returns false if it is already closed.
    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool;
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
