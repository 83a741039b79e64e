//! Tests of replicas whose queue is about to be deleted, or has just been.

use leveret_cluster::liveness::LEASE_OVER_MS;
use leveret_engine::Command;
use leveret_engine::drops::DropSite;
use leveret_engine::view::DeleteConditions;

use super::*;

#[test]
fn leader_that_has_decided_a_deletion_stops_delivering_with_its_lease() {
    let (mut world, queue) = mirrored(1);
    world.run_for(1_000);
    let node = world.node(0).unwrap().clone();
    let if_unused = DeleteConditions { if_unused: true, if_empty: false };
    node.decide_delete_if(&node.find_queue("/", "main").unwrap(), if_unused);
    let cell = node.state().queues().get(queue).unwrap();
    assert!(cell.is_deleting() && cell.queue.lock().is_delivery_enabled());
    // The deadline from before the decision passes while the lease is still renewed.
    world.run_for(2 * LEASE_OVER_MS);
    world.set_raft_partitioned(0, true);
    world.run_for(LEASE_OVER_MS);
    assert!(!cell.queue.lock().is_delivery_enabled());
}

#[test]
fn write_may_complete_after_its_queue_is_deleted() {
    let (mut world, queue) = mirrored(2);
    world.run_for(1_000);
    world.slow_disk(0, 1_000);
    let mut publisher = Publisher::connect(&world, 0, queue);
    publisher.publish(&mut world, [1]);
    delete_main(&mut world);
    world.run_for(2_000);
    assert_eq!(publisher.answers(), [(1, true)]);
    assert_eq!(world.n_slots(0), 0);
}

#[test]
fn deleted_queue_releases_its_share_of_the_snapshot_limit() {
    let (mut world, queue) = mirrored(3);
    world.crash(2, 0);
    world.run_until("the follower is out of sync", |world| world.in_sync(queue).len() == 2);
    // Until the leader knows that, it commits nothing, and so cannot compact its log.
    world.run_for(3_000);
    world.set_window(2_048);
    publish(&mut world, queue, 0..400);
    // The commit log window holds on to the cell in the same way.
    let leader = world.node(0).unwrap().clone();
    let _cell = leader.state().queues().get(queue);
    world.start(2);
    world.slow_disk(2, 10_000);
    let in_flight = || leader.replicas().snapshots().bytes_in_flight();
    while in_flight() == 0 {
        assert!(world.in_sync(queue).len() == 2, "no part was seen in flight");
        world.run_for(1);
    }
    world.stall(2, 0, 5_000);
    delete_main(&mut world);
    assert_eq!(in_flight(), 0);
}

fn delete_main(world: &mut World) {
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    world.commit_topology(0, delete);
}

#[test]
fn deleted_queue_frees_its_memory_although_its_publisher_stays_connected() {
    let (mut world, queue) = mirrored(3);
    world.body_bytes = 100_000;
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, 0..5);
    world.run_for(1_000);
    let used = |world: &World| [0, 1, 2].map(|at| world.node(at).unwrap().memory().used());
    assert!(used(&world).iter().all(|bytes| *bytes >= 500_000));
    delete_main(&mut world);
    assert_eq!(used(&world), [0; 3]);
}

#[test]
fn publishes_that_reach_a_deleted_queue_count_as_its_drops() {
    let (mut world, queue) = mirrored(4);
    world.stall(1, 0, 500);
    Publisher::connect(&world, 1, queue).publish(&mut world, 0..5);
    delete_main(&mut world);
    world.run_for(1_000);
    assert_eq!(n_dropped(&world, 0), 5);
}

#[test]
fn publishes_count_once_if_their_queue_is_deleted_while_its_leader_is_fenced() {
    let mut world = World::new(3, 5);
    let queue = world.declare(0, "main");
    world.run_for(1_000);
    world.slow_disk(0, 60_000);
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, 0..5);
    world.run_for(100);
    world.set_raft_partitioned(0, true);
    world.run_until("the leader is fenced", |world| world.leader(queue).is_none());
    world.run_for(100);
    publisher.publish(&mut world, 5..7);
    let delete = Command::DeleteQueue { vhost: "/".into(), name: "main".into(), id: None };
    world.commit_topology(1, delete);
    world.set_raft_partitioned(0, false);
    world.run_for(1_000);
    assert_eq!([0, 1].map(|at| n_dropped(&world, at)), [5, 2]);
}

#[test]
fn publishes_count_once_if_their_resend_reaches_a_new_leader_after_the_deletion() {
    let (mut world, queue) = mirrored(6);
    world.run_for(1_000);
    let mut publisher = Publisher::connect(&world, 1, queue);
    world.stall(0, 1, 500);
    world.stall(1, 2, 500);
    publisher.publish(&mut world, 0..5);
    world.run_for(50);
    world.move_leader(queue, 2);
    world.run_for(100);
    assert_eq!(world.leader(queue), Some(2));
    assert_eq!(publisher.answers(), []);
    delete_main(&mut world);
    world.run_for(1_000);
    assert_eq!([0, 1, 2].map(|at| n_dropped(&world, at)), [0, 0, 5]);
}

#[test]
fn publishes_count_once_if_their_queue_is_deleted_before_their_resend() {
    let (mut world, queue) = mirrored(7);
    world.run_for(1_000);
    let mut publisher = Publisher::connect(&world, 1, queue);
    world.stall(0, 1, 500);
    publisher.publish(&mut world, 0..5);
    world.run_for(50);
    world.cut(1, 2);
    world.move_leader(queue, 2);
    world.run_for(100);
    assert_eq!(world.leader(queue), Some(2));
    publisher.publish(&mut world, 5..7);
    assert_eq!(publisher.answers(), []);
    delete_main(&mut world);
    world.run_for(1_000);
    assert_eq!([0, 1, 2].map(|at| n_dropped(&world, at)), [0, 2, 5]);
}

#[test]
fn publishes_count_once_if_their_resend_reaches_an_unreplicated_queue_after_the_deletion() {
    let mut world = World::new(3, 8);
    let queue = world.declare(0, "main");
    world.run_for(1_000);
    let mut publisher = Publisher::connect(&world, 1, queue);
    world.stall(0, 1, 100);
    publisher.publish(&mut world, 0..5);
    world.run_for(50);
    world.stall(1, 0, 1_000);
    world.cut(0, 1);
    world.heal_between(0, 1);
    world.run_for(500);
    assert_eq!(publisher.answers(), []);
    delete_main(&mut world);
    world.run_for(1_000);
    assert_eq!([0, 1].map(|at| n_dropped(&world, at)), [5, 0]);
}

fn n_dropped(world: &World, at: usize) -> u64 {
    let history = world.node(at).unwrap().stats().drops().history.lock();
    let own = history.iter().filter(|(it, _)| it.site == DropSite::Queue("main".into()));
    own.map(|(it, _)| it.n).sum()
}
