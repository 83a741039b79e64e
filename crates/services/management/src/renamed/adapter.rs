//! [`Adapter`]: the [`Admin`] of a broker that implements the released traits. It reports as empty
//! or unsupported the state that those traits cannot express.

use crate::admin::{Admin, Feature, MqttStore};
use axum::body::Bytes;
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
use leveret_model::view::session_store::Subscription;
use leveret_model::view::sessions::SessionView;
use leveret_model::view::streams::StreamClients;
use leveret_model::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use leveret_model::view::{
    AdminError, AdminGet, AdminPeek, AdminPublish, AdminPublishOutcome, Alarm, Backlogs, BoxFuture,
    CertificateView, ChannelFlows, ChannelView, Cluster, ConnectionView, ConsumerView,
    DelayedMessageView, DeleteConditions, Distribution, Drained, DropGroup, DropQuery,
    ExchangeTotals, JobDetails, JobScope, LeaderView, LinkCounts, LinkId, LinkTiming, LinkView,
    ListenerView, MemberView, MessageState, NodeView, PeerAlarm, PeerRequest, PeerRequestError,
    PeerResponse, Proposer, ProtocolLogins, ProtocolTotals, PutMessage, QueueFlow, QueueMetrics,
    RaftView, Redrive, RedriveView, Redundancy, Registry, Replay, Replayed, ReplicaChange,
    ReplicaChangeError, ReplicaLogView, ReplicaSetView, Resources, RoutedTotals, Scan, Scanned,
    StoreView, Totals, VhostTotals, Visitor, Workbench, WorkbenchError,
};
use leveret_model::{
    BrokerError, ChannelKey, ConnectionId, DeathCount, ParameterValue, QueueId, QueueKind,
    QueueMeta, QueueResidence, Seq, Stage, Timestamp, Topology, TopologyCommand,
};
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Adapter {
    pub(super) registry: Arc<dyn Registry>,
    pub(super) node: Arc<dyn NodeView>,
    pub(super) propose: Arc<dyn Proposer>,
    pub(super) cluster: Arc<dyn Cluster>,
}

impl Adapter {
    fn workbench(&self) -> Result<Arc<dyn Workbench>, WorkbenchError> {
        let reason = "this broker cannot browse or select messages";
        self.propose.workbench().ok_or_else(|| WorkbenchError::Refused(reason.to_owned()))
    }
}

impl Admin for Adapter {
    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Traffic => self.registry.traffic().is_some(),
            Feature::Workbench => self.propose.workbench().is_some(),
            Feature::Mqtt
            | Feature::MqttTail
            | Feature::QueueChanges
            | Feature::Search
            | Feature::Streams => false,
        }
    }

    // The process.

    fn node_name(&self) -> &str {
        self.node.name()
    }

    fn cluster_name(&self) -> String {
        self.node.cluster_name()
    }

    fn cluster_id(&self) -> String {
        self.node.cluster_id()
    }

    fn product_version(&self) -> &str {
        self.node.product_version()
    }

    fn commit(&self) -> Option<&str> {
        None
    }

    fn uptime_ms(&self) -> u64 {
        self.node.uptime_ms()
    }

    fn listeners(&self) -> Vec<ListenerView> {
        self.node.listeners()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.node.alarms()
    }

    fn peer_alarms(&self) -> Vec<PeerAlarm> {
        self.node.peer_alarms()
    }

    fn resources(&self) -> Resources {
        self.node.resources()
    }

    fn connection_max(&self) -> Option<u64> {
        self.node.connection_max()
    }

    fn data_dir(&self) -> String {
        self.node.data_dir()
    }

    fn unread_data(&self) -> Vec<String> {
        Vec::new()
    }

    fn configuration(&self) -> String {
        self.node.configuration()
    }

    fn default_queue_type(&self) -> Option<QueueKind> {
        self.node.default_queue_type()
    }

    fn certificates(&self) -> Vec<CertificateView> {
        self.node.certificates()
    }

    fn raft(&self) -> Option<RaftView> {
        self.node.agreement()
    }

    fn store_stats(&self) -> Option<StoreView> {
        self.node.store()
    }

    fn now(&self) -> Timestamp {
        self.propose.now()
    }

    fn message_bytes_max(&self) -> usize {
        self.propose.message_bytes_max()
    }

    fn memory_budget(&self) -> Option<MemoryBudgetStats> {
        None
    }

    fn memory_waiters(&self) -> Vec<ConnectionId> {
        Vec::new()
    }

    // The topology.

    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        self.registry.with_topology(f);
    }

    fn propose(&self, command: TopologyCommand) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        match command.into_legacy() {
            Ok(command) => self.propose.propose(command),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        self.propose.delete_queue(vhost, name, only, user)
    }

    // Queues.

    fn queue_metrics(&self, id: QueueId) -> Option<QueueMetrics> {
        self.registry.queue_figures(id)
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        self.registry.queue_residence(id)
    }

    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        self.registry.queue_flow(id)
    }

    fn n_deferred(&self, id: QueueId) -> u64 {
        self.registry.n_deferred(id)
    }

    fn unused_since(&self, id: QueueId) -> Option<Timestamp> {
        self.registry.unused_since(id)
    }

    fn queue_troubles(&self, _queue: QueueId) -> Option<Troubles> {
        None
    }

    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        self.propose.purge_queue(vhost, name)
    }

    fn change_impact(&self, _after: &QueueMeta) -> Option<ChangeImpact> {
        unsupported(Feature::QueueChanges)
    }

    fn persist_queue(&self, _queue: QueueId) -> BoxFuture<'_, Result<(), BrokerError>> {
        unsupported(Feature::QueueChanges)
    }

    fn former_clients(&self, _queue: QueueId) -> Vec<FormerClient> {
        Vec::new()
    }

    fn note_former_client(&self, _queue: QueueId, _client: FormerClient) {}

    // Clients.

    fn authenticate(&self, login: &LoginRequest<'_>) -> BoxFuture<'static, LoginResult> {
        self.propose.authenticate(login)
    }

    fn connections(&self) -> Vec<ConnectionView> {
        self.registry.connections()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.registry.channels()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.registry.consumers()
    }

    fn protocol_of(&self, id: ConnectionId) -> Option<&'static str> {
        self.registry.protocol_of(id)
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.propose.close_connection(id, reason)
    }

    fn container_id(&self, _connection: ConnectionId) -> Option<Arc<str>> {
        None
    }

    fn sessions(&self, _connection: ConnectionId) -> BoxFuture<'_, Option<Vec<SessionView>>> {
        Box::pin(ready(None))
    }

    fn holders(&self, _survey: Survey) -> BoxFuture<'_, Vec<HolderView>> {
        Box::pin(ready(Vec::new()))
    }

    fn release_holder(&self, _queue: QueueId, _holder: HolderId) -> BoxFuture<'_, Option<u64>> {
        Box::pin(ready(None))
    }

    // Statistics.

    fn totals(&self) -> Totals {
        self.registry.totals()
    }

    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        self.registry.vhost_totals()
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        self.registry.exchange_totals()
    }

    fn protocol_totals(&self) -> Vec<ProtocolTotals> {
        self.registry.protocol_totals()
    }

    fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        self.registry.protocol_logins()
    }

    fn reset_login_counts(&self) {
        self.propose.forget_login_counts();
    }

    fn routed(&self) -> Vec<RoutedTotals> {
        self.registry.routed()
    }

    fn channel_flows(&self) -> Vec<ChannelFlows> {
        self.registry.flows()
    }

    fn deaths(&self) -> Vec<DeathCount> {
        self.registry.deaths()
    }

    fn drops(&self) -> Vec<DropTotal> {
        self.registry.drops()
    }

    fn counter(&self, counter: Counter) -> u64 {
        if counter == Counter::VisibilityTimeouts { self.registry.visibility_timeouts() } else { 0 }
    }

    fn stage_times(&self, stage: Stage) -> Distribution {
        self.registry.times(stage)
    }

    fn confirm_times(&self) -> Distribution {
        self.registry.confirm_times()
    }

    fn backlogs(&self) -> Backlogs {
        self.registry.backlogs()
    }

    fn timeline(&self) -> Arc<Inbox> {
        self.registry.timeline()
    }

    // The messages that enter through this node.

    fn publishers(&self, target: &Target, now: Timestamp) -> Vec<PublisherView> {
        self.registry.traffic().map(|it| it.publishers(target, now)).unwrap_or_default()
    }

    fn routes(&self, target: &Target, now: Timestamp) -> Vec<RouteView> {
        self.registry.traffic().map(|it| it.routes(target, now)).unwrap_or_default()
    }

    fn flows_of(&self, target: &Target, now: Timestamp) -> Vec<FlowView> {
        self.registry.traffic().map(|it| it.flows_of(target, now)).unwrap_or_default()
    }

    fn flows_on(&self, channel: ChannelKey, now: Timestamp) -> Vec<FlowView> {
        self.registry.traffic().map(|it| it.flows_on(channel, now)).unwrap_or_default()
    }

    fn tail(
        &self,
        target: &Target,
        from: Option<TailPosition>,
        now: Timestamp,
    ) -> Result<TailPage, TooManyTails> {
        let Some(traffic) = self.registry.traffic() else { unsupported(Feature::Traffic) };
        traffic.tail(target, from, now)
    }

    // Messages.

    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        self.propose.publish(message)
    }

    fn publish_extended(
        &self,
        _messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        let text = "this broker cannot store extension sections".to_owned();
        Box::pin(ready(Err(AdminError { code: 406, text })))
    }

    fn get_messages(&self, wanted: AdminGet) -> BoxFuture<'_, Streamed> {
        let whole = self.propose.get(wanted);
        Box::pin(async move { whole.await.map(|all| all.into_iter().map(Into::into).collect()) })
    }

    fn peek_messages(&self, wanted: AdminPeek) -> BoxFuture<'_, Streamed> {
        let whole = self.propose.peek(wanted);
        Box::pin(async move { whole.await.map(|all| all.into_iter().map(Into::into).collect()) })
    }

    fn put_messages<'a>(
        &'a self,
        vhost: &'a str,
        queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        if messages.iter().all(|(_, sections)| sections.view().is_empty()) {
            return self.propose.put(
                vhost,
                queue,
                messages.into_iter().map(|(it, _)| it).collect(),
            );
        }
        let text = "this broker cannot store extension sections".to_owned();
        Box::pin(ready(Err(AdminError { code: 406, text })))
    }

    fn delayed_messages(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView> {
        self.registry.delayed(id, n)
    }

    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool {
        self.propose.cancel_delayed(queue, id)
    }

    fn message_outline(&self, _queue: QueueId, _position: Seq) -> Option<MessageOutline> {
        None
    }

    fn message_state(&self, _queue: QueueId, _position: Seq) -> Option<MessageState> {
        unsupported(Feature::Search)
    }

    fn recent_drops(&self, _query: &DropQuery) -> Vec<DropGroup> {
        unsupported(Feature::Search)
    }

    // Scans and jobs, on the queues that this node leads.

    fn scan(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.workbench()?.scan(scan, visit)
    }

    fn scan_stored(&self, _scan: &Scan, _visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        unsupported(Feature::Search)
    }

    fn spool(&self, _payload: &[u8]) -> Option<Arc<dyn Payload>> {
        None
    }

    fn replay(&self, replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>> {
        Box::pin(async move { self.workbench()?.replay(replay).await })
    }

    fn start_job(&self, request: Redrive, scope: JobScope) -> Result<u64, WorkbenchError> {
        if let Some(workbench) = self.propose.workbench() {
            return workbench.start(request, scope);
        }
        let reason = "too many redrives are running; wait for one to finish or cancel one";
        self.propose.redrive(request).ok_or_else(|| WorkbenchError::Refused(reason.to_owned()))
    }

    fn jobs(&self) -> Vec<RedriveView> {
        self.propose.redrives()
    }

    fn job_details(&self, id: u64) -> Option<JobDetails> {
        self.propose.workbench()?.details(id)
    }

    fn cancel_job(&self, id: u64) -> bool {
        self.propose.cancel_redrive(id)
    }

    // Streams.

    fn stream_clients(
        &self,
        _connection: ConnectionId,
    ) -> BoxFuture<'static, Option<StreamClients>> {
        unsupported(Feature::Streams)
    }

    fn ask_stream(
        &self,
        _stream: QueueId,
        _call: StreamCall,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>> {
        unsupported(Feature::Streams)
    }

    fn stream_tracking(&self, _stream: QueueId) -> Option<Tracking> {
        None
    }

    fn partitions_max(&self) -> usize {
        unsupported(Feature::Streams)
    }

    fn n_stream_errors(&self, _code: u16) -> u64 {
        0
    }

    // MQTT.

    fn mqtt_exchange(&self) -> &str {
        unsupported(Feature::Mqtt)
    }

    fn mqtt_store(&self, _vhost: &str) -> Option<Arc<dyn MqttStore>> {
        unsupported(Feature::Mqtt)
    }

    fn mqtt_subscriptions(&self, _vhost: &Vhost, _queue: &Arc<str>) -> Vec<Subscription> {
        unsupported(Feature::Mqtt)
    }

    fn mqtt_awaits_conversion(&self, _queue: &QueueMeta, _topology: &Topology) -> bool {
        false
    }

    fn mqtt_topic_key(&self, _topic: &str) -> Vec<u8> {
        unsupported(Feature::Mqtt)
    }

    fn mqtt_filter_keys(&self, _filter: &str) -> Result<Vec<Vec<u8>>, String> {
        unsupported(Feature::Mqtt)
    }

    fn mqtt_tail(
        &self,
        _vhost: &str,
        _filter: &str,
        _from: Option<TailPosition>,
    ) -> Result<TailPage, TooManyTails> {
        unsupported(Feature::MqttTail)
    }

    // Shovels and federation.

    fn links(&self) -> Vec<LinkView> {
        self.propose.links().map(|links| links.list()).unwrap_or_default()
    }

    fn defined_links(&self) -> Vec<LinkId> {
        self.propose.links().map(|links| links.defined()).unwrap_or_default()
    }

    fn link_totals(&self) -> LinkCounts {
        self.propose.links().map(|links| links.totals()).unwrap_or_default()
    }

    fn restart_link(&self, id: &LinkId) -> bool {
        self.propose.links().is_some_and(|links| links.restart(id))
    }

    fn link_defect(&self, component: &str, value: &ParameterValue) -> Option<String> {
        self.propose.link_defect(component, value)
    }

    // The cluster.

    fn members(&self) -> Vec<MemberView> {
        self.cluster.members()
    }

    fn feature_level(&self) -> u8 {
        self.cluster.feature_level()
    }

    fn target_size(&self) -> usize {
        self.cluster.target_size()
    }

    fn partitions(&self) -> Vec<Arc<str>> {
        self.cluster.partitions()
    }

    fn isolation(&self) -> Option<String> {
        self.cluster.isolation()
    }

    fn trouble(&self) -> Option<String> {
        self.cluster.trouble()
    }

    fn has_late_leases(&self) -> bool {
        false
    }

    fn link_timing(&self, _peer: u64) -> Option<LinkTiming> {
        None
    }

    fn clock_skew_ms(&self) -> i64 {
        0
    }

    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        self.cluster.notices()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn is_in_maintenance(&self) -> bool {
        self.cluster.is_in_maintenance()
    }

    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        self.cluster.drain()
    }

    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        self.cluster.revive()
    }

    fn ask_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        self.cluster.ask(node, question)
    }

    fn download_from_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<StreamedResponse, PeerRequestError>> {
        Box::pin(async move {
            let PeerResponse { status, body } = self.cluster.ask(node, question).await?;
            Ok(StreamedResponse { status, body: Box::new(Some(Bytes::from(body))) })
        })
    }

    // Replicas.

    fn leader(&self, queue: QueueId) -> LeaderView {
        self.cluster.leader(queue)
    }

    fn replicas(&self, queue: QueueId) -> Option<ReplicaSetView> {
        self.cluster.copies(queue)
    }

    fn redundancy(&self, _queue: QueueId) -> Option<Redundancy> {
        None
    }

    fn replica_log(&self, id: QueueId, now: Timestamp) -> Option<ReplicaLogView> {
        self.registry.replica_log(id, now)
    }

    fn awaits_first_replicas(&self) -> bool {
        false
    }

    fn change_replicas(
        &self,
        change: ReplicaChange,
    ) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        self.cluster.change(change)
    }

    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        self.cluster.rebalance()
    }
}

/// Stands for a method that handlers call only if the broker supports `feature`.
fn unsupported(feature: Feature) -> ! {
    unreachable!("the handler did not check for {feature:?}")
}
