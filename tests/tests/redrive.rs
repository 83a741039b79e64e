//! Tests redriving dead letters to their source queues and moving whole queues: no loss, no
//! duplicates, and failures are reported.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;

use leveret_tests::{Broker, Folder, Management, TIMEOUT, eventually, tool, tool_ok};
use serde_json::{Value, json};

fn ctl(data: &Path, arguments: &[&str]) -> String {
    tool_ok("ctl", data, arguments)
}

struct Fixture {
    folder: Folder,
    api: Management,
    _broker: Broker,
}

impl Fixture {
    fn new() -> Option<Self> {
        let folder = Folder::new("redrive");
        let broker = folder.open()?;
        let fixture = Self { api: Management(broker.management()), folder, _broker: broker };
        for queue in ["jobs", "mails"] {
            let arguments =
                json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
            fixture.declare(queue, arguments);
        }
        fixture.declare("dead", json!({}));
        fixture.declare("other", json!({}));
        let (status, _) = fixture.api.request(
            "PUT",
            "/api/exchanges/%2F/events",
            "{\"type\":\"topic\",\"durable\":true}",
        );
        assert_eq!(status, 201);
        let binding = "{\"routing_key\":\"job.#\"}";
        let (status, _) = fixture.api.request("POST", "/api/bindings/%2F/e/events/q/jobs", binding);
        assert_eq!(status, 201);
        Some(fixture)
    }

    fn declare(&self, queue: &str, arguments: Value) {
        let body = json!({"durable": true, "arguments": arguments}).to_string();
        let (status, _) = self.api.request("PUT", &format!("/api/queues/%2F/{queue}"), &body);
        assert_eq!(status, 201, "{queue}");
    }

    fn publish(&self, exchange: &str, key: &str, n: u64) {
        for number in 0..n {
            let body = json!({
                "properties": {"delivery_mode": 2, "message_id": format!("{key}-{number}")},
                "routing_key": key, "payload": format!("{key} {number}"), "payload_encoding": "string",
            });
            let path = format!("/api/exchanges/%2F/{exchange}/publish");
            let (status, answer) = self.api.request("POST", &path, &body.to_string());
            assert_eq!((status, &answer["routed"]), (200, &json!(true)), "{answer}");
        }
    }

    fn get(&self, queue: &str, ackmode: &str) -> Vec<Value> {
        let body = json!({"count": 1000, "ackmode": ackmode, "encoding": "auto"}).to_string();
        let (status, got) =
            self.api.request("POST", &format!("/api/queues/%2F/{queue}/get"), &body);
        assert_eq!(status, 200, "{got}");
        got.as_array().unwrap().clone()
    }

    /// Publishes and rejects `n` messages, which dead-letters them.
    fn dead_letter(&self, exchange: &str, key: &str, queue: &str, n: u64) {
        self.publish(exchange, key, n);
        assert_eq!(self.get(queue, "reject_requeue_false").len() as u64, n);
    }

    fn ready(&self, queue: &str) -> u64 {
        let listed = ctl(&self.folder.data(), &["list_queues", "-s", "name", "messages_ready"]);
        let line = listed.lines().find_map(|line| line.strip_prefix(&format!("{queue}\t")));
        line.unwrap().parse().unwrap()
    }
}

#[test]
fn dead_letters_return_to_their_source_queue_with_original_routing() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.dead_letter("events", "job.big", "jobs", 300);
    fixture.dead_letter("amq.default", "mails", "mails", 2);
    let data = fixture.folder.data();
    let dry = ctl(&data, &["redrive", "dead", "--dry-run"]);
    assert!(dry.contains("302 of 302 examined, 302 would be moved"), "{dry}");
    assert_eq!(fixture.ready("dead"), 302);
    let done = ctl(&data, &["redrive", "dead", "--died-in", "jobs", "--reason", "rejected"]);
    assert!(
        done.starts_with(
            "done: 302 of 302 examined, 300 moved, 2 skipped, 0 failed\n  to jobs: 300\n"
        ),
        "{done}"
    );
    assert_eq!((fixture.ready("dead"), fixture.ready("jobs"), fixture.ready("mails")), (2, 300, 0));
    let back = fixture.get("jobs", "ack_requeue_true");
    assert_eq!(
        (&back[0]["exchange"], &back[0]["routing_key"]),
        (&json!("events"), &json!("job.big"))
    );
    let numbers: Vec<&str> = back.iter().map(|m| m["payload"].as_str().unwrap()).collect();
    let expected: Vec<String> = (0..300).map(|n| format!("job.big {n}")).collect();
    assert_eq!(numbers, expected, "the order must be preserved");
    // No message is that old.
    let old = ctl(&data, &["redrive", "dead", "--older-than", "3600"]);
    assert!(old.contains("0 moved, 2 skipped"), "{old}");
    let rest = ctl(&data, &["redrive", "dead", "--rate", "1000"]);
    assert!(rest.contains("to mails: 2"), "{rest}");
    assert_eq!(fixture.ready("dead"), 0);
}

#[test]
fn unmovable_messages_stay_in_place_and_are_reported() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.publish("amq.default", "dead", 1);
    fixture.dead_letter("events", "job.a", "jobs", 2);
    let (status, _) = fixture.api.request("DELETE", "/api/queues/%2F/jobs", "");
    assert_eq!(status, 204);
    let output = tool("ctl", &fixture.folder.data(), &["redrive", "dead"]);
    assert!(!output.status.success());
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("0 moved, 0 skipped, 3 failed"), "{stdout}");
    assert!(stdout.contains("message 1 (dead-0): not a dead letter"), "{stdout}");
    assert!(stdout.contains("message 2 (job.a-0): no queue 'jobs' in vhost '/'"), "{stdout}");
    assert_eq!(fixture.ready("dead"), 3);
    // A full target queue rejects messages.
    fixture.declare("jobs", json!({"x-max-length": 1, "x-overflow": "reject-publish"}));
    let output = tool("ctl", &fixture.folder.data(), &["redrive", "dead"]);
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("1 moved, 0 skipped, 2 failed"), "{stdout}");
    assert!(stdout.contains("queue 'jobs' is full and rejects publishes"), "{stdout}");
    assert_eq!((fixture.ready("dead"), fixture.ready("jobs")), (2, 1));
}

#[test]
fn a_whole_queue_moves_elsewhere_and_a_move_can_be_cancelled() {
    let Some(fixture) = Fixture::new() else { return };
    fixture.publish("events", "job.b", 40);
    let data = fixture.folder.data();
    let id = ctl(&data, &["redrive", "jobs", "--to", "other", "--rate", "5", "--detach"]);
    let id: u64 = id.trim().parse().unwrap();
    ctl(&data, &["cancel_redrive", &id.to_string()]);
    let done = eventually("the redrive ends", TIMEOUT, || {
        let list = ctl(&data, &["list_redrives", "-s", "--formatter", "json"]);
        let list: Value = serde_json::from_str(&list).unwrap();
        let all = list.as_array().unwrap();
        all.iter().find(|one| one["id"] == id && one["state"] == "cancelled").cloned()
    });
    let moved = done["moved"].as_u64().unwrap();
    assert!(moved <= 10, "{done}");
    assert_eq!((fixture.ready("jobs"), fixture.ready("other")), (40 - moved, moved));
    let rest = ctl(&data, &["redrive", "jobs", "--to", "other"]);
    assert!(rest.starts_with("done: "), "{rest}");
    assert_eq!((fixture.ready("jobs"), fixture.ready("other")), (0, 40));
    assert_eq!(fixture.get("other", "ack_requeue_true")[0]["exchange"], "events");
}

#[test]
fn transient_messages_are_moved_too() {
    let Some(fixture) = Fixture::new() else { return };
    let body = json!({"properties": {"delivery_mode": 1}, "routing_key": "jobs", "payload": "soon", "payload_encoding": "string"});
    for _ in 0..20 {
        let path = "/api/exchanges/%2F/amq.default/publish";
        assert_eq!(fixture.api.request("POST", path, &body.to_string()).0, 200);
    }
    let moved = ctl(&fixture.folder.data(), &["redrive", "jobs", "--to", "other"]);
    assert!(moved.starts_with("done: "), "{moved}");
    assert_eq!((fixture.ready("jobs"), fixture.ready("other")), (0, 20));
}

#[test]
fn publish_and_get_work_over_the_control_socket() {
    let Some(fixture) = Fixture::new() else { return };
    let data = fixture.folder.data();
    ctl(&data, &["publish", "amq.default", "other", "hello"]);
    let got = ctl(&data, &["get", "other", "--formatter", "json"]);
    assert!(got.contains("hello"), "{got}");
    assert_eq!(fixture.ready("other"), 1, "get must requeue the message");
}
