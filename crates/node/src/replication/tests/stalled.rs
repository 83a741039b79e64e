//! Tests that a replica which cannot commit does not pin the commit log window, and loses nothing
//! when its entries are relocated.

use leveret_cluster::limits::Limits;
use leveret_engine::{QueueId, Settlement, Table, Value};
use leveret_store::MessageStore;

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::{Publisher, World, drain, get};

const WINDOW: u64 = 64 << 10;

/// Large enough to be stored as a chunk inside its record.
const BODY_BYTES: usize = 20_000;

/// Passes 4 MB through a machine's unreplicated queue, and returns the peak size of its window.
fn largest_window(world: &mut World, on: usize, other: QueueId) -> u64 {
    let mut publisher = Publisher::connect(world, on, other);
    let mut largest = 0;
    for number in 0..200 {
        publisher.publish(world, [number]);
        world.run_for(20);
        assert!(get(world, on, other, Some(Settlement::Ack)).is_some());
        largest = largest.max(world.store(on).figures().window_bytes);
    }
    largest
}

fn assert_bounded(world: &mut World, on: usize, other: QueueId) {
    let largest = largest_window(world, on, other);
    assert!(largest < 8 * WINDOW, "a window of {largest} bytes");
}

/// Returns a quorum queue with messages 0 and 1 whose followers are down and whose further
/// messages before `end` are uncommitted, and an unreplicated queue on its leader's node.
fn without_majority(mut world: World, end: u32) -> (World, QueueId, QueueId) {
    world.set_window(WINDOW);
    world.body_bytes = BODY_BYTES;
    let arguments = vec![("x-queue-type".into(), Value::LongString("quorum".into()))];
    let (queue, other) = (world.declare_as(0, "main", Table(arguments)), world.declare(0, "other"));
    wait_in_sync(&mut world, queue);
    publish(&mut world, queue, 0..2);
    (1..3).for_each(|at| world.crash(at, 0));
    Publisher::connect(&world, 0, queue).publish(&mut world, 2..end);
    world.run_until("no majority", |world| world.in_sync(queue) == [0]);
    (world, queue, other)
}

#[test]
fn a_leader_without_a_majority_does_not_pin_the_window() {
    for (world, restarts) in [(World::new(3, 100), false), (World::at_v0(3, 101), true)] {
        let (mut world, queue, other) = without_majority(world, 3);
        assert_bounded(&mut world, 0, other);
        if restarts {
            world.crash(0, 0);
            world.start(0);
            wait_for_leader(&mut world, other);
            assert_bounded(&mut world, 0, other);
        }
        (1..3).for_each(|at| world.start(at));
        wait_in_sync(&mut world, queue);
        wait_for_leader(&mut world, queue);
        assert_eq!(drain(&mut world, queue), [0, 1, 2]);
    }
}

#[test]
fn a_log_that_exceeds_a_record_does_not_pin_the_window() {
    Limits::set(|limits| limits.group_bytes = 200_000);
    let (mut world, queue, other) = without_majority(World::new(3, 105), 60);
    for _ in 0..3 {
        let largest = largest_window(&mut world, 0, other);
        assert!(largest < 4_000_000, "a window of {largest} bytes");
        world.crash(0, 0);
        world.start(0);
        wait_for_leader(&mut world, other);
    }
    (1..3).for_each(|at| world.start(at));
    wait_in_sync(&mut world, queue);
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..60));
}

#[test]
fn below_level_2_a_log_that_exceeds_a_record_pins_the_window_until_it_commits() {
    let (mut world, queue, other) = without_majority(World::at_v0(3, 102), 60);
    assert!(largest_window(&mut world, 0, other) > 4_000_000);
    (1..3).for_each(|at| world.start(at));
    wait_in_sync(&mut world, queue);
    largest_window(&mut world, 0, other);
    assert_bounded(&mut world, 0, other);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..60));
}

#[test]
fn a_restarted_follower_without_a_leader_does_not_pin_the_window() {
    let (mut world, queue) = mirrored(103);
    world.set_window(WINDOW);
    world.body_bytes = BODY_BYTES;
    let other = world.declare(1, "other");
    publish(&mut world, queue, 0..2);
    world.cut(0, 1);
    for _ in 0..2 {
        world.crash(1, 0);
        world.start(1);
        wait_for_leader(&mut world, other);
        assert_bounded(&mut world, 1, other);
    }
    world.heal_between(0, 1);
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 1);
    assert_eq!(wait_for_leader(&mut world, queue), 1);
    assert_eq!(drain(&mut world, queue), [0, 1]);
    assert_eq!(world.copied, 0, "its own log was enough");
}

#[test]
fn a_deposed_leader_with_a_pending_checkpoint_does_not_pin_the_window() {
    let (mut world, queue) = mirrored(104);
    world.set_window(WINDOW);
    world.body_bytes = BODY_BYTES;
    let other = world.declare(0, "other");
    publish(&mut world, queue, 0..2);
    // The followers receive message 2, and the leader never learns that they did.
    (1..3).for_each(|at| world.cut_one_way(at, 0));
    Publisher::connect(&world, 0, queue).publish(&mut world, [2]);
    world.run_for(50);
    (1..3).for_each(|at| world.cut(0, at));
    world.move_leader(queue, 1);
    assert_bounded(&mut world, 0, other);
    (1..3).for_each(|at| world.heal_between(0, at));
    wait_in_sync(&mut world, queue);
    assert_bounded(&mut world, 0, other);
    world.crash(0, 0);
    world.start(0);
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 0);
    assert_eq!(wait_for_leader(&mut world, queue), 0);
    assert_eq!(drain(&mut world, queue), [0, 1, 2]);
}
