//! Tests parked messages, also across a kill: dead letters without a target, delayed retries and
//! delayed messages. Also covers deduplication, the recent-history exchange and the event exchange.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{
    AMQPValue, Broker, Client, FieldTable, Folder, Management, Message, Options, Outgoing,
    Stopwatch, TIMEOUT, arguments, basic, eventually, exchange, queue, text,
};
use rustix::process::Signal;
use std::time::Duration;

/// Builds a persistent message with the headers that `put` writes.
fn with_header(
    exchange: &str,
    key: &str,
    number: u64,
    put: impl FnOnce(&mut TableWriter<'_>),
) -> Outgoing {
    let mut headers = Vec::new();
    put(&mut TableWriter::new(&mut headers));
    let properties = PropertiesWriter {
        headers: Some(&headers),
        delivery_mode: Some(2),
        ..PropertiesWriter::default()
    };
    Outgoing::new(exchange, key, number.to_be_bytes()).with(&properties)
}

fn ready(client: &mut Client, name: &str) -> u32 {
    client.counts(1, name).0
}

fn wait_for_count(client: &mut Client, name: &str, n: u32) {
    let what = format!("{n} messages in {name}");
    eventually(&what, TIMEOUT, || (ready(client, name) == n).then_some(()));
}

#[test]
fn dead_letters_wait_for_a_target_and_survive_a_kill() {
    let folder = Folder::new("letters");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let table = arguments([
        ("x-queue-type", text("quorum")),
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("dead")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-overflow", text("reject-publish")),
    ]);
    client.declare_durable(1, "work", table);
    for number in 0..5 {
        client.publish_confirmed(1, &Outgoing::number("work", number));
    }
    for _ in 0..3 {
        let message = client.get(1, "work", false).unwrap();
        client.reject(1, message.delivery_tag, false);
    }
    // This confirm proves that the channel's earlier rejects are on disk.
    client.publish_confirmed(1, &Outgoing::number("work", 5));
    assert_eq!(ready(&mut client, "work"), 3);
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(ready(&mut client, "work"), 3, "rejected messages must stay parked");
    client.declare_durable(1, "dead", FieldTable::default());
    wait_for_count(&mut client, "dead", 3);
    let numbers: Vec<_> = (0..3).map(|_| client.get(1, "dead", true).unwrap().number()).collect();
    assert_eq!(numbers, [0, 1, 2]);
}

#[test]
fn bulk_rejects_reach_a_fan_out_although_their_queue_ends_and_the_broker_stops() {
    const N_MESSAGES: u32 = 20_000;
    const TARGETS: [&str; 3] = ["a", "b", "c"];
    for is_deleted in [true, false] {
        let folder = Folder::new("last-letters");
        let paging = Options::default().set("LEVERET_RESOURCES_MESSAGE_MEMORY", "1MB");
        let Some(broker) = folder.broker(paging) else { return };
        let mut client = Client::connect(&broker);
        for target in TARGETS {
            client.declare_durable(1, target, FieldTable::default());
            let exchange = "amq.fanout".into();
            client.call(1, queue::Bind { queue: target.into(), exchange, ..Default::default() });
        }
        let arguments = arguments([("x-dead-letter-exchange", text("amq.fanout"))]);
        client.call(1, queue::Declare { queue: "work".into(), arguments, ..Default::default() });
        let mut message = with_header("", "work", 0, |_| {});
        message.set_body(&[0; 500]);
        (0..N_MESSAGES).for_each(|_| client.publish(1, &message));
        client.consume(1, "work", "", false);
        (0..N_MESSAGES).for_each(|_| _ = client.next_message(1));
        client.nack(1, N_MESSAGES.into(), true, false);
        if is_deleted {
            client.call(1, queue::Delete { queue: "work".into(), ..Default::default() });
        }
        client.close();
        broker.signal(Signal::TERM);
        assert!(broker.wait().0.success());
        let broker = folder.open().unwrap();
        let mut client = Client::connect(&broker);
        assert_eq!(TARGETS.map(|target| ready(&mut client, target)), [N_MESSAGES; 3]);
    }
}

#[test]
fn failed_deliveries_are_retried_with_increasing_delay() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    for kind in ["quorum", "classic"] {
        let table = arguments([
            ("x-queue-type", text(kind)),
            ("x-delayed-retry-type", text("failed")),
            ("x-delayed-retry-min", AMQPValue::LongInt(150)),
            ("x-delayed-retry-max", AMQPValue::LongInt(5000)),
        ]);
        client.declare_durable(1, kind, table);
        client.publish(1, &Outgoing::number(kind, 7));
        assert!(client.next_confirm(1).2);
        client.consume(1, kind, kind, false);
        let mut message = client.next_message(1);
        for failures in 1..4 {
            let clock = Stopwatch::start();
            client.reject(1, message.delivery_tag, true);
            message = client.next_message(1);
            let waited = clock.elapsed();
            // The broker's clock has millisecond resolution, so the wait can be up to 1 ms short.
            let least = Duration::from_millis(failures * 150 - 1);
            assert!(waited >= least, "{kind}: {waited:?}");
        }
        let count = message.headers().get("x-delivery-count").and_then(|value| value.as_i64());
        assert_eq!((message.number(), count), (7, Some(3)));
        client.ack(1, message.delivery_tag, false);
        let cancel = basic::Cancel { consumer_tag: kind.into(), ..basic::Cancel::default() };
        client.call(1, cancel);
    }
}

fn deduplicated(number: u64, key: &str) -> Outgoing {
    with_header("", "once", number, |headers| headers.string("x-deduplication-header", key))
}

#[test]
fn deduplication_state_survives_a_kill() {
    let folder = Folder::new("once");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let table = arguments([("x-message-deduplication", AMQPValue::Boolean(true))]);
    client.declare_durable(1, "once", table);
    for (number, key) in [(0, "a"), (1, "b"), (2, "a")] {
        client.publish_confirmed(1, &deduplicated(number, key));
    }
    assert_eq!(ready(&mut client, "once"), 2);
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.publish_confirmed(1, &deduplicated(3, "b"));
    client.publish_confirmed(1, &deduplicated(4, "c"));
    let numbers: Vec<_> = (0..3).map(|_| client.get(1, "once", true).unwrap().number()).collect();
    assert_eq!(numbers, [0, 1, 4]);
    client.publish_confirmed(1, &deduplicated(5, "a"));
    assert_eq!(client.get(1, "once", true).unwrap().number(), 5, "key `a` has left the queue");
}

#[test]
fn delayed_messages_survive_a_kill_are_never_early_and_can_be_cancelled() {
    let folder = Folder::new("delayed");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let declare = exchange::Declare {
        exchange: "later".into(),
        kind: "x-delayed-message".into(),
        durable: true,
        arguments: arguments([("x-delayed-type", text("direct"))]),
        ..exchange::Declare::default()
    };
    client.call(1, declare);
    client.declare_durable(1, "due", FieldTable::default());
    let bind = queue::Bind {
        queue: "due".into(),
        exchange: "later".into(),
        routing_key: "k".into(),
        ..queue::Bind::default()
    };
    client.call(1, bind);
    let clock = Stopwatch::start();
    for (number, delay) in [(1, 1200), (2, 600), (3, 1_000_000), (4, 900_000)] {
        let message = with_header("later", "k", number, |headers| headers.long("x-delay", delay));
        client.publish_later(1, &message);
    }
    // A slow fsync between the first two would change the order of their due times.
    client.flush_publishes();
    client.all_confirmed(1, 1, 4);
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    client.consume(1, "due", "t", true);
    for (number, delay) in [(2, 600), (1, 1200)] {
        let message: Message = client.next_message(1);
        assert_eq!(message.number(), number);
        // The broker's clock has millisecond resolution, so the wait can be up to 1 ms short.
        assert!(clock.elapsed() >= Duration::from_millis(delay - 1), "{number} came early");
    }
    let api = Management(broker.management());
    let path = "/api/leveret/exchanges/%2F/later/delayed";
    let waiting = api.get(path);
    let shown = |at: usize| (&waiting[at]["routing_key"], &waiting[at]["payload_bytes"]);
    assert_eq!(waiting.as_array().unwrap().len(), 2, "{waiting}");
    assert_eq!(shown(0), (&"k".into(), &8.into()));
    assert_eq!(waiting[0]["properties"]["headers"]["x-delay"], 900_000, "the soonest comes first");
    let one = format!("{path}/{}", waiting[0]["id"]);
    assert_eq!(api.request("DELETE", &one, "").0, 204);
    assert_eq!(api.request("DELETE", &one, "").0, 404);
    let purge = queue::Purge { queue: "amq.delayed.later".into(), ..queue::Purge::default() };
    assert_eq!(client.call(1, purge).message_count, 1);
}

#[test]
fn recent_messages_of_a_durable_exchange_survive_a_kill() {
    let folder = Folder::new("history");
    // Data older than the latest 128 KiB is flushed to chunks, which the restart has to read.
    let small = || Options::default().set("LEVERET_FAILPOINT", "window:131072,buffers:131072");
    let Some(broker) = folder.broker(small()) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let declare = exchange::Declare {
        exchange: "recent".into(),
        kind: "x-recent-history".into(),
        durable: true,
        arguments: arguments([("x-recent-history-length", AMQPValue::LongInt(3))]),
        ..exchange::Declare::default()
    };
    client.call(1, declare);
    for number in 1..5 {
        client.publish_confirmed(1, &with_header("recent", "k", number, |_| ()));
    }
    client.declare_durable(1, "other", FieldTable::default());
    let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    for _ in 0..20 {
        let large = Outgoing::new("", "other", vec![0; 50_000]);
        client.publish_confirmed(1, &large.with(&persistent));
    }
    // Transient messages are retained too.
    client.publish_confirmed(1, &Outgoing::new("recent", "k", 5_u64.to_be_bytes()));
    let assert_history = |client: &mut Client, name: &str, expected: &[u64]| {
        client.declare_durable(1, name, FieldTable::default());
        let bind =
            queue::Bind { queue: name.into(), exchange: "recent".into(), ..queue::Bind::default() };
        client.call(1, bind);
        wait_for_count(client, name, expected.len() as u32);
        let numbers: Vec<_> =
            expected.iter().map(|_| client.get(1, name, true).unwrap().number()).collect();
        assert_eq!(numbers, expected);
    };
    assert_history(&mut client, "before", &[3, 4, 5]);
    broker.kill();
    let broker = folder.broker(small()).unwrap();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    assert_history(&mut client, "after", &[3, 4, 5]);
    client.publish_confirmed(1, &with_header("recent", "k", 6, |_| ()));
    assert_history(&mut client, "later", &[4, 5, 6]);
    client.call(1, exchange::Delete { exchange: "recent".into(), ..exchange::Delete::default() });
    assert!(
        !Management(broker.management()).get("/api/queues").to_string().contains("amq.history")
    );
}

#[test]
fn event_exchange_publishes_queue_and_connection_events() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let mut client = Client::connect(&broker);
    let events = client.declare_exclusive(1);
    let bind = queue::Bind {
        queue: events.as_str().into(),
        exchange: "amq.rabbitmq.event".into(),
        routing_key: "#".into(),
        ..queue::Bind::default()
    };
    client.call(1, bind);
    client.consume(1, &events, "events", true);
    client.open(2);
    let declare = queue::Declare { queue: "told".into(), ..queue::Declare::default() };
    client.call(2, declare);
    let delete = queue::Delete { queue: "told".into(), ..queue::Delete::default() };
    client.call(2, delete);
    Client::connect(&broker).close();
    let wanted = ["queue.created", "queue.deleted", "connection.created", "connection.closed"];
    let mut seen = Vec::new();
    while seen.len() < wanted.len() {
        let message = client.next_message(1);
        if let Some(key) = wanted.iter().find(|key| **key == message.routing_key) {
            if key.starts_with("queue") {
                assert_eq!(message.header_text("name").as_deref(), Some("told"));
                assert_eq!(message.header_text("vhost").as_deref(), Some("/"));
            }
            assert!(message.body.is_empty());
            seen.push(*key);
        }
    }
    assert_eq!(seen, wanted);
}
