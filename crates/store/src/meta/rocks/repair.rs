//! Repairs the Raft log store: copies the readable, self-consistent data to a new database that
//! replaces the corrupt one.

use std::path::{Path, PathBuf};

use rocksdb::{DB, IteratorMode};

use super::{LOG, RocksMeta, STARTS_KEY, database_options, from_store_error, io, translate};
use crate::rocks::directory;
use crate::rocks::marker::Marker;
use crate::{MetaError, MetaKey, MetaStore};

/// The start count to assume if the stored one is unreadable; higher than any real count.
const STARTS_MAX: u64 = 1 << 20;

impl RocksMeta {
    /// Repairs the store in `path`, which must not be open, and returns the new path of the corrupt
    /// database. The log is kept up to the first corrupt entry, because later entries depend on it.
    ///
    /// # Errors
    /// `Damaged` if too little is left to be useful, and disk errors. The store is then unchanged.
    pub fn repair(path: &Path) -> Result<PathBuf, MetaError> {
        let [copy, repaired] = ["copy", "repaired"].map(|name| path.with_extension(name));
        let remove =
            |made: &Path| directory::remove(made).map_err(|error| from_store_error(path, &error));
        remove(&copy)?;
        remove(&repaired)?;
        let saved = Self::salvage(path, &copy, &repaired);
        remove(&copy)?;
        if let Err(error) = saved {
            remove(&repaired)?;
            return Err(error);
        }
        let corrupt = unused_name(path);
        std::fs::rename(path, &corrupt).map_err(|error| io(path, &error))?;
        std::fs::rename(&repaired, path).map_err(|error| io(path, &error))?;
        let synced = path.parent().map_or(Ok(()), directory::sync_directory);
        synced.map_err(|error| from_store_error(path, &error))?;
        Ok(corrupt)
    }

    /// Builds the store `repaired` from the usable data in `path`. Reads from a temporary copy,
    /// because opening a database modifies its files.
    fn salvage(path: &Path, copy: &Path, repaired: &Path) -> Result<(), MetaError> {
        directory::copy(path, copy).map_err(|error| from_store_error(path, &error))?;
        // Accept the remaining data even if more was synced.
        Marker::remove(copy).map_err(|error| from_store_error(path, &error))?;
        let mut source = Self::open_database(copy).or_else(|_| {
            DB::repair(&database_options(), copy).map_err(|error| translate(path, &error))?;
            Self::open_database(copy)
        })?;
        // Make error messages name the original path.
        source.path = path.to_owned();
        Self::open(repaired)?.copy_intact(&source)
    }

    /// Copies the usable data of the corrupt store `from`.
    fn copy_intact(&self, from: &Self) -> Result<(), MetaError> {
        if let Err(other @ MetaError::Format { .. }) = from.check_format() {
            return Err(other);
        }
        let entries = from.entries_before_corruption()?;
        let has_all = entries.first().is_some_and(|(index, _)| *index == 0);
        match from.snapshot() {
            Ok(Some(snapshot)) => self.put_snapshot(&snapshot)?,
            Ok(None) | Err(MetaError::Damaged { .. }) if has_all => {}
            Ok(None) => return Err(from.corrupt("no readable content")),
            Err(error) => return Err(error),
        }
        let starts = skip_corrupt(from.read_state(STARTS_KEY))?;
        self.write_state(STARTS_KEY, &starts.unwrap_or_else(|| STARTS_MAX.to_le_bytes().into()))?;
        if let Some(vote) = skip_corrupt(from.get(MetaKey::Vote))? {
            self.put(MetaKey::Vote, &vote)?;
        }
        let purged = skip_corrupt(from.get(MetaKey::Purged))?;
        if let Some(mark) = &purged {
            self.put(MetaKey::Purged, mark)?;
        }
        match entries.first() {
            // A log that does not start at 0 is usable only with the id of the last purged entry.
            Some((first, _)) if has_all || purged.is_some() => {
                let entries: Vec<&[u8]> =
                    entries.iter().map(|(_, entry)| entry.as_slice()).collect();
                self.append(*first, &entries)
            }
            _ => Ok(()),
        }
    }

    fn entries_before_corruption(&self) -> Result<Vec<(u64, Vec<u8>)>, MetaError> {
        let mut entries: Vec<(u64, Vec<u8>)> = Vec::new();
        for entry in self.db.iterator_cf(self.family(LOG)?, IteratorMode::Start) {
            let entry = self.translated(entry).and_then(|entry| self.log_entry(entry));
            let Some((index, entry)) = skip_corrupt(entry.map(Some))? else { break };
            if entries.last().is_some_and(|(last, _)| last + 1 != index) {
                break;
            }
            entries.push((index, entry));
        }
        Ok(entries)
    }
}

/// Treats a corrupt value as absent.
fn skip_corrupt<T>(read: Result<Option<T>, MetaError>) -> Result<Option<T>, MetaError> {
    match read {
        Err(MetaError::Damaged { .. }) => Ok(None),
        read => read,
    }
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
