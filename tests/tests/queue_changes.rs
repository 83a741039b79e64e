//! Tests of changing a queue's type and arguments in place.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_api::{FormerArgumentsList, QueueChangeReport, read};
use leveret_tests::mirrored::{self, Load};
use leveret_tests::node::{Node, SECRET, cluster};
use leveret_tests::{
    AMQPValue, Client, FieldTable, Folder, Login, Outgoing, TIMEOUT, arguments, basic, eventually,
    leveret, queue, text, tool_ok,
};
use serde_json::{Value, json};
use std::process::{Command, Output};

const QUEUE: &str = "/api/queues/%2F/q";

/// Runs a command line of `leveret queue`, which is split as a shell would.
fn run(node: &Node, line: &str) -> Output {
    let mut command = Command::new(leveret());
    command.arg("queue").arg("--data-dir").arg(node.data()).args(shlex::split(line).unwrap());
    command.output().unwrap()
}

/// Like [`run`]; asserts success and returns stdout.
#[track_caller]
fn succeeds(node: &Node, line: &str) -> String {
    let done = run(node, line);
    assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

/// Like [`run`]; asserts a failure whose message has `reason`, and returns stdout.
#[track_caller]
fn fails(node: &Node, line: &str, reason: &str) -> String {
    let done = run(node, line);
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(!done.status.success() && error.contains(reason), "{line}: {error}");
    String::from_utf8(done.stdout).unwrap()
}

#[track_caller]
fn patch(node: &Node, path: &str, arguments: &Value) -> QueueChangeReport {
    let body = json!({"arguments": arguments}).to_string();
    let (status, report) = node.http().request("PATCH", path, &body);
    assert_eq!(status, 200, "{report}");
    read(&report)
}

#[track_caller]
fn put(node: &Node, path: &str, body: &Value) {
    let (status, response) = node.http().request("PUT", path, &body.to_string());
    assert!(status == 201 || status == 204, "{path}: {response}");
}

/// Declares `q`, and returns a client that has published `n` transient messages to it.
fn fill(node: &Node, declared: FieldTable, n: u64) -> Client {
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    client.declare_durable(1, "q", declared);
    (0..n).for_each(|number| client.publish_confirmed(1, &Outgoing::number("q", number)));
    client
}

fn declaration(name: &str, arguments: FieldTable) -> queue::Declare {
    queue::Declare { queue: name.into(), durable: true, arguments, ..Default::default() }
}

fn ttl(ms: i32) -> FieldTable {
    arguments([("x-message-ttl", AMQPValue::LongInt(ms))])
}

#[test]
fn consumer_keeps_its_deliveries_and_the_order_through_changes_of_type() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, arguments([("x-queue-mode", text("lazy"))]), 6);
    client.declare_durable(1, "404", FieldTable::default());
    client.prefetch(1, 2);
    client.consume(1, "q", "worker", false);
    let held = [(); 2].map(|()| client.next_message(1).delivery_tag);

    let line = "change q --type quorum --set x-dead-letter-exchange= \
                --set x-dead-letter-routing-key=404";
    let preview = succeeds(&node, &format!("{line} --dry-run"));
    for part in ["type: classic -> quorum", "delivery-limit: none -> 20", "x-queue-mode"] {
        assert!(preview.contains(part), "{preview}");
    }
    assert_eq!(node.http().get(QUEUE)["type"], "classic");
    succeeds(&node, line);
    assert_eq!(node.http().get(QUEUE)["type"], "quorum");
    assert!(succeeds(&node, line).contains("already has"));

    client.ack(1, held[0], false);
    client.reject(1, held[1], false);
    let dead = eventually("the dead letter arrives", TIMEOUT, || client.get(1, "404", true));
    assert_eq!(dead.number(), 1);
    succeeds(&node, "change q --type classic --unset x-dead-letter-routing-key");
    for number in 2..6 {
        let message = client.next_message(1);
        assert_eq!(message.number(), number);
        client.ack(1, message.delivery_tag, false);
    }
    let timeline = node.http().get("/api/leveret/timeline").to_string();
    assert!(timeline.contains("x-dead-letter-routing-key was removed"), "{timeline}");
}

#[test]
fn transient_messages_survive_a_kill_right_after_the_change_to_quorum() {
    let Some(mut node) = Node::new(1, SECRET) else { return };
    let _publisher = fill(&node, FieldTable::default(), 200);
    patch(&node, QUEUE, &json!({"x-queue-type": "quorum"}));
    node.kill();
    node.start().unwrap();
    assert_eq!(node.http().get(QUEUE)["type"], "quorum");
    let mut client = Client::connect(node.broker());
    client.declare_durable(1, "q", FieldTable::default());
    assert_eq!(client.counts(1, "q").0, 200);
    client.consume(1, "q", "all", true);
    (0..200).for_each(|number| assert_eq!(client.next_message(1).number(), number));
}

#[test]
fn change_that_removes_messages_needs_force() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, FieldTable::default(), 10);
    let limit = json!({"x-max-length": 4});
    let preview = patch(&node, &format!("{QUEUE}?dry_run=true"), &limit);
    assert!(preview.needs_force && preview.refusal.is_some(), "{preview:?}");
    assert_eq!((preview.messages.over_limit, preview.messages.dead_lettered), (6, false));
    let body = json!({"arguments": limit}).to_string();
    let (status, error) = node.http().request("PATCH", QUEUE, &body);
    assert_eq!((status, &error["preview"]["messages"]["removed"]), (400, &json!(6)));
    assert!(succeeds(&node, "change q --set x-message-ttl=0 --dry-run").contains("10 expire"));
    fails(&node, "change q --set x-max-length=4", "6 of its 10 messages would be dropped");
    fails(&node, "change q --set x-message-ttl=0", "--force");
    assert_eq!(client.counts(1, "q").0, 10);

    succeeds(&node, "change q --set x-max-length=4 --force");
    assert_eq!(client.get(1, "q", true).unwrap().number(), 6);
}

#[test]
fn malformed_and_unsafe_changes_are_refused_with_their_reason() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, FieldTable::default(), 0);
    let consume = basic::Consume { queue: "q".into(), exclusive: true, ..Default::default() };
    client.call(1, consume);
    for (query, body, reason) in [
        ("", json!({"durable": false}), "'durable' cannot be changed"),
        ("", json!({"arguments": null}), "not an object"),
        ("?dry_run=1", json!({"arguments": {"x-max-length": 1}}), "dry_run"),
        ("?dryrun=true", json!({"arguments": {"x-max-length": 1}}), "dryrun"),
        ("", json!({"arguments": {"x-message-ttl": "soon"}}), "x-message-ttl"),
        ("", json!({"arguments": {"x-queue-type": "stream"}}), "shovel"),
        ("", json!({"arguments": {"x-queue-type": "mirrored"}}), "ha-mode"),
        ("", json!({"arguments": {"x-single-active-consumer": true}}), "is exclusive"),
    ] {
        let path = format!("{QUEUE}{query}");
        let (status, error) = node.http().request("PATCH", &path, &body.to_string());
        assert!(status == 400 && error["reason"].to_string().contains(reason), "{body}: {error}");
    }
    fails(&node, "change q --type stream --dry-run", "shovel");
    fails(&node, "change absent --type quorum", "no such queue");
    fails(&node, "change q", "nothing to change");
    assert_eq!(node.http().get(QUEUE).get("leveret_former_arguments"), None);
}

#[test]
fn change_is_refused_below_feature_level_3() {
    let held = [("LEVERET_CLUSTER_FEATURE_LEVEL_MAX", "2".to_owned())];
    let Some(node) = Node::with(1, SECRET, &held) else { return };
    node.declare("q");
    fails(&node, "change q --type quorum --dry-run", "feature level 3");
    fails(&node, "change q --type quorum", "cluster.feature_level_max");
}

#[test]
fn former_arguments_are_accepted_and_listed_until_they_are_ended() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, ttl(60_000), 0);
    patch(&node, QUEUE, &json!({"x-message-ttl": 90_000}));
    for ms in [60_000, 90_000, 60_000] {
        client.declare_durable(1, "q", ttl(ms));
    }
    put(&node, QUEUE, &json!({"durable": true, "arguments": {"x-message-ttl": 60_000}}));
    let queue = node.http().get(QUEUE);
    assert_eq!(queue["arguments"]["x-message-ttl"], 90_000);
    assert_eq!(queue["leveret_former_arguments"], 1);
    let list: FormerArgumentsList = read(&node.http().get(&format!("{QUEUE}/former-arguments")));
    let former = &list.former[0];
    assert_eq!(former.replaced_by, "guest");
    let mut declares = Vec::from_iter(former.clients.iter().map(|it| (&*it.protocol, it.declares)));
    declares.sort_unstable();
    assert_eq!(declares, [("AMQP 0-9-1", 2), ("HTTP", 1)]);
    assert!(succeeds(&node, "former-arguments q").contains("declared by 'guest' from 127."));

    succeeds(&node, "former-arguments q --end");
    client.declare_durable(1, "q", ttl(90_000));
    assert_eq!(client.refused(1, declaration("q", ttl(60_000))).code, 406);
    assert_eq!(node.http().get(QUEUE).get("leveret_former_arguments"), None);
}

#[test]
fn former_arguments_survive_an_export_and_its_import() {
    let Some(node) = Node::new(1, SECRET) else { return };
    let mut client = fill(&node, ttl(60_000), 0);
    patch(&node, QUEUE, &json!({"x-message-ttl": 90_000}));
    let export = node.http().get("/api/definitions").to_string();
    assert_eq!(node.http().request("DELETE", QUEUE, "").0, 204);
    assert_eq!(node.http().request("POST", "/api/definitions", &export).0, 204);
    client.declare_durable(1, "q", ttl(60_000));
    assert_eq!(node.http().get(QUEUE)["arguments"]["x-message-ttl"], 90_000);
}

#[test]
fn preview_promises_only_the_dead_letters_that_reach_a_queue() {
    let Some(node) = Node::new(1, SECRET) else { return };
    fill(&node, FieldTable::default(), 3);
    node.declare("dead");
    // The route back to `q` is a cycle.
    for (key, is_routed) in [("dead", true), ("absent", false), ("q", false)] {
        let change = json!({"x-max-length": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": key});
        let preview = patch(&node, &format!("{QUEUE}?dry_run=true"), &change);
        assert_eq!(preview.messages.dead_lettered, is_routed, "{preview:?}");
        assert_eq!(preview.notes.join(" ").contains("2 of 2 dead letters"), !is_routed);
    }
    let limit = json!({"x-max-length": 1, "x-overflow": "reject-publish"});
    assert!(patch(&node, "/api/queues/%2F/dead", &limit).changed);
    let change = json!({
        "x-max-length": 1,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": "dead",
        "x-max-lenght": null,
    });
    let notes = patch(&node, &format!("{QUEUE}?dry_run=true"), &change).notes.join(" ");
    assert!(notes.contains("can refuse them") && notes.contains("'x-max-lenght'"), "{notes}");
}

#[test]
fn preview_counts_the_part_with_a_route_and_warns_of_a_short_target() {
    let Some(node) = Node::new(1, SECRET) else { return };
    fill(&node, FieldTable::default(), 3);
    put(&node, "/api/queues/%2F/dead", &json!({"arguments": {"x-max-length": 1}}));
    let post = |path: &str, body: Value| node.http().request("POST", path, &body.to_string()).0;
    assert_eq!(post("/api/bindings/%2F/e/amq.direct/q/dead", json!({"routing_key": "q"})), 201);
    assert_eq!(post("/api/bindings/%2F/e/amq.fanout/q/q", json!({})), 201);
    let mut client = Client::connect(node.broker());
    client.confirms(1);
    client.publish_confirmed(1, &Outgoing::new("amq.fanout", "other", vec![0]));
    let change = "change q --set x-max-length=0 --set x-dead-letter-exchange=amq.direct";
    fails(&node, change, "4 of its 4 messages would be dead-lettered (3) or dropped");
    let change = json!({"x-max-length": 0, "x-dead-letter-exchange": "amq.direct"});
    let notes = patch(&node, &format!("{QUEUE}?dry_run=true"), &change).notes.join(" ");
    assert!(notes.contains("3 of 4 dead letters go only to queues that can"), "{notes}");
}

#[test]
fn rise_of_the_level_names_the_streams_that_it_changes() {
    let held = [("LEVERET_CLUSTER_FEATURE_LEVEL_MAX", "2".to_owned())];
    let Some(node) = Node::with(1, SECRET, &held) else { return };
    fill(&node, arguments([("x-queue-type", text("stream")), ("x-max-age", text("1h"))]), 0);
    let change = "from level 3, streams whose newest messages expire by max-age too: 1";
    let names_it =
        |words: &[&str]| tool_ok("cluster", &node.broker().data_dir(), words).contains(change);
    assert!(names_it(&["status"]) && !names_it(&["feature-level-max", "2"]));
    assert!(names_it(&["feature-level-max", "3"]));
    let output = tool_ok("cluster", &node.broker().data_dir(), &["feature-level-max", "4"]);
    assert!(output.contains("from level 4, streams that refuse the late entries"), "{output}");
}

#[test]
fn logged_command_makes_the_refused_declare_succeed() {
    let Some(node) = Node::new(1, SECRET) else { return };
    put(&node, "/api/vhosts/a%20b", &json!({}));
    let mut client =
        Client::login(node.broker().amqp(), &Login { vhost: "a b", ..Login::default() });
    client.open(1);
    let name = "-it's $HOME";
    client.declare_durable(1, name, arguments([("x-max-length", AMQPValue::LongInt(5))]));
    let wanted = arguments([
        ("x-queue-type", text("quorum")),
        ("x-message-ttl", AMQPValue::LongInt(5000)),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("17")),
    ]);
    let closed = client.refused(1, declaration(name, wanted.clone()));
    let expected = "PRECONDITION_FAILED - inequivalent arg 'x-message-ttl' for queue '-it's $HOME' \
                    in vhost 'a b': received the value '5000' of type 'signedint' but current is \
                    none";
    assert_eq!(closed.text, expected);
    let line = eventually("the command is logged", TIMEOUT, || {
        let log = node.broker().log();
        Some(log.split_once("leveret queue ")?.1.split_once('\n')?.0.to_owned())
    });
    succeeds(&node, &line);
    client.open(2);
    client.declare_durable(2, name, wanted);
}

#[test]
fn relaxed_checks_accept_a_classic_declare_of_a_quorum_queue() {
    let relaxed = [("LEVERET_QUORUM_RELAXED_CHECKS_ON_REDECLARATION", "true".to_owned())];
    let Some(node) = Node::with(1, SECRET, &relaxed) else { return };
    let mut client = fill(&node, arguments([("x-queue-type", text("quorum"))]), 0);
    let classic = [("x-queue-type", text("classic")), ("x-queue-mode", text("lazy"))];
    client.declare_durable(1, "q", arguments(classic));
    assert_eq!(node.http().get(QUEUE)["type"], "quorum");
    assert_eq!(client.refused(1, declaration("q", ttl(5))).code, 406);
}

#[test]
fn import_of_an_older_export_leaves_a_changed_queue_alone() {
    let folder = Folder::new("definitions");
    let file = folder.path().join("older.json");
    std::fs::write(&file, "{}").unwrap();
    let settings = [
        ("LEVERET_DEFINITIONS_LOAD", file.display().to_string()),
        ("LEVERET_DEFINITIONS_CREATE_DEFAULT_USER", "true".to_owned()),
    ];
    let Some(mut node) = Node::with(1, SECRET, &settings) else { return };
    fill(&node, ttl(60_000), 0);
    let older = node.http().get("/api/definitions").to_string();
    std::fs::write(&file, &older).unwrap();
    succeeds(&node, "change q --type quorum --unset x-message-ttl");
    succeeds(&node, "former-arguments q --end");
    assert_eq!(node.http().request("POST", "/api/definitions", &older).0, 204);
    assert!(node.ctl(&["import_definitions", file.to_str().unwrap()]).status.success());
    node.kill();
    node.start().unwrap();
    let exported = &node.http().get("/api/definitions")["queues"][0];
    assert_eq!(exported["arguments"], json!({"x-queue-type": "quorum"}));
}

#[test]
fn change_needs_the_permissions_of_a_declare() {
    let Some(node) = Node::new(1, SECRET) else { return };
    node.declare("q");
    put(&node, "/api/users/anna", &json!({"password": "pw", "tags": "management"}));
    let send = |verb, path: &str, arguments: Value| {
        node.http().send_as("anna:pw", verb, path, &json!({"arguments": arguments}).to_string()).0
    };
    let permit = |configure, write| {
        let permissions = json!({"configure": configure, "write": write, "read": ".*"});
        put(&node, "/api/permissions/%2F/anna", &permissions);
    };
    let former = format!("{QUEUE}/former-arguments");
    permit("^$", ".*");
    assert_eq!(send("PATCH", &format!("{QUEUE}?dry_run=true"), json!({"x-max-length": 1})), 401);
    assert_eq!(send("DELETE", &former, json!({})), 401);
    permit("^q$", "^allowed$");
    assert_eq!(send("PATCH", QUEUE, json!({"x-dead-letter-exchange": "other"})), 401);
    let policy = json!({"pattern": "q", "definition": {"dead-letter-exchange": "other"}});
    put(&node, "/api/policies/%2F/p", &policy);
    assert_eq!(send("PATCH", QUEUE, json!({"x-max-length": 0})), 401);
    assert_eq!(send("PATCH", QUEUE, json!({"x-consumer-timeout": 1})), 401);
    assert_eq!(send("PATCH", QUEUE, json!({"x-single-active-consumer": true})), 401);
    let delay = json!({"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000});
    assert_eq!(send("PATCH", QUEUE, delay), 401);
    assert_eq!(send("PATCH", &format!("{QUEUE}?dry_run=true"), json!({"x-max-priority": 3})), 200);
    assert_eq!(send("PATCH", QUEUE, json!({"x-dead-letter-exchange": "allowed"})), 200);

    Client::connect(node.broker()).declare_durable(1, "q", FieldTable::default());
    let list: FormerArgumentsList = read(&node.http().request_as("anna:pw", "GET", &former).1);
    assert_eq!(list.former[0].clients[0].peer_host, None);
    assert_eq!(send("DELETE", &former, json!({})), 204);
}

#[test]
fn pattern_goes_on_after_a_refused_queue_and_skips_internal_ones() {
    let Some(node) = Node::new(1, SECRET) else { return };
    put(&node, "/api/queues/%2F/a-transient", &json!({}));
    let delayed = json!({"type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}});
    put(&node, "/api/exchanges/%2F/later", &delayed);
    (0..9).for_each(|number| node.declare(&format!("job-{number}")));
    node.declare("kept");
    let line = "change --pattern '^(?!kept)' --type quorum";
    let output = fails(&node, line, "1 of 10 queues");
    for part in ["[10/10]", "not durable", "9 changed, 0 unchanged, 1 refused"] {
        assert!(output.contains(part), "{output}");
    }
    let again = succeeds(&node, "change --pattern ^job --type quorum --formatter json");
    assert_eq!(serde_json::from_str::<Value>(&again).unwrap()["unchanged"], 9);
    assert_eq!(node.http().get("/api/queues/%2F/kept")["type"], "classic");
}

#[test]
fn mirrored_queue_becomes_quorum_and_back_under_load() {
    let Some(nodes) = cluster() else { return };
    mirrored::declare(&nodes);
    let leader = mirrored::wait_in_sync(&nodes);
    let (other, third) = (&nodes[(leader + 1) % 3], &nodes[(leader + 2) % 3]);
    let path = format!("/api/queues/%2F/{}", mirrored::QUEUE);
    let to_quorum = json!({"x-queue-type": "quorum"});

    let mut remote = Client::connect(third.broker());
    remote.call(1, basic::Qos { prefetch_count: 5, global: true });
    remote.consume(1, mirrored::QUEUE, "shared", false);
    let preview = patch(other, &format!("{path}?dry_run=true"), &to_quorum);
    assert_eq!(preview.consumers[0].conflict, "global_qos");
    remote.close();

    let load = Load::start(&nodes);
    load.wait_for_progress();
    let replicas = patch(other, &path, &to_quorum).replicas.unwrap();
    assert_eq!((replicas.after, replicas.copied, replicas.dropped), (3, 0, 0));
    load.wait_for_progress();
    let queue = other.http().get(&path);
    assert_eq!(queue["type"], "quorum");
    assert_eq!(queue["leveret_replicas"]["in_sync"], 3);

    Client::connect(third.broker()).declare_durable(1, mirrored::QUEUE, FieldTable::default());
    let list: FormerArgumentsList = read(&other.http().get(&format!("{path}/former-arguments")));
    assert!(list.former[0].clients.iter().any(|client| client.node == third.name()), "{list:?}");

    succeeds(third, &format!("change {} --type mirrored", mirrored::QUEUE));
    load.wait_for_progress();
    mirrored::wait_in_sync(&nodes);
    load.end(&nodes);
}
