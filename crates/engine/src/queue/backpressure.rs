//! When publishers should let consumers catch up. Only a hint: nothing waits for it here.

use super::Queue;
use crate::time::Timestamp;

/// Ready messages beyond which a queue whose consumers are busy is pressed: some milliseconds of work for them, and
/// still in the processor's cache when they are small.
const BACKLOG_RECORDS: u64 = 64 * 1024;

/// The same in bytes of bodies: large ones are few in a read, so resting earlier would leave consumers without work.
const BACKLOG_BYTES: u64 = 64 * 1024 * 1024;

/// How long ago consumers may have finished something and still be taken to be at it, in milliseconds.
const PROGRESS_MS: u64 = 20;

impl Queue {
    /// Whether messages come faster than consumers finish them, while they do finish some. A queue that nobody takes
    /// from is not pressed: it is there to hold messages.
    #[must_use]
    pub fn needs_backpressure(&mut self, now: Timestamp) -> bool {
        let (is_long, finished) = if self.is_stream() {
            (self.readers_lag(BACKLOG_RECORDS, BACKLOG_BYTES), self.stats.delivered)
        } else {
            let is_long = self.ready.n > BACKLOG_RECORDS || self.ready.bytes > BACKLOG_BYTES;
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
