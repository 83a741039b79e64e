//! Tests of the HTTP API of Service Bus through its router, and of the deletion of idle entities.

use std::cell::Cell;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use leveret_amqp10::{Outbound, Value};
use leveret_amqp10_records::stored_form;
use leveret_model::{Command, Timestamp};
use leveret_service_bus::{SasKey, SasKeys};
use serde_json::json;

use super::idle::IdleWatch;
use super::idle_topics::TopicWatch;
use super::rest_message::{self, BATCH_MESSAGES_MAX};
use super::send::SEND_BYTES_MAX;
use super::{Keys, service_bus_router};
use crate::Client;
use crate::testing::{Fake, Reply, send};

const IDLE: &str = "<AutoDeleteOnIdle>PT5M</AutoDeleteOnIdle>";
const IDLE_MS: u64 = 300_000;
const BATCH: (&str, &str) = ("Content-Type", "application/vnd.microsoft.servicebus.json");

struct Bus {
    fake: Arc<Fake>,
    /// The path for which requests have a token, if they have one.
    scope: Option<&'static str>,
}

impl Bus {
    fn new() -> Self {
        Self { fake: Fake::new(), scope: Some("") }
    }

    async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Reply {
        let key = SasKey::new("k", "secret", "guest", "/");
        let mut request = Request::builder().method(method).uri(path).header("Host", "bus:1");
        if let Some(scope) = self.scope {
            let token = key.sign(&format!("sb://bus/{scope}"), u32::MAX.into());
            request = request.header("Authorization", token);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.extension(Client::Network("127.0.0.1:9".parse().unwrap()));
        let keys = Keys { all: Arc::new(SasKeys::new(vec![key])), screen: Arc::new(|_, _| Ok(())) };
        let router = service_bus_router(self.fake.state(), keys, "http");
        send(router, request.body(Body::from(body.to_owned())).unwrap()).await
    }

    async fn create(&self, kind: &str, path: &str, properties: &str) -> u16 {
        let tag = format!("{kind}Description");
        let entry = format!("<entry><content><{tag}>{properties}</{tag}></content></entry>");
        self.ask("PUT", path, &[], &entry).await.status.as_u16()
    }

    async fn post(&self, path: &str, headers: &[(&str, &str)], body: &str) -> u16 {
        self.ask("POST", path, headers, body).await.status.as_u16()
    }

    fn queues(&self) -> Vec<String> {
        let topology = self.fake.topology.lock().unwrap();
        let queues = topology.vhost("/").unwrap().queues();
        let mut names = Vec::from_iter(queues.map(|queue| queue.name.to_string()));
        names.sort();
        names
    }

    async fn sweep(&self, watch: &mut IdleWatch, now_ms: u64) {
        watch.sweep(&Arc::new(self.fake.state()), || Timestamp(now_ms)).await;
    }
}

#[tokio::test]
async fn entity_shows_its_times_and_its_target_as_a_uri() {
    let bus = Bus::new();
    assert_eq!(bus.create("Queue", "/target", "").await, 201);
    assert_eq!(bus.create("Queue", "/q", "<ForwardTo>target</ForwardTo>").await, 201);
    let shown = bus.ask("GET", "/q", &[], "").await.body;
    for wanted in ["<ForwardTo>sb://bus:1/target<", "<CreatedAt>1970-01-12T13:46:40Z<"] {
        assert!(shown.as_str().unwrap().contains(wanted), "{shown}");
    }
}

#[tokio::test]
async fn counts_that_no_leader_reports_fail_a_read_but_not_a_change() {
    let bus = Bus::new();
    *bus.fake.has_figures.lock().unwrap() = false;
    assert_eq!(bus.create("Queue", "/q", "").await, 201);
    for path in ["/q", "/$Resources/queues"] {
        assert_eq!(bus.ask("GET", path, &[], "").await.status, 503);
    }
}

#[tokio::test]
async fn refused_creation_leaves_no_queue() {
    let bus = Bus::new();
    bus.fake.call("PUT", "/api/vhost-limits/%2F/max-queues", Some(json!({"value": 1}))).await;
    assert_eq!(bus.create("Topic", "/t", "").await, 201);
    assert_eq!(bus.create("Queue", "/q", "").await, 400);
    assert_eq!(bus.create("Subscription", "/t/Subscriptions/s", "").await, 400);
    assert_eq!(bus.queues(), [""; 0]);
}

#[tokio::test]
async fn health_needs_no_token_and_hides_no_entity() {
    let mut bus = Bus::new();
    assert_eq!(bus.ask("GET", "/health", &[], "").await.status, 404);
    bus.scope = None;
    assert_eq!(bus.ask("GET", "/health", &[], "").await.body, json!({"status": "healthy"}));
    assert_eq!(bus.ask("GET", "/other", &[], "").await.status, 401);
}

#[tokio::test]
async fn send_takes_a_valid_request_whole_and_any_other_not_at_all() {
    let bus = Bus::new();
    bus.create("Queue", "/q", "").await;
    bus.create("Queue", "/sessions", "<RequiresSession>true</RequiresSession>").await;
    let batch = |n| format!("[{}]", vec![r#"{"Body": "a"}"#; n].join(","));
    let scheduled = ("BrokerProperties", r#"{"ScheduledEnqueueTimeUtc": "soon"}"#);
    let expired = ("BrokerProperties", r#"{"TimeToLive": -1}"#);
    assert_eq!(bus.post("/none/messages", &[], "").await, 410);
    assert_eq!(bus.post("/q", &[], "").await, 405);
    assert_eq!(bus.post("/q/$DeadLetterQueue/messages", &[], "").await, 400);
    assert_eq!(bus.post("/sessions/messages", &[], "").await, 400);
    assert_eq!(bus.post("/q/messages", &[scheduled], "").await, 400);
    assert_eq!(bus.post("/q/messages", &[expired], "").await, 400);
    assert_eq!(bus.post("/q/messages", &[BATCH], r#"[{"Body": "a"}, {"Body": 1}]"#).await, 400);
    assert_eq!(bus.post("/q/messages", &[BATCH], &batch(BATCH_MESSAGES_MAX + 1)).await, 400);
    assert_eq!(bus.post("/q/messages", &[], &"a".repeat(SEND_BYTES_MAX + 1)).await, 413);
    assert!(bus.fake.published.lock().unwrap().is_empty());

    assert_eq!(bus.post("/Q/messages", &[], &"a".repeat(SEND_BYTES_MAX)).await, 201);
    assert_eq!(bus.post("/q/messages", &[BATCH], &batch(BATCH_MESSAGES_MAX)).await, 201);
    let published = bus.fake.published.lock().unwrap();
    assert_eq!(published.len(), 1 + BATCH_MESSAGES_MAX);
    assert!(published.iter().all(|message| &*message.routing_key == "q"));
}

#[tokio::test]
async fn token_of_an_entity_called_messages_does_not_send_to_its_parent() {
    let mut bus = Bus::new();
    for path in ["/a", "/b", "/b/messages"] {
        bus.create("Queue", path, "").await;
    }
    bus.scope = Some("a/messages");
    assert_eq!(bus.post("/a/messages", &[], "").await, 201);
    assert_eq!(bus.post("/b/messages", &[], "").await, 401);
    bus.scope = Some("b/messages");
    assert_eq!(bus.post("/b/messages", &[], "").await, 401);
}

#[test]
fn headers_of_a_send_become_typed_properties() {
    let request = Request::post("/")
        .header("BrokerProperties", r#"{"Label": "order", "TimeToLive": 1.5, "State": "Active"}"#)
        .header("Authorization", "secret")
        .header("Amount", "5")
        .header("Code", r#""5""#)
        .header("Region", "eu");
    let messages = rest_message::read(request.headers_ref().unwrap(), b"body").unwrap();
    let [message] = &messages[..] else { panic!("not one message") };
    let stored = stored_form(&message.properties, &message.body, message.sections.view());
    let mut outbound = Outbound::default();
    let head = outbound.head(&stored);
    assert_eq!((head.properties.subject, head.header.ttl), (Some("order"), Some(1500)));
    assert!(head.header.durable);
    let wanted =
        [("amount", Value::Long(5)), ("code", Value::String("5")), ("region", Value::String("eu"))];
    assert_eq!(Vec::from_iter(head.application_properties.named()), wanted);
}

#[test]
fn due_time_of_a_send_is_read_in_both_forms() {
    for (text, ms) in [
        ("Sun, 06 Nov 1994 08:49:37 GMT", 784_111_777_000),
        ("1994-11-06T09:49:37.25+01:00", 784_111_777_250),
        ("0001-01-01T00:00:00Z", 0),
    ] {
        let properties = json!({"ScheduledEnqueueTimeUtc": text}).to_string();
        let request = Request::post("/").header("BrokerProperties", properties);
        let messages = rest_message::read(request.headers_ref().unwrap(), b"").unwrap();
        assert_eq!(messages[0].due, Some(Timestamp(ms)));
    }
}

#[tokio::test]
async fn send_is_scheduled_only_on_an_entity_and_within_ten_years() {
    let bus = Bus::new();
    bus.create("Topic", "/t", "").await;
    bus.fake.call("PUT", "/api/queues/%2F/plain", Some(json!({"durable": true}))).await;
    let soon = ("BrokerProperties", r#"{"ScheduledEnqueueTimeUtc": "1971-01-01T00:00:00Z"}"#);
    let late = ("BrokerProperties", r#"{"ScheduledEnqueueTimeUtc": "1981-01-01T00:00:00Z"}"#);
    assert_eq!(bus.post("/t/messages", &[soon], "").await, 201);
    assert_eq!(bus.post("/t/messages", &[late], "").await, 400);
    assert_eq!(bus.post("/plain/messages", &[soon], "").await, 400);
}

#[tokio::test]
async fn idle_entity_goes_with_its_dead_letter_queue_and_a_use_postpones_that() {
    let (bus, mut watch) = (Bus::new(), IdleWatch::default());
    bus.create("Topic", "/t", IDLE).await;
    bus.create("Subscription", "/t/Subscriptions/s", IDLE).await;
    for path in ["/idle", "/letters", "/sent"] {
        bus.create("Queue", path, IDLE).await;
    }
    bus.fake.fill("letters/$DeadLetterQueue", 1, 1);
    bus.sweep(&mut watch, 0).await;
    bus.fake.fill("sent", 1, 1);
    bus.fake.fill("t/Subscriptions/s", 1, 1);
    bus.sweep(&mut watch, IDLE_MS - 1).await;
    assert_eq!(bus.queues().len(), 8);
    bus.sweep(&mut watch, IDLE_MS).await;
    let left = ["letters", "letters/$DeadLetterQueue", "sent", "sent/$DeadLetterQueue"];
    assert_eq!(bus.queues(), left);
    bus.sweep(&mut watch, 2 * IDLE_MS).await;
    assert_eq!(bus.queues(), left[..2]);
}

#[tokio::test]
async fn dead_letter_queue_expires_after_an_interrupted_deletion() {
    let (bus, mut watch) = (Bus::new(), IdleWatch::default());
    bus.create("Queue", "/q", IDLE).await;
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None };
    bus.fake.topology.lock().unwrap().apply_command(&delete.into()).unwrap();
    bus.sweep(&mut watch, 0).await;
    assert_eq!(bus.queues(), ["q/$DeadLetterQueue"]);
    bus.sweep(&mut watch, IDLE_MS).await;
    assert_eq!(bus.queues(), [""; 0]);
}

#[tokio::test]
async fn idle_topic_goes_unless_it_is_updated() {
    let (bus, mut watch) = (Bus::new(), TopicWatch::default());
    let app = Arc::new(bus.fake.state());
    for path in ["/idle", "/updated"] {
        bus.create("Topic", path, IDLE).await;
    }
    watch.sweep(&app, || Timestamp(0)).await;
    let properties =
        format!("<TopicDescription>{IDLE}<UserMetadata>a</UserMetadata></TopicDescription>");
    let entry = format!("<entry><content>{properties}</content></entry>");
    bus.ask("PUT", "/updated", &[("If-Match", "*")], &entry).await;
    for (now_ms, wanted) in
        [(IDLE_MS - 1, [200, 200]), (IDLE_MS, [404, 200]), (2 * IDLE_MS, [404, 404])]
    {
        watch.sweep(&app, || Timestamp(now_ms)).await;
        for (path, status) in ["/idle", "/updated"].into_iter().zip(wanted) {
            assert_eq!(bus.ask("GET", path, &[], "").await.status, status, "{path} at {now_ms}");
        }
    }
}

/// Holds a sweep up at its first deletion, and runs `meanwhile`.
async fn stall(sweep: impl Future<Output = ()>, meanwhile: impl FnOnce()) {
    let turn = super::changes::wait_for_turn("/").await;
    tokio::join!(biased; sweep, async {
        meanwhile();
        drop(turn);
    });
}

#[tokio::test]
async fn slow_sweep_does_not_shorten_the_period_after_a_send() {
    // In one of the rounds, the sweep comes to the used queue after the idle one.
    for (idle, used) in [("a", "b"), ("b", "a")] {
        let (bus, mut watch) = (Bus::new(), IdleWatch::default());
        let app = Arc::new(bus.fake.state());
        for path in ["/a", "/b"] {
            bus.create("Queue", path, IDLE).await;
        }
        bus.sweep(&mut watch, 0).await;
        bus.fake.fill(used, 1, 1);
        let now_ms = Cell::new(IDLE_MS);
        let send = || {
            now_ms.set(IDLE_MS + 100_000);
            bus.fake.fill(used, 2, 2);
        };
        stall(watch.sweep(&app, || Timestamp(now_ms.get())), send).await;
        bus.sweep(&mut watch, now_ms.get() + IDLE_MS - 1).await;
        let queues = bus.queues();
        assert!(queues.contains(&used.to_owned()) && !queues.contains(&idle.to_owned()));
    }
}

#[tokio::test]
async fn send_during_a_slow_sweep_restarts_the_period_of_a_topic() {
    let (bus, mut watch) = (Bus::new(), TopicWatch::default());
    let app = Arc::new(bus.fake.state());
    bus.create("Topic", "/t", IDLE).await;
    watch.sweep(&app, || Timestamp(0)).await;
    let send = || *bus.fake.busy_exchange.lock().unwrap() = ("t".into(), 1);
    stall(watch.sweep(&app, || Timestamp(IDLE_MS)), send).await;
    assert_eq!(bus.ask("GET", "/t", &[], "").await.status, 200);
}

#[tokio::test]
async fn send_to_a_disabled_entity_is_forbidden() {
    let bus = Bus::new();
    for (kind, path) in [("Queue", "/q"), ("Topic", "/t")] {
        assert_eq!(bus.create(kind, path, "<Status>SendDisabled</Status>").await, 201);
        assert_eq!(bus.post(&format!("{path}/messages"), &[], "").await, 403);
    }
}

#[tokio::test]
async fn delete_of_a_schedule_queue_succeeds_and_leaves_it_to_its_topic() {
    let bus = Bus::new();
    assert_eq!(bus.create("Topic", "/t", "").await, 201);
    let declare = bus.fake.topology.lock().unwrap().missing_schedule_queues().remove(0);
    bus.fake.topology.lock().unwrap().apply(&declare, Timestamp(0)).unwrap();
    let path = "/api/queues/%2F/amq.scheduled.t";
    assert_eq!(bus.fake.call("DELETE", &format!("{path}?if-empty=true"), None).await.status, 401);
    assert_eq!(bus.fake.call("DELETE", path, None).await.status, 204);
    assert_eq!(bus.queues(), ["amq.scheduled.t"]);
}

#[tokio::test]
async fn waiting_delete_ends_when_its_request_is_dropped() {
    let bus = Bus::new();
    assert_eq!(bus.create("Queue", "/q", "").await, 201);
    let turn = super::changes::wait_for_turn("/").await;
    let patience = std::time::Duration::from_millis(50);
    assert!(tokio::time::timeout(patience, bus.ask("DELETE", "/q", &[], "")).await.is_err());
    drop(turn);
    assert_eq!(bus.create("Queue", "/q", "").await, 409);
}
