//! Tests that replays, traces and the copies of dead letters stay within the node's memory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_engine::drops::DropCause;
use leveret_engine::{Command, Destination, QueueId, Settlement, Table, Value};
use leveret_frontend::memory::{MemoryLimits, MemoryUse};

use super::{n_ready, settle_all, settle_on, take_numbers, text};
use crate::state::{LetterRoom, PressureReading};
use crate::testing::amqp::{Amqp, Standalone, bind, exchange, short, table};
use crate::testing::{Publisher, World};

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
fn replay_waits_while_the_indexes_outgrow_an_alarm() {
    let (mut broker, queue) = with_long_history();
    for index_bytes in [0, 200] {
        broker.node.state().index_growth().note_above_watermark(index_bytes, 1000);
    }
    let is_answered = begin_bind(&broker);
    broker.pass(60_000);
    assert_eq!((n_ready(&broker.node, queue), is_answered.load(Ordering::SeqCst)), (0, false));

    broker.node.resources().limit_indexes(false);
    for _ in 0..LENGTH {
        broker.pass(100);
        broker.sync();
    }
    assert!(is_answered.load(Ordering::SeqCst));
    assert_eq!(take_numbers(&broker, queue), Vec::from_iter(0..LENGTH));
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

#[test]
fn bind_that_needs_another_long_list_is_refused_while_replays_fill_their_share() {
    let mut broker = Standalone::new();
    broker.apply(exchange(
        "x",
        "x-recent-history",
        &[("x-recent-history-length", Value::Int(3000))],
    ));
    let mut client = broker.connect();
    let mut publish = |broker: &Standalone, n: usize| {
        (0..n).for_each(|_| _ = client.publish("x", "", &[]));
        client.flush(broker.now);
        broker.sync();
    };
    publish(&broker, 3000);
    broker.node.set_memory_limits(MemoryLimits::new(1 << 30, 10_000));
    let bind_to = |broker: &Standalone, name: &str| {
        broker.queue(name, &[]);
        broker.node.propose(bind("x", name), broker.now, Box::new(|_| {}))
    };
    set_room(&broker, -1);
    assert!(bind_to(&broker, "first").is_none());
    assert!(bind_to(&broker, "same list").is_none());
    set_room(&broker, 1 << 20);
    publish(&broker, 1);
    let error = bind_to(&broker, "new list").unwrap().unwrap_err();
    assert!(error.to_string().contains("when earlier binds have been answered"), "{error}");

    set_room(&broker, i64::MAX);
    broker.pass(1000);
    assert!(bind_to(&broker, "new list").is_none_or(|outcome| outcome.is_ok()));
}

/// With [`large_headers`], the copies for this many queues need steps under [`SMALL`].
const N_WIDE: usize = 200;
const SMALL: MemoryLimits = MemoryLimits::new(4 << 20, 1 << 20);

fn large_headers() -> [(&'static str, Value); 3] {
    let padding = text(&"x".repeat(60_000));
    [("n", Value::Long(1)), ("x-deduplication-header", Value::Long(1)), ("padding", padding)]
}

/// Limits the memory, and binds `n` new queues to an exchange.
fn fan_out(broker: &Standalone, exchange: &str, n: usize) -> Vec<QueueId> {
    broker.node.set_memory_limits(SMALL);
    let add = |n: usize| {
        let name = format!("target-{n}");
        let queue = broker.queue(&name, &[]);
        let Command::Bind(mut spec) = bind(exchange, &name) else { unreachable!() };
        spec.key = b"#"[..].into();
        broker.apply(Command::Bind(spec));
        queue
    };
    (0..n).map(add).collect()
}

fn n_copies(broker: &Standalone, queues: &[QueueId]) -> usize {
    queues.iter().map(|queue| n_ready(&broker.node, *queue) as usize).sum()
}

fn n_dropped(broker: &Standalone, cause: DropCause) -> usize {
    let history = broker.node.stats().drops().history.lock();
    history.iter().filter(|(it, _)| it.cause == cause).map(|(it, _)| it.n as usize).sum()
}

fn publish_large(broker: &Standalone, to: (&str, &str), n: usize) {
    let mut client = broker.connect();
    for _ in 0..n {
        client.publish(to.0, to.1, &large_headers()).flush(broker.now);
        broker.sync();
    }
}

/// Leaves the queues room for 17 large copies.
fn limit_room(broker: &Standalone) {
    set_room(broker, 1_000_000);
}

/// Checks that the copies stop at the end of the room, and that each target gets `n` later.
fn assert_steps(mut broker: Standalone, targets: &[QueueId], n: u64) {
    broker.sync();
    broker.pass(100);
    assert!((1..=17).contains(&n_copies(&broker, targets)), "{}", n_copies(&broker, targets));
    set_room(&broker, i64::MAX);
    broker.pass(100);
    assert!(targets.iter().all(|queue| n_ready(&broker.node, *queue) == n));
    broker.pass(5000);
    assert_eq!(n_copies(&broker, targets) as u64, n * targets.len() as u64);
    assert_eq!(broker.node.resources().n_volatile_letters(), 0);
}

#[test]
fn large_trace_goes_in_steps_and_the_next_one_is_counted_as_refused() {
    let broker = Standalone::new();
    let targets = fan_out(&broker, "amq.rabbitmq.trace", N_WIDE);
    broker.apply(Command::SetTracing { vhost: "/".into(), on: true });
    publish_large(&broker, ("", "none"), 2);
    assert_eq!(n_dropped(&broker, DropCause::Refused), N_WIDE);
    limit_room(&broker);
    assert_steps(broker, &targets, 1);
}

#[test]
fn large_replayed_messages_go_in_steps() {
    let broker = Standalone::new();
    broker.apply(exchange("x", "x-recent-history", &[]));
    broker.apply(exchange("wide", "fanout", &[]));
    let targets = fan_out(&broker, "wide", N_WIDE);
    publish_large(&broker, ("x", ""), 2);
    limit_room(&broker);
    let Command::Bind(mut spec) = bind("x", "") else { unreachable!() };
    spec.destination = Destination::Exchange("wide".into());
    assert!(broker.node.propose(Command::Bind(spec), broker.now, Box::new(|_| {})).is_none());
    assert_steps(broker, &targets, 2);
}

/// Rejects `n` large messages of a queue `source`, whose dead-letter exchange is `x`.
fn reject_large(broker: &Standalone, n: usize, room: i64) {
    let source = broker.queue("source", &[("x-dead-letter-exchange", text("x"))]);
    publish_large(broker, ("", "source"), n);
    set_room(broker, room);
    assert_eq!(settle_all(broker, source, Settlement::Reject).len(), n);
    broker.sync();
}

#[test]
fn large_dead_letters_go_in_steps() {
    for (kind, n_passed) in [("fanout", 3), ("x-message-deduplication", 1)] {
        let broker = Standalone::new();
        broker.apply(exchange("x", kind, &[("x-cache-size", Value::Int(9))]));
        let targets = fan_out(&broker, "x", N_WIDE);
        reject_large(&broker, 3, 1_000_000);
        assert_steps(broker, &targets, n_passed);
    }
}

/// Declares the topic `x`, and a queue with [`N_WIDE`] rules that have this action.
fn with_actions(broker: &Standalone, action: &str) -> QueueId {
    broker.node.set_memory_limits(SMALL);
    broker.apply(exchange("x", "x-service-bus-topic", &[]));
    let queue = broker.queue("s", &[]);
    for n in 0..N_WIDE {
        let Command::Bind(mut spec) = bind("x", "s") else { unreachable!() };
        spec.key = n.to_string().as_bytes().into();
        spec.arguments = table(&[("x-sql-action", text(action))]);
        broker.apply(Command::Bind(spec));
    }
    queue
}

#[test]
fn copies_that_rules_make_of_a_large_dead_letter_go_in_steps() {
    let broker = Standalone::new();
    let queue = with_actions(&broker, "SET a = 1");
    reject_large(&broker, 2, 1_000_000);
    assert_steps(broker, &[queue], 2 * N_WIDE as u64);
}

#[test]
fn small_dead_letters_that_pass_another_exchange_wait_for_room() {
    let mut broker = Standalone::new();
    broker.apply(exchange("x", "fanout", &[("alternate-exchange", text("wide"))]));
    broker.apply(exchange("wide", "fanout", &[]));
    let targets = fan_out(&broker, "wide", N_WIDE);
    let source = broker.queue("source", &[("x-dead-letter-exchange", text("x"))]);
    let mut client = broker.connect();
    (0..10).for_each(|n| _ = client.publish("", "source", &[("n", Value::Long(n))]));
    client.flush(broker.now);
    broker.sync();
    set_room(&broker, 1);
    assert_eq!(settle_all(&broker, source, Settlement::Reject).len(), 10);
    broker.sync();
    assert_eq!(n_copies(&broker, &targets), N_WIDE);
    set_room(&broker, i64::MAX);
    broker.pass(1000);
    assert_eq!(take_numbers(&broker, targets[0]), Vec::from_iter(0..10));
}

#[test]
fn large_letter_of_a_group_goes_in_steps() {
    let mut broker = Standalone::new();
    broker.apply(exchange("x", "fanout", &[]));
    let targets = fan_out(&broker, "x", N_WIDE);
    broker.queue("events", &[("x-queue-type", text("stream"))]);
    publish_large(&broker, ("", "events"), 1);
    let group = [("x-stream-group", text("g")), ("x-stream-offset", text("first"))];
    let arguments = table(&[&group[..], &[("x-dead-letter-exchange", text("x"))]].concat());
    let arguments = arguments.to_bytes();
    let length = (arguments.len() as u32).to_be_bytes();
    let mut member = broker.connect();
    member.method(1, (60, 10), &[0, 0, 0, 0, 0, 10, 0]);
    let consume = [&[0, 0][..], &short("events"), &[0, 0], &length, &arguments];
    member.method(1, (60, 20), &consume.concat());
    for _ in 0..5 {
        member.flush(broker.now);
        broker.sync();
        broker.pass(10);
    }
    assert_eq!(member.n_received, 1);
    limit_room(&broker);
    member.method(1, (60, 90), &[&1_u64.to_be_bytes()[..], &[0]].concat());
    member.flush(broker.now);
    assert_steps(broker, &targets, 1);
}

#[test]
fn large_letters_of_a_deleted_queue_go_in_steps_even_after_it_has_given_up() {
    for stall_ms in [0, 61_000] {
        let mut broker = Standalone::new();
        broker.apply(exchange("x", "fanout", &[]));
        let targets = fan_out(&broker, "x", N_WIDE);
        reject_large(&broker, 3, -1);
        broker.apply(Command::DeleteQueue { vhost: "/".into(), name: "source".into(), id: None });
        broker.pass(stall_ms);
        limit_room(&broker);
        assert_steps(broker, &targets, 3);
    }
}

#[test]
fn letters_of_a_deleted_queue_stay_while_the_indexes_outgrow_an_alarm() {
    let mut broker = Standalone::new();
    broker.apply(exchange("x", "fanout", &[]));
    let targets = fan_out(&broker, "x", N_WIDE);
    reject_large(&broker, 3, -1);
    for index_bytes in [0, usize::MAX] {
        broker.node.state().index_growth().note_above_watermark(index_bytes, 1);
    }
    broker.apply(Command::DeleteQueue { vhost: "/".into(), name: "source".into(), id: None });
    set_room(&broker, i64::MAX);
    broker.pass(61_000);
    assert_eq!((n_copies(&broker, &targets), broker.node.resources().n_volatile_letters()), (0, 3));
    broker.node.resources().limit_indexes(false);
    limit_room(&broker);
    assert_steps(broker, &targets, 3);
}

#[test]
fn letter_for_one_queue_does_not_overtake_a_copy_in_the_line() {
    let mut broker = Standalone::new();
    broker.apply(exchange("x", "fanout", &[]));
    let targets = fan_out(&broker, "x", N_WIDE);
    reject_large(&broker, 1, 1_000_000);
    let last = format!("target-{}", N_WIDE - 1);
    let route = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(&last))];
    let kind = [("x-queue-type", text("quorum")), ("x-overflow", text("reject-publish"))];
    let strategy = [("x-dead-letter-strategy", text("at-least-once"))];
    let narrow = broker.queue("narrow", &[&route[..], &kind, &strategy].concat());
    broker.connect().publish("", "narrow", &[("n", Value::Long(2))]).flush(broker.now);
    broker.sync();
    assert_eq!(settle_all(&broker, narrow, Settlement::Reject), [2]);
    broker.sync();
    assert_eq!(broker.node.resources().n_volatile_letters(), N_WIDE as u64 + 1);
    set_room(&broker, i64::MAX);
    broker.pass(100);
    assert_eq!(take_numbers(&broker, targets[N_WIDE - 1]), [1, 2]);
}

/// A cluster whose machine 2 is down. It has [`N_WIDE`] of the queues of the exchange `x`.
struct Outage {
    world: World,
    /// The queues of `x` on machine 0, which come last, and those on machine 2.
    near: Vec<QueueId>,
    far: Vec<QueueId>,
}

impl Outage {
    /// Has machine 0 dead-letter `n` large messages to `x`.
    fn with_letters(n: i64) -> Self {
        let mut world = World::new(3, 122);
        world.commit_topology(0, exchange("x", "fanout", &[]));
        let mut add = |at: usize, n: usize| {
            let name = format!("target-{at}-{n}");
            let queue = world.declare_as(at, &name, Table::default());
            world.commit_topology(0, bind("x", &name));
            queue
        };
        let far = Vec::from_iter((0..N_WIDE).map(|n| add(2, n)));
        let near = Vec::from_iter((0..3).map(|n| add(0, n)));
        let arguments = [("x-dead-letter-exchange", text("x")), ("x-message-ttl", Value::Long(10))];
        world.declare_as(0, "source", table(&arguments));
        world.node(0).unwrap().set_memory_limits(SMALL);
        let mut client = Amqp::connect(world.node(0).unwrap(), world.time());
        world.crash(2, 0);
        for n in 0..n {
            let [.., padding] = large_headers();
            client.publish("", "source", &[("n", Value::Long(n)), padding]).flush(world.time());
            world.pump();
        }
        world.run_for(20_000);
        Self { world, near, far }
    }

    fn lengths(&self, at: usize, queues: &[QueueId]) -> BTreeSet<u64> {
        queues.iter().map(|queue| n_ready(self.world.node(at).unwrap(), *queue)).collect()
    }
}

#[test]
fn large_letters_skip_the_queues_of_an_unavailable_node() {
    let mut cluster = Outage::with_letters(3);
    assert_eq!(cluster.lengths(0, &cluster.near), [3].into());
    let used = cluster.world.node(0).unwrap().memory().used();
    assert!(used < SMALL.total, "{used}");
    cluster.world.start(2);
    cluster.world.run_for(60_000);
    assert_eq!(cluster.lengths(0, &cluster.near), [3].into());
    assert_eq!(cluster.lengths(2, &cluster.far), [3].into());
    let node = cluster.world.node(2).unwrap();
    for queue in [cluster.far[0], cluster.far[N_WIDE - 1]] {
        assert_eq!(settle_on(node, cluster.world.time(), queue, Settlement::Ack), [0, 1, 2]);
    }
}

#[test]
fn copies_for_an_unavailable_node_end_with_its_queues() {
    let mut cluster = Outage::with_letters(3);
    for n in 0..N_WIDE {
        let name = format!("target-2-{n}").into();
        cluster
            .world
            .commit_topology(0, Command::DeleteQueue { vhost: "/".into(), name, id: None });
    }
    cluster.world.run_for(60_000);
    let node = cluster.world.node(0).unwrap();
    assert_eq!(node.resources().n_volatile_letters(), 0);
    assert_eq!(node.memory().used_for(MemoryUse::Unstored), 0);
}

#[test]
fn letters_of_a_deleted_queue_for_an_unavailable_one_leave_room_for_others() {
    let mut world = World::new(3, 123);
    world.commit_topology(0, exchange("x", "fanout", &[]));
    world.declare_as(2, "far", Table::default());
    world.commit_topology(0, bind("x", "far"));
    let arguments = [("x-dead-letter-exchange", text("x")), ("x-message-ttl", Value::Long(10_000))];
    let source = world.declare_as(0, "source", table(&arguments));
    world.body_bytes = 3_000;
    Publisher::connect(&world, 0, source).publish(&mut world, 0..4000);
    let node = world.node(0).unwrap().clone();
    node.set_memory_limits(SMALL);
    world.crash(2, 0);
    world.run_for(12_000);
    let name = "source".into();
    world.commit_topology(0, Command::DeleteQueue { vhost: "/".into(), name, id: None });
    world.run_for(20_000);
    let unstored = node.memory().used_for(MemoryUse::Unstored);
    assert!((SMALL.total / 2..SMALL.total).contains(&unstored), "{unstored}");
    assert!(LetterRoom(node.state()).has_room_for_copies());
}
