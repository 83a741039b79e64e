//! Tests that the history reports each kind of violation, and nothing for a correct history.

use super::*;

fn id(number: u64) -> Id {
    Id::new(1, number)
}

/// Returns a history with messages 0 to 4 confirmed in `work`, and message 5 unconfirmed.
fn history() -> History {
    let mut history = History::default();
    for number in 0..6 {
        history.send(id(number), &[WORK], true);
    }
    (0..5).for_each(|number| history.confirm(id(number)));
    history
}

fn found(work: &[u64], dead: &[u64]) -> Found {
    let mut found = Found::default();
    found[WORK] = work.iter().map(|number| id(*number)).collect();
    found[DEAD] = dead.iter().map(|number| id(*number)).collect();
    found
}

#[track_caller]
fn assert_violation(mut history: History, found: Found, what: &str) {
    let violations = history.close_round(found);
    assert!(violations.iter().any(|line| line.contains(what)), "{what}: {violations:?}");
}

#[test]
fn unconfirmed_message_may_be_present_or_absent() {
    assert_eq!(history().close_round(found(&[0, 1, 2, 3, 4], &[])), [""; 0]);
    let mut history = history();
    assert_eq!(history.close_round(found(&[0, 1, 2, 3, 4, 5], &[])), [""; 0]);
    assert_eq!(history.close_round(found(&[0, 1, 2, 3, 4, 5], &[])), [""; 0]);
    assert_violation(history, found(&[0, 1, 2, 3, 4], &[]), "D1: 1/5");
}

#[test]
fn lost_duplicate_and_unknown_messages_are_reported() {
    assert_violation(history(), found(&[0, 1, 3, 4], &[]), "D1: 1/2");
    assert_violation(history(), found(&[0, 1, 2, 3, 4, 4], &[]), "D2: 1/4 is there twice");
    assert_violation(history(), found(&[0, 1, 2, 3, 4, 7], &[]), "D2: 1/7");
    assert_violation(history(), found(&[0, 1, 2, 3, 4], &[5]), "D2: 1/5");
}

#[test]
fn reordering_and_gaps_are_reported() {
    assert_violation(history(), found(&[0, 2, 1, 3, 4], &[]), "O1: 1/1");
    let mut gap = history();
    gap.send(id(6), &[WORK], true);
    assert_violation(gap, found(&[0, 1, 2, 3, 4, 6], &[]), "O1: 1/5 is lost and a later one");
    let mut later = history();
    later.close_round(found(&[0, 1, 2, 3, 4], &[]));
    later.send(Id::new(2, 0), &[WORK], true);
    let mut behind = found(&[0, 1, 2, 3, 4], &[]);
    behind[WORK].insert(4, Id::new(2, 0));
    assert_violation(later, behind, "O1: 1/4");
}

#[test]
fn an_ack_may_be_lost_until_it_is_durable() {
    let acked = |durable: bool| {
        let mut history = history();
        history.settle(WORK, id(2), false);
        if durable {
            history.durable(WORK, &[id(2)]);
        }
        history
    };
    assert_eq!(acked(false).close_round(found(&[0, 1, 2, 3, 4], &[])), [""; 0]);
    assert_eq!(acked(false).close_round(found(&[0, 1, 3, 4], &[])), [""; 0]);
    assert_eq!(acked(true).close_round(found(&[0, 1, 3, 4], &[])), [""; 0]);
    assert_violation(acked(true), found(&[0, 1, 2, 3, 4], &[]), "D3: 1/2");
}

#[test]
fn a_dead_letter_is_in_exactly_one_place() {
    let rejected = |durable: bool| {
        let mut history = history();
        history.settle(WORK, id(2), true);
        if durable {
            history.durable(WORK, &[id(2)]);
        }
        history
    };
    assert_eq!(rejected(false).close_round(found(&[0, 1, 2, 3, 4], &[])), [""; 0]);
    assert_eq!(rejected(true).close_round(found(&[0, 1, 3, 4], &[2])), [""; 0]);
    assert_violation(
        rejected(false),
        found(&[0, 1, 3, 4], &[]),
        "D8: 1/2 was rejected and is in 0",
    );
    assert_violation(
        rejected(false),
        found(&[0, 1, 2, 3, 4], &[2]),
        "D8: 1/2 was rejected and is in 2",
    );
    assert_violation(rejected(true), found(&[0, 1, 2, 3, 4], &[]), "D8: 1/2 was rejected durably");
}

#[test]
fn surviving_transient_message_is_reported() {
    let mut history = history();
    history.send(id(8), &[WORK], false);
    history.confirm(id(8));
    assert_violation(history, found(&[0, 1, 2, 3, 4, 8], &[]), "T2: 1/8");
}
