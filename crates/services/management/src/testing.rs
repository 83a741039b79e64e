//! A fake broker for this crate's tests. The topology is real; queue statistics, connections and
//! process state are plain values.

use crate::memory_budget::{self, MemoryBudgetView};
use crate::{Client, PasswordHasher, Samples, State, metrics_router, router};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_api::MemoryBudgetStats;
use leveret_model::auth::{
    Credentials, HashAlgorithm, LoginCounts, LoginProtocol, LoginRequest, PasswordHash,
    PeerAddress, SALT_BYTES, User,
};
use leveret_model::command::Outcome;
use leveret_model::drops::{DropCause, DropTotal};
use leveret_model::queue::lookup::LookupError;
use leveret_model::queue::tracking::{StreamAnswer, StreamCall, Tracking};
use leveret_model::record::sections::SectionsBuf;
use leveret_model::timeline::Inbox;
use leveret_model::topology::{Topology, TopologyConfig, default_commands};
use leveret_model::view::streams::{StreamClients, Streams};
use leveret_model::view::{
    AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome, Alarm,
    BoxFuture, CertificateView, ChannelFlows, ChannelView, Cluster, ConnectionView, ConsumerView,
    DelayedMessageView, DeleteConditions, Distribution, ExchangeTotals, FollowerState,
    FollowerView, Lag, LinkCounts, LinkId, LinkView, Links, ListenerView, MessageStats, NodeView,
    PeerAlarm, Proposer, PutMessage, QueueFlow, QueueMetrics, Redrive, RedriveState, RedriveView,
    Registry, ReplicaLogView, Resources, RoutedTotals, Standalone, StoreView, Totals, VhostTotals,
};
use leveret_model::{
    AuthError, BrokerError, Command, ConnectionId, DeathCount, DeathReason, QueueCounts, QueueId,
    QueueKind, QueueResidence, QueueStats, Stage, Timestamp, TopologyCommand,
};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tower::ServiceExt as _;

pub(crate) struct Fake {
    pub(crate) topology: Mutex<Topology>,
    pub(crate) metrics: Mutex<HashMap<QueueId, QueueMetrics>>,
    /// Whether the queues have leaders that report figures.
    pub(crate) has_figures: Mutex<bool>,
    pub(crate) connections: Mutex<Vec<ConnectionView>>,
    pub(crate) channels: Mutex<Vec<ChannelView>>,
    pub(crate) consumers: Mutex<Vec<ConsumerView>>,
    pub(crate) alarms: Mutex<Vec<Alarm>>,
    pub(crate) peer_alarms: Mutex<Vec<PeerAlarm>>,
    pub(crate) connection_max: Mutex<Option<u64>>,
    /// The connections that were closed, with the reason.
    pub(crate) closed: Mutex<Vec<(ConnectionId, String)>>,
    /// The messages published over HTTP.
    pub(crate) published: Mutex<Vec<AdminPublish>>,
    /// The messages appended directly to queues.
    pub(crate) put: Mutex<Vec<PutMessage>>,
    pub(crate) trackings: Mutex<HashMap<QueueId, Tracking>>,
    pub(crate) redrives: Mutex<Vec<RedriveView>>,
    pub(crate) links: Arc<FakeLinks>,
    pub(crate) budget: Arc<FakeBudget>,
    pub(crate) samples: Arc<Samples>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) cluster: Mutex<Arc<dyn Cluster>>,
}

impl Fake {
    /// Returns a broker with the default vhost and user.
    pub(crate) fn new() -> Arc<Self> {
        let mut topology = Topology::new(TopologyConfig::default());
        let password = PasswordHash::new(HashAlgorithm::default(), b"guest", [1; 4]);
        let tags = vec!["administrator".into()];
        for command in default_commands(&"/".into(), &"guest".into(), password, tags) {
            topology.apply(&command, Timestamp(0)).unwrap();
        }
        Arc::new(Self {
            topology: Mutex::new(topology),
            metrics: Mutex::default(),
            has_figures: Mutex::new(true),
            connections: Mutex::default(),
            channels: Mutex::default(),
            consumers: Mutex::default(),
            alarms: Mutex::default(),
            peer_alarms: Mutex::default(),
            connection_max: Mutex::default(),
            closed: Mutex::default(),
            published: Mutex::default(),
            put: Mutex::default(),
            trackings: Mutex::default(),
            redrives: Mutex::default(),
            links: Arc::default(),
            budget: Arc::default(),
            samples: Arc::default(),
            inbox: Arc::default(),
            cluster: Mutex::new(Arc::new(Standalone)),
        })
    }

    pub(crate) fn queue_id(&self, name: &str) -> QueueId {
        self.topology.lock().unwrap().vhost("/").unwrap().queue(name).unwrap().id
    }

    /// Sets a queue's ready and published message counts.
    pub(crate) fn fill(&self, name: &str, ready: u64, published: u64) {
        let counts = QueueCounts { ready, ..QueueCounts::default() };
        let stats = QueueStats { published, ..QueueStats::default() };
        let metrics = QueueMetrics { counts, stats, ..QueueMetrics::default() };
        self.metrics.lock().unwrap().insert(self.queue_id(name), metrics);
    }

    pub(crate) fn state(self: &Arc<Self>) -> State {
        let state = State {
            registry: self.clone(),
            node: self.clone(),
            propose: self.clone(),
            cluster: self.cluster.lock().unwrap().clone(),
            samples: Arc::clone(&self.samples),
            body_bytes_max: 10_000,
            hashing: PasswordHasher::new(HashAlgorithm::default(), || [7; SALT_BYTES]),
        };
        memory_budget::attach(&state, self.budget.clone());
        state
    }

    /// Sends a request as `guest` from localhost.
    pub(crate) async fn call(
        self: &Arc<Self>,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Reply {
        self.call_as("guest:guest", method, path, body).await
    }

    pub(crate) async fn get(self: &Arc<Self>, path: &str) -> Value {
        let reply = self.call("GET", path, None).await;
        assert_eq!(reply.status, StatusCode::OK, "{path}: {}", reply.body);
        reply.body
    }

    pub(crate) async fn call_as(
        self: &Arc<Self>,
        login: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Reply {
        let login = format!("Basic {}", STANDARD.encode(login));
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::AUTHORIZATION, login)
            .extension(Client::Network("127.0.0.1:9".parse().unwrap()));
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        send(router(self.state()), request.body(body).unwrap()).await
    }

    /// Returns the body of a Prometheus endpoint.
    pub(crate) async fn scrape(self: &Arc<Self>, path: &str) -> String {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = metrics_router(self.state(), "/metrics").oneshot(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        String::from_utf8(bytes.into()).unwrap()
    }
}

pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: axum::http::HeaderMap,
    /// `null` if the response has no body.
    pub(crate) body: Value,
}

pub(crate) async fn send(router: Router, request: Request<Body>) -> Reply {
    let response = router.oneshot(request).await.unwrap();
    let (parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, 1 << 24).await.unwrap();
    let body = if bytes.is_empty() {
        Value::Null
    } else {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        serde_json::from_slice(&bytes).unwrap_or(Value::String(text))
    };
    Reply { status: parts.status, headers: parts.headers, body }
}

impl Registry for Fake {
    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        f(&self.topology.lock().unwrap());
    }

    fn timeline(&self) -> Arc<Inbox> {
        Arc::clone(&self.inbox)
    }

    fn queue_figures(&self, id: QueueId) -> Option<QueueMetrics> {
        let figures = self.metrics.lock().unwrap().get(&id).cloned().unwrap_or_default();
        self.has_figures.lock().unwrap().then_some(figures)
    }

    fn unused_since(&self, _id: QueueId) -> Option<Timestamp> {
        Some(Timestamp(0))
    }

    /// Returns a log with a follower on node 2, which lacks the ready messages.
    fn replica_log(&self, id: QueueId, _now: Timestamp) -> Option<ReplicaLogView> {
        let messages = self.queue_figures(id)?.counts.ready;
        let lag = Lag { messages, bytes: 10 * messages, age_ms: 500 * messages };
        let state = FollowerState::Syncing { total_bytes: 100, remaining_bytes: lag.bytes };
        let followers = vec![FollowerView { node: 2, state, lag }];
        Some(ReplicaLogView { epoch: 3, last_index: 9, followers, ..ReplicaLogView::default() })
    }

    fn queue_flow(&self, id: QueueId) -> Option<QueueFlow> {
        let counts = self.queue_figures(id)?.counts;
        Some(QueueFlow { counts, is_delivering: true, ..QueueFlow::default() })
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        let (vhost, exchange) = ("/".into(), "amq.topic".into());
        vec![ExchangeTotals {
            vhost,
            exchange,
            published: 5,
            confirmed: 4,
            routed: 9,
            returned: 0,
            dropped: 1,
        }]
    }

    fn routed(&self) -> Vec<RoutedTotals> {
        let (vhost, exchange, queue) = ("/".into(), "amq.topic".into(), "q".into());
        vec![RoutedTotals { vhost, exchange, queue, messages: 9 }]
    }

    fn flows(&self) -> Vec<ChannelFlows> {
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

    fn delayed(&self, _id: QueueId, _n: usize) -> Vec<DelayedMessageView> {
        Vec::new()
    }

    fn login_counts(&self) -> Vec<LoginCounts> {
        vec![LoginCounts { protocol: LoginProtocol::Http, succeeded: 3, failed: 1 }]
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        let ready = self.queue_figures(id)?.counts.ready;
        Some(QueueResidence { resident: ready, ready_resident: ready, ..Default::default() })
    }

    fn drops(&self) -> Vec<DropTotal> {
        let total = |cause, n_messages, n_unmeasured| DropTotal { cause, n_messages, n_unmeasured };
        vec![total(DropCause::Expired, 3, 0), total(DropCause::NodeLost, 0, 1)]
    }

    fn deaths(&self) -> Vec<DeathCount> {
        let (kind, reason) = (QueueKind::Classic, Some(DeathReason::Expired));
        vec![DeathCount { kind, reason, strategy: None, n: 2 }]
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

    fn connections(&self) -> Vec<ConnectionView> {
        self.connections.lock().unwrap().clone()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.channels.lock().unwrap().clone()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.consumers.lock().unwrap().clone()
    }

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

    fn times(&self, stage: Stage) -> Distribution {
        let count = if stage == Stage::Queue { 7 } else { 0 };
        Distribution { buckets: vec![(0.001, count)], count, sum: 0.0 }
    }
}

impl NodeView for Fake {
    fn name(&self) -> &str {
        "rabbit@test"
    }

    fn data_dir(&self) -> String {
        "/data".to_owned()
    }

    fn cluster_name(&self) -> String {
        let topology = self.topology.lock().unwrap();
        let given = topology.global_parameter("cluster_name").and_then(|value| value.as_str());
        given.unwrap_or("rabbit@test").to_owned()
    }

    fn product_version(&self) -> &str {
        "4.3.6"
    }

    fn uptime_ms(&self) -> u64 {
        61_000
    }

    fn listeners(&self) -> Vec<ListenerView> {
        vec![ListenerView { protocol: "amqp".into(), ip: "0.0.0.0".into(), port: 5672 }]
    }

    fn peer_alarms(&self) -> Vec<PeerAlarm> {
        self.peer_alarms.lock().unwrap().clone()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.alarms.lock().unwrap().clone()
    }

    fn resources(&self) -> Resources {
        Resources { memory_used: 1000, descriptors_used: 20, os_pid: 7, ..Resources::default() }
    }

    fn connection_max(&self) -> Option<u64> {
        *self.connection_max.lock().unwrap()
    }

    fn certificates(&self) -> Vec<CertificateView> {
        let expiring = |ms| CertificateView { file: "ca.pem".into(), not_after: Timestamp(ms) };
        [9_000_000_000_000, 8_000_000_000_000].map(expiring).into()
    }

    fn store(&self) -> Option<StoreView> {
        let sync_seconds = Distribution { buckets: vec![(0.001, 3), (0.1, 5)], count: 6, sum: 0.5 };
        Some(StoreView { sync_seconds, window_bytes: 1234, ..StoreView::default() })
    }
}

/// The leaders of its streams answer only the request for their tracking.
impl Streams for Fake {
    fn clients(&self, _connection: ConnectionId) -> BoxFuture<'static, Option<StreamClients>> {
        Box::pin(std::future::ready(None))
    }

    fn ask(
        &self,
        stream: QueueId,
        call: StreamCall,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<StreamAnswer, LookupError>> {
        let tracking = self.tracking(stream).filter(|_| call == StreamCall::ListTracking);
        let answer = tracking.map(|tracking| StreamAnswer::Tracking(Box::new(tracking)));
        Box::pin(std::future::ready(answer.ok_or(LookupError::Unavailable)))
    }

    fn tracking(&self, stream: QueueId) -> Option<Tracking> {
        self.trackings.lock().unwrap().get(&stream).cloned()
    }

    fn partitions_max(&self) -> usize {
        10
    }

    fn n_refused_stores(&self) -> u64 {
        0
    }

    fn n_errors(&self, _code: u16) -> u64 {
        0
    }
}

impl Proposer for Fake {
    fn streams(&self) -> Option<&dyn Streams> {
        Some(self)
    }

    fn log_in(&self, login: &LoginRequest<'_>) -> Result<Arc<User>, AuthError> {
        let Credentials::Password(password) = login.proof else {
            let user = self.topology.lock().unwrap().user(login.user).cloned();
            return user.ok_or(AuthError::InvalidCredentials);
        };
        let peer = PeerAddress { loopback: login.loopback };
        self.topology.lock().unwrap().authenticate(login.user, password, peer)
    }

    fn forget_login_counts(&self) {}

    fn cancel_delayed(&self, _queue: QueueId, _id: u64) -> bool {
        false
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        self.propose_command(TopologyCommand::from_legacy(command))
    }

    fn propose_command(
        &self,
        command: TopologyCommand,
    ) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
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
        let ready = self.queue_figures(id).map_or(0, |metrics| metrics.counts.ready);
        let (vhost, name) = (vhost.into(), name.into());
        Box::pin(async move {
            if only.if_empty && ready > 0 {
                let name = leveret_model::ResourceName::queue(&vhost, name);
                return Err(BrokerError::NotEmpty(name));
            }
            self.propose(Command::DeleteQueue { vhost, name, id: None }).await?;
            Ok(ready)
        })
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

    fn put<'a>(
        &'a self,
        _vhost: &'a str,
        _queue: &'a str,
        messages: Vec<PutMessage>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        self.put.lock().unwrap().extend(messages);
        Box::pin(async { Ok(()) })
    }

    fn links(&self) -> Option<Arc<dyn Links>> {
        Some(self.links.clone())
    }

    fn now(&self) -> Timestamp {
        Timestamp(1_000_000_000)
    }

    fn redrive(&self, request: Redrive) -> Option<u64> {
        let mut redrives = self.redrives.lock().unwrap();
        let id = redrives.len() as u64 + 1;
        redrives.push(RedriveView::new(id, request, self.now()));
        Some(id)
    }

    fn redrives(&self) -> Vec<RedriveView> {
        self.redrives.lock().unwrap().clone()
    }

    fn cancel_redrive(&self, id: u64) -> bool {
        let mut redrives = self.redrives.lock().unwrap();
        let found = redrives.iter_mut().find(|view| view.id == id);
        found.map(|view| view.state = RedriveState::Cancelled).is_some()
    }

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

    /// Returns the published messages whose routing key is the queue's name.
    fn get(&self, request: AdminGet) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        let messages = self.published.lock().unwrap();
        let got = messages.iter().filter(|message| message.routing_key == request.queue);
        let got = got.take(request.count as usize);
        let got = got.map(|message| to_received(message, request.keep_bytes)).collect();
        Box::pin(async move { Ok(got) })
    }

    /// Returns the published messages, regardless of the queue.
    fn peek(&self, request: AdminPeek) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        let messages = self.published.lock().unwrap();
        let seen = messages.iter().take(request.count as usize);
        let seen = seen.map(|message| to_received(message, request.keep_bytes)).collect();
        Box::pin(async move { Ok(seen) })
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.closed.lock().unwrap().push((id, reason.to_owned()));
        true
    }
}

/// The shovels and federation links of a [`Fake`].
#[derive(Default)]
pub(crate) struct FakeLinks {
    pub(crate) placed: Mutex<Vec<LinkView>>,
    /// The links that are placed on other nodes.
    pub(crate) elsewhere: Mutex<Vec<LinkId>>,
    pub(crate) totals: Mutex<LinkCounts>,
    pub(crate) restarted: Mutex<Vec<LinkId>>,
}

impl Links for FakeLinks {
    fn list(&self) -> Vec<LinkView> {
        self.placed.lock().unwrap().clone()
    }

    fn restart(&self, id: &LinkId) -> bool {
        self.restarted.lock().unwrap().push(id.clone());
        true
    }

    fn defined(&self) -> Vec<LinkId> {
        let placed = self.list().into_iter().map(|link| link.id);
        placed.chain(self.elsewhere.lock().unwrap().clone()).collect()
    }

    fn totals(&self) -> LinkCounts {
        *self.totals.lock().unwrap()
    }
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

/// A memory budget with constant use.
#[derive(Default)]
pub(crate) struct FakeBudget {
    pub(crate) waiting: Mutex<Vec<ConnectionId>>,
}

impl MemoryBudgetView for FakeBudget {
    fn stats(&self) -> MemoryBudgetStats {
        let n_waiting = self.waiting_connections().len() as u64;
        MemoryBudgetStats {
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
        }
    }

    fn waiting_connections(&self) -> Vec<ConnectionId> {
        self.waiting.lock().unwrap().clone()
    }
}
