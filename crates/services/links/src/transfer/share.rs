//! Bounds the windows of all links of a node together.
//!
//! They are counted apart from the node's memory budget, where a stalled destination would keep
//! publishers waiting for good.

use std::sync::Arc;

use leveret_frontend::memory::{Charge, MemoryBudget, MemoryUse};

use super::room::Announced;

/// The total, in full windows, from which a link reads only while its own window is empty. That
/// leaves the rest to the links whose destinations confirm.
const CROWDED_WINDOWS: usize = 4;

/// The total, in full windows, from which only vhosts with less than one window begin a message.
const WINDOWS_MAX: usize = 32;

/// One link's part of the total.
pub(super) struct Share {
    total: Arc<MemoryBudget>,
    charge: Charge,
    window_bytes: usize,
    /// The tag of the last message that was counted while incomplete. It may always finish, or
    /// half-received messages could wait for each other.
    begun: Option<u64>,
}

impl Share {
    pub(super) fn new(total: Arc<MemoryBudget>, vhost: &str, window_bytes: usize) -> Self {
        let charge = total.charge_in(vhost, MemoryUse::Messages, 0);
        Self { total, charge, window_bytes, begun: None }
    }

    /// Returns whether a link with this many unconfirmed messages may read its source.
    pub(super) fn allows(&self, n_pending: u64, arriving: Option<Announced>) -> bool {
        if arriving.is_some_and(|it| self.begun == Some(it.tag)) {
            return true;
        }
        if n_pending > 0 { !self.is_crowded() } else { !self.is_full() }
    }

    /// Records that the link reads on, so that the arriving message counts in full.
    pub(super) fn begin(&mut self, arriving: Option<Announced>) {
        self.begun = arriving.map(|it| it.tag);
    }

    /// Counts the link's complete messages, and the arriving one if that has begun.
    pub(super) fn count(&mut self, held_bytes: usize, arriving: Option<Announced>) {
        let begun = arriving.filter(|it| self.begun == Some(it.tag));
        self.charge.resize(held_bytes + begun.map_or(0, |it| it.body_bytes));
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.total.used() / CROWDED_WINDOWS > self.window_bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.total.used() / WINDOWS_MAX > self.window_bytes
            && self.charge.holder_bytes() > self.window_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_links_stop_before_healthy_ones_and_other_vhosts() {
        let total = Arc::<MemoryBudget>::default();
        let [mut stalled, healthy, foreign] =
            ["a", "a", "b"].map(|vhost| Share::new(Arc::clone(&total), vhost, 100));
        assert!(stalled.allows(1, None));
        stalled.count(101 * CROWDED_WINDOWS, None);
        assert!(!stalled.allows(1, None) && healthy.allows(0, None));
        stalled.count(101 * WINDOWS_MAX, None);
        assert!(!healthy.allows(0, None) && foreign.allows(0, None));
        drop(stalled);
        assert!(healthy.allows(1, None));
    }

    #[test]
    fn begun_message_counts_in_full_and_may_finish() {
        let mut share = Share::new(Arc::default(), "a", 100);
        let [first, second] =
            [1, 2].map(|tag| Some(Announced { tag, body_bytes: 101 * WINDOWS_MAX }));
        share.count(0, first);
        assert!(!share.is_crowded());
        share.begin(first);
        share.count(0, first);
        assert!(share.allows(0, first) && !share.allows(0, second));
    }
}
