//! Holds checkpoints back until it is safe to write them.
//!
//! A leader's queue includes uncommitted ops, which a later leader may truncate. Only the log can
//! be truncated, so a replica's checkpoint is written once all its ops are committed.
//!
//! A backlog of full groups can hold a queue's ops beyond the next group. Its checkpoint then
//! waits for the group of its last op; an earlier one would store those ops before their effects
//! on other queues. Skipping the checkpoint instead would let the window grow while the backlog
//! lasts.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::bugs::Bug;
use leveret_cluster::replication::stored::Producers;
use leveret_engine::QueueId;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::checkpoint::{Checkpoint, ChunkBytes, DetachedBodies};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Batch;
use parking_lot::Mutex;

use super::encode::{WrittenCheckpoint, put_checkpoint};
use super::format::{head_with, replica_head};
use crate::remote::RemoteClients;
use crate::state::{Generation, NodeState, QueueCell, Scope};

/// Checkpoints that wait for their ops. Only the store's writer changes it.
pub(crate) struct PendingCheckpoints {
    state: Arc<NodeState>,
    remote: Arc<RemoteClients>,
    pending: Mutex<BTreeMap<QueueId, PendingCheckpoint>>,
}

struct PendingCheckpoint {
    cell: Arc<QueueCell>,
    checkpoint: Checkpoint,
    bodies: DetachedBodies,
    /// The last op that the checkpoint reflects.
    last: OpIndex,
    /// The generation at creation. A later rebuild invalidates the checkpoint.
    generation: Generation,
    /// The group with its last op, if that was not the next one to be sealed.
    group: Option<u64>,
    /// The producer positions at creation, if the queue had no log.
    positions: Option<Producers>,
}

/// The decision on a pending checkpoint.
enum CheckpointAction {
    /// Write it with this header, and retire the ops up to this index.
    Write(Vec<u8>, OpIndex),
    Wait,
    Forget,
}

/// Adds a checkpoint to the batch if it may be written. Returns it if it must wait.
fn release(
    owner: &PendingCheckpoints,
    held: PendingCheckpoint,
    batch: &mut Batch,
    written: &mut Vec<WrittenCheckpoint>,
) -> Option<PendingCheckpoint> {
    match held.action(owner) {
        CheckpointAction::Write(state, retires) => {
            let PendingCheckpoint { cell, mut checkpoint, bodies, generation, .. } = held;
            checkpoint.retires = retires;
            let slot = cell.journal.slot()?;
            written.push(put_checkpoint(batch, slot, &cell, state, checkpoint, bodies, generation));
            None
        }
        CheckpointAction::Wait => Some(held),
        CheckpointAction::Forget => None,
    }
}

/// Returns the bytes that a checkpoint has copied from its queue's messages.
pub(super) fn copied_bytes(checkpoint: &Checkpoint) -> usize {
    let copied = checkpoint.chunks.iter().map(|chunk| match &chunk.data {
        ChunkBytes::New(bytes) => bytes.len(),
        ChunkBytes::InRecord(_) => 0,
    });
    copied.sum()
}

impl PendingCheckpoint {
    fn action(&self, owner: &PendingCheckpoints) -> CheckpointAction {
        let Self { cell, checkpoint, last, generation, group, positions, .. } = self;
        let _queue = cell.queue.lock();
        if cell.journal.is_deleted() || !cell.journal.is_current(*generation, Scope::Queue) {
            return CheckpointAction::Forget;
        }
        if group.is_some_and(|group| group > owner.state.journal().next_group()) {
            return CheckpointAction::Wait;
        }
        if let Some(positions) = positions {
            return CheckpointAction::Write(head_with(cell.id, positions), checkpoint.retires);
        }
        let guard = cell.replica.lock();
        // A queue loses its log only when the replica is discarded, which renews the generation.
        let Some(driver) = guard.as_ref() else { return CheckpointAction::Forget };
        if driver.checkpoints_upto() < *last && !Bug::CheckpointsEarly.is_planted() {
            return CheckpointAction::Wait;
        }
        let Some(head) = driver.head(checkpoint.retires) else { return CheckpointAction::Wait };
        // Never retire beyond the checkpoint's ops or the log's base; recovery needs later records.
        CheckpointAction::Write(
            replica_head(cell.id, &head),
            checkpoint.retires.min(head.base.index),
        )
    }
}

impl PendingCheckpoints {
    pub(super) fn new(state: &Arc<NodeState>, remote: &Arc<RemoteClients>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            remote: Arc::clone(remote),
            pending: Mutex::default(),
        })
    }

    /// Returns whether no checkpoint is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.lock().is_empty()
    }

    /// Returns whether a queue has a pending checkpoint.
    pub(super) fn contains(&self, cell: &QueueCell) -> bool {
        self.pending.lock().contains_key(&cell.id)
    }

    /// Runs `change` on the queue's pending checkpoint, or on `None` if it has none.
    pub(super) fn change<R>(
        &self,
        cell: &QueueCell,
        change: impl FnOnce(Option<&mut Checkpoint>) -> R,
    ) -> R {
        change(self.pending.lock().get_mut(&cell.id).map(|pending| &mut pending.checkpoint))
    }

    /// Creates a checkpoint with `make`, and adds it to the batch or holds it until it is
    /// safe to write. Skips a queue that has no slot or has a pending checkpoint.
    pub(super) fn add_checkpoint(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        cell: &Arc<QueueCell>,
        make: impl FnOnce(&mut Queue, &mut DetachedBodies) -> Option<Checkpoint>,
    ) {
        let mut pending = self.pending.lock();
        if cell.journal.slot().is_none() || pending.contains_key(&cell.id) {
            return;
        }
        let held = {
            let mut queue = cell.queue.lock();
            if !cell.replica.may_checkpoint() {
                return;
            }
            queue.log_mut().raise_format(self.state.peers().queue_format());
            let mut bodies = DetachedBodies::new();
            let checkpoint = make(&mut queue, &mut bodies);
            self.state.queues().usage().note_changed(cell);
            let Some(checkpoint) = checkpoint else { return };
            let positions = || self.remote.positions().stored_positions(cell.id);
            PendingCheckpoint {
                cell: Arc::clone(cell),
                checkpoint,
                bodies,
                last: queue.log().last_op().unwrap_or_default(),
                generation: cell.journal.generation(),
                group: self.state.journal().later_group(&cell.journal),
                positions: (!cell.replica.is_present()).then(positions),
            }
        };
        pending.extend(release(self, held, batch, written).map(|held| (cell.id, held)));
    }

    /// Adds the pending checkpoints that may now be written to the batch. Thousands can become due
    /// at once, so it stops after a step of copied bytes, and then returns `false`.
    pub(super) fn release_step(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
    ) -> bool {
        let mut pending = self.pending.lock();
        let mut rest = std::mem::take(&mut *pending).into_iter();
        let mut copied = 0;
        while copied < self.state.journal().step_bytes() {
            let Some((queue, held)) = rest.next() else { return true };
            let bytes = copied_bytes(&held.checkpoint);
            match release(self, held, batch, written) {
                Some(held) => _ = pending.insert(queue, held),
                None => copied += bytes,
            }
        }
        pending.extend(rest);
        false
    }
}
