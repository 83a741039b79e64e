//! The store on disk: RocksDB in a folder of its own, with a format file, a lock and a durable marker
//! beside it. Nothing outside this module and `meta` knows RocksDB. It has no threads but RocksDB's.
//!
//! A batch that is a record and nothing else, as most are, goes to the commit log. Any other goes to the database as a whole,
//! with its record, but for the data of large chunks, which is on disk before. What is not synced is always in one of the two
//! only: before the other is written, the one is synced. So a crash takes the end of all group commits and none from their
//! middle.
//!
//! What of a record outlives it can stay where it is: a chunk is a part of the record then, and keeps its file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::batch::check::check;
use crate::commit_log::CommitLog;
use crate::histogram::Recorder;
use crate::segments::{Kind, Segments, Span};
use crate::{
    Batch, BodyId, ChunkIndex, ChunkKey, GROUP_BOUNDS_BYTES, Gcn, LATENCY_BOUNDS_MICROS,
    MessageStore, ReadError, SLOT_STEP, SLOW_WRITE, Slot, StoreError, StoreId, StoreStats,
    StoredItem, failpoint, frame,
};

mod backup;
mod cause;
mod chunk_data;
mod chunks;
mod columns;
mod db;
pub(crate) mod directory;
mod encode;
mod gc;
mod inspect;
pub(crate) mod marker;
mod open;
mod ref_keys;
mod repair;
mod rewrite;
mod rollback;
mod staging;
#[cfg(test)]
mod tests;
mod walk;
mod window;

#[cfg(test)]
pub(crate) use tests::TempDir;

pub use backup::{BackupReport, restore};
pub use gc::GcReport;
pub use inspect::{CheckReport, Corruption, check as check_directory};
pub use open::OpenReport;
pub use repair::{RepairReport, repair};
pub use staging::StagingDir;

use chunk_data::ChunkLocation;
use chunks::Chunks;
use columns::Column;
use db::{Db, Scan, reading, store_error};
use marker::Marker;
use window::Window;

/// Keys of the default column family.
mod mark {
    pub(super) const FORMAT: &[u8] = b"format";
    pub(super) const ID: &[u8] = b"id";
    /// The last record in the commit log when a batch was written here: it was synced.
    pub(super) const LOGGED: &[u8] = b"logged";
    pub(super) const RETIRED: &[u8] = b"retired";
    pub(super) const SLOTS: &[u8] = b"slots";
}

/// How a store is opened.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RocksOptions {
    /// The identity of the store if it is made now; it should be random.
    pub new_id: StoreId,
    /// Size of one memory table of the records in the database in bytes; up to six are held, usually four. What is
    /// written and retired within four of them never reaches a table.
    pub log_buffer_bytes: usize,
    /// Size of one file of the commit log in bytes, and a quarter of one with chunks. There are as many as are needed, and
    /// some more. What does not fit goes to the database.
    pub segment_bytes: u64,
    /// Chunks from this size are in files of their own; smaller ones are in the database, since each begins at a page.
    pub large_chunk_bytes: usize,
    /// Size of one memory table of chunks and one of bodies in bytes; up to three of each are held.
    pub data_buffer_bytes: usize,
    /// Bytes of write-ahead log. They are replayed at a start, at 100 to 200 MB/s.
    pub wal_bytes: u64,
    /// Bytes of tables kept in memory: indexes and checkpoints. Chunks do not go through it.
    pub cache_bytes: usize,
}

impl RocksOptions {
    /// The defaults: up to 192 MiB of commit log in memory and 512 MiB of write-ahead log.
    #[must_use]
    pub fn new(new_id: StoreId) -> Self {
        Self {
            new_id,
            log_buffer_bytes: 32 << 20,
            segment_bytes: 16 << 20,
            large_chunk_bytes: 16 << 10,
            data_buffer_bytes: 32 << 20,
            wal_bytes: 512 << 20,
            cache_bytes: 32 << 20,
        }
    }
}

/// The message store on disk.
pub struct RocksStore {
    id: StoreId,
    directory: PathBuf,
    opened: OpenReport,
    db: Db,
    /// The data of large chunks, which are written while the writer is free for others. Held during syncs, so nobody waits for
    /// it with the writer.
    data: Mutex<Segments>,
    large_chunk_bytes: usize,
    writer: Mutex<Writer>,
    marker: Mutex<Marker>,
    newest: Mutex<NewestCommit>,
    durable: AtomicU64,
    /// Held during a sync: of several at once the system tells only one that it failed.
    syncing: Mutex<()>,
    /// Why nothing is written any more.
    stopped: OnceLock<String>,
    counters: Counters,
    /// Last, so that the folder is free only when the database is closed.
    lock: directory::Lock,
}

/// The last group commit, and where it is.
#[derive(Clone, Debug)]
struct NewestCommit {
    gcn: Gcn,
    target: Written,
}

/// What has to be synced for a group commit to be durable.
#[derive(Clone, Debug)]
enum Written {
    ToDatabase,
    ToLog(Arc<File>),
}

/// What only the writing thread needs. Locked for a write, and for moments by others.
#[derive(Debug)]
struct Writer {
    last: Gcn,
    retired: Gcn,
    next_slot: u64,
    /// Slots below this are reserved on disk.
    slot_mark: u64,
    /// The records in the database.
    window: Window,
    /// The others.
    log: CommitLog,
    chunks: Chunks,
    /// Whether there may be a reference to a body: most stores never have one, and looking walks
    /// what was deleted.
    has_refs: bool,
}

struct Counters {
    writes: AtomicU64,
    written_bytes: AtomicU64,
    slow_writes: AtomicU64,
    slow_write_micros: AtomicU64,
    chunk_reads: AtomicU64,
    chunk_read_bytes: AtomicU64,
    group_bytes: Recorder,
    sync_micros: Recorder,
}

impl RocksStore {
    /// Opens the store in `folder`, or makes it. Reads and checks the commit log and the chunk index, and
    /// replays the write-ahead log: some seconds after a crash under full load.
    ///
    /// # Errors
    /// `Locked`, `OtherFormat`, `Damaged` (which names the repair command), and the disk's.
    pub fn open(directory: &Path, options: &RocksOptions) -> Result<Self, StoreError> {
        open::open(directory, options)
    }

    /// What opening found.
    #[must_use]
    pub fn open_report(&self) -> &OpenReport {
        &self.opened
    }

    /// Where the store is.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The last group commit that is on disk. Waits for nothing, unlike [`MessageStore::figures`].
    #[must_use]
    pub fn durable(&self) -> Gcn {
        Gcn(self.durable.load(Ordering::Acquire))
    }

    /// Syncs as [`MessageStore::sync`] does, and calls `then` when all is durable: whoever waits for that does not wait for
    /// the marker, too.
    ///
    /// # Errors
    /// As [`MessageStore::sync`]; `then` may have been called.
    pub fn sync_then(&self, then: impl FnOnce()) -> Result<Gcn, StoreError> {
        self.ensure_running()?;
        let before = self.durable();
        let upto = self.sync_newest().map_err(|error| self.stop(error))?;
        if before < upto {
            failpoint::pass("after-sync");
        }
        then();
        let marked = self.marker.lock().advance(upto, now());
        marked.map(|()| upto).map_err(|error| self.stop(error))
    }

    /// Makes everything durable and closes. Dropping does the same but can tell nobody what failed.
    ///
    /// # Errors
    /// As [`MessageStore::sync`].
    pub fn close(self) -> Result<(), StoreError> {
        self.sync().map(|_| ())
    }

    /// Reads everything and checks every checksum, while the store goes on.
    ///
    /// # Errors
    /// The disk's; what is damaged is in the report.
    pub fn check(&self) -> Result<CheckReport, StoreError> {
        let marked_gcn = self.durable();
        let logged = self.writer.lock().log.records().clone();
        inspect::inspect(&self.db, &self.database(), &logged, Some(marked_gcn))
    }

    /// Writes old chunks again, about `bytes` of them, when more than half of what chunks take on disk is
    /// garbage: files go only as a whole. Call it now and then; it costs next to nothing when there is nothing to
    /// do. Writes wait for one chunk at a time.
    ///
    /// # Errors
    /// As [`MessageStore::write`].
    pub fn collect_garbage(&self, bytes: u64) -> Result<GcReport, StoreError> {
        gc::collect(self, bytes)
    }

    /// Gives back what is kept on disk for chunks to come, up to 256 MiB: for a disk that is nearly full.
    ///
    /// # Errors
    /// As [`MessageStore::sync`].
    pub fn remove_spare(&self) -> Result<(), StoreError> {
        gc::remove_spare(self)
    }

    /// Makes a copy of the store in `target`, which must not exist, while the store goes on. It holds a
    /// prefix of what was written, at least all that was before the call. Files are linked where `target` is on the
    /// same file system.
    ///
    /// # Errors
    /// `Misuse` when `target` exists, and the disk's; then nothing is left at `target`.
    pub fn backup(&self, target: &Path) -> Result<BackupReport, StoreError> {
        backup::backup(self, target)
    }

    /// RocksDB's folder, which has the segments, too.
    fn database(&self) -> PathBuf {
        directory::database(&self.directory)
    }

    /// Remembers the first failure, after which nothing is written.
    fn stop(&self, error: StoreError) -> StoreError {
        let error = cause::with_root_cause(error, &self.directory);
        self.stopped.get_or_init(|| error.to_string());
        error
    }

    fn ensure_running(&self) -> Result<(), StoreError> {
        match self.stopped.get() {
            None => Ok(()),
            Some(first) => Err(StoreError::Stopped { first: first.clone() }),
        }
    }

    /// Writes a record to the commit log.
    fn write_record(&self, writer: &mut Writer, batch: Batch) -> Result<Gcn, StoreError> {
        let Batch { record, record_parts, .. } = batch;
        // Not only when the next segment begins: somebody may be syncing the last one meanwhile.
        let ends_last = writer.log.segments.needs_new_segment(record.len());
        if ends_last || matches!(self.newest.lock().target, Written::ToDatabase) {
            self.sync_newest()?;
        }
        let (gcn, bytes, before) = (writer.last.next(), record.len() as u64, now());
        failpoint::pass("before-write");
        let file = writer.log.append(gcn, record, &record_parts);
        let file = file.map_err(|e| StoreError::from_io("writing the commit log", &e))?;
        self.count_write(bytes, before);
        failpoint::pass("after-write");
        writer.last = gcn;
        *self.newest.lock() = NewestCommit { gcn, target: Written::ToLog(file) };
        Ok(gcn)
    }

    /// Writes a batch to the database.
    fn write_batch(
        &self,
        writer: &mut Writer,
        batch: Batch,
        locations: Vec<ChunkLocation>,
    ) -> Result<Gcn, StoreError> {
        self.sync_log()?;
        if self.durable.load(Ordering::Acquire) >= writer.last.0 {
            writer.chunks.release_dropped();
        }
        let large = locations.iter().filter_map(|location| location.span_in(Kind::Chunks));
        let bytes = batch.bytes() + large.map(Span::bytes).sum::<u64>();
        let (ops, change) = encode::encode(&self.db, writer, batch, locations)?;
        failpoint::pass("before-write");
        let before = now();
        self.db.db.write(ops).map_err(|error| store_error("writing a group commit", &error))?;
        self.count_write(bytes, before);
        let gcn = change.gcn;
        failpoint::pass("after-write");
        if !change.new_chunks.is_empty() {
            failpoint::pass("after-chunks");
        }
        if change.retire_upto.is_some() {
            failpoint::pass("after-retire");
        }
        writer.apply(change);
        *self.newest.lock() = NewestCommit { gcn, target: Written::ToDatabase };
        Ok(gcn)
    }

    fn count_write(&self, bytes: u64, before: Instant) {
        let took = before.elapsed();
        let counters = &self.counters;
        counters.writes.fetch_add(1, Ordering::Relaxed);
        counters.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        counters.group_bytes.add(bytes);
        if took >= SLOW_WRITE {
            counters.slow_writes.fetch_add(1, Ordering::Relaxed);
            counters.slow_write_micros.fetch_add(micros(took), Ordering::Relaxed);
        }
    }

    /// Syncs the commit log, if the newest group commit is there: nothing newer may be in the database before.
    fn sync_log(&self) -> Result<(), StoreError> {
        if matches!(self.newest.lock().target, Written::ToLog(_)) {
            self.sync_newest()?;
        }
        Ok(())
    }

    /// Syncs all that is written, if it is not; the last group commit of that.
    fn sync_newest(&self) -> Result<Gcn, StoreError> {
        let _alone = self.syncing.lock();
        self.ensure_running()?;
        let NewestCommit { gcn, target } = self.newest.lock().clone();
        if self.durable.load(Ordering::Acquire) >= gcn.0 {
            return Ok(gcn);
        }
        let before = now();
        // Without the sync the tests of power loss have to find something.
        let left_out = failpoint::setting("no-sync").is_some();
        match target {
            Written::ToLog(_) if left_out => {}
            Written::ToLog(file) => {
                let synced = file.sync_data();
                let synced = synced.map_err(|e| StoreError::from_io("syncing the commit log", &e));
                synced.map_err(|error| self.stop(error))?;
            }
            Written::ToDatabase => {
                let synced = self.db.db.flush_wal(!left_out);
                synced.map_err(|error| store_error("syncing the log", &error))?;
            }
        }
        self.counters.sync_micros.add(micros(before.elapsed()));
        self.durable.fetch_max(gcn.0, Ordering::AcqRel);
        Ok(gcn)
    }
}

impl MessageStore for RocksStore {
    fn id(&self) -> StoreId {
        self.id
    }

    fn allocate_slot(&self) -> Result<Slot, StoreError> {
        let mut writer = self.writer.lock();
        self.ensure_running()?;
        if writer.next_slot == writer.slot_mark {
            let mark = writer.slot_mark + SLOT_STEP;
            let mut options = rocksdb::WriteOptions::default();
            options.set_sync(true);
            let column = self.db.handle(Column::Default);
            let put = self.db.db.put_cf_opt(column, mark::SLOTS, mark.to_be_bytes(), &options);
            put.map_err(|error| self.stop(store_error("reserving slots", &error)))?;
            failpoint::pass("after-slots");
            writer.slot_mark = mark;
        }
        let slot = Slot(writer.next_slot);
        writer.next_slot += 1;
        Ok(slot)
    }

    fn write(&self, mut batch: Batch) -> Result<Gcn, StoreError> {
        self.ensure_running()?;
        let locations =
            chunk_data::locate(self, &mut batch.chunks).map_err(|error| match error {
                StoreError::Misuse(_) => error,
                _ => self.stop(error),
            })?;
        if !batch.is_record_only() {
            // As a rule there is nothing left to sync then while others wait for the writer.
            self.sync_log().map_err(|error| self.stop(error))?;
        }
        let mut writer = self.writer.lock();
        self.ensure_running()?;
        if batch.is_empty() {
            return Ok(writer.last);
        }
        check(&batch, writer.last)?;
        if !batch.dropped_chunks.iter().all(|key| writer.chunks.contains(key)) {
            return Err(StoreError::Misuse("a chunk is dropped that is not there"));
        }
        let written = if batch.is_record_only() && writer.log.segments.fits(batch.record.len()) {
            self.write_record(&mut writer, batch)
        } else {
            self.write_batch(&mut writer, batch, locations)
        };
        written.map_err(|error| self.stop(error))
    }

    fn sync(&self) -> Result<Gcn, StoreError> {
        let before = self.durable();
        let upto = self.sync_then(|| ())?;
        if before == upto {
            // Without news there is time for it.
            self.marker.lock().sync(upto).map_err(|error| self.stop(error))?;
        }
        Ok(upto)
    }

    fn read_chunk(&self, key: &ChunkKey) -> Result<Bytes, ReadError> {
        self.counters.chunk_reads.fetch_add(1, Ordering::Relaxed);
        let count = |data: &Bytes| {
            self.counters.chunk_read_bytes.fetch_add(data.len() as u64, Ordering::Relaxed);
        };
        let read = || {
            let read = chunk_data::read(&self.db, &self.database(), key);
            read.map(|(data, _)| data).inspect(count)
        };
        let first = read();
        if !matches!(first, Err(ReadError::Damaged { .. })) {
            return first;
        }
        // It may have been dropped or moved, and its file used again. Not while this is held.
        let pin = self.data.lock().pin();
        let again = read();
        drop(pin);
        again
    }

    fn read_record(&self, gcn: Gcn) -> Result<Option<Bytes>, ReadError> {
        let logged = self.writer.lock().log.get(gcn).cloned();
        if let Some(record) = logged {
            return record.read().map(Some);
        }
        let place = StoredItem::Record(gcn);
        let name = gcn.0.to_be_bytes();
        let value = match required_value(place, Column::Log, self.db.get(Column::Log, &name)) {
            Err(ReadError::Missing { .. }) => return Ok(None),
            other => other?,
        };
        let len = frame::verify(place, &name, &value)?;
        Ok((len > 0).then(|| Bytes::copy_from_slice(&value[..len])))
    }

    fn read_body(&self, id: &BodyId) -> Result<Bytes, ReadError> {
        let place = StoredItem::Body(*id);
        let value = required_value(place, Column::Body, self.db.get(Column::Body, &id.0))?;
        let len = frame::verify(place, &id.0, &value)?;
        Ok(Bytes::copy_from_slice(&value[..len]))
    }

    fn checkpoints(&self, each: &mut dyn FnMut(Slot, &[u8])) -> Result<(), StoreError> {
        self.db.scan(Column::Checkpoint, (&[], None), &mut |name, value| {
            let (slot, len) = walk::checkpoint(name, value).map_err(into_store_error)?;
            each(slot, &value[..len]);
            Ok(Scan::Continue)
        })
    }

    fn chunk_indexes(
        &self,
        slot: Slot,
        each: &mut dyn FnMut(ChunkKey, ChunkIndex),
    ) -> Result<(), StoreError> {
        let ranges = self.writer.lock().chunks.ranges_of(slot);
        for (first, last) in ranges {
            let end = encode::after(&last);
            let bounds = (first.as_slice(), Some(end.as_slice()));
            self.db.scan(Column::ChunkIndex, bounds, &mut |name, value| {
                let (key, index, _) = walk::chunk_index(name, value).map_err(into_store_error)?;
                each(key, index);
                Ok(Scan::Continue)
            })?;
        }
        Ok(())
    }

    fn records(&self, each: &mut dyn FnMut(Gcn, &[u8])) -> Result<(), StoreError> {
        let (first, mut logged) = {
            let writer = self.writer.lock();
            (writer.retired.next().0.to_be_bytes(), writer.log.records().clone())
        };
        let mut visit_logged = |upto: Gcn, each: &mut dyn FnMut(Gcn, &[u8])| {
            while let Some(record) = logged.pop_front_if(|record| record.gcn < upto) {
                each(record.gcn, &record.read().map_err(into_store_error)?);
            }
            Ok(())
        };
        self.db.scan(Column::Log, (&first, None), &mut |name, value| {
            let (gcn, len) = walk::record(name, value).map_err(into_store_error)?;
            visit_logged(gcn, each)?;
            if len > 0 {
                each(gcn, &value[..len]);
            }
            Ok(Scan::Continue)
        })?;
        visit_logged(Gcn(u64::MAX), each)
    }

    fn body_refs(&self, slot: Slot, each: &mut dyn FnMut(BodyId)) -> Result<(), StoreError> {
        let (first, end) = encode::refs_of_slot(slot);
        self.db.scan(Column::BodyRef, (&first, Some(&end)), &mut |name, _| {
            let (id, _) = ref_keys::parse_by_slot(name).ok_or_else(encode::malformed_ref)?;
            each(id);
            Ok(Scan::Continue)
        })
    }

    fn figures(&self) -> StoreStats {
        let counters = &self.counters;
        let sum = |name| columns::COLUMNS.map(|column| self.db.property(column, name)).iter().sum();
        let tables: u64 = sum("rocksdb.live-sst-files-size");
        let blobs: u64 = sum("rocksdb.live-blob-file-size");
        let memory_bytes = sum("rocksdb.size-all-mem-tables");
        let state = |name| self.db.property(Column::Default, name) > 0;
        let data_bytes = self.data.lock().bytes();
        let writer = self.writer.lock();
        StoreStats {
            written: writer.last,
            durable: self.durable(),
            retired: writer.retired,
            writes: counters.writes.load(Ordering::Relaxed),
            written_bytes: counters.written_bytes.load(Ordering::Relaxed),
            group_bytes: counters.group_bytes.get(),
            sync_micros: counters.sync_micros.get(),
            window_records: writer.window.len() + writer.log.records().len() as u64,
            window_bytes: writer.window.bytes() + writer.log.bytes(),
            chunks: writer.chunks.count(),
            chunk_reads: counters.chunk_reads.load(Ordering::Relaxed),
            chunk_read_bytes: counters.chunk_read_bytes.load(Ordering::Relaxed),
            slow_writes: counters.slow_writes.load(Ordering::Relaxed),
            slow_write_micros: counters.slow_write_micros.load(Ordering::Relaxed),
            writes_stopped: state("rocksdb.is-write-stopped"),
            writes_delayed: state("rocksdb.actual-delayed-write-rate"),
            memory_bytes,
            disk_bytes: tables + blobs + data_bytes,
        }
    }
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        // Two calls: the first makes the log durable, the second the marker. A store that stopped
        // refuses both.
        if self.sync().is_ok() && self.sync().is_err() {
            self.stopped.get_or_init(|| "the durable marker could not be written".to_owned());
        }
        // Closing waits for a running compaction otherwise.
        self.db.db.cancel_all_background_work(true);
        // A failure in one of RocksDB's own threads shows in this sync.
        if self.ensure_running().is_ok() && self.db.db.flush_wal(true).is_ok() {
            self.lock.note_clean_shutdown();
        }
    }
}

impl std::fmt::Debug for RocksStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RocksStore").field("folder", &self.directory).finish_non_exhaustive()
    }
}

impl Writer {
    /// What the batch changed, now that it is written.
    fn apply(&mut self, change: encode::Change) {
        self.last = change.gcn;
        self.window.push(change.gcn, change.record_bytes);
        for (key, location) in change.new_chunks {
            self.chunks.add(&key, location);
        }
        change.dropped_chunks.iter().for_each(|key| self.chunks.remove(key));
        change.dropped_slots.iter().for_each(|slot| self.chunks.remove_slot(*slot));
        self.has_refs |= change.has_refs;
        if let Some(upto) = change.retire_upto {
            self.window.retire(upto);
            self.log.retire(upto);
            self.retired = self.retired.max(upto);
        }
    }
}

impl Counters {
    const fn new() -> Self {
        Self {
            writes: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            slow_writes: AtomicU64::new(0),
            slow_write_micros: AtomicU64::new(0),
            chunk_reads: AtomicU64::new(0),
            chunk_read_bytes: AtomicU64::new(0),
            group_bytes: Recorder::new(&GROUP_BOUNDS_BYTES),
            sync_micros: Recorder::new(&LATENCY_BOUNDS_MICROS),
        }
    }
}

/// The value of one key, where damage concerns that key alone.
fn required_value<T>(
    place: StoredItem,
    column: Column,
    value: Result<Option<T>, rocksdb::Error>,
) -> Result<T, ReadError> {
    match value {
        Ok(Some(value)) => Ok(value),
        Ok(None) => Err(ReadError::Missing { place }),
        Err(error) if error.kind() == rocksdb::ErrorKind::Corruption => {
            Err(ReadError::Damaged { place, detail: error.to_string() })
        }
        Err(error) => Err(ReadError::Store(store_error(reading(column), &error))),
    }
}

/// Damage that cannot be isolated.
fn into_store_error(error: ReadError) -> StoreError {
    match error {
        ReadError::Damaged { place, detail } => StoreError::corrupt(place, detail),
        ReadError::Missing { place } => StoreError::corrupt(place, "it is missing"),
        ReadError::Store(error) => error,
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "how long the disk takes is measured where it is used"
)]
fn now() -> Instant {
    Instant::now()
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
