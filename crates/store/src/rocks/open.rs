//! Opens and recovers the store: takes the lock, checks the format, discards a torn log tail and
//! loads the in-memory state. Opening fails if synced data is missing.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use rocksdb::{WriteBatch, WriteOptions};

use super::chunk_data::ChunkLocation;
use super::chunks::Chunks;
use super::columns::Column;
use super::db::{Db, IfMissing, Scan, store_error};
use super::directory::Identity;
use super::marker::Marker;
use super::rollback;
use super::window::Window;
use super::{
    Counters, NewestCommit, RocksOptions, RocksStore, Writer, Written, directory, into_store_error,
    mark, rewrite, walk,
};
use crate::commit_log::CommitLog;
use crate::frame::ChunkAddress;
use crate::keys::number;
use crate::salvage::{self, files::Listing};
use crate::segments::{Kind, OnCorruption, Segments};
use crate::{FORMAT, Gcn, StoreError, StoreId, failpoint};

/// The size of a chunk segment as a multiple of a commit log segment. A long queue has many.
const CHUNK_SEGMENT_FACTOR: u64 = 4;

/// The state in which a store was found when it was opened.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct OpenReport {
    /// Whether the store was newly created.
    pub created: bool,
    /// The last recovered group commit. Any later ones were unsynced and are lost.
    pub last: Gcn,
}

pub(super) fn open(path: &Path, options: &RocksOptions) -> Result<RocksStore, StoreError> {
    let lock = directory::lock(path)?;
    let Identity { id, format } = match directory::identity(path)? {
        Some(identity) => identity,
        None => {
            directory::set_identity(path, options.new_id)?;
            Identity { id: options.new_id, format: FORMAT }
        }
    };
    // The marker is created last. Without it, creation was interrupted and is repeated.
    let created = !Marker::exists(path);
    let marked_gcn = Marker::read(path)?;
    if !created && marked_gcn.is_none() {
        return Err(StoreError::corrupt("the durable marker", "no readable content"));
    }
    rollback::undo_interrupted(path)?;
    // Everything read from here on counts as durable, even if the first open was interrupted.
    if !created || directory::database(path).exists() {
        rewrite::make_durable(&directory::database(path), lock.last_shutdown())?;
    }
    let (db, Loaded { mut writer, data, ends }) = database(path, options, id, marked_gcn)?;
    let last = writer.last;
    if ends == LogEnd::BeforeGap {
        let segments = &mut writer.log.segments;
        let ended = segments.begin(last.next()).and_then(|()| segments.sync());
        ended.map_err(|e| StoreError::from_io("truncating the commit log", &e))?;
    }
    if read_mark(&db, mark::GAPLESS)?.is_none() {
        // An earlier release does not record whether a repair has left gaps.
        let mut marks = WriteBatch::default();
        marks.put_cf(db.handle(Column::Default), mark::GAPLESS, last.0.to_be_bytes());
        write_marks(&db, marks)?;
    }
    if format < FORMAT {
        // Upgrade the format before writing anything that an older version would miss.
        directory::set_identity(path, id)?;
    }
    Ok(RocksStore {
        id,
        directory: path.into(),
        opened: OpenReport { created, last },
        marker: Mutex::new(Marker::open(path, last)?),
        db,
        data: Mutex::new(data),
        large_chunk_bytes: options.large_chunk_bytes,
        writer: Mutex::new(writer),
        newest: Mutex::new(NewestCommit { gcn: last, target: Written::ToDatabase }),
        durable: AtomicU64::new(last.0),
        syncing: Mutex::default(),
        stopped: OnceLock::new(),
        counters: Counters::new(),
        collector: Mutex::default(),
        damaged: super::DamagedChunks::default(),
        lock,
    })
}

/// Opens the database and replays its log up to the first corruption. If the marker shows that more
/// was synced, rolls the database back and fails.
fn database(
    path: &Path,
    options: &RocksOptions,
    id: StoreId,
    marked_gcn: Option<Gcn>,
) -> Result<(Db, Loaded), StoreError> {
    let database = directory::database(path);
    let Some(marked_gcn) = marked_gcn else {
        if !Listing::of(&database)?.tables.is_empty() {
            // An interrupted creation has no tables, and repeating it could delete them.
            return Err(StoreError::corrupt("the durable marker", "it is missing"));
        }
        let db = Db::open(&database, options, IfMissing::Create);
        let db = db.map_err(|error| open_error(path, &error))?;
        initialise(&db, id)?;
        let loaded = load(&db, &database, options, id)?;
        return Ok((db, loaded));
    };
    require_whole_manifest(&database)?;
    rollback::save(path)?;
    failpoint::pass("open-kept");
    let opened = Db::open(&database, options, IfMissing::Fail)
        .map_err(|error| open_error(path, &error))
        .and_then(|db| {
            let loaded = load(&db, &database, options, id)?;
            failpoint::pass("open-opened");
            let last = loaded.writer.last;
            if last < marked_gcn {
                return Err(too_short(last, marked_gcn));
            }
            let Writer { window, log, .. } = &loaded.writer;
            let gcns = window.upto(last).chain(log.records().iter().map(|record| record.gcn));
            match first_gap(&db, gcns.collect(), marked_gcn)? {
                Some(gap) => Err(too_short(Gcn(gap.0 - 1), marked_gcn)),
                None => Ok((db, loaded)),
            }
        });
    match opened {
        Ok(opened) => {
            rollback::discard(path)?;
            failpoint::pass("open-forgotten");
            Ok(opened)
        }
        Err(error) => rollback::restore(path).and(Err(error)),
    }
}

/// Refuses a database whose manifest has lost its end.
pub(crate) fn require_whole_manifest(database: &Path) -> Result<(), StoreError> {
    if salvage::is_manifest_truncated(database)? {
        return Err(StoreError::corrupt("the database's manifest", "it is truncated"));
    }
    Ok(())
}

/// Returns the first unretired group commit up to `marked_gcn` whose record is not among `found`.
/// A store of an earlier release does not say which gaps a repair has left, and passes.
pub(super) fn first_gap(
    db: &Db,
    found: Vec<Gcn>,
    marked_gcn: Gcn,
) -> Result<Option<Gcn>, StoreError> {
    if read_mark(db, mark::GAPLESS)?.is_none() {
        return Ok(None);
    }
    first_possible_gap(db, found, marked_gcn)
}

/// Like [`first_gap`], but takes no gap for that of a repair unless the store says so.
pub(super) fn first_possible_gap(
    db: &Db,
    mut found: Vec<Gcn>,
    marked_gcn: Gcn,
) -> Result<Option<Gcn>, StoreError> {
    let gapless = read_mark(db, mark::GAPLESS)?.and_then(|bytes| number(&bytes)).unwrap_or(0);
    let (retired, _) = carried_marks(db)?;
    found.sort_unstable();
    let mut expected = (retired.0.max(gapless) + 1..=marked_gcn.0).map(Gcn);
    Ok(expected.find(|gcn| found.binary_search(gcn).is_err()))
}

/// Returns the last group commit whose record is in the database.
pub(super) fn last_record(db: &Db) -> Result<Gcn, StoreError> {
    let last = db.last_key(Column::Log)?;
    Ok(Gcn(last.and_then(|last| number(&last)).unwrap_or(0)))
}

fn too_short(found: Gcn, marked_gcn: Gcn) -> StoreError {
    let detail = format!("it is readable up to group commit {found}, but {marked_gcn} was synced");
    StoreError::corrupt("the commit log", detail)
}

/// Converts the error of opening an existing database. Anything but a lock or operating system
/// error counts as corruption.
pub(crate) fn open_error(path: &Path, error: &rocksdb::Error) -> StoreError {
    const OS_ERRORS: [&str; 4] =
        ["Input/output error", "Permission denied", "Too many open files", "Read-only file system"];
    let detail = error.to_string();
    if detail.contains("lock hold by current process") || detail.contains("While lock file") {
        return StoreError::Locked { path: path.into(), pid: None };
    }
    match store_error("opening the database", error) {
        StoreError::Io { .. } if !OS_ERRORS.iter().any(|words| detail.contains(words)) => {
            StoreError::corrupt("the database", detail)
        }
        other => other,
    }
}

/// Writes the format and id of a new store, unless an interrupted creation already did.
pub(super) fn initialise(db: &Db, id: StoreId) -> Result<(), StoreError> {
    if read_mark(db, mark::FORMAT)?.is_some() {
        return Ok(());
    }
    let column = db.handle(Column::Default);
    let mut marks = WriteBatch::default();
    marks.put_cf(column, mark::FORMAT, FORMAT.to_be_bytes());
    marks.put_cf(column, mark::ID, id.0.to_be_bytes());
    marks.put_cf(column, mark::GAPLESS, 0_u64.to_be_bytes());
    write_marks(db, marks)
}

fn write_marks(db: &Db, marks: WriteBatch) -> Result<(), StoreError> {
    let mut sync_write = WriteOptions::default();
    sync_write.set_sync(true);
    let written = db.db.write_opt(marks, &sync_write);
    written.map_err(|error| store_error("writing the store's metadata", &error))
}

fn load(
    db: &Db,
    database: &Path,
    options: &RocksOptions,
    id: StoreId,
) -> Result<Loaded, StoreError> {
    let corrupt = |detail: &str| StoreError::corrupt("the database's metadata", detail);
    // This key holds the format with which the database was created.
    let known = |format: Vec<u8>| (1..=FORMAT).any(|known| format == known.to_be_bytes());
    if !read_mark(db, mark::FORMAT)?.is_some_and(known) {
        return Err(corrupt("unknown format version"));
    }
    if read_mark(db, mark::ID)?.as_deref() != Some(&id.0.to_be_bytes()) {
        return Err(corrupt("its store id differs from the format file's"));
    }
    let number_at = |name| Ok(read_mark(db, name)?.and_then(|bytes| number(&bytes)).unwrap_or(0));
    let retired = Gcn(number_at(mark::RETIRED)?);
    let slot_mark = number_at(mark::SLOTS)?;
    let window = load_window(db, retired)?;
    let (log, ends) = commit_log(database, options, retired, &window)?;
    let synced = Gcn(number_at(mark::LOGGED)?);
    if synced > retired && log.get(synced).is_none() {
        return Err(too_short(log.last().unwrap_or(retired), synced));
    }
    let mut has_refs = false;
    db.scan(Column::BodyRef, (&[], None), &mut |_, _| {
        has_refs = true;
        Ok(Scan::Stop)
    })?;
    let last = window.last().max(log.last()).unwrap_or(retired);
    let data = Segments::open(database, Kind::Chunks, CHUNK_SEGMENT_FACTOR * options.segment_bytes);
    let data = data.map_err(|e| StoreError::from_read("a chunk segment", &e))?;
    let chunks = load_chunks(db, &data, &log.segments)?;
    let next_slot = slot_mark;
    let writer = Writer { last, retired, next_slot, slot_mark, window, log, chunks, has_refs };
    Ok(Loaded { writer, data, ends })
}

/// The in-memory state loaded from a database.
struct Loaded {
    writer: Writer,
    data: Segments,
    ends: LogEnd,
}

/// Where the usable commit log ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LogEnd {
    /// At the last record found.
    Complete,
    /// At a gap. The records after it are discarded.
    BeforeGap,
}

/// Loads the commit log's records after `retired`, up to the first gap. A record's predecessor may
/// be in the commit log or in `window`, which lists the records in the database.
pub(super) fn commit_log(
    database: &Path,
    options: &RocksOptions,
    retired: Gcn,
    window: &Window,
) -> Result<(CommitLog, LogEnd), StoreError> {
    let mut log = CommitLog::open(database, options.segment_bytes, retired, OnCorruption::Stop)?;
    let mut last = retired;
    let gap = log.records().iter().position(|record| {
        let before = Gcn(record.gcn.0 - 1);
        let follows = before <= last || window.contains(before);
        last = record.gcn;
        !follows
    });
    let Some(gap) = gap else { return Ok((log, LogEnd::Complete)) };
    log.truncate(gap);
    Ok((log, LogEnd::BeforeGap))
}

pub(super) fn read_mark(db: &Db, name: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let value = db.get(Column::Default, name);
    let value = value.map_err(|error| store_error("reading the store's metadata", &error))?;
    Ok(value.map(|value| value.to_vec()))
}

/// Verifies every record in the database, so that corruption is found before replay.
fn load_window(db: &Db, retired: Gcn) -> Result<Window, StoreError> {
    let mut window = Window::default();
    let first = retired.next().0.to_be_bytes();
    db.scan(Column::Log, (&first, None), &mut |name, value| {
        let (gcn, _) = walk::record(name, value).map_err(into_store_error)?;
        window.push(gcn, value.len());
        Ok(Scan::Continue)
    })?;
    Ok(window)
}

fn load_chunks(db: &Db, data: &Segments, log: &Segments) -> Result<Chunks, StoreError> {
    let mut chunks = Chunks::default();
    db.scan(Column::ChunkIndex, (&[], None), &mut |name, value| {
        let (key, _, named) = walk::chunk_index(name, value).map_err(into_store_error)?;
        let location = match named {
            ChunkAddress::Database => ChunkLocation::Database,
            ChunkAddress::Segment(span) => ChunkLocation::Segment(data.span(span)),
            ChunkAddress::Record(part) => ChunkLocation::Record(log.part(part)),
        };
        chunks.add(&key, location);
        Ok(Scan::Continue)
    })?;
    Ok(chunks)
}

/// Reads the marks that a repair preserves: the last retired record and the slot reservation.
pub(super) fn carried_marks(db: &Db) -> Result<(Gcn, u64), StoreError> {
    let number_at = |name| Ok(read_mark(db, name)?.and_then(|bytes| number(&bytes)).unwrap_or(0));
    Ok((Gcn(number_at(mark::RETIRED)?), number_at(mark::SLOTS)?))
}
