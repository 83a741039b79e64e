//! Tests of corrupt and unreadable chunks: intact messages are fetched from any replica, and the
//! others are counted once.

use std::ops::ControlFlow;
use std::sync::Arc;

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::view::Scan;
use leveret_frontend::memory::{MemoryLimits, MemoryUse};
use leveret_store::ChunkKey;

use super::super::repair::{ATTEMPTS_MAX, UNNEEDED_READ_PATIENCE_MS};
use super::*;
use crate::testing::{Detail, Harm};

const N: u32 = 60;

/// Publishes [`N`] messages that end up in many chunks.
fn fill(world: &mut World, queue: QueueId) {
    world.set_window(512);
    publish(world, queue, 0..N);
    world.run_for(1_000);
}

/// Restarts all machines, so that the chunks are on disk only, and makes machine 0 the leader.
fn restart_all(world: &mut World, queue: QueueId) {
    (0..world.len()).for_each(|of| world.crash(of, 0));
    (0..world.len()).for_each(|of| world.start(of));
    wait_for_leader(world, queue);
    world.move_leader(queue, 0);
    assert_eq!(wait_for_leader(world, queue), 0);
}

/// Returns a full queue on three machines, or on one of them.
fn stored(mut world: World, is_mirrored: bool) -> (World, QueueId) {
    if is_mirrored {
        world.set_policy("main", &[("ha-mode", text("all"))]);
    }
    let queue = world.declare(0, "main");
    // Without a log, small chunks are merged.
    world.body_bytes = if is_mirrored { 0 } else { 20_000 };
    fill(&mut world, queue);
    restart_all(&mut world, queue);
    (world, queue)
}

/// Harms the chunk with message `number` on a machine. Returns its key and its messages.
fn harm(
    world: &mut World,
    of: usize,
    queue: QueueId,
    number: u32,
    how: Harm,
) -> (ChunkKey, Vec<u32>) {
    let chunks = world.chunks(of, queue).into_iter();
    let mut contents = chunks.map(|(key, _)| (key, world.numbers_in(of, key)));
    let (key, numbers) = contents.find(|(_, numbers)| numbers.contains(&number)).unwrap();
    world.harm(of, key, how);
    (key, numbers)
}

/// Gets messages from the current leader for `ms` milliseconds.
fn drain_for(world: &mut World, queue: QueueId, ms: u64) -> Vec<u32> {
    let (until, mut numbers) = (world.now + ms, Vec::new());
    while world.now < until {
        match world.leader(queue).and_then(|at| get(world, at, queue, Some(Settlement::Ack))) {
            Some((number, _)) => numbers.push(number),
            None => world.run_for(100),
        }
    }
    numbers
}

fn n_counted(world: &World) -> usize {
    (0..world.len()).map(|of| usize::try_from(world.n_counted_as_corrupt(of)).unwrap()).sum()
}

fn all_but(lost: &[u32]) -> Vec<u32> {
    (0..N).filter(|number| !lost.contains(number)).collect()
}

fn wait_until_repaired(world: &mut World, queue: QueueId) {
    world.run_until("no chunk is damaged", |world| {
        (0..world.len()).all(|of| world.damaged_chunks(of, queue).is_empty())
    });
}

#[test]
fn scrub_repairs_different_damage_on_every_replica_in_place() {
    for how in [Harm::FlippedBit, Harm::BadSector] {
        let (mut world, queue) = stored(World::new(3, 1), true);
        for (of, number) in [(0, 5), (1, 20), (2, 35)] {
            harm(&mut world, of, queue, number, how);
        }
        let before = world.metadata().queue(queue).cloned();
        (0..3).for_each(|of| world.scrub(of));
        wait_until_repaired(&mut world, queue);
        assert_eq!(world.metadata().queue(queue).cloned(), before, "no replica is replaced");
        restart_all(&mut world, queue);
        assert_eq!(drain(&mut world, queue), all_but(&[]));
    }
}

#[test]
fn leader_waits_for_the_only_intact_replica_while_it_is_down() {
    let (mut world, queue) = stored(World::new(3, 2), true);
    for of in [0, 1] {
        harm(&mut world, of, queue, 20, Harm::FlippedBit);
    }
    world.crash(2, 0);
    let mut numbers = drain_for(&mut world, queue, 120_000);
    assert!(numbers.len() <= 20 && n_counted(&world) == 0, "{numbers:?}");
    // The replica has left the in-sync set.
    publish(&mut world, queue, N..2 * N);
    world.start(2);
    numbers.extend(drain_for(&mut world, queue, 10_000));
    assert_eq!(numbers, Vec::from_iter(0..2 * N));
}

#[test]
fn intact_copy_that_moves_during_an_attempt_is_found() {
    let (mut world, queue) = stored(World::new(3, 2), true);
    for of in [0, 1] {
        harm(&mut world, of, queue, 20, Harm::FlippedBit);
    }
    // Machine 1 answers the leader and is then repaired, all before machine 2 is asked.
    world.stall(0, 2, 1_500);
    world.scrub(0);
    world.run_until("machine 1 is repaired", |world| world.damaged_chunks(1, queue).is_empty());
    assert_eq!(world.damaged_chunks(0, queue).len(), 1);
    harm(&mut world, 2, queue, 20, Harm::FlippedBit);
    assert_eq!((drain_for(&mut world, queue, 20_000), n_counted(&world)), (all_but(&[]), 0));
}

#[test]
fn forgetting_the_awaited_node_ends_the_wait() {
    let (mut world, queue) = stored(World::new(3, 3), true);
    let (_, mut lost) = harm(&mut world, 0, queue, 20, Harm::FlippedBit);
    let (_, on_follower) = harm(&mut world, 1, queue, 20, Harm::FlippedBit);
    lost.retain(|number| on_follower.contains(number));
    world.crash(2, 0);
    let mut numbers = drain_for(&mut world, queue, 20_000);
    world.forget(2);
    numbers.extend(drain_for(&mut world, queue, 5_000));
    assert_eq!((numbers, n_counted(&world)), (all_but(&lost), lost.len()));
    wait_until_repaired(&mut world, queue);
}

#[test]
fn messages_in_the_log_of_a_lagging_replica_are_fetched() {
    let mut world = World::new(3, 4);
    world.set_policy("main", &[("ha-mode", text("all"))]);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 0..N);
    assert!(world.chunks(2, queue).is_empty());
    world.crash(2, 0);
    world.set_window(512);
    publish(&mut world, queue, N..2 * N);
    for of in [0, 1] {
        world.node(of).unwrap().limit_memory(0);
    }
    world.run_for(1_000);
    (0..2).for_each(|of| world.crash(of, 0));
    (0..2).for_each(|of| world.start(of));
    wait_for_leader(&mut world, queue);
    let (_, lost) = harm(&mut world, 0, queue, 5, Harm::FlippedBit);
    harm(&mut world, 1, queue, 5, Harm::FlippedBit);
    assert!(lost.contains(&5));
    world.start(2);
    let numbers = drain_for(&mut world, queue, 20_000);
    assert_eq!(numbers[..N as usize], all_but(&[]));
}

#[test]
fn snapshot_for_a_first_mirror_counts_the_messages_of_a_damaged_chunk_once() {
    let at_level_2 = || {
        let mut world = World::at_v1(3, 5);
        world.raise_feature_level_to(FeatureLevel::V2);
        world
    };
    for how in [Harm::FlippedBit, Harm::BadSector] {
        for world in [World::new(3, 5), at_level_2()] {
            let (mut world, queue) = stored(world, false);
            let (_, lost) = harm(&mut world, 0, queue, 20, how);
            world.set_policy("main", &[("ha-mode", text("all"))]);
            wait_in_sync(&mut world, queue);
            assert_eq!(n_counted(&world), lost.len());
            world.move_leader(queue, 1);
            assert_eq!(wait_for_leader(&mut world, queue), 1);
            assert_eq!((drain(&mut world, queue), n_counted(&world)), (all_but(&lost), lost.len()));
        }
    }
}

#[test]
fn browsing_a_corrupt_chunk_has_it_repaired_or_counted() {
    for is_mirrored in [true, false] {
        let (mut world, queue) = stored(World::new(3, 6), is_mirrored);
        let (_, damaged) = harm(&mut world, 0, queue, 20, Harm::FlippedBit);
        let n_visited = |world: &World| {
            let (scan, browser) =
                (Scan { queue, ..Scan::default() }, world.node(0).unwrap().browser());
            let scanned = browser.scan(&scan, world.store(0), &mut |_| ControlFlow::Continue(()));
            scanned.ok().map(|scanned| usize::try_from(scanned.n_visited).unwrap())
        };
        assert_eq!(n_visited(&world), None);
        world.run_for(1_000);
        let n_lost = if is_mirrored { 0 } else { damaged.len() };
        assert_eq!((n_visited(&world), n_counted(&world)), (Some(N as usize - n_lost), n_lost));
    }
}

#[test]
fn passing_read_errors_of_the_last_copy_lose_nothing() {
    for (how, ms) in [(Harm::BadSector, 4_000), (Harm::NoDescriptors, 600_000)] {
        let (mut world, queue) = stored(World::new(3, 7), false);
        let (key, _) = harm(&mut world, 0, queue, 0, how);
        assert!(drain_for(&mut world, queue, ms).is_empty());
        world.store(0).set_read_error(key, None);
        assert_eq!((drain_for(&mut world, queue, 3_000), n_counted(&world)), (all_but(&[]), 0));
    }
}

#[test]
fn unreadable_last_copy_is_given_up_sooner_if_a_consumer_waits() {
    for is_consumed in [true, false] {
        let (mut world, queue) = stored(World::new(3, 8), false);
        let (key, lost) = harm(&mut world, 0, queue, 20, Harm::BadSector);
        if !is_consumed {
            world.node(0).unwrap().chunk_loader().check_chunks(&[key]);
            world.run_for(UNNEEDED_READ_PATIENCE_MS - 1_000);
            assert_eq!(n_counted(&world), 0);
            world.run_for(20_000);
            assert_eq!(n_counted(&world), lost.len());
        }
        let numbers = drain_for(&mut world, queue, 8_000);
        assert_eq!((numbers, n_counted(&world)), (all_but(&lost), lost.len()));
    }
}

#[test]
fn damaged_chunk_whose_messages_are_in_memory_is_written_again() {
    let mut world = World::new(3, 9);
    let queue = world.declare(0, "main");
    world.body_bytes = 20_000;
    fill(&mut world, queue);
    let (key, _) = harm(&mut world, 0, queue, 20, Harm::FlippedBit);
    world.node(0).unwrap().chunk_loader().check_chunks(&[key]);
    world.pump();
    world.node(0).unwrap().limit_memory(0);
    wait_until_repaired(&mut world, queue);
    restart_all(&mut world, queue);
    assert_eq!(drain(&mut world, queue), all_but(&[]));
}

#[test]
fn many_damaged_chunks_take_turns() {
    let (mut world, queue) = stored(World::new(3, 10), true);
    publish(&mut world, queue, N..5 * N);
    restart_all(&mut world, queue);
    let n_damaged = world.corrupt_chunks(2, queue);
    assert!(n_damaged > ATTEMPTS_MAX);
    (0..2).for_each(|of| world.stall(of, 2, 1_000));
    world.scrub(2);
    world.run_for(500);
    let counts = world.node(2).unwrap().replicas().repair().n_damaged_and_attempts();
    assert_eq!(counts, (n_damaged, ATTEMPTS_MAX));
    wait_until_repaired(&mut world, queue);
}

#[test]
fn responses_for_large_chunks_wait_for_their_connection() {
    const BODY_BYTES: usize = 1 << 20;
    let (mut world, queue) = stored(World::new(3, 10), true);
    world.body_bytes = BODY_BYTES;
    publish(&mut world, queue, N..N + 2 * ATTEMPTS_MAX as u32);
    restart_all(&mut world, queue);
    assert!(world.corrupt_chunks(2, queue) > ATTEMPTS_MAX);
    let donor = Arc::clone(world.node(0).unwrap());
    donor.set_memory_limits(MemoryLimits::new(8 * BODY_BYTES, BODY_BYTES));
    world.detail = Some(Detail { snapshot_lag: 1_000, path_rate: 10_000 });
    world.scrub(2);
    let copies_max = (0..3_000).map(|_| {
        world.run_for(1);
        donor.memory().used_for(MemoryUse::Messages) / BODY_BYTES
    });
    assert_eq!(copies_max.max(), Some(1));
    wait_until_repaired(&mut world, queue);
}

#[test]
fn below_level_3_the_replicas_lead_in_turn_and_none_is_discarded() {
    let (mut world, queue) = stored(World::at_v1(3, 11), true);
    for (of, number) in [(0, 5), (1, 20), (2, 35)] {
        harm(&mut world, of, queue, number, Harm::FlippedBit);
        world.scrub(of);
    }
    let replicas = |world: &World| world.metadata().queue(queue).unwrap().replicas.clone();
    let before = replicas(&world);
    assert_eq!(drain_for(&mut world, queue, 60_000), all_but(&[]));
    assert_eq!((replicas(&world), n_counted(&world)), (before, 0));
}

#[test]
fn damage_below_level_3_is_repaired_when_the_level_rises() {
    let (mut world, queue) = stored(World::at_v1(3, 12), true);
    harm(&mut world, 2, queue, 20, Harm::FlippedBit);
    world.scrub(2);
    world.run_for(30_000);
    assert_eq!(world.damaged_chunks(2, queue).len(), 1);
    world.raise_feature_level();
    wait_until_repaired(&mut world, queue);
    assert_eq!(n_counted(&world), 0);
}

#[test]
fn below_level_3_the_leader_waits_for_a_mirror_that_is_out_of_sync() {
    let mut world = World::at_v1(2, 13);
    world.raise_feature_level_to(FeatureLevel::V2);
    let queue = world.declare(0, "main");
    // The mirror lacks only this message, which keeps it out of sync.
    publish(&mut world, queue, 0..1);
    world.set_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text("manual"))]);
    world.run_for(5_000);
    world.set_window(512);
    publish(&mut world, queue, 1..N);
    world.run_for(1_000);
    restart_all(&mut world, queue);
    assert_eq!(world.in_sync(queue), [0]);
    harm(&mut world, 0, queue, 40, Harm::FlippedBit);
    world.scrub(0);
    world.run_for(120_000);
    assert_eq!(n_counted(&world), 0);
    world.raise_feature_level();
    assert_eq!(drain_for(&mut world, queue, 60_000), all_but(&[]));
}
