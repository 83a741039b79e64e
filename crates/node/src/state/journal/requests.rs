//! Requests for a group commit although no queue has ops: paging and garbage collection.

use std::sync::atomic::Ordering;

use super::{Journal, wake};

/// Bytes that one group frees at most: it is written as a whole, and publishers wait for it.
const PAGED_MAX: usize = 16 * 1024 * 1024;

impl Journal {
    /// Asks for so many bytes of memory to be freed with the next group.
    pub(crate) fn request_paging(&self, bytes: usize) {
        self.paging.store(bytes, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Asks for what nothing needs to be removed with the next group.
    pub(crate) fn request_sweep(&self) {
        self.sweep.store(true, Ordering::Relaxed);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Whether a group is wanted although no queue has anything to write.
    pub(super) fn wants_group(&self) -> bool {
        self.paging.load(Ordering::Relaxed) > 0
            || self.sweep.load(Ordering::Relaxed)
            || self.checkpoints_wanted.load(Ordering::Acquire)
    }

    /// What this group is to free; the groups behind it free the rest.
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
