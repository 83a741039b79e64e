//! Tests that no mix of clients takes a broker to its memory limit. The limit is a setting, which
//! the kernel does not enforce. `LEVERET_SEED` is the first seed of the random mixes, and
//! `LEVERET_ROUNDS` their number.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod connections;
mod held;
mod histories;
mod large_headers;
mod links;
mod load;
mod mix;
mod nodes;
mod offsets;
mod retained;
mod rules;
mod unread;
mod wire;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::series::metrics;
use leveret_tests::{
    Client, Login, Management, Outgoing, Stopwatch, TIMEOUT, arguments, eventually, leveret, pause,
    text,
};
use leveret_tests::{queue, tx};
use serde_json::{Value, json};

use self::load::Load;
use self::mix::{Consumer, Group, Pace, Queue, QueueType};
use self::nodes::Nodes;
use self::wire::Protocol;
use crate::stream_operations::StreamPeer;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The memory limit of the default run.
const SMALL_LIMIT: usize = 256 * MIB;

/// The memory limits of the long runs.
const LIMITS: [usize; 3] = [SMALL_LIMIT, 512 * MIB, 1024 * MIB];

/// The largest message that [`SMALL_LIMIT`] allows.
const LARGEST: usize = SMALL_LIMIT / 8;

/// The delivery modes.
const TRANSIENT: u8 = 1;
const PERSISTENT: u8 = 2;

#[test]
fn random_mix_fits_on_one_node() {
    for seed in seeds(1, 1) {
        run_mix(seed, 1, SMALL_LIMIT);
    }
}

#[test]
fn random_mix_fits_on_three_nodes() {
    for seed in seeds(2, 1) {
        run_mix(seed, 3, SMALL_LIMIT);
    }
}

#[test]
fn nodes_that_publish_to_each_other_do_not_wait_for_each_other() {
    // Each group's queue is on another node, and its publishers are on all of them.
    let group = Group { n_rounds: 1, ..Group::new(Protocol::Amqp091, 90, MIB) };
    run(3, SMALL_LIMIT, &[group.clone(), group.clone(), group]);
}

#[test]
fn members_take_turns_with_the_largest_messages() {
    let queues = vec![Queue { kind: QueueType::Quorum, consumer: Consumer::Fast }];
    let group = Group { n_rounds: 1, queues, ..Group::new(Protocol::Amqp091, 3, LARGEST) };
    run(3, SMALL_LIMIT, &[group.clone(), group.clone(), group]);
}

#[test]
fn large_message_reaches_many_replicated_queues_in_turn() {
    let queues = vec![Queue { kind: QueueType::Quorum, consumer: Consumer::Absent }; 10];
    let group = Group { n_rounds: 1, queues, ..Group::new(Protocol::Amqp091, 1, LARGEST) };
    run(3, SMALL_LIMIT, &[group]);
}

#[test]
fn large_dead_letter_reaches_many_replicated_queues_in_turn() {
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let mut client = Client::connect(nodes.brokers()[0]);
    let targets = Vec::from_iter((0..10).map(|n| format!("target{n}")));
    for target in &targets {
        client.declare_durable(1, target, arguments([("x-queue-type", text("quorum"))]));
        let path = format!("/api/bindings/%2f/e/amq.fanout/q/{target}");
        assert_eq!(nodes.http().request("POST", &path, "{}").0, 201);
    }
    client.confirms(1);
    for (n, source) in (1..).zip(["classic", "quorum"]) {
        let to_all = ("x-dead-letter-exchange", text("amq.fanout"));
        client.declare_durable(1, source, arguments([to_all, ("x-queue-type", text(source))]));
        client.publish_confirmed(1, &Outgoing::new("", source, vec![0; LARGEST]));
        assert!(client.get(1, source, false).is_some());
        client.reject(1, u64::from(n), false);
        await_lengths(&mut client, &targets, n);
    }
    nodes.check_peaks();
}

#[test]
fn small_dead_letters_reach_a_wide_fan_out_in_order() {
    const N_MESSAGES: u32 = 1000;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = Client::connect(nodes.brokers()[0]);
    let targets = Vec::from_iter((0..60).map(|n| format!("target{n}")));
    for target in &targets {
        client.declare_durable(1, target, arguments([]));
        let path = format!("/api/bindings/%2f/e/amq.fanout/q/{target}");
        assert_eq!(nodes.http().request("POST", &path, "{}").0, 201);
    }
    client.declare_durable(
        1,
        "source",
        arguments([("x-dead-letter-exchange", text("amq.fanout"))]),
    );
    let body = |n: u32| n.to_be_bytes().repeat(750);
    (0..N_MESSAGES).for_each(|n| client.publish(1, &Outgoing::new("", "source", body(n))));
    await_lengths(&mut client, &["source".to_owned()], N_MESSAGES);
    nodes.beside_bystanders(|| {
        let policy = r#"{"pattern": "^source$", "definition": {"max-length": 0}}"#;
        assert_eq!(nodes.http().request("PUT", "/api/policies/%2f/empty", policy).0, 201);
        await_lengths(&mut client, &targets, N_MESSAGES);
    });
    client.consume(1, "target59", "", true);
    assert!((0..N_MESSAGES).all(|n| client.next_message(1).body == body(n)));
}

#[test]
fn transaction_of_small_messages_reaches_a_wide_fan_out() {
    commit_widely(TRANSIENT, 4000, |_, _| true);
}

#[test]
fn transaction_of_small_persistent_messages_reaches_a_wide_fan_out() {
    commit_widely(PERSISTENT, 4000, |_, _| true);
}

#[test]
fn transaction_of_tiny_persistent_messages_reaches_a_wide_fan_out() {
    commit_widely(PERSISTENT, 252, |_, _| true);
}

#[test]
fn transaction_of_shared_bodies_reaches_different_subsets_of_many_queues() {
    commit_widely(PERSISTENT, 4 * KIB, |key, queue| queue % 10 != key && queue / 10 != key);
}

/// Binds the new queues `q0`, `q1` and so on to `amq.fanout`.
fn bind_widely(nodes: &Nodes, n_queues: usize) {
    let names = Vec::from_iter((0..n_queues).map(|n| format!("q{n}")));
    let queues = names.iter().map(|name| json!({"vhost": "/", "name": name, "durable": true}));
    let bindings = names.iter().map(|name| {
        json!({
            "vhost": "/",
            "source": "amq.fanout",
            "destination": name,
            "destination_type": "queue",
            "routing_key": "",
        })
    });
    let all = json!({"queues": Vec::from_iter(queues), "bindings": Vec::from_iter(bindings)});
    assert_eq!(nodes.http().request("POST", "/api/definitions", &all.to_string()).0, 204);
}

#[test]
fn dead_letter_whose_copies_exceed_the_memory_arrives_in_steps() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, 2000);
    let mut headers = Vec::new();
    TableWriter::new(&mut headers).string("note", "n".repeat(120_000));
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    let properties = PropertiesWriter { headers: Some(&headers), ..persistent };
    let source = r#"{"durable": true, "arguments": {
        "x-dead-letter-exchange": "amq.fanout", "x-message-ttl": 0}}"#;
    assert_eq!(nodes.http().request("PUT", "/api/queues/%2f/source", source).0, 201);
    let mut client = Client::connect(nodes.brokers()[0]);
    client.publish(1, &Outgoing::new("", "source", Vec::new()).with(&properties));
    await_lengths(&mut client, &Vec::from_iter((0..2000).map(|n| format!("q{n}"))), 1);
    nodes.check_peaks();
}

#[test]
fn small_messages_reach_thousands_of_queues() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    bind_widely(&nodes, 5000);
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    let message = Outgoing::new("amq.fanout", "", vec![7; 1000]).with(&persistent);
    let mut publishers = [(); 2].map(|()| Client::connect(nodes.brokers()[0]));
    for publisher in &mut publishers {
        publisher.confirms(1);
        (0..30).for_each(|_| publisher.publish(1, &message));
    }
    for publisher in &mut publishers {
        publisher.set_timeout(Duration::from_secs(60));
        publisher.all_confirmed(1, 1, 30);
    }
    nodes.check_peaks();
}

#[test]
fn idle_publishers_of_a_wide_fan_out_raise_no_alarm() {
    leave_publishers_idle(1, 4100);
}

#[test]
fn idle_publishers_of_another_nodes_queues_raise_no_alarm() {
    leave_publishers_idle(3, 1200);
}

/// Has 100 clients of the last node publish one message each to the queues of the first.
fn leave_publishers_idle(n_nodes: usize, n_queues: usize) {
    let Some(nodes) = Nodes::start(n_nodes, SMALL_LIMIT) else { return };
    bind_widely(&nodes, n_queues);
    let publish = |_| {
        let mut publisher = Client::connect(nodes.brokers()[n_nodes - 1]);
        publisher.confirms(1);
        publisher.publish_confirmed(1, &Outgoing::new("amq.fanout", "", vec![7]));
        publisher
    };
    nodes.beside_bystanders(|| drop(Vec::from_iter((0..100).map(publish))));
    nodes.check_no_alarm();
}

#[test]
fn unread_downloads_of_a_large_message_delay_no_other_on_any_node() {
    let Some(nodes) = Nodes::start(3, SMALL_LIMIT) else { return };
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.declare_durable(1, "q", arguments([]));
    let payload = "x".repeat(20 * MIB);
    client.publish_confirmed(1, &Outgoing::new("", "q", payload.clone().into_bytes()));
    let mut unread = Vec::new();
    for broker in nodes.brokers() {
        for (route, message) in [("browse", "/messages/0"), ("export", ""), ("messages", "/0")] {
            let path = format!("/api/leveret/queues/%2f/q/{route}");
            let mut socket = TcpStream::connect(broker.management()).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            let guest = "Authorization: Basic Z3Vlc3Q6Z3Vlc3Q=";
            write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\n{guest}\r\n\r\n").unwrap();
            let mut start = [0; 12];
            socket.read_exact(&mut start).unwrap();
            assert_eq!(&start, b"HTTP/1.1 200", "{route}");
            unread.push(socket);

            let (status, body) = Management(broker.management()).request("GET", &path, "");
            assert_eq!(status, 200, "{route}");
            assert!(body.pointer(message).unwrap()["payload"] == payload, "{route}");
        }
    }
    nodes.check_peaks();
}

#[test]
fn http_gets_of_large_messages_take_turns() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut client = Client::connect(nodes.brokers()[0]);
    client.confirms(1);
    client.declare_durable(1, "q", arguments([]));
    let large = Outgoing::new("", "q", vec![0; 28 * MIB]);
    (0..8).for_each(|_| client.publish_confirmed(1, &large));
    // The average size says nothing about the messages at the head.
    (0..2000).for_each(|_| client.publish(1, &Outgoing::new("", "q", vec![0; 10])));
    await_lengths(&mut client, &["q".to_owned()], 2008);
    let pages = [(); 4].map(|()| {
        let http = nodes.http();
        let path = "/api/leveret/queues/%2f/q/browse?count=1&encoding=base64";
        std::thread::spawn(move || http.request("GET", path, "").0)
    });
    assert_eq!(pages.map(|page| page.join().unwrap()), [200; 4]);
    let request = r#"{"count": 1, "ackmode": "ack_requeue_false", "encoding": "base64"}"#;
    let gets = [(); 8].map(|()| {
        let http = nodes.http();
        std::thread::spawn(move || http.request("POST", "/api/queues/%2f/q/get", request).1)
    });
    for get in gets {
        assert_eq!(get.join().unwrap()[0]["payload_bytes"], 28 * MIB);
    }
    nodes.check_peaks();
}

#[test]
fn slow_uploads_beyond_the_budget_all_arrive() {
    let group = Group::new(Protocol::Amqp091, 70, MIB);
    run(1, SMALL_LIMIT, &[Group { n_rounds: 1, pace: Pace::Slow, ..group }]);
}

#[test]
fn many_random_mixes_fit_at_every_limit() {
    for seed in seeds(100, 12) {
        let n_nodes = if seed % 2 == 0 { 1 } else { 3 };
        run_mix(seed, n_nodes, LIMITS[(seed % 3) as usize]);
    }
}

#[test]
fn publishers_of_large_messages_are_slowed_down() {
    run(1, SMALL_LIMIT, &[Group::new(Protocol::Amqp091, 100, MIB)]);
}

#[test]
fn publishers_of_every_size_are_slowed_down_at_every_limit() {
    for limit in LIMITS {
        for (n_publishers, size) in [(200, MIB), (300, 256 * KIB), (16, 8 * MIB)] {
            let group = Group::new(Protocol::Amqp091, n_publishers, size);
            run(1, limit, &[Group { n_rounds: 4, ..group }]);
        }
    }
}

#[test]
fn many_publishers_of_small_messages_to_a_wide_fan_out_are_slowed_down() {
    let queue = Queue { kind: QueueType::Classic, consumer: Consumer::Absent };
    let group = Group::new(Protocol::Amqp091, 400, 3 * KIB);
    run(1, SMALL_LIMIT, &[Group { n_rounds: 1, queues: vec![queue; 200], ..group }]);
}

#[test]
fn many_publishers_to_many_replicated_queues_are_slowed_down() {
    let queue = Queue { kind: QueueType::Quorum, consumer: Consumer::Absent };
    let group = Group::new(Protocol::Amqp091, 120, 30 * KIB);
    run(3, SMALL_LIMIT, &[Group { n_rounds: 1, queues: vec![queue; 80], ..group }]);
}

#[test]
fn stream_publishers_of_large_batches_are_slowed_down() {
    publish_batches(1);
}

#[test]
fn stream_publishers_of_large_batches_are_slowed_down_on_three_nodes() {
    publish_batches(3);
}

#[test]
fn declares_near_the_limit_are_refused_until_queues_are_deleted() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let http = nodes.http();
    // The memory alarm blocks publishers before the limit is near, so the bystander consumes.
    let mut publisher = Client::connect(nodes.brokers()[0]);
    publisher.confirms(1);
    publisher.declare_durable(1, "work", arguments([]));
    publisher.publish_confirmed(1, &Outgoing::number("work", 1));
    let mut bystander = Client::connect(nodes.brokers()[0]);

    let definition =
        format!(r#"{{"durable": false, "arguments": {{"note": "{}"}}}}"#, "n".repeat(60_000));
    let path = |n: usize| format!("/api/queues/%2f/q{n}");
    let declare = |n: usize| http.request("PUT", &path(n), &definition);
    let bind = |n: usize| {
        let binding = json!({"routing_key": n.to_string()});
        http.request("POST", "/api/bindings/%2f/e/amq.direct/q/q0", &binding.to_string())
    };
    let import = |n: usize| {
        let exchange = json!({"vhost": "/", "name": format!("x{n}"), "type": "direct"});
        http.request("POST", "/api/definitions", &json!({"exchanges": [exchange]}).to_string())
    };
    let mut n_declared = 0;
    let mut n_attempts = 0;
    // The allocator may return memory after a refusal, which makes room for a few more objects.
    eventually("a binding and an import are refused", TIMEOUT, || {
        while !is_refused_for_memory(&declare(n_declared)) {
            n_declared += 1;
            assert!(n_declared < SMALL_LIMIT / 60_000, "no declare is refused");
        }
        n_attempts += 1;
        [bind(n_attempts), import(n_attempts)].iter().all(is_refused_for_memory).then_some(())
    });
    assert_eq!(declare(0).0, 204);
    nodes.check_peaks();

    assert_eq!(http.get("/api/definitions")["queues"].as_array().unwrap().len(), n_declared + 1);
    assert_eq!(http.get("/api/queues").as_array().unwrap().len(), n_declared + 1);
    assert!(http.get("/api/bindings").as_array().unwrap().len() > n_declared);
    let last = format!(r#"queue="q{}""#, n_declared - 1);
    assert!(metrics(nodes.brokers()[0], "/metrics/per-object").contains(&last));
    assert_eq!(bystander.get(1, "work", true).unwrap().number(), 1);
    nodes.check_peaks();

    for n in 0..n_declared {
        assert_eq!(http.request("DELETE", &path(n), "").0, 204);
    }
    eventually("a declare succeeds", TIMEOUT, || (declare(0).0 == 201).then_some(()));
    publisher.publish_confirmed(1, &Outgoing::number("work", 2));
    assert_eq!(bind(0).0, 201);
    assert_eq!(import(0).0, 204);
}

#[test]
fn pipelined_declares_are_refused_in_time_and_their_queues_can_be_scraped() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let broker = nodes.brokers()[0];
    let declare = queue::Declare { exclusive: true, nowait: true, ..queue::Declare::default() };
    let mut clients = [(); 20].map(|()| Client::connect(broker));
    for n in 0..400_000 {
        let queue = format!("q{n}").as_str().into();
        clients[n % 20].send(1, queue::Declare { queue, ..declare.clone() });
    }
    // A client that is served early can get all its queues before the memory is full.
    eventually("the memory is full", TIMEOUT, || {
        broker.log().contains("refusing new queues and bindings").then_some(())
    });
    clients[0].send(1, queue::Declare { queue: "last".into(), ..declare });
    assert!(clients[0].closed().text.contains("too close to its memory limit"));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let path = "/metrics/detailed?family=queue_coarse_metrics";
            scope.spawn(|| assert!(metrics(broker, path).contains(r#"queue="q0""#)));
        }
    });
    nodes.check_peaks();
}

#[test]
fn broker_that_durable_queues_have_filled_restarts_and_deletes_them() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let definition =
        json!({"durable": true, "arguments": {"note": "n".repeat(60_000)}}).to_string();
    let path = |n: usize| format!("/api/queues/%2f/q{n}");
    let declare = |nodes: &Nodes, n: usize| nodes.http().request("PUT", &path(n), &definition);
    let mut n_declared = 0;
    // A refusal while a snapshot is being built is temporary.
    eventually("the arguments take over a quarter of the memory", TIMEOUT, || {
        while !is_refused_for_memory(&declare(&nodes, n_declared)) {
            n_declared += 1;
            assert!(n_declared < SMALL_LIMIT / 2 / 60_000, "no room is left for a snapshot");
        }
        (n_declared > SMALL_LIMIT / 4 / 60_000).then_some(())
    });
    nodes.check_peaks();

    let nodes = nodes.restart();
    for n in 0..n_declared {
        assert_eq!(nodes.http().request("DELETE", &path(n), "").0, 204);
    }
    eventually("a declare succeeds", TIMEOUT, || (declare(&nodes, 0).0 == 201).then_some(()));
    nodes.check_peaks();
}

#[test]
fn uploads_wait_during_an_alarm() {
    upload_during_alarm(5, 8 * MIB);
}

#[test]
fn forty_uploads_of_each_protocol_wait_during_an_alarm() {
    upload_during_alarm(40, 15_000_000);
}

#[test]
fn unfinished_amqp10_messages_do_not_block_other_publishers() {
    leave_messages_unfinished(5);
}

#[test]
fn unfinished_amqp10_messages_beyond_the_limit_do_not_block_other_publishers() {
    leave_messages_unfinished(20);
}

#[test]
fn thousands_of_unfinished_small_messages_do_not_block_other_publishers() {
    let unfinished =
        |protocol| Group { pace: Pace::Stalled, ..Group::new(protocol, 3500, 32 * KIB) };
    let slow = Group { n_rounds: 2, pace: Pace::Slow, ..Group::new(Protocol::Amqp091, 1, KIB) };
    run(1, SMALL_LIMIT, &[unfinished(Protocol::Mqtt), unfinished(Protocol::Stomp), slow]);
}

#[test]
fn heartbeat_does_not_expire_while_a_connection_waits_for_memory() {
    /// Longer than the silence after which a heartbeat of one second expires.
    const LONG_WAIT: Duration = Duration::from_millis(3500);
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let node = nodes.first();
    for _ in 0..3 {
        // A silent upload would be closed too soon. These threads end with their connections.
        let mut publisher = Protocol::Amqp091.connect(node, "amq.fanout");
        std::thread::spawn(move || {
            let bytes = publisher.encode(&[vec![0; LARGEST]]);
            let (most, rest) = bytes.split_at(bytes.len() - KIB);
            for piece in std::iter::once(most).chain(rest.chunks(1)) {
                if publisher.write(piece).is_err() {
                    return;
                }
                pause(Duration::from_millis(200));
            }
        });
    }
    let mut client = Client::login(node.amqp, &Login { heartbeat: 1, ..Login::default() });
    client.open(1);
    client.confirms(1);
    let message = Outgoing::new("amq.fanout", "", vec![0; LARGEST]);
    eventually("a publish waits for the slow uploads", TIMEOUT, || {
        let publish = Stopwatch::start();
        client.publish_confirmed(1, &message);
        (publish.elapsed() > LONG_WAIT).then_some(())
    });
    client.close();
    nodes.check_peaks();
}

#[test]
fn message_above_the_largest_size_is_refused_with_the_reason() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let reason = format!("larger than the {LARGEST} bytes that the node's memory limit allows");
    let warning = format!("messages above {LARGEST} bytes are refused");
    let log = nodes.brokers()[0].log();
    assert!(log.contains(&warning), "{log}");
    let mut check = Command::new(leveret());
    check.env("LEVERET_RESOURCES_TOTAL_MEMORY_AVAILABLE_OVERRIDE_VALUE", SMALL_LIMIT.to_string());
    let checked = check.args(["config", "check"]).output().unwrap();
    assert!(String::from_utf8_lossy(&checked.stdout).contains(&warning), "{checked:?}");
    for protocol in [Protocol::Amqp091, Protocol::Amqp10, Protocol::Mqtt, Protocol::Stomp] {
        let mut publisher = protocol.connect(nodes.first(), "amq.fanout");
        let bytes = publisher.encode(&[vec![0; LARGEST + MIB]]);
        // Only AMQP 1.0 does not announce the size.
        let n_sent = if protocol == Protocol::Amqp10 { bytes.len() } else { KIB };
        // The refusal may interrupt the write.
        let _ = publisher.write(&bytes[..n_sent]);
        let refusal = publisher.await_confirms().unwrap_err();
        // MQTT 3.1.1 has no packet for a reason.
        assert!(protocol == Protocol::Mqtt || refusal.contains(&reason), "{protocol:?}: {refusal}");
    }
    Load::prepare(&nodes, &[Group { n_rounds: 1, ..Group::new(Protocol::Amqp091, 1, LARGEST) }])
        .finish();
}

/// Returns the seeds that the environment selects, or else `count` seeds from `first`.
fn seeds(first: u64, count: u64) -> std::ops::Range<u64> {
    let variable = |name: &str| std::env::var(name).ok().map(|text| text.parse().unwrap());
    let first = variable("LEVERET_SEED").unwrap_or(first);
    first..first + variable("LEVERET_ROUNDS").unwrap_or(count)
}

fn run_mix(seed: u64, n_nodes: usize, limit: usize) {
    eprintln!("LEVERET_SEED={seed}");
    run(n_nodes, limit, &mix::random(seed, n_nodes, limit));
}

fn run(n_nodes: usize, limit: usize, groups: &[Group]) {
    eprintln!("{n_nodes} nodes of {} MiB: {groups:?}", limit / MIB);
    let Some(nodes) = Nodes::start(n_nodes, limit) else { return };
    nodes.beside_bystanders(|| Load::prepare(&nodes, groups).finish());
}

/// Returns whether a request was refused near the memory limit. Any other failure panics.
fn is_refused_for_memory((status, body): &(u16, Value)) -> bool {
    let is_refused = body.to_string().contains("too close to its memory limit");
    assert_eq!(is_refused, *status >= 300, "{status}: {body}");
    is_refused
}

/// Waits until each of `queues` has `n` ready messages, which may arrive one queue at a time.
fn await_lengths(client: &mut Client, queues: &[String], n: u32) {
    const WAIT: Duration = Duration::from_secs(60);
    for queue in queues {
        eventually("a message arrives", WAIT, || (client.counts(1, queue).0 == n).then_some(()));
    }
}

/// Commits messages of `size` bytes whose copies exceed the memory limit. They take turns with ten
/// routing keys, and `is_bound` tells whether a key leads to one of a hundred queues.
fn commit_widely(mode: u8, size: usize, is_bound: impl Fn(u32, u32) -> bool) {
    const N_KEYS: u32 = 10;
    const N_QUEUES: u32 = 100;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut queues = Vec::new();
    let mut bindings = Vec::new();
    for queue in 0..N_QUEUES {
        let name = format!("q{queue}");
        queues.push(json!({"vhost": "/", "name": name, "durable": true}));
        for key in (0..N_KEYS).filter(|key| is_bound(*key, queue)) {
            bindings.push(json!({
                "vhost": "/",
                "source": "amq.direct",
                "destination": name,
                "destination_type": "queue",
                "routing_key": key.to_string(),
            }));
        }
    }
    let n_messages = N_KEYS * SMALL_LIMIT.div_ceil(bindings.len() * size) as u32;
    let all = json!({"queues": queues, "bindings": bindings});
    assert_eq!(nodes.http().request("POST", "/api/definitions", &all.to_string()).0, 204);

    let mut client = Client::connect(nodes.brokers()[0]);
    client.set_timeout(Duration::from_secs(60));
    let properties = PropertiesWriter { delivery_mode: Some(mode), ..PropertiesWriter::default() };
    let body = |n: u32| n.to_be_bytes().repeat(size / 4);
    client.call(1, tx::Select {});
    for n in 0..n_messages {
        let key = (n % N_KEYS).to_string();
        client.publish(1, &Outgoing::new("amq.direct", &key, body(n)).with(&properties));
    }
    client.call(1, tx::Commit {});

    let sent_to =
        |queue: u32| Vec::from_iter((0..n_messages).filter(|n| is_bound(n % N_KEYS, queue)));
    for queue in 0..N_QUEUES {
        assert_eq!(client.counts(1, &format!("q{queue}")).0 as usize, sent_to(queue).len());
    }
    client.consume(1, "q98", "", true);
    assert!(sent_to(98).into_iter().all(|n| client.next_message(1).body == body(n)));
    nodes.check_peaks();
}

/// Connects publishers of each protocol during a memory alarm, and ends the alarm.
fn upload_during_alarm(n_publishers: usize, size: usize) {
    /// The time in which a broker that ignores the alarm would read the uploads.
    const ALARM: Duration = Duration::from_secs(2);
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let groups = [Protocol::Amqp091, Protocol::Amqp10, Protocol::Mqtt, Protocol::Stomp]
        .map(|protocol| Group { n_rounds: 1, ..Group::new(protocol, n_publishers, size) });
    nodes.set_memory_alarm(true);
    let before = nodes.peaks()[0];
    let mut load = Load::prepare(&nodes, &groups);
    load.start();
    pause(ALARM);
    let growth = nodes.peaks()[0] - before;
    assert!(growth < n_publishers * size / 2, "{growth} bytes were read during the alarm");
    assert_eq!(load.n_confirmed(), 0);
    nodes.set_memory_alarm(false);
    load.finish();
}

/// Runs ordinary publishers beside AMQP 1.0 connections that never send their last frame.
fn leave_messages_unfinished(n_connections: usize) {
    let unfinished = Group::new(Protocol::Amqp10, n_connections, 15 * MIB);
    let queues = vec![Queue { kind: QueueType::Classic, consumer: Consumer::Fast }];
    let slow = Group { pace: Pace::Slow, queues, ..Group::new(Protocol::Amqp091, 4, MIB) };
    run(1, SMALL_LIMIT, &[Group { pace: Pace::Stalled, ..unfinished }, slow]);
}

/// Lets 600 stream publishers each send a megabyte of small messages in one frame.
fn publish_batches(n_nodes: usize) {
    let Some(nodes) = Nodes::start(n_nodes, SMALL_LIMIT) else { return };
    let mut owner = Client::connect(nodes.brokers()[0]);
    owner.declare_durable(1, "log", arguments([("x-queue-type", text("stream"))]));
    let mut peers = Vec::from_iter((0..600).map(|n| StreamPeer::connect(nodes.nth(n).stream)));
    peers.iter_mut().for_each(|peer| peer.publish("log", ""));
    nodes.beside_bystanders(|| {
        std::thread::scope(|scope| {
            for peer in &mut peers {
                scope.spawn(|| peer.publish_batch(100, &[0; 10_000]));
            }
        });
    });
}
