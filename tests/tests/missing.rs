//! Tests the search for a missing message: recent drops, the search of a vhost, the route test,
//! and the log lines that name a client.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::process::Command;

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::codec::amqp::{exchange, queue};
use leveret_tests::node::cluster;
use leveret_tests::{Client, Folder, Management, Options, Outgoing, TIMEOUT, eventually, leveret};
use serde_json::{Value, json};

#[track_caller]
fn send(http: Management, method: &str, path: &str, body: &Value) {
    let (status, answer) = http.request(method, &format!("/api/{path}"), &body.to_string());
    assert!((200..300).contains(&status), "{method} {path}: {status} {answer}");
}

fn declare(http: Management, queue: &str, arguments: &Value) {
    let body = json!({"durable": true, "arguments": arguments});
    send(http, "PUT", &format!("queues/%2F/{queue}"), &body);
}

fn bind(http: Management, exchange: &str, queue: &str, key: &str) {
    let path = format!("bindings/%2F/e/{exchange}/q/{queue}");
    send(http, "POST", &path, &json!({"routing_key": key}));
}

fn with_id(exchange: &str, key: &str, id: &str) -> Outgoing {
    let properties = PropertiesWriter { message_id: Some(id.as_bytes()), ..Default::default() };
    Outgoing::new(exchange, key, "body").with(&properties)
}

/// Returns two fields of each object as `FIRST SECOND`, sorted.
fn pairs(list: &Value, keys: [&str; 2]) -> Vec<String> {
    let pair = |it: &Value| keys.map(|key| it[key].as_str().unwrap()).join(" ");
    let mut pairs = Vec::from_iter(list.as_array().unwrap().iter().map(pair));
    pairs.sort();
    pairs
}

#[test]
fn every_node_finds_a_message_in_each_state_and_among_the_drops() {
    let Some(nodes) = cluster() else { return };
    let retry = json!({"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000});
    let queues = [
        ("ready", json!({})),
        ("held", json!({"x-queue-type": "quorum"})),
        ("retried", retry),
        ("expiring", json!({"x-message-ttl": 0})),
        ("full", json!({"x-max-length": 0})),
    ];
    for ((name, arguments), node) in queues.iter().zip(nodes.iter().cycle()) {
        declare(node.http(), name, arguments);
        nodes.iter().for_each(|node| node.wait_for_queue(name));
    }
    let mut client = Client::connect(nodes[2].broker());
    client.confirms(1);
    for key in ["ready", "held", "retried", "expiring", "full", "nowhere"] {
        client.publish_confirmed(1, &with_id("", key, "m-1"));
    }
    client.publish_confirmed(1, &with_id("", "ready", "m-2"));
    let retried = client.get(1, "retried", false).unwrap();
    client.nack(1, retried.delivery_tag, false, true);
    client.consume(1, "held", "worker", false);
    client.next_message(1);
    // With a second holder, the leader alone cannot tell who has the message.
    let mut other = Client::connect(nodes[0].broker());
    other.consume(1, "held", "other", false);
    client.publish_confirmed(1, &with_id("", "held", "m-3"));
    client.publish_confirmed(1, &with_id("", "held", "m-4"));
    other.next_message(1);

    let dropped = [" unroutable", "expiring expired", "full maxlen"];
    for node in &nodes {
        let search = eventually("the message is found everywhere", TIMEOUT, || {
            let search = node.http().get("/api/leveret/messages/%2F/m-1");
            let found = pairs(&search["found"], ["queue", "state"]);
            let is_named = |message: &Value| message["consumer_tag"] == "worker";
            (found == ["held unacked", "ready ready", "retried delayed"]
                && search["found"].as_array()?.iter().any(is_named)
                && pairs(&search["dropped"], ["name", "reason"]) == dropped)
                .then_some(search)
        });
        assert_eq!([&search["next"], &search["unsearched"]], [&Value::Null, &json!([])]);
        let drops = node.http().get("/api/leveret/drops");
        assert_eq!(pairs(&drops["groups"], ["name", "reason"]), dropped);
        let drops = node.http().get("/api/leveret/drops/%2F?exchange=amq.default");
        let message = &drops["groups"][0]["messages"][0];
        assert_eq!([&message["routing_key"], &message["publisher"]["user"]], ["nowhere", "guest"]);
        assert_eq!(message["node"], nodes[2].name());
    }

    // The permissions also hold for the parts that other nodes search.
    let http = nodes[0].http();
    send(http, "PUT", "users/anna", &json!({"password": "secret", "tags": "management"}));
    let permissions = json!({"configure": "", "write": "", "read": "^(held|full)$"});
    send(http, "PUT", "permissions/%2F/anna", &permissions);
    let as_anna = |path| http.request_as("anna:secret", "GET", path).1;
    let search = eventually("all nodes know the permissions", TIMEOUT, || {
        let search = as_anna("/api/leveret/messages/%2F/m-1");
        (search["unsearched"].as_array()?.len() == 1 && search["queues_searched"] == 2)
            .then_some(search)
    });
    assert_eq!(pairs(&search["found"], ["queue", "state"]), ["held unacked"]);
    assert_eq!(pairs(&search["dropped"], ["name", "reason"]), ["full maxlen"]);
    assert_eq!(search["unsearched"][0]["reason"], "not_permitted");
    for group in as_anna("/api/leveret/drops")["groups"].as_array().unwrap() {
        assert_eq!(group["messages"] == json!([]), group["name"] != "full", "{group}");
    }
}

#[test]
fn topic_permission_still_hides_drops_after_the_exchange_is_deleted() {
    let folder = Folder::new("missing");
    let Some(broker) = folder.broker(Options::default()) else { return };
    let http = Management(broker.management());
    send(http, "PUT", "exchanges/%2F/shop", &json!({"type": "topic"}));
    send(http, "PUT", "users/anna", &json!({"password": "secret", "tags": "management"}));
    send(http, "PUT", "permissions/%2F/anna", &json!({"configure": "", "write": "", "read": ".*"}));
    let topics = json!({"exchange": "shop", "write": "^$", "read": "^public"});
    send(http, "PUT", "topic-permissions/%2F/anna", &topics);
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.publish_confirmed(1, &with_id("shop", "private", "m-1"));
    client.call(1, exchange::Delete { exchange: "shop".into(), ..Default::default() });
    let shown = |user| {
        let drops = http.request_as(user, "GET", "/api/leveret/drops").1;
        drops["groups"][0]["messages"].as_array().unwrap().len()
    };
    assert_eq!(["guest:guest", "anna:secret"].map(shown), [1, 0]);
}

#[test]
fn command_line_leads_from_an_id_to_the_mistyped_binding() {
    let folder = Folder::new("missing");
    let Some(broker) = folder.broker(Options::default()) else { return };
    let http = Management(broker.management());
    declare(http, "orders", &json!({}));
    bind(http, "amq.topic", "orders", "order.*");
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.publish_confirmed(1, &with_id("amq.topic", "order.eu.created", "m-1"));
    let run = |arguments: &[&str]| {
        let mut command = Command::new(leveret());
        let output = command.args(arguments).arg("--data-dir").arg(folder.data()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for line in [&["message", "find", "m-1"][..], &["message", "drops"], &["queue", "drops"]] {
        let output = run(line);
        let parts = ["amq.topic", "unroutable", "order.eu.created", "user guest"];
        assert!(parts.iter().all(|part| output.contains(part)), "{output}");
    }
    let output = run(&["message", "route", "amq.topic", "order.eu.created"]);
    assert!(output.contains("no queue") && output.contains("near miss: 'order.*'"), "{output}");
    assert!(run(&["message", "route", "amq.topic", "order.new"]).contains("reach: orders"));
    assert_eq!(client.counts(1, "orders").0, 0);
}

#[test]
fn log_names_the_unroutable_key_and_the_client_that_removes() {
    let folder = Folder::new("missing");
    let Some(broker) = folder.broker(Options::default()) else { return };
    let http = Management(broker.management());
    declare(http, "orders", &json!({}));
    send(http, "PUT", "exchanges/%2F/shop", &json!({"type": "direct"}));
    bind(http, "shop", "orders", "new");
    let mut client = Client::connect(&broker);
    client.publish(1, &with_id("shop", "two\nlines", "m-1"));
    client.call(1, queue::Purge { queue: "orders".into(), ..Default::default() });
    let (queue, exchange, routing_key) = ("orders".into(), "shop".into(), "new".into());
    client.call(1, queue::Unbind { queue, exchange, routing_key, ..Default::default() });
    client.call(1, queue::Delete { queue: "orders".into(), ..Default::default() });
    client.call(1, exchange::Delete { exchange: "shop".into(), ..Default::default() });
    let by = r#"user="guest""#;
    for parts in [
        ["messages dropped", r#"routing_key="two\nlines""#],
        ["queue purged by a client", by],
        ["binding removed by a client", by],
        ["queue deleted by a client", by],
        ["exchange deleted by a client", by],
    ] {
        let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
        eventually(parts[0], TIMEOUT, || broker.log().lines().any(has_all).then_some(()));
    }
}

#[test]
fn filters_read_gzip_and_count_the_bodies_that_they_cannot_read() {
    let folder = Folder::new("missing");
    let Some(broker) = folder.broker(Options::default()) else { return };
    let http = Management(broker.management());
    declare(http, "packed", &json!({}));
    let gzip = "H4sIAAAAAAACA6tWyi9KSS1SsjIxNzTUUSpITFGyUqogEijVAgBYumIOPwAAAA==";
    for (encoding, payload) in [("gzip", gzip), ("zstd", "KLUv/QAA")] {
        let message = json!({
            "routing_key": "packed", "properties": {"content_encoding": encoding},
            "payload": payload, "payload_encoding": "base64",
        });
        send(http, "POST", "exchanges/%2F/amq.default/publish", &message);
    }
    for filter in [json!({"body": "4711"}), json!({"json": {"order": 4711}})] {
        let filter = String::from_iter(filter.to_string().bytes().map(|it| format!("%{it:02X}")));
        let page = http.get(&format!("/api/leveret/queues/%2F/packed/browse?filter={filter}"));
        assert_eq!([&page["scanned"], &page["unsearched"]], [2, 1]);
        let message = &page["messages"][0];
        assert_eq!(message["payload"], gzip);
        assert!(message["decompressed"]["text"].as_str().unwrap().starts_with(r#"{"order":4711"#));
    }
}
