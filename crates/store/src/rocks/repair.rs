//! Repairs the message store: copies every item with a valid checksum to a new database that
//! replaces the corrupt one. The corrupt database is kept and never written.

mod source;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use rocksdb::WriteBatch;

use self::source::Source;
use super::columns::Column;
use super::db::{Db, IfMissing, Scan, store_error};
use super::inspect::{inspect, walk_column};
use super::marker::Marker;
use super::open::{carried_marks, first_possible_gap, initialise, last_record, read_mark};
use super::{
    CheckReport, RocksOptions, chunk_data, directory, into_store_error, mark, ref_keys,
    required_value, rollback, walk,
};
use crate::commit_log::CommitLog;
use crate::frame::{self, ChunkAddress};
use crate::segments::{Kind, OnCorruption, Segments};
use crate::{
    BodyId, ChunkIndex, ChunkKey, Gcn, SLOT_STEP, Slot, SlotRescue, StoreError, StoreId,
    StoredItem, keys,
};

const OPERATION: &str = "repairing the store";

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
/// kept, and once more for the part of it in RocksDB. Running it again restarts or completes an
/// interrupted repair.
///
/// # Errors
/// `Locked`, `OtherFormat`, disk errors, and `Damaged` if the directory holds no store.
pub fn repair(directory: &Path, new_id: StoreId) -> Result<RepairReport, StoreError> {
    if matches!(directory::identity(directory), Ok(None)) {
        return Err(StoreError::corrupt("the store", "no store found in this directory"));
    }
    run(directory, new_id, None)
}

/// Like [`repair`], and has `rescue` replace lost checkpoints. A damaged chunk stays, as an
/// empty one. A store that has provably lost nothing else keeps its id, and a missing store becomes
/// an empty one.
///
/// # Errors
/// `Locked`, `OtherFormat` and disk errors.
#[doc(hidden)]
pub fn repair_with_rescue(
    directory: &Path,
    new_id: StoreId,
    rescue: &dyn SlotRescue,
) -> Result<RepairReport, StoreError> {
    run(directory, new_id, Some(rescue))
}

fn run(
    directory: &Path,
    new_id: StoreId,
    rescue: Option<&dyn SlotRescue>,
) -> Result<RepairReport, StoreError> {
    let _lock = directory::lock(directory)?;
    // The database has the id too, so the format file only has to rule out a newer format.
    unless_damaged(directory::identity(directory))?;
    rollback::undo_interrupted(directory)?;
    let old = directory::database(directory);
    let new = directory.join("db.repaired");
    let scratch = directory.join("db.salvage");
    let options = RocksOptions::new(new_id);
    let mut kept = CheckReport::default();
    if old.exists() || !new.exists() {
        std::fs::create_dir_all(&old).map_err(|e| StoreError::from_io(OPERATION, &e))?;
        directory::remove(&new)?;
        directory::remove(&scratch)?;
        let marked_gcn = unless_damaged(Marker::read(directory))?.unwrap_or_default();
        let source = Source::gather(&old, scratch.clone(), &options)?;
        let target = Db::open(&new, &options, IfMissing::Create);
        let target = target.map_err(|error| store_error(OPERATION, &error))?;
        initialise(&target, new_id)?;
        kept = Repairer::new(&source, target, rescue).copy_all(&source, marked_gcn)?;
    } else {
        // An interrupted repair has already moved the corrupt database aside.
        kept.add_corruption("the report of an interrupted repair", "its losses are unknown");
    }
    directory::remove(&scratch)?;
    let (id, last) = verify(&new, &options)?;
    let damaged = set_aside(directory)?;
    // Until the rename, the store does not open, and the next repair continues here.
    directory::set_identity(directory, id)?;
    Marker::replace(directory, last)?;
    std::fs::rename(&new, &old).map_err(|e| StoreError::from_io(OPERATION, &e))?;
    directory::sync_directory(directory)?;
    Ok(RepairReport { kept: CheckReport { last, ..kept }, id, damaged })
}

/// Treats a corrupt file as absent.
fn unless_damaged<T>(read: Result<Option<T>, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged { .. }) => Ok(None),
        read => read,
    }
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

/// Reads the new database back, and returns its id and last group commit.
fn verify(database: &Path, options: &RocksOptions) -> Result<(StoreId, Gcn), StoreError> {
    const DOING: &str = "reading the repaired store back";
    let db = Db::open_read_only(database, options).map_err(|error| store_error(DOING, &error))?;
    let report = inspect(&db, database, &[].into(), None)?;
    match stored_id(&db)? {
        Some(id) if report.is_intact() => Ok((id, report.last)),
        _ => Err(StoreError::Io { doing: DOING, detail: report.to_string() }),
    }
}

fn stored_id(db: &Db) -> Result<Option<StoreId>, StoreError> {
    let bytes = read_mark(db, mark::ID)?.and_then(|id| id.try_into().ok());
    Ok(bytes.map(|bytes| StoreId(u128::from_be_bytes(bytes))))
}

struct Repairer<'a> {
    source: &'a Db,
    /// The directory of the segments.
    directory: &'a Path,
    rescue: Option<&'a dyn SlotRescue>,
    target: Db,
    ops: WriteBatch,
    report: CheckReport,
    /// The last retired record. Earlier ones can reappear if their tombstones are lost.
    retired: Gcn,
    /// The records that are kept.
    gcns: Vec<Gcn>,
    /// The slots that have records or chunks, with the latter.
    contents: BTreeMap<Slot, Vec<(ChunkKey, ChunkIndex)>>,
    /// One more than the highest slot that is kept.
    slots: u64,
    /// The number of lost chunks and bodies whose index entry or reference is intact.
    unreadable: u64,
    /// The number of those chunks that are kept without their data.
    n_emptied: u64,
}

impl<'a> Repairer<'a> {
    fn new(source: &'a Source, target: Db, rescue: Option<&'a dyn SlotRescue>) -> Self {
        let mut report = CheckReport::default();
        for file in &source.findings.damaged {
            report.add_corruption(&file.what, &file.detail);
        }
        Self {
            source: &source.db,
            directory: &source.directory,
            rescue,
            target,
            ops: WriteBatch::default(),
            report,
            retired: Gcn(0),
            gcns: Vec::new(),
            contents: BTreeMap::new(),
            slots: 0,
            unreadable: 0,
            n_emptied: 0,
        }
    }

    /// Copies all readable data to the new database, and syncs it.
    fn copy_all(mut self, source: &Source, marked_gcn: Gcn) -> Result<CheckReport, StoreError> {
        let (retired, reserved_slots) = carried_marks(self.source)?;
        self.retired = retired;
        let last = self.records(marked_gcn)?;
        self.each(Column::Checkpoint, Self::checkpoint)?;
        // A truncated write-ahead log shows only in the records that are missing after its end.
        let last_batch = last_record(self.source)?;
        let n_later = self.gcns.iter().filter(|gcn| **gcn > last_batch).count() as u64;
        let may_lack_batches = last_batch.0 + n_later < last.0;
        let unindexed_after = match source.has_lost_part_of(Column::ChunkIndex) {
            true => Some(Gcn(0)),
            false => may_lack_batches.then_some(last_batch),
        };
        self.chunks(unindexed_after)?;
        self.bodies()?;
        if let Some(rescue) = self.rescue {
            if may_lack_batches || !source.findings.damaged.is_empty() {
                self.replace_checkpoints(rescue)?;
            }
            let is_complete =
                self.report.n_damaged == self.n_emptied && source.findings.has_manifest;
            if let Some(id) = stored_id(self.source)?
                && is_complete
            {
                self.put(Column::Default, mark::ID, &id.0.to_be_bytes())?;
            }
        }
        let slots = reserved_slots.max(self.slots.next_multiple_of(SLOT_STEP));
        self.put(Column::Default, mark::RETIRED, &retired.0.to_be_bytes())?;
        self.put(Column::Default, mark::SLOTS, &slots.to_be_bytes())?;
        self.put(Column::Default, mark::GAPLESS, &last.0.to_be_bytes())?;
        self.flush()?;
        self.target.db.flush_wal(true).map_err(|error| store_error(OPERATION, &error))?;
        Ok(self.report)
    }

    /// Copies the records of the database and of the commit log. Returns the last group commit.
    fn records(&mut self, marked_gcn: Gcn) -> Result<Gcn, StoreError> {
        self.each(Column::Log, Self::record)?;
        let log = CommitLog::open(self.directory, 0, self.retired, OnCorruption::Continue)?;
        for record in log.records() {
            let Some(content) = self.report.record_result(record.read())? else { continue };
            let name = record.gcn.0.to_be_bytes();
            let mut value = Vec::from(content);
            frame::seal(&name, &mut value);
            self.record(&name, &value)?;
        }
        let found = self.gcns.iter().copied().max().unwrap_or_default();
        let gap = first_possible_gap(self.source, self.gcns.clone(), marked_gcn)?;
        self.report.add_gap(gap.or_else(|| (found < marked_gcn).then(|| found.next())));
        // Write an empty record, so that numbers that were durable are not reused.
        let after_retired = if self.retired == Gcn(0) { Gcn(0) } else { self.retired.next() };
        let last = found.max(marked_gcn).max(after_retired).max(last_record(self.source)?);
        if found < last {
            let name = last.0.to_be_bytes();
            let mut empty = Vec::new();
            frame::seal(&name, &mut empty);
            self.put(Column::Log, &name, &empty)?;
        }
        Ok(last)
    }

    /// Gives each slot with messages a checkpoint that accounts for them.
    fn replace_checkpoints(&mut self, rescue: &dyn SlotRescue) -> Result<(), StoreError> {
        self.flush()?;
        for (slot, chunks) in std::mem::take(&mut self.contents) {
            let name = slot.0.to_be_bytes();
            let found = self.target.get(Column::Checkpoint, &name);
            let found = found.map_err(|error| store_error(OPERATION, &error))?.map(|v| v.to_vec());
            let state = found.as_deref().and_then(|value| {
                walk::checkpoint(&name, value).ok().map(|(_, len)| &value[..len])
            });
            let Some(mut replacement) = rescue.replacement(state, &chunks) else { continue };
            let outcome = match state {
                Some(_) => "it is outdated; the queue may deliver consumed or delayed messages",
                None => "it is missing; the next start saves the messages in `set-aside`",
            };
            self.report.add_corruption(StoredItem::Checkpoint(slot), outcome);
            frame::seal(&name, &mut replacement);
            self.put(Column::Checkpoint, &name, &replacement)?;
        }
        Ok(())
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
        let found = self.report.record_result(walk::record(name, value))?;
        let Some((gcn, len)) = found.filter(|(gcn, _)| *gcn > self.retired) else { return Ok(()) };
        self.gcns.push(gcn);
        for slot in self.rescue.map(|rescue| rescue.slots_in(&value[..len])).unwrap_or_default() {
            self.reserve_slot(slot);
            self.contents.entry(slot).or_default();
        }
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
    /// is corrupt, or may lack the chunks after a group commit, scans the chunk data for the rest.
    fn chunks(&mut self, mut unindexed_after: Option<Gcn>) -> Result<(), StoreError> {
        let before = self.report.n_damaged;
        self.each(Column::ChunkIndex, Self::indexed_chunk)?;
        if self.report.n_damaged - before > self.unreadable {
            unindexed_after = Some(Gcn(0));
        }
        let Some(after) = unindexed_after else { return Ok(()) };
        self.flush()?;
        self.each(Column::Chunk, Self::found_chunk)?;
        self.chunks_in_segments(after)
    }

    /// Recovers unindexed chunks from the segments. Some may have been dropped,
    /// so their messages are delivered again, unless they overlap a chunk that was kept or written
    /// later.
    fn chunks_in_segments(&mut self, after: Gcn) -> Result<(), StoreError> {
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
            .and_then(|segments| segments.entries(after, OnCorruption::Continue))
            .map_err(|e| StoreError::from_io(OPERATION, &e))?;
        for (_, span) in found.into_iter().rev() {
            let Ok(Ok((_, content))) = span.read() else { continue };
            let Some((name, index, len)) = frame::parse_chunk_trailer(&content) else { continue };
            let Ok(key) = walk::chunk_key(name) else { continue };
            let level = kept.entry((key.slot, key.priority)).or_default();
            let before = level.range(..index.end_seq).next_back();
            let is_kept = before.is_some_and(|(_, end)| *end > key.first_seq);
            let is_wanted =
                self.rescue.is_some() || self.has(Column::Checkpoint, &key.slot.0.to_be_bytes())?;
            if !is_kept && is_wanted {
                level.insert(key.first_seq, index.end_seq);
                self.chunk(&key, &index, &content[..len])?;
            }
        }
        Ok(())
    }

    fn indexed_chunk(&mut self, name: &[u8], index: &[u8]) -> Result<(), StoreError> {
        let found = self.report.record_result(walk::chunk_index(name, index))?;
        let Some((key, stored_index, _)) = found else { return Ok(()) };
        match self.report.record_result(chunk_data::read(self.source, self.directory, &key))? {
            Some((data, index)) => self.chunk(&key, &index, &data),
            None => {
                self.unreadable += 1;
                if self.rescue.is_none() {
                    return Ok(());
                }
                // The running node fetches its messages from another replica, or counts their loss.
                // Without the chunk it would discard its replica, and with it other intact chunks.
                self.n_emptied += 1;
                self.put_chunk(&key, &stored_index, &[])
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
        self.put_chunk(key, index, data)
    }

    fn put_chunk(
        &mut self,
        key: &ChunkKey,
        index: &ChunkIndex,
        data: &[u8],
    ) -> Result<(), StoreError> {
        self.reserve_slot(key.slot);
        self.contents.entry(key.slot).or_default().push((*key, *index));
        let name = keys::chunk(key);
        let mut value = data.to_vec();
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
        let before = self.report.n_damaged;
        let unreadable = self.unreadable;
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
        Ok(found.map_err(|error| store_error(OPERATION, &error))?.is_some())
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
        written.map_err(|error| store_error(OPERATION, &error))
    }
}
