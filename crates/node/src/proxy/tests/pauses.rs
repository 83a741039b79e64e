//! Tests that a node which wakes from a pause hands out no message that has gone elsewhere.

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::{ParameterValue, QueueId, Settlement};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::client::OutputState;
use crate::testing::amqp::Amqp;
use crate::testing::{Client, Publisher, World, get};

const PAUSE_MS: u64 = 6_000;

/// Returns three nodes with the mirrored queue `q`, which node 0 leads.
fn mirrored() -> (World, QueueId) {
    mirrored_in(World::new(3, 1))
}

fn mirrored_in(mut world: World) -> (World, QueueId) {
    world.set_policy("q", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "q");
    world.run_for(1_000);
    (world, queue)
}

/// Returns a consumer on a node, to which one message is assigned but not yet delivered.
fn assigned(world: &mut World, on: usize, queue: QueueId) -> Amqp {
    let mut client = Amqp::connect(world.node(on).unwrap(), world.time());
    client.method(1, (60, 20), b"\0\0\x01q\x01c\0\0\0\0\0");
    client.flush(world.time());
    world.pump();
    world.run_for(100);
    client.flush(world.time());
    Publisher::connect(world, 2, queue).publish(world, [1]);
    world.run_for(100);
    client
}

/// Pauses a node until just before it handles its first event. Its peer connections time out
/// meanwhile, and another client receives the message.
fn pause(world: &mut World, node: usize, queue: QueueId) {
    world.hang(node, PAUSE_MS + 1);
    world.run_for(PAUSE_MS - 1_000);
    (0..3).filter(|other| *other != node).for_each(|other| world.cut(node, other));
    world.run_for(1_000);
    let leader = world.leader(queue).unwrap();
    assert_eq!(get(world, leader, queue, Some(Settlement::Ack)), Some((1, true)));
}

fn recover(world: &mut World, node: usize) {
    world.run_for(1);
    (0..3).filter(|other| *other != node).for_each(|other| world.heal_between(node, other));
    world.run_for(5_000);
}

#[test]
fn assigned_messages_and_inboxes_are_not_delivered_after_a_pause() {
    for on in [0, 1] {
        let (mut world, queue) = mirrored();
        let mut client = assigned(&mut world, on, queue);
        pause(&mut world, on, queue);
        client.flush(world.time());
        assert!(client.n_received == 0 && !client.session.has_work(), "on node {on}");
        recover(&mut world, on);
        Publisher::connect(&world, 2, queue).publish(&mut world, [2]);
        world.run_for(100);
        client.flush(world.time());
        assert_eq!(client.n_received, 1, "on node {on}");
    }
}

#[test]
fn unwritten_deliveries_are_stale_after_a_pause() {
    for on in [0, 1] {
        let (mut world, queue) = mirrored();
        let mut client = assigned(&mut world, on, queue);
        client.send(world.time());
        assert_eq!(client.session.output_state(|| world.time()), OutputState::Writable);
        pause(&mut world, on, queue);
        assert_eq!(client.session.output_state(|| world.time()), OutputState::Held);
        recover(&mut world, on);
        client.send(world.time());
        assert_eq!(client.session.output_state(|| world.time()), OutputState::Stale);
    }
}

#[test]
fn a_lapse_of_the_lease_only_delays_deliveries() {
    let (mut world, queue) = mirrored();
    let mut client = assigned(&mut world, 1, queue);
    client.send(world.time());
    Publisher::connect(&world, 2, queue).publish(&mut world, [2]);
    world.set_raft_partitioned(1, true);
    world.run_for(2_600);
    client.send(world.time());
    assert_eq!(client.session.output_state(|| world.time()), OutputState::Held);
    world.set_raft_partitioned(1, false);
    world.run_for(500);
    assert_eq!(client.session.output_state(|| world.time()), OutputState::Writable);
    client.flush(world.time());
    assert_eq!(client.n_received, 2);
}

#[test]
fn a_late_renewal_pauses_deliveries_but_not_the_clients() {
    for on in [0, 1] {
        let (mut world, queue) = mirrored();
        let mut client = assigned(&mut world, on, queue);
        world.set_raft_partitioned(on, true);
        world.run_for(900);
        client.flush(world.time());
        assert_eq!(client.n_received, 0, "on node {on}");
        assert!(world.node(on).unwrap().state().is_current(world.time()));
        world.set_raft_partitioned(on, false);
        world.run_for(500);
        client.flush(world.time());
        assert_eq!(client.n_received, 1, "on node {on}");
    }
}

#[test]
fn a_late_renewal_keeps_credit_from_releasing_deliveries() {
    let (mut world, queue) = mirrored();
    let mut client = assigned(&mut world, 1, queue);
    world.node(1).unwrap().state().connections().all().iter().for_each(|it| it.note_credit());
    world.set_raft_partitioned(1, true);
    world.run_for(900);
    assert!(!client.session.wants_read(world.time()));
    world.set_raft_partitioned(1, false);
    world.run_for(500);
    client.flush(world.time());
    assert!(client.session.wants_read(world.time()));
}

#[test]
fn below_level_3_a_new_leader_waits_for_the_whole_lease_of_a_crashed_one() {
    let (mut world, queue) = mirrored_in(World::of_level(3, 1, FeatureLevel::V2));
    let mut client = assigned(&mut world, 1, queue);
    client.flush(world.time());
    let lease_until = world.node(0).unwrap().state().lease_until();
    world.crash(0, 0);
    Publisher::connect(&world, 2, queue).publish(&mut world, [2]);
    while client.n_received < 2 {
        world.run_for(10);
        client.flush(world.time());
    }
    let margin_ms = world.time().since(lease_until);
    assert!((250..400).contains(&margin_ms), "{margin_ms} ms after the lease");
}

#[test]
fn a_get_that_was_answered_during_a_pause_is_repeated() {
    let (mut world, queue) = mirrored();
    Publisher::connect(&world, 2, queue).publish(&mut world, [1]);
    world.run_for(100);
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    client.call(Call::Get { queue, no_ack: false });
    world.pump();
    // The response waits in the socket, and the leader's side of the peer connection is reset after
    // it.
    world.hang(1, PAUSE_MS);
    world.run_for(PAUSE_MS - 1_000);
    world.node(0).unwrap().peer_silent(world.id(1), world.time());
    world.run_for(999);
    assert_eq!(get(&mut world, 0, queue, Some(Settlement::Ack)), Some((1, true)));
    world.run_for(1);
    world.flap(1, 0);
    world.run_for(5_000);
    assert!(matches!(client.answer(), Answer::Got(Ok(None))));
}
