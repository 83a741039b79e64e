//! Tracks the confirms of letters: dead letters and delayed messages that stay parked in their
//! source queue until every target queue has confirmed them.
// rabbitmq: quorum queues, at-least-once dead lettering

use std::sync::Arc;

use leveret_cluster::ids::Epoch;
use leveret_engine::drops::DropCause;
use leveret_engine::queue::Attempt;
use leveret_engine::{ChannelKey, Confirm, ConfirmOutcome, ConfirmRun, ConnectionId, QueueId, Seq};
use parking_lot::Mutex;

use super::ids::IdMap;

/// The channel that the confirms of letters are addressed to. No client has connection 0.
const LETTER_CHANNEL: ChannelKey =
    ChannelKey { connection: ConnectionId(0), number: 0, incarnation: 0 };

/// Identifies a parked message in its source queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Letter {
    pub(crate) queue: QueueId,
    pub(crate) position: Seq,
    pub(crate) retry_policy: RetryPolicy,
    /// The queue whose answer is tracked, or `None` for one answer that covers all targets.
    pub(crate) target: Option<QueueId>,
    /// The epoch in which this node led the source queue when it sent the letter.
    pub(crate) epoch: Epoch,
    /// Whether it is from a group of a stream. `position` then holds its ticket.
    pub(crate) is_of_group: bool,
}

impl Letter {
    /// Creates a letter that is not sent yet.
    pub(crate) fn new(queue: QueueId, position: Seq, retry_policy: RetryPolicy) -> Self {
        Self {
            queue,
            position,
            retry_policy,
            target: None,
            epoch: Epoch::default(),
            is_of_group: false,
        }
    }
}

/// When an undelivered letter is sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Retries until every target has accepted it, also while it is unroutable.
    UntilAccepted,
    /// Retries while a target rejects it, but drops it if it is unroutable.
    WhileRejected,
    /// Drops it if it is unroutable or rejected. It still waits for outstanding confirms.
    Once,
}

impl RetryPolicy {
    /// Returns the kind of attempt that the targets see.
    pub(crate) fn attempt(self) -> Attempt {
        if self == Self::Once { Attempt::Final } else { Attempt::Retried }
    }
}

/// A deleted queue, in whose name the letters that fail to arrive are recorded as dropped.
#[derive(Clone, Debug)]
pub(crate) struct DeletedSource {
    pub(crate) vhost: Arc<str>,
    pub(crate) name: Arc<str>,
    /// The cause for a letter that the queue would have sent again.
    pub(crate) cause: DropCause,
}

/// The result of one attempt to deliver a letter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LetterOutcome {
    pub(crate) letter: Letter,
    /// Whether the source queue may remove the letter. Otherwise it retries later.
    pub(crate) is_done: bool,
    /// The cause to report if the letter is removed without having reached a target.
    pub(crate) dropped: Option<DropCause>,
}

/// The letters that wait for confirms. Each queue limits how many it has in flight.
#[derive(Default)]
pub(crate) struct LetterTracker {
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(crate) struct Inner {
    last: u64,
    waiting: IdMap<u64, Waiting>,
    /// The entries of `waiting` for each source queue that has any.
    n_waiting: IdMap<QueueId, usize>,
    deleted: IdMap<QueueId, DeletedSource>,
}

impl Inner {
    fn remove(&mut self, ticket: u64) -> Option<Waiting> {
        let waiting = self.waiting.remove(&ticket)?;
        let Some(n) = self.n_waiting.get_mut(&waiting.letter.queue) else {
            unreachable!("a waiting letter is counted");
        };
        *n -= 1;
        if *n == 0 {
            self.n_waiting.remove(&waiting.letter.queue);
        }
        Some(waiting)
    }
}

struct Waiting {
    letter: Letter,
    /// The number of outstanding confirms.
    n: usize,
    refused: bool,
}

impl LetterTracker {
    /// Starts tracking a letter for `n` queues, at least one. Returns the confirm to request from
    /// each.
    pub(crate) fn send(&self, letter: Letter, n: usize) -> ConfirmRun {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let ticket = inner.last;
        inner.waiting.insert(ticket, Waiting { letter, n, refused: false });
        *inner.n_waiting.entry(letter.queue).or_default() += 1;
        ConfirmRun { first_record: 0, n: 1, channel: LETTER_CHANNEL, first_tag: ticket }
    }

    /// Returns whether a confirm is for a letter.
    pub(crate) fn owns(confirm: &Confirm) -> bool {
        confirm.channel == LETTER_CHANNEL
    }

    /// Remembers a queue that is deleted while it has letters in flight, and forgets the earlier
    /// ones that have none left.
    pub(crate) fn note_deleted(
        &self,
        queue: QueueId,
        source: DeletedSource,
        is_closing: impl Fn(QueueId) -> bool,
    ) {
        let Inner { n_waiting, deleted, .. } = &mut *self.inner.lock();
        deleted.retain(|id, _| n_waiting.contains_key(id) || is_closing(*id));
        deleted.insert(queue, source);
    }

    /// Stops waiting for the letters that a queue sent before it stepped down. Every later leader
    /// sends them again or has undone their death, so a refusal of one is no drop.
    pub(crate) fn forget_earlier_terms(&self, queue: QueueId) {
        let mut inner = self.inner.lock();
        if inner.n_waiting.remove(&queue).is_some() {
            inner.waiting.retain(|_, waiting| waiting.letter.queue != queue);
        }
    }

    /// Returns how many copies of a queue's letters wait for an answer.
    pub(crate) fn n_unanswered(&self, queue: QueueId) -> usize {
        self.inner.lock().n_waiting.get(&queue).copied().unwrap_or(0)
    }

    /// Returns what [`Self::note_deleted`] was told about a queue.
    pub(crate) fn deleted_source(&self, queue: QueueId) -> Option<DeletedSource> {
        self.inner.lock().deleted.get(&queue).cloned()
    }

    /// Makes letters retryable whose target rejected them only because its leader changed.
    pub(crate) fn retry_if_rejected(&self, confirm: &Confirm) {
        let mut inner = self.inner.lock();
        for ticket in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
            let waiting = inner.waiting.get_mut(&ticket);
            if let Some(waiting) = waiting.filter(|it| it.letter.retry_policy == RetryPolicy::Once)
            {
                waiting.letter.retry_policy = RetryPolicy::WhileRejected;
            }
        }
    }

    /// Counts a confirm, and calls `done` for each letter that has no more outstanding confirms.
    pub(crate) fn confirm(&self, settled: &Confirm, mut done: impl FnMut(LetterOutcome)) {
        let mut inner = self.inner.lock();
        for ticket in settled.first_tag..settled.first_tag + u64::from(settled.n) {
            let Some(waiting) = inner.waiting.get_mut(&ticket) else { continue };
            waiting.refused |= settled.outcome == ConfirmOutcome::Rejected;
            waiting.n -= 1;
            if waiting.n == 0
                && let Some(Waiting { letter, refused, .. }) = inner.remove(ticket)
            {
                let is_done = !refused || letter.retry_policy == RetryPolicy::Once;
                let dropped = (refused && is_done).then_some(DropCause::DeadLetterRefused);
                done(LetterOutcome { letter, is_done, dropped });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirm_of(ticket: u64, outcome: ConfirmOutcome) -> Confirm {
        Confirm { channel: LETTER_CHANNEL, first_tag: ticket, n: 1, outcome }
    }

    #[test]
    fn letter_completes_after_its_last_confirm() {
        let letters = LetterTracker::default();
        let letter =
            |index| Letter::new(QueueId(1), Seq::new(0, index), RetryPolicy::UntilAccepted);
        let runs = [letters.send(letter(0), 2), letters.send(letter(1), 1)];
        assert_ne!(runs[0].first_tag, runs[1].first_tag);
        let mut outcomes = Vec::new();
        let mut settle = |ticket, outcome| {
            let before = outcomes.len();
            letters.confirm(&confirm_of(ticket, outcome), |result| {
                outcomes.push((result.letter.position.index(), result.is_done));
            });
            outcomes.get(before).copied()
        };
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Rejected), None);
        assert_eq!(settle(runs[1].first_tag, ConfirmOutcome::Accepted), Some((1, true)));
        assert_eq!(letters.n_unanswered(QueueId(1)), 1);
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Accepted), Some((0, false)));
        assert!(letters.inner.lock().n_waiting.is_empty());
        assert_eq!(settle(runs[0].first_tag, ConfirmOutcome::Accepted), None);
    }
}
