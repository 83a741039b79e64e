//! What copies of queues keep, in the same group commits as everything else. A copy that is replaced as a whole gets a
//! slot of its own, and the one before goes in the batch that names the new one. One that gets what it lacks stays where
//! it is.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::ids::Position;
use leveret_cluster::replication::WriteTicket;
use leveret_cluster::replication::stored::{
    CheckpointHead, LogWrite, SnapshotChunk, encode_writes,
};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, find_chunk};
use leveret_store::{Batch, ChunkIndex, ChunkPut, Slot, StoreError};

use super::recovery::{incoming_head, replica_head};
use super::seal::{ENTRY_HEAD, REPLICA_ENTRY, end_entry, slot_of};
use super::{Content, Journal, JournalState, OP_BYTES, wake};
use crate::queues::QueueCell;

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
    pub(super) fn as_log(&self) -> Option<&LogWrite> {
        if let Self::Log(kept) = self { Some(kept) } else { None }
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
        kept: Vec<ReplicaWrite>,
        (last, ticket): (OpIndex, WriteTicket),
    ) -> u64 {
        let bytes: usize = kept.iter().map(ReplicaWrite::size).sum();
        let replaced = kept.iter().any(|write| matches!(write, ReplicaWrite::Replace { .. }));
        let (number, waker) = {
            let mut open = self.open.lock();
            let at = open.entry(cell, true);
            if let Some(Content::Replica { writes, last: upto, ticket: newest }) =
                open.entries.get_mut(at).map(|entry| &mut entry.content)
            {
                writes.extend(kept);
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
        let place = &cell.journal;
        let waker = {
            let mut open = self.open.lock();
            place.n_discarded.fetch_add(1, Ordering::Relaxed);
            open.dropped.extend(place.slot());
            open.dropped.extend(place.take_incoming());
            place.reset(None);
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
}

impl JournalState {
    /// Another copy is here from now on, in `slot`, or none.
    fn reset(&self, slot: Option<Slot>) {
        self.generation.fetch_add(1, Ordering::Relaxed);
        self.slot.store(slot.map_or(0, |slot| slot.0 + 1), Ordering::Relaxed);
        self.retired.store(0, Ordering::Relaxed);
    }

    pub(super) fn take_incoming(&self) -> Option<Slot> {
        self.incoming.swap(0, Ordering::Relaxed).checked_sub(1).map(Slot)
    }

    fn incoming(&self) -> Option<Slot> {
        self.incoming.load(Ordering::Relaxed).checked_sub(1).map(Slot)
    }
}

/// Whether it says something that is in no entry.
pub(super) fn is_note(kept: &LogWrite) -> bool {
    matches!(kept, LogWrite::Begins { .. } | LogWrite::Life(_) | LogWrite::Ends)
}

/// Adds what a copy keeps to a batch. Says which blocks are chunks in the record, and of which entries.
pub(super) fn encode(
    batch: &mut Batch,
    cell: &QueueCell,
    writes: Vec<ReplicaWrite>,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Vec<(Position, LoggedChunk)>, StoreError> {
    let place = &cell.journal;
    let mut kept = Vec::new();
    for write in writes {
        match write {
            ReplicaWrite::Log(more) => kept.push(more),
            ReplicaWrite::Chunk { chunk, to } => {
                let own = match (to, place.slot()) {
                    (ChunkDestination::SameSlot, Some(own)) => own,
                    (to, _) => {
                        let first = to == ChunkDestination::NewSlot { first: true };
                        incoming(batch, place, first, slot)?
                    }
                };
                batch.chunks.push(put(own, chunk));
            }
            ReplicaWrite::Relocated => {}
            ReplicaWrite::Abandon => batch.dropped_slots.extend(place.take_incoming()),
            ReplicaWrite::Replace { head, state, from } => {
                let own = match (from, place.slot()) {
                    (ChunkDestination::SameSlot, Some(own)) => {
                        // Whatever stands in older records, the log goes on from here.
                        kept.push(LogWrite::Begins { life: head.life, base: head.base });
                        own
                    }
                    (from, before) => {
                        // It was for a copy that goes.
                        kept.clear();
                        batch.dropped_slots.extend(before);
                        replacement(batch, place, from, slot)?
                    }
                };
                let mut bytes = replica_head(cell.id, &head);
                bytes.extend_from_slice(&state);
                batch.checkpoints.push((own, bytes));
                place.reset(Some(own));
            }
        }
    }
    if kept.is_empty() {
        return Ok(Vec::new());
    }
    if kept.iter().any(is_note) {
        place.count_note();
    }
    let own = slot_of(batch, cell, slot)?;
    let record = &mut batch.record;
    let start = record.len();
    record.extend_from_slice(&[0; ENTRY_HEAD]);
    record.push(REPLICA_ENTRY);
    let ops = encode_writes(&kept, record);
    let chunk = |(position, op): (Position, Range<usize>)| {
        let mut whole = find_chunk(record.get(op.clone())?)?;
        whole.bytes = op.start + whole.bytes.start..op.start + whole.bytes.end;
        Some((position, whole))
    };
    let whole = ops.into_iter().filter_map(chunk).collect();
    end_entry(record, start, own);
    Ok(whole)
}

/// The slot of the copy that has come; a new one if it has no chunks.
fn replacement(
    batch: &mut Batch,
    place: &JournalState,
    from: ChunkDestination,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    let own = place.take_incoming();
    if let (ChunkDestination::NewSlot { first: false }, Some(own)) = (from, own) {
        return Ok(own);
    }
    batch.dropped_slots.extend(own);
    slot()
}

/// The slot of the copy that is on its way; one that was begun before goes.
fn incoming(
    batch: &mut Batch,
    place: &JournalState,
    first: bool,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if first {
        batch.dropped_slots.extend(place.take_incoming());
    }
    if let Some(own) = place.incoming() {
        return Ok(own);
    }
    let own = slot()?;
    place.incoming.store(own.0 + 1, Ordering::Relaxed);
    batch.checkpoints.push((own, incoming_head()));
    Ok(own)
}

fn put(slot: Slot, chunk: SnapshotChunk) -> ChunkPut {
    let SnapshotChunk { priority, first, end, n, bytes, min_expiry, first_at, flags, data } = chunk;
    let index = ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags };
    ChunkPut { slot, priority, first_seq: first, index, data: data.to_vec().into() }
}
