//! Tests of client behaviour during a leader change.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{ConsumerSpec, Delivery, QueueId, Settlement, Table};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use super::{mirrored, text, wait_for_leader, wait_in_sync};
use crate::testing::{Client, World, bodies};

/// Waits for the next deliveries to a client.
fn next(world: &mut World, client: &mut Client) -> Vec<Delivery> {
    world.run_until("the next message", |_| {
        client.look();
        client.has_ready()
    });
    client.now = world.time();
    client.take()
}

/// Runs a `basic.get` and returns its delivery.
fn get_one(world: &mut World, client: &mut Client, queue: QueueId) -> Delivery {
    client.now = world.time();
    client.call(Call::Get { queue, no_ack: false });
    world.pump();
    world.run_until("an answer", |_| client.has_response());
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else {
        panic!("get returned no message")
    };
    delivery
}

/// Sets up a consumer on the leader's node that holds the first of two messages with a prefetch of
/// one, and then moves the leader to another node.
fn consumer_after_transfer(
    configure: impl FnOnce(&mut ConsumerSpec),
) -> (World, QueueId, Client, Vec<Delivery>) {
    let (mut world, queue) = mirrored(50);
    let old = world.leader(queue).unwrap();
    let mut client = Client::new(world.node(old).unwrap(), world.time());
    client.persistent = true;
    let mut spec = client.spec(1);
    configure(&mut spec);
    client.consume(queue, spec);
    client.publish(queue, &["a", "b"]);
    world.pump();
    let first = next(&mut world, &mut client);
    assert_eq!(bodies(&first), ["a"]);
    world.move_leader(queue, (old + 1) % 3);
    world.run_for(200);
    assert_ne!(world.leader(queue), Some(old));
    client.now = world.time();
    (world, queue, client, first)
}

#[test]
fn consumer_and_its_acks_carry_over_to_the_new_leader() {
    let (mut world, queue, mut client, first) = consumer_after_transfer(|_| {});
    client.publish(queue, &["c"]);
    client.settle(queue, &first[0], Settlement::Ack);
    world.pump();
    // No client holds a delivery of the old leader any more, so the new leader need not wait.
    let deadline = world.now + 100;
    for body in ["b", "c"] {
        let next = next(&mut world, &mut client);
        assert_eq!(bodies(&next), [body]);
        // The new leader cannot know whether `b` was delivered.
        assert_eq!(next[0].redelivered, body == "b");
        client.settle(queue, &next[0], Settlement::Ack);
        world.pump();
    }
    assert!(world.now < deadline);
    world.run_for(5_000);
    assert!(client.take().is_empty() && client.cancelled.is_empty());
    assert_eq!(client.accepted(), [1, 2, 3]);
}

#[test]
fn ack_of_a_message_lost_in_unclean_promotion_removes_no_other_message() {
    let mut world = World::new(3, 51);
    let always = ("ha-promote-on-failure", text("always"));
    let two = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2)), always];
    world.set_policy("main", &two);
    let queue = world.declare(0, "main");
    world.run_until("two replicas in sync", |world| world.in_sync(queue).len() == 2);
    world.cut(0, 1);
    let mut client = Client::new(world.node(2).unwrap(), world.time());
    client.persistent = true;
    let spec = client.spec(1);
    client.consume(queue, spec);
    client.publish(queue, &["a"]);
    world.pump();
    let lost = next(&mut world, &mut client);
    world.crash(0, 0);
    world.run_until("the mirror leads", |world| world.leader(queue) == Some(1));
    world.run_for(200);
    client.now = world.time();
    client.publish(queue, &["b"]);
    client.settle(queue, &lost[0], Settlement::Ack);
    world.pump();
    assert_eq!(bodies(&next(&mut world, &mut client)), ["b"]);
}

#[test]
fn message_acked_during_a_leader_crash_is_not_redelivered() {
    let (mut world, queue) = mirrored(53);
    let old = world.leader(queue).unwrap();
    let mut client = Client::new(world.node((old + 1) % 3).unwrap(), world.time());
    client.persistent = true;
    let spec = client.spec(1);
    client.consume(queue, spec);
    client.publish(queue, &["a"]);
    world.pump();
    let first = next(&mut world, &mut client);
    client.settle(queue, &first[0], Settlement::Ack);
    world.pump();
    world.crash(old, 0);
    wait_for_leader(&mut world, queue);
    client.now = world.time();
    assert!(client.take().is_empty());
}

#[test]
fn ack_of_a_message_lost_in_a_restart_removes_no_other_message() {
    let mut world = World::new(2, 52);
    let queue = world.declare(0, "main");
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    client.publish(queue, &["a"]);
    let lost = get_one(&mut world, &mut client, queue);
    world.crash(0, 0);
    world.start(0);
    world.run_until("node 0 leads again", |world| world.leader(queue) == Some(0));
    world.run_for(200);
    client.now = world.time();
    client.publish(queue, &["b"]);
    client.settle(queue, &lost, Settlement::Ack);
    world.run_for(200);
    assert_eq!(bodies(&[get_one(&mut world, &mut client, queue)]), ["b"]);
}

#[test]
fn cancel_on_ha_failover_applies_to_a_leader_transfer() {
    let cancelled = |spec: &mut ConsumerSpec| {
        spec.arguments.insert("x-cancel-on-ha-failover", true);
    };
    let (_, _, mut client, _) = consumer_after_transfer(cancelled);
    client.look();
    assert_eq!(client.cancelled.len(), 1);
}

#[test]
fn consumer_with_global_prefetch_continues_when_its_node_becomes_leader() {
    let (mut world, queue) = mirrored(54);
    let mut client = Client::new(world.node(1).unwrap(), world.time()).with_channel_limit(1);
    let spec = client.spec(0);
    client.consume(queue, spec);
    client.publish(queue, &["a", "b"]);
    world.pump();
    let first = next(&mut world, &mut client);
    world.move_leader(queue, 1);
    world.run_for(200);
    client.settle(queue, &first[0], Settlement::Ack);
    assert_eq!(bodies(&next(&mut world, &mut client)), ["b"]);
}

#[test]
fn higher_priority_is_delivered_first_even_if_it_is_replicated_later() {
    for (on, consumes) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut world = World::new(3, 58);
        world.set_policy("main", &[("ha-mode", text("all"))]);
        let queue = world.declare_as(0, "main", Table(vec![("x-max-priority".into(), 3.into())]));
        wait_in_sync(&mut world, queue);
        let mut client = Client::new(world.node(on).unwrap(), world.time());
        client.publish(queue, &["usual"]);
        world.pump();
        world.run_for(100);
        world.stall(0, 2, 200);
        client.priority = 3;
        client.publish(queue, &["urgent"]);
        let first = if consumes {
            let spec = client.spec(1);
            client.consume(queue, spec);
            world.pump();
            next(&mut world, &mut client)
        } else {
            vec![get_one(&mut world, &mut client, queue)]
        };
        assert_eq!(bodies(&first), ["urgent"], "machine {on}");
    }
}
