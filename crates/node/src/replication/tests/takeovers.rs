//! Tests that the sessions and turns of a cut-off node's clients pass on soon after its fencing.

use leveret_cluster::metadata::FeatureLevel;
use leveret_engine::QueueId;
use leveret_engine::queue::tracking::{StreamAnswer, StreamCall};
use leveret_engine::session::SessionClaim::Next;

use crate::testing::amqp::table;
use crate::testing::streams::{Member, Progress, Writer, ask_stream, declare_partition};
use crate::testing::{Client, Receiver, World, bodies, declare_with_sessions, send_to_session};

const TAKEOVER_MS: u64 = 8_000;

/// The machines that are cut off in turn: the queue's leader, and a follower.
const LOST: [usize; 2] = [0, 1];

const MQTT_QUEUE: &str = "mqtt-subscription-aqos1";

fn run(world: &mut World, ms: u64) {
    world.pump();
    world.run_for(ms);
}

fn cut_off(world: &mut World, lost: usize) {
    world.set_raft_partitioned(lost, true);
    (0..3).filter(|other| *other != lost).for_each(|other| world.cut(lost, other));
}

fn heal(world: &mut World, lost: usize) {
    world.set_raft_partitioned(lost, false);
    (0..3).filter(|other| *other != lost).for_each(|other| world.heal_between(lost, other));
    run(world, 8_000);
}

/// Returns the time until `holds` is true.
fn wait_ms(world: &mut World, mut holds: impl FnMut(&World) -> bool) -> u64 {
    let start = world.time();
    world.run_until("a served client", |world| {
        world.pump();
        holds(world)
    });
    world.time().since(start)
}

/// Declares a queue with a single active consumer and one message.
fn single_active(world: &mut World, name: &str) -> QueueId {
    let arguments = [("x-queue-type", "quorum".into()), ("x-single-active-consumer", true.into())];
    let queue = world.declare_as(0, name, table(&arguments));
    world.run_until("all replicas in sync", |world| world.in_sync(queue).len() == 3);
    let mut publisher = Client::new(world.node(2).unwrap(), world.time());
    publisher.persistent = true;
    publisher.publish(queue, &["m"]);
    run(world, 1_000);
    queue
}

fn consumer(world: &mut World, machine: usize, queue: QueueId) -> Client {
    let mut client = Client::new(world.node(machine).unwrap(), world.time());
    let spec = client.spec(1);
    client.consume(queue, spec);
    run(world, 100);
    client
}

fn is_served(world: &World, client: &mut Client) -> bool {
    client.now = world.time();
    bodies(&client.take()) == ["m"]
}

#[test]
fn only_an_mqtt_session_at_level_4_gets_its_next_active_consumer_early() {
    for (name, level, is_early) in [
        (MQTT_QUEUE, FeatureLevel::V4, true),
        (MQTT_QUEUE, FeatureLevel::V3, false),
        ("plain", FeatureLevel::V4, false),
    ] {
        for lost in LOST {
            let mut world = World::of_level(3, 1, level);
            let queue = single_active(&mut world, name);
            let mut old = consumer(&mut world, lost, queue);
            assert!(is_served(&world, &mut old));
            let mut new = consumer(&mut world, 2, queue);
            cut_off(&mut world, lost);
            let ms = wait_ms(&mut world, |world| is_served(world, &mut new));
            let expected = if is_early { 0..TAKEOVER_MS } else { 15_000..18_000 };
            assert!(expected.contains(&ms), "{name} at level {level} without {lost}: {ms} ms");
        }
    }
}

#[test]
fn session_passes_on_and_its_former_owner_is_cancelled_on_return() {
    for lost in LOST {
        let mut world = World::new(3, 1);
        let queue = declare_with_sessions(&mut world);
        let mut publisher = Client::new(world.node(2).unwrap(), world.time());
        send_to_session(&mut publisher, queue, "x", 1);
        let mut old = Receiver::new(&world, lost, queue, Next);
        wait_ms(&mut world, |world| old.poll(world) == [1]);
        cut_off(&mut world, lost);
        let mut new = Receiver::new(&world, 2, queue, Next);
        let ms = wait_ms(&mut world, |world| new.poll(world) == [1]);
        assert!(ms < TAKEOVER_MS, "without {lost}: {ms} ms");
        assert_eq!(new.held[0].1.returns.failed, 0);
        heal(&mut world, lost);
        send_to_session(&mut publisher, queue, "x", 2);
        wait_ms(&mut world, |world| new.poll(world) == [2]);
        assert!(old.poll(&world).is_empty() && old.is_out);
    }
}

#[test]
fn turn_passes_on_from_a_cut_off_member() {
    for kind in [Progress::Acks, Progress::Stores] {
        for lost in LOST {
            let mut world = World::new(3, 1);
            let queue = declare_partition(&mut world);
            Writer::declared(&mut world, 2, "w").write(&mut world, 0..1);
            let mut old = Member::new(&world, lost, queue, "g", kind);
            wait_ms(&mut world, |world| !old.poll(world).is_empty());
            cut_off(&mut world, lost);
            let mut new = Member::new(&world, 2, queue, "g", kind);
            let ms = wait_ms(&mut world, |world| {
                old.poll(world);
                !new.poll(world).is_empty()
            });
            assert!(ms < TAKEOVER_MS, "{kind:?} without {lost}: {ms} ms");
            assert_eq!(new.held[0], 0);
        }
    }
}

#[test]
fn new_leader_tells_the_sequence_without_the_cut_off_node() {
    let mut world = World::new(3, 1);
    let queue = declare_partition(&mut world);
    Writer::declared(&mut world, 0, "w").write(&mut world, 0..2);
    let cut_at = world.time();
    cut_off(&mut world, 0);
    let query = StreamCall::QuerySequence { reference: "w".into() };
    assert_eq!(ask_stream(&mut world, 2, queue, query), Ok(StreamAnswer::Sequence(Some(1))));
    assert!(world.time().since(cut_at) < TAKEOVER_MS);
}

#[test]
fn owner_and_member_without_a_successor_go_on_when_their_node_returns() {
    for lost in LOST {
        let mut world = World::new(3, 1);
        let queue = declare_with_sessions(&mut world);
        let mut publisher = Client::new(world.node(2).unwrap(), world.time());
        send_to_session(&mut publisher, queue, "x", 1);
        let mut owner = Receiver::new(&world, lost, queue, Next);
        wait_ms(&mut world, |world| owner.poll(world) == [1]);
        cut_off(&mut world, lost);
        run(&mut world, 9_000);
        heal(&mut world, lost);
        send_to_session(&mut publisher, queue, "x", 2);
        wait_ms(&mut world, |world| owner.poll(world).contains(&2));
        assert!(!owner.is_out);

        let mut world = World::new(3, 1);
        let queue = declare_partition(&mut world);
        let mut member = Member::new(&world, lost, queue, "g", Progress::Acks);
        run(&mut world, 500);
        member.poll(&world);
        cut_off(&mut world, lost);
        run(&mut world, 9_000);
        heal(&mut world, lost);
        Writer::declared(&mut world, 2, "w").write(&mut world, 0..1);
        wait_ms(&mut world, |world| !member.poll(world).is_empty());
        assert!(!member.is_out);
    }
}
