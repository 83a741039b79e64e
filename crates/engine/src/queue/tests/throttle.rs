//! Dead-lettering within grants, during a disk alarm.

use super::support::{Bench, Draft, dead_letter, spec};
use crate::ids::Seq;
use crate::limits::{DEAD_LETTER_STEP_BYTES, LETTER_GRANT_BATCH_BYTES, LETTER_GRANT_MESSAGES};
use crate::queue::Settlement;
use crate::settings::QueueSettings;

const LEN: usize = 1000;

/// Returns a queue with `n` messages of `len` bytes that expire after a second.
fn filled(n: u64, len: usize, is_throttled: bool) -> Bench {
    let settings =
        QueueSettings { message_ttl: Some(1000), dead_letter: dead_letter(), ..Default::default() };
    let mut bench = Bench::new(settings);
    (0..n).for_each(|id| bench.publish_drafts(&[Draft { id, len, ..Draft::default() }]));
    bench.queue.log_mut().throttle_letters(is_throttled);
    bench
}

/// Grants `bytes`, and returns the numbers of the dead letters.
fn grant(bench: &mut Bench, bytes: usize) -> Vec<u64> {
    bench.queue.grant_letters(bytes as u64, bench.now, &mut bench.fx);
    bench.deaths().into_iter().map(|(number, _)| number).collect()
}

#[test]
fn expired_messages_leave_in_order_within_their_grants() {
    let mut bench = filled(10, LEN, true);
    bench.tick(1000);
    assert_eq!((bench.deaths(), bench.ready()), (vec![], 10));
    assert!(bench.queue.log().wants_letter_grant() && bench.queue.next_deadline().is_none());
    assert_eq!(grant(&mut bench, 3 * LEN + 1), [0, 1, 2]);
    assert_eq!((bench.get(), bench.queue.should_retry_get()), (None, true));
    bench.queue.log_mut().throttle_letters(false);
    assert_eq!(grant(&mut bench, 0), [3, 4, 5, 6, 7, 8, 9]);
    assert!(!bench.queue.should_retry_get());
}

#[test]
fn grant_covers_one_large_letter_or_a_bounded_batch() {
    let batch = LETTER_GRANT_BATCH_BYTES as usize;
    for (n, len, granted) in
        [(2, 2 * batch, 1), (9, batch / 4, 4), (1100, 8, LETTER_GRANT_MESSAGES)]
    {
        let mut bench = filled(n, len, true);
        bench.tick(1000);
        assert_eq!(grant(&mut bench, usize::MAX).len() as u64, granted);
    }
}

#[test]
fn denied_queue_can_be_consumed_and_purged() {
    let mut bench = filled(10, LEN, true);
    bench.tick(1000);
    bench.consume(crate::queue::delivery::consumers::ConsumerSpec { prefetch: 2, ..spec(1) });
    assert_eq!(bench.take_numbers(1), [0i64; 0]);
    assert_eq!(grant(&mut bench, LEN - 1), [0u64; 0]);
    assert_eq!(bench.take_numbers(1), [0, 1]);
    bench.cancel(1);
    bench.settle(1, 0, 2, Settlement::Reject);
    assert_eq!((bench.deaths(), bench.queue.counts().dead), (vec![], 2));
    assert_eq!(bench.queue.purge(&mut bench.fx), 10);
    assert_eq!(bench.queue.n_messages(), 0);
}

#[test]
fn excess_waits_for_grants_and_only_with_a_dead_letter_exchange() {
    for dead_letter in [dead_letter(), None] {
        let (mut bench, is_held) = (filled(10, LEN, true), dead_letter.is_some());
        let settings = QueueSettings { max_length: Some(7), dead_letter, ..Default::default() };
        bench.queue.set_settings(settings, bench.now, &mut bench.fx);
        assert_eq!(bench.ready(), if is_held { 10 } else { 7 });
        assert_eq!(grant(&mut bench, 9 * LEN).len(), if is_held { 3 } else { 0 });
        bench.queue.confirm_dead_letter(Seq(0), true, bench.now, &mut bench.fx);
        assert_eq!((bench.ready(), bench.queue.log().wants_letter_grant()), (7, false));
    }
}

#[test]
fn get_dead_letters_an_expired_backlog_in_steps() {
    let step = DEAD_LETTER_STEP_BYTES >> 20;
    let mut bench = filled(step + 1, 1 << 20, false);
    bench.now = bench.now.plus(1000);
    assert_eq!((bench.get(), bench.queue.should_retry_get()), (None, true));
    assert_eq!(bench.deaths().len() as u64, step);
    assert!(bench.queue.next_deadline().is_some_and(|at| at <= bench.now));
    bench.tick(0);
    assert_eq!((bench.deaths().len(), bench.queue.should_retry_get()), (1, false));
}
