//! A peek returns the messages that consumers would get, and changes nothing.

use super::support::{Bench, Draft, signed_numbers};
use crate::ids::Seq;
use crate::queue::Settlement;
use crate::queue::effects::Budget;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::settings::QueueSettings;

fn peek(bench: &mut Bench, from: Option<Seq>, records: u32) -> (Vec<i64>, Option<Seq>) {
    let mut out = Vec::new();
    let budget = Budget { records, bytes: u32::MAX };
    let next = bench.queue.peek(from, budget, &mut out, &mut bench.fx);
    (out.iter().flat_map(signed_numbers).collect(), next)
}

#[test]
fn peek_changes_nothing() {
    let mut bench = Bench::new(QueueSettings::default());
    bench.publish(1..6);
    bench.get();
    bench.get();
    bench.settle(0, 0, 1, Settlement::Requeue);
    let (counts, stats) = (bench.queue.counts(), *bench.queue.stats());
    assert_eq!(peek(&mut bench, None, 9), (vec![-1, 3, 4, 5], None));
    let (first, next) = peek(&mut bench, None, 2);
    assert_eq!(first, [-1, 3]);
    assert_eq!(peek(&mut bench, next, 9), (vec![4, 5], None));
    assert_eq!((bench.queue.counts(), *bench.queue.stats()), (counts, stats));
    assert_eq!([(); 4].map(|()| bench.get().unwrap()), [-1, 3, 4, 5]);
}

#[test]
fn peek_follows_priority_order() {
    let mut bench = Bench::new(QueueSettings { max_priority: Some(2), ..QueueSettings::default() });
    for (id, priority) in [(1, 0), (2, 2), (3, 1), (4, 2)] {
        bench.publish_drafts(&[Draft { id, priority, ..Draft::default() }]);
    }
    let (first, next) = peek(&mut bench, None, 1);
    assert_eq!(first, [2]);
    assert_eq!(peek(&mut bench, next, 9), (vec![4, 3, 1], None));
}

#[test]
fn peek_skips_unreplicated_messages() {
    let mut bench = Bench::new(QueueSettings { durable: true, ..QueueSettings::default() });
    let log =
        LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::WhenVisible };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish(1..3);
    assert_eq!(peek(&mut bench, None, 9), (vec![], None));
    let last = bench.queue.last_op().unwrap();
    bench.queue.mark_visible(last, bench.now, &mut bench.fx);
    bench.publish(3..5);
    assert_eq!(peek(&mut bench, None, 9), (vec![1, 2], None));
}
