//! Tests that limits and deduplication hit only the messages that they are meant for.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::{Broker, Client, Folder, Management, Options, TIMEOUT, eventually};
use serde_json::{Value, json};

fn put(http: Management, path: &str, body: &Value) {
    let (status, answer) = http.request("PUT", path, &body.to_string());
    assert!((200..300).contains(&status), "PUT {path}: {status} {answer}");
}

fn declare(http: Management, name: &str, arguments: &Value) {
    put(
        http,
        &format!("/api/queues/%2f/{name}"),
        &json!({"durable": true, "arguments": arguments}),
    );
}

/// Publishes a persistent message, and returns whether it was routed.
fn publish(http: Management, exchange: &str, key: &str, id: &str) -> bool {
    let message = json!({
        "properties": {"delivery_mode": 2, "message_id": id}, "routing_key": key,
        "payload": "m", "payload_encoding": "string",
    });
    let path = format!("/api/exchanges/%2f/{exchange}/publish");
    let (status, answer) = http.request("POST", &path, &message.to_string());
    assert_eq!(status, 200, "{answer}");
    answer["routed"] == true
}

/// Requeues the message of a queue up to `n` times, and returns how often it was delivered.
fn retry(client: &mut Client, queue: &str, n: usize, is_nack: bool) -> usize {
    let mut retry_once = || {
        let delivery_tag = client.get(1, queue, false)?.delivery_tag;
        if is_nack {
            client.nack(1, delivery_tag, false, true);
        } else {
            client.reject(1, delivery_tag, true);
        }
        Some(())
    };
    (0..n).map_while(|_| retry_once()).count()
}

#[test]
fn dead_letter_starts_anew_with_the_delivery_limit_of_its_queue() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let (http, mut client) = (Management(broker.management()), Client::connect(&broker));
    declare(http, "dead", &json!({"x-queue-type": "quorum", "x-delivery-limit": 2}));
    let dead_letters = json!({
        "x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead",
    });
    declare(http, "jobs", &dead_letters);
    publish(http, "amq.default", "jobs", "a");
    assert_eq!(retry(&mut client, "jobs", 30, false), 21);
    eventually("the dead letter", TIMEOUT, || {
        (retry(&mut client, "dead", 5, true) == 5).then_some(())
    });
    assert_eq!(retry(&mut client, "dead", 30, false), 3);
}

#[test]
fn advertised_version_selects_the_delivery_limit_rules() {
    for (version, limit, n_rejects, n_nacks) in
        [("4.3.6", json!(20), 21, 30), ("3.13.7", Value::Null, 30, 3)]
    {
        let options = Options::default().set("LEVERET_AMQP_PRODUCT_VERSION", version);
        let Some(broker) = Broker::own(&options) else { return };
        let (http, mut client) = (Management(broker.management()), Client::connect(&broker));
        declare(http, "plain", &json!({"x-queue-type": "quorum"}));
        declare(http, "limited", &json!({"x-queue-type": "quorum"}));
        let policy = json!({"pattern": "^limited$", "definition": {"delivery-limit": 2}});
        put(http, "/api/policies/%2f/limit", &policy);
        assert!(["plain", "limited"].iter().all(|queue| publish(http, "amq.default", queue, "a")));
        assert_eq!(http.get("/api/queues/%2f/plain")["delivery_limit"], limit);
        assert_eq!(retry(&mut client, "plain", 30, false), n_rejects, "{version}");
        assert_eq!(retry(&mut client, "limited", 30, true), n_nacks, "{version}");
    }
}

#[test]
fn message_ids_are_deduplicated_over_a_kill_until_the_exchange_is_deleted() {
    let folder = Folder::new("deduplication");
    let Some(broker) = folder.open() else { return };
    let mut arguments = json!({"x-cache-size": 10, "x-deduplication-property": "message_id"});
    let exchange =
        json!({"type": "x-message-deduplication", "durable": true, "arguments": arguments});
    arguments["x-message-deduplication"] = true.into();
    let declare_all = |http: Management| {
        declare(http, "all", &json!({}));
        declare(http, "unique", &arguments);
        put(http, "/api/exchanges/%2f/once", &exchange);
        assert_eq!(http.request("POST", "/api/bindings/%2f/e/once/q/all", "{}").0, 201);
    };
    let restarted = |broker: Broker| {
        broker.kill();
        let broker = folder.open().unwrap();
        (Management(broker.management()), broker)
    };
    let http = Management(broker.management());
    declare_all(http);
    assert_eq!(["a", "a", "b"].map(|id| publish(http, "once", "", id)), [true, false, true]);
    assert!(publish(http, "amq.default", "unique", "a"));

    let (http, broker) = restarted(broker);
    assert_eq!(["a", "b", "c"].map(|id| publish(http, "once", "", id)), [false, false, true]);
    assert!(["a", "b", "b"].iter().all(|id| publish(http, "amq.default", "unique", id)));
    let mut client = Client::connect(&broker);
    assert_eq!((0..9).map_while(|_| client.get(1, "unique", true)).count(), 2);
    assert_eq!(http.request("DELETE", "/api/exchanges/%2f/once", "").0, 204);
    declare_all(http);

    let (http, _broker) = restarted(broker);
    assert!(publish(http, "once", "", "a"));
}
