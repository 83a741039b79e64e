//! The database as it was before it was opened, so that an open that turns out to lose something can be undone.
//! Files that opening never changes are linked; the rest is small and copied.

use std::path::{Path, PathBuf};

use super::directory::{database, remove, sync_directory};
use crate::segments::is_segment;
use crate::{StoreError, failpoint};

/// A whole copy. When it is there at a start, the last start got no further than opening.
fn snapshot_path(directory: &Path) -> PathBuf {
    directory.join("db.before")
}

/// A copy that is being made or removed.
fn partial_path(directory: &Path) -> PathBuf {
    directory.join("db.before.part")
}

/// Undoes an open that was cut short.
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
            let never_changed = is_segment(&from)
                || ["sst", "blob", "log"]
                    .iter()
                    .any(|wanted| from.extension().is_some_and(|extension| extension == *wanted));
            if !never_changed || std::fs::hard_link(&from, &to).is_err() {
                std::fs::copy(&from, &to)?;
                std::fs::File::open(&to)?.sync_all()?;
            }
        }
        Ok(())
    };
    made().map_err(|e| StoreError::from_io("keeping the database as it is", &e))?;
    sync_directory(&part)?;
    rename(&part, &snapshot_path(directory))?;
    sync_directory(directory)
}

/// From here on the opened database counts.
pub(super) fn discard(directory: &Path) -> Result<(), StoreError> {
    rename(&snapshot_path(directory), &partial_path(directory))?;
    // Durable before anything is written: a copy that came back would undo what follows.
    sync_directory(directory)?;
    failpoint::pass("open-renamed");
    remove(&partial_path(directory))
}

/// The database is what it was before it was opened.
pub(super) fn restore(directory: &Path) -> Result<(), StoreError> {
    remove(&database(directory))?;
    rename(&snapshot_path(directory), &database(directory))?;
    sync_directory(directory)
}

fn rename(from: &Path, to: &Path) -> Result<(), StoreError> {
    std::fs::rename(from, to).map_err(|e| StoreError::from_io("naming the database", &e))
}
