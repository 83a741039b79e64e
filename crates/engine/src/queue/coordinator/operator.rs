//! An operator's pause of deliveries, and the facts that show why consumers make no progress.

use super::Queue;
use crate::drops::DropCause;
use crate::ids::Seq;
use crate::queue::Settle;
use crate::queue::delivery::resting;
use crate::queue::effects::Effects;
use crate::queue::features::last_use::LastUse;
use crate::record::Record;
use crate::time::Timestamp;
use crate::view::holders::Troubles;
use std::sync::Arc;

/// Pausing.
#[doc(hidden)]
impl Queue {
    /// Stops deliveries to consumers and to `basic.get`, in any role of the replica. Publishes,
    /// settlements, TTLs and length limits go on, but the queue neither expires nor is
    /// auto-deleted.
    pub fn pause_deliveries(&mut self) {
        self.replica.set_paused(true);
        self.consumer_left = false;
        self.unassign_all();
    }

    /// Ends a pause, and restarts the `x-expires` timer.
    pub fn resume_deliveries(&mut self, now: Timestamp, fx: &mut Effects) {
        self.replica.set_paused(false);
        self.last_used = LastUse::at(now);
        self.assign(now, fx);
    }

    /// Whether [`Self::pause_deliveries`] is in effect.
    #[must_use]
    pub fn are_deliveries_paused(&self) -> bool {
        self.replica.is_paused()
    }
}

/// Diagnosis.
#[doc(hidden)]
impl Queue {
    /// Returns what keeps going wrong in the queue.
    #[must_use]
    pub fn troubles(&self, now: Timestamp) -> Troubles {
        let consumers = self.consumers.iter().flat_map(|consumers| consumers.all());
        let mut released = consumers.filter(|it| !it.is_cancelled() && resting::is_released(it));
        let mishaps = self.discards.mishaps();
        Troubles {
            requeue_loop: mishaps.and_then(|it| it.requeue_loop(&self.messages, now)),
            lost_letters: mishaps.and_then(|it| it.lost_letters()),
            held_letters: mishaps.and_then(|it| it.held_letters(now)),
            released: released.next().map(|it| Arc::clone(&it.spec.tag)),
        }
    }

    /// Records that `n` of the queue's dead letters have reached no target.
    pub fn note_lost_letters(&mut self, cause: DropCause, n: u64, now: Timestamp) {
        self.discards.mishaps_mut().note_lost_letters(cause, n, now);
    }

    /// Records that a dead letter stays because it has no target. Returns whether that is news.
    pub fn note_held_letter(&mut self, cause: DropCause, now: Timestamp) -> bool {
        self.discards.mishaps_mut().note_held_letter(cause, now)
    }

    /// Returns the message at a position, in any state, unless it is gone or paged out.
    #[must_use]
    pub fn record_at(&self, position: Seq) -> Option<Record<'_>> {
        let index = position.index();
        let level = self.messages.level(position.level()).filter(|it| it.is_live(index))?;
        let piece = level.piece(index..index + 1).filter(|it| !it.block.is_hole(it.first))?;
        Some(piece.block.record(piece.first))
    }

    #[cold]
    pub(super) fn sample_requeue(&mut self, settle: &Settle, now: Timestamp) {
        let by = self.consumers.as_deref().zip(settle.consumer).and_then(|(all, id)| all.find(id));
        let by = by.map(|consumer| &consumer.spec);
        self.discards.mishaps_mut().note_requeue(settle.range, by, &self.messages, now);
    }
}
