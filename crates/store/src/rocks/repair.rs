//! Repairs the message store: copies every item with a valid checksum to a new database that
//! replaces the corrupt one. The corrupt database is kept and never written.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::{Path, PathBuf};

use rocksdb::{DB, WriteBatch};

use super::columns::{self, Column};
use super::db::{Db, IfMissing, Scan, store_error};
use super::inspect::{contiguous_log, walk_column};
use super::marker::Marker;
use super::open::{carried_marks, initialise, last_record, open_error};
use super::{
    CheckReport, RocksOptions, chunk_data, directory, into_store_error, mark, ref_keys,
    required_value, rollback, walk,
};
use crate::commit_log::{CommitLog, Record};
use crate::frame::{self, ChunkAddress};
use crate::segments::{Kind, OnCorruption, Segments};
use crate::{BodyId, ChunkIndex, ChunkKey, Gcn, Slot, StoreError, StoreId, StoredItem, keys};

/// The size of the write batches for the new database.
const STEP_BYTES: usize = 4 << 20;

/// The result of a repair.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RepairReport {
    /// The content of the repaired store. Its `damaged` field lists the lost items.
    pub kept: CheckReport,
    /// The store's new id. The store may lack confirmed messages, so it must not pass for the
    /// original.
    pub id: StoreId,
    /// The new path of the corrupt database.
    pub damaged: PathBuf,
}

/// Repairs the store in `directory`, which must not be open. Needs free space for all data that is
/// kept. Running it again restarts or completes an interrupted repair.
///
/// # Errors
/// `Locked`, `OtherFormat`, disk errors, and `Damaged` if nothing can be read at all.
pub fn repair(directory: &Path, new_id: StoreId) -> Result<RepairReport, StoreError> {
    let _lock = directory::lock(directory)?;
    if directory::identity(directory)?.is_none() {
        return Err(StoreError::corrupt("the store", "no store found in this directory"));
    }
    rollback::undo_interrupted(directory)?;
    let marked_gcn = Marker::read(directory)?.unwrap_or_default();
    let (old, new) = (directory::database(directory), directory.join("db.repaired"));
    let (options, doing) = (RocksOptions::new(new_id), "repairing the store");
    let kept = if old.exists() || !new.exists() {
        directory::remove(&new)?;
        let source = open_source(directory, &options)?;
        let target = Db::open(&new, &options, IfMissing::Create)
            .map_err(|error| store_error(doing, &error))?;
        initialise(&target, new_id)?;
        let (retired, _) = carried_marks(&source).unwrap_or_default();
        let log = CommitLog::open(&old, options.segment_bytes, retired, OnCorruption::Continue)?;
        let mut repairer = Repairer::new(&source, &old, target);
        let contiguous = contiguous_log(&source, &old, &options)?;
        let contiguous = contiguous.last().unwrap_or_default().max(last_record(&source)?);
        if contiguous < marked_gcn {
            // Report the gap even if later records exist: the missing ones may be in no table, and
            // then nothing else would report them.
            let detail =
                format!("some of group commits {} to {marked_gcn} are missing", contiguous.next());
            repairer.report.add_corruption("the commit log", detail);
        }
        repairer.copy_all(log.records(), marked_gcn)?;
        repairer.report
    } else {
        // An interrupted repair has already moved the corrupt database aside.
        CheckReport::default()
    };
    directory::remove(&directory.join("db.salvage"))?;
    let damaged = set_aside(directory)?;
    std::fs::rename(&new, &old).map_err(|e| StoreError::from_io(doing, &e))?;
    directory::sync_directory(directory)?;
    let (id, last) = identity_inside(&old, &options)?;
    directory::set_identity(directory, id)?;
    Marker::open(directory, last)?;
    Ok(RepairReport { kept: CheckReport { last, ..kept }, id, damaged })
}

/// Opens the corrupt database read-only. Failing that, opens a copy, if necessary with a rebuilt
/// manifest.
fn open_source(directory: &Path, options: &RocksOptions) -> Result<Db, StoreError> {
    let database = directory::database(directory);
    if let Ok(db) = Db::open_read_only(&database, options) {
        return Ok(db);
    }
    let copy = directory.join("db.salvage");
    directory::remove(&copy)?;
    directory::copy(&database, &copy)?;
    if let Ok(db) = Db::open_copy(&copy, options) {
        return Ok(db);
    }
    columns::database(options)
        .and_then(|options| DB::repair(&options, &copy))
        .and_then(|()| Db::open_read_only(&copy, options))
        .map_err(|error| open_error(directory, &error))
}

/// Renames the corrupt database to an unused name and returns that path.
fn set_aside(directory: &Path) -> Result<PathBuf, StoreError> {
    let mut n = 1;
    let mut aside = directory.join("db.damaged");
    while aside.exists() {
        n += 1;
        aside = directory.join(format!("db.damaged-{n}"));
    }
    match std::fs::rename(directory::database(directory), &aside) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::from_io("moving the corrupt database aside", &error))
        }
        _ => Ok(aside),
    }
}

fn identity_inside(database: &Path, options: &RocksOptions) -> Result<(StoreId, Gcn), StoreError> {
    let db = Db::open_read_only(database, options)
        .map_err(|error| store_error("reading the repaired store", &error))?;
    let id = db.get(Column::Default, mark::ID);
    let id = id.map_err(|error| store_error("reading the repaired store", &error))?;
    let id = id.and_then(|id| Some(u128::from_be_bytes(id.as_ref().try_into().ok()?)));
    match id {
        Some(id) => Ok((StoreId(id), last_record(&db)?)),
        None => Err(StoreError::corrupt("the repaired store", "missing store id")),
    }
}

struct Repairer<'a> {
    source: &'a Db,
    /// The corrupt database's directory, which holds the segments.
    directory: &'a Path,
    target: Db,
    ops: WriteBatch,
    report: CheckReport,
    /// One more than the highest slot that is kept.
    slots: u64,
    /// The number of lost chunks and bodies whose index entry or reference is intact.
    unreadable: u64,
}

impl<'a> Repairer<'a> {
    fn new(source: &'a Db, directory: &'a Path, target: Db) -> Self {
        let (ops, report) = (WriteBatch::default(), CheckReport::default());
        Self { source, directory, target, ops, report, slots: 0, unreadable: 0 }
    }

    /// Copies all readable data to the new database. `logged` holds the records of the commit log.
    fn copy_all(&mut self, logged: &VecDeque<Record>, marked_gcn: Gcn) -> Result<(), StoreError> {
        let found = last_record(self.source).unwrap_or_default();
        let found = logged.iter().map(|record| record.gcn).fold(found, Gcn::max);
        let last = found.max(marked_gcn);
        self.each(Column::Log, Self::record)?;
        for record in logged {
            let Some(content) = self.report.record_result(record.read())? else { continue };
            self.report.records += 1;
            let (name, mut content) = (record.gcn.0.to_be_bytes(), Vec::from(content));
            frame::seal(&name, &mut content);
            self.put(Column::Log, &name, &content)?;
        }
        if found < last {
            // Write an empty record, so that numbers that were durable are not reused.
            let name = last.0.to_be_bytes();
            let mut empty = Vec::new();
            frame::seal(&name, &mut empty);
            self.put(Column::Log, &name, &empty)?;
        }
        self.each(Column::Checkpoint, Self::checkpoint)?;
        self.chunks()?;
        self.bodies()?;
        let (retired, slots) = carried_marks(self.source).unwrap_or_default();
        let slots = slots.max(self.slots);
        self.put(Column::Default, mark::RETIRED, &retired.0.to_be_bytes())?;
        self.put(Column::Default, mark::SLOTS, &slots.to_be_bytes())?;
        self.flush()?;
        let synced = self.target.db.flush_wal(true);
        synced.map_err(|error| store_error("repairing the store", &error))
    }

    fn each(
        &mut self,
        column: Column,
        each: impl Fn(&mut Self, &[u8], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut report = std::mem::take(&mut self.report);
        let walked = walk_column(self.source, column, &mut report, |report, name, value| {
            std::mem::swap(report, &mut self.report);
            let copied = each(self, name, value);
            std::mem::swap(report, &mut self.report);
            copied
        });
        self.report = report;
        walked
    }

    fn record(&mut self, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let Some((_, len)) = self.report.record_result(walk::record(name, value))? else {
            return Ok(());
        };
        self.report.records += 1;
        self.report.record_bytes += len as u64;
        self.put(Column::Log, name, value)
    }

    fn checkpoint(&mut self, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let found = self.report.record_result(walk::checkpoint(name, value))?;
        let Some((slot, _)) = found else { return Ok(()) };
        self.report.checkpoints += 1;
        self.reserve_slot(slot);
        self.put(Column::Checkpoint, name, value)
    }

    /// Copies the chunks listed in the index, which also identifies unreadable ones. If the index
    /// itself is corrupt, scans all chunk data for the rest.
    fn chunks(&mut self) -> Result<(), StoreError> {
        let before = self.report.n_damaged;
        self.each(Column::ChunkIndex, Self::indexed_chunk)?;
        if self.report.n_damaged - before > self.unreadable {
            self.flush()?;
            self.each(Column::Chunk, Self::found_chunk)?;
            self.chunks_in_segments()?;
        }
        Ok(())
    }

    /// Recovers unindexed chunks of existing queues from the segments. Some may have been dropped,
    /// so their messages are delivered again, unless they overlap a chunk that was kept or written
    /// later.
    fn chunks_in_segments(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        // The position ranges of the kept chunks, per slot and priority.
        let mut kept: HashMap<(Slot, u8), BTreeMap<u64, u64>> = HashMap::new();
        self.target.scan(Column::ChunkIndex, (&[], None), &mut |name, value| {
            let (key, index, _) = walk::chunk_index(name, value).map_err(into_store_error)?;
            let level = kept.entry((key.slot, key.priority)).or_default();
            level.insert(key.first_seq, index.end_seq);
            Ok(Scan::Continue)
        })?;
        let found = Segments::open(self.directory, Kind::Chunks, 0)
            .and_then(|segments| segments.entries(Gcn(0), OnCorruption::Continue))
            .map_err(|e| StoreError::from_io("repairing the store", &e))?;
        for (_, span) in found.into_iter().rev() {
            let Ok(Ok((_, content))) = span.read() else { continue };
            let Some((name, index, len)) = frame::parse_chunk_trailer(&content) else { continue };
            let Ok(key) = walk::chunk_key(name) else { continue };
            let level = kept.entry((key.slot, key.priority)).or_default();
            let before = level.range(..index.end_seq).next_back();
            let is_kept = before.is_some_and(|(_, end)| *end > key.first_seq);
            if !is_kept && self.has(Column::Checkpoint, &key.slot.0.to_be_bytes())? {
                level.insert(key.first_seq, index.end_seq);
                self.chunk(&key, &index, &content[..len])?;
            }
        }
        Ok(())
    }

    fn indexed_chunk(&mut self, name: &[u8], index: &[u8]) -> Result<(), StoreError> {
        let found = self.report.record_result(walk::chunk_index(name, index))?;
        let Some((key, ..)) = found else { return Ok(()) };
        match self.report.record_result(chunk_data::read(self.source, self.directory, &key))? {
            Some((data, index)) => self.chunk(&key, &index, &data),
            None => {
                self.unreadable += 1;
                Ok(())
            }
        }
    }

    fn found_chunk(&mut self, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let Ok(key) = walk::chunk_key(name) else { return Ok(()) };
        if self.has(Column::ChunkIndex, name)? {
            return Ok(());
        }
        if let Ok((len, index)) = frame::verify_chunk(StoredItem::Chunk(key), name, value) {
            return self.chunk(&key, &index, &value[..len]);
        }
        match chunk_data::follow_pointer(self.directory, &key, value) {
            Ok((data, index)) => self.chunk(&key, &index, &data),
            Err(_) => Ok(()),
        }
    }

    /// Writes a chunk to the new database, regardless of its original location.
    fn chunk(&mut self, key: &ChunkKey, index: &ChunkIndex, data: &[u8]) -> Result<(), StoreError> {
        self.report.chunks += 1;
        self.report.chunk_messages += u64::from(index.n);
        self.report.chunk_bytes += data.len() as u64;
        self.reserve_slot(key.slot);
        let (name, mut value) = (keys::chunk(key), data.to_vec());
        frame::seal_chunk(&name, index, &mut value);
        self.put(Column::Chunk, &name, &value)?;
        self.put(
            Column::ChunkIndex,
            &name,
            &frame::seal_index(&name, index, ChunkAddress::Database),
        )
    }

    /// Copies the referenced bodies and their references. The keys in slot order are read only if
    /// those in body order are corrupt.
    fn bodies(&mut self) -> Result<(), StoreError> {
        let (before, unreadable) = (self.report.n_damaged, self.unreadable);
        self.each(Column::BodyRef, |repairer, name, _| match ref_keys::parse_by_body(name) {
            Some((id, slot)) => repairer.body_ref(id, slot),
            None => Ok(()),
        })?;
        if self.report.n_damaged - before == self.unreadable - unreadable {
            return Ok(());
        }
        self.flush()?;
        self.each(Column::BodyRef, |repairer, name, _| match ref_keys::parse_by_slot(name) {
            Some((id, slot)) if !repairer.has(Column::BodyRef, name)? => {
                repairer.body_ref(id, slot)
            }
            _ => Ok(()),
        })
    }

    fn body_ref(&mut self, id: BodyId, slot: Slot) -> Result<(), StoreError> {
        // Reads of the target do not see the pending batch.
        self.flush()?;
        if !self.has(Column::Body, &id.0)? {
            let place = StoredItem::Body(id);
            let value = required_value(place, Column::Body, self.source.get(Column::Body, &id.0));
            let opened = value.and_then(|value| Ok((frame::verify(place, &id.0, &value)?, value)));
            let Some((len, value)) = self.report.record_result(opened)? else {
                self.unreadable += 1;
                return Ok(());
            };
            self.report.bodies += 1;
            self.report.body_bytes += len as u64;
            self.put(Column::Body, &id.0, &value)?;
        }
        self.report.body_refs += 1;
        self.reserve_slot(slot);
        self.put(Column::BodyRef, &ref_keys::by_body(id, slot), &[])?;
        self.put(Column::BodyRef, &ref_keys::by_slot(id, slot), &[])
    }

    fn has(&self, column: Column, name: &[u8]) -> Result<bool, StoreError> {
        let found = self.target.get(column, name);
        Ok(found.map_err(|error| store_error("repairing the store", &error))?.is_some())
    }

    fn reserve_slot(&mut self, slot: Slot) {
        self.slots = self.slots.max(slot.0.saturating_add(1));
    }

    fn put(&mut self, column: Column, name: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.ops.put_cf(self.target.handle(column), name, value);
        if self.ops.size_in_bytes() < STEP_BYTES {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        if self.ops.is_empty() {
            return Ok(());
        }
        let written = self.target.db.write(std::mem::take(&mut self.ops));
        written.map_err(|error| store_error("repairing the store", &error))
    }
}
