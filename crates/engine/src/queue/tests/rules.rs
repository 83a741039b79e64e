//! One test per RabbitMQ queue rule: order, requeue, TTL, limits, priorities, get and purge.

use super::support::{Bench, Draft, batch, confirmed, dead_letter, drafts, spec};
use crate::block::{BLOCK_TARGET, Block};
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::effects::{Budget, ConfirmOutcome, DeleteCause, Effects};
use crate::queue::storage::level::counted::take_visits;
use crate::queue::storage::ops::{
    LogMode, OpIndex, Persistence, QueueOp, ReturnCounts, Visibility,
};
use crate::queue::{Settle, Settlement};
use crate::settings::{Overflow, QueueSettings};
use crate::time::Timestamp;
use std::sync::Arc;

fn with(change: impl FnOnce(&mut QueueSettings)) -> Bench {
    let mut settings = QueueSettings { dead_letter: dead_letter(), ..QueueSettings::default() };
    change(&mut settings);
    Bench::new(settings)
}

fn plain() -> Bench {
    with(|_| ())
}

fn drain(bench: &mut Bench) -> Vec<i64> {
    std::iter::from_fn(|| bench.get()).collect()
}

#[test]
fn a_message_rejected_after_the_deletion_of_its_queue_is_not_reported_again() {
    let mut bench = with(|settings| settings.dead_letter = None);
    bench.publish(0..2);
    bench.consume(spec(1));
    bench.take(1);
    bench.settle(1, 0, 1, Settlement::Reject);
    assert_eq!(bench.fx.dropped.drain(..).count(), 1);
    bench.queue.close(bench.now, &mut bench.fx);
    bench.settle(1, 1, 1, Settlement::Reject);
    assert!(bench.fx.dropped.is_empty());
}

#[test]
fn messages_are_delivered_in_publish_order() {
    let mut bench = plain();
    for n in 0..2000 {
        bench.publish(n * 10..n * 10 + 10);
    }
    bench.consume(spec(1));
    let mut all = Vec::new();
    while bench.ready() > 0 {
        all.extend(bench.take_numbers(1));
        bench.settle(1, 0, 20_000, Settlement::Ack);
    }
    assert_eq!(all, (0..20_000).collect::<Vec<_>>());
    assert_eq!(bench.queue.memory(), bench.queue.messages()[0].memory());
    assert!(bench.queue.memory() < 1024, "{} bytes are still allocated", bench.queue.memory());
}

#[test]
fn requeue_restores_the_original_position() {
    let mut bench = plain();
    bench.publish(1..5);
    assert_eq!((bench.get(), bench.get()), (Some(1), Some(2)));
    bench.publish(5..6);
    bench.settle(0, 1, 1, Settlement::Requeue);
    assert_eq!(bench.get(), Some(-2));
    bench.settle(0, 0, 1, Settlement::Requeue);
    assert_eq!(drain(&mut bench), [-1, 3, 4, 5]);
}

#[test]
fn requeue_in_any_order_restores_publish_order() {
    for order in [[5, 4, 3, 2, 1], [3, 1, 5, 2, 4]] {
        let mut bench = plain();
        bench.publish(1..6);
        assert_eq!(drain(&mut bench), [1, 2, 3, 4, 5]);
        for number in order {
            bench.settle(0, number - 1, 1, Settlement::Requeue);
        }
        assert_eq!(drain(&mut bench), [-1, -2, -3, -4, -5]);
    }
}

#[test]
fn lone_consumer_gets_its_own_requeued_message_back_at_once() {
    let mut bench = plain();
    let mut one_at_a_time = spec(1);
    one_at_a_time.prefetch = 1;
    bench.consume(one_at_a_time);
    bench.publish(1..3);
    assert_eq!(bench.take_numbers(1), [1]);
    bench.settle(1, 0, 1, Settlement::Requeue);
    assert_eq!(bench.take_numbers(1), [-1]);
    bench.settle(1, 0, 1, Settlement::Ack);
    assert_eq!(bench.take_numbers(1), [2]);
}

#[test]
fn cancel_unassigns_untaken_messages_without_marking_them() {
    let mut bench = plain();
    bench.consume(spec(1));
    bench.publish(1..4);
    assert_eq!((bench.ready(), bench.queue.counts().unacked), (0, 3));
    let mut out = Vec::new();
    let one = Budget { records: 1, bytes: u32::MAX };
    bench.queue.take(ConsumerId(1), one, bench.now, &mut out, &mut bench.fx);
    bench.cancel(1);
    assert_eq!((bench.ready(), bench.queue.counts().unacked), (2, 1));
    assert_eq!(bench.get(), Some(2));
    bench.settle(1, 0, 1, Settlement::RequeueFailed);
    assert_eq!(drain(&mut bench), [-1, 3]);
}

#[test]
fn settling_twice_or_too_much_changes_nothing() {
    let mut bench = plain();
    bench.publish(1..5);
    assert_eq!((bench.get(), bench.get()), (Some(1), Some(2)));
    bench.settle(0, 0, 1, Settlement::Ack);
    bench.settle(0, 0, 4, Settlement::Requeue);
    bench.settle(0, 0, 4, Settlement::Ack);
    let counts = bench.queue.counts();
    assert_eq!((counts.ready, counts.unacked), (3, 0));
    assert_eq!(drain(&mut bench), [-2, 3, 4]);
}

#[test]
fn unacked_message_pins_only_its_own_block() {
    let mut bench = plain();
    let large: Vec<_> = (0..200).map(|id| Draft { id, len: 4000, ..Draft::default() }).collect();
    for draft in large.chunks(10) {
        bench.publish_drafts(draft);
    }
    for _ in 0..200 {
        bench.get();
    }
    bench.settle(0, 1, 199, Settlement::Ack);
    assert_eq!(bench.queue.counts().unacked, 1);
    assert!(bench.queue.memory() < 100_000, "{} bytes", bench.queue.memory());
    bench.settle(0, 0, 1, Settlement::Ack);
    assert!(bench.queue.memory() < 2_000, "{} bytes", bench.queue.memory());
}

#[test]
fn message_that_is_never_acked_does_not_make_the_queue_grow() {
    let mut bench = plain();
    let large = |id| Draft { id, len: 4090, ..Draft::default() };
    bench.publish_drafts(&[large(0), large(1)]);
    assert_eq!(bench.get(), Some(0));
    for id in 2..5000 {
        bench.publish_drafts(&[large(id)]);
        assert_eq!(bench.get(), Some(id as i64 - 1));
        bench.settle(0, id - 1, 1, Settlement::Ack);
    }
    assert_eq!((bench.ready(), bench.queue.counts().unacked), (1, 1));
    assert!(bench.queue.memory() < 100_000, "{} bytes", bench.queue.memory());
}

#[test]
fn backpressure_needs_a_long_backlog_and_busy_consumers() {
    let mut bench = plain();
    bench.now = bench.now.plus(100);
    for n in 0..66 {
        bench.publish(n * 1000..n * 1000 + 1000);
    }
    assert!(!bench.queue.needs_backpressure(bench.now), "no message is consumed");
    bench.queue.get_no_ack(bench.now, &mut bench.fx);
    assert!(bench.queue.needs_backpressure(bench.now));
    bench.tick(100);
    assert!(!bench.queue.needs_backpressure(bench.now), "consumption has stopped");
    bench.queue.get_no_ack(bench.now, &mut bench.fx);
    bench.queue.purge(&mut bench.fx);
    assert!(!bench.queue.needs_backpressure(bench.now), "the backlog is short");
}

#[test]
fn small_batches_share_a_block() {
    let mut bench = plain();
    for n in 0..500 {
        bench.publish(n..n + 1);
    }
    let (delivery, _) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
    assert_eq!(delivery.block.len(), 500);
    // The delivery shares the block, so nothing more is appended to it.
    bench.publish(500..501);
    assert_eq!(delivery.block.len(), 500);
    let delivered: Vec<_> = (1..501).map(|_| bench.get().unwrap()).collect();
    assert_eq!(delivered, (1..501).collect::<Vec<_>>());
}

#[test]
fn idle_queue_is_small() {
    let mut bench = plain();
    bench.publish(0..100);
    assert_eq!(drain(&mut bench).len(), 100);
    bench.settle(0, 0, 100, Settlement::Ack);
    let bytes = size_of_val(&bench.queue) + bench.queue.memory();
    let levels = bench.queue.messages().level_list_bytes();
    assert!(bytes + levels < 2048, "{bytes} + {levels} bytes");
}

// ---- time -----------------------------------------------------------------------------------

fn with_ttl(id: u64, expires_at: u64) -> Draft {
    Draft { id, expires_at: Some(expires_at), ..Draft::default() }
}

#[test]
fn expired_message_behind_one_that_lives_longer_stays() {
    let mut bench = plain();
    bench.publish_drafts(&[with_ttl(1, 60_000), with_ttl(2, 1050)]);
    bench.tick(500);
    assert_eq!(bench.ready(), 2);
    assert_eq!(bench.get(), Some(1));
    bench.tick(0);
    assert_eq!(bench.deaths(), [(2, "expired")]);
    assert_eq!(bench.get(), None);
}

#[test]
fn earlier_of_queue_ttl_and_message_ttl_applies() {
    let mut bench = with(|settings| settings.message_ttl = Some(100));
    bench.publish_drafts(&[
        with_ttl(1, 1050),
        with_ttl(2, 9000),
        Draft { id: 3, ..Draft::default() },
    ]);
    assert_eq!(bench.queue.next_deadline(), Some(Timestamp(1050)));
    bench.tick(99);
    assert_eq!(bench.deaths(), [(1, "expired")]);
    assert_eq!(bench.queue.next_deadline(), Some(Timestamp(1100)));
    bench.tick(1);
    assert_eq!(bench.deaths(), [(2, "expired"), (3, "expired")]);
    assert_eq!(bench.queue.next_deadline(), None);
}

#[test]
fn ttl_change_applies_to_later_messages_only() {
    let mut bench = plain();
    bench.publish(1..2);
    let settings = QueueSettings { message_ttl: Some(300), ..bench.queue.settings().clone() };
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
    bench.publish(2..3);
    bench.tick(900);
    assert_eq!(bench.ready(), 2, "the first one has no expiry and is in front");
    assert_eq!(drain(&mut bench), [1]);
    assert_eq!(bench.deaths(), [(2, "expired")]);
}

#[test]
fn ttl_zero_is_delivered_at_once_or_never() {
    let mut bench = with(|settings| settings.message_ttl = Some(0));
    bench.publish(1..2);
    assert_eq!(bench.deaths(), [(1, "expired")]);
    let mut one_at_a_time = spec(1);
    one_at_a_time.prefetch = 1;
    bench.consume(one_at_a_time);
    bench.publish(2..4);
    assert_eq!(bench.take_numbers(1), [2]);
    assert_eq!(bench.deaths(), [(3, "expired")]);
}

#[test]
fn message_that_expired_in_transit_reaches_a_waiting_consumer() {
    let mut bench = plain();
    bench.consume(spec(1));
    let now = bench.now.0;
    bench.publish_drafts(&[with_ttl(1, now - 5)]);
    assert_eq!(bench.take_numbers(1), [1]);
    bench.cancel(1);
    bench.publish_drafts(&[with_ttl(2, now - 5)]);
    assert_eq!(bench.deaths(), [(2, "expired")]);
}

#[test]
fn ttl_zero_does_not_wait_for_the_head() {
    let mut bench = with(|settings| settings.dead_letter = None);
    bench.publish(1..2);
    let settings = QueueSettings { message_ttl: Some(0), ..bench.queue.settings().clone() };
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
    bench.publish(2..4);
    assert_eq!(bench.ready(), 1);
    assert_eq!(drain(&mut bench), [1]);
}

#[test]
fn requeued_message_keeps_its_expiry() {
    let mut bench = plain();
    bench.publish_drafts(&[with_ttl(1, 1100)]);
    assert_eq!(bench.get(), Some(1));
    bench.tick(500);
    assert_eq!((bench.queue.counts().unacked, bench.deaths().len()), (1, 0));
    bench.settle(0, 0, 1, Settlement::Requeue);
    assert_eq!(bench.deaths(), [(1, "expired")]);
    assert_eq!(bench.get(), None);
}

#[test]
fn expired_message_behind_a_higher_priority_stays() {
    let mut bench = with(|settings| settings.max_priority = Some(2));
    bench.publish_drafts(&[
        Draft { priority: 2, ..with_ttl(1, 60_000) },
        Draft { priority: 1, ..with_ttl(2, 1050) },
    ]);
    bench.tick(500);
    assert_eq!((bench.ready(), bench.deaths().len()), (2, 0));
    let (_, left) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
    assert_eq!((left, bench.deaths()), (0, vec![(2, "expired")]));
}

#[test]
fn messages_of_a_quorum_queue_expire_at_the_head_of_their_priority() {
    let mut bench = with(|settings| {
        settings.max_priority = Some(31);
        settings.quorum_consumers = true;
    });
    bench.publish_drafts(&[
        Draft { priority: 9, ..with_ttl(1, 60_000) },
        Draft { priority: 9, ..with_ttl(2, 1050) },
        Draft { priority: 3, ..with_ttl(3, 1040) },
    ]);
    assert_eq!(bench.queue.next_deadline(), Some(Timestamp(1040)));
    bench.tick(500);
    assert_eq!((bench.ready(), bench.deaths()), (2, vec![(3, "expired")]));
}

#[test]
fn quorum_queue_ranks_a_message_without_a_priority_above_the_lowest() {
    let mut bench = with(|settings| {
        settings.max_priority = Some(31);
        settings.quorum_consumers = true;
    });
    let drafts = [(1, 1), (2, 0), (3, 9), (4, 0), (5, 200)];
    bench.publish_drafts(&drafts.map(|(id, priority)| Draft { id, priority, ..Draft::default() }));
    let order: Vec<_> = std::iter::from_fn(|| bench.get()).collect();
    assert_eq!(order, [5, 3, 2, 4, 1]);
}

#[test]
fn unused_queue_expires_despite_publishes() {
    let mut bench = with(|settings| settings.expires = Some(1500));
    for _ in 0..2 {
        bench.tick(700);
        bench.publish(1..2);
    }
    assert_eq!((bench.queue.next_deadline(), bench.fx.delete), (Some(Timestamp(2500)), None));
    bench.get();
    bench.tick(1499);
    assert_eq!(bench.fx.delete, None);
    bench.queue.touch(bench.now);
    bench.tick(1499);
    assert_eq!(bench.fx.delete, None);
    bench.consume(spec(1));
    bench.tick(5000);
    assert_eq!((bench.queue.next_deadline(), bench.fx.delete), (None, None));
    bench.cancel(1);
    bench.tick(1500);
    assert_eq!(bench.fx.delete, Some(DeleteCause::Expired));
    assert!(bench.deaths().is_empty(), "nothing is dead-lettered");
}

#[test]
fn overdue_expiry_waits_as_long_again_within_its_bounds() {
    let cases = [(1000, 49, 0), (1000, 50, 50), (1000, 9000, 1000), (60_000, 50_000, 30_000)];
    for (expires, overdue_ms, grace_ms) in cases {
        let mut bench = Bench::new(QueueSettings { expires: Some(expires), ..<_>::default() });
        let now = bench.now.plus(expires + overdue_ms);
        bench.queue.postpone_overdue_expiry(now);
        assert_eq!(bench.queue.next_deadline().map(|at| at.since(now)), Some(grace_ms));
    }
}

// ---- limits ---------------------------------------------------------------------------------

#[test]
fn max_length_drops_from_the_head() {
    let mut bench = with(|settings| settings.max_length = Some(3));
    bench.queue.publish(confirmed(&drafts(1..6)), bench.now, &mut bench.fx);
    assert_eq!(bench.deaths(), [(1, "maxlen"), (2, "maxlen")]);
    assert!(bench.confirms().iter().all(|(_, outcome)| *outcome == ConfirmOutcome::Accepted));
    assert_eq!(drain(&mut bench), [3, 4, 5]);
}

/// Publishes a batch with confirms, and returns whether all of it was accepted.
fn is_accepted(bench: &mut Bench, ids: std::ops::Range<u64>) -> bool {
    bench.queue.publish(confirmed(&drafts(ids)), bench.now, &mut bench.fx);
    bench.confirms().iter().all(|(_, outcome)| *outcome == ConfirmOutcome::Accepted)
}

#[test]
fn quorum_queue_rejects_above_its_limit_until_it_shrinks_to_80_percent() {
    let mut bench = with(|settings| {
        settings.max_length = Some(5);
        settings.overflow = Overflow::RejectPublish;
        settings.quorum_consumers = true;
    });
    assert!(is_accepted(&mut bench, 1..5) && is_accepted(&mut bench, 5..8), "a batch is atomic");
    assert!(!is_accepted(&mut bench, 8..9));
    assert_eq!((bench.get(), bench.get()), (Some(1), Some(2)));
    assert!(!is_accepted(&mut bench, 8..9), "5 are left");
    assert_eq!(bench.get(), Some(3));
    assert!(is_accepted(&mut bench, 8..9) && is_accepted(&mut bench, 9..10));
    assert_eq!(bench.get(), Some(4));
    assert!(!is_accepted(&mut bench, 10..11), "the length was 6 again");
}

#[test]
fn dead_letter_keeps_its_failure_count() {
    let mut bench = with(|settings| settings.counts_deliveries = true);
    let mut letter = batch(&drafts(1..2));
    letter.block.mark_redelivered(0, 3);
    bench.queue.publish(letter, bench.now, &mut bench.fx);
    let (delivery, _) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
    assert_eq!(delivery.returns, ReturnCounts { all: 0, failed: 3 });
    bench.settle(0, 0, 1, Settlement::RejectFailed);
    assert_eq!(bench.fx.dead_letters[0].failures, 4);
}

#[test]
fn quorum_queue_redelivers_first_and_in_requeue_order() {
    let mut bench = with(|settings| settings.quorum_consumers = true);
    bench.publish(1..6);
    assert_eq!((bench.get(), bench.get(), bench.get()), (Some(1), Some(2), Some(3)));
    for index in [2, 0, 1] {
        bench.settle(0, index, 1, Settlement::Requeue);
    }
    assert_eq!(bench.get(), Some(-3));
    bench.settle(0, 2, 1, Settlement::Requeue);
    assert_eq!(drain(&mut bench), [-1, -2, -3, 4, 5]);
}

#[test]
fn full_quorum_queue_redelivers_before_dropping() {
    let mut bench = with(|settings| {
        settings.max_length = Some(1);
        settings.quorum_consumers = true;
    });
    bench.consume(spec(1));
    bench.publish(1..4);
    assert_eq!(bench.take_numbers(1), [1, 2, 3]);
    bench.settle(1, 0, 3, Settlement::Requeue);
    assert_eq!((bench.take_numbers(1), bench.deaths()), (vec![-1, -2, -3], vec![]));
}

#[test]
fn max_length_bytes_counts_bodies_and_may_drop_the_newest_itself() {
    let mut bench = with(|settings| settings.max_length_bytes = Some(20));
    bench.publish(1..4);
    assert_eq!(bench.deaths(), [(1, "maxlen")]);
    bench.publish_drafts(&[Draft { id: 4, len: 21, ..Draft::default() }]);
    assert_eq!(bench.deaths(), [(2, "maxlen"), (3, "maxlen"), (4, "maxlen")]);
    assert_eq!(bench.ready(), 0);
}

#[test]
fn quorum_queue_length_counts_bodies_and_properties() {
    let quorum = |overflow, max| {
        with(|settings| {
            settings.max_length_bytes = Some(max);
            settings.overflow = overflow;
            settings.quorum_consumers = true;
        })
    };
    // Eight bytes of body and two of properties.
    let mut bench = quorum(Overflow::DropHead, 29);
    bench.publish(1..4);
    assert_eq!(bench.deaths(), [(1, "maxlen")]);
    // The queue rejects only once it exceeds its limit.
    let mut bench = quorum(Overflow::RejectPublish, 10);
    assert!(is_accepted(&mut bench, 1..2) && is_accepted(&mut bench, 2..3));
    assert!(!is_accepted(&mut bench, 3..4));
}

#[test]
fn max_length_zero_allows_immediate_delivery() {
    let mut bench = with(|settings| settings.max_length = Some(0));
    bench.publish(1..2);
    assert_eq!(bench.deaths(), [(1, "maxlen")]);
    bench.consume(spec(1));
    bench.publish(2..4);
    assert_eq!(bench.take_numbers(1), [2, 3]);
    assert!(bench.deaths().is_empty());
}

#[test]
fn unacked_do_not_count_and_requeueing_drops_from_the_head() {
    let mut bench = with(|settings| settings.max_length = Some(2));
    bench.publish(1..3);
    assert_eq!(drain(&mut bench), [1, 2]);
    bench.publish(3..5);
    assert!(bench.deaths().is_empty());
    bench.settle(0, 0, 2, Settlement::Requeue);
    assert_eq!(bench.deaths(), [(1, "maxlen"), (2, "maxlen")]);
    assert_eq!(drain(&mut bench), [3, 4]);
}

#[test]
fn full_priority_queue_drops_the_oldest_of_the_highest_priority() {
    let mut bench = with(|settings| {
        settings.max_length = Some(2);
        settings.max_priority = Some(5);
    });
    for (id, priority) in [(1, 1), (2, 5), (3, 1), (4, 5)] {
        bench.publish_drafts(&[Draft { id, priority, ..Draft::default() }]);
    }
    assert_eq!(bench.deaths(), [(2, "maxlen"), (4, "maxlen")]);
    assert_eq!(drain(&mut bench), [1, 3]);
}

#[test]
fn reject_publish_nacks_new_messages_and_keeps_old_ones() {
    let mut bench = with(|settings| {
        settings.max_length_bytes = Some(20);
        settings.overflow = Overflow::RejectPublish;
    });
    let mut large = drafts(1..6);
    large[1].len = 13;
    bench.queue.publish(confirmed(&large), bench.now, &mut bench.fx);
    use ConfirmOutcome::{Accepted, Rejected};
    let mut answers = bench.confirms();
    answers.sort_by_key(|(tag, _)| *tag);
    assert_eq!(
        answers,
        [(1, Accepted), (2, Rejected), (3, Accepted), (4, Rejected), (5, Rejected)]
    );
    assert!(bench.deaths().is_empty());
    assert_eq!(bench.queue.discarded().refused, 3);
    assert_eq!(drain(&mut bench), [1, 3]);
}

#[test]
fn reject_publish_dlx_dead_letters_refused_messages() {
    let mut bench = with(|settings| {
        settings.max_length = Some(1);
        settings.overflow = Overflow::RejectPublishDlx;
    });
    bench.publish(1..3);
    assert_eq!(bench.deaths(), [(2, "maxlen")]);
    assert_eq!((bench.get(), bench.queue.stats().published), (Some(1), 1));
    // A requeue never drops in this mode: the queue may exceed its limit.
    bench.publish(3..4);
    bench.settle(0, 0, 1, Settlement::Requeue);
    assert_eq!(drain(&mut bench), [-1, 3]);
}

#[test]
fn lowered_limit_applies_at_once() {
    let mut bench = plain();
    bench.publish(1..4);
    let settings = QueueSettings { max_length: Some(1), ..bench.queue.settings().clone() };
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
    assert_eq!(drain(&mut bench), [3]);
}

#[test]
fn switch_to_reject_publish_keeps_the_existing_excess() {
    let mut bench = plain();
    bench.publish(1..4);
    let settings = QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..bench.queue.settings().clone()
    };
    bench.queue.set_settings(settings, bench.now, &mut bench.fx);
    assert_eq!(drain(&mut bench), [1, 2, 3]);
}

// ---- priorities -----------------------------------------------------------------------------

#[test]
fn delivery_is_by_capped_priority_then_publish_order() {
    let mut bench = with(|settings| settings.max_priority = Some(5));
    let priorities = [(1, 1), (2, 5), (3, 1), (4, 9), (5, 0), (6, 5)];
    let all = priorities.map(|(id, priority)| Draft { id, priority, ..Draft::default() });
    bench.publish_drafts(&all);
    assert_eq!(drain(&mut bench), [2, 4, 6, 1, 3, 5]);
}

#[test]
fn queue_without_priorities_ignores_the_property() {
    let mut bench = plain();
    bench.publish_drafts(&[(1, 1), (2, 9)].map(|(id, priority)| Draft {
        id,
        priority,
        ..Draft::default()
    }));
    assert_eq!(drain(&mut bench), [1, 2]);
}

// ---- get, purge, close ----------------------------------------------------------------------

#[test]
fn get_returns_the_remaining_count() {
    let mut bench = plain();
    bench.publish(1..4);
    let (_, left) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
    assert_eq!((left, bench.queue.counts().unacked), (2, 1));
    let (_, left) = bench.queue.get_no_ack(bench.now, &mut bench.fx).unwrap();
    assert_eq!((left, bench.queue.counts().unacked), (1, 1));
    let stats = bench.queue.stats();
    assert_eq!((stats.got, stats.got_no_ack, stats.finished), (1, 1, 1));
}

#[test]
fn purge_keeps_unacked_messages_and_dead_letters_nothing() {
    let mut bench = plain();
    bench.publish(1..6);
    assert_eq!((bench.get(), bench.get(), bench.get()), (Some(1), Some(2), Some(3)));
    bench.settle(0, 1, 1, Settlement::Requeue);
    assert_eq!(bench.queue.purge(&mut bench.fx), 3);
    assert_eq!((bench.ready(), bench.queue.counts().unacked), (0, 2));
    assert!(bench.deaths().is_empty());
    bench.settle(0, 0, 3, Settlement::Requeue);
    assert_eq!(drain(&mut bench), [-1, -3]);
}

#[test]
fn close_cancels_consumers_and_confirms_pending_publishes() {
    let mut bench = with(|settings| settings.durable = true);
    bench.queue.set_log(replicated_log(), bench.now, &mut bench.fx);
    bench.queue.publish(confirmed(&drafts(1..3)), bench.now, &mut bench.fx);
    bench.consume(spec(7));
    assert!(bench.confirms().is_empty());
    assert_eq!(bench.queue.close(bench.now, &mut bench.fx), 2);
    assert_eq!(bench.confirms(), [(1, ConfirmOutcome::Accepted), (2, ConfirmOutcome::Accepted)]);
    assert_eq!(bench.fx.cancelled.len(), 1);
    assert!(bench.deaths().is_empty());
}

// ---- the log --------------------------------------------------------------------------------

fn replicated_log() -> LogMode {
    LogMode::Kept {
        next: OpIndex(1),
        keep: Persistence::Persistent,
        shown: Visibility::WhenVisible,
    }
}

#[test]
fn message_is_delivered_when_visible_and_confirmed_when_durable() {
    let mut bench = with(|settings| settings.durable = true);
    bench.queue.set_log(replicated_log(), bench.now, &mut bench.fx);
    bench.consume(spec(1));
    bench.queue.publish(confirmed(&drafts(1..3)), bench.now, &mut bench.fx);
    assert!(bench.woken().is_empty() && bench.confirms().is_empty());
    bench.queue.mark_visible(OpIndex(1), bench.now, &mut bench.fx);
    assert_eq!(bench.woken(), [1]);
    assert_eq!(bench.take_numbers(1), [1, 2]);
    assert!(bench.confirms().is_empty());
    bench.queue.mark_durable(OpIndex(1), bench.now, &mut bench.fx);
    assert_eq!(bench.confirms().len(), 2);
}

#[test]
fn ttl_zero_message_reaches_a_waiting_consumer_once_visible() {
    let mut bench = with(|settings| settings.message_ttl = Some(0));
    bench.queue.set_log(replicated_log(), bench.now, &mut bench.fx);
    let mut one_at_a_time = spec(1);
    one_at_a_time.prefetch = 1;
    bench.consume(one_at_a_time);
    bench.publish(1..3);
    bench.tick(3);
    bench.queue.mark_visible(OpIndex(9), bench.now, &mut bench.fx);
    assert_eq!(bench.take_numbers(1), [1]);
    bench.tick(0);
    assert_eq!(bench.deaths(), [(2, "expired")]);
}

#[test]
fn transient_message_is_confirmed_when_visible() {
    let mut bench = with(|settings| settings.durable = true);
    bench.queue.set_log(replicated_log(), bench.now, &mut bench.fx);
    bench.queue.publish(confirmed(&drafts(1..2)), bench.now, &mut bench.fx);
    bench.queue.publish(confirmed(&drafts(2..3)), bench.now, &mut bench.fx);
    bench.queue.mark_visible(OpIndex(2), bench.now, &mut bench.fx);
    assert_eq!(bench.confirms().len(), 1, "the second one is persistent");
}

#[test]
fn nothing_is_delivered_or_expired_while_delivery_is_disabled() {
    let mut bench = plain();
    bench.consume(spec(1));
    bench.queue.set_delivery_enabled(false, bench.now, &mut bench.fx);
    bench.publish_drafts(&[with_ttl(1, 1001), Draft { id: 2, ..Draft::default() }]);
    bench.tick(100);
    assert_eq!((bench.ready(), bench.get(), bench.woken().len()), (2, None, 0));
    bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
    assert_eq!(bench.deaths(), [(1, "expired")]);
    assert_eq!((bench.woken(), bench.take_numbers(1)), (vec![1], vec![2]));
}

#[test]
fn delivery_limit_dead_letters_after_too_many_failures() {
    let mut bench = with(|settings| {
        settings.counts_deliveries = true;
        settings.delivery_limit = Some(1);
    });
    bench.publish(1..2);
    assert_eq!(bench.get(), Some(1));
    bench.settle(0, 0, 1, Settlement::Requeue);
    assert_eq!(bench.get(), Some(-1), "a nack is no failure");
    bench.settle(0, 0, 1, Settlement::RequeueFailed);
    let (delivery, _) = bench.queue.get(bench.now, &mut bench.fx).unwrap();
    assert_eq!(delivery.returns, ReturnCounts { all: 2, failed: 1 });
    bench.settle(0, 0, 1, Settlement::RequeueFailed);
    assert_eq!(bench.deaths(), [(1, "delivery_limit")]);
    assert_eq!((bench.get(), bench.queue.delivery_counts().count()), (None, 0));
}

#[test]
fn delivery_limit_applies_to_each_message_of_a_range() {
    let mut bench = with(|settings| {
        settings.counts_deliveries = true;
        settings.delivery_limit = Some(1);
    });
    bench.publish(1..6);
    assert_eq!(drain(&mut bench), [1, 2, 3, 4, 5]);
    bench.settle(0, 1, 2, Settlement::RequeueFailed);
    bench.settle(0, 3, 1, Settlement::Requeue);
    assert_eq!(drain(&mut bench), [-2, -3, -4]);
    bench.settle(0, 0, 5, Settlement::RequeueFailed);
    assert_eq!(bench.deaths(), [(2, "delivery_limit"), (3, "delivery_limit")]);
    assert_eq!(drain(&mut bench), [-1, -4, -5]);
}

#[test]
fn work_of_a_return_under_a_delivery_limit_does_not_grow_with_its_messages() {
    let visits_for = |n: u32, limit| {
        let mut bench = with(|settings| {
            settings.counts_deliveries = true;
            settings.delivery_limit = Some(limit);
        });
        bench.publish(0..n.into());
        assert_eq!(drain(&mut bench).len(), n as usize);
        take_visits();
        bench.settle(0, 0, n, Settlement::RequeueFailed);
        let visits = take_visits();
        let n_ready = if limit == 0 { 0 } else { n as usize };
        assert_eq!(bench.ready() as usize, n_ready);
        assert_eq!(bench.deaths().len(), n as usize - n_ready);
        assert!(visits > 0);
        visits
    };
    for limit in [0, 1] {
        assert_eq!(visits_for(100, limit), visits_for(10, limit), "with a limit of {limit}");
    }
}

#[test]
fn dead_letter_reports_failed_deliveries() {
    let mut bench = plain();
    bench.publish(1..4);
    assert_eq!(drain(&mut bench), [1, 2, 3]);
    bench.settle(0, 0, 1, Settlement::Reject);
    bench.settle(0, 1, 1, Settlement::RejectFailed);
    bench.settle(0, 2, 1, Settlement::RequeueFailed);
    assert_eq!(bench.get(), Some(-3));
    bench.settle(0, 2, 1, Settlement::Reject);
    let marks: Vec<_> = bench.fx.dead_letters.iter().map(|dead| dead.failures > 0).collect();
    assert_eq!(marks, [false, true, true]);
}

#[test]
fn rebuilt_queue_continues_at_its_stored_position() {
    let mut bench = plain();
    bench.publish(1..4);
    let block = Arc::new(batch(&drafts(7..9)).block);
    let first = Seq::new(0, 10);
    bench.queue.apply_op(OpIndex(1), QueueOp::Publish { first, at: bench.now, block });
    bench.queue.skip_to(Seq::new(0, 20));
    bench.queue.mark_all_redelivered();
    bench.publish(9..10);
    let live: Vec<_> = bench.queue.live_ranges().collect();
    let range = |at, n| SeqRange { first: Seq(at), n };
    assert_eq!(live, [(0, vec![range(0, 3), range(10, 2), range(20, 1)], Seq(21))]);
    assert_eq!(drain(&mut bench), [-1, -2, -3, -7, -8, 9]);
}

#[test]
fn new_leader_does_not_reuse_positions_of_earlier_epochs() {
    let mut bench = plain();
    bench.publish(1..4);
    for _ in 0..2 {
        bench.queue.skip_earlier_epochs(1);
        bench.publish(4..5);
    }
    let live: Vec<_> = bench.queue.live_ranges().collect();
    let range = |at, n| SeqRange { first: Seq(at), n };
    let next = 1 << 40;
    assert_eq!(live, [(0, vec![range(0, 3), range(next, 2)], Seq(next + 2))]);
    assert_eq!(drain(&mut bench).len(), 5);
}

#[test]
fn ops_that_overlap_count_once() {
    let mut bench = plain();
    bench.publish(1..8);
    for (first, n) in [(2, 2), (5, 1), (1, 5)] {
        let range = SeqRange { first: Seq(first), n };
        bench.queue.apply_op(OpIndex(1), QueueOp::Ack([range].into()));
    }
    assert_eq!((bench.ready(), bench.queue.stats().finished), (2, 5));
    assert_eq!(bench.queue.counts().ready_bytes, 16);
    assert_eq!(drain(&mut bench), [1, 7]);
}

#[test]
fn backlog_does_not_keep_unused_memory() {
    let mut bench = plain();
    for n in 0..100 {
        let mut incoming = batch(&drafts(n * 100..n * 100 + 100));
        let mut roomy = Block::with_capacity(BLOCK_TARGET, 2000);
        roomy.append_from(&incoming.block, 0..100);
        incoming.block = roomy;
        bench.queue.publish(incoming, bench.now, &mut bench.fx);
    }
    let bytes = 10_000 * (24 + 4 + 2 + 8 + 8);
    assert!(bench.queue.memory() < bytes * 5 / 4, "{} bytes", bench.queue.memory());
}

#[test]
fn small_batch_returns_its_block_for_reuse() {
    let mut bench = plain();
    bench.publish(1..2);
    assert!(bench.fx.spare.is_none(), "the first batch became the queue's own block");
    bench.publish(2..3);
    assert!(bench.fx.spare.take().is_some_and(|block| block.is_empty()));
    let mut fx = Effects::default();
    bench.queue.publish(batch(&[]), bench.now, &mut fx);
    assert!(fx.is_empty());
}

#[test]
fn settlement_from_an_earlier_leader_applies_to_ready_messages() {
    let settings = QueueSettings { dead_letter: dead_letter(), ..QueueSettings::default() };
    let mut bench = Bench::new(settings);
    bench.publish(0..6);
    assert_eq!(bench.get(), Some(0));
    let earlier = |first, n, how| Settle {
        consumer: Some(ConsumerId(7)),
        range: SeqRange { first: Seq(first), n },
        how,
    };
    // The first message is outstanding to a client that may still requeue it.
    bench.queue.settle_from_earlier_leader(&earlier(0, 3, Settlement::Ack), &mut bench.fx);
    bench.queue.settle_from_earlier_leader(&earlier(3, 1, Settlement::Reject), &mut bench.fx);
    bench.queue.settle_from_earlier_leader(&earlier(4, 1, Settlement::Requeue), &mut bench.fx);
    assert_eq!((bench.ready(), bench.deaths()), (2, vec![(3, "rejected")]));
    bench.settle(0, 0, 1, Settlement::Requeue);
    bench.consume(spec(1));
    assert_eq!(bench.take_numbers(1), [0, 4, 5]);
}

#[test]
fn detaching_consumers_returns_credit_without_cancel_notifications() {
    let mut bench = Bench::new(QueueSettings::default());
    let credit = Arc::new(ChannelCredit::new(5));
    bench.publish(0..3);
    bench.consume(ConsumerSpec { channel_credit: Some(Arc::clone(&credit)), ..spec(1) });
    bench.take(1);
    assert_eq!(credit.used(), 3);
    let specs = bench.queue.detach_consumers();
    assert_eq!(specs.iter().map(|spec| spec.id).collect::<Vec<_>>(), [ConsumerId(1)]);
    assert_eq!((credit.used(), bench.queue.counts().consumers), (0, 0));
    assert!(bench.fx.cancelled.is_empty());
}
