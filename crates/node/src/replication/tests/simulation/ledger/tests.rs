//! Histories that the ledger must refuse, although a fault or a drop is at hand as an excuse.

use leveret_engine::drops::DropCause;

use super::{Death, Hold, Ledger, MOVED_AFTER_MS, Outcome, Publication, Settled, Target};
use crate::replication::tests::simulation::plan::{Bounds, Feature, Plan};

/// The queue to which the tests publish, and the one that can get its dead letters.
const SOURCE: usize = 1;
const TARGET: usize = 2;

fn ledger_with(features: &[Feature]) -> Ledger {
    let mut plan = Plan::of(&"1:QuorumQueue,UnreplicatedQueue".parse().unwrap());
    plan.queues[SOURCE].features = features.to_vec();
    Ledger::new(&plan)
}

/// Publishes a message while only the source exists.
fn publish(ledger: &mut Ledger) -> usize {
    let sent = Publication {
        publisher: ledger.new_actor(),
        target: Target::Queue(SOURCE),
        is_persistent: true,
        ttl_ms: None,
        due_at: None,
        is_retry: false,
    };
    ledger.publish(sent, |target, queue| target == Target::Queue(queue) && queue == SOURCE)
}

fn store(ledger: &mut Ledger) -> usize {
    let number = publish(ledger);
    ledger.answered(number, Outcome::Confirmed);
    number
}

fn consume(ledger: &mut Ledger, number: usize, how: Settled) {
    ledger.read_requested(SOURCE);
    ledger.delivered((SOURCE, number), Hold { since: ledger.now, consumer: None }, false);
    ledger.settled((SOURCE, number), ledger.now, how, false);
    ledger.now += 1_000;
}

#[track_caller]
fn assert_violates(ledger: &Ledger, invariant: &str) {
    let violation = ledger.check_nothing_is_lost(&[]).unwrap_err();
    assert!(violation.starts_with(invariant), "{violation}");
}

#[test]
#[should_panic(expected = "is refused")]
fn age_of_a_run_does_not_excuse_a_nack() {
    let mut ledger = ledger_with(&[]);
    ledger.now += 120_000;
    let number = publish(&mut ledger);
    ledger.answered(number, Outcome::Refused);
}

#[test]
fn outage_excuses_the_nack_of_a_repeat_but_not_the_loss_of_its_original() {
    for send_again in [Ledger::repeat, Ledger::resend] {
        let mut ledger = ledger_with(&[Feature::Deduplicates]);
        let number = store(&mut ledger);
        send_again(&mut ledger, number);
        ledger.unavailable_for_long(Some(SOURCE), ledger.now);
        ledger.answered(number, Outcome::Refused);
        assert_violates(&ledger, "D1:");
    }
}

#[test]
#[should_panic(expected = "is refused")]
fn outage_between_two_repeats_does_not_excuse_a_nack() {
    let mut ledger = ledger_with(&[Feature::Deduplicates]);
    let number = store(&mut ledger);
    ledger.repeat(number);
    ledger.answered(number, Outcome::Confirmed);
    ledger.unavailable_for_long(Some(SOURCE), ledger.now);
    ledger.repeat(number);
    ledger.answered(number, Outcome::Refused);
}

#[test]
#[should_panic(expected = "again without the flag")]
fn end_of_an_uncertain_queue_does_not_excuse_the_repeat_of_a_publish() {
    let mut ledger = ledger_with(&[]);
    let number = store(&mut ledger);
    consume(&mut ledger, number, Settled::Return);
    ledger.uncertain_queue_deleted(SOURCE);
    consume(&mut ledger, number, Settled::Ack);
}

#[test]
fn drop_of_a_duplicate_does_not_account_for_its_original() {
    let mut ledger = ledger_with(&[Feature::Deduplicates]);
    let number = store(&mut ledger);
    ledger.repeat(number);
    ledger.dropped(SOURCE, DropCause::Duplicate, 1);
    assert_violates(&ledger, "D1:");
    consume(&mut ledger, number, Settled::Ack);
    assert_eq!(ledger.check_nothing_is_lost(&[]), Ok(()));
}

#[test]
fn missing_target_excuses_only_a_counted_drop_at_most_once() {
    for is_at_least_once in [false, true] {
        let mut ledger = ledger_with(&[Feature::Chained]);
        if is_at_least_once {
            ledger.add_feature(SOURCE, Feature::AtLeastOnce);
        }
        let number = store(&mut ledger);
        ledger.route_in_doubt(TARGET, None);
        consume(&mut ledger, number, Settled::Reject);
        ledger.disturbed_until = ledger.now;
        assert_violates(&ledger, "D8:");
        ledger.dropped(SOURCE, DropCause::DeadLetterUnroutable, 1);
        assert_eq!(ledger.check_nothing_is_lost(&[]).is_err(), is_at_least_once);
    }
}

#[test]
fn uncertain_target_takes_its_dead_letters_uncounted_only_during_a_fault() {
    for is_disturbed in [false, true] {
        let mut ledger = ledger_with(&[Feature::Chained]);
        let number = store(&mut ledger);
        consume(&mut ledger, number, Settled::Reject);
        if is_disturbed {
            ledger.disturbed_until = ledger.now;
        }
        ledger.uncertain_queue_deleted(TARGET);
        assert_eq!(ledger.check_nothing_is_lost(&[]).is_ok(), is_disturbed);
    }
}

#[test]
fn deleted_queue_counts_each_of_its_messages_once() {
    let mut ledger = ledger_with(&[]);
    store(&mut ledger);
    ledger.route_in_doubt(SOURCE, None);
    ledger.queue_deleted(SOURCE);
    assert_violates(&ledger, "D1:");
    ledger.dropped(SOURCE, DropCause::QueueDeleted, 1);
    assert_eq!(ledger.check_nothing_is_lost(&[]), Ok(()));
    ledger.dropped(SOURCE, DropCause::QueueDeleted, 1);
    assert_violates(&ledger, "D15:");
}

#[test]
fn only_a_fault_of_its_own_queue_lets_a_drop_count_twice() {
    let mut ledger = ledger_with(&[Feature::DropsLetters]);
    let number = store(&mut ledger);
    consume(&mut ledger, number, Settled::Reject);
    ledger.disturbed_until = ledger.now;
    ledger.dropped(SOURCE, DropCause::Rejected, 2);
    ledger.leader_moved(TARGET);
    assert_violates(&ledger, "D15:");
    ledger.replica_crashed(SOURCE);
    assert_eq!(ledger.check_nothing_is_lost(&[]), Ok(()));
}

#[test]
fn exchange_drops_no_message_that_has_a_route() {
    let mut ledger = ledger_with(&[]);
    let number = store(&mut ledger);
    consume(&mut ledger, number, Settled::Ack);
    ledger.dropped_at_exchange(None, DropCause::Unroutable, 1);
    assert_violates(&ledger, "D15:");
}

#[test]
#[should_panic(expected = "wrongly as Overflowed")]
fn consumed_messages_do_not_fill_a_queue() {
    let mut ledger = ledger_with(&[Feature::DropsHead]);
    ledger.bounds_requested(SOURCE, Bounds { ttl_ms: None, length_max: Some(1) });
    let first = store(&mut ledger);
    consume(&mut ledger, first, Settled::Ack);
    let second = store(&mut ledger);
    ledger.check_death((SOURCE, second), Death::Overflowed);
}

#[test]
#[should_panic(expected = "wrongly as DeliveryLimit")]
fn fault_fails_no_delivery_in_a_queue_that_nobody_reads() {
    let mut ledger = ledger_with(&[Feature::DeliveryLimit]);
    let number = store(&mut ledger);
    ledger.disturbed_until = ledger.now;
    ledger.now += 1_000;
    ledger.read_requested(SOURCE);
    ledger.check_death((SOURCE, number), Death::DeliveryLimit);
}

#[test]
fn outage_excuses_only_a_commit_that_may_have_preceded_it() {
    for is_before in [true, false] {
        let mut ledger = ledger_with(&[]);
        let number = publish(&mut ledger);
        let served_until = if is_before { ledger.now } else { ledger.now - 1 };
        ledger.unavailable_for_long(Some(SOURCE), served_until);
        ledger.answered(number, Outcome::CommitFailed);
        consume(&mut ledger, number, Settled::Ack);
        assert_eq!(ledger.check_nothing_is_lost(&[]).is_ok(), is_before);
    }
}

#[test]
fn full_queue_excuses_a_whole_commit_but_only_below_level_4() {
    for (first_at_level_4, is_excused) in [(0, false), (1, false), (2, true)] {
        let mut ledger = ledger_with(&[]);
        ledger.plan.queues[TARGET].features = vec![Feature::Refuses];
        ledger.first_at_level_4 = first_at_level_4;
        let (refused, stored) = (publish(&mut ledger), publish(&mut ledger));
        ledger.messages[refused].sent.target = Target::Queue(TARGET);
        ledger.messages[refused].fates.swap(SOURCE, TARGET);
        ledger.commit_failed(&[refused, stored]);
        ledger.answered(refused, Outcome::CommitFailed);
        ledger.answered(stored, Outcome::CommitFailed);
        consume(&mut ledger, stored, Settled::Ack);
        assert_eq!(ledger.check_nothing_is_lost(&[]).is_ok(), is_excused);
    }
}

#[test]
#[should_panic(expected = "dead-letters 1 twice")]
fn low_level_excuses_only_the_repeats_of_messages_before_the_rise() {
    let mut ledger = Ledger::new(&Plan::of(&"1:QuorumQueue,LevelRise".parse().unwrap()));
    let early = store(&mut ledger);
    ledger.level_4_reached();
    let late = store(&mut ledger);
    ledger.moves_interrupted();
    for number in [early, early, late, late] {
        ledger.died((SOURCE, number), false);
    }
}

#[test]
#[should_panic(expected = "dead-letters 1 twice")]
fn leader_move_excuses_only_the_repeats_of_messages_before_the_rise() {
    let mut ledger = Ledger::new(&Plan::of(&"1:QuorumQueue,LevelRise".parse().unwrap()));
    let early = store(&mut ledger);
    ledger.level_4_reached();
    let late = store(&mut ledger);
    ledger.leader_moved(SOURCE);
    for number in [early, early, late, late] {
        ledger.died((SOURCE, number), false);
    }
}

#[test]
#[should_panic(expected = "dead-letters 1 twice")]
fn leader_move_before_the_rise_excuses_only_the_messages_that_the_old_leader_may_take() {
    let mut ledger = Ledger::new(&Plan::of(&"1:QuorumQueue,LevelRise".parse().unwrap()));
    ledger.now += 2 * MOVED_AFTER_MS;
    ledger.leader_moved(SOURCE);
    let soon = store(&mut ledger);
    ledger.now += MOVED_AFTER_MS + 1;
    let late = store(&mut ledger);
    for number in [soon, soon, late, late] {
        ledger.died((SOURCE, number), false);
    }
}

#[test]
#[should_panic(expected = "dead-letters 0 twice")]
fn leader_move_excuses_no_later_message_at_level_4() {
    let mut ledger = ledger_with(&[]);
    ledger.leader_moved(SOURCE);
    let soon = store(&mut ledger);
    (0..2).for_each(|_| ledger.died((SOURCE, soon), false));
}

#[test]
#[should_panic(expected = "dead-letters 1 twice")]
fn queue_that_dead_letters_refusals_may_not_repeat_an_accepted_message() {
    let mut ledger = ledger_with(&[Feature::Refuses, Feature::DeadLettersRefused]);
    let open = publish(&mut ledger);
    let accepted = store(&mut ledger);
    ledger.moves_interrupted();
    for number in [open, open, accepted, accepted] {
        ledger.died((SOURCE, number), false);
    }
}

#[test]
#[should_panic(expected = "dead-letters 1 twice")]
fn crash_does_not_excuse_the_repeat_of_a_synced_move() {
    let mut ledger = ledger_with(&[Feature::Chained]);
    let unseen = store(&mut ledger);
    let synced = store(&mut ledger);
    ledger.died((TARGET, synced), false);
    ledger.now += 1_000;
    ledger.releases_lost(TARGET, ledger.now);
    for number in [unseen, unseen, synced] {
        ledger.died((TARGET, number), false);
    }
}
