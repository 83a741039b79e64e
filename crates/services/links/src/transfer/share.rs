//! Shrinks the windows of a node's links as their total grows.
//!
//! They are counted apart from the node's memory budget, where a stalled destination would keep
//! publishers waiting for good. A link with an empty window never waits for another link, which
//! may be stalled by the very queue that this one drains. A large body that does not fit goes to a
//! temporary file instead. Only while there is no disk space for those is the total a hard limit.

use std::sync::Arc;

use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse, UNCOUNTED_BYTES_MAX};

/// The total for all links, in full windows.
const TOTAL_WINDOWS: usize = 8;

/// The divisor of the total's unused part that gives the size of a window.
const UNUSED_SHARE: usize = 4;

/// The total while no file can be written, in full windows.
const OVERFLOW_WINDOWS: usize = 16;

/// One link's part of the total.
pub(super) struct Share {
    total: Arc<MemoryBudget>,
    charge: Charge,
    window_bytes: usize,
    /// The memory of the other links above which this one reads only if it can write files.
    overflow_bytes: usize,
}

impl Share {
    pub(super) fn new(total: Arc<MemoryBudget>, window_bytes: usize) -> Self {
        let charge = total.charge(MemoryUse::Messages, 0);
        let overflow_bytes = window_bytes.saturating_mul(OVERFLOW_WINDOWS);
        Self { total, charge, window_bytes, overflow_bytes }
    }

    /// Lets a link that drains this node's disk pass those that fill it, which have stopped within
    /// one message of the total.
    pub(super) fn allow_draining(&mut self, message_bytes_max: usize) {
        self.overflow_bytes = self.overflow_bytes.saturating_add(message_bytes_max);
    }

    /// Returns whether a link with unconfirmed messages of this size may read its source.
    pub(super) fn allows(&self, pending_bytes: usize) -> bool {
        let total_max = self.window_bytes.saturating_mul(TOTAL_WINDOWS);
        pending_bytes <= total_max.saturating_sub(self.total.used()) / UNUSED_SHARE
    }

    /// Returns whether a body that arrives after those messages belongs in a file.
    #[inline]
    pub(super) fn needs_file(&self, pending_bytes: usize, body_bytes: usize) -> bool {
        body_bytes > UNCOUNTED_BYTES_MAX && !self.allows(pending_bytes + body_bytes)
    }

    /// Returns whether the other links hold so much that this one must not read without a file.
    /// Its own bytes are left out, so that the link with the most can complete its message.
    pub(super) fn is_overflowing(&self) -> bool {
        self.total.used() - self.charge.bytes() > self.overflow_bytes
    }

    /// Records the size of all that the link holds in memory.
    pub(super) fn count(&mut self, bytes: usize) {
        self.charge.resize(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflow_stops_neither_the_largest_holder_nor_a_draining_link() {
        let total = Arc::<MemoryBudget>::default();
        let [mut first, mut second] = [(); 2].map(|()| Share::new(Arc::clone(&total), 100));
        first.count(100 * OVERFLOW_WINDOWS);
        assert!(!second.is_overflowing());
        first.count(100 * OVERFLOW_WINDOWS + 50);
        assert!(second.is_overflowing() && !first.is_overflowing());
        second.allow_draining(50);
        assert!(!second.is_overflowing());
    }

    #[test]
    fn stalled_links_shrink_the_window_of_another_but_never_stop_it() {
        let total = Arc::<MemoryBudget>::default();
        let [mut stalled, healthy] = [(); 2].map(|()| Share::new(Arc::clone(&total), 100));
        for (stalled_bytes, window_bytes) in [(400, 100), (600, 50), (100_000, 0)] {
            stalled.count(stalled_bytes);
            assert!(healthy.allows(window_bytes) && !healthy.allows(window_bytes + 1));
        }
        drop(stalled);
        assert!(healthy.allows(100));
    }
}
