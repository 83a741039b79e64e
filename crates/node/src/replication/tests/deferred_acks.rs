//! Replicas defer the write of acks only while nothing depends on them. The delay never ends here.

use leveret_cluster::replication::Payload;
use leveret_engine::queue::lookup::{Found, Lookup};
use leveret_engine::{QueueId, Settlement, Value};

use super::{publish, wait_for_leader, wait_in_sync};
use crate::testing::amqp::table;
use crate::testing::{Client, World, drain, get};

/// Returns a quorum queue with message 2, whose nodes defer acks and have just received that of
/// message 1, and the bytes that they had written before it.
fn after_ack(argument: (&str, Value)) -> (World, QueueId, [u64; 3]) {
    let mut world = World::new(3, 920);
    let queue = world.declare_as(0, "main", table(&[("x-queue-type", "quorum".into()), argument]));
    wait_in_sync(&mut world, queue);
    assert_eq!(publish(&mut world, queue, 0..3), [0, 1, 2]);
    assert!(get(&mut world, 0, queue, Some(Settlement::Ack)).is_some());
    world.run_for(1000);
    assert!((0..3).all(|machine| world.node(machine).unwrap().defer_acks(true)));
    let before = written(&world);
    assert!(get(&mut world, 0, queue, Some(Settlement::Ack)).is_some());
    world.run_for(100);
    (world, queue, before)
}

fn plain() -> (&'static str, Value) {
    ("x-max-length", 100.into())
}

fn written(world: &World) -> [u64; 3] {
    [0, 1, 2].map(|machine| world.written_bytes(machine))
}

fn have_all_written(world: &World, before: [u64; 3]) -> bool {
    written(world).iter().zip(before).all(|(now, before)| *now > before)
}

#[test]
fn ack_shares_the_write_of_the_next_publish() {
    let (mut world, queue, before) = after_ack(plain());
    assert_eq!(written(&world), before);
    assert_eq!(publish(&mut world, queue, 3..4), [3]);
    assert!(have_all_written(&world, before));
}

#[test]
fn deferred_ack_survives_the_leader() {
    let (mut world, queue, _) = after_ack(plain());
    world.crash(0, 0);
    world.run_until("a new leader", |world| world.leader(queue) > Some(0));
    wait_for_leader(&mut world, queue);
    assert_eq!(drain(&mut world, queue), [2]);
}

#[test]
fn ack_that_frees_a_message_group_is_written_at_once() {
    let (world, _, before) = after_ack(("x-message-group-header", "group".into()));
    assert!(have_all_written(&world, before));
}

#[test]
fn request_that_waits_for_an_ack_has_it_written_at_once() {
    let (mut world, queue, before) = after_ack(("x-service-bus", true.into()));
    assert_eq!(written(&world), before);
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.look_up(queue, Lookup::Cancel(Vec::new()));
    world.pump();
    world.run_for(100);
    assert_eq!(client.found(), Some(Ok(Found::Done)));
    assert!(have_all_written(&world, before));
}

#[test]
fn ack_after_the_awaited_one_gets_no_empty_entry() {
    let (mut world, queue, _) = after_ack(("x-service-bus", true.into()));
    let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
    let ends_with_empty_entry = || {
        let driver = cell.replica.lock();
        let log = driver.as_ref().unwrap().replica().unwrap().log();
        matches!(log.get(log.end().index).unwrap().payload, Payload::SessionEnd(_))
    };
    (0..3).for_each(|machine| world.slow_disk(machine, 500));
    let mut client = Client::new(world.node(0).unwrap(), world.time());
    client.look_up(queue, Lookup::Cancel(Vec::new()));
    world.pump();
    world.run_for(100);
    assert!(ends_with_empty_entry());
    assert!(get(&mut world, 0, queue, Some(Settlement::Ack)).is_some());
    assert!(!ends_with_empty_entry());
    world.run_for(1000);
    assert_eq!(client.found(), Some(Ok(Found::Done)));
}
