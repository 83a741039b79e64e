//! What a client sees while the lead of its queue goes to another node.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{ConsumerSpec, Delivery, QueueId, Settlement, Table};
use leveret_frontend::{Answer, Call};

use super::{led_again, mirrored, text, whole};
use crate::testing::{Client, World, bodies};

/// What comes next to a client.
fn next(world: &mut World, client: &mut Client) -> Vec<Delivery> {
    world.run_until("the next message", |_| {
        client.look();
        client.has_ready()
    });
    client.now = world.time();
    client.take()
}

/// What a client gets.
fn got(world: &mut World, client: &mut Client, queue: QueueId) -> Delivery {
    client.now = world.time();
    client.call(Call::Get { queue, no_ack: false });
    world.pump();
    world.run_until("an answer", |_| client.has_answer());
    let Answer::Got(Ok(Some((delivery, _)))) = client.answer() else { panic!("nothing was got") };
    delivery
}

/// A client of the leader's node that consumes with a prefetch of one and has the first of two messages; the lead then goes
/// to another node.
fn moved(with: impl FnOnce(&mut ConsumerSpec)) -> (World, QueueId, Client, Vec<Delivery>) {
    let (mut world, queue) = mirrored(50);
    let old = world.leader(queue).unwrap();
    let mut client = Client::new(world.node(old).unwrap(), world.time());
    client.persistent = true;
    let mut spec = client.spec(1);
    with(&mut spec);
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
fn a_consumer_goes_on_with_the_next_leader_and_what_it_acks_of_the_last_one_is_done() {
    let (mut world, queue, mut client, first) = moved(|_| {});
    client.publish(queue, &["c"]);
    client.settle(queue, &first[0], Settlement::Ack);
    world.pump();
    // Nobody has anything of the last leader any more: there is nothing to wait for.
    let at_once = world.now + 100;
    for body in ["b", "c"] {
        let next = next(&mut world, &mut client);
        assert_eq!(bodies(&next), [body]);
        // Nobody knows whether `b` was delivered.
        assert_eq!(next[0].redelivered, body == "b");
        client.settle(queue, &next[0], Settlement::Ack);
        world.pump();
    }
    assert!(world.now < at_once);
    world.run_for(5_000);
    assert!(client.take().is_empty() && client.cancelled.is_empty());
    assert_eq!(client.accepted(), [1, 2, 3]);
}

#[test]
fn what_a_client_acks_and_no_copy_had_is_no_other_message() {
    let mut world = World::new(3, 51);
    let always = ("ha-promote-on-failure", text("always"));
    let two = [("ha-mode", text("exactly")), ("ha-params", ParameterValue::Integer(2)), always];
    world.set_policy("main", &two);
    let queue = world.declare(0, "main");
    world.run_until("two copies in sync", |world| world.in_sync(queue).len() == 2);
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
fn what_a_client_acks_while_the_leader_dies_does_not_come_again() {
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
    led_again(&mut world, queue);
    client.now = world.time();
    assert!(client.take().is_empty());
}

#[test]
fn what_a_client_acks_and_a_restart_has_lost_is_no_other_message() {
    let mut world = World::new(2, 52);
    let queue = world.declare(0, "main");
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    client.publish(queue, &["a"]);
    let lost = got(&mut world, &mut client, queue);
    world.crash(0, 0);
    world.start(0);
    world.run_until("it leads again", |world| world.leader(queue) == Some(0));
    world.run_for(200);
    client.now = world.time();
    client.publish(queue, &["b"]);
    client.settle(queue, &lost, Settlement::Ack);
    world.run_for(200);
    assert_eq!(bodies(&[got(&mut world, &mut client, queue)]), ["b"]);
}

#[test]
fn a_consumer_that_asked_for_it_is_cancelled_when_the_lead_is_handed_over() {
    let cancelled = |spec: &mut ConsumerSpec| {
        spec.arguments.insert("x-cancel-on-ha-failover", true);
    };
    let (_, _, mut client, _) = moved(cancelled);
    client.look();
    assert_eq!(client.cancelled.len(), 1);
}

#[test]
fn a_worker_with_a_limit_for_its_channel_goes_on_when_its_own_node_leads() {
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
fn what_is_urgent_comes_first_although_the_mirrors_have_only_the_other_message_yet() {
    for (on, consumes) in [(0, false), (0, true), (1, false), (1, true)] {
        let mut world = World::new(3, 58);
        world.set_policy("main", &[("ha-mode", text("all"))]);
        let queue = world.declare_as(0, "main", Table(vec![("x-max-priority".into(), 3.into())]));
        whole(&mut world, queue);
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
            vec![got(&mut world, &mut client, queue)]
        };
        assert_eq!(bodies(&first), ["urgent"], "machine {on}");
    }
}
