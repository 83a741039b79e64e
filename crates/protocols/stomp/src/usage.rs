//! The memory of the open transactions of each vhost, over all connections of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The bytes by vhost. All STOMP listeners of a node share one.
#[derive(Debug, Default)]
pub struct TransactionUsage(Mutex<BTreeMap<Arc<str>, usize>>);

/// The part of one transaction, which counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    usage: Arc<TransactionUsage>,
    vhost: Arc<str>,
    n_bytes: usize,
}

impl Charge {
    pub(crate) fn new(usage: &Arc<TransactionUsage>, vhost: &Arc<str>) -> Self {
        Self { usage: Arc::clone(usage), vhost: Arc::clone(vhost), n_bytes: 0 }
    }

    pub(crate) fn n_bytes(&self) -> usize {
        self.n_bytes
    }

    /// Adds bytes, and returns those of the vhost.
    pub(crate) fn add(&mut self, n_bytes: usize) -> usize {
        self.n_bytes += n_bytes;
        let mut all = self.usage.0.lock();
        let total = all.entry(Arc::clone(&self.vhost)).or_default();
        *total += n_bytes;
        *total
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut all = self.usage.0.lock();
        let rest = all.remove(&self.vhost).unwrap_or(0) - self.n_bytes;
        all.extend((rest > 0).then(|| (Arc::clone(&self.vhost), rest)));
    }
}
