//! Leases, restarts and proposals over slow and broken links.

use std::time::Duration;

use super::pauses::is_fenced;
use super::world::World;
use crate::StateMachine as _;

/// Gives every link this round trip, and waits until the nodes have adapted.
fn spread_out(world: &mut World, round_trip_ms: u64) {
    for host in &world.hosts {
        world.network.delay(host.address, round_trip_ms / 2);
    }
    world.run_for(6_000);
}

#[test]
fn distant_nodes_deliver_without_a_pause() {
    for round_trip_ms in [200, 300, 400, 600] {
        let mut world = World::form(0, 3);
        spread_out(&mut world, round_trip_ms);
        let pauses = |world: &World| (0..3).any(|at| !world.process(at).may_deliver());
        assert!(!world.within(20_000, pauses), "{round_trip_ms} ms");
    }
}

#[test]
fn distant_leader_hands_over_and_the_close_nodes_deliver_without_a_pause() {
    for round_trip_ms in [200, 500, 900, 1_000, 1_500, 1_900, 3_000] {
        let mut world = World::form(0, 3);
        world.run_for(2_000);
        let hosts = world.by_role();
        world.network.delay(world.hosts[hosts[0]].address, round_trip_ms);
        // A node closes its clients after 12.5 s.
        let has_handed_over = |world: &World| {
            world.by_role()[0] != hosts[0]
                && hosts[1..].iter().all(|at| world.process(*at).has_lease())
        };
        assert!(world.within(12_500, has_handed_over), "{round_trip_ms} ms");
        world.run_for(8_000);
        let pauses = |world: &World| hosts[1..].iter().any(|at| !world.process(*at).may_deliver());
        assert!(!world.within(20_000, pauses), "{round_trip_ms} ms");
    }
}

#[test]
fn leader_with_a_slow_disk_hands_over_only_to_a_faster_one() {
    #[expect(clippy::disallowed_methods, reason = "any start will do")]
    let start = tokio::time::Instant::now();
    let second = Duration::from_secs(1);
    for (n_slow, n_writes, leader) in [(2, 6, 2), (3, 6, 0), (1, 5, 0)] {
        let mut world = World::form(0, 3);
        world.run_for(2_000);
        let hosts = world.by_role();
        for _ in 0..1_500 {
            // The simulated disks take no time, and each of their writes would replace these.
            for host in &hosts[..n_slow] {
                let times = &world.process(*host).shared.write_times;
                (0..n_writes).for_each(|n| times.lock().note(start + n * second, second));
            }
            world.step();
        }
        assert_eq!(world.by_role()[0], hosts[leader], "{n_slow} disks, {n_writes} writes");
    }
}

#[test]
fn leader_that_was_distant_a_moment_ago_stops_delivering_before_it_is_fenced() {
    for close_for_ms in (0..8_000).step_by(400) {
        let mut world = World::form(0, 3);
        spread_out(&mut world, 600);
        for host in &world.hosts {
            world.network.delay(host.address, 0);
        }
        world.run_for(close_for_ms);
        let hosts = world.by_role();
        world.reject(hosts[0], &hosts);
        world.until("the leader is fenced", |world| is_fenced(world, hosts[2], hosts[0]));
        assert!(!world.process(hosts[0]).may_deliver(), "after {close_for_ms} ms");
    }
}

#[test]
fn distant_node_behind_a_firewall_stops_delivering_before_it_is_fenced() {
    for role in [0, 1] {
        let mut world = World::form(0, 3);
        spread_out(&mut world, 600);
        let hosts = world.by_role();
        world.reject(hosts[role], &hosts);
        world.until("the node is fenced", |world| is_fenced(world, hosts[2], hosts[role]));
        assert!(!world.process(hosts[role]).may_deliver());
    }
}

#[test]
fn distant_node_returns_after_a_restart() {
    let mut world = World::form(0, 3);
    spread_out(&mut world, 600);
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
