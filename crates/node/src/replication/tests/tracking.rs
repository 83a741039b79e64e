//! Tests of the sequences, stored offsets and groups of streams, through proxies, restarts and
//! failovers.

use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_engine::counter::Counter;
use leveret_engine::limits::{GROUP_HANDOVER_MS, STREAM_OFFSETS_MAX};
use leveret_engine::queue::lookup::{Found, Lookup};
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall, StreamError};
use leveret_engine::{QueueId, Table};

use super::wait_for_leader;
use crate::testing::amqp::{Amqp, short, table};
use crate::testing::streams::{Member, Progress, Writer, ask_stream, declare_partition};
use crate::testing::{Client, World};

/// The default of `amqp.consumer_timeout`.
const CONSUMER_TIMEOUT_MS: u64 = 1_800_000;

const KINDS: [Progress; 2] = [Progress::Acks, Progress::Stores];

/// Returns `n` nodes and a stream on machine 0 with the offsets 0 to 3.
fn with_messages(n: usize) -> (World, QueueId) {
    let mut world = World::new(n, 1);
    let queue = declare_partition(&mut world);
    assert_eq!(world.leader(queue), Some(0));
    Writer::declared(&mut world, n - 1, "w").write(&mut world, 0..2);
    (world, queue)
}

fn run(world: &mut World, ms: u64, members: &mut [&mut Member]) {
    for _ in 0..ms / 20 {
        world.pump();
        world.run_for(20);
        let running = members.iter_mut().filter(|it| world.running(it.machine).is_some());
        running.for_each(|it| _ = it.poll(world));
    }
}

fn store(offset: u64) -> StreamCall {
    StreamCall::StoreOffset { reference: "g".into(), offset }
}

fn stored(world: &mut World, machine: usize, queue: QueueId) -> Option<u64> {
    let answer =
        ask_stream(world, machine, queue, StreamCall::QueryOffset { reference: "g".into() });
    let Ok(StreamAnswer::Offset(offset)) = answer else { panic!("{answer:?}") };
    offset
}

fn n_messages(world: &mut World, machine: usize, queue: QueueId) -> u64 {
    let answer = ask_stream(world, machine, queue, StreamCall::Stats);
    let Ok(StreamAnswer::Stats(stats)) = answer else { panic!("{answer:?}") };
    stats.end
}

#[test]
fn sequence_and_offset_survive_a_crash_of_all_nodes() {
    for n in [1, 3] {
        let (mut world, queue) = with_messages(n);
        ask_stream(&mut world, n - 1, queue, store(2)).unwrap();
        // The commit log is retired several times, so both are only in a checkpoint.
        world.set_window(2_048);
        let mut other = Writer::declared(&mut world, 0, "other");
        (0..50).for_each(|id| other.write(&mut world, id..id + 1));
        (0..n).for_each(|machine| world.crash(machine, 0));
        (0..n).for_each(|machine| world.start(machine));
        wait_for_leader(&mut world, queue);
        assert_eq!(stored(&mut world, 0, queue), Some(2));
        Writer::declared(&mut world, 0, "w").write(&mut world, 0..3);
        assert_eq!(n_messages(&mut world, 0, queue), 106);
    }
}

#[test]
fn entries_in_flight_at_a_leader_kill_are_stored_once() {
    for delay_ms in 0..8 {
        let (mut world, queue) = with_messages(3);
        let mut writer = Writer::declared(&mut world, 1, "w");
        writer.publish(1..5);
        world.pump();
        world.run_for(delay_ms);
        world.crash(0, 0);
        writer.write(&mut world, 3..7);
        assert!(writer.stored.iter().copied().eq(1..7));
        assert_eq!(n_messages(&mut world, 2, queue), 14);
    }
}

#[test]
fn large_entry_is_one_op_and_survives_a_restart() {
    let (mut world, queue) = with_messages(3);
    let last_op = |world: &World| {
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        cell.queue.lock().last_op().unwrap().0
    };
    let mut writer = Writer::declared(&mut world, 0, "w");
    world.run_for(1_000);
    let before = last_op(&world);
    writer.publish_batch(2, 20_000);
    assert_eq!(last_op(&world), before + 1);
    writer.write(&mut world, 3..4);
    world.set_window(2_048);
    writer.write(&mut world, 4..5);
    (0..3).for_each(|machine| world.crash(machine, 0));
    (0..3).for_each(|machine| world.start(machine));
    assert_eq!(n_messages(&mut world, 1, queue), 20_008);
}

#[test]
fn no_earlier_entry_is_stored_after_a_query_of_the_sequence() {
    let query = || StreamCall::QuerySequence { reference: "w".into() };
    for has_left in [false, true] {
        let (mut world, queue) = with_messages(3);
        let mut writer = Writer::declared(&mut world, 1, "w");
        world.cut(0, 1);
        writer.publish(2..5);
        let answer = if has_left {
            writer.leave();
            ask_stream(&mut world, 2, queue, query())
        } else {
            let mut client = Client::new(world.node(1).unwrap(), world.time());
            client.look_up(queue, Lookup::Stream(query()));
            world.heal_between(0, 1);
            run(&mut world, 2_000, &mut []);
            let Some(Ok(Found::Stream(answer))) = client.found() else { panic!("no answer") };
            Ok(answer)
        };
        world.heal_between(0, 1);
        run(&mut world, 5_000, &mut []);
        assert_eq!(answer, Ok(StreamAnswer::Sequence(Some(if has_left { 1 } else { 4 }))));
        assert_eq!(ask_stream(&mut world, 0, queue, query()), answer);
    }
}

#[test]
fn cancelled_member_keeps_its_turn_through_a_reset_until_it_has_settled() {
    let (mut world, queue) = with_messages(3);
    let mut first = Member::new(&world, 1, queue, "g", Progress::Acks);
    run(&mut world, 200, &mut [&mut first]);
    first.cancel();
    let mut next = Member::new(&world, 2, queue, "g", Progress::Acks);
    run(&mut world, 200, &mut [&mut next]);
    first.finish_cancel();
    world.flap(0, 1);
    run(&mut world, 2_000, &mut [&mut next]);
    assert!(next.held.is_empty());
    assert_eq!([first.process(), first.process(), first.process()], [0, 1, 2]);
    first.requeue();
    run(&mut world, 200, &mut [&mut next]);
    assert_eq!(next.held, [3]);
}

#[test]
fn cancelled_member_keeps_its_turn_through_leader_moves_until_it_has_settled() {
    for (machine, last_leader) in [(0, 0), (0, 2), (1, 1), (1, 2), (2, 0)] {
        let (mut world, queue) = with_messages(3);
        let mut first = Member::new(&world, machine, queue, "g", Progress::Acks);
        run(&mut world, 200, &mut [&mut first]);
        first.cancel();
        let mut next = Member::new(&world, 2, queue, "g", Progress::Acks);
        run(&mut world, 200, &mut [&mut next]);
        first.finish_cancel();
        for (offset, leader) in [(0, 1), (1, last_leader)] {
            world.move_leader(queue, leader);
            run(&mut world, 4_000, &mut [&mut next]);
            assert!(next.held.is_empty(), "{machine} {leader}");
            assert_eq!(first.process(), offset);
            run(&mut world, 200, &mut [&mut next]);
        }
        assert_eq!(first.process(), 2);
        first.requeue();
        run(&mut world, 200, &mut [&mut next]);
        assert_eq!(next.held, [3], "{machine} {last_leader}");
    }
}

#[test]
fn cancelled_member_that_has_lost_its_turn_does_not_regain_it_at_a_leader_move() {
    for machine in [0, 1] {
        let (mut world, queue) = with_messages(3);
        let mut first = Member::new(&world, machine, queue, "g", Progress::Acks);
        run(&mut world, 200, &mut [&mut first]);
        first.cancel();
        let mut next = Member::new(&world, 2, queue, "g", Progress::Acks);
        run(&mut world, 200, &mut [&mut next]);
        first.finish_cancel();
        world.run_for(CONSUMER_TIMEOUT_MS);
        run(&mut world, 1_000, &mut [&mut next]);
        assert_eq!(std::array::from_fn(|_| next.process()), [0, 1, 2, 3]);
        world.move_leader(queue, 2);
        Writer::declared(&mut world, 2, "w").write(&mut world, 2..3);
        run(&mut world, 4_000, &mut [&mut next]);
        assert_eq!(next.held, [4, 5]);
    }
}

#[test]
fn latest_store_outlasts_its_connection_and_precedes_a_query_after_a_failover() {
    let (mut world, queue) = with_messages(3);
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    world.crash(0, 0);
    (0..10_000).rev().for_each(|offset| client.look_up(queue, Lookup::Stream(store(offset))));
    client.leave();
    assert_eq!(stored(&mut world, 1, queue), Some(0));
    assert_eq!(world.node(1).unwrap().views().counter(Counter::StreamOffsetsRefused), 0);
}

#[test]
fn store_beyond_the_limit_is_counted() {
    let (mut world, queue) = with_messages(1);
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    for n in 0..STREAM_OFFSETS_MAX {
        let call = StreamCall::StoreOffset { reference: n.to_string().into(), offset: 0 };
        client.now = world.time();
        client.look_up(queue, Lookup::Stream(call));
        if n % 1_000 == 0 {
            run(&mut world, 200, &mut []);
        }
    }
    assert_eq!(ask_stream(&mut world, 0, queue, store(1)), Err(StreamError::TooManyOffsets.into()));
    assert_eq!(world.node(0).unwrap().views().counter(Counter::StreamOffsetsRefused), 1);
}

#[test]
fn full_leader_refuses_new_references_and_serves_the_known_ones() {
    let (mut world, queue) = with_messages(3);
    ask_stream(&mut world, 2, queue, store(1)).unwrap();
    let leader = world.node(0).unwrap();
    leader.resources().set_client_object_memory(14);
    leader.limit_memory(usize::MAX);
    let new = StreamCall::DeclarePublisher { reference: "new".into() };
    assert_eq!(ask_stream(&mut world, 2, queue, new), Err(StreamError::NoRoom.into()));
    assert_eq!(ask_stream(&mut world, 2, queue, store(2)), Ok(StreamAnswer::Done));
    let mut member = Member::new(&world, 2, queue, "new", Progress::Acks);
    run(&mut world, 200, &mut [&mut member]);
    assert!(member.is_out);
}

#[test]
fn stream_keeps_room_for_its_own_offsets_until_the_memory_is_full() {
    let (mut world, queue) = with_messages(1);
    let node = std::sync::Arc::clone(world.node(0).unwrap());
    node.resources().set_client_object_memory(7 << 20);
    node.state().objects().set_stored(QueueId(u64::MAX), &"/".into(), 1 << 20);
    let mut is_stored = |n: &u32| {
        let call = StreamCall::StoreOffset { reference: n.to_string().into(), offset: 0 };
        ask_stream(&mut world, 0, queue, call).is_ok()
    };
    node.resources().limit_objects(1, || u64::MAX);
    assert!(!is_stored(&0));
    node.resources().limit_objects(1, || 0);
    assert_eq!((0..100).filter(is_stored).count(), 10);
}

#[test]
fn refusals_for_full_memory_end_only_well_below_the_limit() {
    const LIMIT: u64 = 32 << 20;
    let (world, _) = with_messages(1);
    let node = world.node(0).unwrap();
    node.state().objects().set_stored(QueueId(u64::MAX), &"/".into(), 2 << 20);
    let is_full_at = |kib: u64| {
        node.resources().limit_objects(LIMIT, || kib << 10);
        node.state().topology().read().is_memory_full()
    };
    let readings = [32_700, 33_000, 32_700, 31_700, 32_700];
    assert_eq!(readings.map(is_full_at), [false, true, true, false, false]);
}

#[test]
fn calls_are_refused_below_level_3() {
    let mut world = World::at_level(&[NodeRole::Data; 3], 1, FeatureLevel::V2);
    let queue = declare_partition(&mut world);
    assert_eq!(ask_stream(&mut world, 1, queue, store(1)), Err(StreamError::NeedsLevel3.into()));
    world.raise_feature_level();
    world.run_for(1_000);
    assert_eq!(ask_stream(&mut world, 1, queue, store(1)), Ok(StreamAnswer::Done));
}

#[test]
fn handover_waits_for_the_old_member_on_any_node() {
    for (kind, machines) in KINDS.into_iter().flat_map(|it| [(it, [0, 1]), (it, [1, 0])]) {
        let (mut world, queue) = with_messages(3);
        let mut first = Member::new(&world, machines[0], queue, "g", kind);
        run(&mut world, 200, &mut [&mut first]);
        let mut second = Member::new(&world, machines[1], queue, "g", kind);
        assert_eq!([first.process(), first.process(), first.process()], [0, 1, 2]);
        run(&mut world, 200, &mut [&mut first, &mut second]);
        Writer::declared(&mut world, 2, "w").write(&mut world, 2..3);
        run(&mut world, 200, &mut [&mut first, &mut second]);
        assert!(first.held == [3] && second.held.is_empty(), "{kind:?}");
        first.process();
        run(&mut world, 200, &mut [&mut first, &mut second]);
        assert!(first.held.is_empty() && second.held == [4, 5], "{kind:?}");
        second.process();
        second.leave();
        run(&mut world, 200, &mut [&mut first]);
        assert_eq!(first.held, [5], "{kind:?}");
    }
}

#[test]
fn member_keeps_its_turn_and_progress_through_a_reset_moves_and_a_leader_kill() {
    for kind in KINDS {
        let (mut world, queue) = with_messages(3);
        let mut idle = Member::new(&world, 2, queue, "g", kind);
        world.run_for(1);
        let mut active = Member::new(&world, 1, queue, "g", kind);
        run(&mut world, 200, &mut [&mut active]);
        run(&mut world, 200, &mut [&mut idle, &mut active]);
        while !idle.held.is_empty() {
            idle.process();
        }
        Writer::declared(&mut world, 2, "w").write(&mut world, 2..4);
        run(&mut world, 200, &mut [&mut idle, &mut active]);
        let oldest = active.held[0];
        let mut expected = Vec::from(active.held.clone());
        world.flap(0, 1);
        for leader in [0, 1, 0] {
            world.move_leader(queue, leader);
            run(&mut world, 2_000, &mut [&mut idle, &mut active]);
            assert_eq!(world.leader(queue), Some(leader));
        }
        world.crash(0, 0);
        assert_eq!(active.process(), expected.remove(0));
        run(&mut world, 20_000, &mut [&mut idle, &mut active]);
        assert!(active.held.iter().take(3).eq(&expected[..3]) && idle.held.is_empty(), "{kind:?}");
        assert_eq!(stored(&mut world, 2, queue), Some(oldest), "{kind:?}");
        active.leave();
        run(&mut world, 200, &mut [&mut idle]);
        assert_eq!(idle.held[0], oldest + 1, "{kind:?}");
    }
}

#[test]
fn acks_of_another_group_on_the_same_node_do_not_count_after_a_reset_or_a_move() {
    let (mut world, queue) = with_messages(3);
    let [mut slow, mut fast] =
        ["g", "h"].map(|it| Member::new(&world, 1, queue, it, Progress::Acks));
    run(&mut world, 200, &mut [&mut slow, &mut fast]);
    assert_eq!([fast.process(), fast.process()], [0, 1]);
    world.flap(0, 1);
    run(&mut world, 1_000, &mut [&mut slow, &mut fast]);
    world.move_leader(queue, 1);
    run(&mut world, 2_000, &mut [&mut slow, &mut fast]);
    assert_eq!((stored(&mut world, 2, queue), slow.process()), (None, 0));
    assert_eq!(stored(&mut world, 1, queue), Some(0));
}

#[test]
fn requeue_that_a_killed_leader_never_saw_is_read_again() {
    let (mut world, queue) = with_messages(3);
    let mut member = Member::new(&world, 1, queue, "g", Progress::Acks);
    run(&mut world, 200, &mut [&mut member]);
    world.crash(0, 0);
    member.requeue();
    assert_eq!([member.process(), member.process(), member.process()], [1, 2, 3]);
    run(&mut world, 20_000, &mut [&mut member]);
    assert_eq!(member.held, [0, 1, 2, 3]);
}

#[test]
fn new_group_reads_only_once_a_takeover_would_know_it() {
    for n in [1, 3] {
        let (mut world, queue) = with_messages(n);
        (0..n).for_each(|machine| world.slow_disk(machine, 400));
        let mut member = Member::new(&world, 0, queue, "g", Progress::Acks);
        run(&mut world, 200, &mut [&mut member]);
        assert!(member.held.is_empty());
        run(&mut world, 2_000, &mut [&mut member]);
        assert_eq!(member.held, [0, 1, 2, 3]);
    }
}

#[test]
fn member_of_a_paused_node_is_replaced_soon_after_its_fencing() {
    for (kind, paused) in KINDS.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let (mut world, queue) = with_messages(3);
        let mut first = Member::new(&world, paused, queue, "g", kind);
        run(&mut world, 200, &mut [&mut first]);
        first.process();
        run(&mut world, 200, &mut [&mut first]);
        world.hang(paused, 60_000);
        let mut second = Member::new(&world, 2, queue, "g", kind);
        run(&mut world, 5_000, &mut [&mut second]);
        // The transport closes the connections to a silent peer.
        [1 - paused, 2].into_iter().for_each(|other| world.cut(paused, other));
        run(&mut world, 400, &mut [&mut second]);
        assert!(second.held.is_empty(), "two active members, {kind:?}");
        run(&mut world, 2_600, &mut [&mut second]);
        assert_eq!(second.held, [1, 2, 3], "{kind:?}");
    }
}

#[test]
fn member_that_does_not_give_up_its_turn_loses_it() {
    for (kind, timeout_ms) in
        [(Progress::Acks, CONSUMER_TIMEOUT_MS), (Progress::Stores, GROUP_HANDOVER_MS)]
    {
        let (mut world, queue) = with_messages(3);
        let mut stuck = Member::new(&world, 1, queue, "g", kind);
        run(&mut world, 200, &mut [&mut stuck]);
        let mut next = Member::new(&world, 2, queue, "g", kind);
        run(&mut world, timeout_ms - 1_000, &mut [&mut stuck, &mut next]);
        assert!(!stuck.is_out && next.held.is_empty(), "{kind:?}");
        run(&mut world, 2_000, &mut [&mut stuck, &mut next]);
        assert_eq!(next.held, [0, 1, 2, 3], "{kind:?}");
        assert!(!stuck.is_out, "{kind:?}");
    }
}

#[test]
fn member_keeps_its_turn_while_its_connection_settles_for_another_group() {
    let (mut world, queue) = with_messages(3);
    let mut busy = Amqp::connect(world.node(1).unwrap(), world.time());
    join_over_amqp(&mut world, &mut busy, "other");
    join_over_amqp(&mut world, &mut busy, "g");
    let mut next = Member::new(&world, 2, queue, "g", Progress::Acks);
    for tag in [1, 2] {
        world.run_for(CONSUMER_TIMEOUT_MS * 2 / 3);
        ack(&world, &mut busy, tag);
        run(&mut world, 200, &mut [&mut next]);
    }
    assert!(next.held.is_empty());
    world.run_for(CONSUMER_TIMEOUT_MS);
    run(&mut world, 200, &mut [&mut next]);
    assert_eq!(next.held, [0, 1, 2, 3]);
}

#[test]
fn named_amqp_consumer_gets_what_it_has_not_acknowledged_on_another_node() {
    let (mut world, _) = with_messages(3);
    let [mut first, mut second] =
        [1, 2].map(|at| Amqp::connect(world.node(at).unwrap(), world.time()));
    join_over_amqp(&mut world, &mut first, "g");
    assert_eq!(first.received.len(), 4);
    [1, 2, 4].into_iter().for_each(|tag| ack(&world, &mut first, tag));
    first.disconnect(world.time());
    join_over_amqp(&mut world, &mut second, "g");
    assert!(second.received.into_iter().map(|message| message.body).eq([1u64.to_be_bytes()]));
}

#[test]
fn rejected_message_whose_letter_is_unconfirmed_returns_after_a_failover() {
    let (mut world, queue) = with_messages(3);
    let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
    join_with(&mut world, &mut client, "g", table(&[("x-dead-letter-exchange", "none".into())]));
    client.method(1, (60, 90), &[&4u64.to_be_bytes()[..], &[0]].concat());
    [1, 2, 3].into_iter().for_each(|tag| ack(&world, &mut client, tag));
    // The member's node has seen no notice since the rejection.
    world.crash(0, 0);
    for _ in 0..300 {
        run(&mut world, 100, &mut []);
        client.flush(world.time());
    }
    assert!(client.received.len() > 4);
    assert!(stored(&mut world, 1, queue) < Some(3));
}

#[test]
fn message_over_the_delivery_limit_is_not_dead_lettered_into_its_own_stream() {
    let (mut world, queue) = with_messages(3);
    let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
    let route =
        [("x-dead-letter-exchange", "".into()), ("x-dead-letter-routing-key", "main".into())];
    let mut rules = table(&route);
    rules.insert("x-delivery-limit", 0);
    join_with(&mut world, &mut client, "g", rules);
    client.method(1, (60, 90), &[&4u64.to_be_bytes()[..], &[1]].concat());
    [1, 2, 3].into_iter().for_each(|tag| ack(&world, &mut client, tag));
    run(&mut world, 3_000, &mut []);
    assert_eq!(n_messages(&mut world, 1, queue), 4);
    assert_eq!(stored(&mut world, 1, queue), Some(2));
}

fn join_over_amqp(world: &mut World, client: &mut Amqp, group: &str) {
    join_with(world, client, group, Table::new());
}

fn join_with(world: &mut World, client: &mut Amqp, group: &str, mut arguments: Table) {
    arguments.insert("x-stream-group", group);
    arguments.insert("x-stream-offset", "first");
    let arguments = arguments.to_bytes();
    let length = (arguments.len() as u32).to_be_bytes();
    client.method(1, (60, 10), &[0, 0, 0, 0, 0, 10, 0]);
    client.method(
        1,
        (60, 20),
        &[&[0, 0][..], &short("main"), &[0, 0], &length, &arguments].concat(),
    );
    for _ in 0..5 {
        client.flush(world.time());
        run(world, 40, &mut []);
    }
}

fn ack(world: &World, client: &mut Amqp, tag: u64) {
    client.method(1, (60, 80), &[&tag.to_be_bytes()[..], &[0]].concat());
    client.flush(world.time());
}
