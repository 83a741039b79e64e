//! Acks wait for the next group commit only while nothing depends on them.

use leveret_engine::{ChannelKey, ConfirmRun, ConnectionId};

use super::*;

/// Returns a node that defers acks, with 10 stored messages.
fn deferring() -> Bench {
    let bench = Bench::new();
    start_deferring(&bench);
    bench
}

fn start_deferring(bench: &Bench) {
    bench.publish(numbers(0..11), true);
    bench.commit();
    assert!(!bench.node.defer_acks(true), "nothing is deferred before the first ack");
    assert!(bench.get(Settlement::Ack).is_some());
    assert_eq!(bench.commit(), 1);
    assert!(bench.node.defer_acks(true));
}

#[test]
fn deferring_ends_when_no_more_acks_arrive() {
    let bench = deferring();
    for number in 11..20 {
        bench.publish(numbers(number..number + 1), true);
        bench.commit();
    }
    assert!(!bench.node.defer_acks(true));
}

#[test]
fn acks_are_written_when_the_delay_ends() {
    let bench = deferring();
    bench.get(Settlement::Ack);
    assert_eq!(bench.commit(), 0);
    bench.node.defer_acks(false);
    assert_eq!(bench.commit(), 1);
    assert_eq!(bench.crash().ready(), (9, 0));
}

#[test]
fn publish_is_written_at_once_with_the_acks_before_it() {
    let bench = deferring();
    bench.get(Settlement::Ack);
    bench.publish(numbers(11..14), true);
    assert_eq!(bench.commit(), 1);
    assert_eq!(bench.crash().ready(), (12, 0));
    bench.get(Settlement::Ack);
    assert_eq!(bench.commit(), 0, "the next group is deferred again");
}

#[test]
fn ack_that_overtakes_a_confirm_is_written_at_once() {
    let bench = deferring();
    let mut batch = PublishBatch::default();
    batch.block.push(&record(b"last", true));
    let channel = ChannelKey { connection: ConnectionId(1), number: 1, incarnation: 1 };
    batch.confirms.push(ConfirmRun { channel, first_tag: 1, first_record: 0, n: 1 });
    bench.publish_batch(batch);
    let syncing = bench.node.seal(Waker::noop(), &mut || bench.store.allocate_slot()).unwrap();
    assert!(syncing.is_some());
    bench.get(Settlement::Ack);
    let next = bench.node.seal(Waker::noop(), &mut || bench.store.allocate_slot()).unwrap();
    assert!(next.is_some());
}

#[test]
fn dead_letter_is_written_at_once() {
    let bench = deferring();
    bench.get(Settlement::Reject);
    assert!(bench.commit() > 0);
    assert_eq!(bench.crash().ready(), (9, 1));
}

#[test]
fn ack_that_frees_a_message_group_is_written_at_once() {
    let header = crate::testing::amqp::table(&[("x-message-group-header", "group".into())]);
    let bench = Bench::try_declaring(MemoryStore::new(StoreId(1)), header).unwrap();
    start_deferring(&bench);
    assert!(bench.get(Settlement::Ack).is_some());
    assert_eq!(bench.commit(), 1);
}
