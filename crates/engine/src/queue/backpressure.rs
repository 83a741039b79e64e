//! Detects when publishers should slow down so that consumers can catch up. This is only a hint;
//! the queue never blocks.

use super::Queue;
use crate::time::Timestamp;

/// The number of ready messages above which a queue with busy consumers asks for backpressure. It
/// is a few milliseconds of consumer work, and fits in the CPU cache if messages are small.
const BACKLOG_RECORDS: u64 = 64 * 1024;

/// The same threshold in body bytes. A socket read holds few large messages, so throttling earlier
/// would leave consumers idle.
const BACKLOG_BYTES: u64 = 64 * 1024 * 1024;

/// Consumers count as busy for this many milliseconds after they last finished a message.
const PROGRESS_MS: u64 = 20;

impl Queue {
    /// Whether the backlog is long although consumers are making progress. A queue without active
    /// consumption never asks for backpressure, because its job is to buffer.
    #[must_use]
    pub fn needs_backpressure(&mut self, now: Timestamp) -> bool {
        let (is_long, finished) = if self.is_stream() {
            (self.readers_lag(BACKLOG_RECORDS, BACKLOG_BYTES), self.stats.delivered)
        } else {
            // A slow message group must not slow the publishers of the others.
            let waiting = self.waiting_in_groups();
            let is_long = self.ready.n > BACKLOG_RECORDS + waiting.n
                || self.ready.bytes > BACKLOG_BYTES + waiting.bytes;
            (is_long, self.stats.finished)
        };
        if !is_long {
            return false;
        }
        if finished != self.progress.0 {
            self.progress = (finished, now);
        }
        now.since(self.progress.1) < PROGRESS_MS
    }
}
