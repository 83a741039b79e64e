//! Tests that a broker starts on a completely full disk, and that its queues can be drained.

use leveret_tests::network::Network;
use leveret_tests::node::Node;
use leveret_tests::{Client, Outgoing, TIMEOUT, eventually};
use serde_json::json;

const MESSAGES: usize = 20;

#[test]
fn a_broker_starts_on_a_full_disk_and_consumers_make_room() {
    let Some(network) = Network::of(a_broker_starts_on_a_full_disk_and_consumers_make_room) else {
        return;
    };
    let [machine, ..] = network.machines;
    let mut node = Node::on(machine, 1, &[]);
    node.declare("full");
    let message = json!({
        "properties": {"delivery_mode": 2}, "routing_key": "full", "payload": "x".repeat(100_000), "payload_encoding": "string",
    });
    for _ in 0..MESSAGES {
        let path = "/api/exchanges/%2f/amq.default/publish";
        let (status, answer) = node.http().request("POST", path, &message.to_string());
        assert_eq!(status, 200, "{answer}");
    }
    node.kill();
    let disk = node.disk();
    disk.fill();
    assert!(node.start().is_some(), "the broker must start");
    let alarms = "/api/health/checks/alarms";
    assert_eq!(node.http().request("GET", alarms, "").0, 503, "the disk alarm must be on");
    let get = json!({"count": MESSAGES, "ackmode": "ack_requeue_false", "encoding": "auto"});
    let (status, got) = node.http().request("POST", "/api/queues/%2f/full/get", &get.to_string());
    assert_eq!((status, got.as_array().map(Vec::len)), (200, Some(MESSAGES)));
    disk.make_room();
    eventually("the disk alarm clears", TIMEOUT, || {
        (node.http().request("GET", alarms, "").0 == 200).then_some(())
    });
}

#[test]
fn excess_backlog_stays_within_reach_on_a_full_disk() {
    const BACKLOG: usize = 80;
    let Some(network) = Network::of(excess_backlog_stays_within_reach_on_a_full_disk) else {
        return;
    };
    let [machine, ..] = network.machines;
    let mut node = Node::on(machine, 1, &[]);
    let put = |node: &Node, path: &str, body: serde_json::Value| {
        let (status, answer) = node.http().request("PUT", path, &body.to_string());
        assert!(status < 300, "{answer}");
    };
    node.declare("dead");
    let arguments = json!({
        "x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead",
    });
    put(&node, "/api/queues/%2f/backlog", json!({"durable": true, "arguments": arguments}));
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    let message = Outgoing::new("", "backlog", vec![b'x'; 1 << 20]);
    (0..BACKLOG).for_each(|_| client.publish(1, &message));
    client.all_confirmed(1, 1, BACKLOG as u64);
    node.kill();
    node.disk().fill();
    assert!(node.start().is_some(), "the broker must start");
    let limit = json!({"pattern": "^backlog$", "definition": {"max-length": 0}});
    put(&node, "/api/policies/%2f/limit", limit);
    node.kill();
    assert!(node.start().is_some(), "the broker must start again");
    let mut client = Client::connect(node.broker());
    let mut n_taken = 0;
    eventually("every message is consumed", TIMEOUT, || {
        for queue in ["dead", "backlog"] {
            n_taken += (0..).map_while(|_| client.get(1, queue, true)).count();
        }
        (n_taken >= BACKLOG).then_some(())
    });
}
