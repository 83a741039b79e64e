//! Garbage collection of RocksDB's files.
//!
//! RocksDB deletes a write-ahead log only after a flush, and dropped values only after a compaction
//! has seen their keys. A quiet store triggers neither, so this module does. A blob file is deleted
//! only when all of it is dead, so the chunks in sparse ones are written again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::{GcReport, Pass};
use crate::rocks::chunk_data::COLLECTING;
use crate::rocks::columns::{BLOB_BYTES_MIN, COLUMNS, Column};
use crate::rocks::db::store_error;
use crate::rocks::{RocksStore, required_value};
use crate::{ChunkKey, Gcn, ReadError, StoreError, StoredItem, frame, keys};

/// The maximum number of old chunks to consider per pass, which bounds memory use.
const CHUNKS_PER_PASS: usize = 10_000;

/// The approximate size of an index entry with its key, in bytes.
const INDEX_ENTRY_BYTES: u64 = 128;

/// The average rate at which a quiet store compacts one column family, in bytes per second.
const COMPACTED_PER_SECOND: u64 = 4 << 20;

/// The shortest pause between two such compactions, in seconds.
const COMPACTION_PAUSE_SECONDS: u64 = 8;

/// The progress of collecting RocksDB's files.
#[derive(Debug, Default)]
pub(super) struct DatabaseCollector {
    /// For each column family by name: the last group commit before its last compaction, and the
    /// earliest time of the next.
    compacted: HashMap<&'static str, (Gcn, Instant)>,
    /// The rewrite of all blobs that is in progress.
    round: Option<Round>,
    /// The blob garbage that the last round left, for example behind a corrupt chunk.
    left: u64,
}

/// A rewrite of the chunks in blob files, oldest first.
#[derive(Debug)]
struct Round {
    /// The last chunk that was visited.
    after: Option<ChunkKey>,
    /// The last group commit before the round.
    upto: Gcn,
}

impl DatabaseCollector {
    pub(super) fn collect(
        &mut self,
        store: &RocksStore,
        pass: &Pass,
        done: &mut GcReport,
    ) -> Result<(), StoreError> {
        done.compacted += compact_dropped(store, pass.large);
        let memtables = COLUMNS.map(|it| store.db.property(it, "rocksdb.cur-size-all-mem-tables"));
        let can_flush = memtables.iter().sum::<u64>() <= pass.room;
        if pass.is_quiet && can_flush {
            if write_ahead_log_bytes(store) >= pass.small {
                flush(store)?;
            }
            for column in [Column::Log, Column::Chunk, Column::ChunkIndex, Column::Checkpoint] {
                done.compacted += self.compact_stale(store, column, pass)?;
            }
        }
        self.plan_round(store, pass);
        if can_flush
            && let Some(round) = self.round.as_mut()
            && round.advance(store, pass.budget, done)?
        {
            store.db.compact_column(Column::Chunk);
            (self.round, self.left) = (None, blob_garbage(store));
        }
        Ok(())
    }

    /// Compacts a column family if a twelfth of its files may be garbage, and returns that amount.
    /// With the quarter that blob files may keep, two thirds of the files are live.
    fn compact_stale(
        &mut self,
        store: &RocksStore,
        column: Column,
        pass: &Pass,
    ) -> Result<u64, StoreError> {
        let tables = || store.db.property(column, "rocksdb.live-sst-files-size");
        let size = tables() + blob_bytes(store, column);
        let last = store.writer.lock().last;
        let before = self.compacted.get(column.name());
        let is_due = before.is_none_or(|(gcn, from)| *gcn < last && *from <= pass.now);
        if !is_due || size < pass.small || tables() > pass.room {
            return Ok(0);
        }
        let garbage = stale_bytes_max(store, column)?.min(size);
        if garbage < pass.small.max(size / 12) {
            return Ok(0);
        }
        store.db.compact_column(column);
        let pause = (tables() / COMPACTED_PER_SECOND).max(COMPACTION_PAUSE_SECONDS);
        self.compacted.insert(column.name(), (last, pass.now + Duration::from_secs(pause)));
        Ok(garbage)
    }

    /// Starts a round if half of the blob bytes are garbage, or a quarter at rest.
    fn plan_round(&mut self, store: &RocksStore, pass: &Pass) {
        let upto = store.writer.lock().last;
        let all = blob_bytes(store, Column::Chunk);
        let garbage = blob_garbage(store);
        self.left = self.left.min(garbage);
        let min = if pass.is_at_rest { pass.small.max(all / 4) } else { pass.large.max(all / 2) };
        if garbage - self.left >= min {
            self.round.get_or_insert(Round { after: None, upto });
        }
    }
}

impl Round {
    /// Rewrites the next chunks until `done` reaches `budget`. Returns whether the round is over.
    fn advance(
        &mut self,
        store: &RocksStore,
        budget: u64,
        done: &mut GcReport,
    ) -> Result<bool, StoreError> {
        while done.bytes < budget {
            let mut oldest = store.writer.lock().chunks.oldest(self.after, CHUNKS_PER_PASS);
            oldest.retain(|key| key.gcn <= self.upto);
            if oldest.is_empty() {
                return Ok(true);
            }
            for key in oldest {
                match rewrite_blob(store, &key) {
                    Ok(Some(bytes)) => {
                        done.chunks += 1;
                        done.bytes += bytes;
                    }
                    Ok(None) => {}
                    Err(error) => {
                        store.skip_chunk(&key, &error)?;
                        done.damaged += 1;
                    }
                }
                self.after = Some(key);
                if done.bytes >= budget {
                    break;
                }
            }
        }
        Ok(false)
    }
}

/// Writes a chunk again if it is large enough for a blob file, and then returns its size.
fn rewrite_blob(store: &RocksStore, key: &ChunkKey) -> Result<Option<u64>, ReadError> {
    // Hold the lock until the write, so that the chunk cannot be dropped in between.
    let writer = store.writer.lock();
    store.ensure_running()?;
    if !writer.chunks.contains(key) {
        return Ok(None);
    }
    let place = StoredItem::Chunk(*key);
    let name = keys::chunk(key);
    let value = required_value(place, Column::Chunk, store.db.get(Column::Chunk, &name))?;
    if (value.len() as u64) < BLOB_BYTES_MIN {
        return Ok(None);
    }
    frame::verify_chunk(place, &name, &value)?;
    let put = store.db.db.put_cf(store.db.handle(Column::Chunk), name, &value);
    put.map_err(|error| store.stop(store_error(COLLECTING, &error)))?;
    Ok(Some(value.len() as u64))
}

/// Flushes all memtables, so that RocksDB deletes its write-ahead logs.
fn flush(store: &RocksStore) -> Result<(), StoreError> {
    for column in COLUMNS {
        let flushed = store.db.db.flush_cf(store.db.handle(column));
        flushed.map_err(|error| store.stop(store_error("flushing the memtables", &error)))?;
    }
    Ok(())
}

fn write_ahead_log_bytes(store: &RocksStore) -> u64 {
    let files = std::fs::read_dir(store.database()).into_iter().flatten().flatten();
    let logs = files.filter(|file| file.path().extension().is_some_and(|it| it == "log"));
    logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Returns an upper bound for the bytes that a compaction frees, from the number of entries that
/// are not live.
fn stale_bytes_max(store: &RocksStore, column: Column) -> Result<u64, StoreError> {
    let files = store.db.db.live_files().map_err(|e| store_error("listing the tables", &e))?;
    let files = files.iter().filter(|file| file.column_family_name == column.name());
    let entries = files.map(|file| file.num_entries).sum::<u64>()
        + store.db.property(column, "rocksdb.num-entries-active-mem-table");
    let writer = store.writer.lock();
    let (live, entry_bytes) = match column {
        Column::Chunk => (writer.chunks.count_in_database(), store.large_chunk_bytes as u64),
        Column::ChunkIndex => (writer.chunks.count(), INDEX_ENTRY_BYTES),
        Column::Log => (writer.window.len(), u64::MAX),
        // Neither the number nor the size of the live values is known.
        Column::Checkpoint | Column::Default | Column::Body | Column::BodyRef => (0, u64::MAX),
    };
    Ok(entries.saturating_sub(live).saturating_mul(entry_bytes))
}

fn blob_garbage(store: &RocksStore) -> u64 {
    store.db.property(Column::Chunk, "rocksdb.live-blob-file-garbage-size")
}

/// Compacts each column family whose dropped values are at least `from` bytes and a quarter of its
/// blobs, and returns their estimated size. Blob values are neither read nor written.
pub(in crate::rocks) fn compact_dropped(store: &RocksStore, from: u64) -> u64 {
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
