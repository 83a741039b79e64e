//! Store statistics, for metrics and for deciding when to retire records.

use crate::{Gcn, Histogram};

/// Counters since the store was opened, and current sizes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct StoreStats {
    /// The last group commit that was written.
    pub written: Gcn,
    /// The last group commit that was fsynced.
    pub durable: Gcn,
    /// The last record that was retired.
    pub retired: Gcn,
    /// Batches written.
    pub writes: u64,
    /// Payload bytes written.
    pub written_bytes: u64,
    /// Payload bytes per batch (bounds: [`crate::GROUP_BOUNDS_BYTES`]).
    pub group_bytes: Histogram,
    /// Fsync latency in microseconds (bounds: [`crate::LATENCY_BOUNDS_MICROS`]). Its count is the
    /// number of syncs that reached the disk.
    pub sync_micros: Histogram,
    /// Unretired records, including empty ones.
    pub window_records: u64,
    /// Bytes of unretired records, including framing.
    pub window_bytes: u64,
    /// Chunks in the store.
    pub chunks: u64,
    /// Chunks read back.
    pub chunk_reads: u64,
    /// Bytes of the chunks read back.
    pub chunk_read_bytes: u64,
    /// Writes that took at least [`crate::SLOW_WRITE`], because of RocksDB write stalls or a slow
    /// disk.
    pub slow_writes: u64,
    /// Total duration of the slow writes, in microseconds.
    pub slow_write_micros: u64,
    /// Whether RocksDB is currently blocking writes.
    pub writes_stopped: bool,
    /// Whether RocksDB is currently throttling writes.
    pub writes_delayed: bool,
    /// Bytes in memtables.
    pub memory_bytes: u64,
    /// Bytes of live tables, blob files and chunk segments. Excludes the write-ahead log and the
    /// commit log.
    pub disk_bytes: u64,
}
