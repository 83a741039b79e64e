//! Tests the link of a federated queue against scripted brokers, in virtual time.

use leveret_codec::{Properties, PropertiesWriter};
use leveret_model::view::{LinkKind, LinkState};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::Identity;
use crate::amqp::Request;
use crate::testing::{Harness, Peer, Script, Seen};

const URI: &str = "amqp:///up";
const NO_PROPERTIES: &[u8] = &[0, 0];

fn table<const N: usize>(fields: [(&str, Value); N]) -> Table {
    Table(fields.map(|(key, value)| (key.to_owned(), value)).into())
}

fn queue() -> FederatedQueue {
    FederatedQueue {
        id: QueueId(1),
        vhost: "down".into(),
        name: "q".into(),
        durable: true,
        auto_delete: false,
        arguments: table([("x-max-priority", Value::Int(3))]),
        expires: false,
        room_messages: None,
        room_bytes: None,
    }
}

fn consume() -> Seen {
    let arguments = table([("x-priority", Value::Long(-1))]);
    let tag = "federation-link-u".into();
    Seen::Consume { queue: "source".into(), tag, no_ack: false, arguments }
}

fn ack(tag: u64) -> Seen {
    Seen::Ack { tag, multiple: true }
}

/// A link between two scripted brokers.
struct Bench {
    harness: Harness,
    task: JoinHandle<Result<Ending, LinkError>>,
    up: Peer,
    down: Peer,
    /// The upstream's requests before any demand.
    setup: Vec<Seen>,
}

impl Bench {
    async fn new(queue: FederatedQueue, options: &[(&str, ParameterValue)]) -> Self {
        Self::with_upstream(queue, options, Script::default()).await
    }

    async fn with_upstream(
        queue: FederatedQueue,
        options: &[(&str, ParameterValue)],
        script: Script,
    ) -> Self {
        let mut fields = vec![("uri".into(), URI.into()), ("queue".into(), "source".into())];
        fields.extend(options.iter().map(|(key, value)| ((*key).into(), value.clone())));
        let selected = Selected { name: "u".into(), value: ParameterValue::Object(fields) };
        let mut harness = Harness::new(LinkKind::FederatedQueue);
        let task = harness.spawn(QueueLink::new(queue, &selected, "p").unwrap());
        let down = harness.accept().await;
        let mut up = harness.accept_with(script).await;
        let setup = up.quiet().await;
        Self { harness, task, up, down, setup }
    }

    /// Sets the demand, and returns the link's immediate reaction at the upstream.
    async fn demand(&mut self, demand: bool) -> Vec<Seen> {
        self.harness.demand.send_replace(demand);
        self.up.quiet().await
    }

    /// Delivers `n` messages, and returns the number of messages that the link publishes.
    async fn deliver(&mut self, n: usize, body: &[u8]) -> usize {
        for _ in 0..n {
            self.up.deliver("x", "k", NO_PROPERTIES, body);
        }
        self.down.quiet().await.len()
    }

    /// Forwards a message with the user id `me`, and returns its headers and user id afterwards.
    async fn forward(&mut self, headers: &Table) -> (Table, Option<Vec<u8>>) {
        let headers = headers.to_bytes();
        let properties =
            PropertiesWriter { headers: Some(&headers), user_id: Some(b"me"), ..<_>::default() };
        self.up.deliver("x", "k", &properties.to_bytes().unwrap(), b"body");
        let published = self.down.published().await;
        assert_eq!((&*published.exchange, &*published.routing_key), ("", "q"));
        assert!(published.mandatory);
        let properties = Properties::new(&published.properties);
        let headers = Table::try_from(properties.headers().unwrap()).unwrap();
        (headers, properties.user_id().map(Vec::from))
    }
}

fn refusing(mut rule: impl FnMut(&Request) -> bool + Send + 'static, code: u16) -> Script {
    Script { rule: Box::new(move |request| rule(request).then_some(code)), ..Script::default() }
}

#[tokio::test(start_paused = true)]
async fn missing_upstream_queue_is_declared_like_the_federated_one() {
    let script = refusing(|request| matches!(request, Request::CheckQueue { .. }), 404);
    let bench = Bench::with_upstream(queue(), &[], script).await;
    let (name, arguments) = (String::from("source"), queue().arguments);
    let check = Request::CheckQueue { name: name.clone() };
    let declare = Request::DeclareQueue {
        name,
        durable: true,
        exclusive: false,
        auto_delete: false,
        arguments,
    };
    assert_eq!(bench.setup, [check, declare].map(Seen::Request));
    assert_eq!((bench.down.identity, &*bench.down.vhost), (Identity::Downstream, "down"));
    assert_eq!(bench.harness.state(), LinkState::Running);
}

#[tokio::test(start_paused = true)]
async fn existing_upstream_queue_may_differ_and_needs_no_configure_permission() {
    for code in [403, 406] {
        let script = refusing(|request| matches!(request, Request::DeclareQueue { .. }), code);
        let mut bench = Bench::with_upstream(queue(), &[], script).await;
        assert_eq!(bench.demand(true).await, [Seen::Qos(1000), consume()]);
    }
}

#[tokio::test(start_paused = true)]
async fn upstream_queue_that_cannot_be_declared_fails_the_attempt() {
    let rule = |request: &Request| match request {
        Request::CheckQueue { .. } => Some(404),
        _ => Some(403),
    };
    let script = Script { rule: Box::new(rule), ..Script::default() };
    let bench = Bench::with_upstream(queue(), &[], script).await;
    assert_eq!(bench.task.await.unwrap().unwrap_err().reply_code(), Some(403));
}

#[tokio::test(start_paused = true)]
async fn short_lapses_of_demand_withhold_acks_and_cause_no_cancel() {
    let mut bench = Bench::new(queue(), &[]).await;
    bench.demand(true).await;
    for tag in 1..=100 {
        bench.deliver(1, b"").await;
        bench.demand(false).await;
        bench.down.confirm(tag, false);
        sleep(LINGER / 2).await;
        assert_eq!(bench.up.quiet().await, []);
        assert_eq!(bench.demand(true).await, [ack(tag)]);
    }
}

#[tokio::test(start_paused = true)]
async fn lasting_lapse_cancels_before_the_acks_and_demand_consumes_again() {
    let mut bench = Bench::new(queue(), &[]).await;
    bench.demand(true).await;
    bench.deliver(3, b"").await;
    bench.demand(false).await;
    bench.down.confirm(2, true);
    sleep(LINGER).await;
    assert_eq!(bench.up.quiet().await, [Seen::Cancel, ack(2)]);
    // The unconfirmed message may yet end this demand.
    assert_eq!(bench.demand(true).await, []);
    bench.down.confirm(3, true);
    assert_eq!(bench.up.quiet().await, [Seen::Qos(1000), consume(), ack(3)]);
}

#[tokio::test(start_paused = true)]
async fn no_ack_link_cancels_at_once() {
    let mut bench = Bench::new(queue(), &[("ack-mode", "no-ack".into())]).await;
    assert_eq!(bench.demand(true).await, [consume()]);
    bench.harness.demand.send_replace(false);
    sleep(LINGER / 10).await;
    assert_eq!(bench.up.quiet().await, [Seen::Cancel]);
}

#[tokio::test(start_paused = true)]
async fn consumer_of_an_auto_delete_queue_stays_and_uses_acks() {
    let auto_delete = FederatedQueue { auto_delete: true, ..queue() };
    let mut bench = Bench::new(auto_delete, &[("ack-mode", "no-ack".into())]).await;
    assert_eq!(bench.demand(true).await, [Seen::Qos(1000), consume()]);
    bench.demand(false).await;
    sleep(RENEWAL_INTERVAL_MAX / 2).await;
    assert_eq!(bench.up.quiet().await, []);
}

#[tokio::test(start_paused = true)]
async fn prefetch_is_lowered_to_the_length_limit() {
    for (configured, room, expected) in [(10, 3, 3), (10, 0, 1), (10, 99, 10), (0, 1 << 40, 65535)]
    {
        let limited = FederatedQueue { room_messages: Some(room), ..queue() };
        let mut bench = Bench::new(limited, &[("prefetch-count", configured.into())]).await;
        assert_eq!(bench.demand(true).await[0], Seen::Qos(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn messages_beyond_the_byte_limit_wait_in_the_link_for_demand() {
    let mut bench = Bench::new(FederatedQueue { room_bytes: Some(2500), ..queue() }, &[]).await;
    bench.demand(true).await;
    assert_eq!(bench.deliver(5, &[0; 1000]).await, 2);
    bench.demand(false).await;
    bench.down.confirm(2, true);
    sleep(RENEWAL_INTERVAL_MAX / 2).await;
    assert_eq!(
        (bench.up.quiet().await, bench.down.quiet().await),
        (vec![Seen::Cancel, ack(2)], vec![])
    );
    assert_eq!(bench.harness.state(), LinkState::Running);

    assert_eq!(bench.demand(true).await, [], "the link has messages left");
    assert_eq!(bench.down.quiet().await.len(), 2);
    bench.demand(false).await;
    bench.down.confirm(4, true);
    bench.harness.stop.send_replace(true);
    assert_eq!(bench.up.quiet().await, [ack(4), Seen::Requeue { tag: 0 }, Seen::Closed]);
    assert_eq!(bench.task.await.unwrap(), Ok(Ending::Stopped));
}

#[tokio::test(start_paused = true)]
async fn message_larger_than_the_byte_limit_is_forwarded_alone() {
    let mut bench = Bench::new(FederatedQueue { room_bytes: Some(10), ..queue() }, &[]).await;
    bench.demand(true).await;
    assert_eq!(bench.deliver(2, &[0; 1000]).await, 1);
    bench.down.confirm(1, true);
    assert_eq!(bench.down.quiet().await.len(), 1);
}

fn visit(uri: &str, n_visits: i64) -> Value {
    Value::Table(table([
        ("uri", uri.into()),
        ("queue", "q".into()),
        ("redelivered", false.into()),
        ("visit-count", Value::Long(n_visits)),
    ]))
}

#[tokio::test(start_paused = true)]
async fn first_link_records_the_address_and_disarms_cc() {
    let mut bench = Bench::new(queue(), &[]).await;
    bench.demand(true).await;
    let cc = Value::from(vec![Value::from("other")]);
    let sent =
        table([("CC", cc.clone()), ("x-original-exchange", "stale".into()), ("a", 1.into())]);
    let expected = table([
        ("x-original-cc", cc),
        ("a", 1.into()),
        ("x-original-exchange", "x".into()),
        ("x-original-routing-key", "k".into()),
        ("x-received-from", vec![visit(URI, 1)].into()),
    ]);
    assert_eq!(bench.forward(&sent).await, (expected, None));
}

#[tokio::test(start_paused = true)]
async fn returning_message_counts_its_visits_and_keeps_its_first_address() {
    let mut bench = Bench::new(queue(), &[("trust-user-id", ParameterValue::Bool(true))]).await;
    bench.demand(true).await;
    let headers = |visits: Vec<Value>| {
        table([("x-original-exchange", "first".into()), ("x-received-from", visits.into())])
    };
    let sent = headers(vec![visit("amqp://other", 3), "junk".into(), visit(URI, 3)]);
    let expected = headers(vec![visit(URI, 4), visit("amqp://other", 3), "junk".into()]);
    assert_eq!(bench.forward(&sent).await, (expected, Some(b"me".into())));
}

#[tokio::test(start_paused = true)]
async fn upstream_queue_that_can_lose_messages_at_rabbitmq_gets_a_warning() {
    for (reply_text, expected) in [
        ("inequivalent arg 'auto_delete' for queue 'source'", Some("is auto-delete")),
        ("inequivalent arg 'x-queue-type' for queue 'source'", Some("delivery limit")),
        ("inequivalent arg 'x-expires': received none but current is '9'", Some("x-expires")),
        ("", None),
    ] {
        let rule = Box::new(move |request: &Request| {
            (matches!(request, Request::DeclareQueue { .. }) && expected.is_some()).then_some(406)
        });
        let script = Script { version: Some("4.3.0"), reply_text, rule, ..Script::default() };
        let bench = Bench::with_upstream(queue(), &[], script).await;
        let fields = bench.harness.cx.status.fields();
        let warning = fields.iter().find(|it| it.0 == "warning").and_then(|it| it.1.as_str());
        assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
        assert!(
            warning.zip(expected).is_none_or(|(text, part)| text.contains(part)),
            "{warning:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn expiring_upstream_queue_is_renewed_unless_it_is_empty_and_both_expire() {
    let reply_text = "inequivalent arg 'x-expires' for queue 'source': received none but current \
                      is the value '3000' of type 'long'";
    for (expires, n_messages, n_renewals) in [(false, 0, 5), (true, 1, 5), (true, 0, 1)] {
        let differing = refusing(|request| matches!(request, Request::DeclareQueue { .. }), 406);
        let script = Script { reply_text, n_messages, ..differing };
        let mut bench =
            Bench::with_upstream(FederatedQueue { expires, ..queue() }, &[], script).await;
        sleep(Duration::from_millis(5500)).await;
        let check = || Seen::Request(Request::CheckQueue { name: "source".into() });
        assert_eq!(bench.up.quiet().await, Vec::from_iter((0..n_renewals).map(|_| check())));
    }
}
