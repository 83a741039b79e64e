//! Detects when publishers should slow down so that consumers can catch up. This is only a hint;
//! the queue never blocks.

use crate::queue::stats::Amount;
use crate::time::Timestamp;

/// The number of ready messages above which a queue with busy consumers asks for backpressure. It
/// is a few milliseconds of consumer work, and fits in the CPU cache if messages are small.
const BACKLOG_RECORDS: u64 = 64 * 1024;

/// The same threshold in body bytes. A socket read holds few large messages, so throttling earlier
/// would leave consumers idle.
const BACKLOG_BYTES: u64 = 64 * 1024 * 1024;

/// Consumers count as busy for this many milliseconds after they last finished a message.
const PROGRESS_MS: u64 = 20;

/// Whether the backlog of ready messages is long. Those that are `waiting` behind their groups do
/// not count: a slow message group must not slow the publishers of the others.
pub(super) fn is_long(ready: Amount, waiting: Amount) -> bool {
    ready.n > BACKLOG_RECORDS + waiting.n || ready.bytes > BACKLOG_BYTES + waiting.bytes
}

/// The count of finished messages when it was last seen to change, and the time of that change.
#[derive(Debug)]
pub(super) struct Progress {
    n_finished: u64,
    at: Timestamp,
}

impl Progress {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { n_finished: 0, at: now }
    }

    /// Records the current count, and returns whether consumers are busy.
    pub(super) fn observe(&mut self, n_finished: u64, now: Timestamp) -> bool {
        if n_finished != self.n_finished {
            *self = Self { n_finished, at: now };
        }
        now.since(self.at) < PROGRESS_MS
    }
}
