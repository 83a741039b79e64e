//! [`PendingIsrChange`]: the one ISR change that a leader has under way.
//!
//! A follower that has all committed entries can still lack visible ones, which clients may have
//! received. Its addition is held back until it has those too, or its election would undo them.
//! The follower counts from the start, so the visible index waits for it.

use super::effects::Effects;
use super::progress::Backoff;
use crate::metadata::IsrChange;
use leveret_model::Timestamp;

/// An ISR change. Once it is proposed, its outcome is unknown until the assignment changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingIsrChange {
    pub(super) change: IsrChange,
    /// False while an addition is held back, and can still be withdrawn.
    is_proposed: bool,
    since: Timestamp,
    backoff: Backoff,
}

impl PendingIsrChange {
    /// Creates a change that is held back until [`Self::propose`].
    pub(super) fn new(change: IsrChange, now: Timestamp) -> Self {
        Self { change, is_proposed: false, since: now, backoff: Backoff::default() }
    }

    pub(super) fn is_proposed(&self) -> bool {
        self.is_proposed
    }

    pub(super) fn propose(&mut self, now: Timestamp, fx: &mut Effects) {
        (self.is_proposed, self.since) = (true, now);
        fx.alterations.push(self.change);
    }

    /// Returns when [`Self::tick`] is due.
    pub(super) fn deadline(&self) -> Timestamp {
        self.since.plus(self.backoff.timeout_ms())
    }

    /// Repeats a proposal after its timeout. Returns whether a held addition is due for a review.
    pub(super) fn tick(&mut self, now: Timestamp, fx: &mut Effects) -> bool {
        if now < self.deadline() {
            return false;
        }
        self.since = now;
        if self.is_proposed {
            // A duplicate is harmless: an ISR change applies to one config version only (rule R11).
            self.backoff.double();
            fx.alterations.push(self.change);
        }
        !self.is_proposed
    }
}
