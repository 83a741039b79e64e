//! A quorum queue works again once a majority of its members is back, whichever those are.

use leveret_engine::{QueueId, Table, Value};

use super::{publish, wait_for_leader, wait_in_sync};
use crate::testing::{Publisher, World, drain};

/// Returns a quorum queue with the messages 0 to 99 and no member up. Machine 2 has stopped first
/// and lacks most of them. Machine 1 has stopped next, and the leader last, with an uncommitted op.
fn all_down(seed: u64, needs_snapshot: bool) -> (World, QueueId) {
    let mut world = World::new(3, seed);
    if needs_snapshot {
        world.set_window(256);
    }
    let arguments = vec![("x-queue-type".into(), Value::LongString("quorum".into()))];
    let queue = world.declare_as(0, "main", Table(arguments));
    wait_in_sync(&mut world, queue);
    publish(&mut world, queue, 0..10);
    world.crash(2, 0);
    world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
    // A follower compacts its log only while it writes, and only the ops that it knows to be
    // committed. A single round can reach it before any of its ops are.
    for first in (10..100).step_by(10) {
        publish(&mut world, queue, first..first + 10);
    }
    world.crash(1, 0);
    Publisher::connect(&world, 0, queue).publish(&mut world, [999]);
    world.run_until("no majority", |world| world.in_sync(queue) == [0]);
    // Other traffic makes the leader try to checkpoint the queue.
    let other = world.declare(0, "other");
    publish(&mut world, other, 0..50);
    world.crash(0, 0);
    world.run_for(6_000);
    (world, queue)
}

#[test]
fn majority_without_the_last_leader_has_every_confirmed_message() {
    for (seed, needs_snapshot, order) in [(1, false, [1, 2]), (2, true, [1, 2]), (3, true, [2, 1])]
    {
        let (mut world, queue) = all_down(seed, needs_snapshot);
        for at in order {
            world.start(at);
            world.run_for(3_000);
        }
        assert_eq!(wait_for_leader(&mut world, queue), 1);
        assert_eq!(publish(&mut world, queue, 100..110).len(), 10);
        assert_eq!(world.copied > 0, needs_snapshot);
        // The old leader drops its tail.
        world.start(0);
        wait_in_sync(&mut world, queue);
        world.move_leader(queue, 0);
        assert_eq!(wait_for_leader(&mut world, queue), 0);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..110), "seed {seed}");
    }
}

#[test]
fn old_leader_stays_electable_while_its_successor_has_no_majority() {
    let (mut world, queue) = all_down(4, true);
    world.start(1);
    assert_eq!(wait_for_leader(&mut world, queue), 1);
    world.crash(1, 0);
    [0, 2].into_iter().for_each(|at| world.start(at));
    world.run_until("a majority", |world| world.in_sync(queue).contains(&2));
    assert_eq!(wait_for_leader(&mut world, queue), 0);
    assert!(drain(&mut world, queue).starts_with(&Vec::from_iter(0..100)));
}
