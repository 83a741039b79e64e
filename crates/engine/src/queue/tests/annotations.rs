//! Annotations: reasons on dead letters and delayed requeues.

use super::disk::Disk;
use super::support::{Bench, dead_letter, number_of, reason_of, spec};
use crate::annotation::{Annotation, Reason};
use crate::ids::{Seq, SeqRange};
use crate::limits::{DESCRIPTION_BYTES_MAX, QUEUE_REASON_BYTES_MAX, REASON_BYTES_MAX};
use crate::queue::effects::Effects;
use crate::queue::storage::annotations::reason_memory;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::queue::{Settle, Settlement};
use crate::settings::{
    DeadLetterStrategy, Deduplication, DelayedRetry, Overflow, QueueSettings, RetryKind,
};

/// Returns a durable queue whose consumer 1 holds the messages 0 to `n - 1`.
fn delivered(n: u64, set: impl FnOnce(&mut QueueSettings)) -> Bench {
    let mut settings =
        QueueSettings { durable: true, dead_letter: dead_letter(), ..QueueSettings::default() };
    set(&mut settings);
    let mut bench = Bench::new(settings);
    let log = LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench.publish(0..n);
    bench.consume(spec(1));
    bench.take(1);
    bench
}

fn annotate(bench: &mut Bench, index: u64, reason: Option<Reason>, delay_ms: Option<u64>) {
    bench.queue.annotate(Seq(index), &Annotation { reason, delay_ms }, bench.now, &mut bench.fx);
}

fn explain(bench: &mut Bench, index: u64, summary: &str) {
    annotate(bench, index, Some(Reason::new(summary.as_bytes(), b"")), None);
}

/// Takes the emitted dead letters as `number` or `number: reason`.
fn dead_letters(bench: &mut Bench) -> Vec<String> {
    let mut all = Vec::new();
    for dead in bench.fx.dead_letters.drain(..) {
        for record in dead.first..dead.first + dead.n {
            let reason = reason_of(&dead.block, record).map(|reason| format!(": {reason}"));
            all.push(format!("{}{}", number_of(&dead.block, record), reason.unwrap_or_default()));
        }
    }
    all
}

fn longest() -> Reason {
    Reason::new(&[b'a'; REASON_BYTES_MAX], &[b'b'; DESCRIPTION_BYTES_MAX])
}

#[test]
fn parked_dead_letters_keep_their_reasons_through_a_restart() {
    for has_checkpoint in [false, true] {
        let mut bench = delivered(4, |settings| {
            settings.dead_letter_strategy = DeadLetterStrategy::AtLeastOnce;
            settings.deduplication = Some(Box::new(Deduplication { ttl: None, size: Some(9) }));
        });
        explain(&mut bench, 1, "bad");
        bench.settle(1, 0, 4, Settlement::Reject);
        explain(&mut bench, 1, "too late");
        assert_eq!(dead_letters(&mut bench), ["0", "1: bad", "2", "3"]);
        let mut disk = Disk::default();
        disk.emitted(bench.queue.log_mut().take_ops());
        if has_checkpoint {
            disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        }
        disk.seal();
        let settings = bench.queue.settings().clone();
        bench.fx = Effects::default();
        bench.queue = disk.recover(settings, Persistence::All, bench.now, &mut bench.fx);
        disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
        assert_eq!(dead_letters(&mut bench), ["0", "1: bad", "2", "3"]);
        assert_eq!(bench.queue.window_complete_from(), None, "a reason is no deduplication key");
    }
}

#[test]
fn reasons_beyond_the_limit_are_dropped_until_others_are_done() {
    let n = (QUEUE_REASON_BYTES_MAX / reason_memory(&longest())) as u64;
    let mut bench = delivered(n + 1, |_| {});
    let before = bench.queue.memory();
    (0..=n).for_each(|index| annotate(&mut bench, index, Some(longest()), None));
    assert_eq!(bench.queue.reasons().count() as u64, n);
    assert!(bench.queue.memory() > before + QUEUE_REASON_BYTES_MAX / 2);
    bench.settle(1, 0, n as u32, Settlement::Ack);
    annotate(&mut bench, n, Some(longest()), None);
    assert_eq!(Vec::from_iter(bench.queue.reasons()), [(Seq(n), &longest())]);
}

#[test]
fn delay_replaces_the_backoff_but_not_the_delivery_limit() {
    let mut bench = delivered(3, |settings| {
        let (kind, multiplier, jitter) = (RetryKind::All, 0, 0);
        let retry = DelayedRetry { kind, min: 100, max: 100, multiplier, jitter };
        (settings.counts_deliveries, settings.delivery_limit) = (true, Some(1));
        settings.delayed_retry = Some(Box::new(retry));
    });
    annotate(&mut bench, 1, None, Some(0));
    annotate(&mut bench, 2, None, Some(200));
    bench.settle(1, 0, 3, Settlement::RequeueFailed);
    assert_eq!(bench.take_numbers(1), [-1]);
    bench.tick(199);
    assert_eq!(bench.take_numbers(1), [0]);
    bench.tick(1);
    assert_eq!(bench.take_numbers(1), [-2]);
    annotate(&mut bench, 2, Some(Reason::new(b"bad", b"")), Some(200));
    bench.settle(1, 2, 1, Settlement::RequeueFailed);
    assert_eq!(dead_letters(&mut bench), ["2: bad"]);
}

#[test]
fn delay_within_a_returned_range_holds_back_only_its_message() {
    let mut bench = delivered(5, |_| {});
    annotate(&mut bench, 2, None, Some(200));
    bench.settle(1, 0, 5, Settlement::Requeue);
    assert_eq!(bench.take_numbers(1), [0, -1, -3, -4]);
    bench.tick(200);
    assert_eq!(bench.take_numbers(1), [-2]);
}

#[test]
fn annotations_apply_to_the_deliveries_of_an_earlier_leader() {
    let mut bench = delivered(2, |_| {});
    bench.cancel(1);
    bench.queue.pause();
    bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
    explain(&mut bench, 0, "bad");
    annotate(&mut bench, 1, None, Some(50));
    for (index, how) in [(0, Settlement::Reject), (1, Settlement::Requeue)] {
        let settle = Settle { consumer: None, range: SeqRange { first: Seq(index), n: 1 }, how };
        bench.queue.settle_from_earlier_leader(&settle, &mut bench.fx);
    }
    assert_eq!((dead_letters(&mut bench), bench.ready()), (vec!["0: bad".to_owned()], 0));
    bench.tick(50);
    assert_eq!(bench.get(), Some(-1));
}

#[test]
fn delayed_messages_count_only_towards_a_limit_that_rejects() {
    let limited = |overflow| {
        let mut bench = delivered(2, |it| (it.max_length, it.overflow) = (Some(3), overflow));
        bench.cancel(1);
        (0..2).for_each(|index| annotate(&mut bench, index, None, Some(50)));
        bench.settle(1, 0, 2, Settlement::Requeue);
        bench.publish(2..5);
        assert!(bench.queue.flow().is_full);
        (dead_letters(&mut bench), bench.get(), bench.get())
    };
    assert_eq!(limited(Overflow::RejectPublish), (vec![], Some(2), None));
    assert_eq!(limited(Overflow::DropHead), (vec![], Some(2), Some(3)));
}

#[test]
fn drop_head_drops_the_oldest_messages_when_their_delay_ends() {
    let mut bench = delivered(2, |it| it.max_length = Some(2));
    bench.cancel(1);
    (0..2).for_each(|index| annotate(&mut bench, index, None, Some(50)));
    bench.settle(1, 0, 2, Settlement::Requeue);
    bench.publish(2..3);
    assert_eq!((dead_letters(&mut bench), bench.ready()), (vec![], 1));
    bench.tick(50);
    assert_eq!(dead_letters(&mut bench), ["0"]);
    assert_eq!([bench.get(), bench.get(), bench.get()], [Some(-1), Some(2), None]);
}

#[test]
fn late_delay_for_a_delayed_message_does_not_affect_its_next_requeue() {
    let mut bench = delivered(1, |_| {});
    for delay_ms in [50, 500] {
        annotate(&mut bench, 0, None, Some(delay_ms));
        bench.settle(1, 0, 1, Settlement::Requeue);
    }
    bench.tick(50);
    assert_eq!(bench.take(1).len(), 1);
    bench.settle(1, 0, 1, Settlement::Requeue);
    assert_eq!(bench.take(1).len(), 1);
}

#[test]
fn impact_counts_the_messages_that_leave_when_their_delay_ends() {
    let mut bench = delivered(4, |_| {});
    for index in 0..4 {
        annotate(&mut bench, index, None, Some((index + 1) * 10_000));
    }
    bench.settle(1, 0, 4, Settlement::Requeue);
    let n_removed =
        |new: QueueSettings| bench.queue.impact_of(&new, new.message_ttl, bench.now).n_removed();
    let base = QueueSettings::default;
    assert_eq!(n_removed(QueueSettings { message_ttl: Some(25_000), ..base() }), 2);
    assert_eq!(n_removed(QueueSettings { max_length: Some(1), ..base() }), 3);
    assert_eq!(n_removed(QueueSettings { max_length_bytes: Some(24), ..base() }), 1);
}

#[test]
fn impact_counts_the_unacked_messages_that_a_requeue_would_remove() {
    let bench = delivered(4, |_| {});
    for (ttl, n) in [(5_000, 4), (60_000, 0)] {
        let new = QueueSettings { message_ttl: Some(ttl), ..QueueSettings::default() };
        let impact = bench.queue.impact_of(&new, new.message_ttl, bench.now.plus(10_000));
        assert_eq!((impact.n_removed(), impact.n_removed_if_requeued), (0, n));
        assert_eq!(impact.needs_force(), n > 0);
    }
    let new = QueueSettings { max_length: Some(1), ..QueueSettings::default() };
    let impact = bench.queue.impact_of(&new, None, bench.now);
    assert_eq!((impact.n_removed(), impact.n_removed_if_requeued), (0, 3));
}
