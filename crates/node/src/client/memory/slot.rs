//! Bounds the memory of incomplete messages that are too small for the budget's line.
//!
//! Their bytes count in the budget. One that is slow, or arrives while memory is short, waits for a
//! *slot* of [`UNCOUNTED_BYTES_MAX`] in a separate line, so never behind large messages. Without
//! room all reads are [`FREE_BYTES`] long, so a smaller message needs none, and a connection gives
//! its slot back when its message is complete. A message that turns out to be large keeps its slot
//! until it has room in the budget.

use leveret_engine::Timestamp;
use leveret_frontend::memory::{
    Admission, Holder, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::progress::Progress;
use super::{Budgets, MemoryError, Reader};

/// The incomplete input from which a connection may need a slot, in bytes.
pub(super) const FREE_BYTES: usize = 2 * 1024;

/// The divisor of the memory budget that gives the incomplete small messages beyond which prompt
/// ones need a slot too. It is more than all slots can hold.
const PROMPT_SHARE: usize = 2;

/// How often a prompt message that waits checks whether it still needs a slot, in milliseconds.
const RECHECK_MS: u64 = 1000;

/// Returns whether incomplete small messages take all the room that they have without slots.
#[inline]
pub(super) fn is_crowded(memory: &MemoryBudget) -> bool {
    memory.exceeds_share(MemoryUse::SmallUploads, PROMPT_SHARE)
}

/// A connection's need of a slot.
#[derive(Default)]
pub(super) struct Slot {
    /// The slot that it holds or waits for.
    reservation: Option<Reservation>,
    progress: Progress,
    recheck_at: Option<Timestamp>,
}

impl Slot {
    /// Returns whether this much incomplete input may need a slot. More has a reservation.
    #[inline]
    pub(super) fn is_needed(received: usize) -> bool {
        (FREE_BYTES..=UNCOUNTED_BYTES_MAX).contains(&received)
    }

    /// Records the size after input.
    pub(super) fn note_size(&mut self, received: usize, now: Timestamp) {
        self.progress.note_size(received, now);
    }

    /// Records that the incomplete input belongs to a new message.
    pub(super) fn note_completed(&mut self) {
        self.progress = Progress::default();
    }

    pub(super) fn is_held(&self) -> bool {
        self.reservation.as_ref().is_some_and(|it| it.bytes() > 0)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.reservation.as_ref().is_some_and(Reservation::is_waiting)
    }

    /// Returns when [`Self::reserve`] is due, although the client sends nothing.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.progress.deadline().or(self.recheck_at)
    }

    /// Takes the slot without waiting if more of a large message has arrived than short reads
    /// bring, which its reservation allows.
    pub(super) fn cover(&mut self, budgets: Budgets<'_>, received: usize, vhost: &str) {
        if (2 * FREE_BYTES..=UNCOUNTED_BYTES_MAX).contains(&received) {
            self.reservation(budgets, vhost).cover(UNCOUNTED_BYTES_MAX);
        }
    }

    /// Takes the slot if the next read needs it, and checks that a stalled holder keeps nobody
    /// waiting.
    pub(super) fn reserve(
        &mut self,
        budgets: Budgets<'_>,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        self.progress.end_wait(reader.now);
        self.recheck_at = None;
        if !reader.wants_read {
            self.stop_waiting();
            return Ok(());
        }
        if self.is_held() && self.progress.is_stalled() && budgets.slots.has_waiters() {
            return Err(MemoryError::UploadStalled);
        }
        let is_slow = self.progress.is_slow();
        // Any message may turn out to be large, and only slots bound how many of those wait.
        if is_slow || is_crowded(budgets.memory) || budgets.memory.is_exhausted() {
            let reservation = self.reservation(budgets, reader.vhost);
            if reservation.grow_to(UNCOUNTED_BYTES_MAX, reader.waker) != Admission::Granted {
                self.recheck_at = (!is_slow).then(|| reader.now.plus(RECHECK_MS));
                return Ok(());
            }
        }
        self.stop_waiting();
        self.progress.begin_wait(reader.now);
        Ok(())
    }

    /// Leaves the line, but keeps its place for the next request.
    fn stop_waiting(&mut self) {
        if let Some(reservation) = self.reservation.as_mut().filter(|it| it.is_waiting()) {
            reservation.shrink_to(reservation.bytes());
        }
    }

    fn reservation(&mut self, budgets: Budgets<'_>, vhost: &str) -> &mut Reservation {
        self.reservation.get_or_insert_with(|| {
            let mut reservation = budgets.slots.reservation(MemoryUse::Uploads, None);
            reservation.assign(Holder::Vhost(vhost));
            reservation
        })
    }
}
