//! Tests of the confirms that a publisher receives, and of their order.

use super::*;
use leveret_model::ChannelKey;

fn confirm(first_tag: u64, n: u32, outcome: ConfirmOutcome) -> Confirm {
    Confirm { channel: ChannelKey::default(), first_tag, n, outcome }
}

/// Flushes and formats the result: `a5*` is an ack of 5 with `multiple`, and `n7` a nack of 7.
fn flush(confirms: &mut ConfirmTracker) -> String {
    let mut words = Vec::new();
    confirms.flush(|confirmation| {
        words.push(match confirmation {
            Confirmation::Ack { tag, multiple: true } => format!("a{tag}*"),
            Confirmation::Ack { tag, multiple: false } => format!("a{tag}"),
            Confirmation::Nack { tag } => format!("n{tag}"),
        });
    });
    words.join(" ")
}

fn published(targets: &[usize]) -> ConfirmTracker {
    let mut confirms = ConfirmTracker::default();
    for (at, n) in targets.iter().enumerate() {
        assert_eq!(confirms.register(0, *n), at as u64 + 1);
    }
    confirms
}

#[test]
fn consecutive_confirms_are_merged_into_one_ack() {
    let mut confirms = published(&[1; 1000]);
    assert_eq!(confirms.apply(&confirm(1, 1000, ConfirmOutcome::Accepted), |_, _| ()), 1000);
    assert_eq!(flush(&mut confirms), "a1000*");
    assert_eq!(confirms.outstanding(), 0);
}

#[test]
fn a_single_confirm_is_not_multiple() {
    let mut confirms = published(&[1]);
    confirms.apply(&confirm(1, 1, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a1");
}

#[test]
fn unroutable_messages_are_confirmed_at_once() {
    let mut confirms = published(&[0, 0]);
    assert_eq!(flush(&mut confirms), "a2*");
}

#[test]
fn multiple_never_covers_an_outstanding_tag() {
    let mut confirms = published(&[1; 5]);
    confirms.apply(&confirm(1, 1, ConfirmOutcome::Accepted), |_, _| ());
    confirms.apply(&confirm(3, 1, ConfirmOutcome::Accepted), |_, _| ());
    confirms.apply(&confirm(5, 1, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a1 a3 a5");
    confirms.apply(&confirm(2, 3, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a4*");
}

#[test]
fn acks_go_before_nacks_and_do_not_cover_them() {
    let mut confirms = published(&[1; 5]);
    confirms.apply(&confirm(3, 1, ConfirmOutcome::Rejected), |_, _| ());
    confirms.apply(&confirm(4, 2, ConfirmOutcome::Accepted), |_, _| ());
    confirms.apply(&confirm(1, 2, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a2* a4 a5 n3");
}

#[test]
fn several_queues_must_all_answer() {
    let mut confirms = published(&[1, 2, 2, 1]);
    confirms.apply(&confirm(1, 4, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(confirms.outstanding(), 2);
    assert_eq!(flush(&mut confirms), "a1 a4");
    confirms.apply(&confirm(2, 2, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a3*");
}

#[test]
fn one_rejecting_queue_causes_a_nack() {
    let mut confirms = published(&[3, 1]);
    confirms.apply(&confirm(1, 1, ConfirmOutcome::Accepted), |_, _| ());
    confirms.apply(&confirm(1, 1, ConfirmOutcome::Rejected), |_, _| ());
    assert_eq!(flush(&mut confirms), "n1");
    confirms.apply(&confirm(1, 1, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "");
    confirms.apply(&confirm(2, 1, ConfirmOutcome::Accepted), |_, _| ());
    assert_eq!(flush(&mut confirms), "a2");
}

#[test]
fn confirms_are_counted_by_exchange() {
    let mut confirms = ConfirmTracker::default();
    for (exchange, targets) in [(0, 1), (0, 1), (1, 1), (1, 2), (0, 1)] {
        confirms.register(exchange, targets);
    }
    let mut counts = [0; 2];
    let mut settle = |first, n, outcome| {
        let confirm = confirm(first, n, outcome);
        confirms.apply(&confirm, |exchange, n| counts[usize::from(exchange)] += n);
    };
    settle(1, 4, ConfirmOutcome::Accepted);
    settle(4, 1, ConfirmOutcome::Accepted);
    settle(5, 1, ConfirmOutcome::Rejected);
    assert_eq!(counts, [2, 2]);
}
