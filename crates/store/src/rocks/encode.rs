//! Encodes a [`Batch`] as one RocksDB write batch. Keys of records and references are written once
//! and removed with `SingleDelete`, so that write and tombstone cancel out. Other keys use
//! `Delete`.

use std::collections::BTreeSet;

use rocksdb::WriteBatch;

use super::chunk_data::{self, ChunkLocation};
use super::columns::Column;
use super::db::{Db, Scan};
use super::ref_keys::{self, REF_KEY};
use super::{Writer, mark};
use crate::keys;
use crate::{Batch, BodyId, BodyPut, BodyRef, ChunkKey, ChunkPut, Gcn, Slot, StoreError, frame};

/// A dropped slot with more chunks than this is removed by range. A range tombstone slows every
/// read until the next flush, while a point delete costs only once.
const POINT_DELETES_MAX: usize = 256;

/// Extra capacity for the marks and the retired records of a typical batch.
const FRAMING: usize = 1024;

/// Extra capacity for the keys, checksums and index of a new chunk.
const CHUNK_FRAMING: usize = 256;

/// The same for a checkpoint or a dropped chunk.
const KEY_FRAMING: usize = 64;

/// The changes to apply to the in-memory state once a batch is written.
pub(super) struct Change {
    pub(super) gcn: Gcn,
    pub(super) record_bytes: usize,
    pub(super) new_chunks: Vec<(ChunkKey, ChunkLocation)>,
    pub(super) dropped_chunks: Vec<ChunkKey>,
    pub(super) dropped_slots: Vec<Slot>,
    pub(super) retire_upto: Option<Gcn>,
    pub(super) has_refs: bool,
}

/// Encodes `batch`. `locations` has one entry per chunk; data outside the database is already
/// stored.
pub(super) fn encode(
    db: &Db,
    writer: &Writer,
    batch: Batch,
    locations: Vec<ChunkLocation>,
) -> Result<(WriteBatch, Change), StoreError> {
    let gcn = writer.last.next();
    let ops = WriteBatch::with_capacity_bytes(capacity_for(&batch));
    let mut encoder = Encoder { db, writer, ops };
    // Every batch writes a record, even an empty one, so that the last log key is the last GCN.
    let record_bytes = encoder.record(gcn, batch.record);
    let new_chunks: Vec<ChunkKey> = batch.chunks.iter().map(|chunk| chunk.key(gcn)).collect();
    for (chunk, location) in batch.chunks.into_iter().zip(&locations) {
        encoder.chunk(chunk, location, gcn);
    }
    batch.dropped_chunks.iter().for_each(|key| encoder.drop_chunk(key));
    for (slot, state) in batch.checkpoints {
        encoder.checkpoint(slot, state);
    }
    batch.bodies.into_iter().for_each(|body| encoder.body(body));
    batch.body_refs.iter().for_each(|reference| encoder.body_ref(*reference));
    let mut released: BTreeSet<BodyRef> = batch.released_refs.iter().copied().collect();
    for slot in &batch.dropped_slots {
        encoder.drop_slot(*slot, &new_chunks, &batch.dropped_chunks);
        released.extend(encoder.refs_of(*slot, &batch.body_refs)?);
    }
    encoder.release(&released, &batch.body_refs)?;
    if let Some(upto) = batch.retire_upto {
        encoder.retire(upto);
    }
    if let Some(logged) = writer.log.last() {
        encoder.put(Column::Default, mark::LOGGED, &logged.0.to_be_bytes());
    }
    let change = Change {
        gcn,
        record_bytes,
        new_chunks: new_chunks.into_iter().zip(locations).collect(),
        dropped_chunks: batch.dropped_chunks,
        dropped_slots: batch.dropped_slots,
        retire_upto: batch.retire_upto,
        has_refs: !batch.body_refs.is_empty(),
    };
    Ok((encoder.ops, change))
}

/// Estimates the size of the encoded batch. A buffer that grows holds all data twice meanwhile.
fn capacity_for(batch: &Batch) -> usize {
    let n_keys = batch.dropped_chunks.len() + batch.checkpoints.len();
    batch.bytes() as usize + batch.chunks.len() * CHUNK_FRAMING + n_keys * KEY_FRAMING + FRAMING
}

struct Encoder<'a> {
    db: &'a Db,
    writer: &'a Writer,
    ops: WriteBatch,
}

impl Encoder<'_> {
    fn put(&mut self, column: Column, key: &[u8], value: &[u8]) {
        self.ops.put_cf(self.db.handle(column), key, value);
    }

    fn single_delete(&mut self, column: Column, key: &[u8]) {
        self.ops.single_delete_cf(self.db.handle(column), key);
    }

    /// Deletes a key that may have been written more than once, for example by garbage collection.
    fn delete(&mut self, column: Column, key: &[u8]) {
        self.ops.delete_cf(self.db.handle(column), key);
    }

    fn record(&mut self, gcn: Gcn, mut record: Vec<u8>) -> usize {
        let name = gcn.0.to_be_bytes();
        frame::seal(&name, &mut record);
        self.put(Column::Log, &name, &record);
        record.len()
    }

    fn chunk(&mut self, mut chunk: ChunkPut, location: &ChunkLocation, gcn: Gcn) {
        let name = keys::chunk(&chunk.key(gcn));
        let data = location.address();
        match location {
            ChunkLocation::Database => {
                let mut value = chunk.data.take_bytes();
                frame::seal_chunk(&name, &chunk.index, &mut value);
                self.put(Column::Chunk, &name, &value);
            }
            ChunkLocation::Segment(_) => {}
            ChunkLocation::Record(_) => {
                let pointer = chunk_data::seal_pointer(&name, &chunk.index, data);
                self.put(Column::Chunk, &name, &pointer);
            }
        }
        self.put(Column::ChunkIndex, &name, &frame::seal_index(&name, &chunk.index, data));
    }

    fn drop_chunk(&mut self, key: &ChunkKey) {
        let name = keys::chunk(key);
        if !matches!(self.writer.chunks.location(key), Some(ChunkLocation::Segment(_))) {
            self.delete(Column::Chunk, &name);
        }
        self.delete(Column::ChunkIndex, &name);
    }

    fn checkpoint(&mut self, slot: Slot, mut state: Vec<u8>) {
        let name = slot.0.to_be_bytes();
        frame::seal(&name, &mut state);
        self.put(Column::Checkpoint, &name, &state);
    }

    fn body(&mut self, mut body: BodyPut) {
        frame::seal(&body.id.0, &mut body.data);
        self.put(Column::Body, &body.id.0, &body.data);
    }

    fn body_ref(&mut self, reference: BodyRef) {
        self.put(Column::BodyRef, &ref_keys::by_body(reference.id, reference.slot), &[]);
        self.put(Column::BodyRef, &ref_keys::by_slot(reference.id, reference.slot), &[]);
    }

    /// Deletes the checkpoint and chunks of a slot. `new` and `dropped` are the chunks of this
    /// batch.
    fn drop_slot(&mut self, slot: Slot, new: &[ChunkKey], dropped: &[ChunkKey]) {
        self.delete(Column::Checkpoint, &slot.0.to_be_bytes());
        let new = new.iter().filter(|key| key.slot == slot);
        new.for_each(|key| self.drop_chunk(key));
        let chunks = &self.writer.chunks;
        if chunks.keys_of(slot).nth(POINT_DELETES_MAX).is_none() {
            let left = chunks.keys_of(slot).filter(|key| !dropped.contains(key));
            left.for_each(|key| self.drop_chunk(&key));
            return;
        }
        for (first, last) in chunks.ranges_of(slot) {
            let end = after(&last);
            for column in [Column::Chunk, Column::ChunkIndex] {
                self.ops.delete_range_cf(self.db.handle(column), first.as_slice(), end.as_slice());
            }
        }
    }

    /// Returns a slot's references, both stored and in this batch.
    fn refs_of(&self, slot: Slot, new: &[BodyRef]) -> Result<Vec<BodyRef>, StoreError> {
        let mut refs: Vec<BodyRef> =
            new.iter().filter(|reference| reference.slot == slot).copied().collect();
        if self.writer.has_refs {
            let (first, end) = refs_of_slot(slot);
            self.db.scan(Column::BodyRef, (&first, Some(&end)), &mut |name, _| {
                let (id, slot) = ref_keys::parse_by_slot(name).ok_or_else(malformed_ref)?;
                refs.push(BodyRef { id, slot });
                Ok(Scan::Continue)
            })?;
        }
        Ok(refs)
    }

    /// Deletes references, and the bodies that are left without any.
    fn release(&mut self, released: &BTreeSet<BodyRef>, new: &[BodyRef]) -> Result<(), StoreError> {
        for removed in released {
            self.single_delete(Column::BodyRef, &ref_keys::by_body(removed.id, removed.slot));
            self.single_delete(Column::BodyRef, &ref_keys::by_slot(removed.id, removed.slot));
        }
        // The set is ordered by body, so `dedup` removes all duplicates.
        let mut bodies: Vec<BodyId> = released.iter().map(|removed| removed.id).collect();
        bodies.dedup();
        for id in bodies {
            let kept = |reference: &BodyRef| reference.id == id && !released.contains(reference);
            if !new.iter().any(kept) && !self.is_referenced(id, released)? {
                self.delete(Column::Body, &id.0);
            }
        }
        Ok(())
    }

    fn is_referenced(&self, id: BodyId, released: &BTreeSet<BodyRef>) -> Result<bool, StoreError> {
        let first = ref_keys::by_body(id, Slot(0));
        let end = after(&ref_keys::by_body(id, Slot(u64::MAX)));
        let mut referenced = false;
        self.db.scan(Column::BodyRef, (&first, Some(&end)), &mut |name, _| {
            let (id, slot) = ref_keys::parse_by_body(name).ok_or_else(malformed_ref)?;
            referenced = !released.contains(&BodyRef { id, slot });
            Ok(if referenced { Scan::Stop } else { Scan::Continue })
        })?;
        Ok(referenced)
    }

    fn retire(&mut self, upto: Gcn) {
        let db = self.db;
        let ops = &mut self.ops;
        for gcn in self.writer.window.upto(upto) {
            ops.single_delete_cf(db.handle(Column::Log), gcn.0.to_be_bytes());
        }
        let retired = upto.max(self.writer.retired);
        self.put(Column::Default, mark::RETIRED, &retired.0.to_be_bytes());
    }
}

/// Returns the smallest key greater than `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    let mut after = key.to_vec();
    after.push(0);
    after
}

/// Returns the key range of a slot's references.
pub(super) fn refs_of_slot(slot: Slot) -> ([u8; REF_KEY], Vec<u8>) {
    let end = after(&ref_keys::by_slot(BodyId([0xff; 16]), slot));
    (ref_keys::by_slot(BodyId([0; 16]), slot), end)
}

pub(super) fn malformed_ref() -> StoreError {
    StoreError::corrupt("a reference to a shared body", "malformed key")
}
