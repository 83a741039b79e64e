//! Tests that publishes and gets are answered in time while their queue is unavailable.

use leveret_engine::{BrokerError, QueueId};
use leveret_frontend::Answer;
use leveret_frontend::contract::Call;

use crate::proxy::table::WAIT_MS;
use crate::testing::{Client, Publisher, World, bodies, drain, quorum_of_two};

/// Returns a quorum queue on nodes 0 and 1 of three, whose follower is down. The third node is a
/// witness, so it cannot take the follower's place.
fn without_majority() -> (World, QueueId) {
    let (mut world, queue) = quorum_of_two();
    assert_eq!(world.in_sync(queue), [0, 1]);
    world.crash(1, 0);
    world.run_for(3_000);
    (world, queue)
}

fn client(world: &World, on: usize) -> Client {
    Client::new(world.node(on).unwrap(), world.time())
}

#[test]
fn a_publish_that_was_sent_before_the_connection_broke_is_nacked() {
    let mut world = World::at_v0(3, 1);
    let queue = world.declare(0, "q");
    let mut publisher = Publisher::connect(&world, 1, queue);
    publisher.publish(&mut world, [1]);
    world.cut(0, 1);
    world.run_for(WAIT_MS - 1_000);
    assert_eq!(publisher.answers(), []);
    world.run_for(2_000);
    assert_eq!(publisher.answers(), [(1, false)]);
}

#[test]
fn a_queue_without_a_majority_refuses_publishes_and_gets_and_keeps_its_consumers() {
    for on in [0, 2] {
        let (mut world, queue) = without_majority();
        let (mut getter, mut consumer) = (client(&world, on), client(&world, on));
        let spec = consumer.spec(1);
        consumer.consume(queue, spec);
        getter.call(Call::Get { queue, no_ack: true });
        let mut publisher = Publisher::connect(&world, on, queue);
        publisher.publish(&mut world, [1]);
        world.run_for(WAIT_MS - 1_000);
        assert!(publisher.answers().is_empty() && !getter.has_response());
        world.run_for(2_000);
        assert_eq!(publisher.answers(), [(1, false)]);
        assert!(matches!(getter.answer(), Answer::Got(Err(BrokerError::HomeNodeDown { .. }))));
        publisher.publish(&mut world, [2]);
        world.run_for(500);
        assert_eq!(publisher.answers(), [(2, false)]);
        world.start(1);
        world.run_for(5_000);
        client(&world, on).publish(queue, &["later"]);
        world.pump();
        world.run_for(100);
        consumer.now = world.time();
        assert_eq!(bodies(&consumer.take()), ["later"]);
    }
}

#[test]
fn held_publishes_and_gets_proceed_when_the_majority_returns() {
    for on in [0, 2] {
        let (mut world, queue) = without_majority();
        let (mut getter, mut publisher) =
            (client(&world, on), Publisher::connect(&world, on, queue));
        publisher.publish(&mut world, [1, 2]);
        getter.call(Call::Get { queue, no_ack: true });
        world.run_for(10_000);
        world.start(1);
        world.run_for(5_000);
        assert_eq!(publisher.answers(), [(1, true), (2, true)]);
        getter.now = world.time();
        assert!(matches!(getter.answer(), Answer::Got(Ok(Some(_)))));
        world.run_for(100);
        assert_eq!(drain(&mut world, queue), [2]);
    }
}
