//! Kills the leaders of a three-node mirrored queue under confirmed publishing and acked consuming.
//! Every confirmed message must be delivered in order, and every duplicate must be marked
//! `redelivered`.
//!
//! `LEVERET_ROUNDS` sets the number of kills.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::mirrored::{
    Load, POLICY, QUEUE, declare, replica_status, wait_for_failover, wait_in_sync,
};
use leveret_tests::node::{Node, cluster};
use leveret_tests::recovery::rounds;
use leveret_tests::{Stopwatch, TIMEOUT, eventually};
use rustix::process::Signal;

#[test]
fn leader_kills_cause_no_loss_and_no_unmarked_duplicates() {
    let Some(mut nodes) = cluster() else { return };
    declare(&nodes);
    let load = Load::start(&nodes);
    for _ in 0..rounds(3) {
        load.wait_for_progress();
        let leader = wait_in_sync(&nodes);
        load.down(leader);
        nodes[leader].kill();
        let watch = Stopwatch::start();
        wait_for_failover(&nodes, leader);
        load.wait_for_progress();
        eprintln!("node {leader} was killed; 100 more were confirmed after {:?}", watch.elapsed());
        nodes[leader].start().unwrap();
        load.up(leader, &nodes[leader]);
    }
    // Suspend the leader.
    let leader = wait_in_sync(&nodes);
    nodes[leader].broker().signal(Signal::STOP);
    let watch = Stopwatch::start();
    wait_for_failover(&nodes, leader);
    load.wait_for_progress();
    eprintln!("node {leader} hangs; 100 more were confirmed after {:?}", watch.elapsed());
    nodes[leader].broker().signal(Signal::CONT);
    wait_in_sync(&nodes);
    // Kill all nodes at once.
    for (at, node) in nodes.iter_mut().enumerate() {
        load.down(at);
        node.kill();
    }
    // Start them in parallel, because no node finishes starting without a majority.
    std::thread::scope(|starts| {
        for node in &mut nodes {
            starts.spawn(|| node.start().unwrap());
        }
    });
    (0..3).for_each(|at| load.up(at, &nodes[at]));
    load.wait_for_progress();
    wait_in_sync(&nodes);
    load.end(&nodes);
}

#[test]
fn operator_can_promote_an_unsynchronised_mirror() {
    let Some(mut nodes) = cluster() else { return };
    nodes[0].declare(QUEUE);
    publish_one(&nodes[0], "old");
    let policy = POLICY.replace("automatic", "manual").replace("true", "\"when-synced\"");
    let (status, answer) = nodes[0].http().request("PUT", "/api/policies/%2f/ha", &policy);
    assert_eq!(status, 201, "{answer}");
    let leader = eventually("two mirrors lack a message", TIMEOUT, || {
        let queue = nodes[0].http().get(&format!("/api/queues/%2f/{QUEUE}"));
        let mirrors = queue["slave_nodes"].as_array().map_or(0, Vec::len);
        if mirrors == 2 { replica_status(&nodes, 0).0 } else { None }
    });
    let other = (leader + 1) % 3;
    let name = nodes[other].name();
    let promote = |nodes: &[Node]| nodes[other].ctl(&["promote_queue", QUEUE, &name]);
    let refused = String::from_utf8_lossy(&promote(&nodes).stderr).into_owned();
    assert!(refused.contains("has an in-sync replica that leads"), "{refused}");
    nodes[leader].kill();
    eventually("the mirror is promoted", TIMEOUT, || {
        promote(&nodes).status.success().then_some(())
    });
    wait_for_failover(&nodes, leader);
    publish_one(&nodes[other], "new");
    let get = r#"{"count":5,"ackmode":"ack_requeue_false","encoding":"auto"}"#;
    let path = format!("/api/queues/%2f/{QUEUE}/get");
    // The new leader does not deliver until the old leader's lease has expired.
    let got = eventually("the new leader delivers", TIMEOUT, || {
        let (_, got) = nodes[other].http().request("POST", &path, get);
        got.as_array().filter(|messages| !messages.is_empty()).cloned()
    });
    let bodies: Vec<_> = got.iter().map(|message| &message["payload"]).collect();
    assert_eq!(bodies, ["new"]);
}

#[test]
fn commands_that_a_refused_forget_names_keep_a_mirrored_queue() {
    let Some(mut nodes) = cluster() else { return };
    nodes[0].declare(QUEUE);
    publish_one(&nodes[0], "old");
    let policy = POLICY.replace("automatic", "manual").replace("true", "\"when-synced\"");
    assert_eq!(nodes[0].http().request("PUT", "/api/policies/%2f/ha", &policy).0, 201);
    let refusal = nodes[0].cluster_err(&["leave"]);
    assert!(refusal.contains("`leveret ctl sync_queue mirrored`"), "{refusal}");
    assert!(!refusal.contains("delete_queue mirrored"), "{refusal}");

    nodes[0].kill();
    let lost = nodes[0].name();
    let refusal = eventually("the node is fenced", TIMEOUT, || {
        Some(nodes[1].cluster_err(&["forget", &lost])).filter(|text| text.contains("in-sync"))
    });
    let commands: Vec<_> = refusal.split('`').skip(1).step_by(2).collect();
    assert_eq!(commands.len(), 3, "{refusal}");
    assert!(commands[0].starts_with("leveret ctl promote_queue mirrored "), "{refusal}");
    assert_eq!(commands[2], "leveret ctl delete_queue before");
    for command in [commands[0], commands[2]] {
        let words: Vec<_> = command.split(' ').skip(2).collect();
        let done = nodes[1].ctl(&words);
        assert!(done.status.success(), "{command}: {done:?}");
    }
    nodes[1].cluster_ok(&["forget", &lost]);
    publish_one(&nodes[1], "new");
}

#[test]
fn mirror_without_disk_space_is_reported_and_holds_every_wait_until_it_is_restored() {
    let Some(nodes) = cluster() else { return };
    nodes[1].declare(QUEUE);
    publish_one(&nodes[1], &"x".repeat(100_000));
    assert!(nodes[2].ctl(&["set_disk_free_limit", "1000000GB"]).status.success());
    eventually("the disk alarm is on", TIMEOUT, || {
        (nodes[2].http().request("GET", "/api/health/checks/local-alarms", "").0 == 503)
            .then_some(())
    });
    assert_eq!(nodes[1].http().request("PUT", "/api/policies/%2f/ha", POLICY).0, 201);
    eventually("the status gives the reason", TIMEOUT, || {
        let reason = "2 of 3 in sync; too little disk space: rabbit@n3 needs 1 MB";
        nodes[0].cluster_ok(&["status"]).contains(reason).then_some(())
    });
    for node in &nodes {
        assert!(!node.ctl(&["check_if_node_is_mirror_sync_critical"]).status.success());
    }
    let refusal = nodes[1].cluster_err(&["leave"]);
    assert!(refusal.contains("are still being restored"), "{refusal}");

    assert!(nodes[2].ctl(&["set_disk_free_limit", "1MB"]).status.success());
    assert!(nodes[0].ctl(&["await_online_synchronized_mirror"]).status.success());
    assert_eq!(replica_status(&nodes, 0), (Some(1), 2));
}

/// Publishes a persistent message over HTTP, retrying until the queue has a leader.
#[track_caller]
fn publish_one(node: &Node, body: &str) {
    let message = serde_json::json!({
        "properties": {"delivery_mode": 2}, "routing_key": QUEUE, "payload": body, "payload_encoding": "string",
    });
    eventually("the message is routed", TIMEOUT, || {
        let path = "/api/exchanges/%2f/amq.default/publish";
        let (status, answer) = node.http().request("POST", path, &message.to_string());
        (status == 200 && answer["routed"] == true).then_some(())
    });
}
