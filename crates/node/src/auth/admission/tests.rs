//! The limits of users and vhosts hold for all live nodes together.

use leveret_engine::Command;
use leveret_engine::command::{UserLimit, VhostLimit};

use super::*;
use crate::testing::World;

/// Runs `work` on a node's admission, and lets its reports arrive.
fn on<R>(world: &mut World, node: usize, work: impl FnOnce(&Admission, &Topology) -> R) -> R {
    let admission = world.node(node).unwrap().authenticator().admission();
    let result = work(admission, &admission.state.topology().read());
    world.pump();
    world.run_for(100);
    result
}

fn connect(world: &mut World, node: usize, id: u64) -> bool {
    on(world, node, |admission, topology| {
        admission.connection(topology, ConnectionId(id), &"/".into(), &"guest".into()).is_ok()
    })
}

fn open_channel(world: &mut World, node: usize, id: u64) -> bool {
    on(world, node, |admission, topology| {
        admission.channel(topology, ConnectionId(id), &"guest".into()).is_ok()
    })
}

fn disconnect(world: &mut World, node: usize, id: u64) {
    on(world, node, |admission, _| admission.release(ConnectionId(id)));
}

fn vhost_limit(value: Option<u64>) -> Command {
    Command::SetVhostLimit { vhost: "/".into(), limit: VhostLimit::Connections, value }
}

fn user_limit(limit: UserLimit, n: u64) -> Command {
    Command::SetUserLimit { user: "guest".into(), limit, value: Some(n) }
}

fn set(world: &mut World, limit: Command) {
    world.commit_topology(0, limit);
    world.run_for(2_000);
}

fn limited(limit: Command) -> World {
    let mut world = World::new(3, 1);
    set(&mut world, limit);
    world
}

#[test]
fn connections_of_all_nodes_count_until_they_close() {
    for limit in [vhost_limit(Some(2)), user_limit(UserLimit::Connections, 2)] {
        let mut world = limited(limit);
        assert_eq!([0, 1, 2].map(|node| connect(&mut world, node, 1)), [true, true, false]);
        disconnect(&mut world, 0, 1);
        assert_eq!([2, 0].map(|node| connect(&mut world, node, 1)), [true, false]);
    }
}

#[test]
fn channels_of_all_nodes_count_until_they_or_their_connections_close() {
    let mut world = limited(user_limit(UserLimit::Channels, 2));
    assert_eq!([0, 1, 2].map(|node| connect(&mut world, node, 1)), [true; 3]);
    assert_eq!([0, 1, 2].map(|node| open_channel(&mut world, node, 1)), [true, true, false]);
    on(&mut world, 0, |admission, _| admission.release_channel(ConnectionId(1)));
    disconnect(&mut world, 1, 1);
    assert_eq!([2, 2, 0].map(|node| open_channel(&mut world, node, 1)), [true, true, false]);
}

#[test]
fn connections_that_precede_a_limit_count() {
    for limit in [vhost_limit(Some(1)), user_limit(UserLimit::Connections, 1)] {
        let mut world = World::new(3, 1);
        assert!(connect(&mut world, 1, 1));
        world.run_for(2_000);
        set(&mut world, limit);
        assert!(!connect(&mut world, 0, 1));
    }
}

#[test]
fn connection_that_closes_while_there_is_no_limit_does_not_count_later() {
    let mut world = limited(vhost_limit(Some(1)));
    assert!(connect(&mut world, 1, 1));
    set(&mut world, vhost_limit(None));
    disconnect(&mut world, 1, 1);
    set(&mut world, vhost_limit(Some(1)));
    assert!(connect(&mut world, 0, 1));
}

#[test]
fn connections_of_a_dead_node_stop_counting_and_a_restarted_node_learns_the_others() {
    let mut world = limited(vhost_limit(Some(1)));
    assert!(connect(&mut world, 2, 1) && !connect(&mut world, 0, 1));
    world.crash(2, 0);
    world.run_for(15_000);
    assert!(connect(&mut world, 0, 1));
    world.start(2);
    world.run_for(5_000);
    assert!(!connect(&mut world, 2, 1));
    disconnect(&mut world, 0, 1);
    assert!(connect(&mut world, 1, 1));
}

#[test]
fn change_during_a_broken_peer_connection_is_reported_afterwards() {
    let mut world = limited(vhost_limit(Some(1)));
    assert!(connect(&mut world, 1, 1));
    world.cut(0, 1);
    disconnect(&mut world, 1, 1);
    world.heal_between(0, 1);
    world.run_for(5_000);
    assert!(connect(&mut world, 0, 1));
}

#[test]
fn each_node_counts_alone_until_feature_level_3() {
    let mut world = World::at_v1(3, 1);
    set(&mut world, vhost_limit(Some(1)));
    assert!(connect(&mut world, 0, 1) && connect(&mut world, 1, 1));
    world.raise_feature_level_to(FeatureLevel::V3);
    world.run_for(2_000);
    assert!(!connect(&mut world, 2, 1));
}
