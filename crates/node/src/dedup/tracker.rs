//! Tracks each publish that claimed a key, or duplicates a claimed one, until its outcome is known.

use std::sync::Arc;

use leveret_cluster::bugs::Regression;
use leveret_cluster::wire::dedup::ExchangeName;
use leveret_engine::drops::DropCause;
use leveret_engine::exchange::deduplication::{Candidate, Claim, KeyState, StampedKey};
use leveret_engine::{ChannelKey, Confirm, ConfirmOutcome, RouteDecision, Timestamp};
use leveret_frontend::{Unstored, UnstoredCause};
use smallvec::SmallVec;

use crate::state::{ExchangeCell, IdMap, LetterTracker};

/// How many publishes are tracked at once, about 60 MB. Beyond it, a message whose key is not safe
/// is routed without a claim, which may let a duplicate through.
pub(super) const TRACKED_MAX: usize = 1 << 18;

/// The publishes whose outcome is not known, by ticket.
#[derive(Default)]
pub(super) struct Tracker {
    last_ticket: u64,
    publishes: IdMap<u64, Tracked>,
}

struct Tracked {
    /// The first deduplication exchange on its route.
    exchange: Arc<ExchangeCell>,
    claims: SmallVec<[(Arc<ExchangeCell>, Claim); 1]>,
    /// Outstanding confirms: one for routing, one per queue, and one per publish that it
    /// duplicates.
    n_open: usize,
    has_queues: bool,
    /// Its queues that are not known to be deleted.
    n_existing: usize,
    /// The queue that has refused it, or the last of its queues if all were deleted first.
    unstored: Option<Unstored>,
    /// Whether a queue refused it.
    is_refused: bool,
    /// Whether the failure is temporary: the publish that it duplicates failed, or a queue changed
    /// its leader. A dead letter is then retried, regardless of its strategy.
    is_retryable: bool,
    confirm: Option<(ChannelKey, u64)>,
    /// The tickets of the duplicates that share its outcome.
    duplicates: Vec<u64>,
}

/// The results of publishes whose outcome has become known.
#[derive(Default)]
pub(super) struct Finished {
    /// The keys that became safe.
    pub(super) keys: Vec<(Arc<ExchangeCell>, Vec<StampedKey>)>,
    pub(super) acks: Vec<Confirm>,
    pub(super) nacks: Vec<Confirm>,
    /// The acks and nacks that have a known cause, which are in neither of those lists.
    pub(super) unstored: Vec<(Confirm, Unstored)>,
    /// The nacks for dead letters that are to be tried again.
    pub(super) retries: Vec<Confirm>,
    /// One entry per message that is now known to be dropped.
    pub(super) dropped: Vec<(ExchangeName, DropCause)>,
}

impl Tracker {
    /// Decides whether a message passes an exchange, and gives it a ticket if it must be tracked.
    pub(super) fn screen(
        &mut self,
        exchange: &Arc<ExchangeCell>,
        candidate: &Candidate,
        ticket: &mut Option<u64>,
        now: Timestamp,
    ) -> RouteDecision {
        let decision = exchange.with_keys(|keys| {
            let state = keys.state_of(candidate, now);
            if state == KeyState::Safe {
                return RouteDecision::Duplicate;
            }
            if ticket.is_none() && self.publishes.len() >= TRACKED_MAX {
                return RouteDecision::Route;
            }
            let own = *ticket.get_or_insert_with(|| self.begin(exchange));
            let KeyState::Claimed(first) = state else {
                let claim = keys.claim(candidate, own, now);
                self.get(own).claims.push((Arc::clone(exchange), claim));
                return RouteDecision::Route;
            };
            // Waiting only for older tickets rules out a cycle across several exchanges.
            if first >= own {
                return RouteDecision::Route;
            }
            self.get(first).duplicates.push(own);
            self.get(own).n_open += 1;
            RouteDecision::Duplicate
        });
        decision.unwrap_or(RouteDecision::Route)
    }

    /// Records how many queues a message was routed to. With none, its keys are released
    /// immediately, so that the next message of the batch does not count as a duplicate.
    pub(super) fn routed(
        &mut self,
        ticket: u64,
        n_queues: usize,
        confirm: Option<(ChannelKey, u64)>,
    ) {
        let tracked = self.get(ticket);
        tracked.n_open += n_queues;
        tracked.has_queues = n_queues > 0;
        tracked.n_existing = n_queues;
        tracked.confirm = confirm;
        if n_queues == 0 {
            tracked.release_claims();
        }
    }

    /// Notes that a run of tickets is refused only because the leader of its queue changed.
    pub(super) fn mark_retryable(&mut self, confirm: &Confirm) {
        for ticket in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
            self.get(ticket).is_retryable = true;
        }
    }

    /// Notes why a queue does not hold a run of tickets, before its confirm is applied.
    pub(super) fn note_unstored(&mut self, confirm: &Confirm, why: Unstored) {
        for ticket in confirm.first_tag..confirm.first_tag + u64::from(confirm.n) {
            let tracked = self.get(ticket);
            let is_deleted = why.cause == UnstoredCause::Deleted;
            tracked.n_existing -= usize::from(is_deleted);
            if !is_deleted || tracked.n_existing == 0 {
                tracked.unstored = Some(why);
            }
        }
    }

    /// Applies a queue's confirm for a run of tickets.
    pub(super) fn confirm(&mut self, settled: &Confirm, finished: &mut Finished) {
        for ticket in settled.first_tag..settled.first_tag + u64::from(settled.n) {
            let Some(tracked) = self.publishes.get_mut(&ticket) else {
                debug_assert!(false, "ticket {ticket} has more confirms than queues");
                continue;
            };
            tracked.is_refused |= settled.outcome != ConfirmOutcome::Accepted;
            self.count_down(ticket, finished);
        }
    }

    /// Counts one confirm, and finishes the publish and its duplicates if it was the last.
    fn count_down(&mut self, ticket: u64, finished: &mut Finished) {
        let mut answered = SmallVec::<[u64; 2]>::from_slice(&[ticket]);
        while let Some(ticket) = answered.pop() {
            let tracked = self.get(ticket);
            tracked.n_open -= 1;
            if tracked.n_open == 0
                && let Some(mut tracked) = self.publishes.remove(&ticket)
            {
                let is_safe = tracked.finish(finished);
                for duplicate in tracked.duplicates {
                    self.get(duplicate).is_retryable |= !is_safe;
                    answered.push(duplicate);
                }
            }
        }
    }

    fn begin(&mut self, exchange: &Arc<ExchangeCell>) -> u64 {
        self.last_ticket += 1;
        let tracked = Tracked {
            exchange: Arc::clone(exchange),
            claims: SmallVec::new(),
            n_open: 1,
            has_queues: false,
            n_existing: 0,
            unstored: None,
            is_refused: false,
            is_retryable: false,
            confirm: None,
            duplicates: Vec::new(),
        };
        self.publishes.insert(self.last_ticket, tracked);
        self.last_ticket
    }

    #[expect(
        clippy::expect_used,
        reason = "claims and confirms end before their ticket is removed"
    )]
    fn get(&mut self, ticket: u64) -> &mut Tracked {
        self.publishes.get_mut(&ticket).expect("a ticket with outstanding confirms is tracked")
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.publishes.len()
    }
}

impl Tracked {
    /// Commits or releases the claims and answers the publisher. Returns whether the keys are safe.
    fn finish(&mut self, finished: &mut Finished) -> bool {
        let is_accepted = !self.is_refused && !self.is_retryable;
        // A message whose queues were all deleted must not make its resend a duplicate.
        let is_stored = is_accepted && self.unstored.is_none();
        if is_stored || Regression::RemembersRefusedKey.is_planted() {
            self.commit_claims(&mut finished.keys);
        } else {
            self.release_claims();
        }
        if let Some((channel, first_tag)) = self.confirm {
            let (answers, outcome) = if is_accepted {
                (&mut finished.acks, ConfirmOutcome::Accepted)
            } else {
                (&mut finished.nacks, ConfirmOutcome::Rejected)
            };
            let confirm = Confirm { channel, first_tag, n: 1, outcome };
            match self.unstored {
                Some(why) => finished.unstored.push((confirm, why)),
                None => answers.push(confirm),
            }
            if LetterTracker::owns(&confirm) && self.is_retryable {
                finished.retries.push(confirm);
            } else if LetterTracker::owns(&confirm) && !self.has_queues {
                finished.dropped.push((self.exchange.name.clone(), DropCause::Duplicate));
            }
        } else if self.is_refused {
            finished.dropped.push((self.exchange.name.clone(), DropCause::Refused));
        }
        is_stored && self.has_queues
    }

    fn commit_claims(&mut self, safe: &mut Vec<(Arc<ExchangeCell>, Vec<StampedKey>)>) {
        for (exchange, claim) in self.claims.drain(..) {
            let key = exchange.with_keys(|keys| keys.commit(claim));
            match safe.last_mut().filter(|(last, _)| Arc::ptr_eq(last, &exchange)) {
                Some((_, keys)) => keys.extend(key),
                None => safe.push((exchange, Vec::from_iter(key))),
            }
        }
    }

    fn release_claims(&mut self) {
        for (exchange, claim) in self.claims.drain(..) {
            exchange.with_keys(|keys| keys.release(claim));
        }
    }
}
