//! Counts the large blocks of one publisher that are on their way to the leaders of their queues.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The count of a client, or of one turn of the node's own publishes. Clones share it, and are
/// equal.
#[derive(Clone, Default)]
pub(crate) struct PublishWindow(Arc<AtomicUsize>);

/// A block's part of a [`PublishWindow`].
pub(crate) struct InFlight {
    window: PublishWindow,
    bytes: usize,
}

impl PublishWindow {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts `bytes` until the result is dropped.
    pub(crate) fn enter(&self, bytes: usize) -> InFlight {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        InFlight { window: self.clone(), bytes }
    }
}

impl PartialEq for PublishWindow {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.window.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
