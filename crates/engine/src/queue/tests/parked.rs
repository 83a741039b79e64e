//! Parked messages: unconfirmed dead letters and delayed retries.

use super::disk::Disk;
use super::support::{Bench, Draft, batch, dead_letter, drafts, number_of, signed_numbers, spec};
use crate::dead_letter::{DeadLetter, DeathReason};
use crate::ids::{ConsumerId, Seq};
use crate::limits::{DEAD_LETTER_RETRY_MS, DEAD_LETTERS_SENT_MAX};
use crate::queue::Settlement;
use crate::queue::effects::Effects;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::record::{Body, NewRecord};
use crate::settings::{DeadLetterStrategy, DelayedRetry, Overflow, QueueSettings, RetryKind};
use crate::time::Timestamp;
use leveret_codec::{Change, PropertyChanges, TableWriter, rewrite};

/// A queue with a fake store.
struct Fixture {
    bench: Bench,
    disk: Disk,
}

impl Fixture {
    fn new(set: impl FnOnce(&mut QueueSettings)) -> Self {
        let mut settings = QueueSettings {
            durable: true,
            dead_letter: dead_letter(),
            dead_letter_strategy: DeadLetterStrategy::AtLeastOnce,
            ..QueueSettings::default()
        };
        set(&mut settings);
        let mut bench = Bench::new(settings);
        let log =
            LogMode::Kept { next: OpIndex(1), keep: Persistence::All, shown: Visibility::AtOnce };
        bench.queue.set_log(log, bench.now, &mut bench.fx);
        Self { bench, disk: Disk::default() }
    }

    fn seal(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        self.disk.seal_for(&mut self.bench.queue);
    }

    fn checkpoint(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        let checkpoint = self.bench.queue.checkpoint(OpIndex(u64::MAX));
        self.disk.checkpoint(checkpoint);
        self.seal();
    }

    fn page_out_all(&mut self) {
        self.disk.emitted(self.bench.queue.log_mut().take_ops());
        if let Some(checkpoint) = self.bench.queue.page_out(usize::MAX).checkpoint {
            self.disk.checkpoint(checkpoint);
        }
        self.seal();
    }

    /// Crashes and recovers from the written state.
    fn restart(&mut self) {
        self.disk.crash();
        let settings = self.bench.queue.settings().clone();
        self.bench.fx = Effects::default();
        let (now, fx) = (self.bench.now, &mut self.bench.fx);
        self.bench.queue = self.disk.recover(settings, Persistence::All, now, fx);
        self.disk.answer_loads(&mut self.bench.queue, now, fx);
    }

    /// Takes the emitted dead letters as (position, message number).
    fn dead_letters(&mut self) -> Vec<(Seq, u64)> {
        let now = self.bench.now;
        self.disk.answer_loads(&mut self.bench.queue, now, &mut self.bench.fx);
        let each = |dead: DeadLetter| {
            let first = dead.held_at.unwrap();
            (0..dead.n)
                .map(move |n| (first.plus(u64::from(n)), number_of(&dead.block, dead.first + n)))
        };
        self.bench.fx.dead_letters.drain(..).flat_map(each).collect()
    }

    fn answer(&mut self, position: Seq, taken: bool) {
        let (now, fx) = (self.bench.now, &mut self.bench.fx);
        self.bench.queue.confirm_dead_letter(position, taken, now, fx);
    }

    fn reject(&mut self, ids: std::ops::Range<u64>) {
        self.bench.publish(ids.clone());
        let n = (ids.end - ids.start) as u32;
        self.bench.consume(spec(1));
        let first = self.bench.take(1)[0].first_seq;
        self.bench.settle(1, first.0, n, Settlement::Reject);
        self.bench.cancel(1);
    }

    fn dead(&self) -> u64 {
        self.bench.queue.counts().dead
    }
}

fn numbers(dead_letters: &[(Seq, u64)]) -> Vec<u64> {
    dead_letters.iter().map(|(_, number)| *number).collect()
}

#[test]
fn dead_letter_is_parked_until_confirmed() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..4);
    let dead_letters = queue.dead_letters();
    assert_eq!(numbers(&dead_letters), [1, 2, 3]);
    let counts = queue.bench.queue.counts();
    assert_eq!((counts.ready, counts.unacked, counts.dead, counts.dead_bytes), (0, 0, 3, 24));
    queue.answer(dead_letters[1].0, true);
    assert_eq!(queue.dead(), 2);
    assert_eq!(queue.bench.queue.discarded().rejected, 1);
    queue.answer(dead_letters[1].0, true);
    assert_eq!(queue.dead(), 2, "a repeated confirm is ignored");
    queue.answer(dead_letters[0].0, true);
    queue.answer(dead_letters[2].0, true);
    assert_eq!((queue.dead(), queue.bench.queue.discarded().rejected), (0, 3));
    let counted = queue.bench.fx.deaths.iter().map(|deaths| (deaths.reason, deaths.n));
    let (died, arrived) = ((Some(DeathReason::Rejected), 3), (None, 1));
    assert_eq!(counted.collect::<Vec<_>>(), [died, arrived, arrived, arrived]);
    assert_eq!(queue.bench.queue.memory(), queue.bench.queue.memory().min(2000));
}

#[test]
fn refused_dead_letter_is_retried_later() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..3);
    let dead_letters = queue.dead_letters();
    queue.answer(dead_letters[0].0, false);
    queue.answer(dead_letters[1].0, true);
    assert_eq!((queue.dead(), queue.dead_letters()), (1, vec![]));
    let due = queue.bench.queue.next_deadline().unwrap();
    assert_eq!(due, queue.bench.now.plus(DEAD_LETTER_RETRY_MS));
    queue.bench.tick(DEAD_LETTER_RETRY_MS - 1);
    assert_eq!(queue.dead_letters(), []);
    queue.bench.tick(1);
    assert_eq!(queue.dead_letters(), dead_letters[..1]);
    queue.answer(dead_letters[0].0, true);
    assert_eq!((queue.dead(), queue.bench.queue.next_deadline()), (0, None));
}

#[test]
fn pause_keeps_dead_letters_in_flight() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..4);
    let sent = queue.dead_letters();
    queue.bench.queue.pause();
    queue.answer(sent[0].0, true);
    queue.answer(sent[1].0, false);
    assert_eq!((queue.dead(), queue.dead_letters()), (2, vec![]));

    queue.bench.queue.set_delivery_enabled(true, queue.bench.now, &mut queue.bench.fx);
    queue.bench.tick(DEAD_LETTER_RETRY_MS);
    assert_eq!(numbers(&queue.dead_letters()), [2], "only the refused letter is repeated");
    queue.answer(sent[1].0, true);
    queue.answer(sent[2].0, true);
    assert_eq!(queue.dead(), 0);
}

#[test]
fn step_down_voids_dead_letters_in_flight() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..3);
    let sent = queue.dead_letters();
    queue.bench.queue.step_down(&mut queue.bench.fx);
    queue.answer(sent[0].0, true);
    assert_eq!(queue.dead(), 2);

    let last = queue.bench.queue.log().last_op().unwrap();
    queue.bench.queue.become_leader(last, queue.bench.now, &mut queue.bench.fx);
    queue.bench.queue.set_delivery_enabled(true, queue.bench.now, &mut queue.bench.fx);
    assert_eq!(queue.dead_letters(), sent);
}

#[test]
fn retried_dead_letters_keep_their_order() {
    let mut queue = Fixture::new(|_| {});
    for end in [3, 6, 9] {
        queue.reject(end - 3..end);
        queue.bench.tick(DEAD_LETTER_RETRY_MS);
        let sent = queue.dead_letters();
        let expected: Vec<_> = (end - 3..end).chain(0..end - 3).collect();
        assert_eq!(numbers(&sent), expected);
        sent.iter().rev().for_each(|(position, _)| queue.answer(*position, false));
    }
}

#[test]
fn dead_letters_stay_parked_across_a_crash() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..5);
    queue.bench.publish(5..7);
    let dead_letters = queue.dead_letters();
    queue.answer(dead_letters[0].0, true);
    for restart in 0..3 {
        if restart == 1 {
            queue.checkpoint();
        } else {
            queue.seal();
        }
        queue.restart();
        let counts = queue.bench.queue.counts();
        assert_eq!((counts.ready, counts.dead), (2, 3), "after restart {restart}");
        assert_eq!(numbers(&queue.dead_letters()), [2, 3, 4]);
    }
    assert_eq!(queue.bench.get(), Some(-5));
    for (position, _) in &dead_letters[1..] {
        queue.answer(*position, true);
    }
    queue.checkpoint();
    queue.restart();
    assert_eq!((queue.dead(), queue.bench.ready()), (0, 2));
}

#[test]
fn dead_letters_are_parked_for_every_reason_and_overflow_mode() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDlx] {
        let mut queue = Fixture::new(|settings| {
            settings.overflow = overflow;
            settings.max_length = Some(3);
            settings.message_ttl = Some(50);
            settings.counts_deliveries = true;
            settings.delivery_limit = Some(0);
        });
        queue.bench.publish(1..4);
        queue.bench.consume(spec(1));
        queue.bench.take(1);
        queue.bench.settle(1, 0, 1, Settlement::RequeueFailed);
        queue.bench.settle(1, 1, 1, Settlement::Reject);
        queue.bench.cancel(1);
        assert_eq!(numbers(&queue.dead_letters()), [1, 2]);
        queue.bench.settle(1, 2, 1, Settlement::Requeue);
        queue.bench.tick(50);
        assert_eq!(numbers(&queue.dead_letters()), [3]);
        queue.bench.publish(4..7);
        assert_eq!(queue.bench.ready(), 3, "dead letters do not count against the limit");
        queue.bench.publish(7..8);
        let lost = std::mem::take(&mut queue.bench.fx.dead_letters);
        let parked = lost.iter().filter(|dead| dead.held_at.is_some()).count();
        match overflow {
            Overflow::DropHead => assert_eq!((parked, queue.dead()), (1, 4)),
            Overflow::RejectPublish => assert_eq!((lost.len(), queue.dead()), (0, 3)),
            Overflow::RejectPublishDlx => assert_eq!((lost.len(), parked, queue.dead()), (1, 1, 4)),
        }
    }
}

#[test]
fn paged_out_dead_letters_are_sent_in_bounded_batches() {
    let mut queue = Fixture::new(|settings| settings.message_ttl = Some(10));
    let n = DEAD_LETTERS_SENT_MAX * 3;
    for part in 0..30 {
        let ids = part * n / 30..(part + 1) * n / 30;
        queue.bench.queue.publish(batch(&drafts(ids)), queue.bench.now, &mut queue.bench.fx);
    }
    queue.page_out_all();
    queue.bench.now = queue.bench.now.plus(10);
    queue.bench.tick(0);
    let mut seen = Vec::new();
    for _ in 0..100 {
        let now = queue.bench.now;
        queue.disk.answer_loads(&mut queue.bench.queue, now, &mut queue.bench.fx);
        let dead_letters = queue.dead_letters();
        assert!(dead_letters.len() as u64 <= DEAD_LETTERS_SENT_MAX);
        for (position, number) in dead_letters {
            seen.push(number);
            queue.answer(position, true);
        }
    }
    assert_eq!(seen, (0..n).collect::<Vec<_>>());
    assert_eq!((queue.dead(), queue.bench.ready()), (0, 0));
    assert_eq!(queue.bench.queue.discarded().expired, n);
}

#[test]
fn refused_dead_letters_do_not_block_later_ones() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(0..DEAD_LETTERS_SENT_MAX + 5);
    let dead_letters = queue.dead_letters();
    assert_eq!(dead_letters.len() as u64, DEAD_LETTERS_SENT_MAX);
    dead_letters.iter().for_each(|(position, _)| queue.answer(*position, false));
    queue.bench.tick(DEAD_LETTER_RETRY_MS);
    let again = numbers(&queue.dead_letters());
    let first = DEAD_LETTERS_SENT_MAX;
    assert_eq!(again[..5], (first..first + 5).collect::<Vec<_>>());
}

#[test]
fn dead_letters_wait_while_the_queue_has_no_dead_letter_exchange() {
    for is_purged in [false, true] {
        let mut queue = Fixture::new(|_| {});
        queue.reject(1..4);
        let (sent, before) = (queue.dead_letters(), queue.bench.queue.settings().clone());
        let settings = QueueSettings { dead_letter: None, ..before.clone() };
        queue.bench.queue.set_settings(settings, queue.bench.now, &mut queue.bench.fx);
        sent.iter().for_each(|(position, number)| queue.answer(*position, *number == 1));
        queue.bench.tick(10_000);
        assert_eq!((queue.dead(), queue.dead_letters().len()), (2, 0));
        assert!(queue.bench.queue.next_deadline().is_none_or(|at| at > queue.bench.now));
        if is_purged {
            assert_eq!(queue.bench.queue.purge(&mut queue.bench.fx), 2);
        }
        queue.bench.queue.set_settings(before, queue.bench.now, &mut queue.bench.fx);
        queue.bench.tick(10_000);
        assert_eq!(numbers(&queue.dead_letters()), if is_purged { vec![] } else { vec![2, 3] });
    }
}

#[test]
fn unused_queue_outlives_its_dead_letters() {
    let temporary: [fn(&mut QueueSettings); 2] =
        [|it| it.auto_delete = true, |it| it.expires = Some(1_000)];
    let strategies = [DeadLetterStrategy::AtLeastOnce, DeadLetterStrategy::AtMostOnce];
    for (set, strategy) in temporary.into_iter().flat_map(|set| strategies.map(|it| (set, it))) {
        let mut queue = Fixture::new(|it| {
            set(it);
            it.dead_letter_strategy = strategy;
        });
        queue.bench.queue.always_park_dead_letters();
        queue.reject(1..2);
        let sent = queue.dead_letters();
        queue.bench.tick(2_000);
        assert_eq!(queue.bench.fx.delete, None);
        queue.answer(sent[0].0, true);
        queue.bench.tick(2_000);
        assert!(queue.bench.fx.delete.is_some());
    }
}

#[test]
fn declare_cancels_an_auto_delete_that_is_held_back() {
    for is_passive in [false, true] {
        let mut queue = Fixture::new(|it| {
            (it.auto_delete, it.quorum_consumers) = (true, false);
        });
        queue.reject(1..2);
        let (sent, now) = (queue.dead_letters(), queue.bench.now);
        if is_passive {
            queue.bench.queue.touch(now)
        } else {
            queue.bench.queue.renew(now)
        }
        queue.answer(sent[0].0, true);
        assert_eq!(queue.bench.fx.delete.is_some(), is_passive);
    }
}

#[test]
fn deletion_loses_no_letter_that_is_in_flight() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..4);
    let sent = queue.dead_letters();
    queue.answer(sent[0].0, false);
    assert_eq!(queue.bench.queue.flush_dead_letters(&mut queue.bench.fx), 2);
}

#[test]
fn follower_parks_the_same_dead_letters() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..9);
    let dead_letters = queue.dead_letters();
    queue.answer(dead_letters[2].0, true);
    let mut follower = super::support::queue(queue.bench.queue.settings().clone());
    follower.set_delivery_enabled(false, Timestamp(0), &mut Effects::default());
    for logged in queue.bench.queue.log_mut().take_ops() {
        follower.apply_op(logged.index, logged.op);
    }
    assert_eq!(follower.counts().dead, 7);
    let mut fx = Effects::default();
    follower.set_delivery_enabled(true, Timestamp(0), &mut fx);
    assert_eq!(fx.dead_letters.iter().map(|dead| dead.n).sum::<u32>(), 7);
}

#[test]
fn requeue_leaves_parked_messages_alone() {
    let mut queue = Fixture::new(|_| {});
    queue.reject(1..2);
    queue.bench.publish(2..4);
    let mut out = Vec::new();
    queue.bench.consume(spec(2));
    let now = queue.bench.now;
    queue.bench.queue.take(ConsumerId(2), super::support::ALL, now, &mut out, &mut queue.bench.fx);
    assert_eq!(out.iter().flat_map(signed_numbers).collect::<Vec<_>>(), [2, 3]);
    // Requeue the two messages after the parked one.
    queue.bench.settle(2, 1, 2, Settlement::Requeue);
    let counts = queue.bench.queue.counts();
    assert_eq!((counts.ready + counts.unacked, counts.dead), (2, 1));
}

fn retrying(kind: RetryKind, set: impl FnOnce(&mut DelayedRetry)) -> Fixture {
    let mut retry = DelayedRetry { kind, min: 100, max: 350, multiplier: 0, jitter: 0 };
    set(&mut retry);
    Fixture::new(|settings| {
        settings.counts_deliveries = true;
        settings.delivery_limit = Some(4);
        settings.delayed_retry = Some(Box::new(retry));
    })
}

impl Fixture {
    /// Takes the only message, settles it, and returns its retry delay, or `None` if it dies.
    fn fail(&mut self, how: Settlement) -> Option<u64> {
        let taken = self.bench.take(1);
        let before = self.bench.now;
        self.bench.settle(1, taken[0].first_seq.0, 1, how);
        if self.bench.queue.counts().delayed == 0 {
            return (self.bench.queue.counts().dead == 0).then_some(0);
        }
        let due = self.bench.queue.next_deadline().unwrap();
        self.bench.now = Timestamp(due.0 - 1);
        self.bench.tick(0);
        assert_eq!(self.bench.take(1).len(), 0, "never early");
        self.bench.tick(1);
        Some(due.0 - before.0)
    }
}

#[test]
fn retry_delay_grows_to_its_maximum_until_the_delivery_limit() {
    let mut queue = retrying(RetryKind::All, |_| {});
    queue.bench.publish(1..2);
    queue.bench.consume(spec(1));
    let delays: Vec<_> = (0..5).map(|_| queue.fail(Settlement::RequeueFailed)).collect();
    assert_eq!(delays, [Some(100), Some(200), Some(300), Some(350), None]);
    assert_eq!(numbers(&queue.dead_letters()), [1]);
}

#[test]
fn retry_delay_supports_a_multiplier_and_jitter() {
    let mut queue = retrying(RetryKind::Failed, |retry| {
        (retry.min, retry.max, retry.multiplier) = (10, 500, 300);
    });
    queue.bench.publish(1..2);
    queue.bench.consume(spec(1));
    let delays: Vec<_> = (0..4).map(|_| queue.fail(Settlement::RequeueFailed)).collect();
    assert_eq!(delays, [Some(10), Some(30), Some(90), Some(270)]);
    let retry =
        DelayedRetry { kind: RetryKind::All, min: 1000, max: 9000, multiplier: 200, jitter: 50 };
    let delays = [0, u64::MAX / 2, u64::MAX].map(|random| retry.delay(2, random));
    assert_eq!(delays, [2000, 2499, 2999]);
    assert_eq!(retry.delay(40, u64::MAX), 9000);
    assert_eq!(retry.delay(u32::MAX, 0), 9000);
}

#[test]
fn retry_kind_selects_which_returns_are_delayed() {
    let mut queue = retrying(RetryKind::Failed, |_| {});
    queue.bench.publish(1..2);
    queue.bench.consume(spec(1));
    assert_eq!(queue.fail(Settlement::Requeue), Some(0));
    assert_eq!(queue.fail(Settlement::RequeueFailed), Some(100));
    let mut queue = retrying(RetryKind::Returned, |_| {});
    queue.bench.publish(1..2);
    queue.bench.consume(spec(1));
    assert_eq!(queue.fail(Settlement::RequeueFailed), Some(0));
    assert_eq!(queue.fail(Settlement::Requeue), Some(200));
}

#[test]
fn delayed_retry_blocks_nothing_and_survives_a_crash() {
    let mut queue = retrying(RetryKind::All, |_| {});
    queue.bench.publish(1..4);
    queue.bench.consume(spec(1));
    queue.bench.take(1);
    queue.bench.settle(1, 0, 1, Settlement::RequeueFailed);
    queue.bench.settle(1, 1, 2, Settlement::Ack);
    for restart in 0..3 {
        if restart == 1 {
            queue.checkpoint();
        } else {
            queue.seal();
        }
        queue.restart();
        let counts = queue.bench.queue.counts();
        assert_eq!((counts.ready, counts.delayed, counts.delayed_bytes), (0, 1, 8));
        assert_eq!(queue.bench.get(), None);
    }
    queue.bench.tick(100);
    assert_eq!(queue.bench.queue.counts().delayed, 0);
    queue.bench.consume(spec(1));
    let now = queue.bench.now;
    queue.disk.answer_loads(&mut queue.bench.queue, now, &mut queue.bench.fx);
    let delivery = &queue.bench.take(1)[0];
    assert!(delivery.redelivered && delivery.returns.failed == 1);
    assert_eq!(queue.fail_again(), Some(200));
}

impl Fixture {
    /// Fails the delivery that was already taken, and returns the retry delay.
    fn fail_again(&mut self) -> Option<u64> {
        self.bench.settle(1, 0, 1, Settlement::RequeueFailed);
        Some(self.bench.queue.next_deadline()?.0 - self.bench.now.0)
    }
}

#[test]
fn always_park_overrides_the_at_most_once_strategy() {
    let mut fixture = Fixture::new(|settings| {
        settings.dead_letter_strategy = DeadLetterStrategy::AtMostOnce;
        settings.max_length = Some(2);
    });
    fixture.bench.queue.always_park_dead_letters();
    fixture.reject(0..2);
    let dead_letters = fixture.dead_letters();
    assert_eq!((numbers(&dead_letters), fixture.dead()), (vec![0, 1], 2));
    fixture.answer(dead_letters[0].0, true);
    assert_eq!(fixture.dead(), 1);
    fixture.bench.publish(2..5);
    assert_eq!((numbers(&fixture.dead_letters()), fixture.dead()), (vec![2], 2));
}

#[test]
fn only_the_leader_cancels_a_delayed_message() {
    let settings = QueueSettings { delays_for: Some("later".into()), ..QueueSettings::default() };
    let mut bench = Bench::new(settings);
    bench.publish(1..2);
    bench.queue.step_down(&mut bench.fx);
    assert!(!bench.queue.cancel_delayed(Seq(0), &mut bench.fx));
    bench.queue.become_leader(OpIndex(1), bench.now, &mut bench.fx);
    assert!(bench.queue.cancel_delayed(Seq(0), &mut bench.fx));
    assert_eq!(bench.queue.counts().delayed, 0);
}

#[test]
fn new_leader_parks_a_message_whose_delay_was_not_replicated() {
    let settings = QueueSettings { delays_for: Some("later".into()), ..QueueSettings::default() };
    let mut bench = Bench::new(settings);
    bench.queue.step_down(&mut bench.fx);
    let block = std::sync::Arc::new(batch(&drafts(1..3)).block);
    bench.queue.apply_op(
        OpIndex(1),
        crate::queue::storage::ops::QueueOp::Publish { first: Seq(0), at: bench.now, block },
    );
    bench.queue.become_leader(OpIndex(1), bench.now, &mut bench.fx);
    assert_eq!((bench.ready(), bench.queue.counts().delayed), (0, 2));
}

#[test]
fn new_leader_reads_the_delay_of_a_paged_out_message() {
    let mut queue = Fixture::new(|_| {});
    let (mut table, mut properties) = (Vec::new(), Vec::new());
    TableWriter::new(&mut table).string("x-delay", "5000");
    let changes = PropertyChanges { headers: Change::Set(&table), ..PropertyChanges::default() };
    rewrite(&[0, 0], &changes, &mut properties).unwrap();
    let mut incoming = batch(&[]);
    incoming.block.push(&NewRecord {
        address: b"\x00\x01q",
        properties: &properties,
        persistent: true,
        priority: 0,
        expires_at: None,
        body: Body::Inline(&[0; 8]),
    });
    // An ordinary queue logs the publish without its delay.
    queue.bench.queue.publish(incoming, queue.bench.now, &mut queue.bench.fx);
    queue.checkpoint();
    let Fixture { bench: Bench { queue, now, fx, .. }, disk } = &mut queue;
    let settings = QueueSettings { delays_for: Some("later".into()), ..queue.settings().clone() };
    *queue = disk.recover(settings, Persistence::All, *now, fx);
    queue.step_down(fx);
    queue.become_leader(OpIndex(1), *now, fx);
    assert_eq!(queue.counts().delayed, 0, "the delay is not in memory");
    disk.answer_loads(queue, *now, fx);
    assert_eq!(Vec::from_iter(queue.delayed().map(|(_, due, _)| due)), [now.plus(5_000)]);
}

#[test]
fn head_of_each_quorum_priority_stays_in_memory() {
    let mut queue = Fixture::new(|settings| {
        settings.max_priority = Some(31);
        settings.quorum_consumers = true;
    });
    let draft = |id, priority, expires_at| Draft { id, priority, expires_at, ..Draft::default() };
    let messages =
        [draft(1, 9, None), draft(2, 9, None), draft(3, 3, None), draft(4, 3, Some(1050))];
    queue.bench.publish_drafts(&messages);
    let mut consumer = spec(1);
    consumer.prefetch = 1;
    queue.bench.consume(consumer);
    assert_eq!(queue.bench.take_numbers(1), [1]);
    queue.page_out_all();
    queue.bench.tick(100);
    assert!(queue.bench.fx.loads.is_empty(), "a message behind the head cannot expire yet");
}

#[test]
fn large_head_leaves_memory_while_its_consumer_has_no_credit() {
    let mut queue = Fixture::new(|_| {});
    for id in [1, 2] {
        queue.bench.publish_drafts(&[Draft { id, len: 1 << 20, ..Draft::default() }]);
    }
    let mut consumer = spec(1);
    consumer.prefetch = 1;
    queue.bench.consume(consumer);
    assert_eq!(queue.bench.take_numbers(1), [1]);
    queue.page_out_all();
    assert_eq!(queue.bench.queue.paged_out().0, 2);
    queue.bench.publish_drafts(&[Draft { id: 3, ..Draft::default() }]);
    assert!(queue.bench.fx.loads.is_empty(), "reading ahead would undo that");
}
