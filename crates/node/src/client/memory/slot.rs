//! Bounds the memory of incomplete messages that are too small for the budget's line.
//!
//! Their bytes count in the budget, but they wait for a *slot* of [`UNCOUNTED_BYTES_MAX`] in a line
//! of their own, so never behind large messages. Without a free slot all reads are [`FREE_BYTES`]
//! long, so a smaller message needs none, and a connection gives its slot back when its message is
//! complete. A message that turns out to be large keeps its slot until it has room in the budget.

use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_frontend::memory::{
    Admission, Holder, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::progress::Progress;
use super::{MemoryError, Reader};

/// The incomplete input from which a connection needs a slot, in bytes.
pub(super) const FREE_BYTES: usize = 2 * 1024;

/// The slot that a connection holds or waits for.
pub(super) struct Slot {
    reservation: Reservation,
    progress: Progress,
    /// Whether it counts for its vhost, so that other vhosts can pass.
    is_assigned: bool,
}

impl Slot {
    /// Returns whether this much incomplete input needs a slot. More has a reservation.
    #[inline]
    pub(super) fn is_needed(received: usize) -> bool {
        (FREE_BYTES..=UNCOUNTED_BYTES_MAX).contains(&received)
    }

    pub(super) fn new(slots: &Arc<MemoryBudget>) -> Self {
        Self {
            reservation: slots.reservation(MemoryUse::Uploads, None),
            progress: Progress::default(),
            is_assigned: false,
        }
    }

    /// Records the size after input.
    pub(super) fn note_size(&mut self, received: usize, now: Timestamp) {
        self.progress.note_size(received, now);
        if received >= 2 * FREE_BYTES {
            // It was read while slots were free, or under a reservation for a large message.
            self.reservation.cover(UNCOUNTED_BYTES_MAX);
        }
    }

    /// Records that the incomplete input belongs to a new message.
    pub(super) fn note_completed(&mut self) {
        self.progress = Progress::default();
    }

    pub(super) fn is_held(&self) -> bool {
        self.reservation.bytes() > 0
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.reservation.is_waiting()
    }

    /// Returns when a silent client must be looked at again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.progress.deadline()
    }

    /// Takes the slot before the next read, and checks that a stalled holder keeps nobody waiting.
    pub(super) fn reserve(
        &mut self,
        slots: &MemoryBudget,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        self.progress.end_wait(reader.now);
        if !reader.wants_read {
            if self.is_waiting() {
                self.reservation.shrink_to(self.reservation.bytes());
            }
            return Ok(());
        }
        if self.progress.is_stalled() && slots.has_waiters() {
            return Err(MemoryError::UploadStalled);
        }
        if !std::mem::replace(&mut self.is_assigned, true) {
            self.reservation.assign(Holder::Vhost(reader.vhost));
        }
        if self.reservation.grow_to(UNCOUNTED_BYTES_MAX, reader.waker) == Admission::Granted {
            self.progress.begin_wait(reader.now);
        }
        Ok(())
    }
}
