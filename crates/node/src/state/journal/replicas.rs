//! Adds the writes of replicas to the open group.
//!
//! A replica that is replaced by a full snapshot gets a new slot, and the batch that names the new
//! slot drops the old one. A replica that receives only what it lacks keeps its slot.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::replication::WriteTicket;
use leveret_cluster::replication::stored::{CheckpointHead, LogWrite, SnapshotChunk};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::settings::QueueSettings;
use leveret_engine::{Queue, QueueId, Timestamp};
use leveret_store::Slot;

use super::{Content, Journal, OP_BYTES, wake};
use crate::state::queues::QueueCell;

/// The time at which they are read, so that nothing has expired.
pub(crate) const BEFORE_ALL: Timestamp = Timestamp(0);

/// What a copy wants kept.
pub(crate) enum ReplicaWrite {
    /// What belongs into the log.
    Log(LogWrite),
    /// A chunk of a copy that is on its way here.
    Chunk { chunk: SnapshotChunk, to: ChunkDestination },
    /// The copy that has come takes the place of the one before: its head, and the state of its queue.
    Replace { head: CheckpointHead, state: Arc<[u8]>, from: ChunkDestination },
    /// No more comes of the copy that was on its way: its chunks go.
    Abandon,
    /// The preceding writes repeat the whole log, so older records are no longer needed for it.
    Relocated,
}

/// Where the chunks of a copy that is on its way here are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkDestination {
    /// In a slot of their own, which the `first` one opens.
    NewSlot { first: bool },
    /// Beside those that the queue has.
    SameSlot,
}

impl ReplicaWrite {
    pub(crate) fn as_log(&self) -> Option<&LogWrite> {
        if let Self::Log(new_writes) = self { Some(new_writes) } else { None }
    }

    fn size(&self) -> usize {
        match self {
            Self::Log(LogWrite::Append { entries, .. }) => {
                entries.iter().map(|entry| entry.byte_len()).sum()
            }
            Self::Log(_) | Self::Abandon | Self::Relocated => OP_BYTES,
            Self::Chunk { chunk, .. } => chunk.data.len(),
            Self::Replace { state, .. } => state.len(),
        }
    }
}

impl Journal {
    /// Takes what a copy wants kept; the caller holds the queue's lock. `last` is the last entry of its log, `ticket` of
    /// its writes. Says in which group it is.
    pub(crate) fn append_replica(
        &self,
        cell: &Arc<QueueCell>,
        new_writes: Vec<ReplicaWrite>,
        (last, ticket): (OpIndex, WriteTicket),
    ) -> u64 {
        let bytes: usize = new_writes.iter().map(ReplicaWrite::size).sum();
        let replaced = new_writes.iter().any(|write| matches!(write, ReplicaWrite::Replace { .. }));
        let (number, waker) = {
            let mut open = self.open.lock();
            let at = open.entry(cell, true);
            if let Some(Content::Replica { writes, last: upto, ticket: newest }) =
                open.entries.get_mut(at).map(|entry| &mut entry.content)
            {
                writes.extend(new_writes);
                // What was cut off was in it all the same; what was replaced is in another place.
                *upto = if replaced { last } else { last.max(*upto) };
                *newest = ticket.max(*newest);
            }
            open.bytes += bytes;
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
            (open.number, open.waker_if_due())
        };
        wake(waker);
        number
    }

    /// The copy of a queue on this node is given up: what is on disk of it may go.
    pub(crate) fn discard_replica(&self, cell: &QueueCell) {
        let state = &cell.journal;
        let waker = {
            let mut open = self.open.lock();
            state.n_discarded.fetch_add(1, Ordering::Relaxed);
            open.dropped.extend(state.slot());
            open.dropped.extend(state.take_incoming());
            state.reset(None);
            open.waker.take()
        };
        wake(waker);
    }

    /// The store's owner is wanted: copies have to be read.
    pub(crate) fn request_tasks(&self) {
        self.tasks_wanted.store(true, Ordering::Release);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// A group is wanted: a checkpoint that a mirror waits for can be made, or written.
    pub(crate) fn request_checkpoints(&self) {
        self.checkpoints_wanted.store(true, Ordering::Release);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Whether the store's owner was wanted.
    pub(crate) fn take_task_request(&self) -> bool {
        self.tasks_wanted.swap(false, Ordering::Acquire)
    }

    pub(super) fn has_task_request(&self) -> bool {
        self.tasks_wanted.load(Ordering::Acquire)
    }

    /// What is on disk of a queue is about to go, and is to be read out before. The caller holds the queue's lock.
    pub(crate) fn quarantine(&self, cell: &Arc<QueueCell>) {
        self.open
            .lock()
            .quarantined
            .extend(cell.journal.slot().map(|slot| (slot, Arc::clone(cell))));
    }

    /// Sets aside the messages of a queue that the topology has never declared, before their slot is dropped. The topology is
    /// then older than the message store, as after a repair or a restore, and will give the id to another queue.
    pub(crate) fn quarantine_undeclared(&self, slot: Slot, id: QueueId) {
        tracing::warn!(queue = %id, %slot, "the message store has a queue that the metadata does not know; its messages are set aside");
        let name = format!("unknown-queue-{id}").into();
        let queue = Queue::new(id, "/".into(), name, QueueSettings::default(), BEFORE_ALL);
        self.open.lock().quarantined.insert(slot, Arc::new(QueueCell::detached(queue)));
    }
}
