//! Reserves memory for a connection's incomplete messages before more of them is read.

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::memory::{
    Admission, Holder, IncompleteInput, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::MemoryError;

/// The bytes by which a reservation grows if the size of a message is unknown, or its client slow.
const STEP_BYTES: usize = 128 * 1024;

/// The most bytes that a message of unknown size reserves at once, from its third step on. With
/// small steps, many such messages would advance together until none could finish.
const LARGE_STEP_BYTES: usize = 16 << 20;

/// How long an upload may be silent while uploads keep others waiting, in milliseconds. Its
/// connection is then closed.
const SILENT_MS_MAX: u64 = 2000;

/// How long an upload may take before it is slow, in milliseconds. A slow one reserves one step at
/// a time, and nothing while it has been silent for as long.
const SLOW_MS: u64 = 1000;

/// The time after which the rate of an upload tells whether it will be slow, in milliseconds.
const RATE_KNOWN_MS: u64 = 200;

/// How long an upload may go without progress while uploads keep others waiting, in milliseconds.
/// Its connection is then closed.
const STALLED_MS: u64 = 5000;

/// The input that counts as progress, in bytes. At a lower rate a megabyte takes over five hours.
const PROGRESS_BYTES_MIN: usize = 256;

/// The state of a connection, as far as it concerns its upload.
#[derive(Clone, Copy)]
pub(in crate::client) struct Reader<'a> {
    /// Whether the socket would be read if there were memory.
    pub(in crate::client) wants_read: bool,
    /// Whether the node has an alarm.
    pub(in crate::client) has_alarm: bool,
    pub(in crate::client) vhost: &'a str,
    pub(in crate::client) waker: &'a Waker,
    pub(in crate::client) now: Timestamp,
}

/// A connection's incomplete messages, while they are too large to go uncounted.
pub(super) struct Upload {
    reservation: Reservation,
    /// The bytes that have arrived.
    received: usize,
    /// The size of the messages, as far as it is announced.
    announced: usize,
    /// The size of the largest of them.
    largest: usize,
    /// The bytes of the messages that were completed since this took its place in line.
    completed: usize,
    /// The time for which the broker has waited for the client since then, in milliseconds.
    awaited_ms: u64,
    /// The part of that time since the last input.
    silent_ms: u64,
    /// The part of that time since the last progress.
    stalled_ms: u64,
    /// The bytes that had arrived by then.
    progress: usize,
    /// Since when it waits for the client, if it does.
    awaits_since: Option<Timestamp>,
    /// Whether it counts as slow or for its vhost; `None` until it is first read.
    counts_as_slow: Option<bool>,
}

impl Upload {
    /// Returns whether incomplete messages need room in the budget. `unparsed` is the input that
    /// the protocol has left to its caller, in bytes.
    #[inline]
    pub(super) fn is_needed(input: IncompleteInput, unparsed: usize) -> bool {
        announced_size(input, unparsed) > UNCOUNTED_BYTES_MAX
    }

    pub(super) fn new(budget: &Arc<MemoryBudget>, connection: ConnectionId) -> Self {
        Self {
            reservation: budget.reservation(MemoryUse::Uploads, Some(connection)),
            received: 0,
            announced: 0,
            largest: 0,
            completed: 0,
            awaited_ms: 0,
            silent_ms: 0,
            awaits_since: None,
            stalled_ms: 0,
            progress: 0,
            counts_as_slow: None,
        }
    }

    /// Records the sizes after input.
    pub(super) fn note_sizes(&mut self, input: IncompleteInput, unparsed: usize, now: Timestamp) {
        let received = input.buffered + unparsed;
        // With interleaved messages something may always be incomplete.
        self.completed += self.received.saturating_sub(received);
        if self.completed > received {
            self.reservation.restart(received);
            self.completed = 0;
            self.awaited_ms = 0;
            self.awaits_since = None;
        }
        if received != self.received {
            self.count_wait(now);
            self.silent_ms = 0;
        }
        if received.abs_diff(self.progress) >= PROGRESS_BYTES_MIN {
            self.progress = received;
            self.stalled_ms = 0;
        }
        self.reservation.cover(received);
        self.received = received;
        self.announced = announced_size(input, unparsed);
        self.largest = input.largest;
    }

    /// Returns when a slow client must be looked at again, although it sends nothing.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.awaits_since.map(|since| since.plus(SLOW_MS))
    }

    /// Returns whether the socket must not be read for lack of memory.
    pub(super) fn is_waiting(&self) -> bool {
        self.reservation.is_waiting()
    }

    /// Returns the reserved bytes that have not arrived.
    pub(super) fn room(&self) -> usize {
        self.reservation.bytes() - self.received
    }

    /// Reserves the memory for the next read, or gives back what the upload cannot use now.
    pub(super) fn reserve(
        &mut self,
        budget: &MemoryBudget,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        let now = reader.now;
        let max = budget.limits().overdraft;
        if self.largest > max {
            return Err(MemoryError::MessageTooLarge { size: self.largest, max });
        }
        self.count_wait(now);
        if !reader.wants_read {
            self.reservation.shrink_to(self.received);
            return Ok(());
        }
        if self.is_stalled(budget, reader) {
            return Err(MemoryError::UploadStalled);
        }
        let is_slow = self.is_slow();
        if self.counts_as_slow.replace(is_slow) != Some(is_slow) {
            let holder = if is_slow { Holder::SlowUploads } else { Holder::Vhost(reader.vhost) };
            self.reservation.assign(holder);
        }
        if self.silent_ms >= SLOW_MS {
            // One short read needs no reservation, and shows that the client is back.
            self.reservation.shrink_to(self.received);
            self.awaits_since = Some(now);
            return Ok(());
        }
        if is_slow && self.room() > 0 {
            self.reservation.shrink_to(self.received + self.room().min(STEP_BYTES));
        }
        let step = if self.room() == 0 { self.received + STEP_BYTES } else { 0 };
        let whole = if is_slow { step } else { self.expected_size(budget).unwrap_or(step) };
        let mut admission = self.reservation.grow_to(whole, reader.waker);
        if admission == Admission::TooLarge {
            // Some of the announced messages may complete before the others have arrived.
            admission = self.reservation.grow_to(step, reader.waker);
        }
        match admission {
            Admission::Granted => self.awaits_since = Some(now),
            Admission::Waiting => {}
            Admission::TooLarge => return Err(MemoryError::UploadsTooLarge(self.received)),
        }
        Ok(())
    }

    /// Returns the bytes to reserve for a client that sends promptly, if that is more than a step.
    fn expected_size(&self, budget: &MemoryBudget) -> Option<usize> {
        if self.announced > self.received {
            return Some(self.announced);
        }
        let limits = budget.limits();
        let mut large_step = LARGE_STEP_BYTES.min(limits.total / 4);
        if self.received < limits.huge {
            // A guess must not make it wait for a turn.
            large_step = large_step.min(limits.huge - self.received);
        }
        let is_large = self.room() == 0 && self.received > 2 * STEP_BYTES;
        is_large.then_some(self.received + large_step)
    }

    /// Returns whether it has taken [`SLOW_MS`], or will at its rate so far.
    fn is_slow(&self) -> bool {
        let due = self.announced as u64 / SLOW_MS * self.awaited_ms.min(SLOW_MS);
        self.awaited_ms >= SLOW_MS
            || self.awaited_ms >= RATE_KNOWN_MS && (self.received as u64) < due
    }

    fn count_wait(&mut self, now: Timestamp) {
        let waited_ms = self.awaits_since.take().map_or(0, |since| now.since(since));
        self.awaited_ms += waited_ms;
        self.silent_ms += waited_ms;
        self.stalled_ms += waited_ms;
    }

    /// Returns whether this upload makes no progress, and keeps others waiting.
    fn is_stalled(&self, budget: &MemoryBudget, reader: Reader<'_>) -> bool {
        (self.silent_ms >= SILENT_MS_MAX || self.stalled_ms >= STALLED_MS)
            && self.received > UNCOUNTED_BYTES_MAX
            && budget.exceeds_share(MemoryUse::Uploads, 2)
            && (reader.has_alarm || budget.has_waiters())
    }
}

/// Returns the size of the incomplete messages, as far as it is known.
#[inline]
fn announced_size(input: IncompleteInput, unparsed: usize) -> usize {
    input.buffered + input.missing.max(unparsed)
}
