//! Leases, restarts and proposals over slow and broken links.

use super::pauses::is_fenced;
use super::world::World;
use crate::StateMachine as _;

/// Gives every link a round trip of 600 ms, and waits until the nodes have adapted.
fn spread_out(world: &mut World) {
    for host in &world.hosts {
        world.network.delay(host.address, 300);
    }
    world.run_for(6_000);
}

#[test]
fn distant_nodes_deliver_without_a_pause() {
    let mut world = World::form(0, 3);
    spread_out(&mut world);
    let pauses = |world: &World| (0..3).any(|at| !world.process(at).may_deliver());
    assert!(!world.within(20_000, pauses));
}

#[test]
fn distant_node_behind_a_firewall_stops_delivering_before_it_is_fenced() {
    for role in [0, 1] {
        let mut world = World::form(0, 3);
        spread_out(&mut world);
        let hosts = world.by_role();
        world.reject(hosts[role], &hosts);
        world.until("the node is fenced", |world| is_fenced(world, hosts[2], hosts[role]));
        assert!(!world.process(hosts[role]).may_deliver());
    }
}

#[test]
fn distant_node_returns_after_a_restart() {
    let mut world = World::form(0, 3);
    spread_out(&mut world);
    let follower = world.by_role()[1];
    world.kill(follower);
    world.start(follower);
    assert!(world.within(30_000, |world| world.process(follower).may_deliver()));
}

#[test]
fn withdrawn_proposal_is_never_applied_and_its_neighbour_is() {
    let mut world = World::form(0, 3);
    world.run_for(2_000);
    let follower = world.by_role()[1];
    world.isolate(follower);
    let leaves_at = world.process(follower).now().plus(1_000);
    let withdrawn = world.propose_while(follower, Some(Box::new(move |now| now < leaves_at)));
    let wanted = world.propose_while(follower, Some(Box::new(|_| true)));
    world.run_for(7_000);
    world.recover();
    assert!(world.is_acknowledged(&wanted));
    assert!(!world.is_acknowledged(&withdrawn));
    let state = world.serving(follower).unwrap().machine.node.durable_state();
    let has = |name: &str| format!("{:?}", state.commands).contains(&format!("{name:?}"));
    assert!(has(&wanted) && !has(&withdrawn));
}
