//! Tests the demand that makes a federated queue pull.

use super::support::{Bench, spec};
use crate::ids::ConsumerId;
use crate::queue::Settlement;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::delivery::failover::ConsumerWait;
use crate::settings::{DelayedRetry, QueueSettings, RetryKind};
use std::sync::Arc;

fn classic_and_quorum() -> [Bench; 2] {
    [false, true]
        .map(|quorum_consumers| Bench::new(QueueSettings { quorum_consumers, ..<_>::default() }))
}

#[test]
fn demand_needs_an_empty_queue_and_a_consumer_with_room() {
    for mut bench in classic_and_quorum() {
        assert!(!bench.queue.has_demand());
        bench.consume(ConsumerSpec { prefetch: 2, ..spec(1) });
        assert!(bench.queue.has_demand());
        bench.publish(0..1);
        assert!(bench.queue.has_demand());
        bench.publish(1..3);
        assert!(!bench.queue.has_demand());
        bench.take(1);
        bench.settle(1, 0, 1, Settlement::Ack);
        assert_eq!((bench.ready(), bench.queue.has_demand()), (0, false));
        bench.settle(1, 1, 1, Settlement::Ack);
        assert!(bench.queue.has_demand());
        bench.cancel(1);
        assert!(!bench.queue.has_demand());
    }
}

#[test]
fn delayed_retries_that_fill_half_of_a_length_limit_end_demand() {
    let retry = DelayedRetry { kind: RetryKind::All, min: 100, max: 100, multiplier: 0, jitter: 0 };
    let (max_length, delayed_retry) = (Some(4), Some(Box::new(retry)));
    let settings =
        QueueSettings { max_length, delayed_retry, counts_deliveries: true, ..<_>::default() };
    let mut bench = Bench::new(settings);
    bench.consume(spec(1));
    bench.publish(0..3);
    bench.take(1);
    bench.settle(1, 0, 2, Settlement::RequeueFailed);
    assert!(bench.queue.has_demand());
    bench.settle(1, 2, 1, Settlement::RequeueFailed);
    assert!(!bench.queue.has_demand());
    bench.tick(100);
    assert!(bench.queue.has_demand());
}

#[test]
fn consumer_of_negative_priority_creates_no_demand() {
    for mut bench in classic_and_quorum() {
        bench.consume(ConsumerSpec { priority: -1, ..spec(1) });
        assert!(!bench.queue.has_demand());
        bench.consume(ConsumerSpec { prefetch: 1, ..spec(2) });
        assert!(bench.queue.has_demand());
        bench.publish(0..2);
        assert_eq!((bench.take_numbers(2), bench.take_numbers(1)), (vec![0], vec![1]));
        assert!(!bench.queue.has_demand());
    }
}

#[test]
fn only_the_single_active_consumer_creates_demand() {
    let mut bench = Bench::new(QueueSettings { single_active_consumer: true, ..<_>::default() });
    bench.consume(ConsumerSpec { prefetch: 1, ..spec(1) });
    bench.consume(spec(2));
    assert!(bench.queue.has_demand());
    bench.publish(0..1);
    bench.take(1);
    assert!(!bench.queue.has_demand());
    bench.cancel(1);
    assert!(bench.queue.has_demand());
}

#[test]
fn full_shared_prefetch_ends_demand_and_asks_for_a_notification() {
    let mut bench = Bench::new(QueueSettings::default());
    let credit = Arc::new(ChannelCredit::new(1));
    bench.consume(ConsumerSpec { channel_credit: Some(Arc::clone(&credit)), ..spec(1) });
    assert!(bench.queue.has_demand() && !credit.take_refused());
    credit.force_take(1);
    assert!(!bench.queue.has_demand() && credit.take_refused());
    credit.give_back(1);
    assert!(bench.queue.has_demand());
}

#[test]
fn queue_that_cannot_deliver_has_no_demand() {
    let interruptions: [fn(&mut Bench); 5] = [
        |it| it.queue.suspend(ConsumerId(1), it.now, &mut it.fx),
        |it| it.queue.set_consumer_wait(ConsumerWait::HoldDeliveries, it.now, &mut it.fx),
        |it| it.queue.pause(),
        |it| it.queue.step_down(&mut it.fx),
        |it| assert_eq!(it.queue.close(it.now, &mut it.fx), 0),
    ];
    for interrupt in interruptions {
        let mut bench = Bench::new(QueueSettings::default());
        bench.consume(spec(1));
        assert!(bench.queue.has_demand());
        interrupt(&mut bench);
        assert!(!bench.queue.has_demand());
    }
}
