//! Opening: lock, format, the torn end of the log, and what is remembered in memory. What was synced
//! is there afterwards or the store does not open.

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use rocksdb::{WriteBatch, WriteOptions};

use super::before;
use super::chunk_data::Home;
use super::chunks::Chunks;
use super::columns::Column;
use super::db::{Db, Missing, Scan, store_error};
use super::folder::Identity;
use super::marker::Marker;
use super::window::Window;
use super::{
    Counters, Newest, RocksOptions, RocksStore, Writer, Written, folder, mark, rewrite, walk,
    whole_store,
};
use crate::commit_log::CommitLog;
use crate::frame::DataName;
use crate::keys::number;
use crate::segments::{AtDamage, Kind, Segments};
use crate::{FORMAT, Gcn, StoreError, StoreId, failpoint};

/// Files with chunks are so many times as large as those of the commit log: a long queue has many.
const CHUNKS_TIMES: u64 = 4;

/// What opening found.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Opened {
    /// The store was made now.
    pub created: bool,
    /// The last group commit. What was written after it and never synced did not survive.
    pub last: Gcn,
}

pub(super) fn open(path: &Path, options: &RocksOptions) -> Result<RocksStore, StoreError> {
    let lock = folder::lock(path)?;
    let Identity { id, format } = match folder::identity(path)? {
        Some(identity) => identity,
        None => {
            folder::set_identity(path, options.new_id)?;
            Identity { id: options.new_id, format: FORMAT }
        }
    };
    // The marker is made last: without it the making was cut short, and is done again.
    let created = !Marker::exists(path);
    let said = Marker::read(path)?;
    if !created && said.is_none() {
        return Err(StoreError::damaged("the durable marker", "nothing in it can be read"));
    }
    before::settle(path)?;
    // What is read from here on counts as durable, also in a store whose first start was cut short.
    if !created || folder::database(path).exists() {
        rewrite::make_durable(&folder::database(path), lock.last_shutdown())?;
    }
    let (db, Loaded { mut writer, data, ends }) = database(path, options, id, said)?;
    let last = writer.last;
    if ends == LogEnds::InTheMiddle {
        let segments = &mut writer.log.segments;
        let ended = segments.begin(last.next()).and_then(|()| segments.sync());
        ended.map_err(|e| StoreError::of_io("ending the commit log", &e))?;
    }
    if format < FORMAT {
        // Before anything is written that an earlier version would not find.
        folder::set_identity(path, id)?;
    }
    Ok(RocksStore {
        id,
        folder: path.into(),
        opened: Opened { created, last },
        marker: Mutex::new(Marker::open(path, last)?),
        db,
        data: Mutex::new(data),
        large_chunk_bytes: options.large_chunk_bytes,
        writer: Mutex::new(writer),
        newest: Mutex::new(Newest { gcn: last, place: Written::ToDatabase }),
        durable: AtomicU64::new(last.0),
        syncing: Mutex::default(),
        stopped: OnceLock::new(),
        counters: Counters::new(),
        lock,
    })
}

/// Opens the database with what its log holds up to the first damage. If the marker says that more was
/// synced, the database is put back as it was and the store refuses.
fn database(
    path: &Path,
    options: &RocksOptions,
    id: StoreId,
    said: Option<Gcn>,
) -> Result<(Db, Loaded), StoreError> {
    let database = folder::database(path);
    let Some(said) = said else {
        let db = Db::open(&database, options, Missing::Make);
        let db = db.map_err(|error| open_error(path, &error))?;
        make(&db, id)?;
        let loaded = load(&db, &database, options, id)?;
        return Ok((db, loaded));
    };
    before::keep(path)?;
    failpoint::pass("open-kept");
    let opened = Db::open(&database, options, Missing::Refuse)
        .map_err(|error| open_error(path, &error))
        .and_then(|db| {
            let loaded = load(&db, &database, options, id)?;
            failpoint::pass("open-opened");
            let last = loaded.writer.last;
            if last < said { Err(too_short(last, said)) } else { Ok((db, loaded)) }
        });
    match opened {
        Ok(opened) => {
            before::forget(path)?;
            failpoint::pass("open-forgotten");
            Ok(opened)
        }
        Err(error) => before::put_back(path).and(Err(error)),
    }
}

/// The last group commit that has its record in the database.
pub(super) fn last_record(db: &Db) -> Result<Gcn, StoreError> {
    let last = db.last_key(Column::Log)?;
    Ok(Gcn(last.and_then(|last| number(&last)).unwrap_or(0)))
}

fn too_short(found: Gcn, said: Gcn) -> StoreError {
    let detail = format!("it can be read up to group commit {found}, and {said} was synced");
    StoreError::damaged("the commit log", detail)
}

/// A database that is there and cannot be opened has lost something, unless the system says otherwise.
pub(super) fn open_error(path: &Path, error: &rocksdb::Error) -> StoreError {
    const OF_THE_SYSTEM: [&str; 4] =
        ["Input/output error", "Permission denied", "Too many open files", "Read-only file system"];
    let detail = error.to_string();
    if detail.contains("lock hold by current process") || detail.contains("While lock file") {
        return StoreError::Locked { path: path.into(), pid: None };
    }
    match store_error("opening the database", error) {
        StoreError::Io { .. } if !OF_THE_SYSTEM.iter().any(|words| detail.contains(words)) => {
            StoreError::damaged("the database", detail)
        }
        other => other,
    }
}

/// The marks of a new store, or of one whose making was cut short.
pub(super) fn make(db: &Db, id: StoreId) -> Result<(), StoreError> {
    if marked(db, mark::FORMAT)?.is_some() {
        return Ok(());
    }
    let column = db.handle(Column::Default);
    let mut marks = WriteBatch::default();
    marks.put_cf(column, mark::FORMAT, FORMAT.to_be_bytes());
    marks.put_cf(column, mark::ID, id.0.to_be_bytes());
    let mut durably = WriteOptions::default();
    durably.set_sync(true);
    let made = db.db.write_opt(marks, &durably);
    made.map_err(|error| store_error("making the store", &error))
}

fn load(
    db: &Db,
    database: &Path,
    options: &RocksOptions,
    id: StoreId,
) -> Result<Loaded, StoreError> {
    let damaged = |detail: &str| StoreError::damaged("the database's own format mark", detail);
    // It says with which format the database was made.
    let known = |format: Vec<u8>| (1..=FORMAT).any(|known| format == known.to_be_bytes());
    if !marked(db, mark::FORMAT)?.is_some_and(known) {
        return Err(damaged("it says no format that there was"));
    }
    if marked(db, mark::ID)?.as_deref() != Some(&id.0.to_be_bytes()) {
        return Err(damaged("it has another identity than the format file"));
    }
    let number_at = |name| Ok(marked(db, name)?.and_then(|bytes| number(&bytes)).unwrap_or(0));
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
    let data = Segments::open(database, Kind::Chunks, CHUNKS_TIMES * options.segment_bytes);
    let data = data.map_err(|e| StoreError::of_io("looking for chunks", &e))?;
    let chunks = load_chunks(db, &data, &log.segments)?;
    let next_slot = slot_mark;
    let writer = Writer { last, retired, next_slot, slot_mark, window, log, chunks, has_refs };
    Ok(Loaded { writer, data, ends })
}

/// What is remembered of a database.
struct Loaded {
    writer: Writer,
    data: Segments,
    ends: LogEnds,
}

/// Where the commit log ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum LogEnds {
    /// With the last record that is found.
    AtItsEnd,
    /// Before a record that does not follow on any other.
    InTheMiddle,
}

/// The commit log with the records after `retired`, as far as each follows on one there or in `window`, the database's.
pub(super) fn commit_log(
    database: &Path,
    options: &RocksOptions,
    retired: Gcn,
    window: &Window,
) -> Result<(CommitLog, LogEnds), StoreError> {
    let mut log = CommitLog::open(database, options.segment_bytes, retired, AtDamage::Stop)?;
    let mut last = retired;
    let gap = log.records().iter().position(|record| {
        let before = Gcn(record.gcn.0 - 1);
        let follows = before <= last || window.contains(before);
        last = record.gcn;
        !follows
    });
    let Some(gap) = gap else { return Ok((log, LogEnds::AtItsEnd)) };
    log.truncate(gap);
    Ok((log, LogEnds::InTheMiddle))
}

fn marked(db: &Db, name: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let value = db.get(Column::Default, name);
    let value = value.map_err(|error| store_error("reading the store's marks", &error))?;
    Ok(value.map(|value| value.to_vec()))
}

/// Reads every record, so that a damaged one is found now and not when it is replayed.
fn load_window(db: &Db, retired: Gcn) -> Result<Window, StoreError> {
    let mut window = Window::default();
    let first = retired.next().0.to_be_bytes();
    db.scan(Column::Log, (&first, None), &mut |name, value| {
        let (gcn, _) = walk::record(name, value).map_err(whole_store)?;
        window.push(gcn, value.len());
        Ok(Scan::GoOn)
    })?;
    Ok(window)
}

fn load_chunks(db: &Db, data: &Segments, log: &Segments) -> Result<Chunks, StoreError> {
    let mut chunks = Chunks::default();
    db.scan(Column::ChunkIndex, (&[], None), &mut |name, value| {
        let (key, _, named) = walk::chunk_index(name, value).map_err(whole_store)?;
        let home = match named {
            DataName::Database => Home::Database,
            DataName::Segment(spot) => Home::Segment(data.spot(spot)),
            DataName::Record(part) => Home::Record(log.part(part)),
        };
        chunks.add(&key, home);
        Ok(Scan::GoOn)
    })?;
    Ok(chunks)
}

/// Reads the marks that a repair carries over: retired records and reserved slots.
pub(super) fn carried(db: &Db) -> Result<(Gcn, u64), StoreError> {
    let number_at = |name| Ok(marked(db, name)?.and_then(|bytes| number(&bytes)).unwrap_or(0));
    Ok((Gcn(number_at(mark::RETIRED)?), number_at(mark::SLOTS)?))
}
