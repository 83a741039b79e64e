//! Checkpoints of queues with other copies. What a leader has done is final only once it is committed, and a copy must not
//! have on disk what may be undone in more than its log: so a checkpoint is held back until everything that it says is.

use std::sync::Arc;

use leveret_cluster::bugs::Bug;
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::checkpoint::Checkpoint;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_store::Batch;
use parking_lot::Mutex;

use super::encode::{WrittenCheckpoint, put_checkpoint};
use super::format::{head_with, replica_head};
use crate::remote::RemoteClients;
use crate::state::{NodeState, QueueCell};

/// Checkpoints that wait until their ops are committed. Only the store's writer uses it.
pub(crate) struct PendingCheckpoints {
    state: Arc<NodeState>,
    remote: Arc<RemoteClients>,
    pending: Mutex<Vec<PendingCheckpoint>>,
}

struct PendingCheckpoint {
    cell: Arc<QueueCell>,
    checkpoint: Checkpoint,
    /// The last op that it says something of.
    last: OpIndex,
    /// Which making of the queue it is of.
    n_rebuilds: u64,
}

/// What is to happen to what is held.
enum Verdict {
    /// With this before its state; the ops up to there are not needed any more.
    Write(Vec<u8>, OpIndex),
    Wait,
    Forget,
}

/// Adds it to the batch if it is time; gives it back if it is not.
fn release(
    owner: &PendingCheckpoints,
    it: PendingCheckpoint,
    batch: &mut Batch,
    written: &mut Vec<WrittenCheckpoint>,
) -> Option<PendingCheckpoint> {
    match it.verdict(owner) {
        Verdict::Write(state, retires) => {
            let PendingCheckpoint { cell, mut checkpoint, .. } = it;
            checkpoint.retires = retires;
            let slot = cell.journal.slot()?;
            written.push(put_checkpoint(batch, slot, &cell, state, checkpoint));
            None
        }
        Verdict::Wait => Some(it),
        Verdict::Forget => None,
    }
}

impl PendingCheckpoint {
    fn verdict(&self, owner: &PendingCheckpoints) -> Verdict {
        let Self { cell, checkpoint, last, n_rebuilds: made } = self;
        let _queue = cell.queue.lock();
        if cell.journal.is_deleted() || cell.replica.n_rebuilds() != *made {
            return Verdict::Forget;
        }
        let guard = cell.replica.lock();
        let Some(driver) = guard.as_ref() else {
            let producers = owner.remote.positions().stored_positions(cell.id);
            // The positions are those of now, and must not reach the disk before their publishes.
            if !producers.0.is_empty() && owner.state.journal().has_later_ops(&cell.journal) {
                return Verdict::Wait;
            }
            return Verdict::Write(head_with(cell.id, &producers), checkpoint.retires);
        };
        if driver.checkpoints_upto() < *last && !Bug::CheckpointsEarly.is_planted() {
            return Verdict::Wait;
        }
        let Some(head) = driver.head(checkpoint.retires) else { return Verdict::Wait };
        // Where the log begins later, records from before it still hold messages.
        Verdict::Write(replica_head(cell.id, &head), checkpoint.retires.min(head.base.index))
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

    /// Changes the checkpoint that is held back for a queue, if there is one.
    pub(super) fn change<R>(
        &self,
        cell: &QueueCell,
        change: impl FnOnce(Option<&mut Checkpoint>) -> R,
    ) -> R {
        let mut pending = self.pending.lock();
        change(
            pending
                .iter_mut()
                .find(|pending| pending.cell.id == cell.id)
                .map(|pending| &mut pending.checkpoint),
        )
    }

    /// Makes a checkpoint of a queue, if there is one to make, and adds it to the batch, now or when it is committed. One
    /// that has none on disk yet, of which one is held, or that goes on in a later group, is left.
    pub(super) fn add_checkpoint(
        &self,
        batch: &mut Batch,
        written: &mut Vec<WrittenCheckpoint>,
        cell: &Arc<QueueCell>,
        make: impl FnOnce(&mut Queue) -> Option<Checkpoint>,
    ) {
        let mut pending = self.pending.lock();
        if cell.journal.slot().is_none() || pending.iter().any(|pending| pending.cell.id == cell.id)
        {
            return;
        }
        let (checkpoint, last, made) = {
            let mut queue = cell.queue.lock();
            // What it says of later ops would be on disk before what these did to other queues.
            if !cell.replica.may_checkpoint() || self.state.journal().has_later_ops(&cell.journal) {
                return;
            }
            let Some(checkpoint) = make(&mut queue) else { return };
            (checkpoint, queue.last_op().unwrap_or_default(), cell.replica.n_rebuilds())
        };
        let it = PendingCheckpoint { cell: Arc::clone(cell), checkpoint, last, n_rebuilds: made };
        pending.extend(release(self, it, batch, written));
    }

    /// Adds what was held back and is committed by now.
    pub(super) fn release_pending(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let mut pending = self.pending.lock();
        let before = std::mem::take(&mut *pending);
        pending.extend(before.into_iter().filter_map(|it| release(self, it, batch, written)));
    }
}
