//! Dead letters on their way whose queues keep them until every target has confirmed them: who waits for which answers.
// rabbitmq: quorum queues, at-least-once dead lettering

use leveret_engine::drops::DropCause;
use leveret_engine::{ChannelKey, Confirm, ConfirmOutcome, ConfirmRun, ConnectionId, QueueId, Seq};
use parking_lot::Mutex;

use super::id_map::IdMap;

/// The connection that dead letters are published by: none of a client's has this id.
const LETTER_CHANNEL: ChannelKey =
    ChannelKey { connection: ConnectionId(0), number: 0, incarnation: 0 };

/// A dead letter, as the queue that keeps it knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Letter {
    pub(crate) queue: QueueId,
    pub(crate) position: Seq,
    pub(crate) retry_policy: RetryPolicy,
}

/// When a letter that nobody has taken is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Until every target has it, and while there is none.
    UntilTaken,
    /// While a target refuses it. Where there is none it is gone.
    UntilNotRefused,
    /// Once: where there is no target, or one refuses it, it is gone. It waits for those that do not answer.
    Once,
}

/// What became of a dead letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LetterOutcome {
    pub(crate) letter: Letter,
    /// Every target has it.
    pub(crate) is_done: bool,
    /// Why it counts as taken although a target does not have it.
    pub(crate) dropped: Option<DropCause>,
}

/// The dead letters that wait for answers. Bounded by what each queue may have on its way.
#[derive(Default)]
pub(crate) struct LetterTracker {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    last: u64,
    waiting: IdMap<u64, Waiting>,
}

struct Waiting {
    letter: Letter,
    /// Answers to come.
    n: usize,
    refused: bool,
}

impl LetterTracker {
    /// Notes a dead letter that goes to `n` queues, at least one; each is to be asked for this confirm.
    pub(crate) fn send(&self, letter: Letter, n: usize) -> ConfirmRun {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let ticket = inner.last;
        inner.waiting.insert(ticket, Waiting { letter, n, refused: false });
        ConfirmRun { first_record: 0, n: 1, channel: LETTER_CHANNEL, first_tag: ticket }
    }

    /// Whether an answer is one for a dead letter.
    pub(crate) fn owns(confirm: &Confirm) -> bool {
        confirm.channel == LETTER_CHANNEL
    }

    /// Marks letters whose target refused them only because its leader changed.
    pub(crate) fn retry_if_refused(&self, confirm: &Confirm) {
        let mut inner = self.inner.lock();
        for ticket in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
            let waiting = inner.waiting.get_mut(&ticket);
            if let Some(waiting) = waiting.filter(|it| it.letter.retry_policy == RetryPolicy::Once)
            {
                waiting.letter.retry_policy = RetryPolicy::UntilNotRefused;
            }
        }
    }

    /// Takes in answers; those that were the last of their letters are told.
    pub(crate) fn confirm(&self, settled: &Confirm, mut done: impl FnMut(LetterOutcome)) {
        let mut inner = self.inner.lock();
        for ticket in settled.first_tag..settled.first_tag + u64::from(settled.n) {
            let Some(waiting) = inner.waiting.get_mut(&ticket) else { continue };
            waiting.refused |= settled.outcome == ConfirmOutcome::Rejected;
            waiting.n -= 1;
            if waiting.n == 0
                && let Some(Waiting { letter, refused, .. }) = inner.waiting.remove(&ticket)
            {
                let taken = !refused || letter.retry_policy == RetryPolicy::Once;
                let dropped = (refused && taken).then_some(DropCause::DeadLetterRefused);
                done(LetterOutcome { letter, is_done: taken, dropped });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(ticket: u64, outcome: ConfirmOutcome) -> Confirm {
        Confirm { channel: LETTER_CHANNEL, first_tag: ticket, n: 1, outcome }
    }

    #[test]
    fn letter_is_answered_when_the_last_of_its_targets_is() {
        let letters = LetterTracker::default();
        let letter = |index| {
            let (queue, position) = (QueueId(1), Seq::new(0, index));
            Letter { queue, position, retry_policy: RetryPolicy::UntilTaken }
        };
        let runs = [letters.send(letter(0), 2), letters.send(letter(1), 1)];
        assert_ne!(runs[0].first_tag, runs[1].first_tag);
        let mut told = Vec::new();
        let mut settle = |ticket, outcome| {
            let before = told.len();
            letters.confirm(&answer(ticket, outcome), |answered| {
                told.push((answered.letter.position.index(), answered.is_done));
            });
            told.get(before).copied()
        };
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Rejected), None);
        assert_eq!(settle(runs[1].first_tag, ConfirmOutcome::Accepted), Some((1, true)));
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Accepted), Some((0, false)));
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Accepted), None);
    }
}
