//! Tests that confirmed messages and durable acks survive `kill -9`.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{
    Broker, Client, FieldTable, Folder, Message, Options, Outgoing, TIMEOUT, arguments, eventually,
    text, tx,
};
use rustix::process::Signal;

fn persistent(queue: &str, number: u64, size: usize) -> Outgoing {
    let mut body = vec![number as u8; size.max(8)];
    body[..8].copy_from_slice(&number.to_be_bytes());
    let id = format!("number {number}");
    let properties = PropertiesWriter {
        delivery_mode: Some(2),
        message_id: Some(id.as_bytes()),
        ..PropertiesWriter::default()
    };
    Outgoing::new("", queue, body).with(&properties)
}

/// Returns a body size: tiny, inline, by reference or multi-frame.
fn size_of(number: u64) -> usize {
    [8, 100, 5_000, 300_000][(number % 97 / 32) as usize]
}

fn publish(client: &mut Client, queue: &str, numbers: std::ops::RangeInclusive<u64>) {
    let (first, count) = (*numbers.start(), numbers.end() + 1 - numbers.start());
    for number in numbers {
        client.publish_later(1, &persistent(queue, number, size_of(number)));
    }
    client.flush_publishes();
    client.all_confirmed(1, first, count);
}

/// Consumes the whole queue and returns the message numbers in order.
fn drain(client: &mut Client, queue: &str, redelivered: bool) -> Vec<u64> {
    let mut numbers = Vec::new();
    while let Some(message) = client.get(1, queue, true) {
        let number = message.number();
        assert_eq!(message.redelivered, redelivered, "{number}");
        assert_eq!(message.body.len(), size_of(number).max(8), "{number}");
        assert!(message.body[8..].iter().all(|byte| *byte == number as u8), "{number}");
        numbers.push(number);
    }
    numbers
}

#[test]
fn confirmed_messages_survive_a_kill_intact_and_in_order() {
    let folder = Folder::new("kill");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "kept", FieldTable::default());
    publish(&mut client, "kept", 1..=1_000);
    client.publish_confirmed(1, &Outgoing::number("kept", 9_999));
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    // The last message was transient.
    assert_eq!(client.counts(1, "kept"), (1_000, 0));
    assert_eq!(drain(&mut client, "kept", true), (1..=1_000).collect::<Vec<_>>());
}

/// Acks 50 of 60 messages one by one, so that the last acks wait for a group commit. Then ends the
/// broker with `end`, and checks that none of those messages returns.
fn check_that_last_acks_are_written(name: &str, end: impl FnOnce(Broker)) {
    let folder = Folder::new(name);
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, name, FieldTable::default());
    publish(&mut client, name, 1..=60);
    for _ in 0..50 {
        let message = client.get(1, name, false).unwrap();
        client.ack(1, message.delivery_tag, false);
    }
    assert_eq!(client.counts(1, name), (10, 0));
    end(broker);
    assert_eq!(Client::connect(&folder.open().unwrap()).counts(1, name), (10, 0));
}

#[test]
fn last_acks_are_written_at_a_clean_shutdown() {
    check_that_last_acks_are_written("acks-stop", |broker| {
        broker.signal(Signal::TERM);
        assert!(broker.wait().0.success());
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "no client can see when an ack is written")]
fn last_acks_are_written_without_further_traffic() {
    check_that_last_acks_are_written("acks-idle", |broker| {
        std::thread::sleep(std::time::Duration::from_secs(3));
        broker.kill();
    });
}

#[test]
fn acked_messages_do_not_return_after_a_kill() {
    let folder = Folder::new("acked");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "acked", FieldTable::default());
    publish(&mut client, "acked", 1..=300);
    // Ack every second one of the first 200 messages.
    let mut tags = Vec::new();
    for number in 1..=200 {
        let message = client.get(1, "acked", false).unwrap();
        assert_eq!(message.number(), number);
        tags.push(message.delivery_tag);
    }
    for tag in tags.iter().step_by(2) {
        client.ack(1, *tag, false);
    }
    // This confirm proves that the channel's earlier acks are on disk.
    publish(&mut client, "acked", 301..=301);
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    let left = (1..=301).filter(|number| *number > 200 || number % 2 == 0).collect::<Vec<_>>();
    assert_eq!(client.counts(1, "acked").0 as usize, left.len());
    assert_eq!(drain(&mut client, "acked", true), left);
    // Messages consumed after the restart do not come back either.
    client.confirms(1);
    client.publish_confirmed(1, &persistent("acked", 1, size_of(1)));
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(drain(&mut client, "acked", true), [1]);
}

#[test]
fn kill_under_load_neither_loses_nor_duplicates_confirmed_messages() {
    let folder = Folder::new("load");
    let Some(mut broker) = folder.open() else { return };
    let mut next = 1;
    for round in 0..5_u64 {
        let mut client = Client::connect(&broker);
        client.confirms(1);
        client.declare_durable(1, "load", FieldTable::default());
        let expected = client.counts(1, "load").0;
        // A few hundred messages are confirmed, and the rest are in flight.
        let first = next;
        for _ in 0..400 + 100 * round {
            client.publish_later(1, &persistent("load", next, size_of(next)));
            next += 1;
        }
        client.flush_publishes();
        let wanted = 200 * (round % 2) + 100;
        let mut confirmed = 0;
        while confirmed < wanted {
            let (tag, multiple, ack) = client.next_confirm(1);
            // A single queue confirms in publish order.
            assert!(ack && (multiple || tag == confirmed + 1), "{tag} after {confirmed}");
            confirmed = tag;
        }
        broker.kill();
        broker = folder.open().unwrap();
        let mut client = Client::connect(&broker);
        let survived = u64::from(client.counts(1, "load").0 - expected);
        assert!(survived >= confirmed, "round {round}: {confirmed} confirmed, {survived} there");
        // The surviving messages are a prefix of those sent.
        next = first + survived;
    }
    let mut client = Client::connect(&broker);
    assert_eq!(drain(&mut client, "load", true), (1..next).collect::<Vec<_>>());
}

#[test]
fn a_committed_transaction_is_on_disk_and_an_open_one_is_not() {
    let folder = Folder::new("tx");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.declare_durable(1, "tx", FieldTable::default());
    client.call(1, tx::Select {});
    for number in 1..=100 {
        client.publish_later(1, &persistent("tx", number, size_of(number)));
    }
    client.flush_publishes();
    client.call(1, tx::Commit {});
    client.publish(1, &persistent("tx", 101, 8));
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(drain(&mut client, "tx", true), (1..=100).collect::<Vec<_>>());
}

#[test]
fn a_quorum_queue_keeps_transient_messages_too() {
    let folder = Folder::new("quorum");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "all", arguments([("x-queue-type", text("quorum"))]));
    for number in 1..=10 {
        client.publish_confirmed(1, &Outgoing::number("all", number));
    }
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    let numbers = std::iter::from_fn(|| client.get(1, "all", true)).map(|found| found.number());
    assert_eq!(numbers.collect::<Vec<_>>(), (1..=10).collect::<Vec<_>>());
}

#[test]
fn ttl_and_dead_lettering_continue_after_a_restart() {
    let folder = Folder::new("letters");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "dead", FieldTable::default());
    let table = arguments([
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("dead")),
        ("x-message-ttl", 2_000.into()),
    ]);
    client.declare_durable(1, "mortal", table);
    publish(&mut client, "mortal", 1..=20);
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    eventually("all have expired into the other queue", TIMEOUT, || {
        (client.counts(1, "dead").0 == 20 && client.counts(1, "mortal").0 == 0).then_some(())
    });
    let message = client.get(1, "dead", true).unwrap();
    assert_eq!(message.number(), 1);
    assert!(String::from_utf8_lossy(&message.properties).contains("x-death"));
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(client.counts(1, "mortal").0, 0);
    let left = client.counts(1, "dead").0;
    // The get just before the kill may not have reached the disk.
    assert!(left == 19 || left == 20, "{left}");
}

#[test]
fn graceful_shutdown_persists_unconfirmed_messages() {
    let folder = Folder::new("graceful");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.declare_durable(1, "unasked", FieldTable::default());
    for number in 1..=5_000 {
        client.publish_later(1, &persistent("unasked", number, 8));
    }
    client.flush_publishes();
    eventually("all messages are enqueued", TIMEOUT, || {
        (client.counts(1, "unasked").0 == 5_000).then_some(())
    });
    client.close();
    broker.signal(Signal::TERM);
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(client.counts(1, "unasked").0, 5_000);
}

#[test]
fn a_backlog_larger_than_the_memory_for_it_is_delivered_in_order() {
    const MESSAGES: u64 = 12_000;
    let folder = Folder::new("paging");
    let options = Options::default().set("LEVERET_RESOURCES_MESSAGE_MEMORY", "4MiB");
    let Some(broker) = folder.broker(options.clone()) else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "backlog", FieldTable::default());
    let memory = broker.memory().unwrap();
    for number in 1..=MESSAGES {
        client.publish_later(1, &persistent("backlog", number, 10_000));
    }
    client.flush_publishes();
    client.all_confirmed(1, 1, MESSAGES);
    let grown = (memory.now_kib().saturating_sub(memory.base_kib())) / 1024;
    eprintln!("measured: {grown} MiB more resident with a backlog of 114 MiB");
    let read = |broker: &Broker, numbers: std::ops::RangeInclusive<u64>| {
        let mut reader = Client::connect(broker);
        for number in numbers {
            let message = reader.get(1, "backlog", true).unwrap();
            assert_eq!((message.number(), message.body.len()), (number, 10_000));
        }
    };
    read(&broker, 1..=1_000);
    client.publish_confirmed(1, &persistent("backlog", MESSAGES + 1, 10_000));
    broker.kill();
    let broker = folder.broker(options).unwrap();
    let mut client = Client::connect(&broker);
    assert_eq!(u64::from(client.counts(1, "backlog").0), MESSAGES - 999);
    client.consume(1, "backlog", "reader", true);
    for number in 1_001..=MESSAGES + 1 {
        let message = client.next_message(1);
        assert_eq!((message.number(), message.body.len()), (number, 10_000));
    }
}

/// Returns a message's `x-acquired-count` and `x-delivery-count`.
fn returns(message: &Message) -> [Option<i64>; 2] {
    let headers = message.headers();
    ["x-acquired-count", "x-delivery-count"].map(|key| headers.get(key)?.as_i64())
}

#[test]
fn quorum_queue_delivery_counts_survive_a_kill() {
    let folder = Folder::new("returns");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.declare_durable(1, "q", arguments([("x-queue-type", text("quorum"))]));
    client.publish_confirmed(1, &Outgoing::number("q", 1));
    let message = client.get(1, "q", false).unwrap();
    assert_eq!(returns(&message), [None, None]);
    client.reject(1, message.delivery_tag, true);
    let message = client.get(1, "q", false).unwrap();
    assert_eq!(returns(&message), [Some(1), Some(1)]);
    client.nack(1, message.delivery_tag, false, true);
    // The message is requeued, and its counts reach the disk before any later confirm.
    assert_eq!(client.counts(1, "q"), (1, 0));
    client.publish_confirmed(1, &Outgoing::number("q", 2));
    broker.kill();
    let broker = folder.open().unwrap();
    let mut client = Client::connect(&broker);
    let message = client.get(1, "q", false).unwrap();
    assert_eq!((message.number(), returns(&message)), (1, [Some(2), Some(1)]));
    let message = client.get(1, "q", false).unwrap();
    assert_eq!((message.number(), returns(&message)), (2, [None, None]));
}
