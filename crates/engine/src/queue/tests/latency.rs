//! Latency sampling, which tracks one message at a time.

use super::support::{Bench, Draft, spec};
use crate::queue::Settlement;
use crate::queue::latency::{LatencySample, Stage};
use crate::settings::QueueSettings;

impl Bench {
    fn timed(&mut self) -> Option<(Stage, u64, u64)> {
        self.fx.timed.take().map(|LatencySample { stage, ms, n }| (stage, ms, n))
    }
}

#[test]
fn sample_is_weighted_by_the_number_of_deliveries() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.publish(0..3);
    bench.tick(40);
    bench.publish(3..5);
    bench.consume(spec(1));
    bench.take(1);
    assert_eq!(bench.timed(), Some((Stage::Queue, 40, 5)));
    bench.tick(7);
    bench.settle(1, 1, 4, Settlement::Ack);
    assert_eq!(bench.timed(), None);
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!(bench.timed(), Some((Stage::Consumer, 7, 5)));
    bench.publish(5..6);
    bench.take(1);
    assert_eq!(bench.timed(), Some((Stage::Queue, 0, 1)));
}

#[test]
fn expired_or_requeued_sample_is_replaced() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.publish_drafts(&[Draft { expires_at: Some(1010), ..Draft::default() }]);
    bench.tick(20);
    bench.publish(1..2);
    bench.tick(5);
    assert_eq!(bench.get(), Some(1));
    assert_eq!(bench.timed(), Some((Stage::Queue, 5, 1)));
    bench.settle(0, 1, 1, Settlement::Requeue);
    assert_eq!((bench.get(), bench.timed()), (Some(-1), None));
    bench.publish(2..3);
    bench.tick(3);
    assert_eq!((bench.get(), bench.timed()), (Some(2), Some((Stage::Queue, 3, 2))));
}

#[test]
fn higher_priority_message_replaces_a_waiting_sample() {
    let mut bench = Bench::new(QueueSettings { max_priority: Some(5), ..QueueSettings::default() });
    bench.publish(0..1);
    bench.tick(1000);
    bench.publish_drafts(&[Draft { id: 1, priority: 3, ..Draft::default() }]);
    bench.tick(2);
    assert_eq!((bench.get(), bench.timed()), (Some(1), Some((Stage::Queue, 2, 1))));
}
