//! Tests of annotations and visibility timeouts with the client on any node.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::view::Registry;
use leveret_engine::{Annotation, BrokerError, Delivery, QueueId, Reason, Settlement};
use leveret_frontend::Answer;
use leveret_frontend::contract::{Broker, Call};

use super::{text, wait_for_leader, wait_in_sync};
use crate::testing::amqp::Amqp;
use crate::testing::{Client, World, bodies};

const DELAY_MS: u64 = 30_000;

/// Returns a mirrored queue on machine 0, and its dead-letter queue on machine 2.
pub(super) fn queues() -> (World, QueueId, QueueId) {
    let mut world = World::new(3, 330);
    let target = [("dead-letter-exchange", text("")), ("dead-letter-routing-key", text("dead"))];
    world.set_policy("main", &[&target[..], &[("ha-mode", text("all"))]].concat());
    let (queue, dead) = (world.declare(0, "main"), world.declare(2, "dead"));
    wait_in_sync(&mut world, queue);
    (world, queue, dead)
}

pub(super) fn consumer(world: &mut World, machine: usize, queue: QueueId) -> Client {
    let mut client = Client::new(world.node(machine).unwrap(), world.time());
    let spec = client.spec(1);
    client.consume(queue, spec);
    world.pump();
    world.run_until("consume-ok", |_| client.has_response());
    client
}

pub(super) fn next(world: &mut World, client: &mut Client) -> Delivery {
    let mut taken = Vec::new();
    world.run_until("a delivery", |world| {
        client.now = world.time();
        taken = client.take();
        !taken.is_empty()
    });
    taken.remove(0)
}

/// Publishes a message, and returns its delivery to the publisher's own consumer.
fn deliver(world: &mut World, client: &mut Client, queue: QueueId) -> Delivery {
    client.publish(queue, &["a"]);
    world.pump();
    let delivery = next(world, client);
    world.run_for(100);
    delivery
}

fn settle(world: &mut World, client: &mut Client, to: (QueueId, &Delivery), how: Settlement) {
    let annotation =
        Annotation { reason: Some(Reason::new(b"bad", b"")), delay_ms: Some(DELAY_MS) };
    client.now = world.time();
    client.broker(|broker| broker.annotate(to.0, to.1.first_seq, annotation));
    client.settle(to.0, to.1, how);
    world.pump();
}

fn assert_dead_letter_has_the_reason(world: &mut World, dead: QueueId) {
    let mut client = consumer(world, 2, dead);
    let letter = next(world, &mut client);
    let (properties, field) =
        (letter.block.record(letter.first).properties(), b"x-dead-letter-reasonS\0\0\0\x03bad");
    assert!(properties.windows(field.len()).any(|window| window == field));
}

#[test]
fn reason_reaches_the_dead_letter_from_any_node() {
    for machine in 0..3 {
        let (mut world, queue, dead) = queues();
        let mut client = consumer(&mut world, machine, queue);
        let delivery = deliver(&mut world, &mut client, queue);
        settle(&mut world, &mut client, (queue, &delivery), Settlement::Reject);
        assert_dead_letter_has_the_reason(&mut world, dead);
    }
}

#[test]
fn delayed_message_refuses_a_delete_if_empty_until_it_is_purged_on_all_replicas() {
    for machine in 0..2 {
        let (mut world, queue, _) = queues();
        let mut client = consumer(&mut world, machine, queue);
        let delivery = deliver(&mut world, &mut client, queue);
        settle(&mut world, &mut client, (queue, &delivery), Settlement::Requeue);
        let meta = world.node(machine).unwrap().state().queue_meta(queue).unwrap();
        let mut operator = Client::new(world.node(machine).unwrap(), world.time());
        let mut ask = |world: &mut World, call| {
            operator.call(call);
            world.run_until("a response", |_| operator.has_response());
            operator.answer()
        };
        let delete = || Call::DeleteQueue { queue: meta.clone(), if_unused: false, if_empty: true };
        let refusal = ask(&mut world, delete());
        assert!(matches!(refusal, Answer::Deleted(Err(BrokerError::NotEmpty(_)))), "{refusal:?}");
        assert!(matches!(ask(&mut world, Call::Purge { queue }), Answer::Purged(Ok(1))));
        world.run_for(1000);
        for replica in 0..3 {
            let cell = world.node(replica).unwrap().state().queues().get(queue).unwrap();
            assert_eq!(cell.queue.lock().n_messages(), 0);
        }
        assert!(matches!(ask(&mut world, delete()), Answer::Deleted(Ok(0))));
    }
}

#[test]
fn annotation_applies_to_a_settlement_in_one_batch_with_a_publish() {
    let mut world = World::new(3, 331);
    let queue = world.declare(0, "main");
    let node = world.node(0).unwrap().clone();
    let mut client = Amqp::connect(&node, world.time());
    client.publish("", "main", &[]);
    client.method(1, (60, 70), b"\0\0\x04main\0");
    client.flush(world.time());
    assert_eq!(client.n_received, 1);
    let cell = node.state().queues().get(queue).unwrap();
    let position = cell.queue.lock().unacked_ranges()[0].first;
    let annotation = Annotation { reason: None, delay_ms: Some(DELAY_MS) };
    Client::new(&node, world.time()).broker(|broker| broker.annotate(queue, position, annotation));
    client.method(1, (60, 90), &[0, 0, 0, 0, 0, 0, 0, 1, 1]);
    client.publish("", "main", &[]).flush(world.time());
    let counts = cell.queue.lock().counts();
    assert_eq!((counts.ready, counts.delayed), (1, 1));
}

#[test]
fn annotated_settlement_waits_for_the_next_leader() {
    // One of the two machines becomes the leader.
    for (machine, how) in [1, 2]
        .into_iter()
        .flat_map(|machine| [Settlement::Reject, Settlement::Requeue].map(|how| (machine, how)))
    {
        let (mut world, queue, dead) = queues();
        let mut client = consumer(&mut world, machine, queue);
        let delivery = deliver(&mut world, &mut client, queue);
        world.crash(0, 0);
        world.run_until("a lost connection", |world| {
            !world.node(machine).unwrap().state().peers().is_reachable(world.id(0))
        });
        settle(&mut world, &mut client, (queue, &delivery), how);
        if how == Settlement::Requeue {
            world.run_for(DELAY_MS - 1);
            client.now = world.time();
            assert!(client.take().is_empty());
            let again = next(&mut world, &mut client);
            client.settle(queue, &again, Settlement::Reject);
            world.pump();
        }
        assert_dead_letter_has_the_reason(&mut world, dead);
    }
}

#[test]
fn rejection_and_deferral_that_a_failing_leader_has_missed_reach_the_next() {
    // One of the two machines becomes the leader.
    for (machine, defers) in [(1, false), (2, false), (1, true), (2, true)] {
        let (mut world, queue, dead) = queues();
        let mut client = consumer(&mut world, machine, queue);
        let delivery = deliver(&mut world, &mut client, queue);
        world.stall(machine, 0, 1_000);
        if defers {
            client.defer(queue, &delivery);
        } else {
            settle(&mut world, &mut client, (queue, &delivery), Settlement::Reject);
        }
        world.crash(0, 0);
        let leader = wait_for_leader(&mut world, queue);
        let cell = world.node(leader).unwrap().state().queues().get(queue).unwrap();
        let counts = cell.queue.lock().counts();
        assert_eq!((counts.ready, counts.unacked, counts.delayed), (0, 0, u64::from(defers)));
        if !defers {
            assert_dead_letter_has_the_reason(&mut world, dead);
        }
    }
}

#[test]
fn delay_and_reason_survive_a_failover() {
    let (mut world, queue, dead) = queues();
    let mut client = consumer(&mut world, 1, queue);
    let delivery = deliver(&mut world, &mut client, queue);
    let due = world.now + DELAY_MS;
    settle(&mut world, &mut client, (queue, &delivery), Settlement::Requeue);
    world.run_for(100);
    world.crash(0, 0);
    wait_for_leader(&mut world, queue);
    let again = next(&mut world, &mut client);
    assert!(world.now >= due);
    client.settle(queue, &again, Settlement::Reject);
    world.pump();
    assert_dead_letter_has_the_reason(&mut world, dead);
}

#[test]
fn consumer_on_another_node_rests() {
    let (mut world, queue, _) = queues();
    let mut late = consumer(&mut world, 1, queue);
    let delivery = deliver(&mut world, &mut late, queue);
    let mut busy = consumer(&mut world, 2, queue);
    deliver(&mut world, &mut busy, queue);
    late.broker(|broker| broker.rest(queue, delivery.consumer, DELAY_MS));
    late.settle(queue, &delivery, Settlement::RequeueFailed);
    world.pump();
    world.run_for(1_000);
    late.now = world.time();
    assert!(late.take().is_empty());
    let woken_at = world.now;
    late.broker(|broker| broker.rest(queue, delivery.consumer, 0));
    world.pump();
    assert_eq!(bodies(&[next(&mut world, &mut late)]), ["a"]);
    assert!(world.now < woken_at + 1_000);
}

#[test]
fn annotations_need_feature_level_1() {
    let mut world = World::at_v0(3, 331);
    let supports = |world: &World| {
        Client::new(world.node(1).unwrap(), world.time()).broker(|it| it.supports_annotations())
    };
    assert!(!supports(&world));
    world.raise_feature_level();
    world.run_until("the rise", |world| supports(world));
}

#[test]
fn policy_sets_the_visibility_timeout_of_a_running_consumer() {
    let mut world = World::new(3, 332);
    world.declare(0, "main");
    world.run_for(1_000);
    let mut client = Amqp::connect(world.node(1).unwrap(), world.time());
    let run_for = |world: &mut World, client: &mut Amqp, ms: u64| {
        for _ in 0..ms / 10 {
            client.flush(world.time());
            world.pump();
            world.run_for(10);
        }
        (client.n_received, world.node(1).unwrap().visibility_timeouts())
    };
    client.method(1, (60, 20), b"\0\0\x04main\x01c\0\0\0\0\0");
    client.publish("", "main", &[]);
    assert_eq!(run_for(&mut world, &mut client, 500), (1, 0));
    world.set_policy("main", &[("visibility-timeout", ParameterValue::Integer(1_000))]);
    run_for(&mut world, &mut client, 500);
    client.publish("", "main", &[]);
    assert_eq!(run_for(&mut world, &mut client, 900), (2, 0));
    assert_eq!(run_for(&mut world, &mut client, 600), (3, 1), "the first has no timeout");
}
