//! The node's lease, as Raft has last renewed it. Hot path.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_engine::Timestamp;

/// The permission to serve clients and to deliver, which usually ends earlier (R14).
#[derive(Debug, Default)]
pub(crate) struct NodeLease {
    /// The end of the lease, in milliseconds.
    until: AtomicU64,
    /// The end of deliveries, in milliseconds.
    delivers_until: AtomicU64,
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

    /// Returns whether a delivery has been refused since the last call.
    pub(crate) fn take_paused(&self) -> bool {
        self.has_paused.swap(false, Ordering::AcqRel)
    }

    /// Sets both ends, and returns the previous end of the lease.
    pub(super) fn renew(&self, until: Timestamp, delivers_until: Timestamp) -> Timestamp {
        debug_assert!(delivers_until <= until, "deliveries need a lease");
        self.delivers_until.store(delivers_until.0, Ordering::Release);
        Timestamp(self.until.swap(until.0, Ordering::AcqRel))
    }
}
