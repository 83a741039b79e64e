//! Tests the workbench: searching, exporting, deleting, moving and replaying chosen messages.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::ops::Range;
use std::process::{Command, Output};

use leveret_tests::codec::{PropertiesWriter, Table, Value as Field};
use leveret_tests::node::cluster;
use leveret_tests::{
    Broker, Client, Folder, Management, Options, Outgoing, TIMEOUT, eventually, leveret, mirrored,
    tool, tool_ok,
};
use serde_json::{Value, json};

const JOBS: &str = "/api/leveret/redrives";

#[derive(Clone, Copy)]
struct Api(Management);

impl Api {
    #[track_caller]
    fn expect(self, status: u16, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (actual, answer) = self.0.request(method, path, &body);
        assert_eq!(actual, status, "{method} {path}: {answer}");
        answer
    }

    fn declare(self, queue: &str, arguments: Value) {
        let body = json!({"durable": true, "arguments": arguments});
        self.expect(201, "PUT", &format!("/api/queues/%2F/{queue}"), &body);
    }

    /// Returns all matching messages, page by page.
    fn browse(self, queue: &str, filter: &Value) -> Vec<Value> {
        let (mut all, mut from) = (Vec::new(), String::new());
        loop {
            let query = format!("browse?count=1000&filter={}{from}", encoded(filter));
            let page = self.0.get(&path(queue, &query));
            all.extend(page["messages"].as_array().unwrap().iter().cloned());
            let Some(next) = page["next"].as_str() else { return all };
            from = format!("&from={next}");
        }
    }

    /// Returns the numbers of all messages; those of redelivered ones are negative.
    fn numbers(self, queue: &str) -> Vec<i64> {
        let signed = |it: &Value| if it["redelivered"] == true { -number(it) } else { number(it) };
        self.browse(queue, &json!({})).iter().map(signed).collect()
    }

    fn id(self, queue: &str, n: i64) -> String {
        self.browse(queue, &json!({"json": {"n": n}}))[0]["id"].as_str().unwrap().to_owned()
    }

    fn start(self, queue: &str, fields: &Value) -> Value {
        self.expect(202, "POST", JOBS, &job(queue, fields))["id"].clone()
    }

    fn wait(self, id: &Value) -> Value {
        eventually("the job ends", TIMEOUT, || {
            Some(self.0.get(&format!("{JOBS}/{id}"))).filter(|job| job["state"] != "running")
        })
    }

    fn run(self, queue: &str, fields: &Value) -> Value {
        self.wait(&self.start(queue, fields))
    }

    #[track_caller]
    fn replay(self, status: u16, queue: &str, id: &str, edit: &Value) -> Value {
        self.expect(status, "POST", &path(queue, &format!("messages/{id}/replay")), edit)
    }
}

fn start(folder: &Folder) -> Option<(Broker, Api)> {
    let broker =
        folder.broker(Options::default().set("LEVERET_RESOURCES_MESSAGE_MEMORY", "4194304"))?;
    let api = Api(Management(broker.management()));
    Some((broker, api))
}

fn path(queue: &str, rest: &str) -> String {
    format!("/api/leveret/queues/%2F/{queue}/{rest}")
}

fn encoded(filter: &Value) -> String {
    filter.to_string().bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn job(queue: &str, fields: &Value) -> Value {
    let mut body = fields.clone();
    (body["vhost"], body["queue"]) = ("/".into(), queue.into());
    body
}

fn number(message: &Value) -> i64 {
    let body: Value = serde_json::from_str(message["payload"].as_str().unwrap()).unwrap();
    body["n"].as_i64().unwrap()
}

/// Publishes persistent JSON messages with a number and its parity, padded to about `bytes`.
fn publish(broker: &Broker, queue: &str, numbers: Range<i64>, bytes: usize) {
    let mut client = Client::connect(broker);
    client.confirms(1);
    let mut headers = Table::new();
    headers.insert("small", Field::Short(7));
    headers.insert("raw", Field::ByteArray(vec![0xff, 0]));
    headers.insert("x-deduplication-header", "same");
    let headers = headers.to_bytes();
    let properties =
        PropertiesWriter { delivery_mode: Some(2), headers: Some(&headers), ..Default::default() };
    for n in numbers.clone() {
        let body = format!(r#"{{"n":{n},"odd":{},"pad":"{}"}}"#, n % 2 == 1, "x".repeat(bytes));
        client.publish_later(1, &Outgoing::new("", queue, body).with(&properties));
    }
    client.flush_publishes();
    client.all_confirmed(1, 1, numbers.count() as u64);
}

fn ctl(folder: &Folder, arguments: &[&str]) -> Output {
    tool("ctl", &folder.data(), arguments)
}

#[track_caller]
fn ctl_ok(folder: &Folder, arguments: &[&str]) -> String {
    tool_ok("ctl", &folder.data(), arguments)
}

#[test]
fn dead_letter_is_found_fixed_and_replayed() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("dead", json!({}));
    api.declare("jobs", json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}));
    publish(&broker, "jobs", 1..6, 0);
    let reject = json!({"count": 5, "ackmode": "reject_requeue_false", "encoding": "auto"});
    api.expect(200, "POST", "/api/queues/%2F/jobs/get", &reject);
    publish(&broker, "dead", 6..7, 0);
    let before = api.numbers("dead");

    let summary = ctl_ok(&folder, &["summarize_messages", "dead", "-s"]);
    assert!(summary.starts_with("jobs\trejected\t\t5\t"), "{summary}");
    let found = ctl_ok(&folder, &["browse", "dead", "-s", "--field", "n=3", "--died-in", "jobs"]);
    let id = found.split('\t').next().unwrap();
    assert_eq!((found.lines().count(), id), (1, &*api.id("dead", 3)));
    assert_eq!(number(&api.0.get(&path("dead", &format!("messages/{id}")))), 3);

    api.replay(400, "dead", &api.id("dead", 6), &json!({}));
    api.replay(400, "dead", id, &json!({"to": "none"}));
    api.replay(400, "dead", id, &json!({"properties": {"expiration": "soon"}}));
    api.replay(400, "dead", id, &json!({"properties": {"user_id": "another"}}));
    api.replay(400, "dead", id, &json!({"properties": {"headers": {"a": "x".repeat(140_000)}}}));
    assert_eq!(api.numbers("dead"), before);
    let changes = r#"{"headers": {"fixed": true, "raw": null}}"#;
    ctl_ok(
        &folder,
        &["replay_message", "dead", id, "--payload", r#"{"n":33}"#, "--properties", changes],
    );
    let mut client = Client::connect(&broker);
    let fixed = client.get(1, "jobs", true).unwrap();
    let headers = Table::try_from(fixed.headers()).unwrap();
    assert_eq!((&*fixed.text(), headers.get("small")), (r#"{"n":33}"#, Some(&Field::Short(7))));
    assert_eq!((headers.get("fixed"), headers.get("raw")), (Some(&Field::Bool(true)), None));
    api.replay(404, "dead", id, &json!({}));
    assert_eq!(api.numbers("dead"), [&before[..2], &before[3..]].concat());
    let log = broker.log();
    assert!(log.lines().any(|line| line.contains("replay") && line.contains("moved=1")), "{log}");
}

#[test]
fn deletion_touches_only_the_counted_messages() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({"x-queue-type": "quorum"}));
    publish(&broker, "q", 1..7, 0);
    let mut consumer = Client::connect(&broker);
    let held = consumer.get(1, "q", false).unwrap();
    let mut request =
        json!({"action": "delete", "filter": {"json": {"odd": true}}, "dry_run": true});
    let count = api.run("q", &request);
    assert_eq!((&count["deleted"], api.numbers("q")), (&json!(2), vec![2, 3, 4, 5, 6]));

    // Neither a requeued nor a new message was counted.
    consumer.nack(1, held.delivery_tag, false, true);
    assert_eq!(consumer.counts(1, "q").0, 6);
    publish(&broker, "q", 7..8, 0);
    (request["dry_run"], request["counted"]) = (false.into(), count["id"].clone());
    api.expect(409, "POST", JOBS, &job("q", &json!({"action": "delete", "counted": count["id"]})));
    assert_eq!(api.run("q", &request)["deleted"], 2);
    assert_eq!(api.numbers("q"), [-1, 2, 4, 6, 7]);
    assert_eq!(api.run("q", &request)["missing"], 2);

    let too_many = json!({"action": "delete", "ids": vec![api.id("q", 2); 1001]});
    api.expect(400, "POST", JOBS, &job("q", &too_many));

    assert!(!ctl(&folder, &["delete_messages", "q", "--body", "", "--yes"]).status.success());
    let refused = ctl(&folder, &["delete_messages", "q", "--field", "odd=false"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("would delete 3 messages"));
    ctl_ok(&folder, &["delete_messages", "q", "--id", &api.id("q", 4), "--yes"]);
    assert_eq!(api.numbers("q"), [-1, 2, 6, 7]);
}

#[test]
fn message_stays_unless_its_target_stores_the_copy() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    api.declare("small", json!({"x-max-length": 2, "x-overflow": "reject-publish"}));
    publish(&broker, "q", 1..8, 0);
    let moved = api.run("q", &json!({"to": "small", "filter": {"json": {"odd": true}}}));
    assert_eq!((&moved["moved"], &moved["failed"]), (&json!(2), &json!(2)));
    assert_eq!(moved["failures"][0]["id"], api.id("q", 5));
    assert_eq!((api.numbers("q"), api.numbers("small")), (vec![2, 4, 5, 6, 7], vec![1, 3]));

    api.declare("unique", json!({"x-message-deduplication": true}));
    publish(&broker, "unique", 1..2, 0);
    api.replay(400, "unique", &api.id("unique", 1), &json!({"to": "unique"}));
    api.replay(200, "unique", &api.id("unique", 1), &json!({"to": "q", "keep": true}));
    assert_eq!((api.numbers("unique"), api.numbers("q").len()), (vec![1], 6));
}

#[test]
fn paged_out_queue_is_searched_and_thinned_across_a_restart() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    publish(&broker, "q", 0..400, 50_000);
    let old_id = api.id("q", 300);
    broker.kill();
    let Some((_broker, api)) = start(&folder) else { return };
    let resident = || api.0.get("/api/queues/%2F/q")["messages_ram"].as_u64().unwrap();
    eventually("most messages are paged out", TIMEOUT, || (resident() < 100).then_some(()));
    // An unreplicated queue may reuse positions after a restart.
    api.expect(404, "GET", &path("q", &format!("messages/{old_id}")), &Value::Null);
    api.expect(409, "GET", &path("q", &format!("browse?from={old_id}")), &Value::Null);
    let page = api.0.get(&path("q", "browse?skip=390&count=1"));
    assert_eq!(number(&page["messages"][0]), 390);
    let page = api.0.get(&path("q", "browse?count=1000"));
    assert!(page["next"].is_string(), "20 MB do not fit into one page");
    assert!(resident() < 100);

    ctl_ok(&folder, &["delete_messages", "q", "--field", "odd=true", "--yes"]);
    let left = api.browse("q", &json!({}));
    assert!(left.iter().map(number).eq((0..400).step_by(2)));
}

#[test]
fn export_of_a_stream_is_lossless_and_can_be_published() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("log", json!({"x-queue-type": "stream"}));
    api.declare("copy", json!({}));
    publish(&broker, "log", 0..1200, 0);
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("", "log", [0xff, 0xfe]));
    let exported = api.0.get(&path("log", "export"));
    let lines: Vec<_> = exported.as_str().unwrap().lines().collect();
    assert_eq!(ctl_ok(&folder, &["export_messages", "log"]).lines().collect::<Vec<_>>(), lines);
    assert_eq!(lines.len(), 1201);
    assert!(lines[1200].contains(r#""offset":1200"#), "{}", lines[1200]);

    let file = folder.path().join("last.jsonl");
    std::fs::write(&file, lines[1199..].join("\n")).unwrap();
    ctl_ok(&folder, &["publish_file", "copy", file.to_str().unwrap()]);
    let headers = Table::try_from(client.get(1, "copy", true).unwrap().headers()).unwrap();
    assert_eq!(headers.get("raw"), Some(&Field::ByteArray(vec![0xff, 0])));
    assert_eq!(client.get(1, "copy", true).unwrap().body[..], [0xff, 0xfe]);
    api.expect(400, "POST", JOBS, &job("log", &json!({"to": "copy"})));
    for query in ["count=0", "count=1001", "from=x", "until=z", "filter=x", "ids=1", "limit=1"] {
        api.expect(400, "GET", &path("log", &format!("browse?{query}")), &Value::Null);
    }
}

#[test]
fn jobs_are_limited_cancelled_and_stopped_by_a_lost_permission() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    api.declare("other", json!({}));
    publish(&broker, "q", 0..5000, 0);
    api.expect(201, "PUT", "/api/users/u", &json!({"password": "p", "tags": "policymaker"}));
    let permit = |status, write: &str, read: &str| {
        let patterns = json!({"configure": "", "write": write, "read": read});
        api.expect(status, "PUT", "/api/permissions/%2F/u", &patterns);
    };
    let slow = job("q", &json!({"to": "other", "rate": 1}));
    let start_as_user = || api.0.send_as("u:p", "POST", JOBS, &slow.to_string());
    permit(201, "", "^q$");
    assert_eq!(start_as_user().0, 401);
    assert_eq!(api.0.request_as("u:p", "GET", &path("other", "browse")).0, 401);
    permit(204, ".*", "^q$");
    let own = start_as_user().1["id"].clone();
    let others = Vec::from_iter((1..8).map(|_| api.start("q", &slow)));
    api.expect(400, "POST", JOBS, &slow);
    permit(204, "", "^q$");
    assert_eq!(api.wait(&own)["state"], "failed");
    permit(204, ".*", "^q$");
    let own = start_as_user().1["id"].clone();
    api.expect(204, "PUT", "/api/users/u", &json!({"password": "p", "tags": "management"}));
    assert_eq!(api.wait(&own)["state"], "failed");
    for id in &others {
        api.expect(204, "DELETE", &format!("{JOBS}/{id}"), &Value::Null);
    }
    assert!(others.iter().all(|id| api.wait(id)["state"] == "cancelled"));
    // Jobs that compete for the same messages move each one once.
    let mut all = [api.numbers("other"), api.numbers("q")].concat();
    all.sort_unstable();
    assert!(all.into_iter().eq(0..5000));

    let count = json!({"to": "other", "limit": 3, "dry_run": true});
    (0..50).for_each(|_| assert_eq!(api.run("q", &count)["moved"], 3));
    assert_eq!(api.0.get(JOBS).as_array().unwrap().len(), 50);
}

#[test]
fn any_node_serves_the_workbench_and_ids_survive_a_failover() {
    let Some(mut nodes) = cluster() else { return };
    mirrored::declare(&nodes);
    let (queue, leader) = (mirrored::QUEUE, mirrored::wait_in_sync(&nodes));
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let api = Api(nodes[other].http());
    api.declare("target", json!({"x-queue-type": "quorum"}));
    nodes[leader].wait_for_queue("target");
    publish(nodes[third].broker(), queue, 1..9, 0);
    let ids = [2, 4, 6].map(|n| api.id(queue, n));
    assert_eq!(api.run(queue, &json!({"to": "target", "ids": [ids[0]]}))["moved"], 1);
    assert_eq!(api.numbers(queue), [1, 3, 4, 5, 6, 7, 8]);
    assert_eq!(api.0.get(&path(queue, "export")).as_str().unwrap().lines().count(), 7);
    assert_eq!(api.0.get(&path(queue, "summary"))["matched"], 7);
    let count = api.run(queue, &json!({"action": "delete", "dry_run": true}));
    // This confirm shows that the mirrors have the removal too.
    publish(nodes[third].broker(), queue, 9..10, 0);

    nodes[leader].kill();
    mirrored::wait_for_failover(&nodes, leader);
    // These confirms show that both queues have a working leader.
    publish(nodes[third].broker(), queue, 10..11, 0);
    publish(nodes[third].broker(), "target", 11..12, 0);
    let stale = job(queue, &json!({"action": "delete", "counted": count["id"]}));
    api.expect(409, "POST", JOBS, &stale);
    let deleted = api.run(queue, &json!({"action": "delete", "ids": ids[..2]}));
    assert_eq!((&deleted["deleted"], &deleted["missing"]), (&json!(1), &json!(1)), "{deleted}");
    Api(nodes[third].http()).replay(200, queue, &ids[2], &json!({"to": "target"}));
    let numbers = |queue| Vec::from_iter(api.numbers(queue).into_iter().map(i64::abs));
    assert_eq!((numbers(queue), numbers("target")), (vec![1, 3, 5, 7, 8, 9, 10], vec![2, 11, 6]));
}

#[test]
fn delayed_retry_is_listed_and_deleted_but_not_moved() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}));
    api.declare("other", json!({}));
    publish(&broker, "q", 1..3, 0);
    let mut consumer = Client::connect(&broker);
    let first = consumer.get(1, "q", false).unwrap();
    consumer.nack(1, first.delivery_tag, false, true);
    assert_eq!((consumer.counts(1, "q").0, api.numbers("q")), (1, vec![-1, 2]));
    let delayed = api.browse("q", &json!({"delayed": true}));
    assert!(delayed.len() == 1 && delayed[0]["delayed_until"].is_u64(), "{delayed:?}");
    assert!(api.0.get(&path("q", "explanation")).to_string().contains("delete_messages"));

    let moved = api.run("q", &json!({"to": "other"}));
    assert_eq!([&moved["total"], &moved["moved"], &moved["failed"]], [2, 1, 1], "{moved}");
    api.expect(400, "DELETE", "/api/queues/%2F/q?if-empty=true", &Value::Null);
    ctl_ok(&folder, &["delete_messages", "q", "--delayed", "--yes"]);
    api.expect(204, "DELETE", "/api/queues/%2F/q?if-empty=true", &Value::Null);
}

#[test]
fn forged_x_death_does_not_steer_a_redrive() {
    let folder = Folder::new("workbench");
    let Some((_broker, api)) = start(&folder) else { return };
    let to_dead = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    api.declare("dead", json!({}));
    api.declare("jobs", to_dead.clone());
    api.declare("secret", to_dead);
    let death = json!({"queue": "secret", "reason": "rejected", "routing-keys": ["k"]});
    let message = json!({
        "routing_key": "jobs", "payload": r#"{"n":1}"#, "payload_encoding": "string",
        "properties": {"headers": {"x-death": [death]}},
    });
    api.expect(200, "POST", "/api/exchanges/%2F/amq.default/publish", &message);
    let reject = json!({"count": 1, "ackmode": "reject_requeue_false", "encoding": "auto"});
    api.expect(200, "POST", "/api/queues/%2F/jobs/get", &reject);
    let redriven = api.run("dead", &json!({}));
    let reason = redriven["failures"][0]["reason"].as_str().unwrap_or_default();
    assert!(reason.contains("no dead-letter route"), "{redriven}");
    api.replay(400, "dead", &api.id("dead", 1), &json!({}));
    assert_eq!(api.run("dead", &json!({"to": "jobs"}))["moved"], 1);
    assert_eq!(api.numbers("secret"), [0; 0]);
}

#[test]
fn operator_restores_an_export_with_a_user_id() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let properties = PropertiesWriter { user_id: Some(b"guest"), ..Default::default() };
    client.publish_confirmed(1, &Outgoing::new("", "q", "m").with(&properties));
    let file = folder.path().join("q.jsonl");
    std::fs::write(&file, ctl_ok(&folder, &["export_messages", "q"])).unwrap();
    ctl_ok(&folder, &["publish_file", "q", file.to_str().unwrap()]);
    assert_eq!(api.browse("q", &json!({"properties": {"user_id": "guest"}})).len(), 2);
}

/// Runs `publish_file` on a file with these bytes.
fn publish_file(folder: &Folder, options: &[&str], bytes: &[u8]) -> Result<String, String> {
    let file = folder.path().join("saved.jsonl");
    std::fs::write(&file, bytes).unwrap();
    let output = ctl(folder, &[options, &["publish_file", "q", file.to_str().unwrap()]].concat());
    let errors = String::from_utf8(output.stderr).unwrap();
    if output.status.success() { Ok(errors) } else { Err(errors) }
}

fn saved_line(properties: &Value) -> String {
    json!({"properties": properties, "payload": "é上", "payload_encoding": "string"}).to_string()
}

#[test]
fn publish_file_reads_any_encoding_blank_lines_and_pipes() {
    let folder = Folder::new("workbench");
    let Some((_broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    let text = format!("\u{feff}\r\n{0}\r\n \r\n{0}\r\n\r\n", saved_line(&json!({})));
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for bytes in [text.as_bytes(), &little, &big] {
        publish_file(&folder, &[], bytes).unwrap();
    }
    let mut piped = Command::new("sh");
    piped.args(["-c", r#"cat saved.jsonl | "$0" ctl --data-dir "$1" publish_file q /dev/stdin"#]);
    assert!(
        piped
            .arg(leveret())
            .arg(folder.data())
            .current_dir(folder.path())
            .status()
            .unwrap()
            .success()
    );
    let messages = api.browse("q", &json!({}));
    assert_eq!(Vec::from_iter(messages.iter().map(|it| &it["payload"])), ["é上"; 8]);
}

#[test]
fn publish_file_publishes_nothing_from_a_file_with_an_invalid_line() {
    let folder = Folder::new("workbench");
    let Some((_broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    let good = saved_line(&json!({}));
    for (line, reason) in [
        (good[..20].to_owned(), "invalid JSON at column 20"),
        ("[]".to_owned(), "one JSON object per line"),
        ("{}".to_owned(), "payload is missing"),
        (good.replace("string", "base64"), "not valid base64"),
        (good.replace("{},", r#"{},"truncated":true,"#), "truncated"),
        (good.replace("{},", r#"{},"properties_base64":"/w==","#), "properties_base64 is invalid"),
        (saved_line(&json!({"priority": "high"})), "priority"),
        (saved_line(&json!({"expiration": "soon"})), "expiration"),
    ] {
        let error = publish_file(&folder, &[], format!("{good}\n\n{line}").as_bytes()).unwrap_err();
        assert!(error.contains("line 3 of") && error.contains(reason), "{error}");
    }
    assert_eq!(api.browse("q", &json!({})).len(), 0);
}

#[test]
fn publish_file_sends_no_copy_to_the_queues_in_cc_and_bcc() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    api.declare("audit", json!({}));
    let headers = [json!({"CC": ["audit"], "BCC": ["audit"]}), json!({"BCC": ["audit"], "a": 1})];
    let lines = headers.map(|headers| saved_line(&json!({"headers": headers}))).join("\n");
    assert_eq!(publish_file(&folder, &[], lines.as_bytes()).unwrap(), "");

    api.expect(201, "PUT", "/api/users/u", &json!({"password": "p", "tags": "management"}));
    let patterns = json!({"configure": "", "write": ".*", "read": ""});
    api.expect(201, "PUT", "/api/permissions/%2F/u", &patterns);
    let url = format!("http://u:p@{}", broker.management());
    let note = publish_file(&folder, &["--url", &url], lines.as_bytes()).unwrap();
    assert!(note.contains("renamed to x-original-cc"), "{note}");

    let messages = api.browse("q", &json!({}));
    let headers: Value = messages.iter().map(|it| it["properties"]["headers"].clone()).collect();
    assert_eq!(
        headers,
        json!([{"CC": ["audit"]}, {"a": 1}, {"x-original-cc": ["audit"]}, {"a": 1}])
    );
    assert_eq!(api.browse("audit", &json!({})).len(), 0);
}

#[test]
fn job_ends_at_its_limit_and_a_cancelled_one_fails_its_command() {
    let folder = Folder::new("workbench");
    let Some((broker, api)) = start(&folder) else { return };
    api.declare("q", json!({}));
    api.declare("other", json!({}));
    publish(&broker, "q", 1..500, 0);
    let limited = api.run("q", &json!({"to": "other", "limit": 2}));
    assert_eq!((&limited["state"], api.numbers("other")), (&json!("done"), vec![1, 2]));
    let output = std::thread::scope(|scope| {
        let command =
            scope.spawn(|| ctl(&folder, &["redrive", "q", "--to", "other", "--rate", "1"]));
        let id = eventually("the job starts", TIMEOUT, || api.0.get(JOBS)[1]["id"].as_u64());
        api.expect(204, "DELETE", &format!("{JOBS}/{id}"), &Value::Null);
        command.join().unwrap()
    });
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("cancelled"), "{output:?}");
}
