//! Tests that a deduplication exchange drops a message only if another with its key was accepted.

use leveret_engine::{Command, ParameterValue, QueueId, Value};

use super::sharing::{PAGE_KEYS, PEER_WAIT_MS};
use super::tracker::TRACKED_MAX;
use super::*;
use crate::node::Node;
use crate::testing::World;
use crate::testing::amqp::{Amqp, Standalone, bind, exchange};

const ACK: Option<bool> = Some(true);
const NACK: Option<bool> = Some(false);

fn dx(size: i32) -> Command {
    exchange("dx", "x-message-deduplication", &[("x-cache-size", Value::Int(size))])
}

fn key(number: usize) -> [(&'static str, Value); 1] {
    [("x-deduplication-header", Value::Long(number as i64))]
}

fn n_ready(node: &Node, queue: QueueId) -> u64 {
    node.state().queues().get(queue).unwrap().queue.lock().counts().ready
}

/// `dx` routes to `q`, which is full.
fn full() -> (Standalone, QueueId) {
    let broker = Standalone::new();
    let limit = [("x-max-length", Value::Int(1)), ("x-overflow", "reject-publish".into())];
    let queue = broker.queue("q", &limit);
    broker.apply(dx(100));
    broker.apply(bind("dx", "q"));
    broker.connect().publish("", "q", &[]).flush(broker.now);
    (broker, queue)
}

/// `dx` routes to `q`, which has no limit.
fn unlimited() -> (Standalone, QueueId) {
    let broker = Standalone::new();
    let queue = broker.queue("q", &[]);
    broker.apply(dx(i32::MAX));
    broker.apply(bind("dx", "q"));
    (broker, queue)
}

#[test]
fn retry_of_a_refused_publish_is_routed_with_and_without_confirms() {
    let (broker, queue) = full();
    let mut client = broker.connect().confirming();
    broker.connect().publish("dx", "", &key(1)).flush(broker.now);
    client.publish("dx", "", &key(1)).publish("dx", "", &key(1));
    assert_eq!(client.confirms(broker.now), [NACK, NACK]);
    broker.node.purge_queue("/", "q", broker.now).unwrap();
    client.publish("dx", "", &key(1)).flush(broker.now);
    broker.sync();
    assert_eq!(client.confirms(broker.now), [NACK, NACK, ACK]);
    assert_eq!(n_ready(&broker.node, queue), 1);
    assert_eq!(broker.node.dedup().tracker.lock().len(), 0);
}

#[test]
fn retry_of_a_returned_publish_is_routed() {
    let broker = Standalone::new();
    let queue = broker.queue("q", &[]);
    broker.apply(dx(100));
    let mut client = broker.connect().confirming();
    client.mandatory = true;
    client.publish("dx", "", &key(1)).publish("dx", "", &key(1));
    assert_eq!(client.confirms(broker.now), [ACK, ACK]);
    broker.apply(bind("dx", "q"));
    client.publish("dx", "", &key(1)).flush(broker.now);
    assert_eq!((client.n_returned, n_ready(&broker.node, queue)), (2, 1));
}

#[test]
fn duplicate_is_confirmed_only_when_the_first_is_durable_even_if_its_publisher_is_gone() {
    let (broker, queue) = unlimited();
    let (mut first, mut second) = (broker.connect().confirming(), broker.connect().confirming());
    first.publish("dx", "", &key(1)).flush(broker.now);
    first.disconnect(broker.now);
    assert_eq!(second.publish("dx", "", &key(1)).confirms(broker.now), [None]);
    broker.sync();
    assert_eq!(second.publish("dx", "", &key(1)).confirms(broker.now), [ACK, ACK]);
    assert_eq!(n_ready(&broker.node, queue), 1);
}

#[test]
fn transaction_claims_its_keys_at_the_commit() {
    let (broker, queue) = unlimited();
    let mut client = broker.connect();
    client.call(Amqp::TX_SELECT).publish("dx", "", &key(1)).call(Amqp::TX_ROLLBACK);
    client.publish("dx", "", &key(1)).publish("dx", "", &key(1)).publish("dx", "", &key(2));
    client.flush(broker.now);
    broker.connect().publish("dx", "", &key(2)).flush(broker.now);
    assert_eq!(n_ready(&broker.node, queue), 1);
    client.call(Amqp::TX_COMMIT).flush(broker.now);
    assert_eq!(n_ready(&broker.node, queue), 2);
}

#[test]
fn rolled_back_message_is_not_in_a_recent_history() {
    let broker = Standalone::new();
    let queue = broker.queue("q", &[]);
    broker.apply(exchange("h", "x-recent-history", &[]));
    let mut client = broker.connect();
    client.call(Amqp::TX_SELECT).publish("h", "", &[]).call(Amqp::TX_ROLLBACK);
    client.publish("h", "", &[]).call(Amqp::TX_COMMIT).flush(broker.now);
    broker.apply(bind("h", "q"));
    assert_eq!(n_ready(&broker.node, queue), 1);
}

#[test]
fn refused_delayed_message_passes_when_it_is_retried() {
    let (mut broker, queue) = full();
    let arguments =
        [("x-delayed-type", "x-message-deduplication".into()), ("x-cache-size", Value::Int(9))];
    broker.apply(exchange("later", "x-delayed-message", &arguments));
    broker.apply(bind("later", "q"));
    let [header] = key(1);
    broker.connect().publish("later", "", &[header, ("x-delay", Value::Int(10))]).flush(broker.now);
    broker.pass(100);
    broker.node.purge_queue("/", "q", broker.now).unwrap();
    broker.pass(600_000);
    assert_eq!(n_ready(&broker.node, queue), 1);
}

#[test]
fn at_least_once_dead_letter_is_retried_when_refused_and_done_when_it_is_a_duplicate() {
    let (mut broker, queue) = full();
    let source = broker.queue(
        "source",
        &[
            ("x-queue-type", "quorum".into()),
            ("x-message-ttl", Value::Int(10)),
            ("x-dead-letter-exchange", "dx".into()),
            ("x-dead-letter-strategy", "at-least-once".into()),
            ("x-overflow", "reject-publish".into()),
        ],
    );
    broker
        .connect()
        .publish("", "source", &key(1))
        .publish("", "source", &key(1))
        .flush(broker.now);
    broker.pass(100);
    let n_held = |node: &Node| node.state().queues().get(source).unwrap().queue.lock().n_messages();
    assert_eq!(n_held(&broker.node), 2);
    broker.node.purge_queue("/", "q", broker.now).unwrap();
    broker.pass(600_000);
    assert_eq!((n_held(&broker.node), n_ready(&broker.node, queue)), (0, 1));
}

#[test]
fn duplicates_beyond_the_tracking_limit_are_routed() {
    let (broker, _) = unlimited();
    let cell = broker.node.state().exchanges().find(&"/".into(), &"dx".into()).unwrap();
    let headers = crate::testing::amqp::table(&key(1)).to_bytes();
    let properties = [&[0x20, 0, 0, 0, 0, headers.len() as u8][..], &headers].concat();
    let candidate = cell.candidate(&properties, broker.now).unwrap();
    let screen =
        |_| broker.node.dedup().screen(&cell, &candidate, &mut Screening::default(), broker.now);
    let n_routed =
        (0..TRACKED_MAX + 3).map(screen).filter(|it| *it == RouteDecision::Route).count();
    assert_eq!((n_routed, broker.node.dedup().tracker.lock().len()), (1 + 3, TRACKED_MAX));
}

/// Three nodes; `dx` routes to the mirrored queue `main`.
fn cluster(mut world: World) -> (World, QueueId) {
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    world.commit_topology(0, dx(100_000));
    world.commit_topology(0, bind("dx", "main"));
    world.run_for(1000);
    (world, queue)
}

/// Publishes keys through a node, and returns as soon as all are confirmed.
fn publish(world: &mut World, on: usize, keys: std::ops::Range<usize>) -> Vec<Option<bool>> {
    let mut client = Amqp::connect(world.node(on).unwrap(), world.time()).confirming();
    for number in keys {
        client.publish("dx", "", &key(number));
    }
    let began = world.now;
    while client.confirms(world.time()).contains(&None) {
        assert!(world.now - began < 120_000, "never confirmed");
        world.pump();
        world.run_for(if world.now - began < 2 * PEER_WAIT_MS { 1 } else { 500 });
    }
    client.confirms(world.time()).to_vec()
}

fn n_queued(world: &mut World, queue: QueueId) -> u64 {
    world.run_for(1000);
    n_ready(world.node(world.leader(queue).unwrap()).unwrap(), queue)
}

#[test]
fn retry_is_routed_after_a_nack_for_a_queue_whose_node_was_down() {
    let mut world = World::new(3, 1);
    let queue = world.declare(2, "q");
    world.commit_topology(0, dx(100));
    world.commit_topology(0, bind("dx", "q"));
    world.crash(2, 0);
    assert_eq!(publish(&mut world, 0, 0..3), [NACK; 3]);
    world.start(2);
    world.run_for(2000);
    assert_eq!(publish(&mut world, 0, 0..3), [ACK; 3]);
    assert_eq!(n_queued(&mut world, queue), 3);
}

#[test]
fn dead_letter_is_sent_again_if_the_publish_that_it_duplicates_fails() {
    let mut world = World::new(3, 1);
    let queue = world.declare(2, "q");
    let arguments = [("x-message-ttl", Value::Int(1000)), ("x-dead-letter-exchange", "dx".into())];
    world.declare_as(0, "source", crate::testing::amqp::table(&arguments));
    world.commit_topology(0, dx(100));
    world.commit_topology(0, bind("dx", "q"));
    world.run_for(1000);
    world.crash(2, 0);
    Amqp::connect(world.node(0).unwrap(), world.time())
        .publish("", "source", &key(0))
        .flush(world.time());
    assert_eq!(publish(&mut world, 0, 0..1), [NACK]);
    world.start(2);
    world.run_for(30_000);
    assert_eq!(n_queued(&mut world, queue), 1);
    assert!(world.node(0).unwrap().stats().drops().totals().iter().all(|it| it.n_messages == 0));
}

#[test]
fn confirm_waits_until_a_slow_peer_has_the_key() {
    let mut world = World::new(3, 1);
    let queue = world.declare(0, "q");
    world.commit_topology(0, dx(100));
    world.commit_topology(0, bind("dx", "q"));
    world.stall(0, 1, PEER_WAIT_MS / 2);
    for on in [0, 1, 2] {
        assert_eq!(publish(&mut world, on, 0..3), [ACK; 3]);
    }
    assert_eq!(n_queued(&mut world, queue), 3);
    world.stall(0, 1, 60_000);
    let began = world.now;
    assert_eq!(publish(&mut world, 0, 3..4), [ACK]);
    assert!((PEER_WAIT_MS..PEER_WAIT_MS + 100).contains(&(world.now - began)));
}

#[test]
fn keys_survive_the_restart_of_every_node_in_turn() {
    let (mut world, queue) = cluster(World::new(3, 2));
    let n = PAGE_KEYS + 10;
    publish(&mut world, 0, 0..n);
    for node in 0..3 {
        world.crash(node, 0);
        world.run_for(5000);
        publish(&mut world, (node + 1) % 3, 0..n + node + 1);
        world.start(node);
        world.run_until("all are in sync", |world| world.in_sync(queue).len() == 3);
        world.run_for(1000);
        publish(&mut world, node, 0..n + node + 1);
    }
    assert_eq!(n_queued(&mut world, queue), n as u64 + 3);
}

#[test]
fn keys_are_per_node_at_level_0_and_shared_once_it_rises() {
    let (mut world, queue) = cluster(World::at_v0(3, 3));
    publish(&mut world, 0, 0..2);
    publish(&mut world, 1, 0..1);
    assert_eq!(n_queued(&mut world, queue), 3);
    world.raise_feature_level();
    world.run_for(2000);
    publish(&mut world, 2, 0..2);
    assert_eq!(n_queued(&mut world, queue), 3);
}

#[test]
fn redeclared_exchange_does_not_inherit_keys_from_a_lagging_node() {
    let (mut world, queue) = cluster(World::new(3, 4));
    publish(&mut world, 0, 0..2);
    world.set_raft_partitioned(2, true);
    world.commit_topology(
        0,
        Command::DeleteExchange { vhost: "/".into(), name: "dx".into(), if_unused: false },
    );
    world.commit_topology(0, dx(100_000));
    world.commit_topology(0, bind("dx", "main"));
    world.set_raft_partitioned(2, false);
    world.run_for(1000);
    publish(&mut world, 0, 0..2);
    assert_eq!(n_queued(&mut world, queue), 4);
}
