//! Garbage collection of segments and blob files.
//!
//! A segment is free once it holds no live data. RocksDB deletes a dead blob file only after a
//! compaction has seen the dropped keys, and an idle store triggers no compaction, so this module
//! does. A few old chunks can retain many files of either kind; they are rewritten one at a time,
//! with the same key and content.

use std::path::PathBuf;

use super::chunk_data::{self, ChunkLocation};
use super::columns::Column;
use super::db::store_error;
use super::{RocksStore, required_value};
use crate::segments::{Kind, SPARE};
use crate::{ChunkKey, ReadError, StoreError, StoredItem, frame, keys};

/// The maximum number of old chunks to consider per call, which bounds memory use.
const CHUNKS_PER_PASS: usize = 10_000;

/// Less garbage than this is not worth collecting.
const GARBAGE_BYTES_MIN: u64 = 128 << 20;

/// The result of a garbage collection pass.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GcReport {
    /// Chunks rewritten.
    pub chunks: u64,
    /// Bytes rewritten.
    pub bytes: u64,
    /// The estimated size of the dropped values whose keys were compacted away.
    pub compacted: u64,
    /// Corrupt chunks skipped. Reading one reports the corruption.
    pub damaged: u64,
}

pub(super) fn collect(store: &RocksStore, bytes: u64) -> Result<GcReport, StoreError> {
    remove_surplus(store)?;
    let compacted = compact_dropped(store, GARBAGE_BYTES_MIN);
    let mut done = GcReport { compacted, ..GcReport::default() };
    rewrite_sparse(store, GARBAGE_BYTES_MIN, bytes, &mut done)?;
    let garbage = store.db.property(Column::Chunk, "rocksdb.live-blob-file-garbage-size");
    let all = blob_bytes(store, Column::Chunk);
    if garbage < GARBAGE_BYTES_MIN || garbage < all / 2 {
        return Ok(done);
    }
    rewrite_oldest(store, bytes, &mut done)?;
    Ok(done)
}

/// Deletes free segments beyond the spares.
pub(super) fn remove_surplus(store: &RocksStore) -> Result<(), StoreError> {
    let mut surplus = {
        let mut writer = store.writer.lock();
        store.ensure_running()?;
        // The writes that freed the segments must be durable first.
        store.sync_newest().map_err(|error| store.stop(error))?;
        writer.chunks.release_dropped();
        writer.log.segments.take_surplus(SPARE)
    };
    surplus.append(&mut store.data.lock().take_surplus(SPARE));
    remove_files(surplus)
}

/// Deletes all free chunk segments, including the spares.
pub(super) fn remove_spare(store: &RocksStore) -> Result<(), StoreError> {
    remove_surplus(store)?;
    let spare = store.data.lock().take_surplus(0);
    remove_files(spare)
}

fn remove_files(paths: Vec<PathBuf>) -> Result<(), StoreError> {
    for path in paths {
        let removed = std::fs::remove_file(path);
        removed.map_err(|e| StoreError::from_io("removing a free segment", &e))?;
    }
    Ok(())
}

/// Compacts each column family whose dropped values are at least `from` bytes and a quarter of its
/// blobs, and returns their estimated size. Blob values are neither read nor written.
pub(super) fn compact_dropped(store: &RocksStore, from: u64) -> u64 {
    let mut compacted = 0;
    for column in [Column::Chunk, Column::Body] {
        let garbage = uncompacted_garbage(store, column);
        if garbage >= from && garbage >= blob_bytes(store, column) / 4 {
            store.db.compact_column(column);
            compacted += garbage;
        }
    }
    compacted
}

fn blob_bytes(store: &RocksStore, column: Column) -> u64 {
    store.db.property(column, "rocksdb.live-blob-file-size")
}

/// Estimates the blob bytes of dropped values that no compaction has seen, from the share of
/// dropped keys.
fn uncompacted_garbage(store: &RocksStore, column: Column) -> u64 {
    let of = |name: &str| store.db.property(column, name);
    let deleted =
        of("rocksdb.num-deletes-active-mem-table") + of("rocksdb.num-deletes-imm-mem-tables");
    // RocksDB's estimate counts neither a tombstone nor the key that it deletes.
    let total_keys = of("rocksdb.estimate-num-keys") + deleted;
    let dropped = match column {
        // RocksDB's counters miss range deletions, so compare with the live count.
        Column::Chunk => total_keys.saturating_sub(store.writer.lock().chunks.count_in_database()),
        _ => deleted,
    };
    let part = dropped as f64 / total_keys.max(1) as f64;
    (blob_bytes(store, column) as f64 * part) as u64
}

/// Rewrites the oldest chunks. They are in the oldest blob files, which hold the most garbage.
pub(super) fn rewrite_oldest(
    store: &RocksStore,
    bytes: u64,
    done: &mut GcReport,
) -> Result<(), StoreError> {
    let oldest = store.writer.lock().chunks.oldest(CHUNKS_PER_PASS);
    rewrite_all(store, &oldest, bytes, done)
}

/// Moves the chunks out of sparse segments if those hold at least `from` bytes of garbage.
pub(super) fn rewrite_sparse(
    store: &RocksStore,
    from: u64,
    bytes: u64,
    done: &mut GcReport,
) -> Result<(), StoreError> {
    let (last, segment_bytes) = store.data.lock().last_number_and_size();
    let (sparse, sparse_in_log) = {
        let writer = store.writer.lock();
        let sparse = |kind, last, bytes| writer.chunks.in_sparse_segments(kind, last, bytes, from);
        let (in_use, log_segment_bytes) = writer.log.first_in_use_and_size();
        (
            sparse(Kind::Chunks, last, segment_bytes),
            sparse(Kind::Commits, in_use, log_segment_bytes),
        )
    };
    rewrite_all(store, &sparse, bytes, done)?;
    rewrite_all(store, &sparse_in_log, bytes, done)
}

fn rewrite_all(
    store: &RocksStore,
    keys: &[ChunkKey],
    bytes: u64,
    done: &mut GcReport,
) -> Result<(), StoreError> {
    for key in keys {
        if done.bytes >= bytes {
            break;
        }
        match rewrite(store, key) {
            Ok(Some(bytes)) => {
                done.chunks += 1;
                done.bytes += bytes;
            }
            Ok(None) => {}
            Err(ReadError::Store(error)) => return Err(error),
            Err(ReadError::Damaged { .. } | ReadError::Missing { .. }) => done.damaged += 1,
        }
    }
    Ok(())
}

fn rewrite(store: &RocksStore, key: &ChunkKey) -> Result<Option<u64>, ReadError> {
    store.ensure_running()?;
    let location = store.writer.lock().chunks.location(key).cloned();
    if let Some(retained @ (ChunkLocation::Segment(_) | ChunkLocation::Record(_))) = location {
        let rewritten = chunk_data::rewrite(store, key);
        drop(retained);
        return rewritten;
    }
    // Hold the lock until the write, so that the chunk cannot be dropped in between.
    let writer = store.writer.lock();
    store.ensure_running()?;
    if !writer.chunks.contains(key) {
        return Ok(None);
    }
    let (place, name) = (StoredItem::Chunk(*key), keys::chunk(key));
    let value = required_value(place, Column::Chunk, store.db.get(Column::Chunk, &name))?;
    frame::verify_chunk(place, &name, &value)?;
    let put = store.db.db.put_cf(store.db.handle(Column::Chunk), name, &value);
    put.map_err(|error| store.stop(store_error("collecting chunks", &error)))?;
    Ok(Some(value.len() as u64))
}
