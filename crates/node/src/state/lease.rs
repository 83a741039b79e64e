//! The node's lease, as Raft has last renewed it. Hot path.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_engine::Timestamp;

/// How long a node may take to read the input that it has left waiting, in milliseconds.
pub(super) const CATCH_UP_MS: u64 = 1_000;

/// The permission to serve clients and to deliver, which usually ends earlier (R14).
#[derive(Debug, Default)]
pub(crate) struct NodeLease {
    /// The end of the lease, in milliseconds.
    until: AtomicU64,
    /// The end of deliveries, in milliseconds.
    delivers_until: AtomicU64,
    /// The time until which input may date from the last lapse of deliveries, in milliseconds.
    catches_up_until: AtomicU64,
    /// Whether a queue or connection has stopped delivering, and waits for a renewal.
    has_paused: AtomicBool,
}

impl NodeLease {
    #[inline]
    pub(crate) fn until(&self) -> Timestamp {
        Timestamp(self.until.load(Ordering::Acquire))
    }

    /// Returns when deliveries must stop.
    #[inline]
    pub(crate) fn delivers_until(&self) -> Timestamp {
        Timestamp(self.delivers_until.load(Ordering::Acquire))
    }

    /// Returns whether the caller may deliver. If not, a later renewal resumes it.
    #[inline]
    pub(crate) fn allows_delivery(&self, now: Timestamp) -> bool {
        let is_allowed = now < self.delivers_until();
        if !is_allowed {
            self.has_paused.store(true, Ordering::Release);
        }
        is_allowed
    }

    /// Returns whether a renewal is overdue, or was a moment ago. A node that wakes from a pause
    /// can have its next lease before it has read what waited meanwhile.
    pub(super) fn is_late(&self, now: Timestamp) -> bool {
        now >= self.delivers_until() || now.0 < self.catches_up_until.load(Ordering::Acquire)
    }

    /// Returns whether a delivery has been refused since the last call.
    pub(crate) fn take_paused(&self) -> bool {
        self.has_paused.swap(false, Ordering::AcqRel)
    }

    /// Sets both ends, and returns the previous end of the lease.
    pub(super) fn renew(
        &self,
        until: Timestamp,
        delivers_until: Timestamp,
        now: Timestamp,
    ) -> Timestamp {
        debug_assert!(delivers_until <= until, "deliveries need a lease");
        if self.delivers_until() <= now {
            self.catches_up_until.store(now.plus(CATCH_UP_MS).0, Ordering::Release);
        }
        self.delivers_until.store(delivers_until.0, Ordering::Release);
        Timestamp(self.until.swap(until.0, Ordering::AcqRel))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_late_until_shortly_after_the_renewal_that_ends_a_lapse() {
        let lease = NodeLease::default();
        let renew =
            |at: u64| lease.renew(Timestamp(at + 2_500), Timestamp(at + 900), Timestamp(at));
        for at in [10_000, 10_500] {
            renew(at);
            assert!(lease.is_late(Timestamp(at + 1)));
        }
        renew(11_000);
        assert!(!lease.is_late(Timestamp(11_001)) && lease.is_late(Timestamp(11_900)));
    }
}
