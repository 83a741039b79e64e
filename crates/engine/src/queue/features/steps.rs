//! Splits mass dead-lettering by a length limit or expiry into steps.
//!
//! The dead letters of one call enter their targets in one group commit, which all other publishers
//! wait for. A call therefore stops after a step, and the queue's deadline resumes the work. Parked
//! dead letters need no steps, because they have their own in-flight limits.

use crate::dead_letter::DeadLetter;
use crate::limits::{DEAD_LETTER_STEP_BYTES, DEAD_LETTER_STEP_MESSAGES, DEAD_LETTER_STEP_RUNS};
use crate::queue::storage::level::Level;
use crate::queue::{Effects, Queue};
use crate::time::Timestamp;

impl Queue {
    /// Whether this call has emitted a whole step of dead letters.
    pub(in crate::queue) fn is_step_full(&self, fx: &Effects) -> bool {
        if fx.dead_letters.is_empty() || self.parks_dead_letters() {
            return false;
        }
        let runs = || fx.dead_letters.iter();
        let bytes = |run: &DeadLetter| run.block.body_bytes(run.first..run.first + run.n);
        fx.dead_letters.len() >= DEAD_LETTER_STEP_RUNS
            || runs().map(|run| u64::from(run.n)).sum::<u64>() >= DEAD_LETTER_STEP_MESSAGES
            || runs().map(bytes).sum::<u64>() >= DEAD_LETTER_STEP_BYTES
    }

    /// Whether a `basic.get` may wait for the next step, and is to be retried after it.
    #[doc(hidden)]
    #[must_use]
    pub fn delivery_awaits_step(&self) -> bool {
        self.replica.head_waits
    }

    /// Continues the deliveries that expired messages at the head have held up.
    pub(super) fn resume_head(&mut self, now: Timestamp, fx: &mut Effects) {
        self.replica.head_waits = false;
        self.assign(now, fx);
    }

    /// Whether dead-lettering may be under way: messages wait for the next step or for a grant, or
    /// the head of a level is being loaded.
    pub(super) fn is_between_steps(&self) -> bool {
        let is_loading = |level: &Level| {
            let slot = level.ready_head().and_then(|head| level.slot(head.start));
            slot.and_then(|slot| slot.chunk_ref.as_ref()).is_some_and(|chunk| chunk.loading)
        };
        self.has_excess || self.wants_letter_grant() || self.levels.iter().any(is_loading)
    }
}
