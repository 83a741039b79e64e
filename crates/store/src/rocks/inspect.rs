//! The read-only consistency check: counts the store's content and reports corruption.

use std::collections::VecDeque;
use std::path::Path;

use super::columns::Column;
use super::db::Db;
use super::marker::Marker;
use super::open::{
    carried_marks, commit_log, first_gap, last_record, open_error, read_mark,
    require_whole_manifest,
};
use super::window::Window;
use super::{RocksOptions, chunk_data, directory, mark, ref_keys, required_value, rollback, walk};
use crate::commit_log::{CommitLog, Record};
use crate::keys::number;
use crate::{BodyId, Gcn, ReadError, StoreError, StoreId, StoredItem, frame};

/// The maximum number of corrupt items to list. Further ones are only counted.
const REPORTED_MAX: usize = 1000;

/// A corrupt or missing item.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Corruption {
    /// The item, for display. A chunk is identified by slot, priority and position.
    pub what: String,
    /// A description of the mismatch.
    pub detail: String,
}

/// The content of a store, as found by a check.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CheckReport {
    /// The last group commit.
    pub last: Gcn,
    /// Unretired records.
    pub records: u64,
    /// Bytes in those records.
    pub record_bytes: u64,
    /// Slots with a checkpoint.
    pub checkpoints: u64,
    /// Chunks.
    pub chunks: u64,
    /// Messages in the chunks, according to their indexes.
    pub chunk_messages: u64,
    /// Bytes in the chunks.
    pub chunk_bytes: u64,
    /// Shared bodies.
    pub bodies: u64,
    /// Bytes in the shared bodies.
    pub body_bytes: u64,
    /// References to shared bodies.
    pub body_refs: u64,
    /// The first 1,000 corrupt items.
    pub damaged: Vec<Corruption>,
    /// The total number of corrupt items.
    pub n_damaged: u64,
}

impl CheckReport {
    /// Returns whether the check found no corruption.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.n_damaged == 0
    }

    pub(super) fn add_corruption(
        &mut self,
        what: impl std::fmt::Display,
        detail: impl Into<String>,
    ) {
        self.n_damaged += 1;
        if self.damaged.len() < REPORTED_MAX {
            self.damaged.push(Corruption { what: what.to_string(), detail: detail.into() });
        }
    }

    pub(super) fn add_gap(&mut self, first_missing: Option<Gcn>) {
        if let Some(gcn) = first_missing {
            let detail = format!("group commit {gcn} is missing, and later ones may be too");
            self.add_corruption("the commit log", detail);
        }
    }

    /// Records a corrupt, unreadable or missing item and returns `None` for it. Other disk errors
    /// are propagated.
    pub(super) fn record_result<T>(
        &mut self,
        result: Result<T, ReadError>,
    ) -> Result<Option<T>, StoreError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(ReadError::Damaged { place, detail }) => {
                self.add_corruption(place, detail);
                Ok(None)
            }
            Err(ReadError::Missing { place }) => {
                self.add_corruption(place, "not found");
                Ok(None)
            }
            Err(ReadError::Store(StoreError::Damaged { what, detail })) => {
                self.add_corruption(what, detail);
                Ok(None)
            }
            Err(ReadError::Store(StoreError::Io { doing, detail }))
                if detail.contains("Input/output error") =>
            {
                self.add_corruption(doing, detail);
                Ok(None)
            }
            Err(ReadError::Store(error)) => Err(error),
        }
    }
}

impl std::fmt::Display for CheckReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "group commits up to {}", self.last)?;
        writeln!(f, "records      {:>10} {:>14} bytes", self.records, self.record_bytes)?;
        writeln!(f, "checkpoints  {:>10}", self.checkpoints)?;
        let n = self.chunks;
        let messages = self.chunk_messages;
        writeln!(f, "chunks       {n:>10} {:>14} bytes, {messages} messages", self.chunk_bytes)?;
        let refs = self.body_refs;
        writeln!(f, "bodies       {:>10} {:>14} bytes, {refs} refs", self.bodies, self.body_bytes)?;
        write!(f, "corrupt      {:>10}", self.n_damaged)?;
        for corruption in &self.damaged {
            write!(f, "\n  {}: {}", corruption.what, corruption.detail)?;
        }
        Ok(())
    }
}

/// Checks the store in `directory`, which must not be open. Changes nothing, apart from rolling
/// back an interrupted open.
///
/// # Errors
/// `Locked`, `OtherFormat`, disk errors, and `Damaged` if the database cannot be read at all.
pub fn check(directory: &Path) -> Result<CheckReport, StoreError> {
    let _lock = directory::lock(directory)?;
    let Some(identity) = directory::identity(directory)? else {
        return Err(StoreError::corrupt("the store", "no store found in this directory"));
    };
    rollback::undo_interrupted(directory)?;
    let marked_gcn = Marker::read(directory)?;
    let options = RocksOptions::new(StoreId(0));
    let database = directory::database(directory);
    require_whole_manifest(&database)?;
    let db =
        Db::open_read_only(&database, &options).map_err(|error| open_error(directory, &error))?;
    let log = contiguous_log(&db, &database, &options)?;
    let mut report = inspect(&db, &database, log.records(), marked_gcn)?;
    if report.is_intact() {
        let mut gcns: Vec<Gcn> = log.records().iter().map(|record| record.gcn).collect();
        let mut note = |name: &[u8], _: &[u8]| gcns.extend(number(name).map(Gcn));
        walk::salvage(&db, Column::Log, &mut note, &mut |_| {});
        report.add_gap(first_gap(&db, gcns, marked_gcn.unwrap_or_default())?);
    }
    if read_mark(&db, mark::ID)?.as_deref() != Some(&identity.id.0.to_be_bytes()) {
        report.add_corruption("the format file", "its store id differs from the database's");
    }
    if marked_gcn.is_none() {
        report.add_corruption("the durable marker", "no readable content");
    }
    Ok(report)
}

/// Loads the commit log up to its first gap, tolerating corruption in the database.
fn contiguous_log(
    db: &Db,
    database: &Path,
    options: &RocksOptions,
) -> Result<CommitLog, StoreError> {
    let (retired, _) = carried_marks(db).unwrap_or_default();
    let mut window = Window::default();
    let mut note = |name: &[u8], _: &[u8]| window.push(Gcn(number(name).unwrap_or_default()), 0);
    walk::salvage(db, Column::Log, &mut note, &mut |_| {});
    Ok(commit_log(database, options, retired, &window)?.0)
}

/// Verifies every item. `logged` holds the records of the commit log.
pub(super) fn inspect(
    db: &Db,
    database: &Path,
    logged: &VecDeque<Record>,
    marked_gcn: Option<Gcn>,
) -> Result<CheckReport, StoreError> {
    let last = last_record(db)?.max(logged.back().map_or(Gcn(0), |record| record.gcn));
    let mut report = CheckReport { last, ..CheckReport::default() };
    if let Some(marked_gcn) = marked_gcn.filter(|marked_gcn| *marked_gcn > report.last) {
        let detail =
            format!("it ends at group commit {}, but {marked_gcn} was synced", report.last);
        report.add_corruption("the commit log", detail);
    }
    records(db, &mut report)?;
    for record in logged {
        if let Some(content) = report.record_result(record.read())? {
            report.records += 1;
            report.record_bytes += content.len() as u64;
        }
    }
    checkpoints(db, &mut report)?;
    chunks(db, database, &mut report)?;
    bodies(db, &mut report)?;
    Ok(report)
}

fn records(db: &Db, report: &mut CheckReport) -> Result<(), StoreError> {
    walk_column(db, Column::Log, report, |report, name, value| {
        if let Some((_, len)) = report.record_result(walk::record(name, value))? {
            report.records += 1;
            report.record_bytes += len as u64;
        }
        Ok(())
    })
}

fn checkpoints(db: &Db, report: &mut CheckReport) -> Result<(), StoreError> {
    walk_column(db, Column::Checkpoint, report, |report, name, value| {
        if report.record_result(walk::checkpoint(name, value))?.is_some() {
            report.checkpoints += 1;
        }
        Ok(())
    })
}

fn chunks(db: &Db, database: &Path, report: &mut CheckReport) -> Result<(), StoreError> {
    walk_column(db, Column::ChunkIndex, report, |report, name, value| {
        let Some((key, index, _)) = report.record_result(walk::chunk_index(name, value))? else {
            return Ok(());
        };
        if let Some((data, _)) = report.record_result(chunk_data::read(db, database, &key))? {
            report.chunks += 1;
            report.chunk_messages += u64::from(index.n);
            report.chunk_bytes += data.len() as u64;
        }
        Ok(())
    })
}

fn bodies(db: &Db, report: &mut CheckReport) -> Result<(), StoreError> {
    let mut last: Option<BodyId> = None;
    walk_column(db, Column::BodyRef, report, |report, name, _| {
        let Some((id, _)) = ref_keys::parse_by_body(name) else { return Ok(()) };
        report.body_refs += 1;
        if last.replace(id) == Some(id) {
            return Ok(());
        }
        let place = StoredItem::Body(id);
        let data = required_value(place, Column::Body, db.get(Column::Body, &id.0));
        let len = data.and_then(|data| frame::verify(place, &id.0, &data));
        if let Some(len) = report.record_result(len)? {
            report.bodies += 1;
            report.body_bytes += len as u64;
        }
        Ok(())
    })
}

/// Visits the readable entries of a column family and reports the unreadable regions.
pub(super) fn walk_column(
    db: &Db,
    column: Column,
    report: &mut CheckReport,
    mut each: impl FnMut(&mut CheckReport, &[u8], &[u8]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut failed = Ok(());
    let mut regions = Vec::new();
    let mut visit = |name: &[u8], value: &[u8]| {
        if failed.is_ok() {
            failed = each(report, name, value);
        }
    };
    walk::salvage(db, column, &mut visit, &mut |detail| regions.push(detail));
    for detail in regions {
        report.add_corruption(format_args!("a region of column family {}", column.name()), detail);
    }
    failed
}
