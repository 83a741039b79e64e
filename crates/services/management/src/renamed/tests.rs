//! Tests the released [`State`] with a broker that keeps most defaults of its traits.

use super::{State, metrics_router, router};
use crate::Client;
use crate::admin::Admin as _;
use crate::testing::{Fake, send};
use axum::body::Body;
use axum::http::Request;
use leveret_model::auth::{LoginCounts, LoginRequest, User};
use leveret_model::command::Outcome;
use leveret_model::view::traffic::{
    FlowView, PublisherView, RouteView, TailPage, TailPosition, Target, TooManyTails,
};
use leveret_model::view::{
    AdminError, AdminGet, AdminMessage, AdminPeek, AdminPublish, AdminPublishOutcome, Alarm,
    BoxFuture, ChannelFlows, ChannelView, ConnectionView, ConsumerView, DelayedMessageView,
    DeleteConditions, Distribution, ExchangeTotals, JobScope, ListenerView, NodeView, Proposer,
    PutMessage, QueueMetrics, Redrive, RedriveView, Registry, Resources, RoutedTotals, Standalone,
    Totals, Traffic, VhostTotals,
};
use leveret_model::{
    AuthError, BrokerError, ChannelKey, Command, ConnectionId, DeathCount, QueueId, QueueResidence,
    Stage, Timestamp, Topology, TopologyCommand,
};
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;

#[tokio::test]
async fn released_state_serves_the_api_and_refuses_the_features_that_it_lacks() {
    let fake = Fake::new();
    let state = released_state(&fake, None);
    for (method, path, body, status) in [
        ("PUT", "/api/queues/%2F/q", r#"{"durable": true}"#, 201),
        ("GET", "/api/queues/%2F/q", "", 200),
        ("GET", "/api/nodes", "", 200),
        ("GET", "/api/leveret/mqtt", "", 200),
        ("POST", "/api/leveret/redrives", r#"{"vhost": "/", "queue": "q"}"#, 202),
        ("GET", "/api/leveret/queues/%2F/q/browse", "", 400),
        ("GET", "/api/leveret/queues/%2F/q/publishers", "", 404),
        ("GET", "/api/leveret/messages/%2F/id", "", 400),
    ] {
        let request = Request::builder().method(method).uri(path).extension(Client::Trusted);
        let reply = send(router(state.clone()), request.body(Body::from(body)).unwrap()).await;
        assert_eq!(reply.status, status, "{method} {path}: {}", reply.body);
    }
    state.samples.take(&*state.registry, &*state.node, fake.now());
    assert!(!state.samples.archive().changes_since(0).is_empty());
    let request = Request::get("/metrics").body(Body::empty()).unwrap();
    let scraped = send(metrics_router(state, "/metrics"), request).await.body;
    assert!(scraped.as_str().unwrap().contains("\nrabbitmq_queues 1\n"), "{scraped}");
}

#[tokio::test]
async fn released_state_serves_the_traffic_of_its_registry_but_no_mqtt_tail() {
    let fake = Fake::new();
    fake.call("PUT", "/api/queues/%2F/q", Some(serde_json::json!({"durable": true}))).await;
    let api = router(released_state(&fake, Some(Box::new(OneRoute))));
    let get = |path: &str| {
        let request = Request::get(path).header("leveret-part", "own").extension(Client::Node(2));
        send(api.clone(), request.body(Body::empty()).unwrap())
    };
    assert_eq!(get("/api/leveret/queues/%2F/q/publishers").await.status, 200);
    assert_eq!(get("/api/leveret/queues/%2F/q/tail").await.body["skipped"], 7);
    let queue = get("/api/queues/%2F/q").await.body;
    assert_eq!(queue["incoming"][0]["exchange"]["name"], "amq.direct", "{queue}");
    let refusal = get("/api/leveret/mqtt/%2F/tail").await.body;
    assert_eq!(refusal["reason"], "this node has no MQTT listener");
}

#[tokio::test]
async fn routers_of_one_released_state_agree_on_the_time_of_an_unreported_link() {
    let fake = Fake::new();
    let shovel = serde_json::json!({"value": {
        "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b",
    }});
    fake.call("PUT", "/api/parameters/shovel/%2F/s", Some(shovel)).await;
    let state = released_state(&fake, None);
    let list = || {
        let request = Request::get("/api/shovels").extension(Client::Trusted);
        send(router(state.clone()), request.body(Body::empty()).unwrap())
    };
    list().await;
    // The fake's clock stands still, so the record is made older instead.
    state.samples.unreported_links.lock().unwrap().values_mut().for_each(|it| it.1 = Timestamp(7));
    assert_eq!(list().await.body[0]["leveret_since"], 7);
}

fn released_state(fake: &Arc<Fake>, traffic: Option<Box<dyn Traffic>>) -> State {
    let broker = Arc::new(Released(Arc::clone(fake), traffic));
    State {
        registry: broker.clone(),
        node: broker.clone(),
        propose: broker,
        cluster: Arc::new(Standalone),
        samples: Arc::default(),
        body_bytes_max: 10_000,
        hashing: fake.state().hashing,
    }
}

struct OneRoute;

impl Traffic for OneRoute {
    fn publishers(&self, _target: &Target, _now: Timestamp) -> Vec<PublisherView> {
        Vec::new()
    }

    fn routes(&self, _target: &Target, _now: Timestamp) -> Vec<RouteView> {
        vec![RouteView {
            exchange: "amq.direct".into(),
            queue: QueueId(1),
            n_messages: 7,
            rate: 0.0,
        }]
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
        let next = TailPosition { tail: 1, n_seen: 7 };
        Ok(TailPage { next, messages: Vec::new(), n_skipped: 7, is_interrupted: false })
    }

    fn sweep(&self, _now: Timestamp) {}
}

struct Released(Arc<Fake>, Option<Box<dyn Traffic>>);

impl Registry for Released {
    fn with_topology(&self, f: &mut dyn FnMut(&Topology)) {
        self.0.with_topology(f);
    }

    fn queue_figures(&self, id: QueueId) -> Option<QueueMetrics> {
        self.0.queue_metrics(id)
    }

    fn queue_residence(&self, id: QueueId) -> Option<QueueResidence> {
        self.0.queue_residence(id)
    }

    fn delayed(&self, id: QueueId, n: usize) -> Vec<DelayedMessageView> {
        self.0.delayed_messages(id, n)
    }

    fn login_counts(&self) -> Vec<LoginCounts> {
        Vec::new()
    }

    fn connections(&self) -> Vec<ConnectionView> {
        self.0.connections()
    }

    fn channels(&self) -> Vec<ChannelView> {
        self.0.channels()
    }

    fn consumers(&self) -> Vec<ConsumerView> {
        self.0.consumers()
    }

    fn totals(&self) -> Totals {
        self.0.totals()
    }

    fn times(&self, stage: Stage) -> Distribution {
        self.0.stage_times(stage)
    }

    fn exchange_totals(&self) -> Vec<ExchangeTotals> {
        self.0.exchange_totals()
    }

    fn routed(&self) -> Vec<RoutedTotals> {
        self.0.routed()
    }

    fn flows(&self) -> Vec<ChannelFlows> {
        self.0.channel_flows()
    }

    fn traffic(&self) -> Option<&dyn Traffic> {
        self.1.as_deref()
    }

    fn deaths(&self) -> Vec<DeathCount> {
        self.0.deaths()
    }

    fn vhost_totals(&self) -> HashMap<Arc<str>, VhostTotals> {
        self.0.vhost_totals()
    }
}

impl NodeView for Released {
    fn name(&self) -> &str {
        self.0.node_name()
    }

    fn cluster_name(&self) -> String {
        self.0.cluster_name()
    }

    fn product_version(&self) -> &str {
        self.0.product_version()
    }

    fn uptime_ms(&self) -> u64 {
        self.0.uptime_ms()
    }

    fn listeners(&self) -> Vec<ListenerView> {
        self.0.listeners()
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.0.alarms()
    }

    fn resources(&self) -> Resources {
        self.0.resources()
    }

    fn connection_max(&self) -> Option<u64> {
        self.0.connection_max()
    }

    fn data_dir(&self) -> String {
        self.0.data_dir()
    }
}

impl Proposer for Released {
    fn log_in(&self, login: &LoginRequest<'_>) -> Result<Arc<User>, AuthError> {
        self.0.log_in(login)
    }

    fn forget_login_counts(&self) {
        self.0.reset_login_counts();
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, BrokerError>> {
        self.0.propose(TopologyCommand::from_legacy(command))
    }

    fn delete_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
        only: DeleteConditions,
        user: &'a Arc<str>,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        self.0.delete_queue(vhost, name, only, user)
    }

    fn purge_queue<'a>(
        &'a self,
        vhost: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<u64, BrokerError>> {
        self.0.purge_queue(vhost, name)
    }

    fn cancel_delayed(&self, queue: QueueId, id: u64) -> bool {
        self.0.cancel_delayed(queue, id)
    }

    fn publish(
        &self,
        message: AdminPublish,
    ) -> BoxFuture<'_, Result<AdminPublishOutcome, AdminError>> {
        self.0.publish(message)
    }

    fn get(&self, _wanted: AdminGet) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn peek(&self, _wanted: AdminPeek) -> BoxFuture<'_, Result<Vec<AdminMessage>, AdminError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn put<'a>(
        &'a self,
        _vhost: &'a str,
        _queue: &'a str,
        _messages: Vec<PutMessage>,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(ready(Ok(())))
    }

    fn redrive(&self, wanted: Redrive) -> Option<u64> {
        self.0.start_job(wanted, JobScope::default()).ok()
    }

    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn redrives(&self) -> Vec<RedriveView> {
        self.0.jobs()
    }

    fn cancel_redrive(&self, id: u64) -> bool {
        self.0.cancel_job(id)
    }

    fn close_connection(&self, id: ConnectionId, reason: &str) -> bool {
        self.0.close_connection(id, reason)
    }
}
