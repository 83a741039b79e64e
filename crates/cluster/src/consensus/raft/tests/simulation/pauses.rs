//! A node that has not run blames no other node for the silence.

use super::world::World;
use crate::ids::NodeId;
use crate::liveness::FENCE_AFTER_MS;

fn terms(world: &World) -> Vec<u64> {
    let term = |at| world.serving(at).unwrap().raft.metrics().borrow().current_term;
    world.members().into_iter().map(term).collect()
}

/// Returns whether host `on` knows host `at` as fenced.
pub(super) fn is_fenced(world: &World, on: usize, at: usize) -> bool {
    let state = world.serving(on).unwrap().machine.node.state.lock();
    !state.metadata.is_live(NodeId(world.hosts[at].node))
}

fn pause(world: &mut World, at: usize, ms: u64) {
    world.hosts[at].paused_until_ms = world.now_ms + ms;
}

#[test]
fn follower_that_wakes_from_a_pause_starts_no_election() {
    let mut world = World::form(0, 3);
    let before = terms(&world);
    for round in 0..6 {
        let hosts = world.by_role();
        let (leader, follower) = (hosts[0], hosts[1 + round % 2]);
        // Raft's timer fires before the leader's requests are read.
        world.partition(leader, follower);
        pause(&mut world, follower, 2_600);
        world.run_for(2_800);
        world.network.heal();
        world.run_for(7_130);
        assert_eq!(terms(&world), before);
    }
}

#[test]
fn follower_that_returns_from_a_partition_pauses_no_delivery() {
    let mut world = World::form(0, 3);
    for cut_ms in [3_000, 20_000] {
        world.run_for(2_000);
        let (hosts, before) = (world.by_role(), terms(&world));
        world.isolate(hosts[2]);
        world.run_for(cut_ms);
        world.network.heal();
        let pauses = |world: &World| hosts[..2].iter().any(|at| !world.process(*at).may_deliver());
        assert!(!world.within(10_000, pauses), "{cut_ms} ms");
        assert_eq!(terms(&world), before);
        world.recover();
    }
}

#[test]
fn transfer_to_a_paused_node_pauses_no_delivery() {
    let mut world = World::form(0, 3);
    world.run_for(2_000);
    let hosts = world.by_role();
    pause(&mut world, hosts[2], 60_000);
    world.process(hosts[0]).proposals.transfer_leader(NodeId(world.hosts[hosts[2]].node));
    let pauses = |world: &World| hosts[..2].iter().any(|at| !world.process(*at).may_deliver());
    assert!(!world.within(10_000, pauses));
}

#[test]
fn pause_of_all_nodes_fences_none() {
    let mut world = World::form(0, 3);
    let [leader, early, late] = world.by_role()[..] else { unreachable!() };
    for (at, ms) in [(leader, 6_000), (early, 6_100), (late, 7_800)] {
        pause(&mut world, at, ms);
    }
    let before = terms(&world);
    assert!(!world.within(15_000, |world| is_fenced(world, early, late)));
    assert_eq!(terms(&world), before);
}

#[test]
fn node_that_stays_paused_is_fenced_in_the_usual_time_after_the_others_wake() {
    for role in 0..2 {
        let mut world = World::form(0, 3);
        let hosts = world.by_role();
        for at in &hosts {
            pause(&mut world, *at, if *at == hosts[role] { 60_000 } else { 6_000 });
        }
        world.run_for(6_000);
        let is_noticed = |world: &World| is_fenced(world, hosts[2], hosts[role]);
        // The replacement of a leader may take a second election.
        let limit_ms = if role == 0 { 3 * FENCE_AFTER_MS } else { FENCE_AFTER_MS + 600 };
        assert!(world.within(limit_ms, is_noticed), "role {role}");
    }
}
