//! Mass dead-lettering by a length limit or expiry, which runs in steps.

use super::disk::Disk;
use super::support::{Bench, Draft, dead_letter, spec};
use crate::limits::{DEAD_LETTER_STEP_BYTES, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTER_STEP_RUNS};
use crate::settings::QueueSettings;

/// Queues that reach each limit of a step: batches, messages per batch, body size, and the messages
/// in a step.
const SHAPES: [(u64, u64, usize, u64); 3] = [
    (24, 1024, 8, DEAD_LETTER_STEP_MESSAGES),
    (12, 1, 1 << 20, DEAD_LETTER_STEP_BYTES >> 20),
    (1536, 2, 2500, 2 * DEAD_LETTER_STEP_RUNS as u64),
];

fn filled((n_batches, n, len, _): (u64, u64, usize, u64), settings: QueueSettings) -> Bench {
    let mut bench = Bench::new(QueueSettings { dead_letter: dead_letter(), ..settings });
    for batch in 0..n_batches {
        let ids = batch * n..(batch + 1) * n;
        let drafts: Vec<_> = ids.map(|id| Draft { id, len, ..Draft::default() }).collect();
        bench.publish_drafts(&drafts);
    }
    bench
}

fn set(bench: &mut Bench, change: impl FnOnce(&mut QueueSettings)) {
    let mut settings = bench.queue.settings().clone();
    change(&mut settings);
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
}

/// Ticks while the deadline is due, and returns the numbers of all dead letters. Each call must
/// emit at most `step` of them.
fn run_steps(bench: &mut Bench, step: u64) -> Vec<u64> {
    let mut all = Vec::new();
    loop {
        let deaths = bench.deaths();
        assert!(deaths.len() as u64 <= step, "{} dead letters in one call", deaths.len());
        all.extend(deaths.iter().map(|(number, _)| *number));
        if bench.fx.delete.is_some() || bench.queue.next_deadline().is_none_or(|at| at > bench.now)
        {
            return all;
        }
        bench.tick(0);
    }
}

#[test]
fn length_limit_on_a_long_queue_dead_letters_in_steps() {
    for shape @ (n_batches, n, _, step) in SHAPES {
        let mut bench = filled(shape, QueueSettings::default());
        set(&mut bench, |settings| settings.max_length = Some(1));
        assert_eq!(run_steps(&mut bench, step), (0..n_batches * n - 1).collect::<Vec<_>>());
        assert_eq!((bench.ready(), bench.queue.next_deadline()), (1, None));
    }
}

#[test]
fn expired_backlog_is_dead_lettered_in_steps_before_the_queue_expires() {
    for shape @ (n_batches, n, _, step) in SHAPES {
        let (message_ttl, expires) = (Some(10), Some(20));
        let mut bench = filled(shape, QueueSettings { message_ttl, expires, ..Default::default() });
        bench.tick(30);
        assert_eq!(run_steps(&mut bench, step), (0..n_batches * n).collect::<Vec<_>>());
        assert!(bench.fx.delete.is_some());
    }
}

#[test]
fn queue_does_not_expire_while_expired_messages_are_loaded() {
    let (message_ttl, expires) = (Some(10), Some(20));
    let mut bench = filled(SHAPES[0], QueueSettings { message_ttl, expires, ..Default::default() });
    let mut disk = Disk::default();
    disk.checkpoint(bench.queue.page_out(usize::MAX).checkpoint.unwrap());
    disk.seal_for(&mut bench.queue);
    bench.tick(30);
    assert_eq!((bench.fx.delete, bench.queue.next_deadline()), (None, None));
    disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    while bench.fx.delete.is_none() {
        bench.fx.dead_letters.clear();
        bench.tick(0);
        disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
    }
    assert_eq!(bench.queue.discarded().expired, 24 * 1024);
}

#[test]
fn expired_messages_are_not_delivered_between_steps() {
    let mut bench =
        filled(SHAPES[0], QueueSettings { message_ttl: Some(10), ..Default::default() });
    bench.tick(10);
    bench.publish(100_000..100_001);
    bench.consume(spec(1));
    assert!(bench.take(1).is_empty(), "the consumer waits for the remaining steps");
    assert_eq!(run_steps(&mut bench, SHAPES[0].3), Vec::from_iter(0..24 * 1024));
    assert_eq!(bench.take_numbers(1), [100_000]);
}

#[test]
fn excess_is_dropped_at_once_without_dead_letters() {
    let mut bench = filled(SHAPES[0], QueueSettings::default());
    set(&mut bench, |settings| (settings.max_length, settings.dead_letter) = (Some(1), None));
    assert_eq!((bench.ready(), bench.queue.next_deadline()), (1, None));
}
