//! Tests that a copy which does not fit leaves the disk below its alarm, is freed and reported,
//! and ends once there is room.

use leveret_cluster::metadata::{FeatureLevel, NodeRole};

use super::*;

const BODY_BYTES: usize = 20_000;
const N_MESSAGES: u32 = 100;

/// A disk that takes half of the messages, and one that takes them all.
const SMALL_BYTES: u64 = 1_000_000;
const LARGE_BYTES: u64 = 100_000_000;

/// The space of a replica without messages.
const EMPTY_BYTES: u64 = 10_000;

/// The windows with which a backlog is copied as a snapshot, and as entries.
const WINDOWS: [u64; 2] = [4_096, 4 << 20];

fn new_world(n_nodes: usize, level: FeatureLevel, window: u64) -> World {
    // A copy then takes many messages.
    Limits::set(|limits| {
        limits.append_bytes = 32 << 10;
        limits.follower_window_bytes = 64 << 10;
    });
    let mut world = World::of_level(n_nodes, 11, level);
    world.set_window(window);
    world.body_bytes = BODY_BYTES;
    world.reclaims = true;
    world
}

/// Runs with a disk of `size` bytes on one machine, and checks that it never fills.
fn run_with_disk(world: &mut World, of: usize, size: u64, ms: u64) {
    for _ in 0..ms / 10 {
        world.measure_disk(of, size);
        world.run_for(10);
        assert!(world.used_bytes(of) < size, "{} of {size} bytes", world.used_bytes(of));
    }
}

fn is_reported(world: &World, of: usize, queue: QueueId) -> bool {
    world.metadata().queues_without_room(world.id(of)).any(|other| other == queue)
}

/// Gives a machine room, and checks that it then has every message.
fn assert_restored_in_more_room(world: &mut World, of: usize, queue: QueueId, n_messages: u32) {
    assert!(!world.in_sync(queue).contains(&of));
    assert!(world.metadata().redundancy(queue).unwrap().is_restoring);
    run_with_disk(world, of, LARGE_BYTES, 15_000);
    assert!(world.in_sync(queue).contains(&of) && !is_reported(world, of, queue));
    world.move_leader(queue, of);
    assert_eq!(wait_for_leader(world, queue), of);
    assert_eq!(drain(world, queue), Vec::from_iter(0..n_messages));
}

fn quorum_backlog(world: &mut World) -> QueueId {
    let mut arguments = Table::default();
    arguments.insert("x-queue-type", "quorum");
    let queue = world.declare_as(0, "main", arguments);
    wait_in_sync(world, queue);
    publish(world, queue, 0..N_MESSAGES);
    queue
}

#[test]
fn restored_replica_that_does_not_fit_waits_for_room() {
    for level in [FeatureLevel::V2, FeatureLevel::V3] {
        for window in WINDOWS {
            let mut world = new_world(3, level, window);
            let queue = quorum_backlog(&mut world);
            world.crash(2, 0);
            world.run_for(3_000);
            world.forget(2);
            let new = world.add_machine(NodeRole::Data);
            world.start(new);
            run_with_disk(&mut world, new, SMALL_BYTES, 25_000);
            // The commit log tolerates a sixteenth of its window as garbage.
            let used = world.used_bytes(new);
            assert!(used < EMPTY_BYTES + window / 16, "{used}");
            let is_measured = level == FeatureLevel::V3;
            let written_max = if is_measured { SMALL_BYTES / 10 } else { 3 * SMALL_BYTES };
            assert!(world.written_bytes(new) < written_max, "{}", world.written_bytes(new));
            assert_eq!(is_reported(&world, new, queue), is_measured);
            assert_restored_in_more_room(&mut world, new, queue, N_MESSAGES);
        }
    }
}

#[test]
fn restored_replica_goes_to_the_node_that_has_room() {
    let mut world = new_world(5, FeatureLevel::V3, WINDOWS[0]);
    let queue = quorum_backlog(&mut world);
    world.crash(2, 0);
    world.run_for(3_000);
    world.forget(2);
    run_with_disk(&mut world, 3, SMALL_BYTES, 10_000);
    assert_eq!(world.in_sync(queue), [0, 1, 4]);
    assert_eq!(world.metadata().queue(queue).unwrap().replicas.len(), 3);
}

#[test]
fn mirror_of_a_policy_or_of_sync_queue_waits_for_room_across_a_restart() {
    for sync_mode in ["automatic", "manual"] {
        let mut world = new_world(3, FeatureLevel::V3, WINDOWS[0]);
        let queue = world.declare(0, "main");
        publish(&mut world, queue, 0..N_MESSAGES);
        world.change_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text(sync_mode))]);
        run_with_disk(&mut world, 2, SMALL_BYTES, 3_000);
        world.command(ClusterCommand::SetSync { queue, mode: SyncMode::Copy });
        run_with_disk(&mut world, 2, SMALL_BYTES, 5_000);
        world.crash(2, 0);
        world.start(2);
        run_with_disk(&mut world, 2, SMALL_BYTES, 5_000);
        assert!(is_reported(&world, 2, queue) && world.used_bytes(2) < EMPTY_BYTES);
        assert_restored_in_more_room(&mut world, 2, queue, N_MESSAGES);
    }
}

#[test]
fn returning_follower_frees_an_abandoned_snapshot_and_keeps_its_own_messages() {
    let mut world = new_world(3, FeatureLevel::V3, WINDOWS[0]);
    let queue = quorum_backlog(&mut world);
    world.run_for(2_000);
    let own_bytes = world.used_bytes(2);
    world.crash(2, 0);
    world.run_for(3_000);
    publish(&mut world, queue, N_MESSAGES..2 * N_MESSAGES);
    world.start(2);
    while world.used_bytes(2) < own_bytes + SMALL_BYTES / 2 {
        run_with_disk(&mut world, 2, LARGE_BYTES, 10);
    }
    // Other files take the room for the rest.
    run_with_disk(&mut world, 2, own_bytes + SMALL_BYTES, 10_000);
    assert!(is_reported(&world, 2, queue));
    let used = world.used_bytes(2);
    assert!(used.abs_diff(own_bytes) < 5 * BODY_BYTES as u64, "{used} bytes after {own_bytes}");
    assert_restored_in_more_room(&mut world, 2, queue, 2 * N_MESSAGES);
}

#[test]
fn follower_with_a_full_disk_catches_up_with_a_drained_queue() {
    let mut world = new_world(3, FeatureLevel::V3, WINDOWS[0]);
    let queue = quorum_backlog(&mut world);
    world.crash(2, 0);
    world.run_for(3_000);
    publish(&mut world, queue, N_MESSAGES..2 * N_MESSAGES);
    world.start(2);
    world.measure_disk(2, 0);
    world.run_for(5_000);
    assert!(is_reported(&world, 2, queue));
    assert_eq!(drain(&mut world, queue).len(), 2 * N_MESSAGES as usize);
    wait_in_sync(&mut world, queue);
}
