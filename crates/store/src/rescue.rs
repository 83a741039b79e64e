//! The knowledge about records and checkpoints that a repair needs from the store's user.

use crate::{ChunkIndex, ChunkKey, Slot};

/// Keeps the messages of a slot reachable after its newest checkpoint was lost.
#[doc(hidden)]
pub trait SlotRescue {
    /// Returns the slots that a record has ops for.
    fn slots_in(&self, record: &[u8]) -> Vec<Slot>;

    /// Returns a new checkpoint for a slot with these chunks, unless `found` accounts for them.
    fn replacement(
        &self,
        found: Option<&[u8]>,
        chunks: &[(ChunkKey, ChunkIndex)],
    ) -> Option<Vec<u8>>;
}
