//! Reads the content of a damaged RocksDB database from its files, without RocksDB.
//!
//! RocksDB's own repair drops blob files, every table with a corrupt block, and the logged writes
//! of column families that have no table yet. This reader needs no manifest, and loses only the
//! entries that are damaged themselves. It never writes to the database's directory.

mod blob;
mod cursor;
pub(crate) mod files;
mod log;
mod lz4;
mod manifest;
mod table;
#[cfg(test)]
mod tests;
mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use self::files::Listing;
use self::manifest::Manifest;
use crate::{Corruption, StoreError};

/// The layout of a database.
pub(crate) struct Schema<'a> {
    /// The column families in the order of their creation. Their positions identify them.
    pub(crate) families: &'a [&'a str],
    /// Returns whether a key and value of a family match the checksum in the value.
    pub(crate) is_sealed: fn(usize, &[u8], &[u8]) -> bool,
}

/// Receives a family, a key and its value, or `None` to delete the key. The last call for a key
/// counts.
pub(crate) type Sink<'a> = dyn FnMut(usize, &[u8], Option<&[u8]>) -> Result<(), StoreError> + 'a;

/// The state in which the files were found.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The tables and logs that may have lost entries. Values in blob files are just absent.
    pub(crate) damaged: Vec<Corruption>,
    /// The column families that those files may have had entries of.
    pub(crate) damaged_families: BTreeSet<usize>,
    /// Whether a manifest was readable. Without one, a missing file goes unnoticed.
    pub(crate) has_manifest: bool,
    /// The highest sequence number.
    pub(crate) last_sequence: u64,
}

/// One write, from a table or a log.
struct Entry<'a> {
    key: &'a [u8],
    sequence: u64,
    change: Change<'a>,
    /// Whether RocksDB's checksum of the block or record matches.
    is_verified: bool,
}

#[derive(Clone, Copy)]
enum Change<'a> {
    Put(&'a [u8]),
    /// A put whose value is at this address in a blob file.
    PutBlob(&'a [u8]),
    Delete,
    /// Deletes the keys up to this one, which is excluded.
    DeleteUntil(&'a [u8]),
}

/// Passes the newest readable value of every key of the database in `directory` to `sink`.
///
/// # Errors
/// Those of `sink`, and disk errors other than unreadable data.
pub(crate) fn read(
    directory: &Path,
    schema: &Schema<'_>,
    sink: &mut Sink<'_>,
) -> Result<Findings, StoreError> {
    let listing = Listing::of(directory)?;
    let manifest = Manifest::read(&listing)?;
    let findings = Findings {
        has_manifest: manifest.last_sequence.is_some(),
        last_sequence: manifest.last_sequence.unwrap_or(0),
        ..Findings::default()
    };
    let newest = vec![BTreeMap::new(); schema.families.len()];
    let mut merger = Merger {
        directory,
        schema,
        manifest: &manifest,
        sink,
        newest,
        ranges: Vec::new(),
        findings,
    };
    merger.add_tables(&listing)?;
    merger.add_unaddressed_blobs(&listing)?;
    merger.add_logs(&listing)?;
    merger.finish()
}

/// Returns whether the manifest ends before the write-ahead logs begin. RocksDB takes a truncated
/// manifest for a complete one, and deletes the tables that it does not list.
///
/// # Errors
/// Disk errors other than unreadable data.
pub(crate) fn is_manifest_truncated(directory: &Path) -> Result<bool, StoreError> {
    let listing = Listing::of(directory)?;
    let Some(oldest) = listing.logs.values().next() else { return Ok(false) };
    let manifest = Manifest::read(&listing)?;
    // Writes that cancel out in a flush leave a gap in the sequence numbers too, but no table.
    if listing.tables.keys().all(|number| manifest.tables.contains_key(number)) {
        return Ok(false);
    }
    let Some(flushed) = manifest.last_sequence else { return Ok(false) };
    let start = files::read_range(oldest, 0, log::BLOCK_BYTES)?;
    let first = log::first_fragment(&start).and_then(wal::first_sequence);
    Ok(first.is_some_and(|first| first > flushed + 1))
}

/// A range tombstone.
struct DeletedRange {
    family: usize,
    from: Vec<u8>,
    until: Vec<u8>,
    sequence: u64,
}

/// Keeps the newest write of each key.
struct Merger<'a, 'b> {
    directory: &'a Path,
    schema: &'a Schema<'a>,
    manifest: &'a Manifest,
    sink: &'a mut Sink<'b>,
    /// For each family, the sequence number of each key.
    newest: Vec<BTreeMap<Vec<u8>, u64>>,
    ranges: Vec<DeletedRange>,
    findings: Findings,
}

impl Merger<'_, '_> {
    fn add_logs(&mut self, listing: &Listing) -> Result<(), StoreError> {
        let manifest = self.manifest;
        for (number, path) in listing.logs.range(manifest.first_log..) {
            let bytes = files::read(path)?;
            let mut next_sequence = 0;
            let has_holes = log::read(&bytes, &mut |record, is_verified| {
                let batch = wal::Batch::new(record, is_verified, next_sequence);
                next_sequence = batch.end_sequence();
                for (family, entry) in batch {
                    if !manifest.has_flushed(family, *number) {
                        self.add(family, &entry)?;
                    }
                }
                Ok(())
            })?;
            let synced_bytes = manifest.synced_logs.get(number).copied().unwrap_or(0);
            if has_holes || (bytes.len() as u64) < synced_bytes {
                self.report(format!("{number:06}.log"), None, "some of its writes are unreadable");
            }
        }
        for (number, _) in manifest.synced_logs.range(manifest.first_log..) {
            if !listing.logs.contains_key(number) {
                self.report(format!("{number:06}.log"), None, "the file is missing");
            }
        }
        Ok(())
    }

    /// A table that the manifest does not list is the output of a flush or a compaction, and may be
    /// unfinished. If it is finished, it has either duplicates or data that a truncated manifest
    /// has lost.
    fn add_tables(&mut self, listing: &Listing) -> Result<(), StoreError> {
        let manifest = self.manifest;
        // Newest first: compaction resets sequence numbers to 0, and the first of equals wins.
        for (number, path) in listing.tables.iter().rev() {
            if manifest.deleted_tables.contains(number) {
                continue;
            }
            let bytes = files::read(path)?;
            let table = table::Table::open(&bytes);
            let listed_family = manifest.tables.get(number).copied();
            let family = listed_family.or_else(|| table.family());
            let is_whole = match family {
                Some(family) => table.read(&mut |entry| self.add(family, entry))?,
                None => false,
            };
            if !is_whole && (listed_family.is_some() || !self.findings.has_manifest) {
                self.report(
                    format!("{number:06}.sst"),
                    family,
                    "some of its entries are unreadable",
                );
            }
        }
        for (number, family) in &manifest.tables {
            if !listing.tables.contains_key(number) {
                self.report(format!("{number:06}.sst"), Some(*family), "the file is missing");
            }
        }
        Ok(())
    }

    /// Adds the values whose addresses may have been in a damaged table, as the oldest writes.
    fn add_unaddressed_blobs(&mut self, listing: &Listing) -> Result<(), StoreError> {
        if self.findings.damaged.is_empty() {
            return Ok(());
        }
        for path in listing.blobs.values() {
            let bytes = files::read(path)?;
            let Some(records) = blob::Records::of(&bytes) else { continue };
            let family = records.family;
            if self
                .position_of(family)
                .is_some_and(|at| self.findings.damaged_families.contains(&at))
            {
                for (key, value) in records {
                    let change = Change::Put(&value);
                    self.add(family, &Entry { key, sequence: 0, change, is_verified: false })?;
                }
            }
        }
        Ok(())
    }

    /// Of a damaged block or record, only a value with a checksum of its own can be trusted.
    fn add(&mut self, family_id: u64, entry: &Entry<'_>) -> Result<(), StoreError> {
        let Some(family) = self.position_of(family_id) else { return Ok(()) };
        let Entry { key, sequence, change, is_verified } = *entry;
        if is_verified {
            self.findings.last_sequence = self.findings.last_sequence.max(sequence);
        }
        let is_superseded = self.newest[family].get(key).is_some_and(|known| *known >= sequence);
        let is_sealed = |value: &[u8]| (self.schema.is_sealed)(family, key, value);
        let blob;
        let value = match change {
            Change::DeleteUntil(until) if is_verified => {
                let range =
                    DeletedRange { family, from: key.to_vec(), until: until.to_vec(), sequence };
                self.ranges.push(range);
                return Ok(());
            }
            _ if is_superseded => return Ok(()),
            Change::Delete if is_verified => None,
            Change::Put(value) if is_verified || is_sealed(value) => Some(value),
            Change::PutBlob(address) => {
                blob = blob::read(self.directory, address)?;
                if !is_sealed(&blob) {
                    return Ok(());
                }
                Some(blob.as_slice())
            }
            _ => return Ok(()),
        };
        let is_replacement = self.newest[family].insert(key.to_vec(), sequence).is_some();
        if value.is_some() || is_replacement { (self.sink)(family, key, value) } else { Ok(()) }
    }

    fn position_of(&self, family_id: u64) -> Option<usize> {
        let families = self.schema.families;
        match self.manifest.family_names.get(&family_id) {
            Some(name) => families.iter().position(|known| known.as_bytes() == name),
            None => usize::try_from(family_id).ok().filter(|id| *id < families.len()),
        }
    }

    /// Reports a file of one column family, or else of any.
    fn report(&mut self, file: String, family_id: Option<u64>, detail: &str) {
        let family = family_id.and_then(|id| self.position_of(id));
        let all = 0..self.schema.families.len();
        let families = family.map_or(all, |at| at..at + 1);
        self.findings.damaged_families.extend(families);
        self.findings.damaged.push(Corruption { what: file, detail: detail.to_owned() });
    }

    /// Applies the range tombstones.
    fn finish(self) -> Result<Findings, StoreError> {
        for range in self.ranges.into_iter().filter(|range| range.from < range.until) {
            for (key, sequence) in self.newest[range.family].range(range.from..range.until) {
                if *sequence < range.sequence {
                    (self.sink)(range.family, key, None)?;
                }
            }
        }
        Ok(self.findings)
    }
}
