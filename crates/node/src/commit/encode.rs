//! Adds replication log writes, producer positions and checkpoints to a store batch.

use std::sync::Arc;

use bytes::Bytes;
use leveret_cluster::ids::Position;
use leveret_cluster::replication::stored::{
    LogWrite, Producers, SnapshotChunk, encode_writes_without,
};
use leveret_engine::queue::storage::checkpoint::{
    Checkpoint, ChunkBytes, ChunkLocation, DetachedBodies,
};
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::queue::storage::ops::encode::{LoggedChunk, WrittenBodies, find_chunk};
use leveret_store::{
    Batch, ChunkData, ChunkIndex, ChunkPut, ChunkTail, Gcn, RecordPart, Slot, StoreError,
};

use super::format::{
    ENTRY_HEAD, PRODUCERS_ENTRY, REPLICA_ENTRY, end_entry, end_spliced_entry, head, incoming_head,
    replica_head,
};
use crate::state::{
    ChunkDestination, Generation, JournalState, QueueCell, ReplicaWrite, Scope, chunk_key,
};

/// The size from which a log entry is written from its own buffer, instead of a copy in the record.
const SPLICED_OP_BYTES_MIN: usize = 1 << 20;

/// A checkpoint that was added to a batch.
pub(crate) struct WrittenCheckpoint {
    pub(super) cell: Arc<QueueCell>,
    pub(super) number: u64,
    /// The last op that it and the earlier checkpoints cover. A later one may be sealed before this
    /// one is synced, and must not shorten the log until it is synced itself.
    pub(super) retired: OpIndex,
    /// The generation in which it was created.
    pub(super) generation: Generation,
    /// The bodies that its chunks in the batch lack.
    pub(super) tails: Vec<ChunkTail>,
}

/// Returns whether a write is a note: log metadata without an op index.
pub(super) fn is_note(write: &LogWrite) -> bool {
    matches!(write, LogWrite::Begins { .. } | LogWrite::Life(_) | LogWrite::Ends)
}

/// Adds a replica's writes to a batch. Returns the blocks that the record holds in chunk form, with
/// the positions of their entries.
pub(super) fn encode_replica_writes(
    batch: &mut Batch,
    cell: &QueueCell,
    writes: Vec<ReplicaWrite>,
    bodies: &mut WrittenBodies,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Vec<(Position, LoggedChunk)>, StoreError> {
    let journal = &cell.journal;
    let mut log_writes = Vec::new();
    for write in writes {
        match write {
            ReplicaWrite::Log(more) => log_writes.push(more),
            ReplicaWrite::Chunk { chunk, to } => {
                let target = match (to, journal.slot()) {
                    (ChunkDestination::SameSlot, Some(target)) => target,
                    (to, _) => {
                        let first = to == ChunkDestination::NewSlot { first: true };
                        incoming_slot(batch, journal, first, slot)?
                    }
                };
                batch.chunks.push(chunk_put(target, chunk));
            }
            ReplicaWrite::Relocating | ReplicaWrite::Relocated => {}
            ReplicaWrite::Abandon => batch.dropped_slots.extend(journal.take_incoming()),
            ReplicaWrite::Replace { head, state, from } => {
                let target = match (from, journal.slot()) {
                    (ChunkDestination::SameSlot, Some(target)) => {
                        // The log restarts at this base, whatever older records contain.
                        log_writes.push(LogWrite::Begins { life: head.life, base: head.base });
                        target
                    }
                    (from, before) => {
                        // The earlier writes belong to the replica that is being replaced.
                        log_writes.clear();
                        batch.dropped_slots.extend(before);
                        replacement_slot(batch, journal, from, slot)?
                    }
                };
                let mut bytes = replica_head(cell.id, &head);
                bytes.extend_from_slice(&state);
                batch.checkpoints.push((target, bytes));
                journal.reset(Scope::Data, Some(target));
            }
        }
    }
    if log_writes.is_empty() {
        return Ok(Vec::new());
    }
    if log_writes.iter().any(is_note) {
        journal.count_note();
    }
    let target = slot_of(batch, cell, slot)?;
    let record = &mut batch.record;
    let start = record.len();
    record.extend_from_slice(&[0; ENTRY_HEAD]);
    record.push(REPLICA_ENTRY);
    let spliced_before = bodies.spliced_bytes();
    let spliced_from =
        if bodies.splices(SPLICED_OP_BYTES_MIN) { SPLICED_OP_BYTES_MIN } else { usize::MAX };
    let mut chunks = Vec::new();
    for op in encode_writes_without(&log_writes, spliced_from, record) {
        if let Some(mut chunk) = find_chunk(op.bytes) {
            let offset = op.offset + bodies.spliced_bytes();
            chunk.bytes = offset + chunk.bytes.start..offset + chunk.bytes.end;
            chunks.push((op.position, chunk));
        }
        if op.bytes.len() >= spliced_from {
            bodies.splice(op.offset, Bytes::from_owner(Arc::clone(op.bytes)));
        }
    }
    end_spliced_entry(record, start, target, bodies.spliced_bytes() - spliced_before);
    Ok(chunks)
}

/// Returns the slot of a completed snapshot, and allocates one if the snapshot had no chunks.
fn replacement_slot(
    batch: &mut Batch,
    state: &JournalState,
    from: ChunkDestination,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    let target = state.take_incoming();
    if let (ChunkDestination::NewSlot { first: false }, Some(target)) = (from, target) {
        return Ok(target);
    }
    batch.dropped_slots.extend(target);
    slot()
}

/// Returns the slot of the incoming snapshot. The `first` chunk drops any earlier unfinished one.
fn incoming_slot(
    batch: &mut Batch,
    state: &JournalState,
    first: bool,
    slot: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if first {
        batch.dropped_slots.extend(state.take_incoming());
    }
    if let Some(target) = state.incoming() {
        return Ok(target);
    }
    let target = slot()?;
    state.set_incoming(target);
    batch.checkpoints.push((target, incoming_head()));
    Ok(target)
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
    let target = slot_of(batch, cell, slot)?;
    let start = batch.record.len();
    batch.record.extend_from_slice(&[0; ENTRY_HEAD]);
    batch.record.push(PRODUCERS_ENTRY);
    update.write(&mut batch.record);
    end_entry(&mut batch.record, start, target);
    // The record must stay until a checkpoint has the positions.
    cell.journal.count_note();
    Ok(())
}

/// Adds a checkpoint and its chunks to a batch. `state` initially holds the checkpoint's header.
pub(super) fn put_checkpoint(
    batch: &mut Batch,
    slot: Slot,
    cell: &Arc<QueueCell>,
    mut state: Vec<u8>,
    checkpoint: Checkpoint,
    bodies: DetachedBodies,
    generation: Generation,
) -> WrittenCheckpoint {
    state.extend_from_slice(&checkpoint.state);
    batch.checkpoints.push((slot, state));
    let tails =
        (batch.chunks.len()..).zip(bodies).map(|(chunk, pieces)| ChunkTail { chunk, pieces });
    let tails = tails.filter(|tail| !tail.pieces.is_empty()).collect();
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
            ChunkBytes::InRecord(location) => in_record(location),
        },
    }));
    batch.dropped_chunks.extend(checkpoint.dropped.into_iter().map(|id| chunk_key(slot, id)));
    cell.journal.note_retired(checkpoint.retires);
    WrittenCheckpoint {
        cell: Arc::clone(cell),
        number: checkpoint.number,
        retired: cell.journal.retired(),
        generation,
        tails,
    }
}

fn in_record(ChunkLocation { gcn, at, len, bodies }: ChunkLocation) -> ChunkData {
    let part = |at, len| RecordPart { gcn: Gcn(gcn), at, len };
    match bodies {
        None => ChunkData::InRecord(part(at, len)),
        Some((bodies_at, bytes)) => ChunkData::Joined(part(at, len), part(bodies_at, bytes)),
    }
}

/// Returns a queue's slot. A queue without one gets it in this batch, with a checkpoint that names
/// the queue.
pub(super) fn slot_of(
    batch: &mut Batch,
    cell: &QueueCell,
    allocate: &mut dyn FnMut() -> Result<Slot, StoreError>,
) -> Result<Slot, StoreError> {
    if let Some(target) = cell.journal.slot() {
        return Ok(target);
    }
    let target = allocate()?;
    cell.journal.set_slot(target);
    batch.checkpoints.push((target, head(cell.id)));
    Ok(target)
}
