//! The alarm of a peer blocks publishers only while that peer is live and heard from.

use super::*;
use crate::testing::World;

/// Three nodes, of which node 2 is low on memory.
fn alarmed(level: FeatureLevel) -> World {
    let mut world = if level == FeatureLevel::V0 { World::at_v0(3, 1) } else { World::at_v1(3, 1) };
    world.node(2).unwrap().set_alarm(Some("low on memory".into()));
    world.pump();
    world.run_for(3 * SILENCE_MS);
    assert!(is_blocked(&world, 0) && is_blocked(&world, 1));
    world
}

fn is_blocked(world: &World, of: usize) -> bool {
    let node = world.node(of).unwrap();
    let is_blocked = node.alarms().reason().is_some();
    let peer_alarm =
        is_blocked.then(|| PeerAlarm { node: "rabbit@2".into(), alarm: Alarm::Memory });
    assert_eq!(node.peer_alarms(), Vec::from_iter(peer_alarm));
    is_blocked
}

#[test]
fn alarm_of_a_hung_node_ends_and_applies_again_when_it_wakes() {
    for level in [FeatureLevel::V0, FeatureLevel::V1] {
        let mut world = alarmed(level);
        world.hang(2, 20_000);
        world.run_for(15_000);
        assert!(!is_blocked(&world, 0) && !is_blocked(&world, 1));
        world.run_for(10_000);
        assert!(is_blocked(&world, 0) && is_blocked(&world, 1));
    }
}

#[test]
fn alarm_of_a_fenced_node_does_not_apply_although_it_is_repeated() {
    let mut world = alarmed(FeatureLevel::V1);
    world.set_raft_partitioned(2, true);
    world.run_for(15_000);
    assert!(!is_blocked(&world, 0));
    world.set_raft_partitioned(2, false);
    world.run_for(5_000);
    assert!(is_blocked(&world, 0));
}

#[test]
fn alarm_of_a_live_node_ends_only_where_it_is_not_heard() {
    let mut world = alarmed(FeatureLevel::V1);
    world.stall(2, 0, 20_000);
    world.run_for(SILENCE_MS + 2 * REPEAT_MS);
    assert!(!is_blocked(&world, 0) && is_blocked(&world, 1));
    world.run_for(20_000);
    assert!(is_blocked(&world, 0));
}

#[test]
fn alarm_of_a_process_that_vanished_does_not_return_with_its_successor() {
    let mut world = alarmed(FeatureLevel::V0);
    world.hang(2, 60_000);
    world.run_for(15_000);
    // The machine was switched off, so its connection to node 0 never ended.
    world.node(0).unwrap().alarms().send_alarm_to(world.id(2), Incarnation(99), world.time());
    assert!(world.node(0).unwrap().alarms().raised.lock().peers.is_empty());
}
