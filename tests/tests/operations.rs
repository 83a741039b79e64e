//! Tests of an operator's tools on real processes: maintenance mode, `explain_queue`,
//! `quorum_status`, and the reports of a lost majority.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leveret_tests::node::{Node, SECRET, cluster, cluster_with};
use leveret_tests::series::metrics;
use leveret_tests::{Client, Outgoing, ReceivedRequest, TIMEOUT, eventually, web_server};
use rustix::process::Signal;
use serde_json::Value;

const QUORUM: &str = r#"{"durable":true,"arguments":{"x-queue-type":"quorum"}}"#;
const DRAINED: &str = "CONNECTION_FORCED - Node was put into maintenance mode";

/// Runs `leveret ctl`, asserts success and returns stdout.
#[track_caller]
fn ctl(node: &Node, arguments: &[&str]) -> String {
    let done = node.ctl(arguments);
    assert!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

fn status(node: &Node, path: &str) -> u16 {
    node.http().request("GET", path, "").0
}

fn metric(node: &Node, series: &str) -> f64 {
    let text = metrics(node.broker(), "/metrics");
    let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {series} in\n{text}")).parse().unwrap()
}

#[track_caller]
fn wait_for_explanation(node: &Node, queue: &str, text: &str) {
    eventually(text, TIMEOUT, || ctl(node, &["explain_queue", queue]).contains(text).then_some(()));
}

/// Declares the quorum queue `q` on the first node, and waits for its three replicas.
fn declare_quorum_queue(nodes: &[Node]) {
    eventually("all nodes are up", TIMEOUT, || {
        nodes
            .iter()
            .all(|node| status(node, "/api/health/checks/is-in-service") == 200)
            .then_some(())
    });
    assert_eq!(nodes[0].http().request("PUT", "/api/queues/%2f/q", QUORUM).0, 201);
    wait_for_explanation(&nodes[0], "q", "3 of 3 replicas in sync");
}

#[test]
fn standalone_broker_explains_its_queues_and_can_be_drained() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let limited = r#"{"arguments":{"x-max-length":3,"x-overflow":"reject-publish"}}"#;
    assert_eq!(node.http().request("PUT", "/api/queues/%2f/q", limited).0, 201);
    wait_for_explanation(&node, "q", "Nothing holds this queue up");
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    (0..3).for_each(|number| client.publish_confirmed(1, &Outgoing::number("q", number)));
    assert_eq!(metric(&node, "leveret_confirm_seconds_count"), 3.0);
    wait_for_explanation(&node, "q", "3 ready messages and no consumer");
    wait_for_explanation(&node, "q", "limit of 3 messages, and rejects publishes");
    client.prefetch(1, 1);
    client.consume(1, "q", "worker", false);
    client.next_message(1);
    wait_for_explanation(&node, "q", "prefetch is used up for consumer 'worker'");
    assert_eq!(node.ctl(&["explain_queue", "absent"]).status.code(), Some(65));

    std::thread::scope(|scope| {
        scope.spawn(move || client.expect_close(0, 320, DRAINED));
        ctl(&node, &["drain"]);
    });
    assert!(TcpStream::connect(node.broker().amqp()).is_err());
    assert_eq!(status(&node, "/api/health/checks/is-in-service"), 503);
    assert_eq!(metric(&node, "leveret_maintenance"), 1.0);
    ctl(&node, &["revive"]);
    assert_eq!(Client::connect(node.broker()).counts(1, "q"), (3, 0));
}

#[test]
fn drain_moves_leaders_and_revive_returns_the_node_to_service() {
    let Some(nodes) = cluster() else { return };
    declare_quorum_queue(&nodes);
    for verb in ["await_online_quorum_plus_one", "await_online_synchronized_mirror"] {
        ctl(&nodes[0], &[verb]);
    }
    let report = ctl(&nodes[0], &["drain"]);
    assert!(report.contains("'before' in vhost '/' is still led by this node"), "{report}");
    assert!(!report.contains("'q'"), "{report}");
    let is_led_by_first = |queue: &str| {
        nodes[0].http().get(&format!("/api/queues/%2f/{queue}"))["node"] == "rabbit@n1"
    };
    nodes[0].declare("during");
    assert!(!is_led_by_first("q") && !is_led_by_first("during"));
    assert_eq!(nodes[1].http().get("/api/nodes/rabbit@n1")["being_drained"], true);
    assert!(!nodes[0].ctl(&["transfer_queue_leader", "q", "rabbit@n1"]).status.success());
    // A queue that could not move does so once it has a follower in sync.
    ctl(&nodes[0], &["set_policy", "ha", "^before$", r#"{"ha-mode":"all"}"#]);
    eventually("the last leader moves", TIMEOUT, || (!is_led_by_first("before")).then_some(()));

    ctl(&nodes[0], &["revive"]);
    Client::connect(nodes[0].broker()).close();
    nodes[0].declare("after");
    assert!(is_led_by_first("after"));
}

/// Sends a drain or a revival without waiting for its response.
fn send_maintenance(node: &Node, method: &str) -> TcpStream {
    let mut socket = TcpStream::connect(node.broker().management()).unwrap();
    let login = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
    write!(socket, "{method} /api/leveret/maintenance HTTP/1.1\r\n{login}\r\n\r\n").unwrap();
    socket
}

/// Reads the response to a revival, and repeats one that has failed.
fn finish_revival(node: &Node, socket: &TcpStream) {
    let mut response = String::new();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    BufReader::new(socket).read_line(&mut response).unwrap();
    if !response.contains("204") {
        eventually("a revival", TIMEOUT, || node.ctl(&["revive"]).status.success().then_some(()));
    }
}

#[test]
fn revive_that_meets_the_end_of_a_pause_returns_the_node_to_service_or_fails() {
    // The peer connections time out first, so the fence does not wait in a socket buffer.
    let Some(nodes) = cluster_with(&[("LEVERET_CLUSTER_NODE_TIMEOUT", "7000".to_owned())]) else {
        return;
    };
    let drained = &nodes[2];
    ctl(drained, &["drain"]);
    drained.broker().signal(Signal::STOP);
    eventually("the node is fenced", TIMEOUT, || {
        nodes[0].status().to_string().contains("stopped").then_some(())
    });
    // The node reads the request before its peers tell it of the fence.
    nodes[..2].iter().for_each(|node| node.broker().signal(Signal::STOP));
    let revival = send_maintenance(drained, "DELETE");
    drained.broker().signal(Signal::CONT);
    leveret_tests::pause(Duration::from_millis(200));
    nodes[..2].iter().for_each(|node| node.broker().signal(Signal::CONT));
    finish_revival(drained, &revival);
    eventually("the node is in service", TIMEOUT, || {
        (status(drained, "/api/health/checks/is-in-service") == 200).then_some(())
    });
    Client::connect(drained.broker()).close();
}

#[test]
fn drain_that_was_given_up_does_not_follow_a_revival() {
    let Some(nodes) = cluster() else { return };
    let leader = nodes[0].leader(3);
    let (drained, peers): (Vec<_>, Vec<_>) = nodes.iter().partition(|it| it.number == leader);
    let drained = drained[0];
    // The drain's entry is in the leader's log, and is committed when the peers continue.
    peers.iter().for_each(|node| node.broker().signal(Signal::STOP));
    let drain = send_maintenance(drained, "PUT");
    leveret_tests::pause(Duration::from_millis(250));
    let revival = send_maintenance(drained, "DELETE");
    // A request without a client ends once the node's lease is late.
    drop(drain);
    leveret_tests::pause(Duration::from_secs(2));
    peers.iter().for_each(|node| node.broker().signal(Signal::CONT));
    finish_revival(drained, &revival);

    drained.declare("after");
    let shown = drained.http().get(&format!("/api/nodes/{}", drained.name()));
    assert_eq!(shown["being_drained"], false);
}

#[test]
fn port_check_does_not_ask_the_peers() {
    let Some(mut nodes) = cluster() else { return };
    nodes[2].kill();
    // A request to all nodes warns of the one that is missing.
    let checked = nodes[0].ctl(&["check_port_connectivity"]);
    assert!(checked.status.success() && checked.stderr.is_empty(), "{checked:?}");
    let port = nodes[0].broker().amqp().port().to_string();
    assert!(String::from_utf8_lossy(&checked.stdout).contains(&port), "{checked:?}");
    let own = nodes[0].http().get("/api/overview?leveret-part=own");
    let listeners = own["listeners"].as_array().unwrap();
    assert!(listeners.iter().all(|listener| listener["node"] == "rabbit@n1"), "{own}");
}

#[test]
fn failures_show_in_lag_status_explanation_and_webhook() {
    let events: Arc<Mutex<Vec<Value>>> = Arc::default();
    let posted = Arc::clone(&events);
    let address = web_server(move |ReceivedRequest { body, .. }| {
        posted.lock().unwrap().push(body.clone());
        (204, String::new())
    });
    let wait_for_event = |name: &str| {
        eventually(name, TIMEOUT, || {
            let is_match = |event: &Value| event["event"] == name && event["node"] == "rabbit@n1";
            events.lock().unwrap().iter().any(is_match).then_some(())
        });
    };
    let settings = [("LEVERET_EVENTS_WEBHOOK_URL", format!("http://{address}/"))];
    let Some(mut nodes) = cluster_with(&settings) else { return };
    declare_quorum_queue(&nodes);
    let mut client = Client::connect(nodes[0].broker());
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::number("q", 0));
    eventually("all replicas report the same positions", TIMEOUT, || {
        let rows = ctl(&nodes[1], &["quorum_status", "q", "--formatter", "json"]);
        let rows: Vec<Value> = serde_json::from_str(&rows).unwrap();
        let last = rows[0]["Last Log Index"].as_u64().filter(|index| *index >= 2)?;
        let is_level = |row: &Value| row["Commit Index"] == last && row["Term"].as_u64() >= Some(1);
        (rows.len() == 3 && rows.iter().all(is_level)).then_some(())
    });

    nodes[2].kill();
    (1..=5).for_each(|number| client.publish_confirmed(1, &Outgoing::number("q", number)));
    assert!(metric(&nodes[0], r#"leveret_replication_lag_messages{peer="rabbit@n3"}"#) >= 5.0);
    assert_eq!(metric(&nodes[0], r#"leveret_cluster_link_up{peer="rabbit@n3"}"#), 0.0);
    wait_for_explanation(&nodes[1], "q", "The follower on rabbit@n3 is down");

    nodes[1].kill();
    wait_for_event("cluster.majority_lost");
    wait_for_explanation(&nodes[0], "q", "cannot reach rabbit@n2, rabbit@n3");
    assert_eq!(status(&nodes[0], "/api/aliveness-test/%2f"), 503);
    let shown = ctl(&nodes[0], &["cluster_status", "--formatter", "json"]);
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown["running_nodes"].as_array().unwrap().len(), 1);
    assert_eq!(metric(&nodes[0], "leveret_cluster_nodes_up"), 1.0);
    assert_eq!(metric(&nodes[0], "leveret_cluster_raft_leader"), 0.0);

    nodes[1].start();
    wait_for_event("cluster.majority_restored");
}
