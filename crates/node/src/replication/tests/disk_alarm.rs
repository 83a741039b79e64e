//! Tests that a disk alarm on any node holds a backlog's letters back, but not from consumers.

use leveret_cluster::replication::RESEND_AFTER_MS;
use leveret_engine::{QueueId, Settlement, Value};

use super::{text, wait_in_sync};
use crate::testing::amqp::{Standalone, bind, exchange, table};
use crate::testing::{Publisher, World, drain, get};

const N: u32 = 12;

/// Two messages make a grant.
const BODY_BYTES: usize = 200_000;

const TTL_MS: u64 = 20_000;

/// Returns a cluster with an expired backlog on machine 0, that queue, and its dead-letter queue on
/// machine 1. Machine `alarmed` is low on disk.
fn expired(is_mirrored: bool, alarmed: usize) -> (World, QueueId, QueueId) {
    let mut world = World::new(3, 7);
    if is_mirrored {
        ["main", "dead"].iter().for_each(|it| world.set_policy(it, &[("ha-mode", text("all"))]));
    }
    let arguments = [
        ("x-dead-letter-exchange", "".into()),
        ("x-dead-letter-routing-key", "dead".into()),
        ("x-message-ttl", Value::Long(TTL_MS as i64)),
    ];
    let (target, source) =
        (world.declare(1, "dead"), world.declare_as(0, "main", table(&arguments)));
    if is_mirrored {
        [source, target].into_iter().for_each(|queue| wait_in_sync(&mut world, queue));
    }
    world.body_bytes = BODY_BYTES;
    Publisher::connect(&world, 0, source).publish(&mut world, 0..N);
    world.node(alarmed).unwrap().set_alarm(Some("low on disk".into()));
    world.run_for(TTL_MS + 5_000);
    (world, source, target)
}

fn n_ready(world: &World, queue: QueueId) -> u64 {
    let leader = world.node(world.leader(queue).unwrap()).unwrap();
    leader.state().queues().get(queue).unwrap().queue.lock().counts().ready
}

#[test]
fn backlog_stays_until_the_alarm_ends() {
    for (is_mirrored, alarmed) in [(true, 0), (true, 2), (false, 1)] {
        let (mut world, source, target) = expired(is_mirrored, alarmed);
        assert_eq!([source, target].map(|queue| n_ready(&world, queue)), [u64::from(N) - 2, 2]);
        assert_eq!(get(&mut world, 0, source, Some(Settlement::Ack)), Some((2, false)));
        world.node(alarmed).unwrap().set_alarm(None);
        world.run_for(1_000);
        assert_eq!(n_ready(&world, source), 0);
        assert_eq!(drain(&mut world, target), Vec::from_iter((0..N).filter(|it| *it != 2)));
    }
}

#[test]
fn consumers_of_the_dead_letter_queue_drain_the_backlog_during_the_alarm() {
    for (is_mirrored, alarmed) in [(true, 0), (true, 2), (false, 0)] {
        let (mut world, _, target) = expired(is_mirrored, alarmed);
        let mut all = Vec::new();
        for _ in 0..N / 2 {
            all.extend(drain(&mut world, target));
            // A follower of the target learns of the acks with its leader's next message.
            world.run_for(RESEND_AFTER_MS);
        }
        assert_eq!(all, Vec::from_iter(0..N));
    }
}

#[test]
fn due_messages_wait_while_the_disk_has_no_space_to_spare() {
    let mut broker = Standalone::new();
    let queue = broker.queue("q", &[]);
    broker.apply(exchange("later", "x-delayed-message", &[("x-delayed-type", "fanout".into())]));
    broker.apply(bind("later", "q"));
    broker.connect().publish("later", "", &[("x-delay", Value::Int(1000))]).flush(broker.now);
    broker.node.set_alarm(Some("low on disk".into()));
    for (free, n_ready) in [(16 << 20, 0), (17 << 20, 1)] {
        broker.node.set_disk_free(Some(free));
        broker.pass(5_000);
        let cell = broker.node.state().queues().get(queue).unwrap();
        assert_eq!(cell.queue.lock().counts().ready, n_ready);
    }
}
