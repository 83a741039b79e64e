//! Reading everything to say what is there and what is damaged. Changes nothing.

use std::collections::VecDeque;
use std::path::Path;

use super::columns::Column;
use super::db::Db;
use super::marker::Marker;
use super::open::{carried_marks, commit_log, last_record, open_error};
use super::window::Window;
use super::{RocksOptions, chunk_data, directory, ref_keys, required_value, rollback, walk};
use crate::commit_log::{CommitLog, Record};
use crate::keys::number;
use crate::{BodyId, Gcn, ReadError, StoreError, StoreId, StoredItem, frame};

/// Damage that is told one by one; beyond it only the number grows.
const REPORTED_MAX: usize = 1000;

/// Something that cannot be read as it was written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Corruption {
    /// What it is; a chunk is named by slot, priority and position.
    pub what: String,
    /// What was expected and what was found.
    pub detail: String,
}

/// What a store holds.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct CheckReport {
    /// The last group commit.
    pub last: Gcn,
    /// Records that are not retired.
    pub records: u64,
    /// Their bytes.
    pub record_bytes: u64,
    /// Slots with a checkpoint.
    pub checkpoints: u64,
    /// Chunks.
    pub chunks: u64,
    /// Messages in them, as their indexes say.
    pub chunk_messages: u64,
    /// Their bytes.
    pub chunk_bytes: u64,
    /// Shared bodies.
    pub bodies: u64,
    /// Their bytes.
    pub body_bytes: u64,
    /// References to them.
    pub body_refs: u64,
    /// What is damaged, up to a thousand.
    pub damaged: Vec<Corruption>,
    /// How much is damaged.
    pub n_damaged: u64,
}

impl CheckReport {
    /// Whether everything could be read as it was written.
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

    /// Notes what concerns one thing; the disk's errors end the walk.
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
                self.add_corruption(place, "it is missing");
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
        let (n, messages) = (self.chunks, self.chunk_messages);
        writeln!(f, "chunks       {n:>10} {:>14} bytes, {messages} messages", self.chunk_bytes)?;
        let refs = self.body_refs;
        writeln!(f, "bodies       {:>10} {:>14} bytes, {refs} uses", self.bodies, self.body_bytes)?;
        write!(f, "damaged      {:>10}", self.n_damaged)?;
        for corruption in &self.damaged {
            write!(f, "\n  {}: {}", corruption.what, corruption.detail)?;
        }
        Ok(())
    }
}

/// Checks the store in `folder`, which must not be open. Changes nothing, except
/// that a start that was cut short is undone.
///
/// # Errors
/// `Locked`, `OtherFormat`, the disk's, and `Damaged` when so much is damaged that nothing can be read.
pub fn check(directory: &Path) -> Result<CheckReport, StoreError> {
    let _lock = directory::lock(directory)?;
    if directory::identity(directory)?.is_none() {
        return Err(StoreError::corrupt("the store", "there is none in this folder"));
    }
    rollback::undo_interrupted(directory)?;
    let marked_gcn = Marker::read(directory)?;
    let options = RocksOptions::new(StoreId(0));
    let database = directory::database(directory);
    let db =
        Db::open_read_only(&database, &options).map_err(|error| open_error(directory, &error))?;
    let log = contiguous_log(&db, &database, &options)?;
    inspect(&db, &database, log.records(), marked_gcn)
}

/// The commit log up to the first record that does not follow on another, whatever is damaged in the database.
pub(super) fn contiguous_log(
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

/// Walks everything; `logged` are the records in the commit log.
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
            format!("it ends with group commit {}, and {marked_gcn} was synced", report.last);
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

/// Shows what can be read of a column and notes what cannot.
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
        report.add_corruption(format_args!("a part of column {}", column.name()), detail);
    }
    failed
}
