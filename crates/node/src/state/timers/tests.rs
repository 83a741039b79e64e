//! Tests that each queue has at most one timer, however its deadline changes.

use leveret_engine::{Command, ParameterValue, Value};

use super::*;
use crate::testing::amqp::Standalone;
use crate::testing::{Publisher, World};

#[test]
fn earlier_deadline_replaces_the_later_one() {
    let (timers, armed, timer) = (Timers::default(), Armed::default(), Timer::Queue(QueueId(1)));
    for at in (1..=100).rev() {
        timers.arm(timer, &armed, Some(Timestamp(at)));
    }
    timers.arm(timer, &armed, Some(Timestamp(50)));
    assert_eq!(timers.next(Waker::noop()), Some(Timestamp(1)));
    assert_eq!(timers.due(Timestamp(1000)), [timer]);
}

#[test]
fn deleted_queue_leaves_no_timer() {
    let mut broker = Standalone::new();
    for _ in 0..10 {
        broker.queue("q", &[("x-expires", Value::Int(3_600_000))]);
        broker.connect().publish("", "q", &[]).flush(broker.now);
        broker.apply(Command::DeleteQueue { vhost: "/".into(), name: "q".into(), id: None });
    }
    broker.pass(60_000);
    assert_eq!(broker.node.next_deadline(Waker::noop()), None);
}

#[test]
fn trickle_of_messages_does_not_multiply_the_timers_of_a_mirrored_queue() {
    let mut world = World::new(3, 1);
    world.set_policy("main", &[("ha-mode", ParameterValue::String("all".into()))]);
    let queue = world.declare(0, "main");
    let mut publisher = Publisher::connect(&world, 0, queue);
    for number in 0..50 {
        publisher.publish(&mut world, [number]);
        world.run_for(1200);
    }
    assert_eq!(publisher.answers().len(), 50);
    for index in 0..3 {
        let inner = world.node(index).unwrap().state().timers().inner.lock();
        let n = inner.by_time.iter().filter(|(_, timer)| *timer == Timer::Queue(queue)).count();
        assert!(n <= 1, "node {index} has {n} timers for one queue");
    }
}
