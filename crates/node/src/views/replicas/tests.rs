//! Tests of the log positions and follower lag that simulated nodes report.

use leveret_cluster::ids::Position;
use leveret_cluster::replication::Entry;
use leveret_engine::QueueId;
use leveret_engine::parameter::ParameterValue;
use leveret_engine::view::Registry;

use super::*;
use crate::testing::{Publisher, World};

fn mirror(world: &mut World, sync_mode: &str) {
    let text = |value: &str| ParameterValue::String(value.into());
    world.change_policy("main", &[("ha-mode", text("all")), ("ha-sync-mode", text(sync_mode))]);
}

fn publish(world: &mut World, queue: QueueId, n: u32) {
    let mut publisher = Publisher::connect(world, 0, queue);
    publisher.publish(world, 0..n);
    let mut n_answers = 0;
    world.run_until("the confirms", |_| {
        n_answers += publisher.answers().len();
        n_answers == n as usize
    });
}

fn log_on(world: &World, of: usize, queue: QueueId) -> Option<ReplicaLogView> {
    world.node(of).unwrap().replica_log(queue, world.time())
}

/// Returns the follower on node `of`, as the leader on node 0 sees it.
fn follower(world: &World, of: usize, queue: QueueId) -> Option<FollowerView> {
    log_on(world, 0, queue)?.followers.into_iter().find(|it| it.node == world.id(of).0)
}

#[test]
fn lag_of_a_stopped_follower_grows_and_ends_when_it_returns() {
    let mut world = World::new(3, 1);
    mirror(&mut world, "automatic");
    world.run_for(100);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 3);
    world.crash(2, 0);
    publish(&mut world, queue, 7);
    world.run_for(5_000);
    let (live, stopped) =
        (follower(&world, 1, queue).unwrap(), follower(&world, 2, queue).unwrap());
    assert_eq!((live.state, live.lag), (FollowerState::InSync, Lag::default()));
    assert_eq!(stopped.state, FollowerState::CatchingUp);
    assert_eq!(stopped.lag.messages, 7, "{stopped:?}");
    assert!(stopped.lag.bytes > 0 && stopped.lag.age_ms >= 5_000, "{stopped:?}");

    world.start(2);
    world.run_until("in sync", |world| world.in_sync(queue).len() == 3);
    world.run_for(2_000);
    assert_eq!(follower(&world, 2, queue).unwrap().lag, Lag::default());
    let positions = |of| {
        let log = log_on(&world, of, queue).unwrap();
        (log.epoch, [log.last_index, log.written_index, log.applied_index, log.commit_index])
    };
    let (epoch, [last, ..]) = positions(0);
    assert!(epoch >= 1 && last >= 3);
    assert_eq!([0, 1, 2].map(positions), [(epoch, [last; 4]); 3]);
}

#[test]
fn failed_leader_lags_only_by_the_messages_since_its_failure() {
    for sync_mode in ["automatic", "manual"] {
        let mut world = World::new(3, 4);
        mirror(&mut world, sync_mode);
        world.run_for(100);
        let queue = world.declare(1, "main");
        publish(&mut world, queue, 200);
        world.run_for(30_000);
        world.crash(1, 0);
        world.run_for(6_000);
        // The position must survive further changes of the leader.
        for leader in [2, 0] {
            world.move_leader(queue, leader);
            world.run_for(1_000);
        }
        assert_eq!(follower(&world, 1, queue).unwrap().lag, Lag::default(), "{sync_mode}");
        publish(&mut world, queue, 7);
        assert_eq!(follower(&world, 1, queue).unwrap().lag.messages, 7, "{sync_mode}");
    }
}

#[test]
fn snapshot_reports_its_progress() {
    let mut world = World::new(2, 2);
    let queue = world.declare(0, "main");
    for _ in 0..4 {
        publish(&mut world, queue, 500);
    }
    let alone = log_on(&world, 0, queue).unwrap();
    assert!(alone.last_index > 0 && alone.commit_index == alone.last_index, "{alone:?}");
    assert_eq!(log_on(&world, 1, queue), None);
    mirror(&mut world, "automatic");
    let mut seen = Vec::new();
    while world.in_sync(queue).len() < 2 {
        assert!(seen.len() < 60_000, "the follower does not get in sync");
        seen.push(follower(&world, 1, queue));
        world.run_for(1);
    }
    let progress = seen.into_iter().flatten().filter_map(|it| match it.state {
        FollowerState::Syncing { remaining_bytes, .. } => Some((remaining_bytes, it.lag.messages)),
        _ => None,
    });
    let progress: Vec<_> = progress.collect();
    assert!(progress.first().is_some_and(|(bytes, n)| *bytes > 0 && *n == 2_000), "{progress:?}");
    assert!(progress.is_sorted_by(|earlier, later| earlier.1 >= later.1), "{progress:?}");
}

#[test]
fn follower_with_manual_sync_lacks_the_older_messages() {
    let mut world = World::new(2, 3);
    let queue = world.declare(0, "main");
    publish(&mut world, queue, 5);
    mirror(&mut world, "manual");
    world.run_for(3_000);
    let manual = follower(&world, 1, queue).unwrap();
    assert_eq!((manual.state, manual.lag.messages), (FollowerState::Manual, 5));
}

#[test]
fn lag_beyond_the_scan_limit_is_extrapolated() {
    let entry = Entry { epoch: Epoch(1), payload: Payload::EpochStart };
    let (n, entry_bytes) = (3 * SCANNED_ENTRIES_MAX, entry.byte_len() as u64);
    let log = OpLog::recovered(Position::default(), vec![entry; n as usize]);
    let bytes = |after| lag_after(&log, OpIndex(after), Timestamp(0)).bytes;
    assert_eq!([bytes(1), bytes(n - 2), bytes(n)], [(n - 1) * entry_bytes, 2 * entry_bytes, 0]);
}
