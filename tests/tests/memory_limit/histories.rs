//! Tests recent-history exchanges whose histories or replays exceed the memory.

use std::time::Duration;

use leveret_tests::{Client, Outgoing, arguments, exchange, queue, text};
use serde_json::json;

use super::nodes::Nodes;
use super::{LARGEST, MIB, SMALL_LIMIT, await_lengths};

#[test]
fn largest_histories_make_room_and_the_broker_restarts() {
    const LENGTH: u32 = 20;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = patient_client(&nodes);
    client.confirms(1);
    let large = (0..6).map(|n| (format!("large{n}"), 3 * MIB));
    for (name, size) in std::iter::once(("small".to_owned(), 100)).chain(large) {
        let exchange = json!({"type": "x-recent-history", "durable": true}).to_string();
        let path = format!("/api/exchanges/%2f/{name}");
        assert_eq!(nodes.http().request("PUT", &path, &exchange).0, 201);
        let message = Outgoing::new(&name, "", vec![0; size]);
        (0..LENGTH).for_each(|_| client.publish_confirmed(1, &message));
    }
    nodes.check_peaks();
    assert!(nodes.brokers()[0].log().contains("evicting messages from a recent history"));
    client.close();

    let nodes = nodes.restart();
    let mut client = patient_client(&nodes);
    client.declare_durable(1, "q", arguments([]));
    assert_eq!(nodes.http().request("POST", "/api/bindings/%2f/e/small/q/q", "{}").0, 201);
    await_lengths(&mut client, &["q".to_owned()], LENGTH);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::number("q", 1));
    nodes.check_peaks();
}

#[test]
fn history_outlasts_a_burst_of_large_messages() {
    const LENGTH: u32 = 20_000;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = patient_client(&nodes);
    fill_history(&nodes, &mut client, LENGTH);
    let message = Outgoing::new("", "none", vec![0; LARGEST]);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut publisher = patient_client(&nodes);
                publisher.confirms(1);
                (0..3).for_each(|_| publisher.publish_confirmed(1, &message));
            });
        }
    });
    client.declare(1, "q");
    client.call(1, bind("q", "h"));
    assert_eq!(client.counts(1, "q").0, LENGTH);
}

#[test]
fn pipelined_binds_wait_for_room() {
    const LENGTH: u32 = 10_000;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = patient_client(&nodes);
    fill_history(&nodes, &mut client, LENGTH);
    let queues = Vec::from_iter((0..12).map(|n| format!("q{n}")));
    for name in &queues {
        client.declare(1, name);
    }
    for name in &queues {
        client.send(1, queue::Bind { nowait: true, ..bind(name, "h") });
    }
    await_lengths(&mut client, &queues, LENGTH);
    nodes.check_peaks();
}

#[test]
fn replay_reaches_many_replicated_queues_in_steps() {
    const LENGTH: u32 = 4000;
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let mut client = patient_client(&nodes);
    fill_history(&nodes, &mut client, LENGTH);
    let queues = Vec::from_iter((0..20).map(|n| format!("q{n}")));
    for name in &queues {
        client.declare_durable(1, name, arguments([("x-queue-type", text("quorum"))]));
        client.call(1, bind(name, "amq.fanout"));
    }
    let destination = "amq.fanout".into();
    client.call(1, exchange::Bind { source: "h".into(), destination, ..exchange::Bind::default() });
    await_lengths(&mut client, &queues, LENGTH);
    nodes.check_peaks();
}

/// Returns a client that outwaits an alarm or a long replay.
fn patient_client(nodes: &Nodes) -> Client {
    let mut client = Client::connect(nodes.brokers()[0]);
    client.set_timeout(Duration::from_secs(120));
    client
}

/// Declares the exchange `h`, and gives it a history of small messages.
fn fill_history(nodes: &Nodes, client: &mut Client, length: u32) {
    let arguments = json!({"x-recent-history-length": length});
    let exchange = json!({"type": "x-recent-history", "durable": false, "arguments": arguments});
    assert_eq!(nodes.http().request("PUT", "/api/exchanges/%2f/h", &exchange.to_string()).0, 201);
    let message = Outgoing::new("h", "", vec![0; 3000]);
    (0..length).for_each(|_| client.publish(1, &message));
}

fn bind(queue: &str, exchange: &str) -> queue::Bind {
    queue::Bind { queue: queue.into(), exchange: exchange.into(), ..queue::Bind::default() }
}
