//! Tests of finding stuck consumers, releasing their messages and pausing queues.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_api::{Holder, HolderList, StuckList, UnackedList, read};
use leveret_tests::node::{Node, SECRET, cluster};
use leveret_tests::series::metrics;
use leveret_tests::{Client, Outgoing, TIMEOUT, eventually, tx};
use serde_json::json;

const QUEUE: &str = "/api/leveret/queues/%2F/q";
const QUORUM: &str =
    r#"{"durable":true,"arguments":{"x-queue-type":"quorum","x-requeue-limit":0}}"#;

/// Runs `leveret ctl`, asserts success and returns stdout.
#[track_caller]
fn ctl(node: &Node, arguments: &[&str]) -> String {
    let done = node.ctl(arguments);
    assert!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

#[track_caller]
fn wait_for_explanation(node: &Node, text: &str) {
    eventually(text, TIMEOUT, || ctl(node, &["explain_queue", "q"]).contains(text).then_some(()));
}

/// Waits until the first holder of `q` has `n` unacknowledged messages.
#[track_caller]
fn first_holder(node: &Node, n: u64) -> Holder {
    eventually("the holder is listed", TIMEOUT, || {
        let list: HolderList = read(&node.http().get(&format!("{QUEUE}/consumers")));
        list.consumers.into_iter().next().filter(|holder| holder.unacked == n)
    })
}

/// Declares `q`, and returns a client that has published `n` messages to it.
fn fill(node: &Node, declaration: &str, n: u64) -> Client {
    assert_eq!(node.http().request("PUT", "/api/queues/%2F/q", declaration).0, 201);
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    (0..n).for_each(|number| client.publish_confirmed(1, &Outgoing::number("q", number)));
    client
}

fn three_nodes() -> Option<Vec<Node>> {
    let nodes = cluster()?;
    let path = "/api/health/checks/is-in-service";
    let is_up = |node: &Node| node.http().request("GET", path, "").0 == 200;
    eventually("all nodes are up", TIMEOUT, || nodes.iter().all(is_up).then_some(()));
    Some(nodes)
}

#[test]
fn released_messages_of_a_remote_consumer_go_to_another_and_its_late_ack_is_ignored() {
    let Some(nodes) = three_nodes() else { return };
    let mut other = fill(&nodes[0], QUORUM, 3);
    let mut hung = Client::connect(nodes[1].broker());
    hung.consume(1, "q", "hung", false);
    let tags = [(); 3].map(|()| hung.next_message(1).delivery_tag);
    hung.ack(1, tags[0], false);
    let holder = first_holder(&nodes[2], 2);
    assert_eq!((&*holder.node, holder.acks), ("rabbit@n2", 1));
    assert!(holder.ack_rate > 0.0 && holder.last_ack >= holder.oldest_delivery, "{holder:?}");
    let list: UnackedList = read(&nodes[2].http().get(&format!("{QUEUE}/unacked?count=1")));
    let first = &list.messages[0];
    assert_eq!((&first.holder, first.delivery_tag, list.omitted), (&holder.id, tags[1], 1));
    assert_eq!(first.routing_key.as_deref(), Some("q"));

    assert!(ctl(&nodes[2], &["release_messages", "q", "hung"]).contains(": 2"));
    wait_for_explanation(&nodes[2], "2 messages ready, 0 unacknowledged");
    wait_for_explanation(&nodes[2], "Consumer 'hung' gets nothing since");
    assert_eq!(first_holder(&nodes[0], 0).state, "released");
    let taken = other.get(1, "q", false).unwrap();
    assert_eq!((taken.number(), taken.redelivered), (1, true));

    hung.ack(1, tags[1], false);
    assert_eq!(hung.next_message(1).number(), 2, "the late ack shows that it is alive");
    wait_for_explanation(&nodes[2], "0 messages ready, 2 unacknowledged");
    eventually("the holder of basic.get is listed", TIMEOUT, || {
        ctl(&nodes[1], &["list_unacked", "q"]).contains("-get").then_some(())
    });
}

#[test]
fn release_needs_permission_and_force_where_messages_may_be_dropped() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, r#"{"auto_delete":true,"arguments":{"x-max-length":1}}"#, 1);
    let fetched = client.get(1, "q", false).unwrap();
    client.publish_confirmed(1, &Outgoing::number("q", 1));
    let release = format!("{QUEUE}/consumers/{}/release", first_holder(&node, 1).id);
    ctl(&node, &["add_user", "ann", "secret"]);
    ctl(&node, &["set_user_tags", "ann", "management"]);
    ctl(&node, &["set_permissions", "ann", "", "", ".*"]);
    let as_ann = |method, path: &str| node.http().request_as("ann:secret", method, path);
    let listed = as_ann("GET", &format!("{QUEUE}/consumers")).1;
    assert_eq!(listed["consumers"][0]["connection_name"], json!(null), "{listed}");
    assert_eq!(as_ann("POST", &release).0, 401);
    assert_eq!(as_ann("PUT", &format!("{QUEUE}/pause")).0, 401);
    assert_eq!(as_ann("GET", &format!("{QUEUE}/unacked?count=1001")).0, 400);
    assert_eq!(as_ann("POST", &format!("{QUEUE}/consumers/nobody/release")).0, 404);

    assert_eq!(node.http().request("POST", &release, "").0, 400);
    let forced = node.http().request("POST", &format!("{release}?force=true"), "");
    assert_eq!(forced, (200, json!({"released": 1})));
    client.ack(1, fetched.delivery_tag, true);
    assert_eq!(client.counts(1, "q"), (1, 0));
}

#[test]
fn release_that_may_drop_messages_needs_force() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let declaration = r#"{"arguments":{"x-message-ttl":600000,"x-dead-letter-exchange":"dlx"}}"#;
    let mut client = fill(&node, declaration, 1);
    assert!(client.get(1, "q", false).is_some());
    let release = format!("{QUEUE}/consumers/{}/release", first_holder(&node, 1).id);
    assert_eq!(node.http().request("POST", &release, "").0, 400);
    assert_eq!(node.http().request("PUT", "/api/exchanges/%2F/dlx", r#"{"type":"fanout"}"#).0, 201);
    assert_eq!(node.http().request("POST", &release, "").0, 400, "the exchange has no binding");
    let forced = node.http().request("POST", &format!("{release}?force=true"), "");
    assert_eq!(forced, (200, json!({"released": 1})));
}

#[test]
fn acks_in_an_open_transaction_count_as_held_and_prevent_a_release() {
    let Some(node) = Node::new(1, SECRET) else { return };
    drop(fill(&node, "{}", 2));
    let mut client = Client::connect(node.broker());
    client.open(2);
    client.call(2, tx::Select {});
    client.consume(2, "q", "hanging", false);
    let [tag, _] = [(); 2].map(|()| client.next_message(2).delivery_tag);
    client.ack(2, tag, false);
    client.declare(2, "after-the-ack");
    let release = format!("{QUEUE}/consumers/{}/release", first_holder(&node, 2).id);
    let (status, refusal) = node.http().request("POST", &release, "");
    assert!(status == 400 && refusal.to_string().contains("open transaction"), "{refusal}");
}

#[test]
fn explanation_finds_requeue_loops_and_lost_dead_letters() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, r#"{"arguments":{"x-dead-letter-exchange":"dlx"}}"#, 1);
    wait_for_explanation(&node, "exchange 'dlx' does not exist");
    for channel in 2..7 {
        client.open(channel);
        client.consume(channel, "q", "crashing", false);
        client.next_message(channel);
        client.close_channel(channel);
    }
    wait_for_explanation(&node, "reconnecting consumers, last by 'crashing'");
    let stuck: StuckList = read(&node.http().get("/api/leveret/stuck-queues"));
    assert_eq!((&*stuck.queues[0].name, &*stuck.queues[0].cause), ("q", "requeue_loop"));

    client.consume(1, "q", "nacking", false);
    for _ in 0..10 {
        let tag = client.next_message(1).delivery_tag;
        client.nack(1, tag, false, true);
    }
    wait_for_explanation(&node, "Consumer 'nacking' (connection");
    assert_eq!(node.http().request("PUT", "/api/exchanges/%2F/dlx", r#"{"type":"direct"}"#).0, 201);
    let tag = client.next_message(1).delivery_tag;
    client.reject(1, tag, false);
    wait_for_explanation(&node, "'dlx' had no binding");
    assert!(!ctl(&node, &["explain_queue", "q"]).contains("One message was requeued"));
}

#[test]
fn lists_of_consumers_and_of_stuck_queues_are_limited() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, "{}", 0);
    (0..1001).for_each(|n| client.consume(1, "q", &n.to_string(), false));
    eventually("one consumer is left out", TIMEOUT, || {
        (node.http().get(&format!("{QUEUE}/consumers"))["omitted"] == 1).then_some(())
    });
    for n in 0..101 {
        client.declare(1, &format!("q{n}"));
        assert_eq!(node.http().request("PUT", &format!("{QUEUE}{n}/pause"), "").0, 200);
    }
    let stuck: StuckList = read(&node.http().get("/api/leveret/stuck-queues"));
    assert_eq!((stuck.queues.len(), stuck.omitted), (100, 1));
}

#[test]
fn pause_lasts_through_a_restart_and_ends_with_its_queue() {
    let Some(mut node) = Node::new(1, SECRET) else { return };
    let declaration = r#"{"durable":true,"arguments":{"x-queue-type":"quorum","x-max-length":9}}"#;
    drop(fill(&node, declaration, 1));
    let (status, pause) = node.http().request("PUT", &format!("{QUEUE}/pause"), "");
    assert_eq!((status, &pause["by"]), (200, &json!("guest")));
    assert!(pause["warning"].as_str().unwrap().contains("drops its oldest messages"));
    node.kill();
    node.start().unwrap();

    let mut client = Client::connect(node.broker());
    assert!(client.get(1, "q", false).is_none());
    assert_eq!(node.http().get("/api/queues/%2F/q")["leveret_pause"], pause);
    assert!(ctl(&node, &["list_queues", "name", "state"]).contains("q\tpaused"));
    assert!(metrics(node.broker(), "/metrics").contains("\nleveret_queue_paused 1\n"));
    wait_for_explanation(&node, "paused by 'guest'");
    ctl(&node, &["delete_queue", "q"]);
    assert!(fill(&node, declaration, 1).get(1, "q", false).is_some());
}

#[test]
fn pause_lasts_through_a_failover_and_reaches_a_transient_queue_on_another_node() {
    let Some(mut nodes) = three_nodes() else { return };
    let mut local = fill(&nodes[0], QUORUM, 2);
    local.declare(1, "transient");
    local.publish_confirmed(1, &Outgoing::number("transient", 0));
    nodes[1].wait_for_queue("transient");
    ctl(&nodes[1], &["pause_queue", "transient"]);
    assert!(local.get(1, "transient", false).is_none());
    assert!(ctl(&nodes[2], &["list_stuck_queues"]).contains("transient\tpaused"));
    ctl(&nodes[2], &["resume_queue", "transient"]);
    assert!(local.get(1, "transient", false).is_some());

    wait_for_explanation(&nodes[1], "led by rabbit@n1, with 3 of 3 replicas in sync");
    ctl(&nodes[1], &["pause_queue", "q"]);
    let mut client = Client::connect(nodes[2].broker());
    client.consume(1, "q", "worker", false);
    nodes[0].kill();
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::number("q", 2));
    assert!(client.get(1, "q", false).is_none());
    wait_for_explanation(&nodes[1], "3 messages ready, 0 unacknowledged, 1 consumer");
    ctl(&nodes[1], &["resume_queue", "q"]);
    assert_eq!([(); 3].map(|()| client.next_message(1).number()), [0, 1, 2]);
}
