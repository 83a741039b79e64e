//! Making room. A segment is free when nothing in it is needed. A blob file goes when nothing in it is alive; that shows once
//! a compaction meets the keys of what was dropped, and where little is written after a queue was drained none comes by
//! itself. A few old chunks can hold many files of either kind; they are written again, with the same content under the same
//! key, one at a time.

use std::path::PathBuf;

use super::chunk_data::{self, ChunkLocation};
use super::columns::Column;
use super::db::store_error;
use super::{RocksStore, required_value};
use crate::segments::{Kind, SPARE};
use crate::{ChunkKey, ReadError, StoreError, StoredItem, frame, keys};

/// Chunks looked at in one call, so that sorting them costs little memory.
const CHUNKS_PER_PASS: usize = 10_000;

/// Less garbage than this is not worth reading anything for.
const GARBAGE_BYTES_MIN: u64 = 128 << 20;

/// What collecting did.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GcReport {
    /// Chunks that were written again.
    pub chunks: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Bytes of dropped values, about, whose keys were compacted away.
    pub compacted: u64,
    /// Damaged chunks that were stepped over; reading them tells.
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

/// Removes segments that nobody needs any more.
pub(super) fn remove_surplus(store: &RocksStore) -> Result<(), StoreError> {
    let mut surplus = {
        let mut writer = store.writer.lock();
        store.ensure_running()?;
        // What made them superfluous is durable then.
        store.sync_newest().map_err(|error| store.stop(error))?;
        writer.chunks.release_dropped();
        writer.log.segments.take_surplus(SPARE)
    };
    surplus.append(&mut store.data.lock().take_surplus(SPARE));
    remove_files(surplus)
}

/// Removes the files that wait for chunks to come.
pub(super) fn remove_spare(store: &RocksStore) -> Result<(), StoreError> {
    remove_surplus(store)?;
    let spare = store.data.lock().take_surplus(0);
    remove_files(spare)
}

fn remove_files(paths: Vec<PathBuf>) -> Result<(), StoreError> {
    for path in paths {
        let removed = std::fs::remove_file(path);
        removed.map_err(|e| StoreError::from_io("removing a file that nobody needs", &e))?;
    }
    Ok(())
}

/// Compacts the keys of what was dropped, where that is `from` bytes and a quarter of all at least; returns how many bytes
/// it is, about. Values in blob files are neither read nor written.
pub(super) fn compact_dropped(store: &RocksStore, from: u64) -> u64 {
    let mut compacted = 0;
    for column in [Column::Chunk, Column::Body] {
        let unseen = uncompacted_garbage(store, column);
        if unseen >= from && unseen >= blob_bytes(store, column) / 4 {
            store.db.compact_column(column);
            compacted += unseen;
        }
    }
    compacted
}

fn blob_bytes(store: &RocksStore, column: Column) -> u64 {
    store.db.property(column, "rocksdb.live-blob-file-size")
}

/// Bytes in blob files of values that are dropped, about, which no compaction has met: the part of the keys that are.
fn uncompacted_garbage(store: &RocksStore, column: Column) -> u64 {
    let of = |name: &str| store.db.property(column, name);
    let deleted =
        of("rocksdb.num-deletes-active-mem-table") + of("rocksdb.num-deletes-imm-mem-tables");
    // RocksDB's estimate counts neither the deletion nor what it deletes.
    let held = of("rocksdb.estimate-num-keys") + deleted;
    let dropped = match column {
        // Chunks that were dropped by range are in no count.
        Column::Chunk => held.saturating_sub(store.writer.lock().chunks.count_in_database()),
        _ => deleted,
    };
    let part = dropped as f64 / held.max(1) as f64;
    (blob_bytes(store, column) as f64 * part) as u64
}

/// The oldest are in the oldest blob files, which have most of the garbage.
pub(super) fn rewrite_oldest(
    store: &RocksStore,
    bytes: u64,
    done: &mut GcReport,
) -> Result<(), StoreError> {
    let oldest = store.writer.lock().chunks.oldest(CHUNKS_PER_PASS);
    rewrite_all(store, &oldest, bytes, done)
}

/// Empties segments of which little is needed, if `from` bytes are garbage.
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
    if let Some(held @ (ChunkLocation::Segment(_) | ChunkLocation::Record(_))) = location {
        let rewritten = chunk_data::rewrite(store, key);
        drop(held);
        return rewritten;
    }
    // Held to the end, so that the chunk is not dropped in between.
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
