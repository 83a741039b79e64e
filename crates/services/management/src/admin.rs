//! [`Admin`]: all that the API and the metrics read from a broker, or do to it.

use leveret_api::MemoryBudgetStats;
use leveret_model::auth::{LoginRequest, LoginResult};
use leveret_model::command::Outcome;
use leveret_model::counter::Counter;
use leveret_model::drops::DropTotal;
use leveret_model::queue::lookup::LookupError;
use leveret_model::queue::tracking::{StreamAnswer, StreamCall, Tracking};
use leveret_model::record::sections::SectionsBuf;
use leveret_model::timeline::Inbox;
use leveret_model::topology::Vhost;
use leveret_model::view::changes::{ChangeImpact, FormerClient};
use leveret_model::view::holders::{HolderId, HolderView, MessageOutline, Survey, Troubles};
use leveret_model::view::payload::{Payload, Streamed, StreamedResponse};
use leveret_model::view::session_store::{
    KeptMessage, StoreTotals, StoredSession, StoredWill, Subscription,
};
use leveret_model::view::sessions::SessionView;
use leveret_model::view::streams::StreamClients;
use leveret_model::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use leveret_model::view::{
    AdminError, AdminGet, AdminPeek, AdminPublish, AdminPublishOutcome, Alarm, Backlogs, BoxFuture,
    CertificateView, ChannelFlows, ChannelView, ConnectionView, ConsumerView, DelayedMessageView,
    DeleteConditions, Distribution, Drained, DropGroup, DropQuery, ExchangeTotals, JobDetails,
    JobScope, LeaderView, LinkCounts, LinkId, LinkTiming, LinkView, ListenerView, MemberView,
    MessageState, PeerAlarm, PeerRequest, PeerRequestError, PeerResponse, ProtocolLogins,
    ProtocolTotals, PutMessage, QueueFlow, QueueMetrics, RaftView, Redrive, RedriveView,
    Redundancy, Replay, Replayed, ReplicaChange, ReplicaChangeError, ReplicaLogView,
    ReplicaSetView, Resources, RoutedTotals, Scan, Scanned, StoreView, Totals, VhostTotals,
    Visitor, WorkbenchError,
};
use leveret_model::{
    BrokerError, ChannelKey, ConnectionId, DeathCount, ParameterValue, QueueId, QueueKind,
    QueueMeta, QueueResidence, Seq, Stage, Timestamp, Topology, TopologyCommand,
};
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

/// A group of routes that a broker may be unable to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// MQTT's clients and retained messages, which need an MQTT listener.
    Mqtt,
    /// This node's part in the tail of an MQTT filter, which needs no listener.
    MqttTail,
    /// The change of a queue's type or arguments.
    QueueChanges,
    /// Recent drops, and the search for a message.
    Search,
    /// The groups and clients of streams.
    Streams,
    /// Publishers, flows and tails.
    Traffic,
    /// Scans, replays and jobs on chosen messages.
    Workbench,
}

/// One node of a broker, as its operators see it. The caller checks permissions, unless a method
/// says that it acts with those of a user.
///
/// No method has a default, so that an implementation cannot leave one out by mistake.
pub trait Admin: Send + Sync {
    /// Returns whether this node serves the routes of a feature. Handlers ask this before they call
    /// a method that only those routes need.
    fn supports(&self, feature: Feature) -> bool;

    // The process.

    /// Returns the node name.
    fn node_name(&self) -> &str;
    /// Returns the cluster name.
    fn cluster_name(&self) -> String;
    /// Returns an id that all nodes of a cluster share, and that survives a change of its name. A
    /// standalone broker has only its cluster name.
    fn cluster_id(&self) -> String;
    /// Returns the advertised RabbitMQ version, which tools use to detect features.
    fn product_version(&self) -> &str;
    /// Returns the git commit of the running build, if it is known.
    fn commit(&self) -> Option<&str>;
    /// Returns the uptime, in milliseconds.
    fn uptime_ms(&self) -> u64;
    /// Returns the node's listeners.
    fn listeners(&self) -> Vec<ListenerView>;
    /// Returns the active alarms.
    fn alarms(&self) -> Vec<Alarm>;
    /// Returns the peers' alarms that block this node's publishers.
    fn peer_alarms(&self) -> Vec<PeerAlarm>;
    /// Returns the memory, disk and file descriptor usage.
    fn resources(&self) -> Resources;
    /// Returns the limit on concurrent client connections. `None` is unlimited.
    fn connection_max(&self) -> Option<u64>;
    /// Returns the path of the data directory.
    fn data_dir(&self) -> String;
    /// Returns the directories with RabbitMQ's data that the node found when it started.
    fn unread_data(&self) -> Vec<String>;
    /// Returns the current configuration in human-readable form, without secrets.
    fn configuration(&self) -> String;
    /// Returns the queue type used when neither the declare nor the vhost sets one. `None` means
    /// classic.
    fn default_queue_type(&self) -> Option<QueueKind>;
    /// Returns the certificates that the listeners present.
    fn certificates(&self) -> Vec<CertificateView>;
    /// Returns this node's Raft progress, or `None` if the topology is not persisted.
    fn raft(&self) -> Option<RaftView>;
    /// Returns the message store's statistics, or `None` if messages are only in memory.
    fn store_stats(&self) -> Option<StoreView>;
    /// Returns the current time of the process clock.
    fn now(&self) -> Timestamp;
    /// Returns the maximum message body size in bytes, or 0 if it is unknown.
    fn message_bytes_max(&self) -> usize;
    /// Returns the use of the memory budget, without `first_waiting`, if the broker has one.
    fn memory_budget(&self) -> Option<MemoryBudgetStats>;
    /// Returns the connections that wait for memory, first in line first.
    fn memory_waiters(&self) -> Vec<ConnectionId>;

    // The topology.

    /// Runs `f` with the topology locked. `f` must be quick and must not call the broker, because
    /// publishers may be waiting for the lock.
    fn with_topology(&self, f: &mut dyn FnMut(&Topology));
    /// Proposes a command. Resolves once it has been applied.
    fn propose(&self, command: TopologyCommand) -> BoxFuture<'_, Result<Outcome, BrokerError>>;
    /// Deletes a queue for a user and returns how many messages were ready in it.
    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>>;

    // Queues.

    /// Returns the metrics of a queue, or `None` if it does not exist or this node does not lead
    /// it.
    fn queue_metrics(&self, id: QueueId) -> Option<QueueMetrics>;
    /// Returns where a queue's messages reside, or `None` if it does not exist or this node does
    /// not lead it. Scans everything that the queue has in memory.
    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence>;
    /// Returns the state of a queue's limits and consumers, or `None` if it does not exist or this
    /// node does not lead it.
    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow>;
    /// Returns how many of a queue's delayed messages are deferred. Only its leader knows.
    fn n_deferred(&self, id: QueueId) -> u64;
    /// Returns when a queue was last received from, peeked at or declared. `None` while it has a
    /// consumer or pending work, and on a node that does not lead it.
    fn unused_since(&self, id: QueueId) -> Option<Timestamp>;
    /// Returns the troubles of a queue, or `None` unless this node leads it.
    fn queue_troubles(&self, queue: QueueId) -> Option<Troubles>;
    /// Purges the ready messages of a queue and returns their number.
    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>>;
    /// Returns the consequences for messages and consumers if a queue got the metadata `after`, or
    /// `None` unless this node leads it.
    fn change_impact(&self, after: &QueueMeta) -> Option<ChangeImpact>;
    /// Makes all present and later messages of a queue that this node leads persistent, and
    /// resolves once they are fsynced. Call it before a queue becomes a quorum queue.
    fn persist_queue(&self, queue: QueueId) -> BoxFuture<'_, Result<(), BrokerError>>;
    /// Returns the clients that have declared a queue with former arguments on this node since it
    /// started, as long as the queue accepts those arguments.
    fn former_clients(&self, queue: QueueId) -> Vec<FormerClient>;
    /// Adds a declare to [`Self::former_clients`].
    fn note_former_client(&self, queue: QueueId, client: FormerClient);

    // Clients.

    /// Authenticates a login through the configured backends.
    fn authenticate(&self, login: &LoginRequest<'_>) -> BoxFuture<'static, LoginResult>;
    /// Returns this node's client connections, in no particular order.
    fn connections(&self) -> Vec<ConnectionView>;
    /// Returns this node's channels, in no particular order.
    fn channels(&self) -> Vec<ChannelView>;
    /// Returns the consumers of this node's queues, in no particular order.
    fn consumers(&self) -> Vec<ConsumerView>;
    /// Returns the name of a connection's protocol, or `None` if the connection has ended.
    fn protocol_of(&self, id: ConnectionId) -> Option<&'static str>;
    /// Closes a connection with reply code 320 and `reason`. Returns false if it is already closed.
    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool;
    /// Returns the container id of a connection, or `None` if it uses another protocol or is gone.
    fn container_id(&self, connection: ConnectionId) -> Option<Arc<str>>;
    /// Asks a connection for its sessions. `None` means that it is gone, or has not answered in
    /// time.
    fn sessions(&self, connection: ConnectionId) -> BoxFuture<'_, Option<Vec<SessionView>>>;
    /// Asks this node's connections for their holders. One that does not answer in time is left
    /// out.
    fn holders(&self, survey: Survey) -> BoxFuture<'_, Vec<HolderView>>;
    /// Requeues the deliveries of a holder on this node, and returns their number. `None` means
    /// that its connection is gone, or has not answered in time.
    fn release_holder(&self, queue: QueueId, holder: HolderId) -> BoxFuture<'_, Option<u64>>;

    // Statistics.

    /// Returns this node's counters and totals.
    fn totals(&self) -> Totals;
    /// Returns the counters of each vhost that has had clients.
    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals>;
    /// Returns the counters of each exchange that was published to on this node, in no particular
    /// order.
    fn exchange_totals(&self) -> Vec<ExchangeTotals>;
    /// Returns the totals of AMQP 0-9-1 and of each other protocol that has had a connection, by
    /// name.
    fn protocol_totals(&self) -> Vec<ProtocolTotals>;
    /// Returns the login counters of AMQP 0-9-1, of HTTP and of each other protocol that has had a
    /// login.
    fn protocol_logins(&self) -> Vec<ProtocolLogins>;
    /// Resets the login counters.
    fn reset_login_counts(&self);
    /// Returns the messages that this node's clients routed to existing queues, per exchange and
    /// queue, in no particular order.
    fn routed(&self) -> Vec<RoutedTotals>;
    /// Returns each channel's counters per exchange and queue, in no particular order.
    fn channel_flows(&self) -> Vec<ChannelFlows>;
    /// Returns the dead-letter counters of the queues that this node leads, by queue type, reason
    /// and strategy, including confirmed dead letters where the strategy waits for confirms. Every
    /// possible combination is listed, even with a count of 0.
    fn deaths(&self) -> Vec<DeathCount>;
    /// Returns the number of messages that this node has permanently dropped, for every cause.
    fn drops(&self) -> Vec<DropTotal>;
    /// Returns the total of one of this node's event counters.
    fn counter(&self, counter: Counter) -> u64;
    /// Returns the latency distribution of a stage, in seconds. Each queue samples one message at a
    /// time.
    fn stage_times(&self, stage: Stage) -> Distribution;
    /// Returns the distribution of the time from a publish to its confirm, in seconds. Each
    /// connection samples one publish at a time.
    fn confirm_times(&self) -> Distribution;
    /// Returns the data that waits for this node's disk and for its peers.
    fn backlogs(&self) -> Backlogs;
    /// Returns the inbox of the timeline.
    fn timeline(&self) -> Arc<Inbox>;

    // The messages that enter through this node.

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

    // Messages.

    /// Publishes a message with a user's permissions, and waits until its queues have accepted it.
    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>>;
    /// Like [`Self::publish`], for several messages of one user and vhost that have extension
    /// sections. The outcome is the worst of theirs.
    fn publish_extended(
        &self,
        messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>>;
    /// Gets messages with a user's permissions.
    fn get_messages(&self, wanted: AdminGet) -> BoxFuture<'_, Streamed>;
    /// Returns messages of a queue that this node leads, without changing the queue.
    fn peek_messages(&self, wanted: AdminPeek) -> BoxFuture<'_, Streamed>;
    /// Enqueues messages directly, bypassing exchanges, and waits until the queue has accepted all
    /// of them.
    fn put_messages<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>>;
    /// Returns up to `n` messages from the backing queue of a delayed message exchange, earliest
    /// due first.
    fn delayed_messages(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView>;
    /// Cancels a message in the backing queue of a delayed message exchange. Returns false if it is
    /// already due or does not exist.
    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool;
    /// Returns a message of a queue that this node leads, unless it is gone or paged out.
    fn message_outline(&self, queue: QueueId, position: Seq) -> Option<MessageOutline>;
    /// Returns the state of a message, or `None` if it has left its queue.
    fn message_state(&self, queue: QueueId, position: Seq) -> Option<MessageState>;
    /// Returns the matching drops that this node remembers, the latest first.
    fn recent_drops(&self, query: &DropQuery) -> Vec<DropGroup>;

    // Scans and jobs, on the queues that this node leads.

    /// Visits ready messages and delayed retries in order until `visit` breaks, which leaves that
    /// message to the next scan. Changes nothing. It reads the disk, so call it on a blocking
    /// thread.
    ///
    /// # Errors
    /// If the queue is not led here, the cursor is stale, or a chunk is unreadable.
    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError>;
    /// Like [`Self::scan`], but visits every stored message, whatever its state.
    ///
    /// # Errors
    /// If the queue is not led here, the cursor is stale, or a chunk is unreadable.
    fn scan_stored(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError>;
    /// Copies a visited payload to a temporary file, if there is room for one. It blocks.
    fn spool(&self, payload: &[u8]) -> Option<Arc<dyn Payload>>;
    /// Copies one message to a queue, and removes the original once the copy is confirmed.
    fn replay(&self, replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>>;
    /// Starts a job that redrives, moves or deletes messages, and returns its id.
    ///
    /// # Errors
    /// If too many jobs are running, or [`JobScope::counted`] is unusable.
    fn start_job(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError>;
    /// Returns the running and recently finished jobs, oldest first.
    fn jobs(&self) -> Vec<RedriveView>;
    /// Returns the part of a job's status that its [`RedriveView`] lacks.
    fn job_details(&self, id: u64) -> Option<JobDetails>;
    /// Cancels a job. Returns false if no job with this id is running.
    fn cancel_job(&self, id: u64) -> bool;

    // Streams.

    /// Asks a connection for its publishers and consumers. `None` means that it is gone, or has not
    /// answered in time.
    fn stream_clients(&self, connection: ConnectionId)
    -> BoxFuture<'static, Option<StreamClients>>;
    /// Asks a stream's leader, on whichever node. After `timeout` it fails as unavailable, although
    /// the call may still have its effect.
    fn ask_stream(
        &self,
        stream: QueueId,
        call: StreamCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>>;
    /// Returns the tracking of a stream without waiting, or `None` unless this node leads it.
    fn stream_tracking(&self, stream: QueueId) -> Option<Tracking>;
    /// Returns the limit on the partitions of a new super stream.
    fn partitions_max(&self) -> usize;
    /// Returns how often this node has sent a response code of the stream protocol.
    fn n_stream_errors(&self, code: u16) -> u64;

    // MQTT.

    /// Returns the exchange through which MQTT messages pass.
    fn mqtt_exchange(&self) -> &str;
    /// Returns this node's copy of a vhost's store. It takes the topology's lock.
    fn mqtt_store(&self, vhost: &str) -> Option<Arc<dyn MqttStore>>;
    /// Returns the subscriptions that the bindings of a session's queue stand for.
    fn mqtt_subscriptions(&self, vhost: &Vhost, queue: &Arc<str>) -> Vec<Subscription>;
    /// Returns whether the broker has yet to make a session's queue a quorum queue.
    fn mqtt_awaits_conversion(&self, queue: &QueueMeta, topology: &Topology) -> bool;
    /// Returns the key for which a publish to a topic needs the topic permission.
    fn mqtt_topic_key(&self, topic: &str) -> Vec<u8>;
    /// Returns the keys for which a subscription to a filter needs the topic permission.
    ///
    /// # Errors
    /// The reason why the filter is invalid.
    fn mqtt_filter_keys(&self, filter: &str) -> Result<Vec<Vec<u8>>, String>;
    /// Polls the tail of a valid filter. Its messages have their topic as the routing key.
    ///
    /// # Errors
    /// The vhost or the node has no room for another tail.
    fn mqtt_tail(
        &self,
        vhost: &str,
        filter: &str,
        from: Option<TailPosition>,
    ) -> Result<TailPage, TooManyTails>;

    // Shovels and federation.

    /// Returns the links that are placed on this node, including stopped ones, sorted by id.
    fn links(&self) -> Vec<LinkView>;
    /// Returns the links that this node knows of, on whichever node they are placed, sorted.
    fn defined_links(&self) -> Vec<LinkId>;
    /// Returns the sums of the counters of this node's links, including removed and moved ones.
    fn link_totals(&self) -> LinkCounts;
    /// Closes a link's connections and starts it again without delay. Returns false if the link is
    /// not placed on this node. A stopped link stays stopped.
    fn restart_link(&self, id: &LinkId) -> bool;
    /// Returns the reason why a valid parameter defines a shovel or upstream that can never run.
    fn link_defect(&self, component: &str, value: &ParameterValue) -> Option<String>;

    // The cluster.

    /// Returns all nodes including this one, sorted by number. Empty on a standalone node.
    fn members(&self) -> Vec<MemberView>;
    /// Returns the feature level that this node has applied, in a cluster or standalone.
    fn feature_level(&self) -> u8;
    /// Returns the number of nodes that the configuration expects to run.
    fn target_size(&self) -> usize;
    /// Returns the names of the running nodes that this node cannot reach.
    fn partitions(&self) -> Vec<Arc<str>>;
    /// Returns the reason why this node is cut off from the majority of its cluster, if it is.
    fn isolation(&self) -> Option<String>;
    /// Returns the reason why clients should use another node, if there is one.
    fn trouble(&self) -> Option<String>;
    /// Returns whether late lease renewals pause this node's deliveries most of the time.
    fn has_late_leases(&self) -> bool;
    /// Returns the timing of the link to the peer with this number, if the link is up.
    fn link_timing(&self, peer: u64) -> Option<LinkTiming>;
    /// Returns how far this machine's wall clock is ahead of the cluster time, in milliseconds. A
    /// standalone node has no cluster time.
    fn clock_skew_ms(&self) -> i64;
    /// Returns the number of cluster events, by event name.
    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)>;
    /// Waits until this node has applied the metadata that was committed before the call. Resolves
    /// to `false` if the Raft leader does not confirm that in time.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
    /// Returns whether this node is in maintenance mode.
    fn is_in_maintenance(&self) -> bool;
    /// Puts this node into maintenance mode. Resolves when its clients are disconnected and every
    /// leader that can move has moved, or after a timeout.
    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>>;
    /// Ends maintenance mode. Resolves when this node accepts clients again.
    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>>;
    /// Sends a request to a peer and waits for the response, with a timeout.
    fn ask_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>>;
    /// Like [`Self::ask_peer`], but the body need not be held whole.
    fn download_from_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<StreamedResponse, PeerRequestError>>;

    // Replicas.

    /// Returns the leader of a queue. A standalone node leads all queues.
    fn leader(&self, queue: QueueId) -> LeaderView;
    /// Returns the replicas of a queue, or `None` if the queue is transient or the node is
    /// standalone.
    fn replicas(&self, queue: QueueId) -> Option<ReplicaSetView>;
    /// Compares the replicas of a queue with its target. `None` if [`Self::replicas`] is.
    fn redundancy(&self, queue: QueueId) -> Option<Redundancy>;
    /// Returns the log of this node's replica of a queue, or `None` if it has none. The cost is
    /// bounded per follower.
    fn replica_log(&self, id: QueueId, now: Timestamp) -> Option<ReplicaLogView>;
    /// Returns whether this node has yet to receive the replicas that were due when it started.
    fn awaits_first_replicas(&self) -> bool;
    /// Changes the replicas of a queue. Resolves when the change is committed.
    fn change_replicas(
        &self,
        change: ReplicaChange,
    ) -> BoxFuture<'_, Result<(), ReplicaChangeError>>;
    /// Rebalances queue leaders across the nodes, and returns the number that moved.
    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>>;
}

/// This node's copy of a vhost's sessions, wills and retained messages. No method locks it long.
pub trait MqttStore: Send + Sync {
    /// Returns whether this node has read the store since it started.
    fn is_loaded(&self) -> bool;
    /// Waits until the copy is current and its changes are durable, or with `false` until the store
    /// is deleted.
    fn synchronise(&self) -> BoxFuture<'_, bool>;
    /// Returns the totals, at a constant cost.
    fn totals(&self) -> StoreTotals;
    /// Returns all sessions.
    fn sessions(&self) -> Vec<StoredSession>;
    /// Returns one session.
    fn session(&self, client_id: &str) -> Option<StoredSession>;
    /// Returns the will of a client.
    fn will(&self, client_id: &str) -> Option<StoredWill>;
    /// Returns the retained message of a topic.
    fn retained(&self, topic: &str) -> Option<KeptMessage>;
    /// Visits the retained topics from `from` on that match a filter, in byte order.
    fn visit_retained(
        &self,
        filter: &str,
        from: &str,
        visit: &mut dyn FnMut(&Arc<str>) -> ControlFlow<()>,
    );
    /// Deletes retained messages, and returns how many existed.
    fn delete_retained(&self, topics: &[Arc<str>]) -> u64;
    /// Ends a session and closes its connection, on any node. Its durable queue stays.
    fn end_session(&self, client_id: &str);
}
