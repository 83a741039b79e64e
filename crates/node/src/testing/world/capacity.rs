//! Disks of a limited size.

use leveret_cluster::metadata::{FeatureLevel, NodeRole};
use leveret_store::MessageStore;

use super::World;

impl World {
    /// Creates `n` data nodes at a feature level.
    pub(crate) fn of_level(n: usize, seed: u64, level: FeatureLevel) -> Self {
        Self::at_level(&vec![NodeRole::Data; n], seed, level)
    }

    /// Returns the size of the commit records, checkpoints and chunks on a machine's disk.
    pub(crate) fn used_bytes(&self, of: usize) -> u64 {
        let store = self.store(of);
        let mut bytes = store.figures().window_bytes;
        let mut slots = Vec::new();
        let mut note_slot = |slot, checkpoint: &[u8]| {
            bytes += checkpoint.len() as u64;
            slots.push(slot);
        };
        store.checkpoints(&mut note_slot).unwrap();
        for slot in slots {
            store.chunk_indexes(slot, &mut |_, index| bytes += index.bytes).unwrap();
        }
        bytes
    }

    /// Tells a machine's node its room, if its disk takes `size` bytes before the alarm.
    pub(crate) fn measure_disk(&self, of: usize, size: u64) {
        if let Some(node) = self.running(of) {
            node.set_disk_free(None, Some(size.saturating_sub(self.used_bytes(of))));
        }
    }
}
