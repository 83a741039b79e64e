//! Tests that shovels stay within the memory of their node, also while their destinations stall.

use leveret_tests::{Client, Outgoing, TIMEOUT, arguments, eventually, text, tool_ok};
use serde_json::{Value, json};

use super::nodes::Nodes;
use super::{KIB, LARGEST, MIB, SMALL_LIMIT, await_lengths};

const N_STALLED: u8 = 12;

/// One such message in each stalled shovel would fill [`SMALL_LIMIT`].
const STALLED_BYTES: usize = 20 * MIB;

/// The way in which a shovel reaches a queue.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Local,
    Amqp091,
    Amqp10,
}

/// The reason why a destination takes no messages.
#[derive(Clone, Copy)]
enum Stall {
    FullQueue,
    MemoryAlarm,
    /// The node of the shovels cannot write temporary files then.
    DiskAlarm,
}

#[test]
fn shovels_take_turns_with_the_largest_messages() {
    shovel_largest_messages(3, |queue| json!({"src-queue": queue}));
}

#[test]
fn amqp10_shovels_move_the_largest_messages() {
    let source =
        |queue: &str| json!({"src-protocol": "amqp10", "src-address": format!("/queues/{queue}")});
    shovel_largest_messages(1, source);
}

fn shovel_largest_messages(n_nodes: usize, from: impl Fn(&str) -> Value) {
    let Some(source) = Nodes::start(1, 4 * SMALL_LIMIT) else { return };
    let Some(nodes) = Nodes::start(n_nodes, SMALL_LIMIT) else { return };
    let mut sender = Client::connect(source.brokers()[0]);
    let mut client = Client::connect(nodes.brokers()[0]);
    sender.confirms(1);
    let queues = Vec::from_iter((0..6).map(|n| format!("q{n}")));
    for queue in &queues {
        sender.declare_durable(1, queue, arguments([]));
        sender.publish_confirmed(1, &Outgoing::new("", queue, vec![0; LARGEST]));
        client.declare_durable(1, queue, arguments([("x-queue-type", text("quorum"))]));
    }
    for queue in &queues {
        let mut value = from(queue);
        value["src-uri"] = json!(format!("amqp://guest:guest@{}", source.first().amqp));
        value["dest-uri"] = json!("amqp://");
        value["dest-queue"] = json!(queue);
        let shovel = json!({"value": value});
        let path = format!("/api/parameters/shovel/%2f/{queue}");
        assert_eq!(nodes.http().request("PUT", &path, &shovel.to_string()).0, 201);
    }
    await_lengths(&mut client, &queues, 1);
    nodes.check_peaks();
}

#[test]
fn many_stalled_shovels_leave_room_for_a_healthy_one() {
    let Some(source) = Nodes::start(1, 4 * SMALL_LIMIT) else { return };
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let mut sender = Client::connect(source.brokers()[0]);
    let mut client = Client::connect(nodes.brokers()[0]);
    sender.confirms(1);
    let full = json!({
        "durable": true,
        "arguments": {"x-max-length": 1, "x-overflow": "reject-publish"},
    });
    assert_eq!(nodes.http().request("PUT", "/api/queues/%2f/full", &full.to_string()).0, 201);
    client.declare_durable(1, "healthy", arguments([]));
    let mut shovel = |from: &str, to: &str| {
        sender.declare_durable(1, from, arguments([]));
        for _ in 0..12 {
            sender.publish_confirmed(1, &Outgoing::new("", from, vec![7; 250 * KIB]));
        }
        let definition = json!({"value": {
            "src-uri": format!("amqp://guest:guest@{}", source.first().amqp),
            "src-queue": from,
            "dest-uri": "amqp://",
            "dest-queue": to,
        }});
        let path = format!("/api/parameters/shovel/%2f/{from}");
        assert_eq!(nodes.http().request("PUT", &path, &definition.to_string()).0, 201);
    };
    for n in 0..90 {
        shovel(&format!("q{n}"), "full");
    }
    shovel("healthy", "healthy");
    await_lengths(&mut client, &["healthy".to_owned()], 12);
    nodes.check_peaks();
}

#[test]
fn large_messages_wait_on_disk_for_a_full_local_queue() {
    stall_shovels(1, [End::Amqp091, End::Local], Stall::FullQueue);
}

#[test]
fn large_amqp10_messages_wait_on_disk_during_a_local_alarm() {
    stall_shovels(1, [End::Amqp10, End::Local], Stall::MemoryAlarm);
}

#[test]
fn large_messages_wait_on_disk_for_a_full_amqp10_queue() {
    stall_shovels(1, [End::Local, End::Amqp10], Stall::FullQueue);
}

#[test]
fn large_messages_of_another_member_wait_on_disk_during_a_remote_alarm() {
    stall_shovels(3, [End::Local, End::Amqp091], Stall::MemoryAlarm);
}

#[test]
fn large_messages_wait_at_their_source_during_a_disk_alarm() {
    for from in [End::Amqp091, End::Amqp10] {
        stall_shovels(1, [from, End::Local], Stall::DiskAlarm);
    }
}

/// Blocks shovels that each have a large message and a small one, and then lets them finish.
fn stall_shovels(n_nodes: usize, [from, to]: [End; 2], stall: Stall) {
    let Some(remote) = Nodes::start(1, 4 * SMALL_LIMIT) else { return };
    let Some(nodes) = Nodes::start(n_nodes, SMALL_LIMIT) else { return };
    let [source, destination] =
        [from, to].map(|end| if end == End::Local { &nodes } else { &remote });
    let mut sender = Client::connect(source.brokers()[0]);
    let mut reader = Client::connect(destination.brokers()[0]);
    sender.confirms(1);
    for n in 0..N_STALLED {
        sender.declare_durable(1, &format!("src{n}"), arguments([]));
        reader.declare_durable(1, &format!("dest{n}"), arguments([]));
        for body in bodies(n) {
            sender.publish_confirmed(1, &Outgoing::new("", &format!("src{n}"), body));
        }
    }
    set_stalled(destination, stall, true);
    for n in 0..N_STALLED {
        let mut value = json!({});
        set_end(&mut value, ("src", n), from, &remote);
        set_end(&mut value, ("dest", n), to, &remote);
        let path = format!("/api/parameters/shovel/%2f/{n}");
        let shovel = json!({"value": value});
        assert_eq!(nodes.http().request("PUT", &path, &shovel.to_string()).0, 201);
    }
    eventually("every shovel holds a message or waits for room", TIMEOUT * 6, || {
        let shovels = nodes.http().get("/api/shovels");
        let holding = shovels.as_array()?.iter().filter(|it| match stall {
            Stall::DiskAlarm if it.to_string().contains("no temporary file") => true,
            _ => it["pending"].as_u64() > Some(0),
        });
        (holding.count() == usize::from(N_STALLED)).then_some(())
    });
    nodes.check_peaks();
    set_stalled(destination, stall, false);
    for n in 0..N_STALLED {
        let queue = format!("dest{n}");
        await_lengths(&mut reader, std::slice::from_ref(&queue), 2);
        let mut arrived = [(); 2].map(|()| reader.get(1, &queue, true).unwrap().body);
        // A message in flight can overtake a refused one.
        arrived.sort_by_key(|body| std::cmp::Reverse(body.len()));
        assert!(arrived == bodies(n));
    }
    nodes.check_peaks();
}

fn bodies(shovel: u8) -> [Vec<u8>; 2] {
    let pattern = Vec::from_iter((0..251).map(|byte| byte ^ shovel));
    [STALLED_BYTES, MIB].map(|size| pattern.repeat(size / pattern.len()))
}

/// Points one side of a shovel at the queue that is named after that side and `number`.
fn set_end(shovel: &mut Value, (side, number): (&str, u8), end: End, remote: &Nodes) {
    shovel[format!("{side}-uri")] = match end {
        End::Local => json!("amqp://"),
        _ => json!(format!("amqp://guest:guest@{}", remote.first().amqp)),
    };
    if end == End::Amqp10 {
        shovel[format!("{side}-protocol")] = json!("amqp10");
        shovel[format!("{side}-address")] = json!(format!("/queues/{side}{number}"));
    } else {
        shovel[format!("{side}-queue")] = json!(format!("{side}{number}"));
    }
}

fn set_stalled(nodes: &Nodes, stall: Stall, is_stalled: bool) {
    match stall {
        Stall::MemoryAlarm => nodes.set_memory_alarm(is_stalled),
        Stall::DiskAlarm => {
            let limit = if is_stalled { "1000000GB" } else { "50MB" };
            tool_ok("ctl", &nodes.brokers()[0].data_dir(), &["set_disk_free_limit", limit]);
            nodes.await_alarm(is_stalled);
        }
        Stall::FullQueue => {
            let length = if is_stalled { 0 } else { 100 };
            let definition = json!({"max-length": length, "overflow": "reject-publish"});
            let policy = json!({"pattern": "^dest", "definition": definition}).to_string();
            assert!(nodes.http().request("PUT", "/api/policies/%2f/full", &policy).0 < 300);
        }
    }
}
