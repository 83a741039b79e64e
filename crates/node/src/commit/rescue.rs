//! Writes the checkpoints with which a repair keeps messages reachable whose own checkpoint is
//! lost.

use leveret_cluster::replication::stored::{CheckpointHead, Producers};
use leveret_engine::QueueId;
use leveret_engine::queue::storage::recovery::Recovery;
use leveret_store::{ChunkIndex, ChunkKey, Slot, SlotRescue};

use super::format::{
    VERSION_INCOMING, VERSION_PRODUCERS, VERSION_REPLICA, head, split_entry, split_head,
};
use super::scan::chunk;

/// The highest id of a durable queue. No metadata ever knows it, so recovery sets its messages
/// aside.
const UNKNOWN_QUEUE: QueueId = QueueId(QueueId::TRANSIENT - 1);

/// The [`SlotRescue`] for the stores that a node writes.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct QueueRescue;

impl SlotRescue for QueueRescue {
    fn slots_in(&self, mut record: &[u8]) -> Vec<Slot> {
        let mut slots = Vec::new();
        while let Some((slot, _, rest)) = split_entry(record) {
            slots.push(slot);
            record = rest;
        }
        slots
    }

    /// Recovery drops the chunks beyond the end of a checkpoint, so an outdated one is cut down to
    /// its header. All stored messages then count as live.
    fn replacement(
        &self,
        found: Option<&[u8]>,
        chunks: &[(ChunkKey, ChunkIndex)],
    ) -> Option<Vec<u8>> {
        let Some(checkpoint) = found else { return Some(head(UNKNOWN_QUEUE)) };
        let state = queue_state(checkpoint)?;
        let mut recovery = Recovery::default();
        recovery.add_checkpoint(state).ok()?;
        let is_outdated = chunks.iter().any(|(key, index)| {
            let (id, meta) = chunk(*key, *index);
            recovery.predates_chunk(id, &meta)
        });
        is_outdated.then(|| checkpoint[..checkpoint.len() - state.len()].to_vec())
    }
}

/// Returns the part of a checkpoint after its headers.
fn queue_state(checkpoint: &[u8]) -> Option<&[u8]> {
    let (version, _, rest) = split_head(checkpoint).ok()?;
    match version {
        VERSION_INCOMING => None,
        VERSION_REPLICA => CheckpointHead::read(rest).ok().map(|(_, state)| state),
        VERSION_PRODUCERS => Producers::read(rest).ok().map(|(_, state)| state),
        _ => Some(rest),
    }
}
