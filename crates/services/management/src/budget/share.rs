//! [`Shares`]: bounds the part of a resource that one user or vhost holds or waits for.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A semaphore for each name, which exists while it is in use.
pub(super) struct Shares {
    size: u32,
    by_name: Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>,
}

impl Shares {
    pub(super) const fn new(size: u32) -> Self {
        Self { size, by_name: Mutex::new(BTreeMap::new()) }
    }

    /// Waits for `n` units of the share of `name`, or for all of it if `n` is more.
    pub(super) async fn acquire(&self, name: &Arc<str>, n: u32) -> Option<OwnedSemaphorePermit> {
        self.of(name).acquire_many_owned(n.min(self.size)).await.ok()
    }

    fn of(&self, name: &Arc<str>) -> Arc<Semaphore> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        by_name.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_name.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(self.size as usize));
            by_name.insert(Arc::clone(name), Arc::downgrade(&share));
            share
        })
    }
}
