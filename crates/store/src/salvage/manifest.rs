//! Reads which tables and logs RocksDB's manifest lists.

use std::collections::{BTreeMap, BTreeSet};

use super::cursor::Cursor;
use super::files::{self, Listing};
use super::log;
use crate::StoreError;

/// The tags of the fields of an edit, from RocksDB's `version_edit.h`.
mod tag {
    pub(super) const COMPARATOR: u64 = 1;
    pub(super) const LOG_NUMBER: u64 = 2;
    pub(super) const NEXT_FILE: u64 = 3;
    pub(super) const LAST_SEQUENCE: u64 = 4;
    pub(super) const DELETED_TABLE: u64 = 6;
    pub(super) const PREVIOUS_LOG: u64 = 9;
    pub(super) const FIRST_LOG: u64 = 10;
    pub(super) const NEW_TABLE: u64 = 103;
    pub(super) const FAMILY: u64 = 200;
    pub(super) const NEW_FAMILY: u64 = 201;
    pub(super) const LAST_FAMILY: u64 = 203;
    pub(super) const ATOMIC_GROUP: u64 = 300;
    pub(super) const NEW_BLOB_FILE: u64 = 400;
    pub(super) const BLOB_GARBAGE: u64 = 401;
    /// The tags from this one on have a string, and may be ignored.
    pub(super) const OPTIONAL: u64 = 1 << 13;
    pub(super) const SYNCED_LOG: u64 = OPTIONAL + 7;
    pub(super) const DELETED_LOGS: u64 = OPTIONAL + 8;
    /// These end the extra fields of a table and of a blob file.
    pub(super) const TABLE_END: u64 = 1;
    pub(super) const BLOB_END: u64 = 0;
    pub(super) const SYNCED_BYTES: u64 = 2;
}

/// The state after the edits of a manifest, up to the first damaged one.
#[derive(Default)]
pub(super) struct Manifest {
    /// The column family of each live table.
    pub(super) tables: BTreeMap<u64, u64>,
    pub(super) deleted_tables: BTreeSet<u64>,
    pub(super) family_names: BTreeMap<u64, Vec<u8>>,
    /// The oldest write-ahead log that is still needed.
    pub(super) first_log: u64,
    /// The synced size of each closed write-ahead log.
    pub(super) synced_logs: BTreeMap<u64, u64>,
    /// The sequence number at the last edit; `None` if the manifest is missing or damaged.
    pub(super) last_sequence: Option<u64>,
    /// For each column family, the oldest write-ahead log with writes that are in no table.
    unflushed_logs: BTreeMap<u64, u64>,
}

impl Manifest {
    /// Reads the manifest that `CURRENT` names, or else the newest.
    pub(super) fn read(listing: &Listing) -> Result<Self, StoreError> {
        let mut manifest = Self::default();
        let current = listing.current.as_deref().map(files::read).transpose()?.unwrap_or_default();
        let named = files::manifest_number(String::from_utf8_lossy(&current).trim());
        let named = named.and_then(|number| listing.manifests.get(&number));
        let Some(path) = named.or_else(|| listing.manifests.values().next_back()) else {
            return Ok(manifest);
        };
        let mut is_intact = true;
        let has_holes = log::read(&files::read(path)?, &mut |edit, is_verified| {
            is_intact = is_intact && is_verified && manifest.apply(Cursor(edit)).is_some();
            Ok(())
        })?;
        if has_holes || !is_intact {
            return Ok(Self::default());
        }
        Ok(manifest)
    }

    /// Returns whether a column family's writes in the write-ahead log `number` are in tables.
    pub(super) fn has_flushed(&self, family: u64, number: u64) -> bool {
        self.unflushed_logs.get(&family).is_some_and(|first| number < *first)
    }

    fn apply(&mut self, mut edit: Cursor<'_>) -> Option<()> {
        // The family comes after the fields that concern it.
        let mut family = 0;
        let mut new_tables = Vec::new();
        let mut unflushed_log = None;
        while !edit.0.is_empty() {
            match edit.varint()? {
                tag::FAMILY => family = edit.varint()?,
                tag::NEW_FAMILY => _ = self.family_names.insert(family, edit.string()?.to_vec()),
                tag::LOG_NUMBER => unflushed_log = Some(edit.varint()?),
                tag::FIRST_LOG => self.first_log = self.first_log.max(edit.varint()?),
                tag::LAST_SEQUENCE => {
                    self.last_sequence = self.last_sequence.max(Some(edit.varint()?));
                }
                tag::NEW_TABLE => new_tables.push(new_table(&mut edit)?),
                tag::DELETED_TABLE => {
                    let _level = edit.varint()?;
                    let number = edit.varint()?;
                    self.tables.remove(&number);
                    self.deleted_tables.insert(number);
                }
                tag::SYNCED_LOG => self.add_synced_log(Cursor(edit.string()?))?,
                tag::DELETED_LOGS => {
                    let first_kept = Cursor(edit.string()?).varint()?;
                    self.synced_logs = self.synced_logs.split_off(&first_kept);
                }
                other => skip_field(other, &mut edit)?,
            }
        }
        // A table that moves to another level is deleted and added in one edit.
        for number in new_tables {
            self.deleted_tables.remove(&number);
            self.tables.insert(number, family);
        }
        self.unflushed_logs.extend(unflushed_log.map(|number| (family, number)));
        Some(())
    }

    fn add_synced_log(&mut self, mut field: Cursor<'_>) -> Option<()> {
        let number = field.varint()?;
        if field.varint()? == tag::SYNCED_BYTES {
            self.synced_logs.insert(number, field.varint()?);
        }
        Some(())
    }
}

/// Reads the description of a table, and returns its number.
fn new_table(edit: &mut Cursor<'_>) -> Option<u64> {
    let _level = edit.varint()?;
    let number = edit.varint()?;
    let _bytes = edit.varint()?;
    let _first_key = edit.string()?;
    let _last_key = edit.string()?;
    edit.skip_varints(2)?;
    skip_extra_fields(edit, tag::TABLE_END)?;
    Some(number)
}

fn skip_field(field: u64, edit: &mut Cursor<'_>) -> Option<()> {
    match field {
        tag::NEXT_FILE | tag::PREVIOUS_LOG | tag::LAST_FAMILY | tag::ATOMIC_GROUP => {
            edit.skip_varints(1)
        }
        tag::COMPARATOR | tag::OPTIONAL.. => edit.string().map(drop),
        tag::NEW_BLOB_FILE => {
            edit.skip_varints(3)?;
            let _checksum_method = edit.string()?;
            let _checksum = edit.string()?;
            skip_extra_fields(edit, tag::BLOB_END)
        }
        tag::BLOB_GARBAGE => {
            edit.skip_varints(3)?;
            skip_extra_fields(edit, tag::BLOB_END)
        }
        _ => None,
    }
}

fn skip_extra_fields(edit: &mut Cursor<'_>, end: u64) -> Option<()> {
    while edit.varint()? != end {
        edit.string()?;
    }
    Some(())
}
