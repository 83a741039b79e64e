//! Makes a publisher within the process wait while the node's memory budget is exhausted.
//!
//! The wait is bounded and takes no place in the budget's line. Such a publisher already holds its
//! messages, which may be what exhausts the budget.

use leveret_engine::Timestamp;
use leveret_frontend::memory::{MemoryBudget, UNCOUNTED_BYTES_MAX};

/// The longest wait before one step of publishing, in milliseconds.
const WAIT_MS_MAX: u64 = 500;

/// How often a waiting publisher checks the budget, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 5;

/// The wait of one publisher.
#[derive(Default)]
pub(super) struct MemoryWait {
    /// The end of the current wait.
    until: Option<Timestamp>,
}

impl MemoryWait {
    /// Returns when to ask again, or `None` if `bytes` may be published now.
    pub(super) fn retry_at(
        &mut self,
        memory: &MemoryBudget,
        bytes: usize,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let is_short = bytes > UNCOUNTED_BYTES_MAX && memory.is_exhausted();
        let until = self.until.unwrap_or_else(|| now.plus(WAIT_MS_MAX));
        self.until = (is_short && now < until).then_some(until);
        self.until.map(|_| now.plus(CHECK_INTERVAL_MS))
    }
}

#[cfg(test)]
mod tests {
    use leveret_frontend::memory::{MemoryLimits, MemoryUse};
    use std::sync::Arc;

    use super::*;

    #[test]
    fn large_publish_waits_for_room_or_for_the_longest_wait() {
        let (memory, mut wait) = (Arc::<MemoryBudget>::default(), MemoryWait::default());
        memory.set_limits(MemoryLimits::new(1, 0));
        let charge = memory.charge(MemoryUse::Messages, 2);
        let mut waits = |bytes, ms| wait.retry_at(&memory, bytes, Timestamp(ms)).is_some();
        assert!(!waits(UNCOUNTED_BYTES_MAX, 0));
        assert!(waits(1 << 20, 0) && waits(1 << 20, WAIT_MS_MAX - 1));
        assert!(!waits(1 << 20, WAIT_MS_MAX));
        assert!(waits(1 << 20, WAIT_MS_MAX), "the next step waits again");
        drop(charge);
        assert!(!waits(1 << 20, WAIT_MS_MAX + 1));
    }
}
