//! Tests that a target which refuses, or is unavailable, delays no other target of a delayed
//! message exchange or a dead-letter exchange, and that deduplication spares retried messages.

mod copies;
mod schedules;
mod service_bus;

use leveret_engine::parameter::ParameterValue;
use leveret_engine::{QueueId, SeqRange, Settle, Settlement, Table, Timestamp, Value};
use leveret_frontend::memory::MemoryLimits;

use crate::node::Node;
use crate::state::Turn;
use crate::testing::amqp::{Standalone, bind, exchange, table};
use crate::testing::{Publisher, World, drain};

fn text(value: &str) -> Value {
    Value::LongString(value.into())
}

fn n_ready(node: &Node, queue: QueueId) -> u64 {
    node.state().queues().get(queue).unwrap().queue.lock().counts().ready
}

/// Acks the ready messages of a queue, and returns their headers `n`.
fn take_numbers(broker: &Standalone, queue: QueueId) -> Vec<i64> {
    settle_all(broker, queue, Settlement::Ack)
}

fn settle_all(broker: &Standalone, queue: QueueId, how: Settlement) -> Vec<i64> {
    settle_on(&broker.node, broker.now, queue, how)
}

fn settle_on(node: &Node, now: Timestamp, queue: QueueId, how: Settlement) -> Vec<i64> {
    let (cell, mut turn) = (node.state().queues().get(queue).unwrap(), Turn::new(now));
    let numbers = node.executor().with_queue(&cell, &mut turn, |queue, fx| {
        let take = || {
            let (delivery, _) = queue.get(now, fx)?;
            let range = SeqRange { first: delivery.first_seq, n: 1 };
            queue.settle(&[Settle { consumer: None, range, how }], now, fx);
            let properties = delivery.block.record(delivery.first).properties();
            let field = properties.windows(11).find(|field| field.starts_with(b"\x01nl"))?;
            Some(i64::from_be_bytes(*field.last_chunk()?))
        };
        std::iter::from_fn(take).collect()
    });
    node.dispatcher().finish(&mut turn);
    numbers
}

/// Binds a short queue and an unlimited one to the exchange `x`, publishes through `(to, key)`, and
/// checks what both receive.
fn assert_isolated(mut broker: Standalone, (to, key): (&str, &str)) {
    let limit = [("x-max-length", Value::Long(500)), ("x-overflow", text("reject-publish"))];
    let (full, free) = (broker.queue("full", &limit), broker.queue("free", &[]));
    broker.apply(bind("x", "full"));
    broker.apply(bind("x", "free"));
    let mut client = broker.connect();
    for n in 0..3000 {
        client.publish(to, key, &[("x-delay", Value::Long(10)), ("n", Value::Long(n))]);
    }
    client.flush(broker.now);
    broker.sync();
    broker.pass(20);
    assert_eq!(take_numbers(&broker, free), Vec::from_iter(0..3000));
    let mut numbers = Vec::new();
    for _ in 0..6 {
        broker.pass(3000);
        numbers.extend(take_numbers(&broker, full));
    }
    assert_eq!(numbers, Vec::from_iter(0..3000));
    assert_eq!(n_ready(&broker.node, free), 0, "retries go only to the queue that refused");
}

#[test]
fn full_target_of_a_delayed_exchange_delays_no_other() {
    let broker = Standalone::new();
    broker.apply(exchange("x", "x-delayed-message", &[("x-delayed-type", text("fanout"))]));
    assert_isolated(broker, ("x", ""));
}

#[test]
fn full_target_of_at_least_once_dead_letters_delays_no_other() {
    let broker = Standalone::new();
    broker.apply(exchange("x", "fanout", &[]));
    let arguments = [
        ("x-queue-type", text("quorum")),
        ("x-overflow", text("reject-publish")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-dead-letter-exchange", text("x")),
        ("x-message-ttl", Value::Long(10)),
    ];
    broker.queue("source", &arguments);
    assert_isolated(broker, ("", "source"));
}

#[test]
fn letters_of_many_queues_for_an_unavailable_target_stay_within_the_budget() {
    const BUDGET_BYTES: usize = 1 << 20;
    let mut world = World::new(3, 120);
    world.body_bytes = 10_000;
    world.commit_topology(0, exchange("x", "fanout", &[]));
    let (near, far) = (world.declare(0, "near"), world.declare_as(2, "far", Table::default()));
    world.commit_topology(0, bind("x", "near"));
    world.commit_topology(0, bind("x", "far"));
    let arguments = [("x-dead-letter-exchange", text("x")), ("x-message-ttl", Value::Long(1000))];
    for n in 0..20 {
        let source = world.declare_as(0, &format!("source-{n}"), table(&arguments));
        Publisher::connect(&world, 0, source).publish(&mut world, 0..20);
    }
    let node = world.node(0).unwrap().clone();
    node.set_memory_limits(MemoryLimits::new(BUDGET_BYTES, BUDGET_BYTES));
    world.crash(2, 0);
    world.run_for(20_000);
    assert!(node.memory().used() < BUDGET_BYTES, "{}", node.memory().used());
    assert_eq!(n_ready(&node, near), 400);
    world.start(2);
    world.run_for(30_000);
    assert_eq!([n_ready(&node, near), n_ready(world.node(2).unwrap(), far)], [400, 400]);
}

#[test]
fn unavailable_target_of_dead_letters_delays_no_other() {
    let mut world = World::new(3, 120);
    world.commit_topology(0, exchange("x", "fanout", &[]));
    let arguments = [("x-dead-letter-exchange", text("x")), ("x-message-ttl", Value::Long(10))];
    let source = world.declare_as(0, "main", table(&arguments));
    let (near, far) = (world.declare(0, "near"), world.declare_as(2, "far", Table::default()));
    world.commit_topology(0, bind("x", "near"));
    world.commit_topology(0, bind("x", "far"));
    world.crash(2, 0);
    world.run_for(10_000);
    Publisher::connect(&world, 0, source).publish(&mut world, 0..3000);
    world.run_for(1000);
    assert_eq!(n_ready(world.node(0).unwrap(), near), 3000);
    world.start(2);
    world
        .run_until("all arrived", |world| world.node(2).is_some_and(|it| n_ready(it, far) == 3000));
    world.run_for(6000);
    assert_eq!(drain(&mut world, far), Vec::from_iter(0..3000));
    assert_eq!(drain(&mut world, near), Vec::from_iter(0..3000));
}

#[test]
fn retried_letter_is_not_dead_lettered_by_a_full_target_on_another_node() {
    for source_type in ["classic", "quorum"] {
        let mut world = World::new(3, 121);
        let dead_letters_to =
            |key| [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text(key))];
        let limit = [("x-max-length", Value::Long(1)), ("x-overflow", text("reject-publish-dlx"))];
        let dead = world.declare_as(2, "dead", Table::default());
        let full = world.declare_as(2, "full", table(&[limit, dead_letters_to("dead")].concat()));
        let strategy = ParameterValue::String("at-least-once".into());
        world.set_policy("source", &[("dead-letter-strategy", strategy)]);
        let own = [("x-queue-type", text(source_type)), ("x-message-ttl", Value::Long(10))];
        let source = world.declare_as(0, "source", table(&[own, dead_letters_to("full")].concat()));
        Publisher::connect(&world, 0, source).publish(&mut world, 0..2);
        world.run_for(3000);
        let ready = |world: &World| [full, dead].map(|id| n_ready(world.node(2).unwrap(), id));
        assert_eq!(ready(&world), [1, 0]);
        assert_eq!(world.node(2).unwrap().purge_queue("/", "full", world.time()), Ok(1));
        world.run_for(3000);
        assert_eq!(ready(&world), [1, 0]);
    }
}

#[test]
fn retried_message_is_no_duplicate_of_itself() {
    let key = |n| [("n", Value::Long(n)), ("x-deduplication-header", Value::Long(n))];
    let to = |exchange| {
        let strategy = ("x-dead-letter-strategy", text("at-least-once"));
        let kind = [("x-queue-type", text("quorum")), ("x-overflow", text("reject-publish"))];
        [&kind[..], &[strategy, ("x-dead-letter-exchange", text(exchange))]].concat()
    };
    let (on, size) = (("x-message-deduplication", true.into()), ("x-cache-size", Value::Int(99)));
    for place in ["queue", "window", "entry", "dead-letter exchange"] {
        let mut broker = Standalone::new();
        for (name, its_place) in [("in", "entry"), ("out", "dead-letter exchange")] {
            broker.apply(if place == its_place {
                exchange(name, "x-message-deduplication", std::slice::from_ref(&size))
            } else {
                exchange(name, "fanout", &[])
            });
        }
        let own = match place {
            "queue" => vec![on.clone()],
            "window" => vec![on.clone(), size.clone()],
            _ => Vec::new(),
        };
        let work = broker.queue("work", &[to("out"), own].concat());
        broker.queue("retry", &[to("in"), vec![("x-message-ttl", Value::Long(10))]].concat());
        broker.apply(bind("in", "work"));
        broker.apply(bind("out", "retry"));
        if place == "queue" {
            // A full target keeps the dead letters in their queue.
            let limit = [("x-max-length", Value::Long(1)), ("x-overflow", text("reject-publish"))];
            broker.queue("audit", &limit);
            broker.apply(bind("out", "audit"));
        }
        let mut client = broker.connect();
        [0, 1, 2, 1].into_iter().for_each(|n| _ = client.publish("in", "", &key(n)));
        client.flush(broker.now);
        broker.sync();
        for round in 0..4 {
            let is_unfiltered = round == 0 && place == "dead-letter exchange";
            let expected = &[0, 1, 2, 1][..3 + usize::from(is_unfiltered)];
            assert_eq!(settle_all(&broker, work, Settlement::Reject), expected, "{place} {round}");
            broker.sync();
            broker.pass(100);
        }
    }
}

#[test]
fn letter_that_one_target_of_a_deduplication_exchange_refuses_reaches_the_other_once() {
    let mut broker = Standalone::new();
    broker.apply(exchange("x", "x-message-deduplication", &[("x-cache-size", Value::Int(99))]));
    let arguments = [
        ("x-queue-type", text("quorum")),
        ("x-overflow", text("reject-publish")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-dead-letter-exchange", text("x")),
    ];
    let work = broker.queue("work", &arguments);
    let free = broker.queue("free", &[]);
    broker
        .queue("full", &[("x-max-length", Value::Long(0)), ("x-overflow", text("reject-publish"))]);
    broker.apply(bind("x", "free"));
    broker.apply(bind("x", "full"));
    let mut client = broker.connect();
    for n in 0..5 {
        let headers = [("x-deduplication-header", Value::Long(n)), ("n", Value::Long(n))];
        client.publish("", "work", &headers).flush(broker.now);
        broker.sync();
        assert_eq!(settle_all(&broker, work, Settlement::Reject), [n]);
        broker.sync();
        broker.pass(3000);
    }
    assert_eq!(take_numbers(&broker, free), Vec::from_iter(0..5));
}

#[test]
fn retried_letter_is_not_also_dead_lettered_by_its_full_target() {
    let mut broker = Standalone::new();
    let dead = broker.queue("dead", &[]);
    let arguments = [
        ("x-max-length", Value::Int(1)),
        ("x-overflow", "reject-publish-dlx".into()),
        ("x-dead-letter-exchange", "".into()),
        ("x-dead-letter-routing-key", "dead".into()),
    ];
    let full = broker.queue("full", &arguments);
    broker.apply(exchange("later", "x-delayed-message", &[("x-delayed-type", "fanout".into())]));
    broker.apply(bind("later", "full"));
    let mut client = broker.connect();
    client.publish("", "full", &[]).publish("later", "", &[("x-delay", Value::Int(100))]);
    client.flush(broker.now);
    broker.pass(5_000);
    assert_eq!(broker.node.purge_queue("/", "full", broker.now), Ok(1));
    broker.pass(5_000);
    let n_ready = |id| broker.node.state().queues().get(id).unwrap().queue.lock().counts().ready;
    assert_eq!([full, dead].map(n_ready), [1, 0]);
}
