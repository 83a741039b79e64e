//! Reads the stored chunks of this node's replicas in the background. A follower reads none until
//! it leads, and by then the intact replicas may be gone. A damaged replica is copied again.

use std::sync::Arc;

use foldhash::HashSet;
use leveret_engine::{QueueId, Timestamp};
use leveret_store::{ChunkKey, MessageStore, ReadError, Slot, StoreError};

use super::repair::ReplicaRepair;
use crate::state::{Generation, NodeState, QueueCell, Scope};

/// The least that listing a replica or reading a chunk counts against a step, in bytes.
const VISIT_BYTES: u64 = 16 * 1024;

/// One pass over the replicas that this node had when it began.
#[doc(hidden)]
pub struct Scrub {
    state: Arc<NodeState>,
    repair: Arc<ReplicaRepair>,
    queues: Vec<QueueId>,
    current: Option<Visit>,
}

/// The progress in one replica.
struct Visit {
    cell: Arc<QueueCell>,
    generation: Generation,
    slot: Slot,
    unread: Vec<ChunkKey>,
    /// The chunks that were not found, usually because their messages were consumed meanwhile.
    missing: HashSet<ChunkKey>,
}

impl Scrub {
    pub(super) fn new(state: &Arc<NodeState>, repair: &Arc<ReplicaRepair>) -> Self {
        let replicated = state.queues().all().into_iter().filter(|cell| cell.replica.is_present());
        let mut queues: Vec<_> = replicated.map(|cell| cell.id).collect();
        queues.sort_unstable();
        Self { state: Arc::clone(state), repair: Arc::clone(repair), queues, current: None }
    }

    /// Reads about `bytes_max` bytes, and returns whether the pass has more to read.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub fn step(
        &mut self,
        store: &dyn MessageStore,
        bytes_max: u64,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some(mut visit) = self.current.take() else {
                let Some(queue) = self.queues.pop() else { return Ok(false) };
                self.current = self.begin(queue, store, now)?;
                bytes += VISIT_BYTES;
                continue;
            };
            let Some(key) = visit.unread.pop() else {
                self.check_missing(&visit, store, now)?;
                continue;
            };
            bytes += VISIT_BYTES;
            match store.read_chunk(&key) {
                Ok(chunk) => bytes += (chunk.len() as u64).saturating_sub(VISIT_BYTES),
                Err(ReadError::Missing { .. }) => _ = visit.missing.insert(key),
                Err(ReadError::Store(failed)) => return Err(failed),
                Err(damage @ ReadError::Damaged { .. }) => {
                    self.report(&visit, &damage, now);
                    continue;
                }
            }
            self.current = Some(visit);
        }
        Ok(true)
    }

    fn begin(
        &self,
        queue: QueueId,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<Option<Visit>, StoreError> {
        let Some(cell) = self.state.queues().get(queue) else { return Ok(None) };
        let (generation, Some(slot)) = (cell.journal.generation(), cell.journal.slot()) else {
            return Ok(None);
        };
        let mut visit =
            Visit { cell, generation, slot, unread: Vec::new(), missing: HashSet::default() };
        match store.chunk_indexes(slot, &mut |key, _| visit.unread.push(key)) {
            Err(damage @ StoreError::Damaged { .. }) => self.report(&visit, &damage, now),
            listed => return listed.map(|()| Some(visit)),
        }
        Ok(None)
    }

    /// Reports a chunk that was not found although the store still lists it.
    fn check_missing(
        &self,
        visit: &Visit,
        store: &dyn MessageStore,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let mut lost = None;
        if !visit.missing.is_empty() {
            store.chunk_indexes(visit.slot, &mut |key, _| {
                lost = lost.or_else(|| visit.missing.contains(&key).then_some(key));
            })?;
        }
        if let Some(key) = lost {
            self.report(visit, &format_args!("chunk {key} is missing"), now);
        }
        Ok(())
    }

    fn report(&self, visit: &Visit, damage: &dyn std::fmt::Display, now: Timestamp) {
        let Visit { cell, generation, .. } = visit;
        // Damage in data that has been discarded or replaced meanwhile does not matter.
        let is_current = cell.journal.is_current(*generation, Scope::Data);
        let Some(meta) = self.state.queue_meta(cell.id).filter(|_| is_current) else { return };
        let (vhost, queue) = (&*meta.vhost, &*meta.name);
        if self.repair.discard_damaged(cell.id, now) {
            tracing::error!(
                vhost, queue, %damage,
                "the scrub found a corrupt replica; copying it again from an in-sync one. Check \
                 the disk"
            );
        } else {
            tracing::error!(
                vhost, queue, %damage,
                "the scrub found a corrupt replica, and no other one is in sync. Start the \
                 queue's other nodes, and check the disk"
            );
        }
    }
}
