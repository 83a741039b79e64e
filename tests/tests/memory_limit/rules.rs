//! Tests of the copies that the rules of a Service Bus topic make.

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{Client, Outgoing};
use serde_json::json;

use super::nodes::Nodes;
use super::{SMALL_LIMIT, await_lengths};

const N_RULES: usize = 2000;

/// Declares the topic `t`, the queue `s` with [`N_RULES`] rules that have this action, and the
/// recent history `h`, which is bound to the topic.
fn declare_rules(nodes: &Nodes, action: &str) {
    let rule = |n: usize| {
        json!({
            "vhost": "/",
            "source": "t",
            "destination": "s",
            "destination_type": "queue",
            "routing_key": n.to_string(),
            "arguments": {"x-sql-action": action},
        })
    };
    let to_topic = json!({
        "vhost": "/",
        "source": "h",
        "destination": "t",
        "destination_type": "exchange",
        "routing_key": "",
    });
    let all = json!({
        "exchanges": [
            {"vhost": "/", "name": "t", "type": "x-service-bus-topic", "durable": true},
            {"vhost": "/", "name": "h", "type": "x-recent-history", "durable": true},
        ],
        "queues": [
            {"vhost": "/", "name": "s", "durable": true},
            {"vhost": "/", "name": "late", "durable": true},
        ],
        "bindings": Vec::from_iter((0..N_RULES).map(rule).chain([to_topic])),
    });
    assert_eq!(nodes.http().request("POST", "/api/definitions", &all.to_string()).0, 204);
}

/// Returns a message whose headers `note` and `padding` have these lengths.
fn with_headers(exchange: &str, note: usize, padding: usize) -> Outgoing {
    let mut headers = Vec::new();
    let mut table = TableWriter::new(&mut headers);
    table.string("note", "n".repeat(note));
    table.string("padding", "p".repeat(padding));
    let properties = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
    Outgoing::new(exchange, "", Vec::new()).with(&properties)
}

#[test]
fn message_whose_changed_copies_exceed_the_memory_is_refused() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    declare_rules(&nodes, "SET twin = note");
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.publish_confirmed(1, &with_headers("t", 10, 10));
    // Unchanged copies of this one would fit.
    client.publish(1, &with_headers("t", 30_000, 50_000));
    assert!(client.closed().text.contains("in each of 2000 queues"));
    await_lengths(&mut Client::connect(nodes.brokers()[0]), &["s".to_owned()], N_RULES as u32);
    nodes.check_peaks();
}

#[test]
fn recent_history_does_not_keep_a_message_whose_changed_copies_are_refused() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    declare_rules(&nodes, "SET twin = note");
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.publish_confirmed(1, &with_headers("h", 10, 10));
    client.publish(1, &with_headers("h", 30_000, 50_000));
    assert!(client.closed().text.contains("in each of 2000 queues"));

    assert_eq!(nodes.http().request("POST", "/api/bindings/%2F/e/h/q/late", "{}").0, 201);
    await_lengths(&mut Client::connect(nodes.brokers()[0]), &["late".to_owned()], 1);
}
