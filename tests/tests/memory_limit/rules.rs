//! Tests of the copies that the rules of a Service Bus topic make.

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{Client, Outgoing};
use serde_json::json;

use super::nodes::Nodes;
use super::{SMALL_LIMIT, await_lengths};

const N_RULES: usize = 2000;

/// Declares the topic `t`, and the queue `s` with [`N_RULES`] rules that have this action.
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
    let all = json!({
        "exchanges": [{"vhost": "/", "name": "t", "type": "x-service-bus-topic", "durable": true}],
        "queues": [{"vhost": "/", "name": "s", "durable": true}],
        "bindings": Vec::from_iter((0..N_RULES).map(rule)),
    });
    assert_eq!(nodes.http().request("POST", "/api/definitions", &all.to_string()).0, 204);
}

/// Returns a message for the topic whose headers `note` and `padding` have these lengths.
fn with_headers(note: usize, padding: usize) -> Outgoing {
    let mut headers = Vec::new();
    let mut table = TableWriter::new(&mut headers);
    table.string("note", "n".repeat(note));
    table.string("padding", "p".repeat(padding));
    let properties = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
    Outgoing::new("t", "", Vec::new()).with(&properties)
}

#[test]
fn message_whose_changed_copies_exceed_the_memory_arrives_in_steps() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    declare_rules(&nodes, "SET twin = note");
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.publish_confirmed(1, &with_headers(30_000, 50_000));
    await_lengths(&mut client, &["s".to_owned()], N_RULES as u32);
    nodes.check_peaks();
}
