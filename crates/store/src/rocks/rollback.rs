//! Saves the database before it is opened, so that an open that would lose synced data can be
//! rolled back. Files that opening never modifies are hard-linked, so that saving needs almost no
//! disk space; the others are small and are copied.

use std::path::{Path, PathBuf};

use super::directory::{database, remove, require_readable, sync_directory};
use crate::segments::is_segment;
use crate::{StoreError, failpoint};

/// The path of the complete saved database. If it exists at startup, the last open was interrupted.
fn snapshot_path(directory: &Path) -> PathBuf {
    directory.join("db.before")
}

/// The path of a saved database that is being created or removed.
fn partial_path(directory: &Path) -> PathBuf {
    directory.join("db.before.part")
}

/// Rolls back an interrupted open.
pub(super) fn undo_interrupted(directory: &Path) -> Result<(), StoreError> {
    if snapshot_path(directory).exists() {
        restore(directory)?;
    }
    remove(&partial_path(directory))
}

pub(super) fn save(directory: &Path) -> Result<(), StoreError> {
    let part = partial_path(directory);
    let made = || -> std::io::Result<()> {
        std::fs::create_dir(&part)?;
        for entry in std::fs::read_dir(database(directory))? {
            let from = entry?.path();
            let Some(name) = from.file_name() else { continue };
            let to = part.join(name);
            if !is_never_changed(&from) || std::fs::hard_link(&from, &to).is_err() {
                std::fs::copy(&from, &to)?;
                std::fs::File::open(&to)?.sync_all()?;
            }
        }
        Ok(())
    };
    if let Err(error) = made() {
        // A copy fails in the same way whether it cannot read or cannot write.
        require_readable(&database(directory), |file| !is_never_changed(file))?;
        return Err(StoreError::from_io("saving the database for rollback", &error));
    }
    sync_directory(&part)?;
    rename(&part, &snapshot_path(directory))?;
    sync_directory(directory)
}

/// Whether opening leaves a file's content alone. It replaces the manifest, the options and the
/// info log with new files.
fn is_never_changed(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    is_segment(file)
        || [".sst", ".blob", ".log"].iter().any(|end| name.ends_with(end))
        || ["MANIFEST-", "OPTIONS-", "LOG"].iter().any(|start| name.starts_with(start))
}

/// Discards the saved database, which commits the open.
pub(super) fn discard(directory: &Path) -> Result<(), StoreError> {
    rename(&snapshot_path(directory), &partial_path(directory))?;
    // The rename must be durable before any write: a saved database that reappeared would undo it.
    sync_directory(directory)?;
    failpoint::pass("open-renamed");
    remove(&partial_path(directory))
}

/// Replaces the database with the saved one.
pub(super) fn restore(directory: &Path) -> Result<(), StoreError> {
    remove(&database(directory))?;
    rename(&snapshot_path(directory), &database(directory))?;
    sync_directory(directory)
}

fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    std::fs::rename(from, to).map_err(|e| StoreError::from_io("renaming the database", &e))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::rocks::TempDir;
    use crate::{RocksOptions, RocksStore, StoreId};

    #[test]
    fn saving_copies_almost_nothing_and_opening_changes_no_saved_file() {
        let temp = TempDir::new();
        let open = || RocksStore::open(&temp.0, &RocksOptions::new(StoreId(1))).unwrap();
        open().close().unwrap();
        save(&temp.0).unwrap();
        let saved = temp.0.join("saved");
        std::fs::rename(snapshot_path(&temp.0), &saved).unwrap();
        let files = Vec::from_iter(std::fs::read_dir(saved).unwrap().map(|it| it.unwrap().path()));
        let copies = files.iter().map(|it| it.metadata().unwrap()).filter(|it| it.nlink() == 1);
        assert!(copies.map(|it| it.len()).sum::<u64>() < 100);
        let read = || Vec::from_iter(files.iter().map(|file| std::fs::read(file).unwrap()));
        let before = read();
        open().close().unwrap();
        assert!(read() == before);
    }
}
