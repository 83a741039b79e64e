//! Acks wait for the next group commit only while nothing depends on them.

use super::*;

/// Returns a node that defers acks, with 10 stored messages.
fn deferring() -> Bench {
    let bench = Bench::new();
    bench.publish(numbers(0..10), true);
    bench.commit();
    bench.node.defer_acks(true);
    bench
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
    bench.publish(numbers(10..13), true);
    assert_eq!(bench.commit(), 1);
    assert_eq!(bench.crash().ready(), (12, 0));
    bench.get(Settlement::Ack);
    assert_eq!(bench.commit(), 0, "the next group is deferred again");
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
    bench.publish(numbers(0..10), true);
    bench.commit();
    bench.node.defer_acks(true);
    assert!(bench.get(Settlement::Ack).is_some());
    assert_eq!(bench.commit(), 1);
}
