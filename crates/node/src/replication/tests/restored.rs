//! Disks that are rolled back by less than Raft has recorded (rule R16).

use leveret_engine::QueueId;

use super::{mirrored, publish, wait_for_leader, wait_in_sync};
use crate::testing::{Publisher, World, drain};

/// Confirms 20 messages and cuts the power of all machines. The `stale` ones get back the disk that
/// they had after 10 messages.
fn outage_with_stale_disks(seed: u64, stale: &[usize]) -> (World, QueueId) {
    let (mut world, queue) = mirrored(seed);
    publish(&mut world, queue, 0..10);
    let copies: Vec<_> = stale.iter().map(|of| (*of, world.copy_disk(*of))).collect();
    assert_eq!(publish(&mut world, queue, 10..20).len(), 10);
    (0..3).for_each(|of| world.crash(of, 0));
    for (of, copy) in copies {
        world.restore_disk(of, copy);
    }
    (world, queue)
}

#[test]
fn stale_replica_loses_nothing_in_whatever_order_the_nodes_return() {
    for stale in [&[0][..], &[1], &[2], &[0, 1]] {
        for order in [[0, 1, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let (mut world, queue) = outage_with_stale_disks(70, stale);
            order.into_iter().for_each(|of| world.start(of));
            wait_for_leader(&mut world, queue);
            wait_in_sync(&mut world, queue);
            world.move_leader(queue, stale[0]);
            assert_eq!(wait_for_leader(&mut world, queue), stale[0]);
            assert_eq!(drain(&mut world, queue), Vec::from_iter(0..20), "{stale:?} {order:?}");
        }
    }
}

#[test]
fn publishes_that_arrive_during_the_comparison_are_confirmed() {
    let (mut world, queue) = outage_with_stale_disks(71, &[]);
    (0..3).for_each(|of| world.start(of));
    let mut publishers: Vec<_> = (0..3).map(|of| Publisher::connect(&world, of, queue)).collect();
    for (number, publisher) in (20..).zip(&mut publishers) {
        publisher.publish(&mut world, [number]);
    }
    world.run_for(10_000);
    let answers: Vec<_> = publishers.iter_mut().flat_map(Publisher::answers).collect();
    assert_eq!(answers, [(20, true), (21, true), (22, true)]);
}
