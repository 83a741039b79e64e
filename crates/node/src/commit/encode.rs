//! Adds replication log writes, producer positions and checkpoints to a store batch.

use std::ops::Range;
use std::sync::Arc;

use leveret_cluster::ids::Position;
use leveret_cluster::replication::stored::{LogWrite, Producers, SnapshotChunk, encode_writes};
use leveret_engine::queue::storage::checkpoint::{Checkpoint, ChunkBytes, ChunkLocation};
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, find_chunk};
use leveret_store::{Batch, ChunkData, ChunkIndex, ChunkPut, Gcn, RecordPart, Slot, StoreError};

use super::format::{
    ENTRY_HEAD, PRODUCERS_ENTRY, REPLICA_ENTRY, end_entry, head, incoming_head, replica_head,
};
use crate::state::{ChunkDestination, JournalState, QueueCell, ReplicaWrite, chunk_key};

/// A checkpoint that is in a batch.
pub(crate) struct WrittenCheckpoint {
    pub(super) cell: Arc<QueueCell>,
    pub(super) number: u64,
}

/// Whether it says something that is in no entry.
pub(super) fn is_note(kept: &LogWrite) -> bool {
    matches!(kept, LogWrite::Begins { .. } | LogWrite::Life(_) | LogWrite::Ends)
}

/// Adds what a copy keeps to a batch. Says which blocks are chunks in the record, and of which entries.
pub(super) fn encode_replica_writes(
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
                        incoming_slot(batch, place, first, slot)?
                    }
                };
                batch.chunks.push(chunk_put(own, chunk));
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
                        replacement_slot(batch, place, from, slot)?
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
        let mut chunks = find_chunk(record.get(op.clone())?)?;
        chunks.bytes = op.start + chunks.bytes.start..op.start + chunks.bytes.end;
        Some((position, chunks))
    };
    let chunks = ops.into_iter().filter_map(chunk).collect();
    end_entry(record, start, own);
    Ok(chunks)
}

/// The slot of the copy that has come; a new one if it has no chunks.
fn replacement_slot(
    batch: &mut Batch,
    state: &JournalState,
    from: ChunkDestination,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    let own = state.take_incoming();
    if let (ChunkDestination::NewSlot { first: false }, Some(own)) = (from, own) {
        return Ok(own);
    }
    batch.dropped_slots.extend(own);
    slot()
}

/// The slot of the copy that is on its way; one that was begun before goes.
fn incoming_slot(
    batch: &mut Batch,
    state: &JournalState,
    first: bool,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if first {
        batch.dropped_slots.extend(state.take_incoming());
    }
    if let Some(own) = state.incoming() {
        return Ok(own);
    }
    let own = slot()?;
    state.set_incoming(own);
    batch.checkpoints.push((own, incoming_head()));
    Ok(own)
}

fn chunk_put(slot: Slot, chunk: SnapshotChunk) -> ChunkPut {
    let SnapshotChunk { priority, first, end, n, bytes, min_expiry, first_at, flags, data } = chunk;
    let index = ChunkIndex { n, end_seq: end, bytes, min_expiry, first_at, flags };
    ChunkPut { slot, priority, first_seq: first, index, data: data.to_vec().into() }
}

/// Appends an update of a queue's producer positions to the record.
pub(super) fn encode_producers(
    batch: &mut Batch,
    cell: &QueueCell,
    update: &Producers,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<(), StoreError> {
    let own = slot_of(batch, cell, slot)?;
    let start = batch.record.len();
    batch.record.extend_from_slice(&[0; ENTRY_HEAD]);
    batch.record.push(PRODUCERS_ENTRY);
    update.write(&mut batch.record);
    end_entry(&mut batch.record, start, own);
    // The record must stay until a checkpoint has the positions.
    cell.journal.count_note();
    Ok(())
}

/// Adds a checkpoint to a batch, with `state` before what it says.
pub(super) fn put_checkpoint(
    batch: &mut Batch,
    slot: Slot,
    cell: &Arc<QueueCell>,
    mut state: Vec<u8>,
    checkpoint: Checkpoint,
) -> WrittenCheckpoint {
    state.extend_from_slice(&checkpoint.state);
    batch.checkpoints.push((slot, state));
    batch.chunks.extend(checkpoint.chunks.into_iter().map(|chunk| ChunkPut {
        slot,
        priority: chunk.first.level(),
        first_seq: chunk.first.index(),
        index: ChunkIndex {
            n: chunk.meta.n,
            end_seq: chunk.meta.end,
            bytes: chunk.meta.bytes,
            min_expiry: chunk.meta.min_expiry,
            first_at: chunk.meta.first_at,
            flags: chunk.meta.flags,
        },
        data: match chunk.data {
            ChunkBytes::New(data) => data.into(),
            ChunkBytes::InRecord(place) => in_record(place),
        },
    }));
    batch.dropped_chunks.extend(checkpoint.dropped.into_iter().map(|id| chunk_key(slot, id)));
    cell.journal.note_retired(checkpoint.retires);
    WrittenCheckpoint { cell: Arc::clone(cell), number: checkpoint.number }
}

fn in_record(ChunkLocation { gcn, at, len, bodies }: ChunkLocation) -> ChunkData {
    let part = |at, len| RecordPart { gcn: Gcn(gcn), at, len };
    match bodies {
        None => ChunkData::InRecord(part(at, len)),
        Some((bodies_at, bytes)) => ChunkData::Joined(part(at, len), part(bodies_at, bytes)),
    }
}

/// The slot of a queue. A queue without one gets it in this batch, with a checkpoint that names the queue.
pub(super) fn slot_of(
    batch: &mut Batch,
    cell: &QueueCell,
    allocate: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if let Some(own) = cell.journal.slot() {
        return Ok(own);
    }
    let own = allocate()?;
    cell.journal.set_slot(own);
    batch.checkpoints.push((own, head(cell.id)));
    Ok(own)
}
