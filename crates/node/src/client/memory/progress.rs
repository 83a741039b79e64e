//! Tells a slow upload from one that makes no progress. Only the time counts in which the broker
//! waits for the client.

use leveret_engine::Timestamp;

/// How long an upload may take before it is slow, in milliseconds.
pub(super) const SLOW_MS: u64 = 1000;

/// How long an upload may be silent while it keeps others waiting, in milliseconds.
const SILENT_MS_MAX: u64 = 2000;

/// How long it may go without progress, in milliseconds.
const STALLED_MS: u64 = 5000;

/// The input that counts as progress, in bytes. At a lower rate a megabyte takes over five hours.
const PROGRESS_BYTES_MIN: usize = 256;

/// How often an upload without input is looked at, in milliseconds.
const CHECK_MS: u64 = 1000;

/// The progress of a connection's incomplete messages.
#[derive(Default)]
pub(super) struct Progress {
    /// The bytes that have arrived.
    received: usize,
    /// The same at the last progress.
    received_before: usize,
    /// The time for which the broker has waited for the client, in milliseconds.
    awaited_ms: u64,
    /// The part of that time since the last input.
    silent_ms: u64,
    /// The part of that time since the last progress.
    stalled_ms: u64,
    /// When those times were last updated.
    checked_at: Timestamp,
    /// Whether the broker has waited for the client since.
    is_awaited: bool,
}

impl Progress {
    pub(super) fn received(&self) -> usize {
        self.received
    }

    pub(super) fn awaited_ms(&self) -> u64 {
        self.awaited_ms
    }

    pub(super) fn silent_ms(&self) -> u64 {
        self.silent_ms
    }

    pub(super) fn is_slow(&self) -> bool {
        self.awaited_ms >= SLOW_MS
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.silent_ms >= SILENT_MS_MAX || self.stalled_ms >= STALLED_MS
    }

    /// Returns when the client must be looked at again, although it sends nothing.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.is_awaited.then(|| self.next_check())
    }

    pub(super) fn next_check(&self) -> Timestamp {
        self.checked_at.plus(CHECK_MS)
    }

    /// Records the size after input.
    pub(super) fn note_size(&mut self, received: usize, now: Timestamp) {
        if received != self.received {
            self.end_wait(now);
            self.silent_ms = 0;
        }
        if received.abs_diff(self.received_before) >= PROGRESS_BYTES_MIN {
            self.received_before = received;
            self.stalled_ms = 0;
        }
        self.received = received;
    }

    /// Begins to wait for the client, at the time of the last [`Self::end_wait`].
    pub(super) fn begin_wait(&mut self) {
        self.is_awaited = true;
    }

    pub(super) fn end_wait(&mut self, now: Timestamp) {
        let waited_ms = if self.is_awaited { now.since(self.checked_at) } else { 0 };
        self.checked_at = now;
        self.is_awaited = false;
        self.awaited_ms += waited_ms;
        self.silent_ms += waited_ms;
        self.stalled_ms += waited_ms;
    }
}
