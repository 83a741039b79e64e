//! Persistent storage for messages and for the Raft log.
//!
//! [`MessageStore`] defines the contract of the message store. `RocksStore` implements it on disk
//! and [`MemoryStore`] in memory, for tests and simulations; both pass the same conformance suite.
//! The store sees only opaque bytes and slots, each of which identifies one queue replica.
//!
//! It holds three kinds of data, from newest to oldest:
//!
//! - A **record** holds the ops of all queues in one group commit, in order, as a single value.
//! - A **chunk** holds messages of one queue that outlived their records, and has a small index
//!   entry.
//! - A **checkpoint** holds the state of a slot's queue, which replaces its ops in retired records.
//!
//! The caller decides when to retire records. A large body can be stored once for several queues,
//! with one reference per queue.
//!
//! [`MetaStore`] holds the Raft log, vote and snapshot. `docs/internals/storage.md` describes the
//! formats and recovery.
//!
//! *Invariant:* this crate does not know AMQP.
#![forbid(unsafe_code)]

mod batch;
#[cfg(feature = "rocksdb")]
mod commit_log;
mod error;
#[cfg(feature = "rocksdb")]
pub mod failpoint;
mod frame;
mod histogram;
mod keys;
mod memory;
mod message_store;
mod meta;
pub mod raw_log;
mod read_fault;
mod renamed;
mod rescue;
#[cfg(feature = "rocksdb")]
mod rocks;
#[cfg(feature = "rocksdb")]
mod salvage;
#[cfg(feature = "rocksdb")]
mod segments;
mod stats;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

#[doc(hidden)]
pub use batch::ChunkTail;
pub use batch::{
    Batch, BodyId, BodyPut, BodyRef, ChunkData, ChunkIndex, ChunkKey, ChunkPut, Gcn, RecordPart,
    Slot, Splice, StoreId,
};
pub use error::{ReadError, StoreError, StoredItem};
pub use histogram::{BUCKETS, GROUP_BOUNDS_BYTES, Histogram, LATENCY_BOUNDS_MICROS, Recorder};
pub use memory::MemoryStore;
pub use message_store::MessageStore;
#[cfg(feature = "rocksdb")]
pub use meta::RocksMeta;
pub use meta::{MemoryMeta, MetaError, MetaKey, MetaSnapshot, MetaStore};
#[doc(hidden)]
pub use read_fault::ReadFault;
pub use renamed::*;
#[cfg(feature = "rocksdb")]
#[doc(hidden)]
pub use rocks::WrittenBatch;
#[cfg(feature = "rocksdb")]
pub use rocks::{
    BackupReport, CheckReport, Corruption, GcReport, OpenReport, RepairReport, RocksOptions,
    RocksStore, StagingDir, check_directory, open_files_max, repair, restore,
};
pub use stats::StoreStats;
#[doc(hidden)]
pub use {meta::MetaContent, rescue::SlotRescue};
#[cfg(feature = "rocksdb")]
#[doc(hidden)]
pub use {meta::MetaRepair, rocks::repair_with_rescue};

use std::time::Duration;

/// The version of the on-disk format. Opening a store upgrades an older format and rejects a newer
/// one.
///
/// - 1: everything is in RocksDB.
/// - 2: records and large chunks are in segments.
/// - 3: chunks may be ranges of records.
pub const FORMAT: u32 = 3;

/// Slots are reserved on disk in steps of this size, so that allocating one rarely waits for an
/// fsync. A restart skips the rest of the step; 2^64 slots last for 2^54 restarts.
pub const SLOT_STEP: u64 = 1024;

/// The maximum time by which the fsynced durable marker lags the log while the store is busy. It
/// bounds the data that a corrupt log tail can lose undetected after power loss. Each marker update
/// costs one more disk write.
pub const MARKER_EVERY: Duration = Duration::from_millis(100);

/// A write that takes this long counts as stalled; normally it only copies to the page cache.
pub const SLOW_WRITE: Duration = Duration::from_millis(100);
