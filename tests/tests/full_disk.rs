//! Tests that a broker starts on a completely full disk, and that its queues can be drained.

use leveret_tests::network::Network;
use leveret_tests::node::Node;
use leveret_tests::{TIMEOUT, eventually};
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
