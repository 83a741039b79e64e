//! A thin wrapper around RocksDB: opening, point reads, bounded scans and error conversion.

use std::path::Path;

use rocksdb::{
    ColumnFamily, CompactOptions, DB, DBPinnableSlice, DBRawIterator, ErrorKind, ReadOptions,
};

use super::RocksOptions;
use super::columns::{self, Column};
use crate::StoreError;

/// The database with all its column families.
pub(super) struct Db {
    pub(super) db: DB,
}

/// Whether opening creates a missing database.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum IfMissing {
    Create,
    Fail,
}

/// A callback for the entries of a scan.
pub(super) type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<Scan, StoreError> + 'a;

/// Whether a scan continues.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Scan {
    Continue,
    Stop,
}

impl Db {
    pub(super) fn open(
        path: &Path,
        options: &RocksOptions,
        missing: IfMissing,
    ) -> Result<Self, rocksdb::Error> {
        let mut database = columns::database(options)?;
        database.create_if_missing(missing == IfMissing::Create);
        database.create_missing_column_families(missing == IfMissing::Create);
        let db = DB::open_cf_descriptors(&database, path, columns::descriptors(options))?;
        Ok(Self { db })
    }

    /// Opens the database read-only, including its write-ahead log. Only RocksDB's info log is
    /// written.
    pub(super) fn open_read_only(
        path: &Path,
        options: &RocksOptions,
    ) -> Result<Self, rocksdb::Error> {
        let database = columns::database(options)?;
        let columns = columns::descriptors(options);
        // `false`: write-ahead log files are expected, and hold the newest writes.
        let db = DB::open_cf_descriptors_read_only(&database, path, columns, false)?;
        Ok(Self { db })
    }

    #[expect(clippy::expect_used, reason = "opening fails unless all column families exist")]
    pub(super) fn handle(&self, column: Column) -> &ColumnFamily {
        self.db.cf_handle(column.name()).expect("every column family was opened")
    }

    pub(super) fn get(
        &self,
        column: Column,
        key: &[u8],
    ) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.db.get_pinned_cf(self.handle(column), key)
    }

    /// Returns an iterator over `lower..upper`. The bounds keep it from scanning tombstones outside
    /// the range.
    pub(super) fn iterator(
        &self,
        column: Column,
        lower: &[u8],
        upper: Option<&[u8]>,
    ) -> DBRawIterator<'_> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }
        // Scanned blocks are read once and should not evict cached ones.
        options.fill_cache(false);
        let mut iterator = self.db.raw_iterator_cf_opt(self.handle(column), options);
        iterator.seek(lower);
        iterator
    }

    /// Visits the entries in `lower..upper` in order.
    pub(super) fn scan(
        &self,
        column: Column,
        (lower, upper): (&[u8], Option<&[u8]>),
        each: &mut Visitor<'_>,
    ) -> Result<(), StoreError> {
        let mut iterator = self.iterator(column, lower, upper);
        while let Some((key, value)) = iterator.item() {
            if each(key, value)? == Scan::Stop {
                return Ok(());
            }
            iterator.next();
        }
        iterator.status().map_err(|error| store_error(reading(column), &error))
    }

    /// Returns the last key without a scan.
    pub(super) fn last_key(&self, column: Column) -> Result<Option<Vec<u8>>, StoreError> {
        let mut iterator = self.db.raw_iterator_cf(self.handle(column));
        iterator.seek_to_last();
        iterator.status().map_err(|error| store_error(reading(column), &error))?;
        Ok(iterator.key().map(<[u8]>::to_vec))
    }

    /// Compacts a whole column family, including its memtables, without blocking reads or writes.
    pub(super) fn compact_column(&self, column: Column) {
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        let all = (None::<&[u8]>, None::<&[u8]>);
        self.db.compact_range_cf_opt(self.handle(column), all.0, all.1, &options);
    }

    /// Returns an integer property of a column family, or 0 if it is unavailable.
    pub(super) fn property(&self, column: Column, name: &str) -> u64 {
        let value = self.db.property_int_value_cf(self.handle(column), name);
        value.ok().flatten().unwrap_or(0)
    }
}

pub(super) fn reading(column: Column) -> &'static str {
    match column {
        Column::Default => "reading the store's metadata",
        Column::Log => "reading the commit log",
        Column::Chunk => "reading a chunk",
        Column::ChunkIndex => "reading the chunk index",
        Column::Checkpoint => "reading the checkpoints",
        Column::Body => "reading a shared body",
        Column::BodyRef => "reading the references of shared bodies",
    }
}

/// Converts a RocksDB error. A full disk has no error code and is recognised by its message.
pub(super) fn store_error(doing: &'static str, error: &rocksdb::Error) -> StoreError {
    let detail = error.to_string();
    match error.kind() {
        ErrorKind::IOError if is_full(&detail) => StoreError::DiskFull { doing, detail },
        _ if is_damage(error) => {
            StoreError::corrupt(format_args!("the database ({doing})"), detail)
        }
        _ => StoreError::Io { doing, detail },
    }
}

/// Returns whether RocksDB has met data that is corrupt, unreadable or missing.
pub(crate) fn is_damage(error: &rocksdb::Error) -> bool {
    const READS: [&str; 3] = ["While pread", "While reading file", "While open a file for random"];
    const CAUSES: [&str; 3] = ["Input/output error", "Bad message", "No such file"];
    let has_one_of = |texts: [&str; 3]| texts.iter().any(|text| error.as_ref().contains(text));
    error.kind() == ErrorKind::Corruption || has_one_of(READS) && has_one_of(CAUSES)
}

fn is_full(detail: &str) -> bool {
    ["No space left on device", "Disk quota exceeded", "Max allowed space was reached"]
        .iter()
        .any(|words| detail.contains(words))
}
