//! Tests that every delivery stays with its client through a leader change, and that a settlement
//! never affects another delivery of its message.

use leveret_cluster::metadata::ClusterCommand;
use leveret_engine::{Delivery, Settlement};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use super::failover::Fixture;
use crate::testing::{Client, bodies};

fn fetch(fixture: &mut Fixture, client: &mut Client) -> Option<Delivery> {
    client.now = fixture.world.time();
    client.call(Call::Get { queue: fixture.queue, no_ack: false });
    fixture.run(100);
    let Answer::Got(Ok(found)) = client.answer() else { panic!("the get failed") };
    found.map(|(delivery, _)| delivery)
}

fn move_leader(fixture: &mut Fixture, to: usize) {
    fixture.world.move_leader(fixture.queue, to);
    fixture.run(10_000);
    assert_eq!(fixture.world.leader(fixture.queue), Some(to));
}

#[test]
fn length_limit_spares_a_fetched_message_after_a_leader_change() {
    // The client's node is the old leader, the new one, or neither.
    for on in 0..3 {
        let mut fixture = Fixture::new(1, |declare| declare.arguments.insert("x-max-length", 1));
        let mut client = fixture.client(on);
        fixture.publish(2, &["held"]);
        let held = fetch(&mut fixture, &mut client).unwrap();
        fixture.publish(2, &["ready"]);
        move_leader(&mut fixture, 1);
        assert_eq!(fixture.counts(), (1, 1), "client on {on}");
        let ready = fetch(&mut fixture, &mut client).unwrap();
        fixture.settle(&mut client, &[held], Settlement::Requeue);
        let again = fetch(&mut fixture, &mut client).unwrap();
        assert_eq!(bodies(&[ready, again]), ["ready", "held"], "client on {on}");
    }
}

#[test]
fn consumer_on_the_old_leader_keeps_its_messages() {
    let mut fixture = Fixture::new(2, |_| {});
    let (mut client, _) = fixture.consume(0);
    fixture.publish(2, &["a", "b"]);
    let held = fixture.take(&mut client);
    for to in [1, 0, 2] {
        move_leader(&mut fixture, to);
        assert_eq!((fixture.take(&mut client).len(), fixture.counts()), (0, (0, 2)), "at {to}");
    }
    fixture.settle(&mut client, &held, Settlement::Ack);
    fixture.run(100);
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn ack_on_an_elected_replica_applies_when_an_assignment_ends_its_wait() {
    let mut fixture = Fixture::new(6, |declare| declare.arguments.insert("x-queue-type", "quorum"));
    let queue = fixture.queue;
    let (mut client, _) = fixture.consume(1);
    fixture.publish(0, &["a"]);
    let held = fixture.take(&mut client);
    assert_eq!(bodies(&held), ["a"]);
    fixture.run(3_000);

    // Like a replica that has just joined, it must compare its log with the others (rule R16).
    let cell = fixture.world.node(1).unwrap().state().queues().get(queue).unwrap();
    {
        let mut driver = cell.replica.lock();
        let log = driver.as_mut().unwrap().open();
        *log = log.clone().unverified();
    }
    fixture.world.stall(2, 1, 300);
    fixture.world.move_leader(queue, 1);
    fixture.run(100);
    assert!(!cell.queue.lock().is_leader());

    fixture.settle(&mut client, &held, Settlement::Ack);
    let node = fixture.world.id(2);
    fixture.world.command(ClusterCommand::DropReplica { queue, node });
    fixture.run(5_000);
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn fetched_message_returns_when_its_node_stops_after_a_leader_change() {
    let mut fixture = Fixture::new(3, |_| {});
    let mut client = fixture.client(2);
    fixture.publish(0, &["a"]);
    fetch(&mut fixture, &mut client).unwrap();
    move_leader(&mut fixture, 1);
    assert_eq!(fixture.counts(), (0, 1));
    fixture.world.crash(2, 0);
    fixture.run(3_000);
    assert_eq!(fixture.counts(), (1, 0));
}

#[test]
fn late_requeue_does_not_return_a_second_delivery() {
    let mut fixture = Fixture::new(4, |_| {});
    let (mut late, mut neighbour, mut other) =
        (fixture.client(2), fixture.client(2), fixture.client(0));
    fixture.publish(0, &["a"]);
    let first = fetch(&mut fixture, &mut late).unwrap();
    // The queue takes the message back from a node that it cannot reach.
    fixture.world.cut(0, 2);
    fixture.run(7_000);
    let second = fetch(&mut fixture, &mut other).unwrap();
    fixture.world.heal_between(0, 2);
    fixture.run(2_000);
    fixture.settle(&mut other, &[second], Settlement::Requeue);
    assert!(fetch(&mut fixture, &mut neighbour).is_none(), "its first client still holds it");
    fixture.settle(&mut late, &[first], Settlement::Requeue);
    assert_eq!(bodies(&[fetch(&mut fixture, &mut neighbour).unwrap()]), ["a"]);
    assert_eq!(fixture.counts(), (0, 1));
}

#[test]
fn deliveries_resume_as_soon_as_a_crashed_leader_is_fenced() {
    let mut fixture = Fixture::new(5, |_| {});
    let (mut client, _) = fixture.consume(2);
    let delivers_until = fixture.world.node(0).unwrap().state().lease().delivers_until();
    fixture.world.crash(0, 0);
    fixture.publish(2, &["a"]);
    while fixture.take(&mut client).is_empty() {
        fixture.run(10);
    }
    let margin_ms = fixture.world.time().since(delivers_until);
    assert!((100..300).contains(&margin_ms), "{margin_ms} ms after the delivery lease");
}
