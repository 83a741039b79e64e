//! Tests federated queues between the vhosts of a broker, and in a cluster.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::ops::Range;
use std::time::Duration;

use leveret_tests::codec::{Properties, PropertiesWriter, ValueView};
use leveret_tests::mirrored::{QUEUE, wait_for_failover, wait_in_sync};
use leveret_tests::node::cluster;
use leveret_tests::{
    AMQPValue, Broker, Client, FieldTable, Login, Management, Options, Outgoing, TIMEOUT,
    arguments, basic, eventually, pause, queue, text,
};
use serde_json::{Value, json};

/// How long a link that must not pull is watched.
const SILENCE: Duration = Duration::from_millis(300);

const PREFETCH: u32 = 10;

#[track_caller]
fn put(broker: &Broker, path: &str, body: &Value) {
    let api = Management(broker.management());
    let (status, answer) = api.request("PUT", &format!("/api/{path}"), &body.to_string());
    assert!(matches!(status, 201 | 204), "{path}: {status} {answer}");
}

/// Creates a vhost, and returns a client of it.
fn site(broker: &Broker, vhost: &'static str) -> Client {
    put(broker, &format!("vhosts/{vhost}"), &json!({}));
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    put(broker, &format!("permissions/{vhost}/guest"), &all);
    let mut client = Client::login(broker.amqp(), &Login { vhost, ..<_>::default() });
    client.open(1);
    client
}

/// Federates the queues of a vhost with those at `uri`, and waits for the link.
fn federate(broker: &Broker, vhost: &str, uri: &str, mut definition: Value) {
    let upstream = json!({"uri": uri, "prefetch-count": PREFETCH, "reconnect-delay": 1});
    put(broker, &format!("parameters/federation-upstream/{vhost}/up"), &json!({"value": upstream}));
    definition["federation-upstream"] = json!("up");
    let policy = json!({"pattern": "", "apply-to": "queues", "definition": definition});
    put(broker, &format!("policies/{vhost}/federate"), &policy);
    eventually("the link runs", TIMEOUT, || {
        let links = Management(broker.management()).get(&format!("/api/federation-links/{vhost}"));
        (links[0]["status"] == "running").then_some(())
    });
}

fn uri(broker: &Broker, vhost: &str) -> String {
    format!("amqp://guest:guest@{}/{vhost}", broker.amqp())
}

/// Starts a broker with the vhosts `up` and `down`, and returns it with a client of each.
fn two_sites() -> Option<(Broker, Client, Client)> {
    let broker = Broker::own(&Options::default())?;
    let (up, down) = (site(&broker, "up"), site(&broker, "down"));
    Some((broker, up, down))
}

fn publish(client: &mut Client, numbers: Range<u64>) {
    numbers.for_each(|number| client.publish_later(1, &Outgoing::number(QUEUE, number)));
    client.counts(1, QUEUE);
}

/// Receives and acknowledges these messages, in order.
#[track_caller]
fn receive(client: &mut Client, numbers: Range<u64>) {
    for number in numbers {
        let message = client.next_message(1);
        assert_eq!(message.number(), number);
        client.ack(1, message.delivery_tag, false);
    }
}

#[track_caller]
fn wait_for_consumers(client: &mut Client, n: u32) {
    eventually("the consumer count", TIMEOUT, || (client.counts(1, QUEUE).1 == n).then_some(()));
}

fn consume_one_by_one(client: &mut Client) {
    client.prefetch(1, 1);
    client.consume(1, QUEUE, "worker", false);
}

#[test]
fn queue_pulls_only_for_an_idle_consumer_and_at_most_one_prefetch_ahead() {
    for kind in ["classic", "quorum"] {
        let Some((broker, mut up, mut down)) = two_sites() else { return };
        down.declare_durable(1, QUEUE, arguments([("x-queue-type", text(kind))]));
        federate(&broker, "down", &uri(&broker, "up"), json!({}));
        up.declare_durable(1, QUEUE, arguments([("x-queue-type", text(kind))]));
        publish(&mut up, 0..100);
        pause(SILENCE);
        assert_eq!((up.counts(1, QUEUE), down.counts(1, QUEUE)), ((100, 0), (0, 0)));

        consume_one_by_one(&mut down);
        let first = down.next_message(1);
        wait_for_consumers(&mut up, 0);
        let n_left = up.counts(1, QUEUE).0;
        assert!(n_left >= 100 - PREFETCH, "{n_left} are left");
        down.ack(1, first.delivery_tag, false);
        receive(&mut down, 1..100);
        assert_eq!(down.message_within(1, SILENCE), None);
    }
}

#[test]
fn pulled_message_records_its_origin_and_loses_its_user_id() {
    let Some((broker, mut up, mut down)) = two_sites() else { return };
    down.declare(1, QUEUE);
    federate(&broker, "down", &uri(&broker, "up"), json!({}));
    let (exchange, routing_key) = ("amq.direct".into(), "key".into());
    up.call(1, queue::Bind { queue: QUEUE.into(), exchange, routing_key, ..<_>::default() });
    let properties = PropertiesWriter { user_id: Some(b"guest"), ..<_>::default() };
    up.publish(1, &Outgoing::new("amq.direct", "key", "body").with(&properties));
    down.consume(1, QUEUE, "worker", true);

    let message = down.next_message(1);
    assert_eq!((&*message.exchange, &*message.routing_key), ("", QUEUE));
    let properties = Properties::new(&message.properties);
    assert_eq!(properties.user_id(), None);
    let header = |key: &str| properties.headers().unwrap().get(key).unwrap();
    assert_eq!(header("x-original-exchange").as_str(), Some("amq.direct"));
    assert_eq!(header("x-original-routing-key").as_str(), Some("key"));
    let ValueView::Array(visits) = header("x-received-from") else { panic!("no array") };
    let Some(Ok(ValueView::Table(visit))) = visits.iter().next() else { panic!("no table") };
    let uri = format!("amqp://{}/up", broker.amqp());
    assert_eq!(visit.get("uri").unwrap().as_str(), Some(&*uri));
}

#[test]
fn queues_that_are_federated_with_each_other_do_not_bounce_messages() {
    let Some((broker, mut up, mut down)) = two_sites() else { return };
    down.declare(1, QUEUE);
    federate(&broker, "down", "amqp:///up", json!({}));
    federate(&broker, "up", "amqp:///down", json!({}));
    down.consume(1, QUEUE, "worker", false);
    wait_for_consumers(&mut up, 1);
    pause(SILENCE);
    assert_eq!(down.counts(1, QUEUE).1, 1, "the link's consumer has created demand");

    // The upstream's own consumer comes first.
    up.consume(1, QUEUE, "worker", false);
    wait_for_consumers(&mut down, 2);
    publish(&mut up, 0..20);
    receive(&mut up, 0..20);
    up.call(1, basic::Cancel { consumer_tag: "worker".into(), nowait: false });
    wait_for_consumers(&mut down, 1);
    publish(&mut up, 20..40);
    receive(&mut down, 20..40);
}

#[test]
fn queue_with_a_length_limit_drops_no_pulled_message() {
    let limits = [("x-max-length", 2), ("x-max-length", 0), ("x-max-length-bytes", 20)];
    for (limit, value) in limits {
        let Some((broker, mut up, mut down)) = two_sites() else { return };
        up.declare(1, QUEUE);
        publish(&mut up, 0..50);
        down.declare_durable(1, QUEUE, arguments([(limit, AMQPValue::LongInt(value))]));
        federate(&broker, "down", &uri(&broker, "up"), json!({}));
        consume_one_by_one(&mut down);
        wait_for_consumers(&mut down, 1);
        pause(SILENCE);
        receive(&mut down, 0..50);
    }
}

#[test]
fn busy_consumers_do_not_delete_an_auto_delete_upstream_queue() {
    let Some((broker, mut up, mut down)) = two_sites() else { return };
    up.call(1, queue::Declare { queue: QUEUE.into(), auto_delete: true, ..<_>::default() });
    publish(&mut up, 0..50);
    down.declare(1, QUEUE);
    federate(&broker, "down", &uri(&broker, "up"), json!({}));
    consume_one_by_one(&mut down);
    let first = down.next_message(1);
    pause(SILENCE);
    assert_eq!(up.counts(1, QUEUE), (50 - PREFETCH, 1));
    down.ack(1, first.delivery_tag, false);
    receive(&mut down, 1..50);
}

#[test]
fn link_outlives_the_deletion_of_either_queue() {
    let Some((broker, mut up, mut down)) = two_sites() else { return };
    let delete = || queue::Delete { queue: QUEUE.into(), ..<_>::default() };
    down.declare(1, QUEUE);
    federate(&broker, "down", &uri(&broker, "up"), json!({}));
    down.consume(1, QUEUE, "worker", false);
    wait_for_consumers(&mut up, 1);
    up.call(1, delete());
    eventually("the link declares the queue again", TIMEOUT, || {
        let path = format!("/api/queues/up/{QUEUE}");
        (Management(broker.management()).request("GET", &path, "").0 == 200).then_some(())
    });
    publish(&mut up, 0..5);
    receive(&mut down, 0..5);

    // These messages may reach the link before it has learnt of the deletion.
    down.call(1, delete());
    publish(&mut up, 5..50);
    let mut down = site(&broker, "down");
    down.declare(1, QUEUE);
    down.consume(1, QUEUE, "worker", true);
    let mut missing: Vec<u64> = (5..50).collect();
    while !missing.is_empty() {
        let number = down.next_message(1).number();
        missing.retain(|other| *other != number);
    }
}

#[test]
fn link_follows_the_leader_and_serves_a_consumer_on_another_node() {
    let Some(upstream) = Broker::own(&Options::default()) else { return };
    let Some(mut nodes) = cluster() else { return };
    let mut up = site(&upstream, "up");
    Client::connect(nodes[0].broker()).declare_durable(1, QUEUE, FieldTable::default());
    let mirrored = json!({"ha-mode": "all", "ha-sync-mode": "automatic"});
    federate(nodes[0].broker(), "%2f", &uri(&upstream, "up"), mirrored);
    let leader = wait_in_sync(&nodes);
    let mut down = Client::connect(nodes[(leader + 1) % 3].broker());
    consume_one_by_one(&mut down);
    publish(&mut up, 0..100);
    receive(&mut down, 0..25);

    nodes[leader].kill();
    wait_for_failover(&nodes, leader);
    let mut missing: Vec<u64> = (25..100).collect();
    while !missing.is_empty() {
        let message = down.next_message(1);
        missing.retain(|number| *number != message.number());
        down.ack(1, message.delivery_tag, false);
    }
}

#[test]
fn paused_link_keeps_its_upstream_queue_from_expiring() {
    const EXPIRES_MS: u32 = 3000;
    let Some((broker, mut up, mut down)) = two_sites() else { return };
    for kind in ["classic", "quorum"] {
        up.declare_durable(1, kind, arguments([("x-queue-type", text(kind))]));
        down.declare_durable(1, kind, FieldTable::default());
        up.publish_later(1, &Outgoing::number(kind, 7));
    }
    let policy = json!({"pattern": "", "definition": {"expires": EXPIRES_MS}});
    put(&broker, "policies/up/expire", &policy);
    federate(&broker, "down", &uri(&broker, "up"), json!({}));
    pause(Duration::from_millis((2 * EXPIRES_MS).into()));
    assert_eq!([up.counts(1, "classic"), up.counts(1, "quorum")], [(1, 0); 2]);
}
