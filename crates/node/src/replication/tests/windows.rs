//! Tests that large publishes enter the replication logs only as far as all replicas have room.

use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use leveret_amqp10::{Begin, Close, Open, Transfer, put_data};
use leveret_engine::{Body, NewRecord, QueueId, Timestamp};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::limits::BUFFERED_INPUT_WAIT_MS;
use leveret_frontend::memory::{Admission, Charge, MemoryLimits, MemoryUse, StalledPublishes};
use leveret_protocol_amqp10::testing::{WIDE, login, sender};
use leveret_protocol_amqp10::{Connection, Settings, Transport};

use super::{mirrored, publish, text, wait_in_sync};
use crate::testing::amqp::Amqp;
use crate::testing::{Client, Publisher, Socket, World, get, quorum_of_two};

const BUDGET_BYTES: usize = 12 << 20;

/// The part of it for one of three members.
const SHARE_BYTES: usize = 1 << 20;

/// Returns three nodes, and three queues that the first leads and all mirror.
fn cluster() -> (World, [QueueId; 3]) {
    let mut world = World::new(3, 1);
    world.set_policy("q", &[("ha-mode", text("all"))]);
    let queues = ["q1", "q2", "q3"].map(|name| world.declare(0, name));
    queues.iter().for_each(|queue| wait_in_sync(&mut world, *queue));
    for at in 0..3 {
        let node = world.node(at).unwrap();
        node.set_memory_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
        node.commit().checkpoints().set_window(SHARE_BYTES as u64);
    }
    (world, queues)
}

/// Returns clients that have each published a share.
fn publishers(world: &World, at: usize, queue: QueueId) -> [Client; 8] {
    [(); 8].map(|()| {
        let mut client = Client::new(world.node(at).unwrap(), world.time());
        client.publish(queue, &[&"m".repeat(SHARE_BYTES)]);
        client
    })
}

/// Runs for five seconds with memory checks, and counts the confirms.
fn n_confirmed(world: &mut World, clients: &mut [Client]) -> usize {
    for _ in 0..50 {
        (0..3).for_each(|at| world.node(at).unwrap().limit_memory(SHARE_BYTES));
        world.pump();
        world.run_for(100);
    }
    clients.iter_mut().for_each(Client::look);
    clients.iter().map(|client| client.accepted().len()).sum()
}

/// Uses up a node's credit with one message, until the result is dropped.
fn exhaust_credit(world: &mut World, origin: usize, queue: QueueId) -> Charge {
    let logs = world.node(2).unwrap().memory().charge(MemoryUse::Logs, 2 * BUDGET_BYTES);
    let mut first = Client::new(world.node(origin).unwrap(), world.time());
    first.publish(queue, &[&"m".repeat(SHARE_BYTES)]);
    assert_eq!(n_confirmed(world, &mut [first]), 1);
    logs
}

/// Returns a client whose publish to the first queue needs credit.
fn large_publisher(world: &World, origin: usize) -> Amqp {
    let mut client = Amqp::connect(world.node(origin).unwrap(), world.time());
    client.publish_body(("", "q1"), &[], None, "m".repeat(SHARE_BYTES / 4).as_bytes());
    client.flush(world.time());
    client
}

#[test]
fn large_copies_wait_for_earlier_ones_and_no_request_overtakes_them() {
    let (mut world, queues) = cluster();
    let node = world.node(0).unwrap();
    let mut client = Client::new(node, world.time());
    for queue in queues {
        client.publish(queue, &[&"m".repeat(SHARE_BYTES)]);
    }
    let length = |queue| node.state().queues().get(queue).unwrap().queue.lock().n_messages();
    assert_eq!(queues.map(length), [1, 0, 0]);
    client.call(Call::Purge { queue: queues[2] });
    assert_eq!(queues.map(length), [1, 0, 0]);
    assert_eq!(n_confirmed(&mut world, std::slice::from_mut(&mut client)), 3);
    assert!(matches!(client.answer(), Answer::Purged(Ok(1))));
}

#[test]
fn requests_wait_with_the_publishes_that_a_full_follower_holds_up() {
    for origin in [0, 1] {
        let (mut world, [queue, ..]) = cluster();
        let logs = world.node(2).unwrap().memory().charge(MemoryUse::Logs, 2 * BUDGET_BYTES);
        let mut clients = publishers(&world, origin, queue);
        clients[1].call(Call::Get { queue, no_ack: true });
        clients[2].call(Call::Counts { queue });
        clients[3].call(Call::Purge { queue });
        assert_eq!(n_confirmed(&mut world, &mut clients), 1);
        assert!(!clients[1..4].iter_mut().any(Client::has_response));
        drop(logs);
        assert_eq!(n_confirmed(&mut world, &mut clients), 8);
        // The get may have to read its message from disk.
        for _ in 0..5 {
            world.pump();
            world.run_for(10);
            clients.iter_mut().for_each(Client::look);
        }
        assert!(clients[1..4].iter_mut().all(Client::has_response));
    }
}

#[test]
fn close_waits_for_a_publish_behind_a_request_that_a_full_follower_holds_up() {
    for origin in [0, 1] {
        let (mut world, [queue, ..]) = cluster();
        let logs = exhaust_credit(&mut world, origin, queue);
        let mut client = large_publisher(&world, origin);
        // A passive queue.declare with no-wait, a publish and connection.close.
        client.method(1, (50, 10), b"\0\0\x02q1\x11\0\0\0\0");
        client.publish("", "q1", &[]);
        client.method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]);
        client.flush(world.time());

        let mut length_after_ten_seconds = || {
            for _ in 0..2 {
                n_confirmed(&mut world, &mut []);
                client.flush(world.time());
            }
            world.node(0).unwrap().state().queues().get(queue).unwrap().queue.lock().n_messages()
        };
        assert_eq!(length_after_ten_seconds(), 1);
        drop(logs);
        assert_eq!(length_after_ten_seconds(), 3);
    }
}

#[test]
fn close_ok_follows_a_publish_that_lacks_credit() {
    for origin in [0, 1] {
        let (mut world, [queue, ..]) = cluster();
        let logs = exhaust_credit(&mut world, origin, queue);
        let mut client = large_publisher(&world, origin);
        client.method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]);
        for _ in 0..3 {
            client.flush(world.time());
            assert!(client.session.is_open() && client.session.awaits_room());
            n_confirmed(&mut world, &mut []);
        }
        drop(logs);
        n_confirmed(&mut world, &mut []);
        client.flush(world.time());
        assert!(!client.session.is_open());
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        assert_eq!(cell.queue.lock().n_messages(), 2);
    }
}

#[test]
fn close_ends_with_its_socket_and_keeps_the_publish_that_lacks_credit() {
    let (mut world, [queue, ..]) = cluster();
    let logs = exhaust_credit(&mut world, 1, queue);
    let mut client = large_publisher(&world, 1);
    client.method(0, (10, 50), &[0, 200, 0, 0, 0, 0, 0]);
    client.flush(world.time());
    client.session.note_client_left(world.time());
    n_confirmed(&mut world, &mut []);
    client.flush(world.time());
    assert!(!client.session.is_open());

    client.disconnect(world.time());
    drop(logs);
    n_confirmed(&mut world, &mut []);
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    assert_eq!(cell.queue.lock().n_messages(), 2);
}

#[test]
fn amqp10_close_follows_a_transfer_that_lacks_credit() {
    for origin in [0, 1] {
        let (mut world, [queue, ..]) = cluster();
        let logs = exhaust_credit(&mut world, origin, queue);
        let configure = |it: &mut Connection| it.configure(Settings::default(), Transport::Tcp);
        let mut socket = Socket::open(world.node(origin).unwrap(), world.time(), configure);
        let stays_open = |socket: &mut Socket, now: Timestamp| (0..50).all(|_| socket.poll(now));
        socket.write(&login("PLAIN", b"\0guest\0guest", &Open::default()));
        let begin = Begin { incoming_window: WIDE, ..Begin::default() };
        begin.put(socket.output(), 0);
        sender(0, Some("/queues/q1")).put(socket.output(), 0);
        assert!(stays_open(&mut socket, world.time()));

        let mut message = Vec::<u8>::new();
        put_data(&mut message, "m".repeat(SHARE_BYTES / 4).as_bytes());
        let last =
            Transfer { delivery_id: Some(0), delivery_tag: Some(b"t"), ..Transfer::default() };
        for part in message.chunks(16 * 1024) {
            Transfer { more: true, ..last }.put(socket.output(), 0, part);
        }
        last.put(socket.output(), 0, &[]);
        Close::default().put(socket.output(), 0);
        for _ in 0..3 {
            assert!(stays_open(&mut socket, world.time()));
            n_confirmed(&mut world, &mut []);
        }
        assert!(!socket.is_blocked(), "the node has read the close");
        drop(logs);
        n_confirmed(&mut world, &mut []);
        assert!(!stays_open(&mut socket, world.time()));
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        assert_eq!(cell.queue.lock().n_messages(), 2);
    }
}

#[test]
fn cut_socket_loses_neither_a_purge_that_lacks_credit_nor_the_publishes_behind_it() {
    for (origin, n_behind) in [(0, 0), (0, 3), (1, 0), (1, 3)] {
        let (mut world, [queue, ..]) = cluster();
        let logs = exhaust_credit(&mut world, origin, queue);
        let mut client = large_publisher(&world, origin);
        // queue.purge with no-wait.
        client.method(1, (50, 30), b"\0\0\x02q1\x01");
        for _ in 0..n_behind {
            client.publish("", "q1", &[]);
        }
        client.flush(world.time());
        if !client.session.finish_input(world.time(), Waker::noop()) {
            n_confirmed(&mut world, &mut []);
            assert!(client.session.finish_input(world.time(), Waker::noop()));
        }
        client.disconnect(world.time());
        drop(logs);
        n_confirmed(&mut world, &mut []);
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        assert_eq!(cell.queue.lock().n_messages(), n_behind);
    }
}

#[test]
fn removal_of_a_client_that_has_left_sends_no_publish_without_credit() {
    // queue.purge and queue.delete, with no-wait.
    for (method, arguments) in [((50, 30), b"\0\0\x02q1\x01"), ((50, 40), b"\0\0\x02q1\x04")] {
        for origin in [0, 1] {
            let (mut world, [queue, ..]) = cluster();
            let _logs = exhaust_credit(&mut world, origin, queue);
            let log_bytes =
                |world: &World| world.node(0).unwrap().memory().used_for(MemoryUse::Logs);
            let before = log_bytes(&world);
            let mut client = large_publisher(&world, origin);
            client.method(1, method, arguments);
            client.flush(world.time());
            client.session.finish_input(world.time(), Waker::noop());
            for _ in 0..200 {
                assert!(log_bytes(&world) < before + SHARE_BYTES / 8);
                world.pump();
                world.run_for(1);
            }
            let cell = world.node(0).unwrap().state().queues().get(queue);
            let length = cell.map(|cell| cell.queue.lock().n_messages());
            assert_eq!(length, (method == (50, 30)).then_some(0));
        }
    }
}

#[test]
fn full_follower_holds_up_the_publishers_of_other_nodes() {
    for origin in [0, 1] {
        let (mut world, [queue, ..]) = cluster();
        let logs = world.node(2).unwrap().memory().charge(MemoryUse::Logs, 2 * BUDGET_BYTES);
        let mut clients = publishers(&world, origin, queue);
        assert_eq!(n_confirmed(&mut world, &mut clients), 1);
        drop(logs);
        assert_eq!(n_confirmed(&mut world, &mut clients), 8);
    }
}

#[test]
fn nodes_that_are_full_of_their_own_uploads_do_not_wait_for_each_other() {
    let (mut world, queues) = cluster();
    let fill = |at| world.node(at).unwrap().memory().charge(MemoryUse::Uploads, BUDGET_BYTES);
    let _uploads = [0, 1, 2].map(fill);
    let mut clients = Vec::from_iter((0..3).flat_map(|at| publishers(&world, at, queues[at])));
    assert_eq!(n_confirmed(&mut world, &mut clients), 24);
}

#[test]
fn follower_counts_a_body_in_its_log_and_its_queue_once() {
    for bytes in [300_000, 2 << 20] {
        let mut world = World::new(3, 1);
        world.set_policy("q", &[("ha-mode", text("all"))]);
        let queue = world.declare(0, "q");
        wait_in_sync(&mut world, queue);
        let mut client = Client::new(world.node(0).unwrap(), world.time());
        let large = Bytes::from(vec![0; bytes]);
        for body in [Body::Shared(&large), Body::Inline(b"brings the commit index")] {
            let record = NewRecord {
                address: b"\x00\x01q",
                properties: &[0, 0],
                persistent: true,
                priority: 0,
                expires_at: None,
                body,
            };
            client.now = world.time();
            client.turn(|broker| broker.publish(queue, &record, None));
            world.pump();
            world.run_for(100);
        }
        let follower = world.node(1).unwrap();
        let cell = follower.state().queues().get(queue).unwrap();
        assert!(cell.queue.lock().memory() >= bytes);
        assert_eq!(follower.memory().used() / bytes, 1);
    }
}

#[test]
fn log_of_an_unavailable_queue_does_not_keep_uploads_waiting() {
    let (mut world, queue) = quorum_of_two();
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.publish(queue, &[&"m".repeat(BUDGET_BYTES / 3)]);
    world.crash(1, 0);
    world.pump();
    world.run_for(5_000);

    let node = world.node(0).unwrap();
    let memory = node.memory();
    assert!(memory.used_for(MemoryUse::Logs) >= BUDGET_BYTES / 3);
    // As if the publisher were on another node.
    memory.set_stalled_publishes(StalledPublishes::default());
    node.set_memory_limits(MemoryLimits::new(memory.used() - 1, BUDGET_BYTES));
    node.commit().checkpoints().set_window(SHARE_BYTES as u64);
    let mut upload = memory.reservation(MemoryUse::Uploads, None);
    assert_eq!(upload.grow_to(SHARE_BYTES, Waker::noop()), Admission::Waiting);
    node.limit_memory(SHARE_BYTES);
    assert_eq!(upload.grow_to(SHARE_BYTES, Waker::noop()), Admission::Granted);
}

#[test]
fn follower_with_a_stalled_disk_stops_taking_entries_and_catches_up_later() {
    let (mut world, [queue, ..]) = cluster();
    world.slow_disk(2, 20_000);
    let mut clients = Vec::from_iter((0..3).flat_map(|_| publishers(&world, 0, queue)));
    assert_eq!(world.node(0).unwrap().resources().n_unsent_publishes(), 23);
    n_confirmed(&mut world, &mut clients);
    assert_eq!(n_confirmed(&mut world, &mut clients), 24);
    let used = world.node(2).unwrap().memory().used();
    assert!(used <= BUDGET_BYTES + 4 * SHARE_BYTES, "{used}");
    for _ in 0..4 {
        n_confirmed(&mut world, &mut clients);
    }
    assert_eq!(world.in_sync(queue).len(), 3);
}

#[test]
fn follower_with_a_stalled_disk_stops_taking_entries_before_it_learns_that_it_is_out_of_sync() {
    let (mut world, [queue, ..]) = cluster();
    world.slow_disk(2, 20_000);
    world.set_raft_partitioned(2, true);
    let mut clients = Vec::from_iter((0..3).flat_map(|_| publishers(&world, 0, queue)));
    n_confirmed(&mut world, &mut clients);
    assert_eq!(n_confirmed(&mut world, &mut clients), 24);
    let used = world.node(2).unwrap().memory().used();
    assert!(used <= BUDGET_BYTES + 4 * SHARE_BYTES, "{used}");
}

#[test]
fn follower_with_a_stalled_disk_stops_taking_small_entries_too() {
    let (mut world, [queue, ..]) = cluster();
    world.slow_disk(2, 10_000);
    let body = "m".repeat(30_000);
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.publish(queue, &[&body]);
    world.pump();
    world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
    for _ in 0..2 * BUDGET_BYTES / body.len() {
        client.publish(queue, &[&body]);
        world.pump();
        world.run_for(2);
    }
    let cell = world.node(2).unwrap().state().queues().get(queue).unwrap();
    let log_bytes = {
        let _queue = cell.queue.lock();
        let driver = cell.replica.lock();
        driver.as_ref().unwrap().replica().unwrap().log().byte_len()
    };
    assert!(log_bytes <= BUDGET_BYTES + SHARE_BYTES, "{log_bytes}");
    for _ in 0..6 {
        n_confirmed(&mut world, &mut []);
    }
    assert_eq!(world.in_sync(queue).len(), 3);
}

#[test]
fn shutdown_sends_the_publishes_that_a_full_follower_holds_up() {
    let (mut world, [queue, ..]) = cluster();
    let _logs = world.node(2).unwrap().memory().charge(MemoryUse::Logs, 2 * BUDGET_BYTES);
    let mut clients = publishers(&world, 0, queue);
    assert_eq!(n_confirmed(&mut world, &mut clients), 1);
    world.node(0).unwrap().resources().send_without_credit();
    assert_eq!(n_confirmed(&mut world, &mut clients), 8);
}

/// Lets a message above a share count as huge.
fn limit_huge_messages(world: &World) {
    for at in 0..3 {
        let memory = world.node(at).unwrap().memory();
        memory.set_limits(MemoryLimits { huge: SHARE_BYTES, ..memory.limits() });
    }
}

/// Runs for half a second, in which the nodes take turns.
fn review_turns(world: &mut World, client: &mut Amqp) {
    for _ in 0..5 {
        (0..3).for_each(|at| world.node(at).unwrap().resources().review_huge_turns(world.time()));
        world.pump();
        world.run_for(100);
        client.send(world.time());
    }
}

/// Returns a client of the first node with a small and a huge message in an open transaction.
fn open_huge_transaction(world: &World) -> Amqp {
    let mut client = Amqp::connect(world.node(0).unwrap(), world.time());
    client.call(Amqp::TX_SELECT).publish("", "q1", &[]);
    client.publish_body(("", "q1"), &[], None, &vec![0; 2 * SHARE_BYTES]).flush(world.time());
    limit_huge_messages(world);
    client
}

fn length(world: &World, queue: QueueId) -> u64 {
    world.node(0).unwrap().state().queues().get(queue).unwrap().queue.lock().n_messages()
}

#[test]
fn commit_with_a_huge_message_waits_whole_while_another_node_has_one() {
    let (mut world, [queue, ..]) = cluster();
    let mut client = open_huge_transaction(&world);
    let other = world.node(1).unwrap().memory().track(vec![0; 2 * SHARE_BYTES].into());
    review_turns(&mut world, &mut client);

    client.call(Amqp::TX_COMMIT).send(world.time());
    review_turns(&mut world, &mut client);
    assert_eq!(length(&world, queue), 0);
    assert!(!client.session.has_work());

    drop(other);
    review_turns(&mut world, &mut client);
    assert_eq!(length(&world, queue), 2);
    assert_eq!(world.node(0).unwrap().memory().used_for(MemoryUse::Uploads), 0);
}

#[test]
fn commit_that_cannot_publish_keeps_no_place_in_line() {
    let (mut world, [queue, ..]) = cluster();
    let mut client = open_huge_transaction(&world);
    client.call(Amqp::TX_COMMIT).send(world.time());
    client.send(world.time());
    let memory = Arc::clone(world.node(0).unwrap().memory());
    assert_eq!(memory.n_waiting(), 1);

    world.node(0).unwrap().close_all("closed");
    for _ in 0..2 {
        client.send(world.time());
        world.run_for(BUFFERED_INPUT_WAIT_MS);
    }
    assert!(!client.session.is_open());
    assert_eq!((memory.n_waiting(), length(&world, queue)), (0, 0));
}

#[test]
fn commit_does_not_wait_for_the_turn_of_its_own_connection() {
    let (mut world, [queue, ..]) = cluster();
    let mut client = open_huge_transaction(&world);
    // Another channel announces a huge message, and sends none of its body.
    client.method(2, (20, 10), b"\0");
    review_turns(&mut world, &mut client);
    client.method(2, (60, 40), b"\0\0\0\x02q2\0");
    let size = (2 * SHARE_BYTES as u64).to_be_bytes();
    client.frame(2, 2, &[&[0, 60, 0, 0][..], &size, &[0, 0]].concat());
    review_turns(&mut world, &mut client);
    for _ in 0..=SHARE_BYTES / 65_536 {
        client.frame(3, 2, &vec![0; 65_536]);
    }
    client.call(Amqp::TX_COMMIT);
    review_turns(&mut world, &mut client);
    assert_eq!(length(&world, queue), 2);
}

#[test]
fn turn_for_a_huge_message_outlasts_a_reconnect() {
    let (mut world, _) = cluster();
    limit_huge_messages(&world);
    let mut uploads = Vec::new();
    for at in 0..2 {
        let memory = world.node(at).unwrap().memory();
        let mut upload = memory.reservation(MemoryUse::Uploads, None);
        assert_eq!(upload.grow_to(2 * SHARE_BYTES, Waker::noop()), Admission::Waiting);
        uploads.push(upload);
    }
    let gets_turn = |world: &mut World, at: usize| {
        for _ in 0..3 {
            world.node(at).unwrap().resources().review_huge_turns(world.time());
            world.pump();
            world.run_for(100);
        }
        world.node(at).unwrap().memory().has_huge()
    };
    assert!(gets_turn(&mut world, 0));
    world.flap(0, 1);
    world.run_for(1000);
    assert!(!gets_turn(&mut world, 1));
    drop(uploads.remove(0));
    assert!(!gets_turn(&mut world, 0));
    assert!(gets_turn(&mut world, 1));
}

#[test]
fn huge_messages_that_have_waited_out_a_partition_reach_their_leader_one_at_a_time() {
    const HUGE_BYTES: usize = 2 * SHARE_BYTES;
    let mut world = World::new(5, 1);
    let queue = world.declare(0, "q");
    let pairs = Vec::from_iter((0..5).flat_map(|a| (0..a).map(move |b| (a, b))));
    pairs.iter().for_each(|(a, b)| world.cut(*a, *b));
    let mut clients = Vec::new();
    for at in 0..5 {
        let node = world.node(at).unwrap();
        node.set_memory_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
        if at > 0 {
            let mut client = Amqp::connect(node, world.time()).confirming();
            client.publish_body(("", "q"), &[], None, &vec![0; HUGE_BYTES]).flush(world.time());
            clients.push(client);
        }
        node.memory().set_limits(MemoryLimits { huge: SHARE_BYTES, ..node.memory().limits() });
    }
    world.run_for(500);
    pairs.iter().for_each(|(a, b)| world.heal_between(*a, *b));

    for _ in 0..50 {
        let before = length(&world, queue);
        for node in (0..5).map(|at| world.node(at).unwrap()) {
            node.limit_memory(SHARE_BYTES);
            node.resources().review_huge_turns(world.time());
        }
        world.pump();
        world.run_for(100);
        assert!(length(&world, queue) <= before + 1);
    }
    for client in &mut clients {
        assert_eq!(client.confirms(world.time()), [Some(true)]);
    }
}

#[test]
fn huge_message_of_a_closed_connection_is_resent_before_its_successor_purges() {
    for closes_first in [true, false] {
        let (mut world, [queue, ..]) = cluster();
        let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
        client.publish_body(("", "q1"), &[], None, &vec![0; 2 * SHARE_BYTES]).flush(world.time());
        limit_huge_messages(&world);
        if !closes_first {
            world.flap(1, 0);
            world.run_for(100);
        }
        client.disconnect(world.time());
        world.flap(1, 0);
        world.run_for(100);

        let mut successor = Client::new(world.node(1).unwrap(), world.time());
        successor.call(Call::Purge { queue });
        n_confirmed(&mut world, std::slice::from_mut(&mut successor));
        assert!(matches!(successor.answer(), Answer::Purged(Ok(1))), "{closes_first}");
    }
}

#[test]
fn huge_message_that_has_waited_for_a_majority_takes_another_turn() {
    let (mut world, queue) = quorum_of_two();
    world.crash(1, 0);
    world.run_for(10_000);
    let node = Arc::clone(world.node(0).unwrap());
    let mut client = Amqp::connect(&node, world.time()).confirming();
    client.publish_body(("", "q"), &[], None, &vec![0; 2 * SHARE_BYTES]).flush(world.time());
    node.set_memory_limits(MemoryLimits { huge: SHARE_BYTES, ..MemoryLimits::NONE });

    world.start(1);
    world.run_until("the follower is in sync", |world| world.in_sync(queue).len() == 2);
    world.run_for(1_000);
    assert_eq!(length(&world, queue), 0);
    review_turns(&mut world, &mut client);
    assert_eq!(client.confirms(world.time()), [Some(true)]);
}

#[test]
fn stored_blocks_are_evicted_while_a_checkpoint_waits_for_a_follower() {
    let (mut world, queue) = mirrored(1);
    world.body_bytes = 300_000;
    let page_out = |world: &mut World| {
        world.node(0).unwrap().limit_memory(0);
        world.pump();
        world.run_for(30);
    };
    let mut publisher = Publisher::connect(&world, 0, queue);
    for number in 0..8 {
        publisher.publish(&mut world, [number]);
        world.run_for(100);
        page_out(&mut world);
    }
    world.stall(0, 1, 1_900);
    world.slow_disk(1, 1_900);
    publisher.publish(&mut world, [8]);
    page_out(&mut world);

    for number in 0..8 {
        let got = get(&mut world, 0, queue, None).or_else(|| {
            world.run_for(50);
            get(&mut world, 0, queue, None)
        });
        assert_eq!(got, Some((number, false)));
        page_out(&mut world);
    }
    assert_eq!(publisher.answers().len(), 8, "the last publish is not committed");
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    let bytes = cell.queue.lock().log().block_memory();
    assert!(bytes < 3 * world.body_bytes, "{bytes}");
}

#[test]
fn idle_leader_frees_the_entries_that_it_has_retained_for_a_snapshot() {
    let (mut world, queue) = mirrored(3);
    (world.reclaims, world.body_bytes) = (true, 10_000);
    world.crash(2, 0);
    world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
    world.run_for(3_000);
    let page_out = |world: &mut World| {
        world.node(0).unwrap().limit_memory(0);
        world.pump();
        world.run_for(100);
    };
    let log_bytes = |world: &World| world.node(0).unwrap().memory().used_for(MemoryUse::Logs);
    world.set_window(2_048);
    publish(&mut world, queue, 0..100);
    world.set_window(1 << 20);
    world.start(2);
    world.slow_disk(2, 5_000);
    while world.node(0).unwrap().replicas().snapshots().bytes_in_flight() == 0 {
        assert!(world.in_sync(queue).len() == 2, "no part was seen in flight");
        world.run_for(1);
    }
    world.stall(2, 0, 1_500);
    publish(&mut world, queue, 100..150);
    page_out(&mut world);
    world.run_for(1_000);
    assert!(log_bytes(&world) >= 500_000);
    wait_in_sync(&mut world, queue);
    world.run_for(5_000);
    assert!(log_bytes(&world) < 50_000, "{}", log_bytes(&world));
}
