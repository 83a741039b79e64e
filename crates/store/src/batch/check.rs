//! Validates a batch against the contract of [`Batch`]. Both stores do so before writing.

use crate::{Batch, ChunkData, ChunkPut, Gcn, StoreError};

/// The error for a chunk that refers to a range that its record does not contain.
pub(crate) const NOT_IN_RECORD: StoreError =
    StoreError::Misuse("chunk refers to a range outside its record");

/// The maximum size of a record, excluding checksum and framing. RocksDB omits a larger value from
/// its write batch, and its C API reports no error.
pub(crate) const RECORD_BYTES_MAX: usize = u32::MAX as usize - 1024;

/// Rejects a batch that breaks the contract. `last` is the previous group commit.
pub(crate) fn check(batch: &Batch, last: Gcn) -> Result<(), StoreError> {
    if batch.record.len() > RECORD_BYTES_MAX {
        return Err(StoreError::Misuse("group commit exceeds 4 GiB"));
    }
    if batch.retire_upto.is_some_and(|upto| upto > last) {
        return Err(StoreError::Misuse("cannot retire an unwritten record"));
    }
    if batch.dropped_chunks.iter().any(|key| key.gcn > last) {
        return Err(StoreError::Misuse("cannot drop an unwritten chunk"));
    }
    let written = |chunk: &ChunkPut| match chunk.data {
        ChunkData::InRecord(part) => part.gcn <= last,
        ChunkData::Joined(first, second) => first.gcn == second.gcn && first.gcn <= last,
        ChunkData::Bytes(_) => true,
    };
    if !batch.chunks.iter().all(written) {
        return Err(NOT_IN_RECORD);
    }
    if has_duplicates(batch.chunks.iter().map(|chunk| chunk.key(Gcn(0)))) {
        return Err(StoreError::Misuse("two chunks in a batch start at the same position"));
    }
    if has_duplicates(batch.dropped_chunks.iter().copied()) {
        return Err(StoreError::Misuse("chunk is dropped twice"));
    }
    if has_duplicates(batch.body_refs.iter().copied()) {
        return Err(StoreError::Misuse("duplicate reference from a slot to a body"));
    }
    if has_duplicates(batch.released_refs.iter().copied()) {
        return Err(StoreError::Misuse("reference is released twice"));
    }
    let referred = |id| batch.body_refs.iter().any(|body_ref| body_ref.id == id);
    if !batch.bodies.iter().all(|body| referred(body.id)) {
        return Err(StoreError::Misuse("new body has no reference"));
    }
    Ok(())
}

fn has_duplicates<T: Ord>(items: impl ExactSizeIterator<Item = T>) -> bool {
    if items.len() < 2 {
        return false;
    }
    let mut items: Vec<T> = items.collect();
    items.sort_unstable();
    items.windows(2).any(|pair| pair[0] == pair[1])
}
