//! Reads the stored chunks of this node's replicas in the background. A follower reads none until
//! it leads, and by then the intact replicas may be gone. A damaged chunk is repaired.

use std::sync::Arc;

use leveret_engine::{QueueId, Timestamp};
use leveret_store::{ChunkKey, MessageStore, ReadError};

use super::repair::ChunkRepair;
use crate::state::{NodeState, QueueCell, chunk_key};

/// The least that listing a replica or reading a chunk counts against a step, in bytes.
const VISIT_BYTES: u64 = 16 * 1024;

/// One pass over the replicas that this node had when it began.
#[doc(hidden)]
pub struct Scrub {
    state: Arc<NodeState>,
    repair: Arc<ChunkRepair>,
    queues: Vec<QueueId>,
    current: Option<Visit>,
}

/// The progress in one replica.
struct Visit {
    cell: Arc<QueueCell>,
    unread: Vec<ChunkKey>,
}

impl Scrub {
    pub(super) fn new(state: &Arc<NodeState>, repair: &Arc<ChunkRepair>) -> Self {
        let replicated = state.queues().all().into_iter().filter(|cell| cell.replica.is_present());
        let mut queues: Vec<_> = replicated.map(|cell| cell.id).collect();
        queues.sort_unstable();
        Self { state: Arc::clone(state), repair: Arc::clone(repair), queues, current: None }
    }

    /// Reads about `bytes_max` bytes, and returns whether the pass has more to read.
    pub fn step(&mut self, store: &dyn MessageStore, bytes_max: u64, now: Timestamp) -> bool {
        let mut bytes = 0;
        while bytes < bytes_max {
            bytes += VISIT_BYTES;
            if let Some(visit) = &mut self.current
                && let Some(key) = visit.unread.pop()
            {
                match store.read_chunk(&key) {
                    // A repair of the stopped node leaves a damaged chunk empty.
                    Ok(chunk) if chunk.is_empty() => {
                        let error = ReadError::damaged_chunk(key, "it has no data");
                        _ = self.repair.report(&visit.cell, key, &error, now);
                    }
                    Ok(chunk) => bytes += (chunk.len() as u64).saturating_sub(VISIT_BYTES),
                    Err(error) => _ = self.repair.report(&visit.cell, key, &error, now),
                }
                continue;
            }
            let Some(queue) = self.queues.pop() else { return false };
            self.current = self.begin(queue);
        }
        true
    }

    fn begin(&self, queue: QueueId) -> Option<Visit> {
        let cell = self.state.queues().get(queue)?;
        let slot = cell.journal.slot()?;
        let ids = cell.queue.lock().log().live_chunk_ids();
        Some(Visit { unread: ids.into_iter().map(|id| chunk_key(slot, id)).collect(), cell })
    }
}
