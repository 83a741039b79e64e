//! The delivery limit and the dead letters of a group.

use super::groups::{ACKS, member};
use super::{Bench, same};
use crate::dead_letter::DeathReason;
use crate::ids::QueueId;
use crate::limits::DEAD_LETTER_RETRY_MS;
use crate::queue::Settlement;
use crate::queue::delivery::stream::groups::letters::GroupLetterAnswer;
use crate::queue::delivery::stream::groups::letters::GroupLetterAnswer::{
    Accepted, AcceptedBy, Refused, Routed,
};
use crate::queue::membership::{FailureRules, Membership};
use crate::settings::DeadLetterTarget;

/// Returns a stream whose member 1 has a limit of 1, and has settled all but the offset 1 of 3.
fn holding_one(exchange: Option<&str>) -> Bench {
    let mut bench = Bench::with_messages(3);
    let mut spec = member(1, ACKS, None);
    let mut membership = Membership::of(&spec.arguments).unwrap();
    let dead_letter =
        exchange.map(|it| DeadLetterTarget { exchange: it.into(), routing_key: None });
    membership.failures = FailureRules { delivery_limit: Some(1), dead_letter };
    membership.write(&mut spec.arguments);
    bench.join(spec).unwrap();
    assert_eq!(bench.take(1), same(0..3));
    bench.settle(1, 0, 1, Settlement::Ack);
    bench.settle(1, 2, 1, Settlement::Ack);
    bench
}

/// Exceeds the limit. The broker's own requeue does not count.
fn exceed_limit(bench: &mut Bench) {
    for how in [Settlement::RequeueFailed, Settlement::Requeue] {
        bench.settle(1, 1, 1, how);
        assert_eq!(bench.take(1), same(1..2));
    }
    bench.settle(1, 1, 1, Settlement::RequeueFailed);
}

fn answer_next(bench: &mut Bench, answer: GroupLetterAnswer) -> DeathReason {
    let letter = bench.queue.pop_group_letter().unwrap();
    bench.queue.answer_group_letter(letter.ticket, answer, bench.now, &mut bench.fx);
    letter.dead.reason
}

#[test]
fn message_over_the_limit_is_skipped_and_reported_without_an_exchange() {
    let mut bench = holding_one(None);
    exceed_limit(&mut bench);
    assert_eq!(bench.fx.dropped.len(), 1);
    assert_eq!(bench.incidents(), ["stream.message_skipped"]);
    assert_eq!((bench.take(1), bench.offset("g")), (vec![], Some(2)));
}

#[test]
fn group_passes_a_dead_letter_only_once_it_is_confirmed() {
    let mut bench = holding_one(Some("dead"));
    exceed_limit(&mut bench);
    bench.publish(3..4);
    bench.sync();
    answer_next(&mut bench, Refused);
    assert_eq!(bench.incidents(), ["stream.letter_held"]);
    assert_eq!(bench.queue.next_deadline(), Some(bench.now.plus(DEAD_LETTER_RETRY_MS)));
    bench.tick(DEAD_LETTER_RETRY_MS);
    assert_eq!((bench.take(1), bench.offset("g")), (vec![], Some(0)));
    let wait = bench.queue.troubles(bench.now).blocked_group.unwrap();
    assert!(wait.starts_with("group 'g' waits at offset 1,"), "{wait}");
    assert_eq!(answer_next(&mut bench, Accepted), DeathReason::DeliveryLimit);
    assert_eq!(bench.queue.troubles(bench.now).blocked_group, None);
    assert_eq!((bench.take(1), bench.offset("g")), (same(3..4), Some(2)));
}

#[test]
fn paged_out_letter_of_a_member_that_has_left_is_sent_or_delivered_again() {
    for (answer, stored, repeats) in [(Accepted, 2, vec![]), (Refused, 0, same(1..2))] {
        let mut bench = holding_one(Some("dead"));
        bench.cancel(1);
        bench.page_out_all();
        bench.settle(1, 1, 1, Settlement::Reject);
        bench.disk.answer_loads(&mut bench.queue, bench.now, &mut bench.fx);
        bench.tick(DEAD_LETTER_RETRY_MS);
        assert_eq!(answer_next(&mut bench, answer), DeathReason::Rejected);
        assert_eq!(bench.offset("g"), Some(stored));
        bench.join(member(2, ACKS, None)).unwrap();
        assert_eq!(bench.take(2), repeats);
    }
}

#[test]
fn letter_in_flight_at_a_pause_settles_its_message() {
    for is_confirmed_in_pause in [true, false] {
        let mut bench = holding_one(Some("dead"));
        bench.settle(1, 1, 1, Settlement::Reject);
        let ticket = bench.queue.pop_group_letter().unwrap().ticket;
        assert_eq!(bench.queue.detach_consumers().len(), 1);
        bench.queue.pause();
        if is_confirmed_in_pause {
            bench.queue.answer_group_letter(ticket, Accepted, bench.now, &mut bench.fx);
        }
        bench.queue.set_delivery_enabled(true, bench.now, &mut bench.fx);
        bench.join(member(2, ACKS, None)).unwrap();
        assert!(bench.take(2).is_empty());
        if !is_confirmed_in_pause {
            bench.queue.answer_group_letter(ticket, Accepted, bench.now, &mut bench.fx);
        }
        assert_eq!((bench.take(2), bench.offset("g")), (vec![], Some(2)));
        assert!(bench.queue.pop_group_letter().is_none());
    }
}

#[test]
fn retry_of_a_letter_skips_the_target_that_has_it() {
    let mut bench = holding_one(Some("dead"));
    exceed_limit(&mut bench);
    let first = [Routed(2), Refused, AcceptedBy(QueueId(7))];
    let second = [Routed(1), AcceptedBy(QueueId(8))];
    for (answers, taken_by) in [(&first[..], vec![]), (&second[..], vec![QueueId(7)])] {
        let letter = bench.queue.pop_group_letter().unwrap();
        assert_eq!(letter.taken_by, taken_by);
        for answer in answers {
            assert_eq!(bench.offset("g"), Some(0));
            bench.queue.answer_group_letter(letter.ticket, *answer, bench.now, &mut bench.fx);
        }
        bench.tick(DEAD_LETTER_RETRY_MS);
    }
    assert_eq!(bench.offset("g"), Some(2));
}

#[test]
fn refused_letter_is_abandoned_with_the_last_member_that_names_an_exchange() {
    let mut bench = holding_one(Some("missing"));
    exceed_limit(&mut bench);
    answer_next(&mut bench, Refused);
    bench.join(member(2, ACKS, None)).unwrap();
    bench.cancel(1);
    assert_eq!(bench.take(2), same(1..2));
}

/// Returns the reason and the number of each count, and whether it is of dead letters.
fn counted(bench: &Bench) -> Vec<(Option<DeathReason>, u64, bool)> {
    bench.fx.deaths.iter().map(|it| (it.reason, it.n, it.strategy.is_some())).collect()
}

#[test]
fn retried_letter_counts_as_one_death_and_one_confirm() {
    let mut bench = holding_one(Some("dead"));
    exceed_limit(&mut bench);
    answer_next(&mut bench, Refused);
    bench.tick(DEAD_LETTER_RETRY_MS);
    answer_next(&mut bench, Accepted);
    assert_eq!(counted(&bench), [(Some(DeathReason::DeliveryLimit), 1, true), (None, 1, true)]);
}

#[test]
fn reject_is_counted_with_or_without_an_exchange() {
    for exchange in [None, Some("dead")] {
        let mut bench = holding_one(exchange);
        bench.settle(1, 1, 1, Settlement::Reject);
        assert_eq!(counted(&bench), [(Some(DeathReason::Rejected), 1, exchange.is_some())]);
    }
}
