//! [`ReplicaCell`]: the lock around a queue's replica.

use std::sync::atomic::{AtomicBool, Ordering};

use leveret_engine::Timestamp;
use parking_lot::{Mutex, MutexGuard};

use super::ReplicaDriver;

/// The place in a queue's cell for its replica. Once a queue has a replica, it keeps it until the
/// local data is discarded.
#[derive(Default)]
pub(crate) struct ReplicaCell {
    present: AtomicBool,
    driver: Mutex<Option<Box<ReplicaDriver>>>,
}

impl ReplicaCell {
    /// Returns whether the queue has a local replica, without locking.
    #[inline]
    pub(crate) fn is_present(&self) -> bool {
        self.present.load(Ordering::Relaxed)
    }

    /// Locks the driver. The caller holds the queue's lock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Box<ReplicaDriver>>> {
        self.driver.lock()
    }

    pub(crate) fn set_present(&self, is_present: bool) {
        self.present.store(is_present, Ordering::Relaxed);
    }

    /// Returns false while the replica waits for its assignment or for a rebuild.
    pub(crate) fn may_checkpoint(&self) -> bool {
        !self.is_present() || self.lock().as_ref().is_none_or(|driver| driver.may_checkpoint())
    }

    /// Returns whether chunks may be rewritten. A snapshot in transfer relies on the stored ones.
    pub(crate) fn may_rewrite(&self) -> bool {
        self.lock().as_ref().is_none_or(|it| it.may_checkpoint() && !it.transfers_snapshot())
    }

    /// Returns the earlier of `deadline` and the replica's own deadline.
    pub(crate) fn deadline(&self, deadline: Option<Timestamp>) -> Option<Timestamp> {
        let guard = self.lock();
        let own = guard.as_ref().and_then(|driver| driver.next_deadline());
        deadline.into_iter().chain(own).min()
    }
}
