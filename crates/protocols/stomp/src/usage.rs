//! The memory of the open transactions of each vhost, over all connections of a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_frontend::objects::{ObjectCharge, ObjectRefusal};
use parking_lot::Mutex;

/// The step in which an [`ObjectCharge`] grows. The first also covers the transaction itself.
const CHARGE_STEP_BYTES: usize = 1024;

/// The bytes by vhost. All STOMP listeners of a node share one.
#[derive(Debug, Default)]
pub struct TransactionUsage(Mutex<BTreeMap<Arc<str>, usize>>);

/// The part of one transaction, which counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    usage: Arc<TransactionUsage>,
    vhost: Arc<str>,
    n_bytes: usize,
    /// The same bytes, among the transactions of all protocols.
    object: ObjectCharge,
}

impl Charge {
    pub(crate) fn new(
        usage: &Arc<TransactionUsage>,
        vhost: &Arc<str>,
        object: ObjectCharge,
    ) -> Self {
        Self { usage: Arc::clone(usage), vhost: Arc::clone(vhost), n_bytes: 0, object }
    }

    pub(crate) fn n_bytes(&self) -> usize {
        self.n_bytes
    }

    /// Applies the bounds on what clients create to the bytes that were added.
    pub(crate) fn check_bounds(&mut self) -> Result<(), ObjectRefusal> {
        self.object.grow_to(self.n_bytes.next_multiple_of(CHARGE_STEP_BYTES))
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
