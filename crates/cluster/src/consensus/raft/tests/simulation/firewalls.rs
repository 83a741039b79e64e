//! A running node whose connections are refused is fenced as early as a dead one. The world checks
//! at each step that it has stopped delivering by then.

use super::pauses::is_fenced;
use super::world::World;
use crate::ids::NodeId;

#[test]
fn node_behind_a_firewall_stops_delivering_before_its_successor_starts() {
    let mut world = World::form(0, 3);
    for round in 0..10 {
        // The Raft leader and a follower in turn, at every phase of the heartbeats.
        world.run_for(2_000 + 110 * round as u64);
        let hosts = world.by_role();
        let (victim, successor) = (hosts[round % 2], hosts[2]);
        world.reject(victim, &hosts);
        world.until("the node is fenced", |world| is_fenced(world, successor, victim));
        assert!(!world.process(victim).may_deliver());
        assert!(world.within(200, |world| world.process(successor).may_deliver()), "{round}");
        world.recover();
    }
}

#[test]
fn third_node_does_not_win_the_election_of_a_leadership_transfer() {
    let mut world = World::form(0, 3);
    for round in 0..12 {
        world.run_for(2_000);
        let [leader, target, third] = world.by_role()[..] else { unreachable!() };
        // The third node campaigns while the leader's lease is fresh, and would fence it at once.
        world.reject(leader, &[third]);
        world.run_for(600 + 50 * round);
        world.process(leader).proposals.transfer_leader(NodeId(world.hosts[target].node));
        world.run_for(3_000);
        world.recover();
    }
}

#[test]
fn leadership_transfer_among_three_voters_is_over_within_a_second() {
    let mut world = World::form(0, 3);
    world.run_for(2_000);
    let [leader, target, _] = world.by_role()[..] else { unreachable!() };
    world.process(leader).proposals.transfer_leader(NodeId(world.hosts[target].node));
    assert!(world.within(900, |world| world.by_role()[0] == target));
}
