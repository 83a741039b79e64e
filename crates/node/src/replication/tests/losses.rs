//! Tests of corrupt replicas, unclean promotions, and transient messages in snapshots.

use leveret_cluster::metadata::NodeRole;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Settlement};

use super::{mirrored, publish, text, wait_for_leader, wait_in_sync};
use crate::testing::{Publisher, World, drain, get};

/// Returns a mirrored queue with 50 messages, which its leader, machine 0, has only in corrupt
/// chunks.
fn corrupt_leader() -> (World, QueueId) {
    let (mut world, queue) = mirrored(60);
    world.set_window(512);
    publish(&mut world, queue, 0..50);
    world.crash(0, 0);
    world.start(0);
    wait_for_leader(&mut world, queue);
    world.move_leader(queue, 0);
    assert_eq!(wait_for_leader(&mut world, queue), 0);
    assert!(world.corrupt_chunks(0, queue) > 0);
    (world, queue)
}

#[test]
fn corrupt_leader_fetches_its_messages_and_goes_on_leading() {
    let (mut world, queue) = corrupt_leader();
    assert_eq!(get(&mut world, 0, queue, None), None);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
    assert_eq!((world.leader(queue), world.copied), (Some(0), 0));
}

#[test]
fn new_follower_of_a_corrupt_leader_gets_all_messages() {
    let (mut world, queue) = corrupt_leader();
    world.wipe(2);
    wait_in_sync(&mut world, queue);
    world.move_leader(queue, 2);
    assert_eq!(wait_for_leader(&mut world, queue), 2);
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..50));
}

#[test]
fn follower_promoted_at_the_start_of_a_snapshot_keeps_new_publishes() {
    let mut world = World::new(2, 64);
    world.set_window(256);
    let always = ("ha-promote-on-failure", text("always"));
    world.set_policy("main", &[("ha-mode", text("all")), always]);
    let (queue, other) = (world.declare(0, "main"), world.declare(1, "other"));
    world.crash(1, 0);
    world.run_until("the follower is out of sync", |world| world.in_sync(queue) == [0]);
    publish(&mut world, queue, 0..50);
    // The follower's disk is busy when the first part arrives, so it cannot checkpoint its data.
    world.slow_disk(1, 5_000);
    world.start(1);
    Publisher::connect(&world, 1, other).publish(&mut world, [0]);
    world.run_until("a part is sent", |world| world.copied > 0);
    world.run_for(100);
    world.crash(0, 0);
    world.run_until("the follower leads", |world| world.leader(queue) == Some(1));
    world.run_for(100);
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, 50..53);
    world.run_for(10_000);
    assert_eq!(publisher.answers(), [(50, true), (51, true), (52, true)]);
    assert_eq!(drain(&mut world, queue), [50, 51, 52]);
}

#[test]
fn old_leader_quarantines_its_messages_after_an_unclean_promotion() {
    // After a minute, another node replaces the old leader's replica.
    for away_ms in [0, 70_000] {
        let mut world = World::new(3, 61);
        world.set_window(512);
        let always = ("ha-promote-on-failure", text("always"));
        let two = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2)), always];
        world.set_policy("main", &two);
        let queue = world.declare(0, "main");
        world.cut(0, 1);
        assert_eq!(publish(&mut world, queue, 0..20).len(), 20);
        assert_eq!(publish(&mut world, queue, 20..50).len(), 30);
        world.crash(0, 0);
        assert_eq!(wait_for_leader(&mut world, queue), 1);
        world.run_for(away_ms);
        world.heal_between(0, 1);
        world.start(0);
        world.run_for(5_000);
        assert_eq!(world.set_aside, Vec::from_iter((0..50).map(u32::to_be_bytes)));
        assert!(drain(&mut world, queue).is_empty());
    }
}

#[test]
fn follower_promoted_with_a_snapshot_ahead_of_its_log_can_lead() {
    let mut world = World::new(2, 63);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 0..5);
    world.change_policy(
        "main",
        &[("ha-mode", text("all")), ("ha-promote-on-failure", text("always"))],
    );
    let mirror = world.node(1).unwrap().state().queues().get(queue).unwrap();
    let log_end = || mirror.replica.lock().as_ref().map_or(0, |driver| driver.written_upto().0.0);
    let mut publisher = Publisher::connect(&world, 0, queue);
    while log_end() == 0 {
        publisher.publish(&mut world, [5]);
        world.run_for(1);
    }
    world.crash(0, 0);
    wait_for_leader(&mut world, queue);
    assert!(mirror.queue.lock().last_op().unwrap().0 > log_end());
    assert_eq!(publish(&mut world, queue, 6..8), [6, 7]);
    world.start(0);
    world.run_until("both are in sync", |world| world.in_sync(queue).len() == 2);
    world.crash(1, 0);
    wait_for_leader(&mut world, queue);
    assert!(drain(&mut world, queue).ends_with(&[5, 6, 7]));
}

#[test]
fn paged_out_transient_messages_are_replicated_and_survive_a_restart() {
    // No message is persistent, or every third one is.
    for every in [u32::MAX, 3] {
        let mut world = World::new(3, 64);
        world.body_bytes = 6_000;
        let queue = world.declare(0, "main");
        let mut publisher = Publisher::connect(&world, 0, queue);
        (1..400).for_each(|n| publisher.publish_as(&mut world, [n], n % every == 0));
        world.node(0).unwrap().limit_memory(0);
        world.pump();
        world.run_for(100);
        assert_eq!(get(&mut world, 0, queue, Some(Settlement::Ack)), Some((1, false)));
        world.set_policy("main", &[("ha-mode", text("all"))]);
        wait_in_sync(&mut world, queue);
        // The second restart recovers from a checkpoint written after the first.
        for n in 400..402 {
            world.crash(0, 0);
            world.start(0);
            wait_for_leader(&mut world, queue);
            world.set_window(512);
            publish(&mut world, queue, n..n + 1);
        }
        // Machine 0 gets a partial snapshot, whose state does not refer to its existing chunks.
        world.crash(0, 0);
        wait_for_leader(&mut world, queue);
        publish(&mut world, queue, 402..450);
        world.start(0);
        wait_in_sync(&mut world, queue);
        for at in [1, 2, 0] {
            world.move_leader(queue, at);
            assert_eq!(wait_for_leader(&mut world, queue), at);
            let cell = world.node(at).unwrap().state().queues().get(queue).unwrap();
            assert_eq!(cell.queue.lock().counts().ready, 448, "machine {at}");
        }
        assert_eq!(drain(&mut world, queue), Vec::from_iter(2..450));
    }
}

#[test]
fn queue_that_is_declared_while_no_data_node_is_up_gets_a_leader_later() {
    let mut world = World::of(&[NodeRole::Data, NodeRole::Data, NodeRole::Witness], 4);
    (0..2).for_each(|of| world.set_raft_partitioned(of, true));
    world.run_for(6_000);
    let queue = world.declare(2, "main");
    assert_eq!(world.leader(queue), None);
    world.set_raft_partitioned(0, false);
    world.run_until("a leader", |world| world.leader(queue) == Some(0));
}
