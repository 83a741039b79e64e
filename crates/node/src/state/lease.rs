//! The node's lease, as Raft has last renewed it. Hot path.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_cluster::liveness::delivery_end;
use leveret_engine::Timestamp;

/// The permission to serve clients and, for the first part of it, to deliver (R14).
#[derive(Debug, Default)]
pub(crate) struct NodeLease {
    /// The end of the lease, in milliseconds.
    until: AtomicU64,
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
        delivery_end(self.until())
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

    /// Sets the end of the lease and returns the previous one.
    pub(super) fn renew(&self, until: Timestamp) -> Timestamp {
        Timestamp(self.until.swap(until.0, Ordering::AcqRel))
    }
}
