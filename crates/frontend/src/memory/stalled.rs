//! Measures the publishes that wait for unavailable queues.

use std::collections::{BTreeMap, BTreeSet};

use leveret_model::{Block, ConnectionId};

use super::{UNCOUNTED_BYTES_MAX, untracked_bytes};

/// The publishes that wait for unavailable queues.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct StalledPublishes {
    /// Their size in the budget.
    pub(super) bytes: usize,
    /// The part of that which counts as [`MemoryUse::Unstored`](super::MemoryUse::Unstored).
    pub(super) unstored_bytes: usize,
    pub(super) publishers: BTreeSet<ConnectionId>,
    /// The sizes of their large bodies by address, which count once however many queues share them.
    pub(super) bodies: BTreeMap<usize, usize>,
}

impl StalledPublishes {
    /// Adds a block, for which the budget counts `overhead_bytes` besides its messages.
    pub fn add(&mut self, publisher: ConnectionId, block: &Block, overhead_bytes: usize) {
        self.publishers.insert(publisher);
        let unstored_bytes = untracked_bytes(block) + overhead_bytes;
        self.unstored_bytes += unstored_bytes;
        self.bytes += unstored_bytes;
        for body in block.shared_bodies() {
            if body.len() > UNCOUNTED_BYTES_MAX
                && self.bodies.insert(body.as_ptr().addr(), body.len()).is_none()
            {
                self.bytes += body.len();
            }
        }
    }

    pub(super) fn n_bodies_over(&self, bytes: usize) -> usize {
        self.bodies.values().filter(|size| **size > bytes).count()
    }
}
