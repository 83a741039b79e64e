//! Tests of the non-durable topology while a node is paused or fenced.

use leveret_cluster::liveness::{GONE_AFTER_MS, LEASE_AFTER_FENCE_MS};
use leveret_cluster::metadata::{ClusterCommand, FeatureLevel};

use super::*;
use crate::testing::bodies;

#[test]
fn subscriber_misses_nothing_after_a_pause_below_the_node_timeout() {
    for mut world in both_levels(1) {
        let queue = declare(&mut world, 2, transient_queue("mine"));
        let (mut publisher, mut subscriber) = (client(&world, 0), client(&world, 2));
        subscribe(&mut world, &mut subscriber, queue);
        world.hang(2, 3_000);
        publisher.publish(queue, &["a"]);
        world.run_for(6_000);
        assert_eq!(bodies(&subscriber.take()), ["a"]);
        assert_eq!(subscriber.closed, None);
    }
}

#[test]
fn the_readers_of_non_durable_queues_are_disconnected_when_their_node_was_fenced() {
    for by_snapshot in [false, true] {
        for mut world in both_levels(2) {
            let mut clients = [(); 4].map(|()| client(&world, 2));
            let [owner, consumer, poller, other] = &mut clients;
            let exclusive_owner = Some(owner.channel.connection);
            declare(&mut world, 2, QueueDeclare { exclusive_owner, ..transient_queue("own") });
            let queue = declare(&mut world, 2, transient_queue("shared"));
            subscribe(&mut world, consumer, queue);
            request(&mut world, poller, Call::Get { queue, no_ack: true });
            let durable = declare(&mut world, 2, durable_queue("durable"));
            subscribe(&mut world, other, durable);
            if by_snapshot {
                world.set_raft_partitioned(2, true);
                world.run_for(6_000);
                world.install_snapshot(2);
                world.set_raft_partitioned(2, false);
            } else {
                world.hang(2, 6_000);
            }
            world.run_for(12_000);
            let is_disconnected = clients.map(|mut client| {
                client.look();
                client.closed.is_some_and(|text| text.contains("missed messages"))
            });
            assert_eq!(is_disconnected, [true, true, true, false]);
        }
    }
}

#[test]
fn a_publisher_reaches_a_queue_again_as_soon_as_its_node_serves_again() {
    for mut world in both_levels(3) {
        let queue = declare(&mut world, 2, transient_queue("mine"));
        let mut publisher = client(&world, 0);
        publisher.publish(queue, &["a", "b"]);
        world.run_for(100);
        world.hang(2, 6_000);
        world.run_for(6_500);
        world.run_until("the node serves", |world| serves(world, 2));
        world.run_for(50);
        publisher.publish(queue, &["c"]);
        let mut subscriber = client(&world, 2);
        subscribe(&mut world, &mut subscriber, queue);
        world.run_for(100);
        assert_eq!(bodies(&subscriber.take()), ["a", "b", "c"]);
    }
}

#[test]
fn a_queue_that_was_declared_again_elsewhere_keeps_its_name_when_the_fenced_node_returns() {
    let mut world = ready(World::new(3, 4));
    declare(&mut world, 0, transient_queue("mine"));
    world.hang(0, 8_000);
    world.run_for(6_000);
    let new = declare(&mut world, 1, transient_queue("mine"));
    world.run_for(8_000);
    assert_converged(&world, "after the pause");
    assert_eq!(route(&world, 0, "", "mine"), [new]);
}

/// Restarts machines 1 and 2, which then cannot exchange frames with machine 0.
fn restart_majority_behind_a_cut(world: &mut World) {
    for of in 1..3 {
        world.cut(0, of);
        world.crash(of, 0);
    }
    (1..3).for_each(|of| world.start(of));
}

/// Runs until the majority serves, which it must not do while machine 0 is live.
fn assert_majority_awaits_the_fence(world: &mut World) {
    world.reports_health = true;
    world.run_until("a node of the majority serves", |world| serves(world, 1) || serves(world, 2));
    assert!(!world.metadata().is_live(world.id(0)));
}

#[test]
fn restarted_majority_misses_no_queue_of_a_live_node() {
    let mut world = ready(World::new(3, 40));
    let queue = declare(&mut world, 0, transient_queue("mine"));
    restart_majority_behind_a_cut(&mut world);
    world.run_for(4_500);
    assert_eq!([0, 1, 2].map(|of| serves(&world, of)), [true, false, false]);
    (1..3).for_each(|of| world.heal_between(0, of));
    world.run_until("the node serves", |world| serves(world, 1));
    assert_eq!(world.node(1).unwrap().find_queue("/", "mine").unwrap().id, queue);
}

#[test]
fn restarted_majority_serves_once_an_unheard_node_is_fenced() {
    let mut world = ready(World::new(3, 40));
    restart_majority_behind_a_cut(&mut world);
    assert_majority_awaits_the_fence(&mut world);
}

#[test]
fn returning_majority_serves_once_an_unheard_node_is_fenced() {
    let mut world = ready(World::new(3, 41));
    for of in 1..3 {
        world.cut(0, of);
        world.set_raft_partitioned(of, true);
    }
    world.run_for(6_000);
    world.crash(0, 0);
    world.start(0);
    world.run_until("the node serves alone", |world| serves(world, 0));
    (1..3).for_each(|of| world.set_raft_partitioned(of, false));
    assert_majority_awaits_the_fence(&mut world);
}

#[test]
fn node_stops_serving_when_a_majority_restarts_below_level_4() {
    let mut world = ready(World::of_level(3, 40, FeatureLevel::V3));
    restart_majority_behind_a_cut(&mut world);
    world.run_for(1_000);
    assert!(world.metadata().is_live(world.id(0)));
    assert!(!serves(&world, 0), "a majority on 0.4.0 would serve without it");
    (1..3).for_each(|of| world.heal_between(0, of));
    assert_converged(&ready(world), "after the partition");
}

#[test]
fn starting_node_gets_what_a_peer_has_fetched_from_a_node_that_is_lost() {
    for restarts in [false, true] {
        let mut world = ready(World::new(3, 40));
        apply(&mut world, 0, Command::DeclareExchange(transient_exchange("x")));
        let before = table(&world, 0);
        restart_majority_behind_a_cut(&mut world);
        world.run_for(2_000);
        world.heal_between(0, 2);
        world.run_until("machine 2 has the exchange", |world| table(world, 2) == before);
        let node = world.id(0);
        let incarnation = world.metadata().node(node).unwrap().incarnation;
        world.crash(0, 0);
        world.heal_between(0, 1);
        match restarts {
            true => world.start(0),
            false => world.command(ClusterCommand::Fence { node, incarnation, lease_over: true }),
        }
        world.run_until("machine 1 serves", |world| serves(world, 1));
        assert_eq!(table(&world, 1), before, "restarts: {restarts}");
    }
}

/// Returns a world whose machine 0 has restarted, and is known to machine 1 as still starting.
fn with_slow_start(seed: u64) -> World {
    let mut world = ready(World::new(3, seed));
    (1..3).for_each(|of| world.cut(0, of));
    world.crash(0, 0);
    world.start(0);
    world.run_for(100);
    world.node(1).unwrap().liveness().note_starting_peer(world.id(0), world.time());
    world
}

#[test]
fn declare_does_not_await_a_node_that_is_still_starting() {
    let mut world = with_slow_start(42);
    declare(&mut world, 1, transient_queue("q"));
    assert!(world.metadata().is_live(world.id(0)));
    assert!(!serves(&world, 0));
}

#[test]
fn fenced_node_awaits_the_peer_that_was_starting() {
    let mut world = with_slow_start(43);
    let node = world.id(1);
    let incarnation = world.metadata().node(node).unwrap().incarnation;
    world.command(ClusterCommand::Fence { node, incarnation, lease_over: true });
    world.run_for(100);
    let asked_at = world.time();
    world.command(ClusterCommand::Unfence { node, incarnation });
    world.run_for(100);
    // The answer to a dial during the fence arrives late.
    world.node(1).unwrap().liveness().note_starting_peer(world.id(0), asked_at);
    world.run_for(2_000);
    assert!(world.metadata().is_live(world.id(0)) && world.metadata().is_live(node));
    assert!(!serves(&world, 1));
}

/// Isolates machine 2, and fences it while it still has a lease.
fn fence_early(world: &mut World) {
    world.set_raft_partitioned(2, true);
    (0..2).for_each(|of| world.cut(of, 2));
    world.run_for(GONE_AFTER_MS);
    let node = world.id(2);
    let incarnation = world.metadata().node(node).unwrap().incarnation;
    world.command(ClusterCommand::Fence { node, incarnation, lease_over: false });
    assert!(serves(world, 2));
}

fn assert_declare_outlasts_the_lease(world: &mut World) {
    world.run_until("the node serves", |world| serves(world, 0));
    apply(world, 0, Command::DeclareExchange(transient_exchange("x")));
    assert!(!serves(world, 2), "it lacks the exchange");
}

#[test]
fn declare_awaits_the_lease_of_a_forgotten_node() {
    for mut world in both_levels(42) {
        fence_early(&mut world);
        world.forget(2);
        assert_declare_outlasts_the_lease(&mut world);
    }
}

#[test]
fn declare_awaits_the_lease_of_a_node_that_was_fenced_within_a_snapshot() {
    for is_forgotten in [false, true] {
        for mut world in both_levels(43) {
            fence_early(&mut world);
            if is_forgotten {
                world.forget(2);
            }
            world.install_snapshot(0);
            assert_declare_outlasts_the_lease(&mut world);
        }
    }
}

#[test]
fn declare_awaits_the_lease_of_a_node_that_was_fenced_before_the_start() {
    for mut world in both_levels(44) {
        fence_early(&mut world);
        world.crash(0, 0);
        world.start(0);
        assert_declare_outlasts_the_lease(&mut world);
    }
}

#[test]
fn forgotten_node_does_not_delay_a_start() {
    for mut world in both_levels(45) {
        world.crash(2, 0);
        world.run_for(6_000);
        world.forget(2);
        world.crash(0, 0);
        world.start(0);
        world.run_for(LEASE_AFTER_FENCE_MS - 1);
        assert!(serves(&world, 0));
    }
}

fn drain_node(world: &mut World) {
    world.command(ClusterCommand::Drain { node: world.id(2) });
    world.run_for(100);
}

#[test]
fn declare_awaits_the_lease_of_a_drained_node() {
    let learns: [fn(&mut World); 3] = [
        |_| {},
        |world| world.install_snapshot(0),
        |world| {
            world.crash(0, 0);
            world.start(0);
        },
    ];
    for learn_of_the_fence in learns {
        for mut world in both_levels(46) {
            drain_node(&mut world);
            fence_early(&mut world);
            learn_of_the_fence(&mut world);
            assert_declare_outlasts_the_lease(&mut world);
        }
    }
}

#[test]
fn drained_node_serves_no_client_between_its_fence_and_its_return() {
    for mut world in both_levels(47) {
        drain_node(&mut world);
        let node = world.id(2);
        let incarnation = world.metadata().node(node).unwrap().incarnation;
        // The first steps of `leveret cluster leave`. The node still renews its lease.
        world.command(ClusterCommand::Fence { node, incarnation, lease_over: false });
        for ms in [100, 5_000] {
            world.run_for(ms);
            assert!(!serves(&world, 2), "no change waits for it");
        }
        world.command(ClusterCommand::Unfence { node, incarnation });
        world.run_until("all nodes serve", |world| all_serve(world));
    }
}
