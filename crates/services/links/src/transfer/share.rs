//! Shrinks the windows of a node's links as their total grows.
//!
//! They are counted apart from the node's memory budget, where a stalled destination would keep
//! publishers waiting for good. A link with an empty window never waits for another link, which
//! may be stalled by the very queue that this one drains.

use std::sync::Arc;

use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};

/// The total for all links, in full windows.
const TOTAL_WINDOWS: usize = 8;

/// The divisor of the total's unused part that gives the size of a window.
const UNUSED_SHARE: usize = 4;

/// One link's part of the total.
pub(super) struct Share {
    total: Arc<MemoryBudget>,
    charge: Charge,
    window_bytes: usize,
}

impl Share {
    pub(super) fn new(total: Arc<MemoryBudget>, window_bytes: usize) -> Self {
        let charge = total.charge(MemoryUse::Messages, 0);
        Self { total, charge, window_bytes }
    }

    /// Returns whether a link with unconfirmed messages of this size may read its source.
    pub(super) fn allows(&self, pending_bytes: usize) -> bool {
        let total_max = self.window_bytes.saturating_mul(TOTAL_WINDOWS);
        pending_bytes <= total_max.saturating_sub(self.total.used()) / UNUSED_SHARE
    }

    /// Records the size of all that the link holds.
    pub(super) fn count(&mut self, bytes: usize) {
        self.charge.resize(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
