//! Tests recent-history exchanges whose histories together exceed the memory.

use leveret_tests::{Client, Outgoing, arguments, queue};
use serde_json::json;

use super::nodes::Nodes;
use super::{MIB, SMALL_LIMIT, await_lengths};

#[test]
fn largest_histories_make_room_and_the_broker_restarts() {
    const LENGTH: u32 = 20;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = Client::connect(nodes.brokers()[0]);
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
    let mut client = Client::connect(nodes.brokers()[0]);
    client.declare_durable(1, "q", arguments([]));
    assert_eq!(nodes.http().request("POST", "/api/bindings/%2f/e/small/q/q", "{}").0, 201);
    await_lengths(&mut client, &["q".to_owned()], LENGTH);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::number("q", 1));
    nodes.check_peaks();
}

#[test]
fn binds_wait_until_the_earlier_replays_are_paged_out() {
    const LENGTH: u32 = 2000;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let length = json!({"x-recent-history-length": LENGTH});
    let exchange = json!({"type": "x-recent-history", "durable": false, "arguments": length});
    assert_eq!(nodes.http().request("PUT", "/api/exchanges/%2f/h", &exchange.to_string()).0, 201);
    let mut client = Client::connect(nodes.brokers()[0]);
    let message = Outgoing::new("h", "", vec![0; 3000]);
    (0..LENGTH).for_each(|_| client.publish(1, &message));
    let queues = Vec::from_iter((0..60).map(|n| format!("q{n}")));
    for name in &queues {
        client.declare(1, name);
        let (queue, exchange) = (name.as_str().into(), "h".into());
        client.call(1, queue::Bind { queue, exchange, ..queue::Bind::default() });
    }
    await_lengths(&mut client, &queues, LENGTH);
    nodes.check_peaks();
}
