//! The released traits through which the management API saw a broker, and the former names of
//! their values. The product uses `Admin` of `leveret-management`, which also has the adapter.

use crate::auth::{LoginCounts, LoginRequest, LoginResult, User};
use crate::command::Outcome;
use crate::drops::DropTotal;
use crate::timeline::Inbox;
use crate::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use crate::view::{
    AMQP_0_9_1, AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome,
    Alarm, Backlogs, BoxFuture, CertificateView, ChannelFlows, ChannelView, ConnectionView,
    ConsumerView, DelayedMessageView, DeleteConditions, Distribution, Drained, ExchangeTotals,
    JobDetails, JobScope, LeaderView, LinkCounts, LinkId, LinkView, ListenerView, MemberView,
    PeerAlarm, PeerRequest, PeerRequestError, PeerResponse, ProtocolLogins, ProtocolTotals,
    PutMessage, QueueFlow, QueueMetrics, RaftView, Redrive, RedriveView, Replay, Replayed,
    ReplicaChange, ReplicaChangeError, ReplicaLogView, ReplicaSetView, Resources, RoutedTotals,
    Scan, Scanned, StoreView, Totals, VhostTotals, Visitor, WorkbenchError,
};
use crate::{
    AuthError, BrokerError, ChannelKey, Command, ConnectionId, DeathCount, ParameterValue, QueueId,
    QueueKind, QueueResidence, Stage, Timestamp, Topology,
};
use std::collections::HashMap;
use std::sync::Arc;

pub use crate::view::AdminAckMode as HandSettle;
pub use crate::view::AdminPublishOutcome as HandPublished;
pub use crate::view::PeerRequestError as Unanswered;
pub use crate::view::Proposer as Propose;
pub use crate::view::ReplicaChange as CopiesChange;
pub use crate::view::ReplicaChangeError as NotChanged;
pub use crate::view::Standalone as Alone;
#[deprecated(note = "renamed to `ReplicaSetView`")]
pub type CopiesView = ReplicaSetView;
#[deprecated(note = "renamed to `ReplicaView`")]
pub type CopyView = crate::view::ReplicaView;
#[deprecated(note = "renamed to `PeerRequest`")]
pub type Question = PeerRequest;
#[deprecated(note = "renamed to `PeerResponse`")]
pub type Told = PeerResponse;
#[deprecated(note = "renamed to `AdminPublish`")]
pub type HandPublish = AdminPublish;
#[deprecated(note = "renamed to `AdminGet`")]
pub type HandGet = AdminGet;
#[deprecated(note = "renamed to `AdminPeek`")]
pub type HandPeek = AdminPeek;
#[deprecated(note = "renamed to `AdminMessage`")]
pub type HandGot = AdminMessage;
#[deprecated(note = "renamed to `DelayedMessageView`")]
pub type HandDelayed = DelayedMessageView;
#[deprecated(note = "renamed to `MessageSummary`")]
pub type HandWaiting = crate::view::MessageSummary;
#[deprecated(note = "renamed to `AdminError`")]
pub type HandRefused = AdminError;
#[deprecated(note = "renamed to `QueueMetrics`")]
pub type QueueFigures = QueueMetrics;
#[deprecated(note = "renamed to `RaftView`")]
pub type AgreementView = RaftView;
#[deprecated(note = "renamed to `DeleteConditions`")]
pub type DeleteOnly = DeleteConditions;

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
    /// Returns the publishers, flows and tails, if the registry tracks them, as a node does.
    #[doc(hidden)]
    fn traffic(&self) -> Option<&dyn Traffic> {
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
    fn timeline(&self) -> Arc<Inbox> {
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
        let Totals { consumers, delivered, messages, published_bytes, published_sizes, .. } =
            self.totals();
        let channels = self.channels();
        let publishers = channels.iter().filter(|channel| channel.stats.publish > 0).count() as u64;
        vec![ProtocolTotals {
            name: AMQP_0_9_1,
            publishers,
            consumers,
            delivered,
            messages,
            published_bytes,
            published_sizes,
        }]
    }
}

/// The messages that enter the cluster through one node.
#[doc(hidden)]
pub trait Traffic: Send + Sync {
    /// Returns the recent publishers of a queue or exchange, in no particular order.
    fn publishers(&self, target: &Target, now: Timestamp) -> Vec<PublisherView>;
    /// Returns the routes into a queue or out of an exchange that clients' messages have taken.
    fn routes(&self, target: &Target, now: Timestamp) -> Vec<RouteView>;
    /// Returns the counters of the open channels that publish to an exchange or consume a queue.
    fn flows_of(&self, target: &Target, now: Timestamp) -> Vec<FlowView>;
    /// Returns the counters of a channel, per exchange and queue.
    fn flows_on(&self, channel: ChannelKey, now: Timestamp) -> Vec<FlowView>;
    /// Starts or prolongs the tail of a queue or exchange, and returns the messages from `from` on.
    ///
    /// # Errors
    /// The vhost or the node has no room for another tail.
    fn tail(
        &self,
        target: &Target,
        from: Option<TailPosition>,
        now: Timestamp,
    ) -> Result<TailPage, TooManyTails>;
    /// Forgets old publishers and ends the tails that are no longer polled. Call it every few
    /// seconds.
    fn sweep(&self, now: Timestamp);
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
    /// Gets messages with a user's permissions.
    fn get(&self, wanted: AdminGet) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>>;
    /// Returns messages of a queue that this node leads, without changing the queue. The caller
    /// checks permissions.
    fn peek(&self, wanted: AdminPeek) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>>;
    /// Enqueues messages directly, bypassing exchanges, and waits until the queue has accepted all
    /// of them. The caller checks permissions.
    fn put<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<PutMessage>,
    ) -> BoxFuture<'a, Result<(), AdminError>>;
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

/// Operations on the messages of the queues that this node leads. The caller checks permissions.
pub trait Workbench: Send + Sync {
    /// Visits ready messages and delayed retries in order until `visit` breaks, which leaves that
    /// message to the next scan. Changes nothing. It reads the disk, so call it on a blocking
    /// thread.
    ///
    /// # Errors
    /// If the queue is not led here, the cursor is stale, or a chunk is unreadable.
    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError>;
    /// Starts a job and returns its id. It is listed and cancelled as a redrive.
    ///
    /// # Errors
    /// If too many jobs are running, or [`JobScope::counted`] is unusable.
    fn start(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError>;
    /// Returns the part of a job's status that its [`RedriveView`] lacks.
    fn details(&self, id: u64) -> Option<JobDetails>;
    /// Copies one message to a queue, and removes the original once the copy is confirmed.
    fn replay(&self, replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>>;
}

/// The links that one node runs or reports.
pub trait Links: Send + Sync {
    /// Returns the links that are placed on this node, including stopped ones, sorted by id.
    fn list(&self) -> Vec<LinkView>;
    /// Closes a link's connections and starts it again without delay. Returns false if the link is
    /// not placed on this node. A stopped link stays stopped.
    fn restart(&self, id: &LinkId) -> bool;
    /// Returns the links that this node knows of, on whichever node they are placed, sorted.
    fn defined(&self) -> Vec<LinkId> {
        self.list().into_iter().map(|link| link.id).collect()
    }
    /// Returns the sums of the counters of this node's links, including removed and moved ones.
    fn totals(&self) -> LinkCounts {
        LinkCounts::default()
    }
}

/// The cluster as seen from this node.
pub trait Cluster: Send + Sync {
    /// Returns all nodes including this one, sorted by number. Empty on a standalone node.
    fn members(&self) -> Vec<MemberView> {
        Vec::new()
    }
    /// Returns the leader of a queue. A standalone node leads all queues.
    fn leader(&self, _queue: QueueId) -> LeaderView {
        LeaderView::Here
    }
    /// Returns the replicas of a queue, or `None` if the queue is transient or the node is
    /// standalone.
    fn copies(&self, _queue: QueueId) -> Option<ReplicaSetView> {
        None
    }
    /// Returns the names of the running nodes that this node cannot reach.
    fn partitions(&self) -> Vec<Arc<str>> {
        Vec::new()
    }
    /// Returns the feature level that this node has applied, in a cluster or standalone.
    fn feature_level(&self) -> u8 {
        0
    }
    /// Returns the reason why clients should use another node, if there is one.
    fn trouble(&self) -> Option<String> {
        None
    }
    /// Returns the number of nodes that the configuration expects to run.
    fn target_size(&self) -> usize {
        1
    }
    /// Returns the reason why this node is cut off from the majority of its cluster, if it is.
    fn isolation(&self) -> Option<String> {
        None
    }
    /// Returns whether this node is in maintenance mode.
    fn is_in_maintenance(&self) -> bool {
        false
    }
    /// Puts this node into maintenance mode. Resolves when its clients are disconnected and every
    /// leader that can move has moved, or after a timeout.
    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        let reason = "this broker has no maintenance mode".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }
    /// Ends maintenance mode. Resolves when this node accepts clients again.
    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(async { Ok(()) })
    }
    /// Returns the number of cluster events, by event name.
    fn notices(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
    /// Changes the replicas of a queue. Resolves when the change is committed.
    fn change(&self, _change: ReplicaChange) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        let reason = "this broker is standalone: a queue has only one replica".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }
    /// Rebalances queue leaders across the nodes, and returns the number that moved.
    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        Box::pin(async { Ok(0) })
    }
    /// Sends a request to a peer and waits for the response, with a timeout.
    fn ask<'a>(
        &'a self,
        node: &'a str,
        _question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { Err(PeerRequestError(format!("there is no node '{node}'"))) })
    }
}

/// The [`Cluster`] of a standalone node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standalone;

impl Cluster for Standalone {}
