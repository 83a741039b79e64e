//! A slow node must not set the pace of a load that is spread over many quiet queues.

use leveret_engine::{QueueId, Table, Value};

use super::{publish, wait_in_sync};
use crate::testing::World;

/// Publishes to each queue in turn, and returns the mean time per confirm in milliseconds.
fn publish_round(world: &mut World, queues: &[QueueId]) -> u64 {
    let start = world.time();
    for queue in queues {
        assert_eq!(publish(world, *queue, 0..1), [0]);
    }
    world.time().since(start) / queues.len() as u64
}

#[test]
fn slow_peer_leaves_the_isr_of_quiet_queues_until_it_is_fast_again() {
    let mut world = World::new(3, 1);
    let quorum = || Table(vec![("x-queue-type".into(), Value::LongString("quorum".into()))]);
    let queues = Vec::from_iter((0..10).map(|n| world.declare_as(0, &format!("q{n}"), quorum())));
    queues.iter().for_each(|queue| wait_in_sync(&mut world, *queue));
    world.impair_disk(2, 200);
    assert!(publish_round(&mut world, &queues) >= 200);
    for _ in 0..3 {
        publish_round(&mut world, &queues);
    }
    // The first queue is idle meanwhile.
    let end = world.time().plus(20_000);
    while world.time() < end {
        assert!(queues.iter().all(|queue| world.in_sync(*queue) == [0, 1]));
        assert!(publish_round(&mut world, &queues[1..]) < 100);
    }
    world.remove_impairments(2);
    queues.iter().for_each(|queue| wait_in_sync(&mut world, *queue));
}
