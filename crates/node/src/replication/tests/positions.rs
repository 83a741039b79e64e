//! An unreplicated durable queue recognises resent publishes after its node restarts.

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, Settlement, Table};
use leveret_store::MessageStore;

use super::{publish, text, wait_for_leader, wait_in_sync};
use crate::testing::{Client, Publisher, World, drain, get};

/// A queue on machine 0, and a publisher on machine 1.
fn single(world: &mut World, arguments: Table) -> (QueueId, Publisher) {
    let queue = world.declare_as(0, "main", arguments);
    (queue, Publisher::connect(world, 1, queue))
}

/// Publishes while no confirm from machine 0 reaches the publisher.
fn publish_unconfirmed(
    world: &mut World,
    publisher: &mut Publisher,
    numbers: std::ops::Range<u32>,
) {
    world.stall(0, 1, 3_000);
    publisher.publish(world, numbers);
    world.run_for(50);
    assert_eq!(publisher.answers(), []);
}

/// Restarts machine 0, and returns the confirms that the publisher was waiting for.
fn restart(world: &mut World, queue: QueueId, publisher: &mut Publisher) -> Vec<(u32, bool)> {
    world.crash(0, 0);
    world.start(0);
    wait_for_leader(world, queue);
    let mut answers = publisher.answers();
    answers.sort_unstable();
    answers
}

fn accepted(numbers: std::ops::Range<u32>) -> Vec<(u32, bool)> {
    numbers.map(|number| (number, true)).collect()
}

/// Makes machine 0 checkpoint its queues and retire its records.
fn retire_records(world: &mut World, other: QueueId) {
    let written = world.store(0).figures().written;
    world.set_window(64);
    publish(world, other, 0..20);
    assert!(world.store(0).figures().retired >= written);
}

fn n_positions(world: &World, queue: QueueId) -> usize {
    world.node(0).unwrap().remote().positions().stored_positions(queue).0.len()
}

#[test]
fn a_resent_publish_is_enqueued_once_with_or_without_a_checkpoint() {
    for checkpoints in [false, true] {
        let mut world = World::new(3, 110);
        let other = world.declare(0, "other");
        let (queue, mut publisher) = single(&mut world, Table::default());
        publish_unconfirmed(&mut world, &mut publisher, 0..5);
        assert_eq!(get(&mut world, 0, queue, Some(Settlement::Ack)), Some((0, false)));
        world.run_for(50);
        if checkpoints {
            retire_records(&mut world, other);
        }
        assert_eq!(restart(&mut world, queue, &mut publisher), accepted(0..5));
        assert_eq!(drain(&mut world, queue), [1, 2, 3, 4]);
    }
}

#[test]
fn publish_lost_in_the_crash_is_not_a_duplicate() {
    let mut world = World::new(3, 111);
    let (queue, mut publisher) = single(&mut world, Table::default());
    publish_unconfirmed(&mut world, &mut publisher, 0..3);
    world.slow_disk(0, 1_000);
    publish_unconfirmed(&mut world, &mut publisher, 3..6);
    assert_eq!(restart(&mut world, queue, &mut publisher), accepted(0..6));
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..6));
}

#[test]
fn a_refused_publish_is_not_confirmed_after_the_restart() {
    let mut world = World::new(3, 112);
    let limit =
        vec![("x-max-length".into(), 2.into()), ("x-overflow".into(), "reject-publish".into())];
    let (queue, mut publisher) = single(&mut world, Table(limit));
    publish_unconfirmed(&mut world, &mut publisher, 0..3);
    assert_eq!(restart(&mut world, queue, &mut publisher), [(0, true), (1, true), (2, false)]);
    assert_eq!(drain(&mut world, queue), [0, 1]);
}

#[test]
fn positions_survive_when_a_queue_gains_or_loses_its_mirrors() {
    let mirrored = [("ha-mode", text("nodes")), ("ha-params", nodes())];
    for gains in [true, false] {
        let mut world = World::new(3, 113);
        let (queue, mut publisher) = single(&mut world, Table::default());
        let cell = world.node(0).unwrap().state().queues().get(queue).unwrap();
        if !gains {
            world.set_policy("main", &[("ha-mode", text("all"))]);
            wait_in_sync(&mut world, queue);
            world.set_policy("main", &mirrored);
            world.run_for(500);
        }
        publish_unconfirmed(&mut world, &mut publisher, 0..3);
        match gains {
            true => {
                world.cut(0, 2);
                world.change_policy("main", &mirrored);
            }
            false => world.change_policy("main", &[("max-length", ParameterValue::Integer(99))]),
        }
        world.run_for(200);
        assert!(cell.replica.is_present());
        assert_eq!(restart(&mut world, queue, &mut publisher), accepted(0..3));
        assert_eq!(drain(&mut world, queue), [0, 1, 2], "gains mirrors: {gains}");
    }
}

/// Machines 0 and 2.
fn nodes() -> ParameterValue {
    ParameterValue::List([text("rabbit@0"), text("rabbit@2")].into())
}

/// A client of machine 1 that has published one persistent message.
fn client(world: &mut World, queue: QueueId) -> Client {
    let mut client = Client::new(world.node(1).unwrap(), world.time());
    client.persistent = true;
    client.publish(queue, &["body"]);
    world.pump();
    world.run_for(50);
    client
}

#[test]
fn positions_of_ended_producers_are_not_recovered() {
    let mut world = World::new(3, 114);
    let (queue, mut idle) = single(&mut world, Table::default());
    let (leaves, _stays) = (client(&mut world, queue), client(&mut world, queue));
    assert_eq!(n_positions(&world, queue), 2);
    leaves.leave();
    world.pump();
    world.run_for(50);
    restart(&mut world, queue, &mut idle);
    assert_eq!(n_positions(&world, queue), 1);
    world.crash(1, 0);
    world.start(1);
    restart(&mut world, queue, &mut idle);
    assert_eq!(n_positions(&world, queue), 0);
}

#[test]
fn a_checkpoint_has_the_position_of_every_producer() {
    let mut world = World::new(3, 115);
    let queue = world.declare(0, "main");
    let clients = Vec::from_iter((0..10).map(|_| client(&mut world, queue)));
    let stored = world.node(0).unwrap().remote().positions().stored_positions(queue).0.into_keys();
    let all = clients.iter().map(|client| client.channel.connection.0);
    assert!(stored.map(|producer| producer.channel).eq(all));
}

#[test]
fn no_position_is_written_until_the_feature_level_rises() {
    let mut world = World::at_v0(3, 116);
    let other = world.declare(0, "other");
    let (queue, mut publisher) = single(&mut world, Table::default());
    publisher.publish(&mut world, 0..3);
    world.run_for(50);
    assert_eq!(publisher.answers(), accepted(0..3));
    // The byte after an entry's slot and length is the version of its ops.
    world.store(0).records(&mut |_, record| assert_eq!(record[12], 1)).unwrap();
    retire_records(&mut world, other);
    world.store(0).checkpoints(&mut |_, bytes| assert_eq!(bytes[0], 1)).unwrap();
    world.raise_feature_level();
    world.run_for(50);
    publish_unconfirmed(&mut world, &mut publisher, 3..6);
    assert_eq!(restart(&mut world, queue, &mut publisher), accepted(3..6));
    assert_eq!(drain(&mut world, queue), Vec::from_iter(0..6));
}
