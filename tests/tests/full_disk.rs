//! Tests that a broker starts on a completely full disk, and that its queues can be drained.

use leveret_tests::network::Network;
use leveret_tests::node::Node;
use leveret_tests::{Client, Outgoing, TIMEOUT, eventually};
use serde_json::json;

const MESSAGES: usize = 20;

/// Returns a limit above the space that a start frees: the reserve and RocksDB's preallocated logs.
fn high_limit() -> (&'static str, String) {
    ("LEVERET_RESOURCES_DISK_FREE_LIMIT", "100MB".into())
}

#[test]
fn a_broker_starts_on_a_full_disk_and_consumers_make_room() {
    let Some(network) = Network::of(a_broker_starts_on_a_full_disk_and_consumers_make_room) else {
        return;
    };
    let [machine, ..] = network.machines;
    let mut node = Node::on(machine, 1, &[high_limit()]);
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
    let mut node = Node::on(machine, 1, &[high_limit()]);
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

/// Publishes `n` messages of 1 MiB to a new quorum queue.
fn backlog(node: &Node, queue: &str, n: u64) {
    let declare = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}).to_string();
    assert_eq!(node.http().request("PUT", &format!("/api/queues/%2f/{queue}"), &declare).0, 201);
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    let message = Outgoing::new("", queue, vec![b'x'; 1 << 20]);
    (0..n).for_each(|_| client.publish(1, &message));
    client.all_confirmed(1, 1, n);
}

#[test]
fn broker_starts_and_purges_although_the_disk_fills_up_again_and_again() {
    let Some(network) =
        Network::of(broker_starts_and_purges_although_the_disk_fills_up_again_and_again)
    else {
        return;
    };
    let [machine, ..] = network.machines;
    let mut node = Node::on(machine, 1, &[]);
    backlog(&node, "full", 150);
    for round in 0..4 {
        node.kill();
        node.disk().fill();
        assert!(node.start().is_some(), "start {round} must succeed");
        assert!(Client::connect(node.broker()).get(1, "full", true).is_some());
    }
    assert_eq!(node.http().request("DELETE", "/api/queues/%2f/full/contents", "").0, 204);
    eventually("the purge ends the disk alarm", 3 * TIMEOUT, || {
        (node.http().request("GET", "/api/health/checks/alarms", "").0 == 200).then_some(())
    });
}

#[test]
fn moves_and_imports_are_refused_during_a_disk_alarm() {
    let Some(network) = Network::of(moves_and_imports_are_refused_during_a_disk_alarm) else {
        return;
    };
    let [machine, ..] = network.machines;
    let node = Node::on(machine, 1, &[]);
    backlog(&node, "source", 2);
    node.declare("target");
    let limit = |limit, status| {
        assert!(node.ctl(&["set_disk_free_limit", limit]).status.success());
        eventually("the alarm follows the limit", TIMEOUT, || {
            (node.http().request("GET", "/api/health/checks/alarms", "").0 == status).then_some(())
        });
    };
    let redrive = || node.ctl(&["redrive", "source", "--to", "target"]);
    let import = || {
        let message =
            json!({"exchange": "", "routing_key": "", "properties": "AAA=", "payload": ""});
        let body = json!({"messages": [message]}).to_string();
        node.http().request("POST", "/api/leveret/queues/%2f/target/messages", &body)
    };
    let mut client = Client::connect(node.broker());
    let mut counts = || ["source", "target"].map(|queue| client.counts(1, queue).0);
    limit("100GB", 503);
    for text in [String::from_utf8(redrive().stderr).unwrap(), import().1.to_string()] {
        assert!(text.contains("a disk alarm is active"), "{text}");
    }
    assert_eq!(counts(), [2, 0]);
    limit("1MB", 200);
    assert!(redrive().status.success());
    assert_eq!((import().0, counts()), (200, [0, 3]));
}

#[test]
fn small_disk_accepts_publishes_and_drains_after_it_has_filled() {
    const MESSAGES: u64 = 20;
    let Some(network) = Network::of(small_disk_accepts_publishes_and_drains_after_it_has_filled)
    else {
        return;
    };
    let [machine, ..] = network.machines;
    let mut node = Node::on(machine, 1, &[]);
    for disk_bytes in [128_000_000, 64_000_000] {
        node.kill();
        std::fs::remove_dir_all(node.data()).unwrap();
        node.disk().set_size(disk_bytes);
        assert!(node.start().is_some(), "the broker must start on {disk_bytes} bytes");
        let alarms = |node: &Node| node.http().request("GET", "/api/health/checks/alarms", "").0;
        assert_eq!(alarms(&node), 200, "an empty broker on {disk_bytes} bytes has no alarm");
        let queue = json!({"durable": true, "arguments": {"x-queue-type": "quorum"}}).to_string();
        assert_eq!(node.http().request("PUT", "/api/queues/%2f/small", &queue).0, 201);
        let mut client = Client::connect(node.broker());
        client.confirms(1);
        let message = Outgoing::new("", "small", vec![b'x'; 100_000]);
        (0..MESSAGES).for_each(|_| client.publish(1, &message));
        client.all_confirmed(1, 1, MESSAGES);
        node.kill();
        // Another program takes the rest of the disk.
        let ballast = node.data().with_file_name("ballast");
        let mut file = std::fs::File::create(&ballast).unwrap();
        std::io::copy(&mut std::io::repeat(0), &mut file).unwrap_err();
        drop(file);
        assert!(node.start().is_some(), "the broker must start on {disk_bytes} full bytes");
        assert_eq!(alarms(&node), 503);
        let mut client = Client::connect(node.broker());
        let mut n_taken = 0;
        eventually("every message is consumed", TIMEOUT, || {
            n_taken += (0..).map_while(|_| client.get(1, "small", true)).count() as u64;
            (n_taken == MESSAGES).then_some(())
        });
        std::fs::remove_file(ballast).unwrap();
        eventually("the disk alarm clears", 3 * TIMEOUT, || (alarms(&node) == 200).then_some(()));
    }
}
