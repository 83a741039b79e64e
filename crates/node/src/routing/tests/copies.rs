//! Tests that replays and traces stay within the node's memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_engine::{Command, QueueId, Value};
use leveret_frontend::memory::MemoryUse;

use super::{n_ready, take_numbers};
use crate::state::PressureReading;
use crate::testing::amqp::{Standalone, bind, exchange};

const LENGTH: i64 = 300;

/// Returns a broker whose exchange `x` has a history of several steps, and an unbound queue `q`.
fn with_long_history() -> (Standalone, QueueId) {
    let broker = Standalone::new();
    let length = [("x-recent-history-length", Value::Long(LENGTH))];
    broker.apply(exchange("x", "x-recent-history", &length));
    let mut client = broker.connect();
    for n in 0..LENGTH {
        client.publish_body(("x", ""), &[("n", Value::Long(n))], None, &[0; 10_000]);
        client.flush(broker.now);
        broker.sync();
    }
    broker.node.state().journal().set_backlog_max(0);
    let queue = broker.queue("q", &[]);
    (broker, queue)
}

/// Binds `q`, and returns a flag that is set when the bind is answered.
fn begin_bind(broker: &Standalone) -> Arc<AtomicBool> {
    let is_answered = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_answered);
    let done = Box::new(move |outcome: Result<_, _>| flag.store(outcome.is_ok(), Ordering::SeqCst));
    assert!(broker.node.propose(bind("x", "q"), broker.now, done).is_none());
    is_answered
}

fn set_room(broker: &Standalone, room: i64) {
    broker.node.state().journal().set_pressure(PressureReading { is_behind: false, room });
}

#[test]
fn only_its_bind_waits_for_a_replay_without_room() {
    let (mut broker, queue) = with_long_history();
    let mut publisher = broker.connect();
    set_room(&broker, 1_000_000);
    let is_answered = begin_bind(&broker);
    assert!(publisher.publish("", "none", &[]).send(broker.now));
    broker.pass(60_000);
    assert!((1..=100).contains(&n_ready(&broker.node, queue)));
    assert!(!is_answered.load(Ordering::SeqCst));

    set_room(&broker, i64::MAX);
    broker.pass(1000);
    assert!(is_answered.load(Ordering::SeqCst));
    publisher.publish("x", "", &[("n", Value::Long(LENGTH))]).flush(broker.now);
    broker.sync();
    assert_eq!(take_numbers(&broker, queue), Vec::from_iter(0..=LENGTH));
}

#[test]
fn unbind_ends_a_replay() {
    let (mut broker, queue) = with_long_history();
    set_room(&broker, -1);
    let is_answered = begin_bind(&broker);
    let Command::Bind(spec) = bind("x", "q") else { unreachable!() };
    broker.apply(Command::Unbind(spec));
    set_room(&broker, i64::MAX);
    broker.pass(1000);
    assert!(is_answered.load(Ordering::SeqCst));
    assert_eq!(n_ready(&broker.node, queue), 0);
    assert_eq!(broker.node.resources().n_unreplayed(), 0);
}

#[test]
fn traced_body_counts_in_the_budget_until_its_trace_is_gone() {
    const BODY_BYTES: usize = 100_000;
    let broker = Standalone::new();
    broker.queue("traces", &[]);
    let Command::Bind(mut spec) = bind("amq.rabbitmq.trace", "traces") else { unreachable!() };
    spec.key = b"#"[..].into();
    broker.apply(Command::Bind(spec));
    broker.apply(Command::SetTracing { vhost: "/".into(), on: true });
    let counted = || broker.node.state().memory().used_for(MemoryUse::Messages);
    // The message itself is unroutable.
    broker.connect().publish_body(("", "none"), &[], None, &vec![0; BODY_BYTES]).flush(broker.now);
    broker.sync();
    assert_eq!(counted(), BODY_BYTES);
    broker.node.purge_queue("/", "traces", broker.now).unwrap();
    broker.sync();
    assert_eq!(counted(), 0);
}
