//! Adds the writes of replicas to the open group.
//!
//! A replica that is replaced by a full snapshot gets a new slot, and the batch that names the new
//! slot drops the old one. A replica that receives only what it lacks keeps its slot.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::replication::stored::{CheckpointHead, LogWrite, SnapshotChunk};
use leveret_cluster::replication::{Entry, Payload, WriteTicket};
use leveret_engine::queue::storage::ops::{OpIndex, encode};
use leveret_engine::settings::QueueSettings;
use leveret_engine::{Queue, QueueId, Timestamp};
use leveret_store::Slot;

use super::{Content, Journal, OP_BYTES, OpKinds, Scope, wake};
use crate::state::queues::QueueCell;

/// The time at which quarantined messages are read, so that none of them has expired.
pub(crate) const BEFORE_ANY_EXPIRY: Timestamp = Timestamp(0);

/// A write that a replica adds to a group commit.
pub(crate) enum ReplicaWrite {
    /// A change to the replication log.
    Log(LogWrite),
    /// A chunk of an incoming snapshot.
    Chunk { chunk: SnapshotChunk, to: ChunkDestination },
    /// Replaces the replica with a complete snapshot, given its checkpoint header and queue state.
    Replace { head: CheckpointHead, state: Arc<[u8]>, from: ChunkDestination },
    /// Deletes the chunks of an aborted snapshot.
    Abandon,
    /// The following writes repeat the whole log, in one record or several.
    Relocating,
    /// The log has been repeated, so the records before [`Self::Relocating`] are no longer needed
    /// for it.
    Relocated,
}

/// The slot that receives the chunks of an incoming snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChunkDestination {
    /// A new slot, which the write with `first` set allocates.
    NewSlot { first: bool },
    /// The queue's current slot, for an incremental snapshot.
    SameSlot,
}

impl ReplicaWrite {
    pub(crate) fn as_log(&self) -> Option<&LogWrite> {
        if let Self::Log(write) = self { Some(write) } else { None }
    }

    fn kinds(&self) -> OpKinds {
        let Self::Log(LogWrite::Append { entries, .. }) = self else {
            return OpKinds { has_acks: false, has_others: true };
        };
        let n_acks = entries.iter().filter(|entry| is_ack(entry)).count();
        OpKinds { has_acks: n_acks > 0, has_others: n_acks < entries.len() }
    }

    fn size(&self) -> usize {
        match self {
            Self::Log(LogWrite::Append { entries, .. }) => {
                entries.iter().map(|entry| entry.byte_len()).sum()
            }
            Self::Log(_) | Self::Abandon | Self::Relocating | Self::Relocated => OP_BYTES,
            Self::Chunk { chunk, .. } => chunk.data.len(),
            Self::Replace { state, .. } => state.len(),
        }
    }
}

/// Returns whether an entry is an ack, whose write may wait for the next group.
pub(crate) fn is_ack(entry: &Entry) -> bool {
    matches!(&entry.payload, Payload::Op(op) if encode::is_ack(&op.bytes))
}

impl Journal {
    /// Appends a replica's writes, and returns the number of their group.
    ///
    /// `last` is the log's last index and `ticket` is the newest write ticket. The caller holds the
    /// queue's lock.
    pub(crate) fn append_replica(
        &self,
        cell: &Arc<QueueCell>,
        new_writes: Vec<ReplicaWrite>,
        (last, ticket): (OpIndex, WriteTicket),
    ) -> u64 {
        let bytes: usize = new_writes.iter().map(ReplicaWrite::size).sum();
        let replaced = new_writes.iter().any(|write| matches!(write, ReplicaWrite::Replace { .. }));
        let kinds = new_writes.iter().map(ReplicaWrite::kinds).reduce(|all, next| OpKinds {
            has_acks: all.has_acks || next.has_acks,
            has_others: all.has_others || next.has_others,
        });
        let (number, waker) = {
            let mut open = self.open.lock();
            let at = open.entry(cell, true);
            if let Some(kinds) = kinds {
                self.note_kinds(&mut open, kinds);
            }
            if let Some(Content::Replica { writes, last: upto, ticket: newest }) =
                open.entries.get_mut(at).map(|entry| &mut entry.content)
            {
                writes.extend(new_writes);
                // The record still holds truncated entries, but a replacement starts a new log.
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

    /// Discards a queue's local replica: skips its pending writes and deletes its slots.
    pub(crate) fn discard_replica(&self, cell: &QueueCell) {
        let state = &cell.journal;
        let waker = {
            let mut open = self.open.lock();
            open.dropped.extend(state.slot());
            open.dropped.extend(state.take_incoming());
            state.reset(Scope::Replica, None);
            open.waker.take()
        };
        wake(waker);
    }

    /// Wakes the store's writer to run store tasks.
    pub(crate) fn request_tasks(&self) {
        self.tasks_wanted.store(true, Ordering::Release);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Requests a group commit, to create or release a checkpoint that a snapshot waits for.
    pub(crate) fn request_checkpoints(&self) {
        self.checkpoints_wanted.store(true, Ordering::Release);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Returns and clears the request for store tasks.
    pub(crate) fn take_task_request(&self) -> bool {
        self.tasks_wanted.swap(false, Ordering::Acquire)
    }

    pub(super) fn has_task_request(&self) -> bool {
        self.tasks_wanted.load(Ordering::Acquire)
    }

    /// Has the messages in a queue's slot exported before the slot is deleted. The caller holds the
    /// queue's lock.
    pub(crate) fn quarantine(&self, cell: &Arc<QueueCell>) {
        self.open
            .lock()
            .quarantined
            .extend(cell.journal.slot().map(|slot| (slot, Arc::clone(cell))));
    }

    /// Quarantines the messages of a queue that the topology has never declared, before their slot
    /// is deleted. The topology is then older than the message store, as after a repair or a
    /// restore, and will assign the id to another queue.
    pub(crate) fn quarantine_undeclared(&self, slot: Slot, id: QueueId) {
        tracing::warn!(queue = %id, %slot, "the message store has a queue that the metadata does not know; its messages are set aside");
        let name = format!("unknown-queue-{id}").into();
        let queue =
            Queue::create(id, "/".into(), name, QueueSettings::default(), BEFORE_ANY_EXPIRY);
        self.open.lock().quarantined.insert(slot, Arc::new(QueueCell::detached(queue)));
    }
}
