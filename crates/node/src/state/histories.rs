//! Bounds the memory of all recent-history exchanges together, which paging cannot free.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The total and the limit of a node's histories, in bytes.
pub(super) struct HistoryRoom {
    total: Arc<AtomicUsize>,
    limit: AtomicUsize,
}

/// The bytes of one history, which count in the total until this is dropped.
pub(super) struct HistoryShare {
    total: Arc<AtomicUsize>,
    bytes: AtomicUsize,
}

impl Default for HistoryRoom {
    fn default() -> Self {
        Self { total: Arc::default(), limit: AtomicUsize::new(usize::MAX) }
    }
}

impl HistoryRoom {
    pub(super) fn share(&self) -> HistoryShare {
        HistoryShare { total: Arc::clone(&self.total), bytes: AtomicUsize::new(0) }
    }

    pub(super) fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    pub(super) fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the histories and `further` bytes exceed the limit.
    pub(super) fn is_exceeded_with(&self, further: usize) -> bool {
        self.total().saturating_add(further) > self.limit.load(Ordering::Relaxed)
    }
}

impl HistoryShare {
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Records the history's size. The caller holds the lock of its exchange.
    pub(super) fn resize(&self, bytes: usize) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.total.fetch_sub(before, Ordering::Relaxed);
    }
}

impl Drop for HistoryShare {
    fn drop(&mut self) {
        self.resize(0);
    }
}
