//! Requests for a group commit although no queue has ops: paging and garbage collection.

use std::sync::atomic::Ordering;

use super::{Journal, wake};

/// The most bytes that one group pages out. Publishers wait until the whole group is written.
const PAGED_MAX: usize = 16 * 1024 * 1024;

impl Journal {
    /// Requests that the next groups free `bytes` of memory.
    pub(crate) fn request_paging(&self, bytes: usize) {
        self.paging.store(bytes, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Requests that the next group removes obsolete chunks.
    pub(crate) fn request_sweep(&self) {
        self.sweep.store(true, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Returns whether a group commit is requested even without ops.
    pub(super) fn wants_group(&self) -> bool {
        self.paging.load(Ordering::Relaxed) > 0
            || self.sweep.load(Ordering::Relaxed)
            || self.checkpoints_wanted.load(Ordering::Acquire)
    }

    /// Takes this group's share of the paging request, in bytes. Later groups free the rest.
    pub(crate) fn take_paging(&self) -> usize {
        let less = |wanted: usize| Some(wanted.saturating_sub(PAGED_MAX));
        let wanted = self.paging.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        wanted.unwrap_or_default().min(PAGED_MAX)
    }

    /// Returns and clears the request for a sweep.
    pub(crate) fn take_sweep(&self) -> bool {
        self.sweep.swap(false, Ordering::Relaxed)
    }

    /// Clears the request for checkpoints, before they are made.
    pub(crate) fn clear_checkpoint_request(&self) {
        self.checkpoints_wanted.store(false, Ordering::Release);
    }

    /// Records whether paging falls behind the publishers, which are then throttled.
    pub(crate) fn set_memory_pressure(&self, has_pressure: bool) {
        self.memory_pressure.store(has_pressure, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(crate) fn has_memory_pressure(&self) -> bool {
        self.memory_pressure.load(Ordering::Relaxed)
    }
}
