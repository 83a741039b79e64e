//! Tests that an operator's procedures on nodes and disks lose no confirmed message.

use leveret_cluster::bugs::Regression;
use leveret_cluster::metadata::{ClusterCommand, NodeRole};

use super::*;

fn quorum_queue(world: &mut World) -> QueueId {
    let mut arguments = Table::default();
    arguments.insert("x-queue-type", "quorum");
    let queue = world.declare_as(0, "main", arguments);
    wait_in_sync(world, queue);
    queue
}

#[test]
fn quorum_queue_survives_the_replacement_of_all_its_nodes() {
    let mut world = World::new(3, 1);
    let queue = quorum_queue(&mut world);
    for old in 0..3 {
        let first = 20 * old as u32;
        assert_eq!(publish(&mut world, queue, first..first + 20).len(), 20);
        world.crash(old, 0);
        wait_for_leader(&mut world, queue);
        world.forget(old);
        let new = world.add_machine(NodeRole::Data);
        world.start(new);
        wait_in_sync(&mut world, queue);
    }
    assert_eq!(world.in_sync(queue), [3, 4, 5]);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..60));
}

#[test]
fn repaired_replica_is_copied_again_before_it_counts_as_in_sync() {
    let (mut world, queue) = mirrored(2);
    world.set_window(512);
    publish(&mut world, queue, 0..50);
    world.run_for(1_000);
    assert!(world.corrupt_chunks(2, queue) > 0);
    world.restart_repaired(2);
    wait_in_sync(&mut world, queue);
    (0..2).for_each(|of| world.crash(of, 0));
    assert_eq!(wait_for_leader(&mut world, queue), 2);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
}

#[test]
fn any_replica_can_be_promoted_with_its_data_after_all_stores_were_repaired() {
    for promoted in 0..3 {
        let mut world = World::new(3, 1);
        let queue = quorum_queue(&mut world);
        assert_eq!(publish(&mut world, queue, 0..50).len(), 50);
        world.run_for(1_000);
        (0..3).for_each(|of| world.crash(of, 0));
        for of in 0..3 {
            world.restart_repaired(of);
            world.run_for(300);
        }
        world.run_for(1_000);
        world.command(ClusterCommand::PromoteStale { queue, node: world.id(promoted) });
        assert_eq!(wait_for_leader(&mut world, queue), promoted);
        wait_in_sync(&mut world, queue);
        assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
    }
}

#[test]
fn scrub_repairs_a_corrupt_follower_before_it_leads() {
    let (mut world, queue) = mirrored(4);
    world.set_window(512);
    publish(&mut world, queue, 0..50);
    world.run_for(1_000);
    assert!(world.corrupt_chunks(2, queue) > 0);
    world.scrub(1);
    world.run_for(1_000);
    world.scrub(2);
    world.run_for(100);
    assert_eq!(world.copied, 0, "every replica stays");
    world.crash(2, 0);
    world.start(2);
    world.run_for(1_000);
    wait_in_sync(&mut world, queue);
    (0..2).for_each(|of| world.crash(of, 0));
    assert_eq!(wait_for_leader(&mut world, queue), 2);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
}

#[test]
fn forced_recovery_of_a_follower_marks_messages_as_redelivered() {
    let mut world = World::new(3, 3);
    let queue = quorum_queue(&mut world);
    publish(&mut world, queue, 0..1);
    assert_eq!(get(&mut world, 0, queue, None), Some((0, false)));
    world.run_for(1_000);
    let cell = world.recover_standalone(2).state().queues().get(queue).unwrap();
    let (delivery, _) = cell.queue.lock().get(world.time(), &mut Effects::default()).unwrap();
    assert!(delivery.redelivered);
}

/// Returns how many of 20 messages with a TTL of 30 s outlive a move to a node that is 45 s ahead.
fn n_left_on_a_node_with_a_fast_clock() -> usize {
    let (mut world, mut arguments) = (World::new(3, 5), Table::default());
    arguments.insert("x-queue-type", "quorum");
    arguments.insert("x-message-ttl", 30_000);
    let queue = world.declare_as(0, "main", arguments);
    world.crash(2, 0);
    world.skew_clock(2, 45_000);
    world.start(2);
    world.run_for(5_000);
    wait_in_sync(&mut world, queue);
    assert_eq!(publish(&mut world, queue, 0..20).len(), 20);
    world.move_leader(queue, 2);
    world.run_for(3_000);
    assert_eq!(world.leader(queue), Some(2));
    drain(&mut world, queue).len()
}

#[test]
fn new_leader_with_a_fast_wall_clock_expires_nothing_early() {
    assert_eq!(n_left_on_a_node_with_a_fast_clock(), 20);
    Regression::plant(Some(Regression::KeepsWallClock));
    assert_eq!(n_left_on_a_node_with_a_fast_clock(), 0);
}
