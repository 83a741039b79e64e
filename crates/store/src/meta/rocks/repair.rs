//! Repairs the Raft log store: reads what is left of it, and replaces it with a new database.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{
    CHECKSUM_BYTES, FORMAT, FORMAT_KEY, LOG, RocksMeta, SNAPSHOT, SNAPSHOT_KEY, STARTS_KEY, STATE,
    checksum_matches, damaged, from_store_error, io, name, parse_snapshot_entry, part_key,
};
use crate::rocks::directory;
use crate::rocks::marker::Marker;
use crate::salvage::{self, Schema};
use crate::{MetaContent, MetaError, MetaKey, MetaSnapshot};

/// The start count to assume if the stored one is unreadable; higher than any real count.
const STARTS_MAX: u64 = 1 << 20;

/// The file that marks a store whose content must come from the other members of its cluster.
const LOST_FILE: &str = "lost";

/// The keys and values of one column family.
type Family = BTreeMap<Vec<u8>, Vec<u8>>;

/// A repair that has read the damaged store, and has changed nothing yet.
#[doc(hidden)]
#[derive(Debug)]
pub struct MetaRepair {
    /// The readable content. The caller makes it consistent before it [commits](Self::commit).
    pub content: MetaContent,
    /// Whether that is everything that was synced.
    pub is_complete: bool,
    path: PathBuf,
    starts: u64,
    is_marked_lost: bool,
}

impl MetaRepair {
    /// Reads the store in `path`, which must not be open and may be missing. Completes an
    /// interrupted repair first.
    ///
    /// # Errors
    /// `Format`, and disk errors other than unreadable data.
    pub fn begin(path: &Path) -> Result<Self, MetaError> {
        if is_interrupted(path) {
            rename(&repaired_path(path), path)?;
        }
        let mut families: [Family; 4] = Default::default();
        let schema = Schema {
            families: &[rocksdb::DEFAULT_COLUMN_FAMILY_NAME, LOG, STATE, SNAPSHOT],
            is_sealed: |_, key, value| checksum_matches(key, value),
        };
        let findings = salvage::read(path, &schema, &mut |family, key, value| {
            match value {
                Some(value) => families[family].insert(key.to_vec(), value.to_vec()),
                None => families[family].remove(key),
            };
            Ok(())
        });
        let findings = findings.map_err(|error| from_store_error(path, &error))?;
        let [default, log, state, parts] = families;
        let format = default.get(FORMAT_KEY).and_then(|bytes| bytes.as_slice().try_into().ok());
        if let Some(found) = format.map(u32::from_le_bytes).filter(|found| *found != FORMAT) {
            return Err(MetaError::Format { path: path.to_owned(), found, known: FORMAT });
        }
        let n_values = log.len() + state.len() + parts.len();
        let [log, mut state, parts] = [log, state, parts].map(without_checksums);
        let marked = Marker::read(path).ok().flatten().unwrap_or_default();
        let is_complete = findings.damaged.is_empty()
            && findings.last_sequence >= marked.0.max(1)
            && log.len() + state.len() + parts.len() == n_values;
        let indexed = |(key, entry): (Vec<u8>, _)| Some((crate::keys::number(&key)?, entry));
        let content = MetaContent {
            vote: state.remove(name(MetaKey::Vote)),
            purged: state.remove(name(MetaKey::Purged)),
            snapshot: state.get(SNAPSHOT_KEY).and_then(|entry| join_snapshot(entry, parts)),
            entries: log.into_iter().filter_map(indexed).collect(),
        };
        let starts = state.remove(STARTS_KEY).and_then(|bytes| bytes.try_into().ok());
        Ok(Self {
            content,
            is_complete,
            path: path.to_owned(),
            starts: starts.map_or(STARTS_MAX, u64::from_le_bytes),
            is_marked_lost: path.join(LOST_FILE).exists(),
        })
    }

    /// Discards the content, and makes [`RocksMeta::is_marked_lost`] true for the new store.
    pub fn mark_lost(&mut self) {
        self.content = MetaContent::default();
        self.is_marked_lost = true;
    }

    /// Writes and verifies a new store, and puts it in the place of the damaged one. Returns the
    /// new path of that, which does not exist if the store was missing.
    ///
    /// # Errors
    /// Disk errors.
    pub fn commit(self) -> Result<PathBuf, MetaError> {
        let path = &self.path;
        let draft = path.with_extension("copy");
        let repaired = repaired_path(path);
        for leftover in [&draft, &repaired] {
            directory::remove(leftover).map_err(|error| from_store_error(path, &error))?;
        }
        let store = RocksMeta::open(&draft)?;
        store.write_state(STARTS_KEY, &self.starts.to_le_bytes())?;
        self.content.write_to(&store)?;
        drop(store);
        if self.is_marked_lost {
            let marked = std::fs::File::create(draft.join(LOST_FILE));
            marked.and_then(|file| file.sync_all()).map_err(|error| io(path, &error))?;
            directory::sync_directory(&draft).map_err(|error| from_store_error(path, &error))?;
        }
        RocksMeta::check(&draft)?;
        rename(&draft, &repaired)?;
        let corrupt = unused_name(path);
        if path.exists() {
            rename(path, &corrupt)?;
        }
        rename(&repaired, path)?;
        Ok(corrupt)
    }
}

impl RocksMeta {
    /// Repairs the store in `path`, which must not be open, and returns the new path of the corrupt
    /// database. The log is kept up to the first corrupt entry, because later entries depend on it.
    ///
    /// # Errors
    /// `Damaged` if too little is left to be useful, and disk errors. The store is then unchanged.
    pub fn repair(path: &Path) -> Result<PathBuf, MetaError> {
        let mut repair = MetaRepair::begin(path)?;
        let content = &mut repair.content;
        let first = content.entries.keys().next().copied();
        if first != Some(0) && content.snapshot.is_none() {
            return Err(damaged(path, "no readable content"));
        }
        // A log that does not start at 0 is usable only with the id of the last purged entry.
        let start = if content.purged.is_some() { first.unwrap_or(0) } else { 0 };
        content.keep_entries_from(start);
        repair.commit()
    }

    /// Returns whether a repair has emptied this store, and it has not caught up since.
    #[doc(hidden)]
    #[must_use]
    pub fn is_marked_lost(&self) -> bool {
        self.path.join(LOST_FILE).exists()
    }

    /// Records that the store has caught up with its cluster.
    ///
    /// # Errors
    /// Disk errors.
    #[doc(hidden)]
    pub fn unmark_lost(&self) -> Result<(), MetaError> {
        let path = &self.path;
        std::fs::remove_file(path.join(LOST_FILE)).map_err(|error| io(path, &error))?;
        directory::sync_directory(path).map_err(|error| from_store_error(path, &error))
    }
}

/// Returns whether a repair has ended between its last two renames.
pub(super) fn is_interrupted(path: &Path) -> bool {
    !path.exists() && repaired_path(path).exists()
}

/// Returns the path of a new store that is complete and verified.
fn repaired_path(path: &Path) -> PathBuf {
    path.with_extension("repaired")
}

fn rename(from: &Path, to: &Path) -> Result<(), MetaError> {
    std::fs::rename(from, to).map_err(|error| io(to, &error))?;
    directory::sync_directory(&to.join("..")).map_err(|error| from_store_error(to, &error))
}

/// Drops the corrupt values of a family, and strips the checksums of the others.
fn without_checksums(mut family: Family) -> Family {
    family.retain(|key, value| checksum_matches(key, value));
    for value in family.values_mut() {
        value.drain(..CHECKSUM_BYTES);
    }
    family
}

fn join_snapshot(entry: &[u8], mut parts: Family) -> Option<MetaSnapshot> {
    let (number, n_parts, header) = parse_snapshot_entry(entry)?;
    let mut data = Vec::new();
    for part in 0..n_parts {
        data.extend(parts.remove(part_key(number, part).as_slice())?);
    }
    Some(MetaSnapshot { header, data })
}

/// Returns an unused path beside `path` for the corrupt database.
fn unused_name(path: &Path) -> PathBuf {
    let mut n = 1;
    loop {
        let name = path.with_extension(format!("damaged-{n}"));
        if !name.exists() {
            return name;
        }
        n += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::TempDir;

    #[test]
    fn mark_of_a_lost_store_keeps_its_released_name() {
        let directory = TempDir::new();
        let path = directory.join("meta");
        let store = RocksMeta::open(&path).unwrap();
        assert!(!store.is_marked_lost());
        std::fs::write(path.join("lost"), b"").unwrap();
        assert!(store.is_marked_lost());
    }
}
