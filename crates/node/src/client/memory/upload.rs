//! Reserves memory for a connection's incomplete messages before more of them is read.

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::memory::{
    Admission, Holder, IncompleteInput, MemoryBudget, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX,
};

use super::MemoryError;
use super::progress::{Progress, SLOW_MS};
use super::slot::FREE_BYTES;

/// The bytes by which a reservation grows if the size of a message is unknown, or its client slow.
const STEP_BYTES: usize = 128 * 1024;

/// The most bytes that a message of unknown size reserves at once, after two steps and the share of
/// its vhost. With small steps, many such messages would advance together until none could finish.
const LARGE_STEP_BYTES: usize = 16 << 20;

/// The bytes around the last frame of a body, which its announced size leaves out.
const FRAMING_BYTES: usize = 8;

/// The divisor of the memory budget that gives the slow uploads beyond which one that stalls early
/// is closed. That frees little, and helps only if many are slow.
const EARLY_STALL_SHARE: usize = 4;

/// The time after which the rate of an upload tells whether it will be slow, in milliseconds.
const RATE_KNOWN_MS: u64 = 200;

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

/// A connection's incomplete messages, while they are large enough to need a reservation.
pub(super) struct Upload {
    reservation: Reservation,
    /// Since it took its place in line.
    progress: Progress,
    /// The size of the messages, as far as it is announced.
    announced: usize,
    /// Their size, if all that has arrived belongs to messages of known size.
    known_size: Option<usize>,
    /// The size of the largest of them.
    largest: usize,
    /// The bytes of the messages that were completed since this took its place in line.
    completed: usize,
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
            progress: Progress::default(),
            announced: 0,
            known_size: None,
            largest: 0,
            completed: 0,
            counts_as_slow: None,
        }
    }

    /// Records the sizes after input.
    pub(super) fn note_sizes(
        &mut self,
        budget: &MemoryBudget,
        input: IncompleteInput,
        unparsed: usize,
        now: Timestamp,
    ) {
        let received = input.buffered + unparsed;
        // With interleaved messages something may always be incomplete.
        self.completed += self.received().saturating_sub(received);
        if self.completed > received {
            self.reservation.restart(received.min(self.reserved()));
            self.completed = 0;
            self.progress = Progress::default();
        }
        self.progress.note_size(received, now);
        // Input without room counts as unreserved, which shortens the reads of all connections.
        if !budget.is_exhausted() {
            self.reservation.cover(received);
        }
        self.announced = announced_size(input, unparsed);
        let is_known = input.missing > 0 && unparsed < input.missing + FRAMING_BYTES;
        self.known_size = is_known.then_some(input.buffered + input.missing);
        self.largest = input.largest;
    }

    /// Returns when a slow client must be looked at again, although it sends nothing.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.progress.deadline()
    }

    /// Returns whether the socket must not be read for lack of memory.
    pub(super) fn is_waiting(&self) -> bool {
        self.reservation.is_waiting()
    }

    /// Returns whether other huge messages wait for this upload to finish.
    pub(super) fn has_precedence(&self) -> bool {
        self.reservation.has_precedence()
    }

    pub(super) fn reserved(&self) -> usize {
        self.reservation.bytes()
    }

    /// Returns the reserved bytes that have not arrived.
    pub(super) fn room(&self) -> usize {
        self.reserved().saturating_sub(self.received())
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
        self.progress.end_wait(now);
        if !reader.wants_read {
            self.limit_room(0);
            return Ok(());
        }
        let is_slow = self.is_slow();
        if self.counts_as_slow.replace(is_slow) != Some(is_slow) {
            let holder = if is_slow { Holder::SlowUploads } else { Holder::Vhost(reader.vhost) };
            self.reservation.assign(holder);
        }
        if self.is_stalled(budget, reader) {
            return Err(MemoryError::UploadStalled);
        }
        if self.progress.silent_ms() >= SLOW_MS {
            // One short read needs no reservation, and shows that the client is back.
            self.limit_room(0);
            self.progress.begin_wait();
            return Ok(());
        }
        if is_slow && self.room() > 0 {
            self.limit_room(STEP_BYTES);
        }
        let step = if self.room() == 0 { self.received() + STEP_BYTES } else { 0 };
        let whole = if is_slow { step } else { self.expected_size(budget).unwrap_or(step) };
        // A message that lacks only the end of its last frame must not wait for another step.
        let size_max = self.known_size.unwrap_or(usize::MAX);
        let mut admission = self.reservation.grow_to(whole.min(size_max), reader.waker);
        if admission == Admission::TooLarge {
            // Some of the announced messages may complete before the others have arrived.
            admission = self.reservation.grow_to(step.min(size_max), reader.waker);
        }
        match admission {
            Admission::Granted => self.progress.begin_wait(),
            Admission::Waiting => {}
            Admission::TooLarge => return Err(MemoryError::UploadsTooLarge(self.received())),
        }
        Ok(())
    }

    /// Gives back the room beyond `bytes`, and stops waiting.
    fn limit_room(&mut self, bytes: usize) {
        self.reservation.shrink_to(self.reserved().min(self.received() + bytes));
    }

    /// Returns the bytes to reserve for a client that sends promptly, if that is more than a step.
    fn expected_size(&self, budget: &MemoryBudget) -> Option<usize> {
        if self.announced > self.received() {
            return Some(self.announced);
        }
        let limits = budget.limits();
        let mut large_step = LARGE_STEP_BYTES.min(limits.total / 4);
        if self.received() < limits.huge {
            // A guess must not make it wait for a turn.
            large_step = large_step.min(limits.huge - self.received());
        }
        // Small steps can pass others, within the share of the vhost or beside a budget full of
        // uploads. A large one cannot.
        let is_full = budget.exceeds_share(MemoryUse::Uploads, 1);
        let counted = if is_full { self.received() } else { self.reservation.holder_bytes() };
        let may_pass = counted + STEP_BYTES <= limits.vhost_share();
        let is_large = self.room() == 0 && self.received() > 2 * STEP_BYTES && !may_pass;
        is_large.then_some(self.received() + large_step)
    }

    /// Returns whether it has taken [`SLOW_MS`], or will at its rate so far. A slow upload reserves
    /// one step at a time, and nothing while it has been silent for as long.
    fn is_slow(&self) -> bool {
        let awaited_ms = self.progress.awaited_ms();
        let due = self.announced as u64 / SLOW_MS * awaited_ms.min(SLOW_MS);
        self.progress.is_slow() || awaited_ms >= RATE_KNOWN_MS && (self.received() as u64) < due
    }

    fn received(&self) -> usize {
        self.progress.received()
    }

    /// Returns whether this upload makes no progress, and keeps others waiting.
    fn is_stalled(&self, budget: &MemoryBudget, reader: Reader<'_>) -> bool {
        if !self.progress.is_stalled() || !(reader.has_alarm || budget.has_waiters()) {
            return false;
        }
        let limit = budget.limits().total;
        let input = budget.used_for(MemoryUse::Uploads) + budget.used_for(MemoryUse::Unreserved);
        let are_many_slow = self.reservation.holder_bytes() > limit / EARLY_STALL_SHARE;
        let is_worth_closing = self.received() > UNCOUNTED_BYTES_MAX
            || self.has_precedence()
            || self.received() >= FREE_BYTES && are_many_slow;
        is_worth_closing && input > limit / 2
    }
}

/// Returns the size of the incomplete messages, as far as it is known.
#[inline]
fn announced_size(input: IncompleteInput, unparsed: usize) -> usize {
    input.buffered + input.missing.max(unparsed)
}
