//! Tests that whole nodes keep serving through a partial partition or a stalled disk.

use std::time::Duration;

use leveret_cluster::RaftStatus;
use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_engine::event::cluster::ClusterEvent;
use leveret_engine::{ParameterValue, QueueId, Table};

use crate::testing::{Impairment, Publisher, World, drain};

const NODE_TIMEOUT_MS: u64 = 4_000;

/// Returns `n` nodes with a mirrored queue and a quorum queue, which node 0 leads.
fn cluster(n: usize, seed: u64) -> (World, [QueueId; 2]) {
    let mut world = World::new(n, seed);
    world.reports_health = true;
    world.set_policy("mirrored", &[("ha-mode", ParameterValue::String("all".into()))]);
    let mut quorum = Table::default();
    quorum.insert("x-queue-type", "quorum");
    let queues = [world.declare(0, "mirrored"), world.declare_as(0, "quorum", quorum)];
    world.run_for(8_000);
    (world, queues)
}

fn troubles(world: &World) -> Vec<(usize, String)> {
    let trouble = |at| world.node(at)?.health().trouble(NODE_TIMEOUT_MS, world.time());
    (0..world.len()).filter_map(|at| Some((at, trouble(at)?))).collect()
}

fn count(world: &World, on: usize, event: ClusterEvent) -> u64 {
    let counts = world.node(on).unwrap().cluster_event_counts();
    counts.into_iter().find(|(of, _)| *of == event).unwrap().1
}

#[test]
fn every_node_in_service_confirms_during_a_partial_partition() {
    for (n, is_one_way) in [(3, false), (3, true), (5, false), (7, true)] {
        let (mut world, queues) = cluster(n, n as u64);
        world.cut_one_way(0, 1);
        if !is_one_way {
            world.cut_one_way(1, 0);
        }
        let mut publishers = Vec::new();
        for (at, queue) in (0..n).flat_map(|at| queues.map(|queue| (at, queue))) {
            let mut publisher = Publisher::connect(&world, at, queue);
            publisher.publish(&mut world, [at as u32]);
            publishers.push((at, publisher));
        }
        world.run_for(10_000);
        let paused = "this node is paused because it cannot reach rabbit@0".to_owned();
        assert_eq!(troubles(&world), [(1, paused)]);
        assert_eq!(world.node(0).unwrap().health().partitioned_peers(), ["rabbit@1".into()]);
        for (at, publisher) in publishers.iter_mut().filter(|(at, _)| *at != 1) {
            assert_eq!(publisher.answers(), [(*at as u32, true)]);
        }
        world.run_for(20_000);
        world.heal_between(0, 1);
        world.run_for(8_000);
        assert_eq!(troubles(&world), []);
        assert!(world.node(1).unwrap().state().is_current(world.time()));
        assert_eq!(count(&world, 2, ClusterEvent::NodeDown), 1);
        assert!(world.node(0).unwrap().health().partitioned_peers().is_empty());
        for queue in queues {
            let mut found = drain(&mut world, queue);
            found.sort_unstable();
            assert_eq!(found, Vec::from_iter(0..n as u32));
        }
    }
}

#[test]
fn node_whose_connections_keep_being_reset_is_paused_until_that_ends() {
    let (mut world, _) = cluster(3, 1);
    for _ in 0..16 {
        (0..2).for_each(|other| world.cut(2, other));
        world.run_for(2_000);
        (0..2).for_each(|other| world.heal_between(2, other));
        world.run_for(700);
    }
    let paused = "this node is paused because it cannot reach rabbit@0, rabbit@1".to_owned();
    assert_eq!(troubles(&world), [(2, paused)]);
    world.run_for(18_000);
    assert_eq!(troubles(&world), []);
}

#[test]
fn node_whose_leases_come_too_late_for_deliveries_fails_its_health_check() {
    let (world, _) = cluster(3, 1);
    let node = world.node(2).unwrap();
    for ms in (0..30_000).step_by(100) {
        let now = world.time().plus(ms);
        node.health().report(now);
        if ms % 500 == 0 {
            node.state().set_lease(now.plus(1_750), now.plus(150), now);
        }
    }
    assert_eq!(troubles(&world), [(2, super::LATE_LEASES.to_owned())]);
}

#[test]
fn node_behind_a_black_hole_is_the_one_that_is_paused() {
    let (mut world, _) = cluster(3, 1);
    // With a single cut, this queue would spare its node.
    world.declare(2, "unreplicated");
    (0..2).for_each(|other| world.impair_link(2, other, Impairment::BlackHole(1_400)));
    for _ in 0..60 {
        world.run_for(1_000);
        assert!(troubles(&world).iter().all(|(at, _)| *at == 2));
    }
    assert_eq!(troubles(&world).len(), 1);
}

#[test]
fn fenced_node_returns_in_the_place_of_one_that_is_cut_from_all() {
    let (mut world, _) = cluster(3, 1);
    world.set_raft_partitioned(2, true);
    world.run_for(6_000);
    [0, 2].into_iter().for_each(|other| world.cut(1, other));
    world.run_for(6_000);
    world.set_raft_partitioned(2, false);
    world.run_for(20_000);
    let live = Vec::from_iter((0..3).filter(|at| world.metadata().is_live(world.id(*at))));
    assert_eq!(live, [0, 2]);
}

#[test]
fn distant_nodes_keep_delivering_at_every_feature_level() {
    for level in (0..=FeatureLevel::SUPPORTED.0).map(FeatureLevel) {
        let mut world = World::at_level(&[NodeRole::Data; 3], 1, level);
        for (a, b) in [(0, 1), (0, 2), (1, 2)] {
            world.impair_link(a, b, Impairment::RoundTrip(600));
        }
        world.run_for(4_000);
        for _ in 0..100 {
            world.run_for(70);
            let may_deliver = |at| world.node(at).unwrap().state().may_deliver(world.time());
            assert!((0..3).all(may_deliver), "level {level}");
        }
    }
}

#[test]
fn a_leader_that_is_cut_from_all_followers_leaves_them_in_sync_and_fails_over() {
    let (mut world, queues) = cluster(3, 3);
    let mut publishers = queues.map(|queue| Publisher::connect(&world, 1, queue));
    (1..3).for_each(|at| world.cut(0, at));
    for (publisher, queue) in publishers.iter_mut().zip(queues) {
        Publisher::connect(&world, 0, queue).publish(&mut world, [0]);
        publisher.publish(&mut world, [1]);
    }
    world.run_for(10_000);
    assert!(publishers.iter_mut().all(|publisher| publisher.answers() == [(1, true)]));
}

#[test]
fn a_partition_that_no_pause_can_resolve_fails_the_health_of_both_nodes() {
    let (mut world, _) = cluster(3, 1);
    world.crash(2, 0);
    world.cut(0, 1);
    world.run_for(15_000);
    let text = |peer| format!("this node cannot reach rabbit@{peer}");
    assert_eq!(troubles(&world), [(0, text(1)), (1, text(0))]);
    assert!(world.metadata().is_live(world.id(0)) && world.metadata().is_live(world.id(1)));
}

#[test]
fn a_quorum_queue_keeps_its_majority_through_a_partition_that_no_pause_can_resolve() {
    let (mut world, [mirrored, _]) = cluster(5, 4);
    let mut arguments = Table::default();
    arguments.insert("x-queue-type", "quorum");
    arguments.insert("x-quorum-initial-group-size", 5);
    let queues = [mirrored, world.declare_as(0, "five", arguments)];
    world.run_for(1_000);
    (3..5).for_each(|at| world.crash(at, 0));
    world.run_for(6_000);
    world.cut(0, 1);
    let mut publishers = Vec::new();
    for (at, queue) in (0..3).flat_map(|at| queues.map(|queue| (at, queue))) {
        let mut publisher = Publisher::connect(&world, at, queue);
        publisher.publish(&mut world, [at as u32]);
        publishers.push((at, publisher));
    }
    world.run_for(15_000);
    for (at, publisher) in &mut publishers {
        assert_eq!(publisher.answers(), [(*at as u32, true)]);
        assert_eq!(world.node(*at).unwrap().health().pause_reason(world.time()), None);
    }
    for queue in queues {
        assert!(world.metadata().queue(queue).unwrap().is_led_by(world.id(2)));
        assert_eq!(world.in_sync(queue).len(), 3);
        let mut found = drain(&mut world, queue);
        found.sort_unstable();
        assert_eq!(found, [0, 1, 2]);
    }
}

#[test]
fn a_leader_whose_disk_hangs_loses_its_queues() {
    let (mut world, queues) = cluster(3, 2);
    world.slow_disk(0, 30_000);
    let mut publishers = queues.map(|queue| Publisher::connect(&world, 1, queue));
    publishers.iter_mut().for_each(|publisher| publisher.publish(&mut world, [1]));
    world.run_for(16_000);
    let paused = "this node is paused because its disk is stalled".to_owned();
    assert_eq!(troubles(&world), [(0, paused)]);
    assert!(publishers.iter_mut().all(|publisher| publisher.answers() == [(1, true)]));
    world.run_for(20_000);
    assert_eq!(troubles(&world), []);
    assert!(world.metadata().is_live(world.id(0)));
}

#[test]
fn node_too_distant_for_a_lease_is_paused_until_its_links_are_fast() {
    let (mut world, _) = cluster(3, 1);
    let mut quorum = Table::default();
    quorum.insert("x-queue-type", "quorum");
    let queue = world.declare_as(2, "distant", quorum);
    world.run_for(2_000);
    (0..2).for_each(|other| world.impair_link(2, other, Impairment::RoundTrip(3_000)));
    world.run_for(30_000);
    let mut publisher = Publisher::connect(&world, 0, queue);
    publisher.publish(&mut world, [1]);
    world.run_for(1_000);
    assert_eq!(publisher.answers(), [(1, true)]);
    assert_eq!(drain(&mut world, queue), [1]);
    assert_eq!(Vec::from_iter(troubles(&world).iter().map(|(at, _)| *at)), [2]);
    world.run_for(60_000);
    assert_eq!(count(&world, 0, ClusterEvent::NodeDown), 1);
    (0..2).for_each(|other| world.impair_link(2, other, Impairment::RoundTrip(0)));
    world.run_for(30_000);
    assert_eq!(troubles(&world), []);
}

#[test]
fn fenced_node_returns_beside_a_slow_link_that_does_not_delay_its_leases() {
    for (fenced, distant) in [(1, 2), (1, 0), (0, 2)] {
        let (mut world, _) = cluster(3, 1);
        for other in (0..3).filter(|at| *at != distant) {
            world.impair_link(distant, other, Impairment::RoundTrip(1_000));
        }
        world.run_for(20_000);
        assert_eq!(troubles(&world), []);
        world.hang(fenced, 10_000);
        world.run_for(40_000);
        assert_eq!(count(&world, distant, ClusterEvent::NodeDown), 1);
        assert_eq!(troubles(&world), [], "{distant} is distant, and {fenced} was fenced");
        assert!(world.node(fenced).unwrap().state().may_deliver(world.time()));
    }
}

#[test]
fn raft_leader_without_a_lease_reports_its_slow_links_unless_a_majority_is_near() {
    for (round_trips_ms, n_linked) in [([0, 0, 2_300], 2), ([0, 2_300, 2_300], 0)] {
        let (world, _) = cluster(3, 1);
        let voters = Vec::from_iter((0..3).map(|at| world.id(at)));
        let raft = RaftStatus { leader: Some(world.id(0)), voters };
        let round_trip = |peer| {
            let at = raft.voters.iter().position(|voter| *voter == peer)?;
            Some(Duration::from_millis(round_trips_ms[at]))
        };
        let health = world.node(0).unwrap().health();
        let later = world.time().plus(10_000);
        health.report(later);
        health.note_round_trips(&raft, round_trip);
        assert_eq!(health.report(later).linked.len(), n_linked);
    }
}
