//! The deduplication window of a queue survives failover to any follower that is in sync.

use std::ops::Range;

use leveret_engine::{QueueId, Table, Value};

use super::{text, wait_for_leader, wait_in_sync};
use crate::testing::{Publisher, World, drain};

fn declare(world: &mut World) -> QueueId {
    let arguments =
        [("x-message-deduplication", Value::from(true)), ("x-cache-size", 1_000.into())];
    let arguments = arguments.into_iter().map(|(key, value)| (key.into(), value));
    world.declare_as(0, "main", Table(arguments.collect()))
}

/// Publishes numbers that are their own deduplication headers, and waits for the confirms.
fn publish(world: &mut World, on: usize, queue: QueueId, numbers: Range<u32>) {
    let mut publisher = Publisher::connect(world, on, queue).deduplicated();
    publisher.publish(world, numbers);
    world.run_until("all confirmed", |_| {
        assert!(publisher.answers().iter().all(|(_, is_acked)| *is_acked));
        publisher.n_waiting() == 0
    });
}

#[test]
fn a_new_follower_that_is_in_sync_has_the_window() {
    for (mode, consumed_first) in [("manual", true), ("manual", false), ("automatic", true)] {
        for mut world in [World::new(3, 90), World::at_v0(3, 91)] {
            let queue = declare(&mut world);
            publish(&mut world, 1, queue, 0..20);
            let mut consumed = if consumed_first { drain(&mut world, queue) } else { Vec::new() };
            world.set_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text(mode))]);
            world.run_for(1_000);
            consumed.extend(drain(&mut world, queue));
            assert_eq!(consumed.len(), 20);
            wait_in_sync(&mut world, queue);
            world.crash(0, 0);
            wait_for_leader(&mut world, queue);
            publish(&mut world, 1, queue, 0..21);
            assert_eq!(drain(&mut world, queue), [20], "{mode}");
        }
    }
}

#[test]
fn retry_of_an_uncommitted_publish_is_not_a_duplicate() {
    let mut world = World::new(3, 92);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queue = declare(&mut world);
    world.run_for(1_000);
    world.set_raft_partitioned(0, true);
    (1..3).for_each(|other| world.cut(0, other));
    Publisher::connect(&world, 0, queue).deduplicated().publish(&mut world, [1]);
    world.run_for(100);
    world.crash(0, 0);
    wait_for_leader(&mut world, queue);
    world.set_raft_partitioned(0, false);
    (1..3).for_each(|other| world.heal_between(0, other));
    world.start(0);
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 0);
    assert_eq!(wait_for_leader(&mut world, queue), 0);
    publish(&mut world, 0, queue, 1..2);
    assert_eq!(drain(&mut world, queue), [1]);
}

#[test]
fn checkpoints_of_many_keys_write_linear_bytes_on_every_replica() {
    let mut world = World::new(3, 93);
    world.set_window(64 << 10);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let arguments = vec![("x-message-deduplication".into(), Value::from(true))];
    let queue = world.declare_as(0, "main", Table(arguments));
    wait_in_sync(&mut world, queue);
    let written = [0..40, 40..120, 120..160].map(|batches| {
        let before = [0, 1, 2].map(|of| world.written_bytes(of));
        batches.for_each(|n| publish(&mut world, 0, queue, n * 100..n * 100 + 100));
        [0, 1, 2].map(|of| world.written_bytes(of) - before[of])
    });
    for (first, last) in written[0].into_iter().zip(written[2]) {
        assert!(last < 2 * first, "{first} bytes for the first quarter, {last} for the last");
    }
    (0..3).for_each(|of| world.crash(of, 0));
    (0..3).for_each(|of| world.start(of));
    let leader = wait_for_leader(&mut world, queue);
    publish(&mut world, leader, queue, 15_000..16_001);
    let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
    assert_eq!(cell.queue.lock().counts().ready, 16_001);
}
