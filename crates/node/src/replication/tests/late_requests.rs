//! Requests that wait on a node while it is cut off must not undo what clients did meanwhile.

use std::sync::Arc;

use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::queue::lookup::Lookup;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall};
use leveret_engine::{Command, QueueDeclare};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;
use leveret_protocol_stomp as stomp;

use super::{mirrored, publish, text};
use crate::testing::amqp::queue;
use crate::testing::streams::{Writer, ask_stream, declare_partition};
use crate::testing::{Client, Publisher, Socket, World, drain};

/// The machine that is cut off.
const LATE: usize = 2;

/// Returns a client of that machine, whose node has not noticed the cut yet.
fn cut_off(world: &mut World) -> Client {
    world.set_raft_partitioned(LATE, true);
    (0..LATE).for_each(|other| world.cut(LATE, other));
    Client::new(world.node(LATE).unwrap(), world.time())
}

/// Fences that machine while it has a lease, and waits until its node knows.
fn fence(world: &mut World) {
    let node = Arc::clone(world.node(LATE).unwrap());
    let me = node.membership().unwrap();
    let n_before = node.state().n_interruptions();
    world.command(ClusterCommand::Fence {
        node: me.node,
        incarnation: me.incarnation,
        lease_over: false,
    });
    while node.state().n_interruptions() == n_before {
        world.run_for(1);
    }
}

fn heal(world: &mut World) {
    world.set_raft_partitioned(LATE, false);
    (0..LATE).for_each(|other| world.heal_between(LATE, other));
    world.run_for(8_000);
}

#[test]
fn purge_runs_after_a_short_cut_only_if_its_client_still_waits() {
    for (gives_up, left) in [(true, vec![1, 2]), (false, vec![])] {
        let (mut world, queue) = mirrored(1);
        assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
        let mut client = cut_off(&mut world);
        client.call(Call::Purge { queue });
        if gives_up {
            client.give_up();
        }
        world.run_for(2_600);
        heal(&mut world);
        assert!(matches!(client.answer(), Answer::Purged(result) if result.is_err() == gives_up));
        assert_eq!(drain(&mut world, queue), left);
    }
}

#[test]
fn purge_on_a_stalled_link_runs_only_if_its_client_still_waits() {
    for (gives_up, left) in [(true, vec![1, 2]), (false, vec![])] {
        let (mut world, queue) = mirrored(1);
        assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
        world.stall(LATE, 0, 1_000);
        let mut client = Client::new(world.node(LATE).unwrap(), world.time());
        client.call(Call::Purge { queue });
        world.pump();
        if gives_up {
            client.give_up();
        }
        world.run_for(3_000);
        assert!(matches!(client.answer(), Answer::Purged(result) if result.is_err() == gives_up));
        assert_eq!(drain(&mut world, queue), left);
    }
}

#[test]
fn removal_ends_with_the_fencing_of_its_node_even_if_no_close_arrives() {
    for (is_purge, is_drained) in [(true, false), (false, false), (true, true), (false, true)] {
        let (mut world, queue) = mirrored(1);
        if is_drained {
            world.command(ClusterCommand::Drain { node: world.id(LATE) });
            world.run_for(100);
        }
        let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
        let delete = Call::Command(delete.by(&"guest".into()));
        let mut client = cut_off(&mut world);
        client.call(if is_purge { Call::Purge { queue } } else { delete });
        world.run_for(6_000);
        assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
        // The queue's leader is reachable before the node learns that it was fenced.
        world.heal_between(LATE, 0);
        world.run_for(1_000);
        heal(&mut world);
        assert!(matches!(client.answer(), Answer::Purged(Err(_)) | Answer::Applied(Err(_))));
        assert_eq!(drain(&mut world, queue), [1, 2]);
    }
}

#[test]
fn purge_that_was_unread_during_a_fence_is_refused_and_its_retry_runs() {
    let (mut world, queue) = mirrored(1);
    let mut client = cut_off(&mut world);
    client.drain_socket();
    world.run_for(6_000);
    assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
    heal(&mut world);
    client.call(Call::Purge { queue });
    assert!(matches!(client.answer(), Answer::Purged(Err(_))));
    client.drain_socket();
    client.call(Call::Purge { queue });
    world.pump();
    world.run_for(1_000);
    assert!(matches!(client.answer(), Answer::Purged(Ok(2))));
}

#[test]
fn purge_on_a_node_that_is_already_fenced_ends_with_its_lease() {
    let (mut world, queue) = mirrored(1);
    fence(&mut world);
    let mut client = cut_off(&mut world);
    client.call(Call::Purge { queue });
    world.run_for(6_000);
    assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
    heal(&mut world);
    assert!(matches!(client.answer(), Answer::Purged(Err(_))));
    assert_eq!(drain(&mut world, queue), [1, 2]);
}

#[test]
fn purge_that_arrives_during_a_fence_and_is_read_after_it_is_refused() {
    let (mut world, queue) = mirrored(1);
    fence(&mut world);
    let mut client = Client::new(world.node(LATE).unwrap(), world.time());
    client.drain_socket();
    world.run_for(8_000);
    assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
    client.call(Call::Purge { queue });
    assert!(matches!(client.answer(), Answer::Purged(Err(_))));
    assert_eq!(drain(&mut world, queue), [1, 2]);
}

#[test]
fn abandoned_change_is_withdrawn_from_raft_and_a_further_one_is_refused() {
    let (mut world, queue) = mirrored(1);
    let delete = || Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    let mut client = cut_off(&mut world);
    client.call(Call::Command(delete()));
    world.run_for(3_000);
    client.give_up();
    world.run_for(3_000);
    assert_eq!(publish(&mut world, queue, 1..3), [1, 2]);
    heal(&mut world);
    assert!(matches!(client.answer(), Answer::Applied(Err(_))));
    client.call(Call::Command(delete()));
    assert!(matches!(client.answer(), Answer::Applied(Err(_))));
    client.call(Call::Purge { queue });
    assert!(matches!(client.answer(), Answer::Purged(Err(_))));
    assert_eq!(drain(&mut world, queue), [1, 2]);
}

#[test]
fn offset_from_before_a_fence_does_not_replace_a_later_one() {
    let mut world = World::new(3, 1);
    let stream = declare_partition(&mut world);
    let store = |offset| StreamCall::StoreOffset { reference: "g".into(), offset };
    let mut client = cut_off(&mut world);
    client.look_up(stream, Lookup::Stream(store(10)));
    world.run_for(6_000);
    ask_stream(&mut world, 0, stream, store(90)).unwrap();
    heal(&mut world);
    let query = StreamCall::QueryOffset { reference: "g".into() };
    assert_eq!(ask_stream(&mut world, 0, stream, query), Ok(StreamAnswer::Offset(Some(90))));
}

#[test]
fn entries_on_a_stalled_link_are_refused_only_if_their_publisher_has_a_successor() {
    for (has_successor, sequence) in [(true, 1), (false, 20)] {
        let mut world = World::new(3, 1);
        let stream = declare_partition(&mut world);
        let mut old = Writer::declared(&mut world, LATE, "till");
        old.write(&mut world, 1..2);
        world.stall(LATE, 0, 2_000);
        old.publish(2..21);
        world.pump();
        world.run_for(500);
        if has_successor {
            Writer::declared(&mut world, 1, "till");
        }
        world.run_for(5_000);
        let query = StreamCall::QuerySequence { reference: "till".into() };
        let answer = ask_stream(&mut world, 0, stream, query);
        assert_eq!(answer, Ok(StreamAnswer::Sequence(Some(sequence))));
    }
}

#[test]
fn sequence_that_a_successor_learns_is_final_at_any_delay_of_its_predecessor() {
    for delay_ms in (0..300).step_by(20) {
        let mut world = World::new(3, 1);
        let stream = declare_partition(&mut world);
        let mut old = Writer::declared(&mut world, LATE, "till");
        old.write(&mut world, 1..2);
        world.stall(LATE, 0, delay_ms);
        old.publish(2..21);
        world.pump();
        world.run_for(1);
        let mut new = Client::new(world.node(0).unwrap(), world.time());
        let declare = StreamCall::DeclarePublisherAt { reference: "till".into(), at: world.time() };
        new.look_up(stream, Lookup::Stream(declare));
        let query = || StreamCall::QuerySequence { reference: "till".into() };
        let learned = ask_stream(&mut world, 0, stream, query());
        world.run_for(1_000);
        assert_eq!(ask_stream(&mut world, 0, stream, query()), learned, "{delay_ms} ms");
    }
}

#[test]
fn declare_of_a_fenced_node_does_not_replace_a_live_queue() {
    let mut world = World::new(3, 1);
    world.set_policy("updates", &[("ha-mode", text("all"))]);
    let declare = || Call::DeclareQueue(QueueDeclare { durable: false, ..queue("updates", &[]) });
    let mut late = cut_off(&mut world);
    late.call(declare());
    world.change_policy("updates", &[("max-length", leveret_engine::ParameterValue::Integer(9))]);
    world.run_for(6_000);
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.call(declare());
    world.run_for(1_000);
    let Answer::Declared(Ok(declared)) = client.answer() else { panic!("it is not declared") };
    let mut publisher = Publisher::connect(&world, 0, declared.queue.id);
    publisher.publish(&mut world, [1]);
    heal(&mut world);
    assert_eq!(publisher.answers(), [(1, true)]);
    for node in (0..3).filter_map(|at| world.node(at)) {
        assert_eq!(node.find_queue("/", "updates").unwrap().id, declared.queue.id);
    }
}

#[test]
fn publish_behind_a_login_waits_until_its_node_knows_the_queue() {
    let mut world = World::new(3, 1);
    cut_off(&mut world);
    world.run_for(6_000);
    let queue = world.declare(0, "new");
    let configure = |it: &mut stomp::Connection| {
        it.wire.configure(Arc::default(), Arc::default(), stomp::Transport::Tcp)
    };
    let mut socket = Socket::open(world.node(LATE).unwrap(), world.time(), configure);
    socket.write(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0");
    socket.write(b"SEND\ndestination:/amq/queue/new\nreceipt:1\n\nm\0");
    let mut read = |world: &mut World| {
        for _ in 0..10 {
            assert!(socket.poll(world.time()));
            world.pump();
            world.run_for(50);
        }
        String::from_utf8(socket.read()).unwrap()
    };
    let early = read(&mut world);
    assert!(early.starts_with("CONNECTED") && !early.contains("RECEIPT"), "{early}");
    heal(&mut world);
    assert!(read(&mut world).contains("RECEIPT"));
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    assert_eq!(cell.queue.lock().n_messages(), 1);
}

#[test]
fn close_that_a_paused_node_reads_after_its_next_lease_still_ends_the_requests() {
    for is_paused in [true, false] {
        let mut world = World::new(3, 1);
        world.run_for(3_000);
        let node = Arc::clone(world.node(LATE).unwrap());
        let mut socket = Socket::open(&node, world.time(), |_: &mut stomp::Connection| {});
        let client = node.state().connections().all().pop().unwrap();
        if is_paused {
            world.hang(LATE, 2_000);
            world.run_for(1_900);
            world.run_until("a lease", |world| node.state().may_deliver(world.time()));
        }
        socket.end();
        socket.poll(world.time());
        assert_eq!(client.presence.is_abandoned(world.time()), is_paused);
    }
}
