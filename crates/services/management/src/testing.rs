//! A fake broker for this crate's tests. The topology is real; queue statistics, connections and
//! process state are plain values.

// The benchmark includes this file by its path, which would change the default directory.
#[path = "testing/admin.rs"]
mod admin;

use crate::{Client, Management, PasswordHasher, Samples};
use axum::Router;
use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use leveret_model::auth::{
    Credentials, HashAlgorithm, LoginRequest, PasswordHash, PeerAddress, SALT_BYTES, User,
};
use leveret_model::counter::Counters;
use leveret_model::queue::tracking::Tracking;
use leveret_model::timeline::Inbox;
use leveret_model::topology::{Topology, TopologyConfig, default_commands};
use leveret_model::view::{
    AdminPublish, Alarm, BoxFuture, ChannelView, ConnectionView, ConsumerView, Drained, LinkCounts,
    LinkId, LinkTiming, LinkView, MemberView, PeerAlarm, PeerRequest, PeerRequestError,
    PeerResponse, PutMessage, QueueMetrics, RedriveView, Redundancy, ReplicaChange,
    ReplicaChangeError, ReplicaSetView, Scan, Scanned, Visitor, WorkbenchError,
};
use leveret_model::{AuthError, ConnectionId, QueueCounts, QueueId, QueueStats, Timestamp};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use tower::ServiceExt as _;

type ScanStored = fn(&Scan, Visitor<'_>) -> Result<Scanned, WorkbenchError>;

pub(crate) struct Fake {
    pub(crate) topology: Mutex<Topology>,
    pub(crate) metrics: Mutex<HashMap<QueueId, QueueMetrics>>,
    /// Whether the queues have leaders that report figures.
    pub(crate) has_figures: Mutex<bool>,
    /// The exchange that has counters, and the messages published to it.
    pub(crate) busy_exchange: Mutex<(Arc<str>, u64)>,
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
    pub(crate) memory_waiters: Mutex<Vec<ConnectionId>>,
    pub(crate) scan: Mutex<ScanStored>,
    pub(crate) samples: Arc<Samples>,
    pub(crate) counters: Counters,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) cluster: Mutex<Arc<dyn FakeCluster>>,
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
            busy_exchange: Mutex::new(("amq.topic".into(), 5)),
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
            memory_waiters: Mutex::default(),
            scan: Mutex::new(|_, _| Err(WorkbenchError::QueueGone)),
            samples: Arc::default(),
            counters: Counters::default(),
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

    pub(crate) fn state(self: &Arc<Self>) -> Management {
        Management {
            admin: self.clone(),
            samples: Arc::clone(&self.samples),
            body_bytes_max: 10_000,
            hashing: PasswordHasher::new(HashAlgorithm::default(), || [7; SALT_BYTES]),
        }
    }

    fn cluster(&self) -> Arc<dyn FakeCluster> {
        self.cluster.lock().unwrap().clone()
    }

    pub(crate) fn log_in(&self, login: &LoginRequest<'_>) -> Result<Arc<User>, AuthError> {
        let Credentials::Password(password) = login.proof else {
            let user = self.topology.lock().unwrap().user(login.user).cloned();
            return user.ok_or(AuthError::InvalidCredentials);
        };
        let peer = PeerAddress { loopback: login.loopback };
        self.topology.lock().unwrap().authenticate(login.user, password, peer)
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
        send(self.state().router(), request.body(body).unwrap()).await
    }

    /// Returns the body of a Prometheus endpoint.
    pub(crate) async fn scrape(self: &Arc<Self>, path: &str) -> String {
        let request = Request::get(path).body(Body::empty()).unwrap();
        let response = self.state().metrics_router("/metrics").oneshot(request).await.unwrap();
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

/// The shovels and federation links of a [`Fake`].
#[derive(Default)]
pub(crate) struct FakeLinks {
    pub(crate) placed: Mutex<Vec<LinkView>>,
    /// The links that are placed on other nodes.
    pub(crate) elsewhere: Mutex<Vec<LinkId>>,
    pub(crate) totals: Mutex<LinkCounts>,
    pub(crate) restarted: Mutex<Vec<LinkId>>,
}

/// The cluster of a [`Fake`]. A test overrides the answers that differ from a standalone broker's.
pub(crate) trait FakeCluster: Send + Sync {
    fn members(&self) -> Vec<MemberView> {
        Vec::new()
    }

    fn replicas(&self, _queue: QueueId) -> Option<ReplicaSetView> {
        None
    }

    fn redundancy(&self, _queue: QueueId) -> Option<Redundancy> {
        None
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn awaits_first_replicas(&self) -> bool {
        false
    }

    fn link_timing(&self, _peer: u64) -> Option<LinkTiming> {
        None
    }

    fn feature_level(&self) -> u8 {
        0
    }

    fn isolation(&self) -> Option<String> {
        None
    }

    fn drain(&self) -> BoxFuture<'_, Result<Drained, ReplicaChangeError>> {
        let reason = "this broker has no maintenance mode".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }

    fn cluster_event_counts(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    fn change_replicas(
        &self,
        _change: ReplicaChange,
    ) -> BoxFuture<'_, Result<(), ReplicaChangeError>> {
        let reason = "this broker is standalone: a queue has only one replica".to_owned();
        Box::pin(async move { Err(ReplicaChangeError::Refused(reason)) })
    }

    fn ask_peer<'a>(
        &'a self,
        node: &'a str,
        _question: PeerRequest,
    ) -> BoxFuture<'a, Result<PeerResponse, PeerRequestError>> {
        Box::pin(async move { Err(PeerRequestError(format!("there is no node '{node}'"))) })
    }
}

struct Standalone;

impl FakeCluster for Standalone {}
