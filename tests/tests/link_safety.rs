//! Tests that links lose nothing when they meet other features: special source queues, restarts,
//! imports, restores and the limit of file descriptors.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::ops::Range;
use std::process::Command;

use leveret_codec::PropertiesWriter;
use leveret_tests::node::{Node, cluster};
use leveret_tests::{
    AMQPValue, Broker, Client, FieldTable, Folder, Management, Options, Outgoing, TIMEOUT,
    arguments, eventually, exchange, leveret, queue, text, uri_without_links,
};
use rustix::process::Signal;
use serde_json::{Value, json};

const SHOVEL: &str = "/api/parameters/shovel/%2F/s";

#[track_caller]
fn send(broker: &Broker, verb: &str, path: &str, body: &Value) {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (status, answer) = Management(broker.management()).request(verb, path, &body);
    assert!(status < 300, "{verb} {path}: {status} {answer}");
}

/// Returns a local shovel from `from` to `to`, with `changes` applied. `null` removes a key.
fn shovel(changes: &Value) -> Value {
    let mut value = json!({
        "src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to",
        "reconnect-delay": 0.1,
    });
    let keys = value.as_object_mut().unwrap();
    keys.extend(changes.as_object().unwrap().clone());
    keys.retain(|_, value| !value.is_null());
    value
}

#[track_caller]
fn define(broker: &Broker, changes: &Value) {
    send(broker, "PUT", SHOVEL, &json!({"value": shovel(changes)}));
}

fn uri(broker: &Broker) -> String {
    format!("amqp://guest:guest@{}", broker.amqp())
}

#[track_caller]
fn wait_for(broker: &Broker, path: &str, part: &str) {
    eventually(part, TIMEOUT, || {
        let (_, listed) = Management(broker.management()).request("GET", path, "");
        listed.to_string().contains(part).then_some(())
    });
}

#[track_caller]
fn wait_until_running(broker: &Broker) {
    wait_for(broker, "/api/shovels", r#""state":"running""#);
}

#[track_caller]
fn wait_until_gone(broker: &Broker, path: &str) {
    let is_gone = || Management(broker.management()).request("GET", path, "").0 == 404;
    eventually(path, TIMEOUT, || is_gone().then_some(()));
}

/// Connects, and declares a durable queue.
fn connect(broker: &Broker, queue: &str, arguments: FieldTable) -> Client {
    let mut client = Client::connect(broker);
    client.confirms(1);
    client.declare_durable(1, queue, arguments);
    client
}

fn plain() -> FieldTable {
    FieldTable::default()
}

fn stream() -> FieldTable {
    arguments([("x-queue-type", text("stream"))])
}

fn publish_to(client: &mut Client, exchange: &str, key: &str, numbers: Range<u64>) {
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    for number in numbers {
        let message = Outgoing::new(exchange, key, number.to_string());
        client.publish_confirmed(1, &message.with(&persistent));
    }
}

fn publish(client: &mut Client, numbers: Range<u64>) {
    publish_to(client, "", "from", numbers);
}

fn take(client: &mut Client, queue: &str) -> u64 {
    eventually("a message", TIMEOUT, || client.get(1, queue, true)).text().parse().unwrap()
}

/// Takes the messages `numbers` from a queue, in that order.
#[track_caller]
fn expect(client: &mut Client, queue: &str, numbers: Range<u64>) {
    for number in numbers {
        assert_eq!(take(client, queue), number);
    }
}

fn stop(broker: Broker) {
    broker.signal(Signal::TERM);
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
}

fn run(arguments: &[&str]) {
    let output = Command::new(leveret()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn auto_delete_source_outlives_a_partial_move_but_not_its_own_consumer() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    for source in ["amqp://".to_owned(), uri(&broker)] {
        let mut client = connect(&broker, "to", plain());
        client
            .call(1, queue::Declare { queue: "from".into(), auto_delete: true, ..<_>::default() });
        publish(&mut client, 0..20);
        define(&broker, &json!({"src-uri": source, "src-delete-after": 5}));
        wait_until_gone(&broker, SHOVEL);
        expect(&mut client, "to", 0..5);
        expect(&mut client, "from", 5..20);
        client.consume(1, "from", "c", true);
        client.close();
        wait_until_gone(&broker, "/api/queues/%2F/from");
    }
}

#[test]
fn timeouts_limits_and_retry_delays_of_the_source_ignore_a_link() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let strict = arguments([
        ("x-queue-type", text("quorum")),
        ("x-requeue-limit", AMQPValue::LongInt(1)),
        ("x-visibility-timeout", AMQPValue::LongInt(100)),
        ("x-delayed-retry-type", text("all")),
        ("x-delayed-retry-min", AMQPValue::LongInt(3_600_000)),
    ]);
    let mut client = connect(&broker, "from", strict);
    fill_destination(&broker);
    publish(&mut client, 0..10);
    for source in ["amqp://".to_owned(), uri(&broker), "amqp://".to_owned()] {
        define(&broker, &json!({"src-uri": source}));
        // The delays before these retries add up to more than the visibility timeout.
        eventually("six retries", TIMEOUT, || {
            let status = Management(broker.management()).get("/api/shovels")[0].clone();
            let is_current = (status["src_uri"] == "amqp://") == (source == "amqp://");
            (is_current && status["refused"].as_u64()? >= 16).then_some(())
        });
    }
    send(&broker, "DELETE", SHOVEL, &Value::Null);
    eventually("all are back", TIMEOUT, || (client.counts(1, "from") == (10, 0)).then_some(()));
}

/// Returns the arguments of a queue that drops a message at its first failed delivery.
fn unforgiving() -> FieldTable {
    arguments([("x-queue-type", text("quorum")), ("x-delivery-limit", AMQPValue::LongInt(0))])
}

const FULL_POLICY: &str = "/api/policies/%2F/full";

/// Makes the queue `to` refuse every message, until [`FULL_POLICY`] is deleted.
fn fill_destination(broker: &Broker) {
    let full = json!({"max-length": 0, "overflow": "reject-publish"});
    send(broker, "PUT", FULL_POLICY, &json!({"pattern": "^to$", "definition": full}));
}

/// Lets the queue `to` accept messages, and waits until it has received `numbers` in any order.
fn open_destination(broker: &Broker, numbers: Range<u64>) {
    send(broker, "DELETE", FULL_POLICY, &Value::Null);
    let (mut client, mut missing) = (connect(broker, "to", plain()), Vec::from_iter(numbers));
    while !missing.is_empty() {
        let number = take(&mut client, "to");
        missing.retain(|it| *it != number);
    }
}

#[test]
fn crash_of_a_link_does_not_count_against_its_messages() {
    let (near, far) = (Folder::new("link-crash-near"), Folder::new("link-crash-far"));
    let Some(mut here) = near.open() else { return };
    let there = far.open().unwrap();
    fill_destination(&here);
    for (source, src_uri) in [(None, "amqp://".to_owned()), (Some(&there), uri(&there))] {
        publish(&mut connect(source.unwrap_or(&here), "from", unforgiving()), 0..10);
        define(&here, &json!({"src-uri": src_uri}));
        for _ in 0..2 {
            wait_for(&here, "/api/shovels", r#""pending":10"#);
            here.kill();
            here = near.open().unwrap();
        }
        open_destination(&here, 0..10);
        send(&here, "DELETE", SHOVEL, &Value::Null);
        fill_destination(&here);
    }
}

#[test]
fn failure_of_a_source_node_does_not_count_against_the_messages_of_a_link() {
    let (Some(mut nodes), Some(here)) = (cluster(), Broker::own(&Options::default())) else {
        return;
    };
    publish(&mut connect(nodes[0].broker(), "from", unforgiving()), 0..10);
    fill_destination(&here);
    // The link first loses the node that it is connected to, and then the queue's leader.
    for kills_leader in [false, true] {
        let leader = eventually("three replicas", TIMEOUT, || {
            let queue = nodes[0].http().get("/api/queues/%2F/from");
            (queue["online"].as_array()?.len() == 3).then_some(())?;
            nodes.iter().position(|node| queue["leader"] == node.name())
        });
        let (gateway, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let consume_at = |node: &Node| {
            define(&here, &json!({"src-uri": uri(node.broker())}));
            let address = node.broker().amqp().to_string();
            eventually("the link holds all messages", TIMEOUT, || {
                let status = Management(here.management()).get("/api/shovels")[0].take();
                let is_current = status["src_uri"].as_str()?.contains(&address);
                (is_current && status["pending"] == 10).then_some(())
            });
        };
        consume_at(&nodes[gateway]);
        let victim = if kills_leader { leader } else { gateway };
        nodes[victim].kill();
        consume_at(&nodes[other]);
        nodes[victim].start().unwrap();
    }
    open_destination(&here, 0..10);
}

#[test]
fn stream_is_resumed_after_a_restart_a_crash_and_a_redefinition() {
    let folder = Folder::new("link-stream");
    let Some(here) = folder.open() else { return };
    let there = Broker::start();
    let mut source = connect(&there, "from", stream());
    publish(&mut source, 0..3);
    let mut settings = json!({"src-uri": uri(&there), "src-prefetch-count": 4});
    define(&here, &settings);
    wait_until_running(&here);
    // It has not had a message yet.
    here.kill();
    publish(&mut source, 3..20);
    let here = folder.open().unwrap();
    expect(&mut connect(&here, "to", plain()), "to", 3..20);

    stop(here);
    publish(&mut source, 20..30);
    let here = folder.open().unwrap();
    let mut destination = connect(&here, "to", plain());
    expect(&mut destination, "to", 20..30);
    settings["reconnect-delay"] = json!(0.2);
    define(&here, &settings);
    publish(&mut source, 30..60);
    expect(&mut destination, "to", 30..60);
    // This confirm shows that the gets are on disk.
    publish_to(&mut destination, "", "to", 0..1);

    here.kill();
    publish(&mut source, 60..61);
    let here = folder.open().unwrap();
    let mut destination = connect(&here, "to", plain());
    expect(&mut destination, "to", 0..1);
    let first = take(&mut destination, "to");
    assert!((56..=60).contains(&first), "more than the prefetch count is repeated from {first}");
    expect(&mut destination, "to", first + 1..61);
}

#[test]
fn stream_that_is_declared_again_is_read_from_its_start() {
    let folder = Folder::new("link-new-stream");
    let Some(here) = folder.open() else { return };
    let there = Broker::start();
    let mut source = connect(&there, "from", stream());
    let mut replace = |numbers| {
        source.call(1, queue::Delete { queue: "from".into(), ..<_>::default() });
        source.declare_durable(1, "from", stream());
        publish(&mut source, numbers);
    };
    define(&here, &json!({"src-uri": uri(&there)}));
    wait_until_running(&here);
    let mut destination = connect(&here, "to", plain());
    for numbers in [0..10, 0..4] {
        replace(numbers.clone());
        expect(&mut destination, "to", numbers);
    }
    // Only its id tells this one from the last.
    stop(here);
    replace(0..10);
    let here = folder.open().unwrap();
    expect(&mut connect(&here, "to", plain()), "to", 0..10);
}

#[test]
fn stream_position_moves_with_its_shovel() {
    let (Some(mut nodes), Some(there)) = (cluster(), Broker::own(&Options::default())) else {
        return;
    };
    let mut client = connect(&there, "from", stream());
    client.declare_durable(1, "to", plain());
    let ends = json!({"src-uri": uri(&there), "dest-uri": uri(&there), "src-prefetch-count": 1});
    define(nodes[0].broker(), &ends);
    wait_until_running(nodes[0].broker());
    publish(&mut client, 0..10);
    expect(&mut client, "to", 0..10);
    let status = nodes[0].http().get("/api/shovels")[0].take();
    nodes.iter_mut().find(|node| status["node"] == node.name()).unwrap().kill();
    publish(&mut client, 10..20);
    let first = take(&mut client, "to");
    assert!((9..=10).contains(&first), "{first}");
    expect(&mut client, "to", first + 1..20);
}

#[test]
fn count_survives_a_restart() {
    let folder = Folder::new("link-count");
    let Some(broker) = folder.open() else { return };
    publish(&mut connect(&broker, "from", plain()), 0..6);
    define(&broker, &json!({"src-delete-after": 10}));
    wait_for(&broker, "/api/shovels", r#""remaining":4"#);
    stop(broker);
    let broker = folder.open().unwrap();
    let mut client = connect(&broker, "from", plain());
    publish(&mut client, 6..20);
    wait_until_gone(&broker, SHOVEL);
    assert_eq!([client.counts(1, "to"), client.counts(1, "from")], [(10, 0), (10, 0)]);
}

#[test]
fn source_exchange_is_collected_while_the_shovel_is_away() {
    collects_while_away(uri);
}

#[test]
fn source_exchange_is_collected_at_a_broker_that_ignores_links() {
    collects_while_away(uri_without_links);
}

#[test]
fn source_exchange_is_collected_with_the_permissions_for_an_exclusive_queue() {
    collects_while_away(|there| {
        send(there, "PUT", "/api/users/mover", &json!({"password": "pw", "tags": ""}));
        let few = json!({"configure": "^amq.gen", "write": "^amq.gen", "read": "^amq"});
        send(there, "PUT", "/api/permissions/%2F/mover", &few);
        format!("amqp://mover:pw@{}", there.amqp())
    });
}

fn collects_while_away(uri: fn(&Broker) -> String) {
    let folder = Folder::new("link-exchange");
    let Some(here) = folder.open() else { return };
    let there = Broker::start();
    let mut source = connect(&there, "other", plain());
    let mut settings = json!({
        "src-uri": uri(&there), "src-queue": null, "src-exchange": "amq.direct",
        "src-exchange-key": "a",
    });
    define(&here, &settings);
    wait_until_running(&here);
    here.kill();
    publish_to(&mut source, "amq.direct", "a", 0..10);
    let here = folder.open().unwrap();
    let mut destination = connect(&here, "to", plain());
    expect(&mut destination, "to", 0..10);

    settings["src-exchange-key"] = json!("b");
    define(&here, &settings);
    let list = |path| Management(there.management()).get(path).as_array().unwrap().clone();
    eventually("only the new key is bound", TIMEOUT, || {
        let bindings = list("/api/exchanges/%2F/amq.direct/bindings/source");
        matches!(&bindings[..], [only] if only["routing_key"] == "b").then_some(())
    });
    publish_to(&mut source, "amq.direct", "b", 10..20);
    expect(&mut destination, "to", 10..20);
    send(&here, "DELETE", SHOVEL, &Value::Null);
    eventually("its queue is deleted", TIMEOUT, || (list("/api/queues").len() == 1).then_some(()));
}

#[test]
fn removed_link_from_an_exchange_leaves_its_backlog_unbound() {
    for is_shovel in [true, false] {
        let Some(here) = Broker::own(&Options::default()) else { return };
        let there = Broker::start();
        let [mut down, mut up] = [&here, &there].map(|broker| connect(broker, "to", plain()));
        for client in [&mut up, &mut down] {
            let (exchange, kind) = ("f".into(), "fanout".into());
            client.call(1, exchange::Declare { exchange, kind, ..<_>::default() });
        }
        down.call(1, queue::Bind { queue: "to".into(), exchange: "f".into(), ..<_>::default() });
        fill_destination(&here);
        let start = || {
            if is_shovel {
                let tap = json!({"src-uri": uri(&there), "src-queue": null, "src-exchange": "f"});
                define(&here, &tap);
            } else {
                federate(&here, &there);
            }
        };
        let (status, definition) = match is_shovel {
            true => ("/api/shovels", SHOVEL),
            false => ("/api/federation-links", "/api/policies/%2F/federate"),
        };
        start();
        wait_for(&here, status, r#""leveret_state":"running""#);
        publish_to(&mut up, "f", "", 0..10);
        wait_for(&here, status, r#""pending":10"#);
        send(&here, "DELETE", definition, &Value::Null);
        eventually("the log", TIMEOUT, || here.log().contains("has 10 messages").then_some(()));
        let bindings = Management(there.management()).get("/api/exchanges/%2F/f/bindings/source");
        assert_eq!(bindings, json!([]));
        start();
        open_destination(&here, 0..10);
    }
}

#[test]
fn unroutable_messages_are_counted_or_wait_for_a_binding() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker, "from", plain());
    client.declare_durable(1, "to", plain());
    let mut settings = json!({"dest-queue": null, "dest-exchange": "amq.fanout"});
    publish(&mut client, 0..3);
    define(&broker, &settings);
    wait_for(&broker, "/api/shovels", r#""unroutable":3"#);
    wait_for(&broker, "/api/shovels", "set dest-mandatory");

    settings["dest-mandatory"] = json!(true);
    define(&broker, &settings);
    eventually("the new definition runs", TIMEOUT, || {
        let status = Management(broker.management()).get("/api/shovels")[0].clone();
        (status["state"] == "running" && status["unroutable"].is_null()).then_some(())
    });
    publish(&mut client, 3..10);
    wait_for(&broker, "/api/shovels", "no binding matches");
    let (queue, exchange) = ("to".into(), "amq.fanout".into());
    client.call(1, queue::Bind { queue, exchange, ..<_>::default() });
    expect(&mut client, "to", 3..10);
}

#[test]
fn delayed_and_suppressed_messages_are_not_taken_for_unroutable() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker, "from", plain());
    client.declare_durable(1, "to", plain());
    let delayed = json!({"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}});
    let arguments = json!({"x-cache-size": 10});
    let deduplicating = json!({"type": "x-message-deduplication", "arguments": arguments});
    let headers = json!({"x-delay": 50, "x-deduplication-header": "same"});
    for (name, exchange, n_arriving) in [("d", delayed, 3), ("e", deduplicating, 1)] {
        send(&broker, "PUT", &format!("/api/exchanges/%2F/{name}"), &exchange);
        send(&broker, "POST", &format!("/api/bindings/%2F/e/{name}/q/to"), &json!({}));
        for number in 0..3 {
            let message = json!({
                "routing_key": "from", "payload": number.to_string(),
                "payload_encoding": "string", "properties": {"headers": headers},
            });
            send(&broker, "POST", "/api/exchanges/%2F/amq.default/publish", &message);
        }
        let settings = json!({
            "dest-queue": null, "dest-exchange": name, "dest-mandatory": true,
            "src-delete-after": 3,
        });
        define(&broker, &settings);
        wait_until_gone(&broker, SHOVEL);
        expect(&mut client, "to", 0..n_arriving);
        assert!(client.get(1, "to", true).is_none());
    }
}

#[test]
fn shovel_with_an_exclusive_queue_runs_for_as_long_as_publishers_are_served() {
    let folder = Folder::new("link-shutdown");
    let (mut confirmed, mut number) = (Vec::new(), 0);
    for round in 0..2 {
        let Some(broker) = folder.open() else { return };
        let mut client = connect(&broker, "to", plain());
        if round == 0 {
            let tap =
                json!({"src-queue": null, "src-exchange": "amq.fanout", "ack-mode": "no-ack"});
            define(&broker, &tap);
            wait_until_running(&broker);
        }
        let mut publish_one = || {
            number += 1;
            publish_to(&mut client, "amq.fanout", "", number..number + 1);
            confirmed.push(number);
        };
        (0..20).for_each(|_| publish_one());
        broker.signal(Signal::TERM);
        // The client panics when the broker closes its connection.
        std::thread::scope(|scope| {
            scope.spawn(|| (0..u64::MAX).for_each(|_| publish_one())).join().unwrap_err();
        });
        drop(client);
        assert!(broker.wait().0.success());
    }
    let broker = folder.open().unwrap();
    let mut client = connect(&broker, "to", plain());
    let copies = std::iter::from_fn(|| client.get(1, "to", true)?.text().parse::<u64>().ok());
    let copies: Vec<_> = copies.collect();
    confirmed.retain(|number| !copies.contains(number));
    assert!(confirmed.is_empty(), "{confirmed:?} were not copied");
}

#[test]
fn import_starts_its_links_after_its_queues_and_bindings() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = connect(&broker, "from", plain());
    publish(&mut client, 0..20);
    let to_exchange = json!({"dest-queue": null, "dest-exchange": "amq.fanout"});
    let queues = (0..1000).map(|n| json!({"name": format!("q{n}"), "durable": true}));
    let definitions = json!({
        "parameters": [{"component": "shovel", "name": "s", "value": shovel(&to_exchange)}],
        "queues": queues.collect::<Vec<_>>(),
        "bindings": [{"source": "amq.fanout", "destination": "q999", "destination_type": "queue"}],
    });
    send(&broker, "POST", "/api/definitions/%2F", &definitions);
    expect(&mut client, "q999", 0..20);
}

#[test]
fn restored_backup_runs_no_link_until_it_is_started() {
    let (live, drill) = (Folder::new("link-live"), Folder::new("link-drill"));
    let Some(there) = Broker::own(&Options::default()) else { return };
    let (mut source, file) = (connect(&there, "from", plain()), live.path().join("leveret.toml"));
    source.declare_durable(1, "static", plain());
    let keys = "src-queue = 'static'\ndest-uri = 'amqp://'\ndest-queue = 'to'";
    std::fs::write(&file, format!("[shovels.fixed]\nsrc-uri = '{}'\n{keys}", uri(&there))).unwrap();
    let start = |folder: &Folder| {
        let broker = folder.broker(Options::default().set("LEVERET_CONFIG", &file)).unwrap();
        broker.wait_for_banner();
        broker
    };
    let mut wait_for_consumers = |expected: [u32; 2]| {
        let mut consumers = || ["from", "static"].map(|queue| source.counts(1, queue).1);
        eventually("the consumers", TIMEOUT, || (consumers() == expected).then_some(()));
    };
    let broker = start(&live);
    define(&broker, &json!({"src-uri": uri(&there)}));
    wait_for_consumers([1, 1]);
    let paths = [live.data(), live.path().join("backup"), drill.data()];
    let [data, backup, restored] = paths.each_ref().map(|path| path.to_str().unwrap());
    run(&["backup", "--data-dir", data, "--to", backup]);
    run(&["restore", "--from", backup, "--data-dir", restored]);

    start(&drill).kill();
    let copy = start(&drill);
    wait_for(&copy, "/api/shovels", "leveret ctl start_shovel -p / s");
    wait_for(&copy, "/api/shovels", "static-shovels-stopped");
    wait_for_consumers([1, 1]);
    run(&["ctl", "--data-dir", restored, "start_shovel", "s"]);
    wait_for_consumers([2, 1]);
    std::fs::remove_file(drill.data().join("static-shovels-stopped")).unwrap();
    copy.signal(Signal::HUP);
    wait_for_consumers([2, 2]);
}

fn federate(here: &Broker, there: &Broker) {
    let upstream = json!({"value": {"uri": uri(there)}});
    send(here, "PUT", "/api/parameters/federation-upstream/%2F/up", &upstream);
    let policy = json!({"pattern": "^f", "definition": {"federation-upstream": "up"}});
    send(here, "PUT", "/api/policies/%2F/federate", &policy);
}

#[test]
fn links_leave_descriptors_for_clients_and_the_store() {
    let options = Options { open_files: Some(256), ..Options::default() };
    let Some(here) = Broker::own(&options) else { return };
    let there = Broker::start();
    let queues: Vec<_> =
        (0..260).map(|n| json!({"name": format!("f{n}"), "durable": true})).collect();
    send(&here, "POST", "/api/definitions/%2F", &json!({"queues": queues}));
    federate(&here, &there);
    wait_for(&here, "/api/federation-links", "no file descriptor is left for links");
    let mut clients: Vec<_> = (0..10).map(|_| connect(&here, "from", plain())).collect();
    publish(&mut clients[9], 0..10);
}

#[test]
fn removed_link_deletes_only_an_empty_auto_delete_upstream_queue() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let [mut down, mut up] = [&here, &there].map(|broker| connect(broker, "other", plain()));
    for name in ["from", "fresh"] {
        for client in [&mut up, &mut down] {
            client.call(
                1,
                queue::Declare { queue: name.into(), auto_delete: true, ..<_>::default() },
            );
        }
    }
    publish(&mut up, 0..5);
    federate(&here, &there);
    eventually("both links run", TIMEOUT, || {
        let links = Management(here.management()).get("/api/federation-links").to_string();
        (links.matches(r#""status":"running""#).count() == 2).then_some(())
    });
    send(&here, "DELETE", "/api/policies/%2F/federate", &Value::Null);
    wait_until_gone(&there, "/api/queues/%2F/fresh");
    expect(&mut up, "from", 0..5);
}

#[test]
fn upstream_exchange_that_is_declared_again_gets_all_its_bindings_back() {
    let Some(here) = Broker::own(&Options::default()) else { return };
    let there = Broker::start();
    let [mut down, mut up] = [&here, &there].map(|broker| connect(broker, "to", plain()));
    let declare =
        || exchange::Declare { exchange: "f".into(), kind: "direct".into(), ..<_>::default() };
    down.call(1, declare());
    for key in 0..500 {
        let (queue, exchange, routing_key) = ("to".into(), "f".into(), key.to_string().into());
        down.call(1, queue::Bind { queue, exchange, routing_key, ..<_>::default() });
    }
    federate(&here, &there);
    wait_for(&here, "/api/federation-links", r#""status":"running""#);
    up.call(1, exchange::Delete { exchange: "f".into(), ..<_>::default() });
    up.call(1, declare());
    eventually("the bindings are back", TIMEOUT, || {
        let bindings = Management(there.management()).get("/api/exchanges/%2F/f/bindings/source");
        (bindings.as_array()?.len() == 500).then_some(())
    });
}
