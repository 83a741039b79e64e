//! Requests for a group commit although no queue has ops: paging and garbage collection.

use std::sync::atomic::Ordering;

use super::{Journal, Pressure, PressureReading, wake};

/// The most that one group pages out, as a multiple of the largest write backlog. Publishers wait
/// until the whole group is written.
const PAGED_MAX_BACKLOGS: usize = 2;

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
        self.has_paging_request()
            || self.sweep.load(Ordering::Relaxed)
            || self.checkpoints_wanted.load(Ordering::Acquire)
    }

    /// Returns the most bytes that one group pages out, or replaces by rewriting chunks.
    pub(crate) fn step_bytes(&self) -> usize {
        self.backlog_max.0.load(Ordering::Relaxed).saturating_mul(PAGED_MAX_BACKLOGS)
    }

    /// Takes this group's share of the paging request, in bytes. Later groups free the rest.
    pub(crate) fn take_paging(&self) -> usize {
        let max = self.step_bytes();
        let less = |wanted: usize| Some(wanted.saturating_sub(max));
        let wanted = self.paging.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        wanted.unwrap_or_default().min(max)
    }

    /// Returns whether a paging request still waits for the store's writer.
    pub(crate) fn has_paging_request(&self) -> bool {
        self.paging.load(Ordering::Relaxed) > 0
    }

    /// Withdraws the rest of the paging request, because nothing more can be paged out.
    pub(crate) fn cancel_paging(&self) {
        self.paging.store(0, Ordering::Relaxed);
    }

    /// Returns and clears the request for a sweep.
    pub(crate) fn take_sweep(&self) -> bool {
        self.sweep.swap(false, Ordering::Relaxed)
    }

    /// Clears the request for checkpoints, before they are made.
    pub(crate) fn clear_checkpoint_request(&self) {
        self.checkpoints_wanted.store(false, Ordering::Release);
    }

    /// Records the result of a memory check.
    pub(crate) fn set_pressure(&self, reading: PressureReading) {
        if self.pressure.update(reading) {
            // Transient messages cause no group commit that would resume their publishers.
            self.resume_throttled(&mut self.open.lock());
        }
    }

    #[inline]
    pub(crate) fn pressure(&self) -> &Pressure {
        &self.pressure
    }
}
