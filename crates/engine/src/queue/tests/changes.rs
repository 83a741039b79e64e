//! A queue whose type or arguments an operator changes in place.

use super::disk::{Disk, load_all};
use super::support::{Bench, Draft, GROUP_HEADER, dead_letter, grouped_by, queue, spec};
use crate::block::Block;
use crate::browse::{Era, START};
use crate::queue::Settlement;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::effects::PublishBatch;
use crate::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use crate::record::{Body, NewRecord};
use crate::settings::{
    DeadLetterStrategy, DelayedRetry, Overflow, QueueKind, QueueSettings, RetryKind,
};
use leveret_model::queue_meta::history::BacklogRules;
use leveret_model::view::changes::ConflictKind;

fn classic() -> QueueSettings {
    QueueSettings { durable: true, ..QueueSettings::default() }
}

fn quorum() -> QueueSettings {
    let max_priority = Some(31);
    QueueSettings { quorum_consumers: true, counts_deliveries: true, max_priority, ..classic() }
}

fn with_ttl(message_ttl: Option<u64>) -> QueueSettings {
    QueueSettings { message_ttl, dead_letter: dead_letter(), ..classic() }
}

fn logged(settings: QueueSettings) -> Bench {
    let mut bench = Bench::new(settings);
    let keep = Persistence::Persistent;
    let log = LogMode::Kept { next: OpIndex(1), keep, shown: Visibility::AtOnce };
    bench.queue.set_log(log, bench.now, &mut bench.fx);
    bench
}

fn change(bench: &mut Bench, settings: QueueSettings) -> BacklogRules {
    let old = bench.queue.settings();
    let rules = BacklogRules {
        changed_at: bench.now,
        ttl_changed_at: (old.message_ttl != settings.message_ttl).then_some(bench.now),
        classic_max_priority: (settings.quorum_consumers && !old.quorum_consumers)
            .then(|| old.max_priority.unwrap_or(0)),
    };
    bench.queue.follow_change(settings.into(), rules, bench.now, &mut bench.fx);
    rules
}

/// Makes all messages durable, as the node does for a queue that becomes a quorum queue.
fn persist(bench: &mut Bench, disk: &mut Disk) {
    bench.queue.log_mut().set_persistence(Persistence::All);
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
    disk.seal_for(&mut bench.queue);
}

fn restart(bench: &mut Bench, disk: &Disk, rules: BacklogRules) {
    let settings = bench.queue.settings().clone();
    bench.queue = queue(settings.clone());
    bench.queue.follow_change(settings.into(), rules, bench.now, &mut bench.fx);
    let recovery = disk.recovery();
    let (next, keep) = (recovery.next_op(), Persistence::All);
    let log = LogMode::Kept { next, keep, shown: Visibility::AtOnce };
    bench.queue.recover(recovery, log, bench.now, &mut bench.fx);
}

fn drain(bench: &mut Bench) -> Vec<u64> {
    std::iter::from_fn(|| bench.get().map(i64::unsigned_abs)).collect()
}

fn urgent(id: u64) -> Draft {
    Draft { id, priority: 9, ..Draft::default() }
}

#[test]
fn later_messages_of_a_quorum_queue_do_not_overtake_its_classic_backlog() {
    for restarts in [false, true] {
        let (mut bench, mut disk) = (logged(classic()), Disk::default());
        bench.publish(1..3);
        bench.publish_drafts(&[urgent(3)]);
        persist(&mut bench, &mut disk);
        let rules = change(&mut bench, quorum());
        if restarts {
            restart(&mut bench, &disk, rules);
            load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        }
        bench.publish(4..6);
        bench.publish_drafts(&[urgent(6)]);
        assert_eq!(drain(&mut bench), [1, 2, 3, 4, 5, 6]);
        bench.publish(7..8);
        bench.publish_drafts(&[urgent(8)]);
        assert_eq!(drain(&mut bench), [8, 7]);
    }
}

#[test]
fn later_messages_do_not_overtake_a_classic_backlog_that_a_consumer_never_takes() {
    for no_ack in [false, true] {
        let mut bench = Bench::new(classic());
        bench.publish(1..3);
        change(&mut bench, quorum());
        bench.consume(ConsumerSpec { no_ack, ..spec(1) });
        assert_eq!(bench.ready(), 0);
        bench.publish(3..5);
        bench.cancel(1);
        assert_eq!(drain(&mut bench), [1, 2, 3, 4]);
    }
}

#[test]
fn delayed_classic_message_stays_first_in_its_group_in_a_quorum_queue() {
    let grouped = |id| Draft { id, group: Some(b'a'), ..Draft::default() };
    let retry = DelayedRetry { kind: RetryKind::All, min: 100, max: 100, multiplier: 0, jitter: 0 };
    let mut bench = Bench::new(classic());
    bench.publish_drafts(&[grouped(1)]);
    change(&mut bench, QueueSettings { delayed_retry: Some(Box::new(retry)), ..quorum() });
    bench.queue.set_extensions(&grouped_by(Some(GROUP_HEADER)), bench.now, &mut bench.fx);
    bench.consume(spec(1));
    assert_eq!(bench.take_numbers(1), [1]);
    bench.settle(1, 0, 1, Settlement::Requeue);
    assert_eq!(bench.queue.counts().delayed, 1);
    bench.publish_drafts(&[grouped(2)]);
    bench.tick(100);
    assert_eq!(bench.take_numbers(1), [-1]);
}

#[test]
fn order_survives_changes_of_the_type_in_both_directions() {
    let mut bench = Bench::new(quorum());
    for (id, settings) in (1..).zip([classic(), quorum(), classic(), quorum()]) {
        bench.publish(id..id + 1);
        change(&mut bench, settings);
    }
    bench.publish(5..6);
    assert_eq!(drain(&mut bench), [1, 2, 3, 4, 5]);
}

#[test]
fn untaken_backlog_is_marked_if_a_message_of_the_new_type_has_overtaken_it() {
    let mut bench = Bench::new(quorum());
    bench.consume(ConsumerSpec { prefetch: 1, ..spec(1) });
    bench.publish(1..2);
    change(&mut bench, classic());
    bench.consume(spec(2));
    bench.publish(2..3);
    assert_eq!(bench.take_numbers(2), [2]);
    bench.cancel(1);
    assert_eq!(bench.take_numbers(2), [-1]);
}

#[test]
fn order_survives_a_restart_after_two_changes_of_the_type() {
    let (mut bench, mut disk) = (logged(quorum()), Disk::default());
    bench.publish(1..3);
    change(&mut bench, classic());
    let rules = change(&mut bench, quorum());
    bench.now = bench.now.plus(5_000);
    bench.publish(3..5);
    persist(&mut bench, &mut disk);
    restart(&mut bench, &disk, rules);
    load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
    bench.publish(5..7);
    assert_eq!(drain(&mut bench), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn transient_messages_need_one_checkpoint_and_then_survive_a_restart() {
    let (mut bench, mut disk) = (logged(classic()), Disk::default());
    bench.publish(2..3);
    assert!(!bench.queue.log_mut().set_persistence(Persistence::All));
    bench.queue.log_mut().set_persistence(Persistence::Persistent);
    bench.publish(3..6);
    assert!(bench.queue.log_mut().set_persistence(Persistence::All));
    persist(&mut bench, &mut disk);
    assert!(!bench.queue.log_mut().set_persistence(Persistence::All));
    restart(&mut bench, &disk, BacklogRules::default());
    load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
    assert_eq!(drain(&mut bench), [2, 3, 4, 5]);
}

/// Returns a queue whose transient message 1 was paged out before all messages became persistent.
fn persisted_on_disk(is_loaded_before: bool) -> (Bench, Disk) {
    let (mut bench, mut disk) = (logged(with_ttl(None)), Disk::default());
    bench.publish(1..2);
    disk.emitted(bench.queue.log_mut().take_ops());
    disk.checkpoint(bench.queue.page_out(usize::MAX).checkpoint.unwrap());
    disk.seal_for(&mut bench.queue);
    assert_eq!(bench.queue.paged_out().0, 1);
    if is_loaded_before {
        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
    }
    persist(&mut bench, &mut disk);
    (bench, disk)
}

#[test]
fn persisted_message_survives_the_merge_of_its_chunk_with_later_ones() {
    for is_loaded_before in [false, true] {
        let (mut bench, mut disk) = persisted_on_disk(is_loaded_before);
        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        bench.publish(2..4);
        disk.emitted(bench.queue.log_mut().take_ops());
        disk.checkpoint(bench.queue.checkpoint(OpIndex(u64::MAX)));
        disk.seal_for(&mut bench.queue);
        restart(&mut bench, &disk, BacklogRules::default());
        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        assert_eq!(drain(&mut bench), [1, 2, 3]);
    }
}

#[test]
fn persisted_message_is_moved_and_dead_lettered_as_a_persistent_one() {
    for restarts in [false, true] {
        let (mut bench, disk) = persisted_on_disk(false);
        if restarts {
            restart(&mut bench, &disk, BacklogRules::default());
        }
        let mut slice = bench.queue.log().slice(START, &bench.queue.level_ends()).unwrap();
        slice.load(&disk.chunks[&slice.chunk().unwrap()].1).unwrap();
        assert!(slice.messages(Era::default()).next().unwrap().record.persistent());

        load_all(&mut bench.queue, &disk, bench.now, &mut bench.fx);
        assert_eq!(drain(&mut bench), [1]);
        bench.settle(0, 0, 1, Settlement::Reject);
        let letter = &bench.fx.dead_letters[0];
        assert!(letter.block.is_persistent(letter.first));
    }
}

#[test]
fn new_ttl_counts_from_the_arrival_of_each_stored_message() {
    let mut bench = Bench::new(with_ttl(None));
    for id in 1..4 {
        bench.publish(id..id + 1);
        bench.tick(10_000);
    }
    let impact = bench.queue.impact_of(&with_ttl(Some(25_000)), Some(25_000), bench.now);
    assert_eq!((impact.n_expiring, impact.n_removed()), (1, 1));
    change(&mut bench, with_ttl(Some(25_000)));
    assert_eq!(bench.deaths(), [(1, "expired")]);
    bench.tick(4_999);
    assert_eq!(bench.ready(), 2);
    bench.tick(2_001);
    assert_eq!(bench.deaths(), [(2, "expired")]);
}

#[test]
fn longer_ttl_saves_the_backlog_but_not_a_message_with_its_own() {
    let mut bench = Bench::new(with_ttl(Some(10_000)));
    let mut block = Block::new();
    block.push(&NewRecord {
        address: b"\x01x\x01k",
        properties: b"\x01\x00\x0520000",
        persistent: false,
        priority: 0,
        expires_at: Some(bench.now.plus(20_000)),
        body: Body::Inline(&1_u64.to_le_bytes()),
    });
    bench.queue.publish(
        PublishBatch { block, ..PublishBatch::default() },
        bench.now,
        &mut bench.fx,
    );
    bench.publish(2..3);
    change(&mut bench, with_ttl(None));
    bench.tick(19_999);
    assert_eq!(bench.ready(), 2);
    bench.tick(1_000_000);
    assert_eq!((bench.deaths(), bench.ready()), (vec![(1, "expired")], 1));
}

#[test]
fn changed_ttl_holds_for_paged_out_messages_after_a_restart() {
    for (before, after) in [(Some(10_000), 50_000), (None, 50_000), (Some(90_000), 50_000)] {
        let (mut bench, mut disk) = (logged(with_ttl(before)), Disk::default());
        bench.publish(1..3);
        persist(&mut bench, &mut disk);
        let rules = change(&mut bench, with_ttl(Some(after)));
        restart(&mut bench, &disk, rules);
        for (later, n_ready) in [(after - 1, 2), (2_001, 0)] {
            bench.tick(later);
            disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
            assert_eq!(bench.ready(), n_ready, "from {before:?}");
        }
    }
}

#[test]
fn new_expiry_does_not_count_the_time_before_the_change() {
    let mut bench = Bench::new(classic());
    bench.tick(100_000);
    change(&mut bench, QueueSettings { expires: Some(5_000), ..classic() });
    bench.tick(0);
    bench.tick(4_999);
    assert!(bench.fx.delete.is_none());
    bench.tick(1);
    assert!(bench.fx.delete.is_some());
}

#[test]
fn change_or_resume_that_commits_late_restarts_the_expiry_at_its_commit() {
    for is_resume in [false, true] {
        let settings = QueueSettings { expires: Some(5_000), ..classic() };
        let mut bench = Bench::new(settings.clone());
        let proposed_at = bench.now;
        bench.tick(1_000);
        bench.queue.renew(bench.now);
        bench.tick(3_000);
        if is_resume {
            bench.queue.pause_deliveries();
            bench.queue.resume_deliveries(proposed_at, &mut bench.fx);
        } else {
            let rules = BacklogRules { changed_at: proposed_at, ..BacklogRules::default() };
            bench.queue.follow_change(settings.into(), rules, proposed_at, &mut bench.fx);
        }
        assert!(bench.queue.next_deadline().is_some_and(|at| at <= bench.now));
        bench.tick(0);
        bench.tick(4_999);
        assert!(bench.fx.delete.is_none(), "resume: {is_resume}");
        bench.tick(1);
        assert!(bench.fx.delete.is_some(), "resume: {is_resume}");
    }
}

#[test]
fn single_active_consumer_begins_and_ends_under_running_consumers() {
    let mut bench = Bench::new(classic());
    (1..3).for_each(|id| bench.consume(spec(id)));
    bench.publish(0..2);
    assert_eq!([bench.take_numbers(1), bench.take_numbers(2)], [[0], [1]]);
    bench.publish(2..4);
    change(&mut bench, QueueSettings { single_active_consumer: true, ..classic() });
    bench.settle(2, 1, 1, Settlement::Ack);
    bench.publish(4..6);
    assert_eq!([bench.take_numbers(1), bench.take_numbers(2)], [vec![2, 3, 4, 5], vec![]]);
    change(&mut bench, classic());
    bench.publish(6..8);
    assert_eq!([bench.take_numbers(1), bench.take_numbers(2)], [[6], [7]]);
    assert_eq!(bench.queue.counts().unacked, 7);
}

#[test]
fn impact_names_excess_messages_and_unsuited_consumers() {
    let mut bench = Bench::new(classic());
    bench.publish(0..11);
    bench.consume(ConsumerSpec { exclusive: true, prefetch: 1, ..spec(1) });
    let impact = |settings| bench.queue.impact_of(&settings, None, bench.now);
    let short = || QueueSettings { max_length: Some(4), ..classic() };
    assert_eq!(impact(short()).n_excess, 6);
    assert_eq!(impact(QueueSettings { max_length_bytes: Some(24), ..classic() }).n_excess, 7);
    let rejecting = impact(QueueSettings { overflow: Overflow::RejectPublish, ..short() });
    assert_eq!((rejecting.n_removed(), rejecting.rejects_publishes), (0, true));
    assert_eq!(impact(quorum()).consumers[0].kind, ConflictKind::ExclusiveIgnored);
    let single = impact(QueueSettings { single_active_consumer: true, ..classic() });
    assert_eq!(single.consumers[0].kind, ConflictKind::ExclusiveRefused);
}

#[test]
fn impact_of_a_byte_limit_follows_the_sizes_at_the_head() {
    let mut bench = Bench::new(classic());
    bench.publish(0..100);
    bench.publish_drafts(&[Draft { len: 10_000, ..Draft::default() }]);
    let limited = QueueSettings { max_length_bytes: Some(10_080), ..classic() };
    assert_eq!(bench.queue.impact_of(&limited, None, bench.now).n_removed(), 90);
    change(&mut bench, limited);
    assert_eq!(bench.ready(), 11);
}

#[test]
fn impact_counts_held_dead_letters_and_a_queue_that_would_expire_at_once() {
    let dead_letter_strategy = DeadLetterStrategy::AtLeastOnce;
    let keeping = QueueSettings { dead_letter_strategy, dead_letter: dead_letter(), ..quorum() };
    let mut bench = Bench::new(QueueSettings { max_length: Some(3), ..keeping.clone() });
    bench.publish(0..5);
    let n_removed = |settings| bench.queue.impact_of(&settings, None, bench.now).n_removed();
    assert_eq!(n_removed(with_ttl(None)), 2);
    assert_eq!(n_removed(QueueSettings { expires: Some(30), ..keeping.clone() }), 5);
    assert_eq!(n_removed(QueueSettings { expires: Some(1000), ..keeping }), 0);
}

#[test]
fn deliveries_stay_counted_under_the_type_that_made_them() {
    let mut bench = Bench::new(classic());
    for (n, settings) in [(1, quorum()), (2, classic()), (4, quorum())] {
        bench.publish(0..n);
        drain(&mut bench);
        change(&mut bench, settings);
    }
    let gets = bench.queue.log().deliveries_by_kind().map(|(kind, stats)| (kind, stats.get));
    assert_eq!(gets, [(QueueKind::Quorum, 2), (QueueKind::Classic, 5)]);
}
