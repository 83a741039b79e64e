//! Bounds the memory of incomplete messages that are too small for the budget's line.
//!
//! Their bytes count in the budget. One that is slow, or arrives in a crowd, waits for a *slot* of
//! [`UNCOUNTED_BYTES_MAX`] in a separate line, so never behind large messages. A holder's reads are
//! [`FREE_BYTES`] long, so it gives its slot back when its message is complete. All reads are that
//! short beyond [`SHORT_READ_SHARE`], so a smaller message needs none. A message that turns out to
//! be large keeps its slot until it has room in the budget.

use leveret_engine::Timestamp;
use leveret_frontend::memory::{
    Admission, Holder, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::progress::Progress;
use super::{Budgets, MemoryError, Reader};

/// The incomplete input from which a connection may need a slot, in bytes.
pub(super) const FREE_BYTES: usize = 2 * 1024;

/// The divisor of the memory budget that gives the unreserved input beyond which prompt messages
/// need a slot too. It is more than all slots can hold.
const PROMPT_SHARE: usize = 2;

/// The same for short reads. Each of thousands of connections gets one read before it waits.
const SHORT_READ_SHARE: usize = 4;

/// Returns whether the input that has no reservation takes so much that all reads must be short.
#[inline]
pub(super) fn is_filling(memory: &MemoryBudget) -> bool {
    memory.exceeds_share(MemoryUse::Unreserved, SHORT_READ_SHARE)
}

/// Returns whether the input that has no reservation takes all its room.
fn is_crowded(memory: &MemoryBudget) -> bool {
    memory.exceeds_share(MemoryUse::Unreserved, PROMPT_SHARE)
}

/// A connection's need of a slot.
#[derive(Default)]
pub(super) struct Slot {
    /// The slot that it holds or waits for.
    reservation: Option<Reservation>,
    progress: Progress,
}

impl Slot {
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
        if self.is_waiting() && !self.progress.is_slow() {
            // Nothing wakes it when the crowd has left.
            return Some(self.progress.next_check());
        }
        self.progress.deadline()
    }

    /// Takes the slot if the next read needs it, and checks that a stalled holder keeps nobody
    /// waiting.
    pub(super) fn reserve(
        &mut self,
        budgets: Budgets<'_>,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        if !reader.wants_read {
            self.pause(reader.now);
            return Ok(());
        }
        self.progress.end_wait(reader.now);
        if self.is_held() && self.progress.is_stalled() && budgets.slots.has_waiters() {
            return Err(MemoryError::UploadStalled);
        }
        if self.progress.is_slow() || is_crowded(budgets.memory) {
            let reservation = self.reservation.get_or_insert_with(|| {
                let mut reservation = budgets.slots.reservation(MemoryUse::Uploads, None);
                reservation.assign(Holder::Vhost(reader.vhost));
                reservation
            });
            if reservation.grow_to(UNCOUNTED_BYTES_MAX, reader.waker) != Admission::Granted {
                return Ok(());
            }
        }
        self.stop_waiting();
        self.progress.begin_wait();
        Ok(())
    }

    /// Waits neither for the client nor for a slot, but keeps one that it holds.
    pub(super) fn pause(&mut self, now: Timestamp) {
        self.progress.end_wait(now);
        self.stop_waiting();
    }

    /// Leaves the line, but keeps its place for the next request.
    fn stop_waiting(&mut self) {
        if let Some(reservation) = self.reservation.as_mut().filter(|it| it.is_waiting()) {
            reservation.shrink_to(reservation.bytes());
        }
    }
}
