//! Whether a batch keeps its contract. Both implementations ask before they write anything.

use crate::{Batch, ChunkData, ChunkPut, Gcn, StoreError};

/// A chunk's data is said to be where it is not.
pub(crate) const NOT_IN_RECORD: StoreError =
    StoreError::Misuse("a chunk is in a record that does not have it");

/// Bytes that a record may have, checksum and framing left aside. RocksDB leaves a larger value out of its batch, and its C
/// interface says nothing of that.
const RECORD_BYTES_MAX: usize = u32::MAX as usize - 1024;

/// Refuses a batch that breaks the contract; `last` is the number of the batch before it.
pub(crate) fn check(batch: &Batch, last: Gcn) -> Result<(), StoreError> {
    if batch.record.len() > RECORD_BYTES_MAX {
        return Err(StoreError::Misuse("a group commit has more than 4 GiB"));
    }
    if batch.retire_upto.is_some_and(|upto| upto > last) {
        return Err(StoreError::Misuse("a record is retired that was not written yet"));
    }
    if batch.dropped_chunks.iter().any(|key| key.gcn > last) {
        return Err(StoreError::Misuse("a chunk is dropped that was not written yet"));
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
        return Err(StoreError::Misuse("two chunks of a batch begin at the same position"));
    }
    if has_duplicates(batch.dropped_chunks.iter().copied()) {
        return Err(StoreError::Misuse("a chunk is dropped twice"));
    }
    if has_duplicates(batch.body_refs.iter().copied()) {
        return Err(StoreError::Misuse("a slot refers twice to one body"));
    }
    if has_duplicates(batch.released_refs.iter().copied()) {
        return Err(StoreError::Misuse("a reference is released twice"));
    }
    let referred = |id| batch.body_refs.iter().any(|body_ref| body_ref.id == id);
    if !batch.bodies.iter().all(|body| referred(body.id)) {
        return Err(StoreError::Misuse("a body comes without a reference"));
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
