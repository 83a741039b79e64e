//! The [`Admin`] of a [`Fake`].

use super::Fake;
use crate::admin::{Admin, Feature, MqttStore};
use axum::body::Bytes;
use leveret_api::MemoryBudgetStats;
use leveret_model::auth::{LoginRequest, LoginResult};
use leveret_model::command::Outcome;
use leveret_model::counter::Counter;
use leveret_model::drops::{DropCause, DropTotal};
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
    AMQP_0_9_1, AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome,
    Alarm, Backlogs, BoxFuture, CertificateView, ChannelFlows, ChannelView, ConnectionView,
    ConsumerView, DelayedMessageView, DeleteConditions, Distribution, Drained, DropGroup,
    DropQuery, ExchangeTotals, FollowerState, FollowerView, JobDetails, JobScope, Lag, LeaderView,
    LinkCounts, LinkId, LinkTiming, LinkView, ListenerView, MemberView, MessageState, MessageStats,
    PeerAlarm, PeerRequest, PeerRequestError, PeerResponse, ProtocolLogins, ProtocolTotals,
    PutMessage, QueueFlow, QueueMetrics, RaftView, Redrive, RedriveState, RedriveView, Redundancy,
    Replay, Replayed, ReplicaChange, ReplicaChangeError, ReplicaLogView, ReplicaSetView, Resources,
    RoutedTotals, Scan, Scanned, StoreView, Totals, VhostTotals, Visitor, WorkbenchError,
};
use leveret_model::{
    BrokerError, ChannelKey, Command, ConnectionId, DeathCount, DeathReason, ParameterValue,
    QueueId, QueueKind, QueueMeta, QueueResidence, Seq, Stage, Timestamp, Topology,
    TopologyCommand,
};
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

impl Admin for Fake {
    fn supports(&self, feature: Feature) -> bool {
        feature == Feature::Streams
    }

    // The process.

    fn node_name(&self) -> &str {
        "rabbit@test"
    }

    fn cluster_name(&self) -> String {
        let topology = self.topology.lock().unwrap();
        let given = topology.global_parameter("cluster_name").and_then(|value| value.as_str());
        given.unwrap_or("rabbit@test").to_owned()
    }

    fn cluster_id(&self) -> String {
        self.cluster_name()
    }

    fn product_version(&self) -> &str {
        "4.3.6"
    }

    fn commit(&self) -> Option<&str> {
        None
    }

    fn uptime_ms(&self) -> u64 {
        61_000
    }

    fn listeners(&self) -> Vec<ListenerView> {
        vec![ListenerView { protocol: "amqp".into(), ip: "0.0.0.0".into(), port: 5672 }]
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.alarms.lock().unwrap().clone()
    }

    fn peer_alarms(&self) -> Vec<PeerAlarm> {
        self.peer_alarms.lock().unwrap().clone()
    }

    fn resources(&self) -> Resources {
        Resources { memory_used: 1000, descriptors_used: 20, os_pid: 7, ..Resources::default() }
    }

    fn connection_max(&self) -> Option<u64> {
        *self.connection_max.lock().unwrap()
    }

    fn data_dir(&self) -> String {
        "/data".to_owned()
    }

    fn unread_data(&self) -> Vec<String> {
        Vec::new()
    }

    fn configuration(&self) -> String {
        String::new()
    }

    fn default_queue_type(&self) -> Option<QueueKind> {
        None
    }

    fn certificates(&self) -> Vec<CertificateView> {
        let expiring = |ms| CertificateView { file: "ca.pem".into(), not_after: Timestamp(ms) };
        [9_000_000_000_000, 8_000_000_000_000].map(expiring).into()
    }

    fn raft(&self) -> Option<RaftView> {
        None
    }

    fn store_stats(&self) -> Option<StoreView> {
        let sync_seconds = Distribution { buckets: vec![(0.001, 3), (0.1, 5)], count: 6, sum: 0.5 };
        Some(StoreView { sync_seconds, window_bytes: 1234, ..StoreView::default() })
    }

    fn now(&self) -> Timestamp {
        Timestamp(1_000_000_000)
    }

    fn message_bytes_max(&self) -> usize {
        0
    }

    fn memory_budget(&self) -> Option<MemoryBudgetStats> {
        let n_waiting = self.memory_waiters().len() as u64;
        Some(MemoryBudgetStats {
            limit_bytes: 900,
            largest_message_bytes: 800,
            uploads_bytes: 10,
            messages_bytes: 20,
            output_bytes: 30,
            client_objects_bytes: 40,
            client_objects_limit_bytes: 700,
            waiting_reservations: n_waiting + 1,
            waiting_connections: n_waiting,
            first_waiting: Vec::new(),
            closed_connections: [("upload_stalled".to_owned(), 3)].into(),
        })
    }

    fn memory_waiters(&self) -> Vec<ConnectionId> {
        self.memory_waiters.lock().unwrap().clone()
    }

    // The topology.

    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        f(&self.topology.lock().unwrap());
    }

    fn propose(&self, command: TopologyCommand) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        Box::pin(async move {
            self.topology.lock().unwrap().apply_command(&command).map(|applied| applied.outcome)
        })
    }

    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        _user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        let id = self.queue_id(name);
        let ready = self.queue_metrics(id).map_or(0, |metrics| metrics.counts.ready);
        let (vhost, name) = (vhost.into(), name.into());
        Box::pin(async move {
            if only.if_empty && ready > 0 {
                let name = leveret_model::ResourceName::queue(&vhost, name);
                return Err(BrokerError::NotEmpty(name));
            }
            self.propose(Command::DeleteQueue { vhost, name, id: None }.into()).await?;
            Ok(ready)
        })
    }

    // Queues.

    fn queue_metrics(&self, id: QueueId) -> Option<QueueMetrics> {
        let figures = self.metrics.lock().unwrap().get(&id).cloned().unwrap_or_default();
        self.has_figures.lock().unwrap().then_some(figures)
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        let ready = self.queue_metrics(id)?.counts.ready;
        Some(QueueResidence { resident: ready, ready_resident: ready, ..Default::default() })
    }

    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        let counts = self.queue_metrics(id)?.counts;
        Some(QueueFlow { counts, is_delivering: true, ..QueueFlow::default() })
    }

    fn n_deferred(&self, _id: QueueId) -> u64 {
        0
    }

    fn unused_since(&self, _id: QueueId) -> Option<Timestamp> {
        Some(Timestamp(0))
    }

    fn queue_troubles(&self, _queue: QueueId) -> Option<Troubles> {
        None
    }

    fn purge_queue<'a>(
        &'a self,
        _vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        let id = self.queue_id(name);
        let purged = self.metrics.lock().unwrap().remove(&id);
        Box::pin(async move { Ok(purged.map_or(0, |metrics| metrics.counts.ready)) })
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
        Box::pin(ready(self.log_in(login).map_err(Into::into)))
    }

    fn connections(&self) -> Vec<ConnectionView> {
        self.connections.lock().unwrap().clone()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.channels.lock().unwrap().clone()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.consumers.lock().unwrap().clone()
    }

    fn protocol_of(&self, _id: ConnectionId) -> Option<&'static str> {
        Some(AMQP_0_9_1)
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.closed.lock().unwrap().push((id, reason.to_owned()));
        true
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
        Totals {
            connections: self.connections.lock().unwrap().len() as u64,
            queues: self.topology.lock().unwrap().n_queues(),
            ready: self.metrics.lock().unwrap().values().map(|f| f.counts.ready).sum(),
            connections_opened: 5,
            messages: MessageStats {
                publish: 10,
                drop_unroutable: 1,
                deliver_no_ack: 7,
                ..MessageStats::default()
            },
            delivered: [MessageStats { deliver_no_ack: 7, ..MessageStats::default() }; 3],
            ..Totals::default()
        }
    }

    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        let channels = self.channels();
        let totals = |connection: &ConnectionView| VhostTotals {
            received_bytes: connection.received_bytes,
            sent_bytes: connection.sent_bytes,
            messages: channels.first().map(|channel| channel.stats).unwrap_or_default(),
        };
        let connections = self.connections();
        connections.iter().map(|c| (c.vhost.clone(), totals(c))).collect()
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        let (exchange, published) = self.busy_exchange.lock().unwrap().clone();
        vec![ExchangeTotals {
            vhost: "/".into(),
            exchange,
            published,
            confirmed: 4,
            routed: 9,
            returned: 0,
            dropped: 1,
        }]
    }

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

    fn protocol_logins(&self) -> Vec<ProtocolLogins> {
        vec![ProtocolLogins { label: "http".to_owned(), succeeded: 3, failed: 1 }]
    }

    fn reset_login_counts(&self) {}

    fn routed(&self) -> Vec<RoutedTotals> {
        let (vhost, exchange, queue) = ("/".into(), "amq.topic".into(), "q".into());
        vec![RoutedTotals { vhost, exchange, queue, messages: 9 }]
    }

    fn channel_flows(&self) -> Vec<ChannelFlows> {
        let counted = |stats| vec![("some".into(), stats)];
        let flows = |channel: ChannelView| ChannelFlows {
            key: channel.key,
            vhost: "/".into(),
            exchanges: counted(channel.stats),
            queues: counted(channel.stats),
            routed: self.routed(),
        };
        self.channels().into_iter().map(flows).collect()
    }

    fn deaths(&self) -> Vec<DeathCount> {
        let (kind, reason) = (QueueKind::Classic, Some(DeathReason::Expired));
        vec![DeathCount { kind, reason, strategy: None, n: 2 }]
    }

    fn drops(&self) -> Vec<DropTotal> {
        let total = |cause, n_messages, n_unmeasured| DropTotal { cause, n_messages, n_unmeasured };
        vec![total(DropCause::Expired, 3, 0), total(DropCause::NodeLost, 0, 1)]
    }

    fn counter(&self, counter: Counter) -> u64 {
        self.counters.get(counter)
    }

    fn stage_times(&self, stage: Stage) -> Distribution {
        let count = if stage == Stage::Queue { 7 } else { 0 };
        Distribution { buckets: vec![(0.001, count)], count, sum: 0.0 }
    }

    fn confirm_times(&self) -> Distribution {
        Distribution::default()
    }

    fn backlogs(&self) -> Backlogs {
        Backlogs::default()
    }

    fn timeline(&self) -> Arc<Inbox> {
        Arc::clone(&self.inbox)
    }

    // The messages that enter through this node.

    fn publishers(&self, _target: &Target, _now: Timestamp) -> Vec<PublisherView> {
        unsupported(Feature::Traffic)
    }

    fn routes(&self, _target: &Target, _now: Timestamp) -> Vec<RouteView> {
        Vec::new()
    }

    fn flows_of(&self, _target: &Target, _now: Timestamp) -> Vec<FlowView> {
        Vec::new()
    }

    fn flows_on(&self, _channel: ChannelKey, _now: Timestamp) -> Vec<FlowView> {
        Vec::new()
    }

    fn tail(
        &self,
        _target: &Target,
        _from: Option<TailPosition>,
        _now: Timestamp,
    ) -> Result<TailPage, TooManyTails> {
        unsupported(Feature::Traffic)
    }

    // Messages.

    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        let outcome = match &*message.routing_key {
            "full" => Ok(AdminPublishOutcome::Rejected),
            "nowhere" => Ok(AdminPublishOutcome::Unroutable),
            _ => Ok(AdminPublishOutcome::Routed),
        };
        self.published.lock().unwrap().push(message);
        Box::pin(async move { outcome })
    }

    fn publish_extended(
        &self,
        messages: Vec<(AdminPublish, SectionsBuf)>,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        self.published.lock().unwrap().extend(messages.into_iter().map(|(message, _)| message));
        Box::pin(async { Ok(AdminPublishOutcome::Routed) })
    }

    fn get_messages(&self, wanted: AdminGet) -> BoxFuture<'_, Streamed> {
        // The messages whose routing key is the queue's name.
        let messages = self.published.lock().unwrap();
        let got = messages.iter().filter(|message| message.routing_key == wanted.queue);
        let got = got.take(wanted.count as usize);
        let got = got.map(|message| to_received(message, wanted.keep_bytes).into()).collect();
        Box::pin(async move { Ok(got) })
    }

    fn peek_messages(&self, wanted: AdminPeek) -> BoxFuture<'_, Streamed> {
        // All published messages, regardless of the queue.
        let messages = self.published.lock().unwrap();
        let seen = messages.iter().take(wanted.count as usize);
        let seen = seen.map(|message| to_received(message, wanted.keep_bytes).into()).collect();
        Box::pin(async move { Ok(seen) })
    }

    fn put_messages<'a>(
        &'a self,
        _vhost: &'a str,
        _queue: &'a str,
        messages: Vec<(PutMessage, SectionsBuf)>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        if messages.iter().any(|(_, sections)| !sections.view().is_empty()) {
            let text = "this broker cannot store extension sections".to_owned();
            return Box::pin(ready(Err(AdminError { code: 406, text })));
        }
        self.put.lock().unwrap().extend(messages.into_iter().map(|(message, _)| message));
        Box::pin(async { Ok(()) })
    }

    fn delayed_messages(&self, _id: QueueId, _n: usize) -> Vec<DelayedMessageView> {
        Vec::new()
    }

    fn cancel_delayed(&self, _queue: QueueId, _id: u64) -> bool {
        false
    }

    fn message_outline(&self, _queue: QueueId, _position: Seq) -> Option<MessageOutline> {
        None
    }

    fn message_state(&self, _queue: QueueId, _position: Seq) -> Option<MessageState> {
        Some(MessageState::Ready)
    }

    fn recent_drops(&self, _query: &DropQuery) -> Vec<DropGroup> {
        unsupported(Feature::Search)
    }

    // Scans and jobs, on the queues that this node leads.

    fn scan(&self, _scan: &Scan, _visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        unsupported(Feature::Workbench)
    }

    fn scan_stored(&self, scan: &Scan, visit: Visitor<'_>) -> Result<Scanned, WorkbenchError> {
        self.scan.lock().unwrap()(scan, visit)
    }

    fn spool(&self, _payload: &[u8]) -> Option<Arc<dyn Payload>> {
        None
    }

    fn replay(&self, _replay: Replay) -> BoxFuture<'_, Result<Replayed, WorkbenchError>> {
        unsupported(Feature::Workbench)
    }

    fn start_job(&self, request: Redrive, _scope: JobScope) -> Result<u64, WorkbenchError> {
        let mut redrives = self.redrives.lock().unwrap();
        let id = redrives.len() as u64 + 1;
        redrives.push(RedriveView::new(id, request, self.now()));
        Ok(id)
    }

    fn jobs(&self) -> Vec<RedriveView> {
        self.redrives.lock().unwrap().clone()
    }

    fn job_details(&self, _id: u64) -> Option<JobDetails> {
        None
    }

    fn cancel_job(&self, id: u64) -> bool {
        let mut redrives = self.redrives.lock().unwrap();
        let found = redrives.iter_mut().find(|view| view.id == id);
        found.map(|view| view.state = RedriveState::Cancelled).is_some()
    }

    // Streams.

    fn stream_clients(
        &self,
        _connection: ConnectionId,
    ) -> BoxFuture<'static, Option<StreamClients>> {
        Box::pin(ready(None))
    }

    fn ask_stream(
        &self,
        stream: QueueId,
        call: StreamCall,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>> {
        // The leaders answer only the request for their tracking.
        Box::pin(ready(match (call, self.stream_tracking(stream)) {
            (StreamCall::ListTracking, Some(tracking)) => {
                Ok(StreamAnswer::Tracking(Box::new(tracking)))
            }
            _ => Err(LookupError::Unavailable),
        }))
    }

    fn stream_tracking(&self, stream: QueueId) -> Option<Tracking> {
        self.trackings.lock().unwrap().get(&stream).cloned()
    }

    fn partitions_max(&self) -> usize {
        10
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
        self.links.placed.lock().unwrap().clone()
    }

    fn defined_links(&self) -> Vec<LinkId> {
        let placed = self.links().into_iter().map(|link| link.id);
        placed.chain(self.links.elsewhere.lock().unwrap().clone()).collect()
    }

    fn link_totals(&self) -> LinkCounts {
        *self.links.totals.lock().unwrap()
    }

    fn restart_link(&self, id: &LinkId) -> bool {
        self.links.restarted.lock().unwrap().push(id.clone());
        true
    }

    fn link_defect(&self, _component: &str, _value: &ParameterValue) -> Option<String> {
        None
    }

    // The cluster.

    fn members(&self) -> Vec<MemberView> {
        self.cluster().members()
    }

    fn feature_level(&self) -> u8 {
        self.cluster().feature_level()
    }

    fn target_size(&self) -> usize {
        1
    }

    fn partitions(&self) -> Vec<Arc<str>> {
        Vec::new()
    }

    fn isolation(&self) -> Option<String> {
        self.cluster().isolation()
    }

    fn trouble(&self) -> Option<String> {
        None
    }

    fn has_late_leases(&self) -> bool {
        false
    }

    fn link_timing(&self, peer: u64) -> Option<LinkTiming> {
        self.cluster().link_timing(peer)
    }

    fn clock_skew_ms(&self) -> i64 {
        0
    }

    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        self.cluster().cluster_event_counts()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.cluster().catch_up().await })
    }

    fn is_in_maintenance(&self) -> bool {
        false
    }

    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        Box::pin(async move { self.cluster().drain().await })
    }

    fn revive(&self) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(async { Ok(()) })
    }

    fn ask_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { self.cluster().ask_peer(node, question).await })
    }

    fn download_from_peer<'a>(
        &'a self,
        node: &'a str,
        question: PeerRequest,
    ) -> BoxFuture<'a, Result<StreamedResponse, PeerRequestError>> {
        Box::pin(async move {
            let PeerResponse { status, body } = self.ask_peer(node, question).await?;
            Ok(StreamedResponse { status, body: Box::new(Some(Bytes::from(body))) })
        })
    }

    // Replicas.

    fn leader(&self, _queue: QueueId) -> LeaderView {
        LeaderView::Here
    }

    fn replicas(&self, queue: QueueId) -> Option<ReplicaSetView> {
        self.cluster().replicas(queue)
    }

    fn redundancy(&self, queue: QueueId) -> Option<Redundancy> {
        self.cluster().redundancy(queue)
    }

    fn replica_log(&self, id: QueueId, _now: Timestamp) -> Option<ReplicaLogView> {
        // A log with a follower on node 2, which lacks the ready messages.
        let messages = self.queue_metrics(id)?.counts.ready;
        let lag = Lag { messages, bytes: 10 * messages, age_ms: 500 * messages };
        let state = FollowerState::Syncing { total_bytes: 100, remaining_bytes: lag.bytes };
        let followers = vec![FollowerView { node: 2, state, lag }];
        Some(ReplicaLogView { epoch: 3, last_index: 9, followers, ..ReplicaLogView::default() })
    }

    fn awaits_first_replicas(&self) -> bool {
        self.cluster().awaits_first_replicas()
    }

    fn change_replicas(
        &self,
        change: ReplicaChange,
    ) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        Box::pin(async move { self.cluster().change_replicas(change).await })
    }

    fn rebalance(&self) -> BoxFuture<'_, Result<u64, ReplicaChangeError>> {
        Box::pin(async { Ok(0) })
    }
}

/// Stands for a method that handlers call only if the broker supports `feature`.
fn unsupported(feature: Feature) -> ! {
    unreachable!("the handler did not check for {feature:?}")
}

fn to_received(message: &AdminPublish, keep_bytes: usize) -> AdminMessage {
    AdminMessage {
        routing_key: message.routing_key.to_string(),
        properties: message.properties.clone(),
        body: message.body.iter().take(keep_bytes).copied().collect(),
        body_bytes: message.body.len() as u64,
        ..AdminMessage::default()
    }
}
