//! [`ServerAdmin`]: the [`Admin`] of a running broker. Each method goes to the owner of the state.

use super::internal_client::payload::to_file;
use super::mqtt_view::NodeMqtt;
use super::process_view::ProcessView;
use super::proposals::{Proposals, after_takeover};
use super::waits::{self, ANSWER_TIMEOUT};
use super::workbench::NodeWorkbench;
use super::{budget_view, internal_client};
use crate::clock::Clock;
use crate::cluster::ClusterView;
use crate::config::vhost_defaults::VhostDefaults;
use crate::random::random;
use leveret_api::MemoryBudgetStats;
use leveret_config::Config;
use leveret_engine::auth::{LoginRequest, LoginResult};
use leveret_engine::command::Outcome;
use leveret_engine::counter::Counter;
use leveret_engine::drops::DropTotal;
use leveret_engine::queue::lookup::LookupError;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall, Tracking};
use leveret_engine::record::sections::SectionsBuf;
use leveret_engine::timeline::Inbox;
use leveret_engine::topology::Vhost;
use leveret_engine::view::changes::{ChangeImpact, FormerClient};
use leveret_engine::view::holders::{HolderId, HolderView, MessageOutline, Survey, Troubles};
use leveret_engine::view::payload::{Payload, Streamed, StreamedResponse};
use leveret_engine::view::session_store::Subscription;
use leveret_engine::view::sessions::SessionView;
use leveret_engine::view::streams::StreamClients;
use leveret_engine::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use leveret_engine::view::{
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
use leveret_engine::{
    BrokerError, ChannelKey, ConnectionId, DeathCount, ParameterValue, QueueId, QueueKind,
    QueueMeta, QueueResidence, Seq, Stage, Timestamp, Topology, TopologyCommand,
};
use leveret_links::supervisor::Supervisor;
use leveret_management::admin::{Admin, Feature, MqttStore};
use leveret_node::Node;
use leveret_protocol_mqtt::{Hub, inspect};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The parts of the server that operators reach.
pub(crate) struct ServerAdmin {
    node: Arc<Node>,
    clock: Arc<Clock>,
    process: Arc<ProcessView>,
    cluster: ClusterView,
    links: Arc<Supervisor>,
    mqtt: NodeMqtt,
    proposals: Proposals,
    workbench: NodeWorkbench,
    message_bytes_max: usize,
    partitions_max: usize,
}

impl ServerAdmin {
    pub(crate) fn new(
        process: Arc<ProcessView>,
        cluster: ClusterView,
        links: Arc<Supervisor>,
        hub: Arc<OnceLock<Arc<Hub>>>,
        config: &Config,
    ) -> Self {
        let ClusterView { node, clock, .. } = &cluster;
        let store = Arc::downgrade(process.message_store());
        let frame_max = config.amqp.frame_max;
        Self {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            mqtt: NodeMqtt {
                node: Arc::clone(node),
                clock: Arc::clone(clock),
                hub,
                exchange: Arc::clone(&config.mqtt.exchange),
            },
            proposals: Proposals {
                node: Arc::clone(node),
                clock: Arc::clone(clock),
                vhost_defaults: VhostDefaults::new(config, random),
            },
            workbench: NodeWorkbench::new(Arc::clone(node), Arc::clone(clock), store, frame_max),
            process,
            cluster,
            links,
            message_bytes_max: config.amqp.max_message_size.0 as usize,
            partitions_max: config.stream.max_super_stream_partitions as usize,
        }
    }
}

impl Admin for ServerAdmin {
    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::Mqtt || self.mqtt.hub.get().is_some()
    }

    // The process.

    fn node_name(&self) -> &str {
        self.process.name()
    }

    fn cluster_name(&self) -> String {
        self.node.cluster_name()
    }

    fn cluster_id(&self) -> String {
        self.process.cluster_id()
    }

    fn product_version(&self) -> &str {
        &self.process.info().product_version
    }

    fn commit(&self) -> Option<&str> {
        crate::version::commit()
    }

    fn uptime_ms(&self) -> u64 {
        self.process.uptime_ms()
    }

    fn listeners(&self) -> Vec<ListenerView> {
        self.process.listeners()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.process.alarms()
    }

    fn peer_alarms(&self) -> Vec<PeerAlarm> {
        self.node.peer_alarms()
    }

    fn resources(&self) -> Resources {
        self.process.resources()
    }

    fn connection_max(&self) -> Option<u64> {
        self.process.info().connection_max
    }

    fn data_dir(&self) -> String {
        self.process.info().data_dir.display().to_string()
    }

    fn unread_data(&self) -> Vec<String> {
        self.process.info().unread_data.iter().map(|path| path.display().to_string()).collect()
    }

    fn configuration(&self) -> String {
        self.process.configuration()
    }

    fn default_queue_type(&self) -> Option<QueueKind> {
        self.process.info().default_queue_type
    }

    fn certificates(&self) -> Vec<CertificateView> {
        self.process.certificates()
    }

    fn raft(&self) -> Option<RaftView> {
        self.process.raft()
    }

    fn store_stats(&self) -> Option<StoreView> {
        self.process.store_stats()
    }

    fn now(&self) -> Timestamp {
        self.clock.now()
    }

    fn message_bytes_max(&self) -> usize {
        self.message_bytes_max.min(self.node.memory().limits().overdraft)
    }

    fn memory_budget(&self) -> Option<MemoryBudgetStats> {
        Some(budget_view::stats(&self.node))
    }

    fn memory_waiters(&self) -> Vec<ConnectionId> {
        self.node.memory().waiting_connections()
    }

    // The topology.

    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        self.node.with_topology(f);
    }

    fn propose(&self, command: TopologyCommand) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        Box::pin(self.proposals.change(command))
    }

    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        Box::pin(self.proposals.delete(vhost, name, only, user))
    }

    // Queues.

    fn queue_metrics(&self, id: QueueId) -> Option<QueueMetrics> {
        self.node.views().queue_metrics(id)
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        self.node.views().queue_residence(id)
    }

    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        self.node.views().queue_flow(id)
    }

    fn n_deferred(&self, id: QueueId) -> u64 {
        self.node.views().n_deferred(id)
    }

    fn unused_since(&self, id: QueueId) -> Option<Timestamp> {
        self.node.views().unused_since(id)
    }

    fn queue_troubles(&self, queue: QueueId) -> Option<Troubles> {
        self.node.browser().holders().troubles(queue, self.clock.now())
    }

    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        Box::pin(after_takeover(move || self.node.purge_queue(vhost, name, self.clock.now())))
    }

    fn change_impact(&self, after: &QueueMeta) -> Option<ChangeImpact> {
        self.node.browser().changes().impact(after, self.clock.now())
    }

    fn persist_queue(&self, queue: QueueId) -> BoxFuture<'_, Result<(), BrokerError>> {
        Box::pin(waits::persist(&self.node, queue))
    }

    fn former_clients(&self, queue: QueueId) -> Vec<FormerClient> {
        self.node.browser().changes().former_clients(queue)
    }

    fn note_former_client(&self, queue: QueueId, client: FormerClient) {
        self.node.browser().changes().note_former_client(queue, client);
    }

    // Clients.

    fn authenticate(&self, login: &LoginRequest<'_>) -> BoxFuture<'static, LoginResult> {
        self.node.authenticator().authenticate(login, self.clock.now())
    }

    fn connections(&self) -> Vec<ConnectionView> {
        self.node.views().connections()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.node.views().channels()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.node.views().consumers()
    }

    fn protocol_of(&self, id: ConnectionId) -> Option<&'static str> {
        self.node.views().protocol_of(id)
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.node.close_connection(id, reason)
    }

    fn container_id(&self, connection: ConnectionId) -> Option<Arc<str>> {
        self.node.browser().sessions().container_id(connection)
    }

    fn sessions(&self, connection: ConnectionId) -> BoxFuture<'_, Option<Vec<SessionView>>> {
        let (answer, answered) = waits::answer(ANSWER_TIMEOUT);
        self.node.browser().sessions().ask(connection, answer);
        answered
    }

    fn holders(&self, survey: Survey) -> BoxFuture<'_, Vec<HolderView>> {
        Box::pin(waits::survey(&self.node, survey))
    }

    fn release_holder(&self, queue: QueueId, holder: HolderId) -> BoxFuture<'_, Option<u64>> {
        let (answer, answered) = waits::answer(ANSWER_TIMEOUT);
        self.node.browser().holders().release(queue, holder, answer);
        answered
    }

    // Statistics.

    fn totals(&self) -> Totals {
        self.node.views().totals()
    }

    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        self.node.views().vhost_totals()
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        self.node.views().exchange_totals()
    }

    fn protocol_totals(&self) -> Vec<ProtocolTotals> {
        self.node.views().protocol_totals()
    }

    fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        self.node.views().protocol_logins()
    }

    fn reset_login_counts(&self) {
        self.node.reset_login_counts();
    }

    fn routed(&self) -> Vec<RoutedTotals> {
        self.node.views().routed()
    }

    fn channel_flows(&self) -> Vec<ChannelFlows> {
        self.node.views().channel_flows()
    }

    fn deaths(&self) -> Vec<DeathCount> {
        self.node.views().deaths()
    }

    fn drops(&self) -> Vec<DropTotal> {
        self.node.views().drops()
    }

    fn counter(&self, counter: Counter) -> u64 {
        self.node.views().counter(counter)
    }

    fn stage_times(&self, stage: Stage) -> Distribution {
        self.node.views().stage_times(stage)
    }

    fn confirm_times(&self) -> Distribution {
        self.node.views().confirm_times()
    }

    fn backlogs(&self) -> Backlogs {
        self.node.views().backlogs()
    }

    fn timeline(&self) -> Arc<Inbox> {
        self.node.views().timeline()
    }

    // The messages that enter through this node.

    fn publishers(&self, target: &Target, now: Timestamp) -> Vec<PublisherView> {
        self.node.views().traffic().publishers(target, now)
    }

    fn routes(&self, target: &Target, now: Timestamp) -> Vec<RouteView> {
        self.node.views().traffic().routes(target, now)
    }

    fn flows_of(&self, target: &Target, now: Timestamp) -> Vec<FlowView> {
        self.node.views().traffic().flows_of(target, now)
    }

    fn flows_on(&self, channel: ChannelKey, now: Timestamp) -> Vec<FlowView> {
        self.node.views().traffic().flows_on(channel, now)
    }

    fn tail(
        &self,
        target: &Target,
        from: Option<TailPosition>,
        now: Timestamp,
    ) -> Result<TailPage, TooManyTails> {
        self.node.views().traffic().tail(target, None, from, now)
    }

    // Messages.

    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        Box::pin(internal_client::publish(&self.node, &self.clock, message))
    }

    fn publish_extended(
        &self,
        messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        Box::pin(internal_client::publish_extended(&self.node, &self.clock, messages))
    }

    fn get_messages(&self, wanted: AdminGet) -> BoxFuture<'_, Streamed> {
        Box::pin(internal_client::get(&self.node, &self.clock, wanted))
    }

    fn peek_messages(&self, wanted: AdminPeek) -> BoxFuture<'_, Streamed> {
        Box::pin(internal_client::peek(&self.node, &self.clock, wanted))
    }

    fn put_messages<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(internal_client::put(&self.node, &self.clock, vhost, queue, messages))
    }

    fn delayed_messages(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView> {
        self.node.views().delayed_messages(id, n)
    }

    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool {
        self.node.cancel_delayed(queue, id, self.clock.now())
    }

    fn message_outline(&self, queue: QueueId, position: Seq) -> Option<MessageOutline> {
        self.node.browser().holders().message(queue, position)
    }

    fn message_state(&self, queue: QueueId, position: Seq) -> Option<MessageState> {
        self.node.browser().state_of(queue, position)
    }

    fn recent_drops(&self, query: &DropQuery) -> Vec<DropGroup> {
        self.node.browser().recent_drops(query)
    }

    // Scans and jobs, on the queues that this node leads.

    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.workbench.scan(scan, visit)
    }

    fn scan_stored(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.workbench.scan_stored(scan, visit)
    }

    fn spool(&self, payload: &[u8]) -> Option<Arc<dyn Payload>> {
        to_file(payload, self.node.resources().spool_directory()?)
    }

    fn replay(&self, replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>> {
        Box::pin(self.workbench.replay(replay))
    }

    fn start_job(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError> {
        self.workbench.start(request, scope)
    }

    fn jobs(&self) -> Vec<RedriveView> {
        self.workbench.views()
    }

    fn job_details(&self, id: u64) -> Option<JobDetails> {
        self.workbench.details(id)
    }

    fn cancel_job(&self, id: u64) -> bool {
        self.workbench.cancel(id)
    }

    // Streams.

    fn stream_clients(
        &self,
        connection: ConnectionId,
    ) -> BoxFuture<'static, Option<StreamClients>> {
        let (answer, answered) = waits::answer(ANSWER_TIMEOUT);
        self.node.streams().clients(connection, answer);
        answered
    }

    fn ask_stream(
        &self,
        stream: QueueId,
        call: StreamCall,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>> {
        let (answer, answered) = waits::answer(timeout);
        self.node.streams().ask(stream, call, self.clock.now(), answer);
        Box::pin(async { answered.await.unwrap_or(Err(LookupError::Unavailable)) })
    }

    fn stream_tracking(&self, stream: QueueId) -> Option<Tracking> {
        self.node.streams().tracking(stream, self.clock.now())
    }

    fn partitions_max(&self) -> usize {
        self.partitions_max
    }

    fn n_stream_errors(&self, code: u16) -> u64 {
        self.node.streams().errors().get(code)
    }

    // MQTT.

    fn mqtt_exchange(&self) -> &str {
        &self.mqtt.exchange
    }

    fn mqtt_store(&self, vhost: &str) -> Option<Arc<dyn MqttStore>> {
        self.mqtt.store(vhost)
    }

    fn mqtt_subscriptions(&self, vhost: &Vhost, queue: &Arc<str>) -> Vec<Subscription> {
        inspect::subscriptions(vhost, &self.mqtt.exchange, queue)
    }

    fn mqtt_awaits_conversion(&self, queue: &QueueMeta, topology: &Topology) -> bool {
        self.mqtt.hub.get().is_some_and(|hub| hub.awaits_conversion(queue, topology))
    }

    fn mqtt_topic_key(&self, topic: &str) -> Vec<u8> {
        inspect::topic_key(topic)
    }

    fn mqtt_filter_keys(&self, filter: &str) -> Result<Vec<Vec<u8>>, String> {
        inspect::filter_keys(filter)
    }

    fn mqtt_tail(
        &self,
        vhost: &str,
        filter: &str,
        from: Option<TailPosition>,
    ) -> Result<TailPage, TooManyTails> {
        self.mqtt.tail(vhost, filter, from)
    }

    // Shovels and federation.

    fn links(&self) -> Vec<LinkView> {
        self.links.list()
    }

    fn defined_links(&self) -> Vec<LinkId> {
        self.links.defined()
    }

    fn link_totals(&self) -> LinkCounts {
        self.links.totals()
    }

    fn restart_link(&self, id: &LinkId) -> bool {
        self.links.restart(id)
    }

    fn link_defect(&self, component: &str, value: &ParameterValue) -> Option<String> {
        leveret_links::defect(component, value).map(|error| error.to_string())
    }

    // The cluster.

    fn members(&self) -> Vec<MemberView> {
        self.cluster.members()
    }

    fn feature_level(&self) -> u8 {
        self.node.feature_level().0
    }

    fn target_size(&self) -> usize {
        self.cluster.target_size
    }

    fn partitions(&self) -> Vec<Arc<str>> {
        self.node.health().partitioned_peers()
    }

    fn isolation(&self) -> Option<String> {
        self.cluster.isolation()
    }

    fn trouble(&self) -> Option<String> {
        self.cluster.trouble()
    }

    fn has_late_leases(&self) -> bool {
        self.node.health().has_late_leases()
    }

    fn link_timing(&self, peer: u64) -> Option<LinkTiming> {
        self.cluster.link_timing(peer)
    }

    fn clock_skew_ms(&self) -> i64 {
        self.clock.wall_offset().ms()
    }

    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        self.cluster.cluster_event_counts()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        self.cluster.catch_up()
    }

    fn is_in_maintenance(&self) -> bool {
        self.cluster.maintenance.is_on()
    }

    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        Box::pin(self.cluster.maintenance.drain())
    }

    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(self.cluster.maintenance.revive())
    }

    fn ask_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(self.cluster.ask_peer(node, question))
    }

    fn download_from_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<StreamedResponse, PeerRequestError>> {
        Box::pin(self.cluster.download_from_peer(node, question))
    }

    // Replicas.

    fn leader(&self, queue: QueueId) -> LeaderView {
        self.cluster.leader(queue)
    }

    fn replicas(&self, queue: QueueId) -> Option<ReplicaSetView> {
        self.node.with_metadata(|metadata| metadata.replica_set(queue))
    }

    fn redundancy(&self, queue: QueueId) -> Option<Redundancy> {
        self.node.with_metadata(|metadata| metadata.redundancy(queue))
    }

    fn replica_log(&self, id: QueueId, now: Timestamp) -> Option<ReplicaLogView> {
        self.node.views().replica_log(id, now)
    }

    fn awaits_first_replicas(&self) -> bool {
        self.cluster.awaits_first_replicas()
    }

    fn change_replicas(
        &self,
        change: ReplicaChange,
    ) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(self.cluster.change_replicas(change))
    }

    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        Box::pin(self.cluster.rebalance())
    }
}
