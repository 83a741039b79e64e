//! Tests the messages that shovels move, within one broker and between two.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::ops::Range;

use leveret_tests::{
    AMQPValue, Broker, Client, FieldTable, Management, Options, Outgoing, TIMEOUT, arguments,
    eventually, text, tool_ok,
};
use serde_json::{Value, json};

use crate::tls::Certificates;

pub(crate) const SHOVEL: &str = "/api/parameters/shovel/%2F/s";

/// Defines a local shovel from `from` to `to`, with `changes` applied. `null` removes a key.
#[track_caller]
pub(crate) fn define(broker: &Broker, changes: &Value) {
    let mut value = json!({
        "src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to",
        "reconnect-delay": 0.1,
    });
    let keys = value.as_object_mut().unwrap();
    keys.extend(changes.as_object().unwrap().clone());
    keys.retain(|_, value| !value.is_null());
    let body = json!({"value": value}).to_string();
    let (status, answer) = Management(broker.management()).request("PUT", SHOVEL, &body);
    assert!(status < 300, "{status} {answer}");
}

#[track_caller]
pub(crate) fn wait_for_status(broker: &Broker, part: &str) {
    eventually(part, TIMEOUT, || {
        Management(broker.management()).get("/api/shovels").to_string().contains(part).then_some(())
    });
}

#[track_caller]
pub(crate) fn wait_until_deleted(broker: &Broker) {
    eventually("the shovel deletes itself", TIMEOUT, || {
        (Management(broker.management()).request("GET", SHOVEL, "").0 == 404).then_some(())
    });
}

/// Connects, and declares the source and the destination with their arguments.
pub(crate) fn connect(broker: &Broker, from: FieldTable, to: FieldTable) -> Client {
    let mut client = Client::connect(broker);
    client.confirms(1);
    client.declare_durable(1, "from", from);
    client.declare_durable(1, "to", to);
    client
}

pub(crate) fn connect_plainly(broker: &Broker) -> Client {
    connect(broker, FieldTable::default(), FieldTable::default())
}

pub(crate) fn publish(client: &mut Client, numbers: Range<u64>) {
    for number in numbers {
        client.publish_confirmed(1, &Outgoing::number("from", number));
    }
}

/// Takes the messages `numbers` from a queue, in that order and each on its first delivery.
#[track_caller]
pub(crate) fn expect(client: &mut Client, queue: &str, numbers: Range<u64>) {
    for number in numbers {
        let message = eventually("a message", TIMEOUT, || client.get(1, queue, true));
        assert_eq!((message.number(), message.redelivered), (number, false));
    }
}

#[test]
fn every_ack_mode_moves_messages_between_brokers_in_order() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let (mut local, mut remote) = (connect_plainly(&here), connect_plainly(&there));
    let uri = format!("amqp://{}?frame_max=8192", there.amqp());
    let large: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    for mode in ["on-confirm", "on-publish", "no-ack"] {
        define(&here, &json!({"dest-uri": uri, "ack-mode": mode, "src-prefetch-count": 7}));
        publish(&mut local, 0..50);
        local.publish_confirmed(1, &Outgoing::new("", "from", large.clone()));
        expect(&mut remote, "to", 0..50);
        assert!(eventually("the large one", TIMEOUT, || remote.get(1, "to", true)).body == large);

        define(&here, &json!({"src-uri": uri, "ack-mode": mode}));
        publish(&mut remote, 50..100);
        expect(&mut local, "to", 50..100);
    }
}

#[test]
fn message_beyond_the_memory_limit_stays_at_the_source_in_every_ack_mode() {
    let memory = "LEVERET_RESOURCES_TOTAL_MEMORY_AVAILABLE_OVERRIDE_VALUE";
    let options = Options::default().set(memory, "200000000");
    let Some(here) = Broker::own(&options) else { return };
    let there = Broker::start();
    let (mut local, mut remote) = (connect_plainly(&here), connect_plainly(&there));
    publish(&mut remote, 0..3);
    remote.publish_confirmed(1, &Outgoing::new("", "from", vec![1; 25_000_001]));
    publish(&mut remote, 3..5);
    let uri = format!("amqp://{}", there.amqp());
    for mode in ["no-ack", "on-publish", "on-confirm"] {
        define(&here, &json!({"src-uri": uri, "ack-mode": mode, "reconnect-delay": 60}));
        wait_for_status(&here, "exceeds 25000000 bytes, the largest that this node's memory");
        assert_eq!(Management(here.management()).request("DELETE", SHOVEL, "").0, 204);
        eventually("the shovel leaves three messages", TIMEOUT, || {
            (remote.counts(1, "from") == (3, 0)).then_some(())
        });
    }
    expect(&mut local, "to", 0..3);
}

#[test]
fn tls_shovel_verifies_the_destination() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let certificates = Certificates::new("shovel");
    let there = Broker::with(&certificates.options());
    let (mut local, mut remote) = (connect_plainly(&here), connect_plainly(&there));
    publish(&mut local, 0..20);
    let ca = certificates.dir.join("ca.pem");
    let uri = format!("amqps://{}?cacertfile={}", there.amqp_tls(), ca.display());
    define(&here, &json!({"dest-uri": uri}));
    wait_for_status(&here, "not valid for name");
    define(&here, &json!({"dest-uri": format!("{uri}&server_name_indication=localhost")}));
    expect(&mut remote, "to", 0..20);
}

#[test]
fn delete_after_moves_an_exact_number_and_leaves_the_rest_untouched() {
    for kind in ["classic", "quorum"] {
        let Some(broker) = Broker::own(&Options::default()) else { return };
        let from = arguments([("x-queue-type", text(kind))]);
        let mut client = connect(&broker, from, FieldTable::default());
        publish(&mut client, 0..30);
        define(&broker, &json!({"src-delete-after": 11, "src-prefetch-count": 4}));
        wait_until_deleted(&broker);
        expect(&mut client, "to", 0..11);
        expect(&mut client, "from", 11..20);

        define(&broker, &json!({"src-delete-after": 12}));
        expect(&mut client, "to", 20..30);
        wait_for_status(&broker, r#""remaining":2"#);
        publish(&mut client, 30..40);
        wait_until_deleted(&broker);
        expect(&mut client, "to", 30..32);
        assert_eq!(client.counts(1, "to"), (0, 0));

        define(&broker, &json!({"src-delete-after": "queue-length"}));
        wait_until_deleted(&broker);
        expect(&mut client, "to", 32..40);
        assert_eq!(client.counts(1, "from"), (0, 0));
    }
}

#[test]
fn full_destination_blocks_without_using_the_delivery_limit() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let from =
        arguments([("x-queue-type", text("quorum")), ("x-delivery-limit", AMQPValue::LongInt(0))]);
    let to = arguments([
        ("x-max-length", AMQPValue::LongInt(5)),
        ("x-overflow", text("reject-publish")),
    ]);
    let mut client = connect(&broker, from, to);
    publish(&mut client, 0..30);
    define(&broker, &json!({}));
    wait_for_status(&broker, "nacks messages");
    client.prefetch(1, 1);
    client.consume(1, "to", "c", false);
    let mut numbers = Vec::new();
    while numbers.len() < 30 {
        let message = client.next_message(1);
        client.ack(1, message.delivery_tag, false);
        numbers.push(message.number());
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (0..30).collect::<Vec<_>>());
}

#[test]
fn deleted_destination_loses_nothing() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect_plainly(&broker);
    define(&broker, &json!({"dest-predeclared": true}));
    publish(&mut client, 0..1);
    expect(&mut client, "to", 0..1);
    let deleted = Management(broker.management()).request("DELETE", "/api/queues/%2F/to", "");
    assert_eq!(deleted.0, 204);
    publish(&mut client, 1..10);
    wait_for_status(&broker, "the queue does not exist");
    client.declare_durable(1, "to", FieldTable::default());
    expect(&mut client, "to", 1..10);
}

#[test]
fn exchange_source_is_forwarded_with_its_routing_key_and_headers() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect_plainly(&broker);
    let changes = json!({
        "src-queue": null, "src-exchange": "amq.topic", "src-exchange-key": "*",
        "dest-queue": null, "dest-exchange": "", "dest-add-forward-headers": true,
        "dest-publish-properties": {"app_id": "mover"},
    });
    define(&broker, &changes);
    wait_for_status(&broker, r#""state":"running""#);
    for key in ["unroutable", "to"] {
        client.publish_confirmed(1, &Outgoing::new("amq.topic", key, key));
    }
    let message = eventually("a message", TIMEOUT, || client.get(1, "to", true));
    assert_eq!((&*message.text(), message.properties().app_id()), ("to", Some(&b"mover"[..])));
    assert!(message.headers().get("x-shovelled").is_some());
}

#[test]
fn running_exchange_shovel_gets_a_durable_queue_when_the_level_rises_under_load() {
    let held = Options::default().set("LEVERET_CLUSTER_FEATURE_LEVEL_MAX", "1");
    let Some(broker) = Broker::own(&held) else { return };
    // The full destination keeps a backlog in the exclusive queue.
    let full = arguments([
        ("x-max-length", AMQPValue::LongInt(5)),
        ("x-overflow", text("reject-publish")),
    ]);
    let mut client = connect(&broker, FieldTable::default(), full);
    let source = json!({"src-queue": null, "src-exchange": "amq.fanout", "src-prefetch-count": 1});
    define(&broker, &source);
    wait_for_status(&broker, "running");
    let api = Management(broker.management());
    let mut n_published = 0_u64;
    let mut publish = |client: &mut Client| {
        client.publish_confirmed(1, &Outgoing::new("amq.fanout", "", n_published.to_be_bytes()));
        n_published += 1;
    };
    (0..30).for_each(|_| publish(&mut client));
    tool_ok("cluster", &broker.data_dir(), &["feature-level-max", "255"]);
    eventually("a durable queue", TIMEOUT, || {
        publish(&mut client);
        api.get("/api/queues").to_string().contains("shovel: s").then_some(())
    });
    let mut received = std::collections::BTreeSet::new();
    let mut receive = |client: &mut Client| {
        while let Some(message) = client.get(1, "to", true) {
            received.insert(message.number());
        }
        received.len() as u64
    };
    eventually("the exclusive queue is gone", TIMEOUT, || {
        receive(&mut client);
        (!api.get("/api/queues").to_string().contains("amq.gen")).then_some(())
    });
    publish(&mut client);
    eventually("every message", TIMEOUT, || (receive(&mut client) == n_published).then_some(()));
    assert!(!api.get("/api/shovels").to_string().contains("below feature level"));
}
