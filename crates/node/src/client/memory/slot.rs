//! Bounds the memory of incomplete messages that are too small for the budget's line.
//!
//! Each takes a *slot* of [`UNCOUNTED_BYTES_MAX`] from a budget of their own, so they never wait
//! behind large messages. Without a free slot all reads are [`FREE_BYTES`] long, so a smaller
//! message needs none, and a connection gives its slot back when its message is complete.

use std::sync::Arc;

use leveret_engine::Timestamp;
use leveret_frontend::memory::{
    Admission, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::{MemoryError, Reader};

/// The incomplete input from which a connection needs a slot, in bytes.
pub(super) const FREE_BYTES: usize = 2 * 1024;

/// How long a message may take, including its wait for a slot, in milliseconds. The socket's
/// buffers take all of it meanwhile.
const PROMPT_MS: u64 = 2000;

/// How long a later one may be silent while others wait for a slot, in milliseconds.
const SILENT_MS_MAX: u64 = 100;

/// How long any message may hold a slot while others wait for one, in milliseconds.
const HELD_MS_MAX: u64 = 5000;

/// How often a silent holder looks whether others wait, in milliseconds.
const CHECK_MS: u64 = 1000;

/// The slot that a connection holds or waits for.
pub(super) struct Slot {
    reservation: Reservation,
    /// The bytes that have arrived.
    received: usize,
    /// When the message began.
    began_at: Timestamp,
    /// Since when the broker waits for the message without a pause of its own, if it does.
    awaits_since: Option<Timestamp>,
    last_input_at: Timestamp,
    next_check: Option<Timestamp>,
}

impl Slot {
    /// Returns whether this much incomplete input needs a slot. More is in the budget itself.
    #[inline]
    pub(super) fn is_needed(received: usize) -> bool {
        (FREE_BYTES..=UNCOUNTED_BYTES_MAX).contains(&received)
    }

    pub(super) fn new(slots: &Arc<MemoryBudget>, now: Timestamp) -> Self {
        Self {
            reservation: slots.reservation(MemoryUse::Uploads, None),
            received: 0,
            began_at: now,
            awaits_since: None,
            last_input_at: now,
            next_check: None,
        }
    }

    /// Records the size after input.
    pub(super) fn note_size(&mut self, received: usize, now: Timestamp) {
        if received < self.received {
            self.note_completed(now);
        } else if received > self.received {
            self.last_input_at = now;
        }
        self.received = received;
        if received >= 2 * FREE_BYTES {
            // It was read while slots were free, or under a reservation for a large message.
            self.reservation.cover(UNCOUNTED_BYTES_MAX);
        }
    }

    /// Records that the incomplete input belongs to a new message.
    pub(super) fn note_completed(&mut self, now: Timestamp) {
        self.began_at = now;
        self.awaits_since = None;
    }

    pub(super) fn is_held(&self) -> bool {
        self.reservation.bytes() > 0
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.reservation.is_waiting()
    }

    /// Returns when a silent client must be looked at again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.next_check
    }

    /// Takes the slot before the next read, and checks that its holder keeps nobody waiting.
    pub(super) fn reserve(
        &mut self,
        slots: &MemoryBudget,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        if !reader.wants_read && self.is_waiting() {
            self.reservation.shrink_to(self.reservation.bytes());
        }
        let may_read = reader.wants_read
            && self.reservation.grow_to(UNCOUNTED_BYTES_MAX, reader.waker) == Admission::Granted;
        if !may_read {
            self.awaits_since = None;
            self.next_check = None;
            return Ok(());
        }
        let now = reader.now;
        let awaits_since = *self.awaits_since.get_or_insert(now);
        let silent_from = awaits_since.max(self.last_input_at).plus(SILENT_MS_MAX);
        let stalled_from =
            silent_from.max(self.began_at.plus(PROMPT_MS)).min(awaits_since.plus(HELD_MS_MAX));
        if now < stalled_from {
            self.next_check = Some(stalled_from);
        } else if slots.has_waiters() {
            return Err(MemoryError::UploadStalled);
        } else {
            self.next_check = Some(now.plus(CHECK_MS));
        }
        Ok(())
    }
}
