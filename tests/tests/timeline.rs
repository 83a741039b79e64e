//! Tests of the timeline and the history on real processes: authors, crashes, alarms, and the loss
//! of a node.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::node::{Node, SECRET, cluster_with};
use leveret_tests::{
    Client, Folder, Management, Outgoing, ReceivedRequest, TIMEOUT, eventually, leveret, queue,
    web_server,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

/// Returns the entries that match a query, oldest first.
fn entries(api: &Management, query: &str) -> Vec<Value> {
    let timeline = api.get(&format!("/api/leveret/timeline?{query}"));
    timeline["entries"].as_array().unwrap().iter().rev().cloned().collect()
}

/// Returns each entry's event, first name and user.
fn summary(api: &Management, query: &str) -> Value {
    entries(api, query).iter().map(|it| json!([it["event"], it["names"][0], it["user"]])).collect()
}

fn peak(api: &Management, query: &str) -> Option<u64> {
    let history = api.get(&format!("/api/leveret/history?age=600&{query}"));
    history["points"].as_array()?.iter().filter_map(|point| point["messages_ready"].as_u64()).max()
}

#[track_caller]
fn run(data_dir: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new(leveret());
    let done = command.args(arguments).env("LEVERET_DATA_DIR", data_dir).output().unwrap();
    assert!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8([done.stdout, done.stderr].concat()).unwrap()
}

fn purge(client: &mut Client, name: &str) {
    client.call(1, queue::Purge { queue: name.into(), nowait: false });
}

#[test]
fn authors_and_peaks_survive_a_crash_and_no_secret_is_stored() {
    let folder = Folder::new("timeline");
    let Some(broker) = folder.open() else { return };
    let (api, mut client) = (Management(broker.management()), Client::connect(&broker));
    client.confirms(1);
    client.declare_durable(1, "q", Default::default());
    (0..50).for_each(|n| client.publish_confirmed(1, &Outgoing::number("q", n)));
    eventually("the backlog is sampled", TIMEOUT, || (peak(&api, "") == Some(50)).then_some(()));
    purge(&mut client, "q");
    let upstream = r#"{"value": {"uri": "amqp://anna:s3cret@127.0.0.1:1"}}"#;
    assert_eq!(api.request("PUT", "/api/parameters/federation-upstream/%2F/up", upstream).0, 201);
    run(&folder.data(), &["ctl", "add_user", "anna", "s3cret"]);
    run(&folder.data(), &["ctl", "set_policy", "short", "^q$", r#"{"max-length": 5}"#]);
    run(&folder.data(), &["ctl", "purge_queue", "q"]);
    assert_eq!(api.request("DELETE", "/api/queues/%2F/q", "").0, 204);
    let file = || std::fs::read_to_string(folder.data().join("history/log")).unwrap();
    eventually("the deletion is written", TIMEOUT, || {
        file().contains("queue.deleted").then_some(())
    });
    assert!(!file().contains("s3cret"));
    broker.kill();

    let broker = folder.open().unwrap();
    broker.signal(Signal::TERM);
    assert!(broker.wait().0.success());
    let broker = folder.open().unwrap();
    let api = Management(broker.management());
    let changes = json!([
        ["queue.purged", "q", "guest"],
        ["user.created", "anna", "rmq-cli"],
        ["policy.set", "short", "rmq-cli"],
        ["queue.purged", "q", "rmq-cli"],
        ["queue.deleted", "q", "guest"],
    ]);
    assert_eq!(summary(&api, "event=queue,user.created,policy"), changes);
    assert_eq!(summary(&api, "search=upstream"), json!([["parameter.set", "up", "guest"]]));
    let runs: Vec<_> = entries(&api, "event=node").iter().map(|it| it["event"].clone()).collect();
    assert_eq!(
        runs,
        ["node.started", "node.crashed", "node.started", "node.stopped", "node.started"]
    );
    assert_eq!(peak(&api, "vhost=%2F&queue=q"), Some(50));
    eventually("the overview's samples have the backlog", TIMEOUT, || {
        let overview = api.get("/api/overview?lengths_age=120&lengths_incr=1");
        let samples = overview["queue_totals"]["messages_details"]["samples"].as_array()?;
        samples.iter().any(|it| it["sample"] == 50).then_some(())
    });
    assert!(run(&folder.data(), &["timeline", "--user", "guest"]).contains("removed 50 messages"));
    assert!(run(&folder.data(), &["history", "--queue", "q"]).contains(" 50 "));
}

#[test]
fn past_of_a_lost_node_stays_with_the_cluster_and_each_event_appears_once() {
    let posted: Arc<Mutex<Vec<Value>>> = Arc::default();
    let received = Arc::clone(&posted);
    let address = web_server(move |ReceivedRequest { body, .. }| {
        received.lock().unwrap().push(body.clone());
        (204, String::new())
    });
    let settings = [("LEVERET_EVENTS_WEBHOOK_URL", format!("http://{address}/"))];
    let Some(mut nodes) = cluster_with(&settings) else { return };
    let created =
        |node: &Node| node.http().get("/api/overview")["churn_rates"]["queue_created"].clone();
    eventually("all nodes are in service", TIMEOUT, || {
        let status =
            |node: &Node| node.http().request("GET", "/api/health/checks/is-in-service", "").0;
        nodes.iter().all(|node| status(node) == 200).then_some(())
    });
    let quorum = r#"{"durable": true, "arguments": {"x-queue-type": "quorum"}}"#;
    for (name, body) in [("a", quorum), ("b", quorum), ("lost", r#"{"durable": true}"#)] {
        assert_eq!(nodes[2].http().request("PUT", &format!("/api/queues/%2F/{name}"), body).0, 201);
    }
    nodes[0].wait_for_queue("lost");
    assert_eq!(created(&nodes[0]), 3);
    let mut client = Client::connect(nodes[0].broker());
    client.confirms(1);
    (0..50).for_each(|n| client.publish_confirmed(1, &Outgoing::number("lost", n)));
    purge(&mut client, "a");
    let api = nodes[1].http();
    let alarms = |event: &str| {
        let posted = posted.lock().unwrap();
        let of_event = posted.iter().filter(|it| it["event"] == event);
        of_event.map(|it| json!([it["node"], it["resource"]])).collect::<Value>()
    };
    for (watermark, event) in [("0", "alarm.set"), ("0.6", "alarm.cleared")] {
        run(&nodes[2].data(), &["ctl", "set_vm_memory_high_watermark", watermark]);
        eventually(event, TIMEOUT, || {
            let is_copied = !entries(&api, &format!("event={event}")).is_empty();
            (is_copied && alarms(event) != json!([])).then_some(())
        });
    }
    let lost_peak =
        |api: &Management| (peak(api, "vhost=%2F&queue=lost") == Some(50)).then_some(());
    eventually("the backlog is copied", TIMEOUT, || lost_peak(&api));

    nodes[2].kill();
    let failovers = eventually("the failover is noted", TIMEOUT, || {
        Some(entries(&api, "event=queue.promoted")).filter(|all| !all.is_empty())
    });
    assert_eq!((failovers.len(), &failovers[0]["count"]), (1, &json!(2)), "{failovers:?}");
    let port = nodes[1].broker().management().port().to_string();
    let admin = ["admin", "--host", "127.0.0.1", "--port", &port, "list", "queues"];
    for command in [&["top", "--once"][..], &["ctl", "list_connections"], &admin] {
        assert!(run(&nodes[1].data(), command).contains("rabbit@n3 is down"), "{command:?}");
    }
    assert_eq!(api.request("DELETE", "/api/queues/%2F/lost", "").0, 204);
    eventually("the node is forgotten", TIMEOUT, || {
        nodes[0].cluster(&["forget", "rabbit@n3"]).status.success().then_some(())
    });
    let new = Node::with(4, SECRET, &settings).unwrap();
    new.cluster_ok(&["join", &nodes[0].address.to_string()]);
    let expected = json!([
        ["queue.purged", "a", "guest"],
        ["alarm.set", "memory", null],
        ["alarm.cleared", "memory", null],
    ]);
    eventually("the new node has the past", TIMEOUT, || {
        (summary(&new.http(), "event=alarm,queue.purged") == expected).then_some(())?;
        lost_peak(&new.http())
    });
    assert_eq!(entries(&new.http(), "event=node.down&search=rabbit@n3").len(), 1);
    for event in ["alarm.set", "alarm.cleared"] {
        assert_eq!(alarms(event), json!([["rabbit@n3", "memory"]]));
    }
}
