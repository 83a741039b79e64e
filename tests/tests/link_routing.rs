//! Tests that the messages of links reach the queues that they are meant for, once: with `CC` and
//! `BCC` headers, a destination that dead-letters refusals, and an exchange that is declared again.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::node::cluster;
use leveret_tests::{
    Broker, Client, Management, Options, TIMEOUT, basic, eventually, uri_without_links,
};
use serde_json::{Value, json};

const SHOVELS: &str = "/api/shovels";
const FEDERATION: &str = "/api/federation-links";

#[track_caller]
fn send(broker: &Broker, verb: &str, path: &str, body: &Value) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (status, answer) = Management(broker.management()).request(verb, path, &body);
    assert!(status < 300, "{verb} {path}: {status} {answer}");
    answer
}

fn uri(broker: &Broker) -> String {
    format!("amqp://guest:guest@{}", broker.amqp())
}

fn declare(broker: &Broker, queue: &str, arguments: &Value) {
    let body = json!({"durable": true, "arguments": arguments});
    send(broker, "PUT", &format!("/api/queues/%2F/{queue}"), &body);
}

/// Declares the exchange `x`, and queues that are bound to it with their names as keys.
fn declare_exchange(broker: &Broker, kind: &str, queues: &[&str]) {
    send(broker, "PUT", "/api/exchanges/%2F/x", &json!({"type": kind}));
    for queue in queues {
        declare(broker, queue, &json!({}));
        bind(broker, queue, queue);
    }
}

fn bind(broker: &Broker, queue: &str, key: &str) {
    send(broker, "POST", &format!("/api/bindings/%2F/e/x/q/{queue}"), &json!({"routing_key": key}));
}

fn publish(broker: &Broker, exchange: &str, key: &str, headers: &Value) {
    let message = json!({
        "routing_key": key, "payload": key, "payload_encoding": "string",
        "properties": {"headers": headers},
    });
    let path = format!("/api/exchanges/%2F/{exchange}/publish");
    assert_eq!(send(broker, "POST", &path, &message)["routed"], true);
}

/// Waits for a message and returns its headers.
fn take(broker: &Broker, queue: &str) -> Value {
    let get = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
    eventually(&format!("a message in {queue}"), TIMEOUT, || {
        let messages = send(broker, "POST", &format!("/api/queues/%2F/{queue}/get"), &get);
        Some(messages.get(0)?["properties"]["headers"].clone())
    })
}

fn length(broker: &Broker, queue: &str) -> u32 {
    Client::connect(broker).counts(1, queue).0
}

/// Waits until the status of the only link in a listing satisfies `is_reached`, and returns it.
#[track_caller]
fn status(broker: &Broker, listing: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    eventually("the link's status", TIMEOUT, || {
        Management(broker.management()).get(listing).get(0).filter(|it| is_reached(it)).cloned()
    })
}

fn is_running(status: &Value) -> bool {
    status["leveret_state"] == "running"
}

/// Defines a shovel from a local source to the queue `to`.
fn shovel(broker: &Broker, name: &str, destination: &str, mut value: Value) {
    value["src-uri"] = json!("amqp://");
    value["dest-uri"] = json!(destination);
    value["dest-queue"] = json!("to");
    send(broker, "PUT", &format!("/api/parameters/shovel/%2F/{name}"), &json!({"value": value}));
}

fn federate(broker: &Broker, upstream: &str) {
    let value = json!({"value": {"uri": upstream}});
    send(broker, "PUT", "/api/parameters/federation-upstream/%2F/up", &value);
    let policy = json!({"pattern": "^x$", "definition": {"federation-upstream": "up"}});
    send(broker, "PUT", "/api/policies/%2F/federate", &policy);
}

#[test]
fn shovel_binds_again_to_an_exchange_that_is_declared_again() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    declare_exchange(&broker, "fanout", &[]);
    shovel(&broker, "s", "amqp://", json!({"src-exchange": "x"}));
    status(&broker, SHOVELS, is_running);
    send(&broker, "DELETE", "/api/exchanges/%2F/x", &Value::Null);
    declare_exchange(&broker, "fanout", &[]);
    eventually("the binding is back", TIMEOUT, || {
        Management(broker.management()).get("/api/exchanges/%2F/x/bindings/source").get(0).cloned()
    });
    publish(&broker, "x", "", &json!({"n": 1}));
    assert_eq!(take(&broker, "to")["n"], 1);
}

#[test]
fn shovel_to_a_queue_reaches_none_that_a_cc_header_names() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let cc = json!(["from", "other"]);
    for (destination, header) in [
        ("amqp://".to_owned(), "CC"),
        (uri(&broker), "CC"),
        (uri_without_links(&broker), "x-original-cc"),
    ] {
        declare(&broker, "other", &json!({}));
        shovel(&broker, "s", &destination, json!({"src-queue": "from"}));
        let address = destination.rsplit(['@', '/']).next().unwrap();
        status(&broker, SHOVELS, |it| {
            is_running(it) && it["dest_uri"].as_str().is_some_and(|uri| uri.contains(address))
        });
        // A copy in another queue must not hide that the destination is missing.
        send(&broker, "DELETE", "/api/queues/%2F/to", &Value::Null);
        publish(&broker, "amq.default", "other", &json!({"CC": cc}));
        status(&broker, SHOVELS, |it| it["forwarded"] == 1 && it["pending"] == 0);
        assert_eq!(take(&broker, "to"), json!({header: cc}));
        take(&broker, "other");
        assert_eq!(["from", "other", "to"].map(|queue| length(&broker, queue)), [0; 3]);
    }
}

#[test]
fn cc_header_in_the_definition_of_a_shovel_is_routed() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    for queue in ["from", "other"] {
        declare(&broker, queue, &json!({}));
    }
    publish(&broker, "amq.default", "from", &json!({}));
    let properties = json!({"headers": {"CC": ["other"]}});
    let value = json!({"src-queue": "from", "dest-publish-properties": properties});
    shovel(&broker, "s", "amqp://", value);
    assert_eq!(take(&broker, "other"), take(&broker, "to"));
}

#[test]
fn federated_exchange_routes_by_bcc_keys_and_does_not_reveal_them() {
    let Some(down) = Broker::own(&Options::default()) else { return };
    let up = Broker::start();
    declare_exchange(&down, "direct", &["a", "b"]);
    federate(&down, &uri(&up));
    status(&down, FEDERATION, is_running);
    publish(&up, "x", "unbound", &json!({"BCC": ["a"], "n": 1}));
    publish(&up, "x", "a", &json!({"n": 2}));
    publish(&up, "x", "a", &json!({"BCC": ["unbound", "b"], "n": 3}));
    for (queue, n) in [("a", 1), ("a", 2), ("a", 3), ("b", 3)] {
        let headers = take(&down, queue);
        assert_eq!((&headers["n"], &headers["BCC"]), (&json!(n), &Value::Null));
    }

    // The argument reveals nothing to another client, or to a link on another kind of queue.
    declare(&up, "internal", &json!({"x-internal-purpose": "federation"}));
    declare(&up, "from", &json!({}));
    publish(&up, "amq.default", "internal", &json!({"BCC": ["from"]}));
    let mut client = Client::connect(&up);
    let arguments = leveret_tests::arguments([("x-leveret-bcc", leveret_tests::text("yes"))]);
    client.call(1, basic::Consume { queue: "internal".into(), arguments, ..<_>::default() });
    assert!(client.next_message(1).headers().get("BCC").is_none());
    declare(&up, "kept", &json!({}));
    send(&up, "POST", "/api/bindings/%2F/e/amq.direct/q/kept", &json!({"routing_key": "from"}));
    let value = json!({"value": {
        "src-uri": "amqp://", "src-queue": "from", "src-consumer-args": {"x-leveret-bcc": true},
        "dest-uri": "amqp://", "dest-exchange": "amq.direct",
    }});
    send(&up, "PUT", "/api/parameters/shovel/%2F/s", &value);
    status(&up, SHOVELS, |it| it["unroutable"] == 1);
}

#[test]
fn federated_exchange_reports_the_bcc_messages_of_an_upstream_that_hides_the_keys() {
    let Some(down) = Broker::own(&Options::default()) else { return };
    let up = Broker::start();
    declare_exchange(&down, "direct", &["a"]);
    federate(&down, &uri_without_links(&up));
    status(&down, FEDERATION, is_running);
    publish(&up, "x", "unbound", &json!({"BCC": ["a"]}));
    publish(&up, "x", "a", &json!({}));
    take(&down, "a");
    let link = status(&down, FEDERATION, |it| it["unroutable"] == 1 && it["pending"] == 0);
    assert_eq!((&link["forwarded"], &link["forwarded_bytes"]), (&json!(1), &json!(1)));
    assert!(link["warning"].as_str().unwrap().contains("BCC"), "{link}");
}

/// Declares the queue `to`, which dead-letters the messages that it refuses while it has one.
fn declare_refusing(broker: &Broker) {
    declare(broker, "dead", &json!({}));
    let arguments = json!({
        "x-max-length": 1, "x-overflow": "reject-publish-dlx",
        "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead",
    });
    declare(broker, "to", &arguments);
}

/// Waits for several retries of the second of two messages, and then takes both.
fn expect_no_dead_letter(link: &Broker, listing: &str, destination: &Broker) {
    status(link, listing, |it| it["refused"].as_u64() >= Some(3));
    for n in 0..2 {
        assert_eq!(take(destination, "to")["n"], n);
    }
    assert_eq!(length(destination, "dead"), 0);
}

#[test]
fn retries_of_a_federation_link_are_not_dead_lettered() {
    let Some(down) = Broker::own(&Options::default()) else { return };
    let up = Broker::start();
    declare_refusing(&down);
    declare_exchange(&down, "fanout", &[]);
    bind(&down, "to", "");
    federate(&down, &uri(&up));
    status(&down, FEDERATION, is_running);
    (0..2).for_each(|n| publish(&up, "x", "", &json!({"n": n})));
    expect_no_dead_letter(&down, FEDERATION, &down);
}

#[test]
fn retries_of_a_shovel_are_not_dead_lettered_at_any_node() {
    let (Some(nodes), Some(here)) = (cluster(), Broker::own(&Options::default())) else { return };
    declare_refusing(nodes[0].broker());
    declare(&here, "from", &json!({}));
    for node in &nodes {
        shovel(&here, "s", &uri(node.broker()), json!({"src-queue": "from"}));
        let address = node.broker().amqp().to_string();
        status(&here, SHOVELS, |it| {
            is_running(it) && it["dest_uri"].as_str().is_some_and(|uri| uri.contains(&address))
        });
        (0..2).for_each(|n| publish(&here, "amq.default", "from", &json!({"n": n})));
        expect_no_dead_letter(&here, SHOVELS, nodes[0].broker());
        status(&here, SHOVELS, |it| it["forwarded"] == 2);
    }
}

#[test]
fn link_says_why_a_local_random_exchange_cannot_be_its_upstream() {
    let Some(down) = Broker::own(&Options::default()) else { return };
    let up = Broker::start();
    declare_exchange(&down, "x-local-random", &[]);
    declare(&down, "to", &json!({}));
    bind(&down, "to", "");
    federate(&down, &uri(&up));
    status(&down, FEDERATION, |it| it["error"].to_string().contains("use x-random there"));
}
