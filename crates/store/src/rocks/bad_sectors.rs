//! Handles the read errors of an open store: keeps bad sectors from being reused, and remembers
//! the damaged chunks that the store finds by itself.
//!
//! A file with a bad sector gets a hard link in the directory `unreadable`. A segment with a second
//! link is never recycled, and the file system cannot give the sector to another file.

use std::collections::{BTreeSet, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::RocksStore;
use crate::read_fault::is_medium_error;
use crate::segments::{BLOCK, Kind, number_of, path_of, read_exact_at};
use crate::{ChunkKey, MessageStore, ReadError, ReadFault, StoreError};

/// The directory of the links, beside the database.
pub(super) const DIRECTORY: &str = "unreadable";

/// The most files that are retained. Further ones are recycled or deleted as usual, so that a
/// failing disk does not also fill up.
pub(super) const RETAINED_FILES_MAX: usize = 16;

/// The bytes that a damaged segment is copied in, until a read fails.
const COPY_STEP_BYTES: usize = 64 * BLOCK;

/// The damaged chunks that garbage collection and backups have met.
#[derive(Debug, Default)]
pub(super) struct DamagedChunks(Mutex<BTreeSet<ChunkKey>>);

impl RocksStore {
    /// Takes the corrupt or unreadable chunks that garbage collection and backups have met since
    /// the last call. They stay in the store until the caller drops them.
    #[doc(hidden)]
    #[must_use]
    pub fn take_damaged_chunks(&self) -> Vec<ChunkKey> {
        std::mem::take(&mut *self.damaged.0.lock()).into_iter().collect()
    }

    /// Handles a chunk that background work could not read. Fails only if the store has stopped.
    pub(super) fn skip_chunk(&self, key: &ChunkKey, error: &ReadError) -> Result<(), StoreError> {
        if let ReadError::Store(cause) = error
            && self.ensure_running().is_err()
        {
            return Err(cause.clone());
        }
        self.retain_file_of(key, error);
        if error.fault() != ReadFault::Transient {
            self.damaged.0.lock().insert(*key);
        }
        Ok(())
    }

    /// Retains the file that holds a chunk, if `error` shows that it has a bad sector.
    pub(super) fn retain_file_of(&self, key: &ChunkKey, error: &ReadError) {
        if error.fault() != ReadFault::Unreadable {
            return;
        }
        if let Some(file) = self.database_file_in(error).or_else(|| self.segment_of(key)) {
            self.retain_file(&file);
        }
    }

    /// Retains a file with a bad sector. A failure only lets the sector be written again.
    pub(super) fn retain_file(&self, file: &Path) {
        let _ = link_into(&self.directory.join(DIRECTORY), file);
    }

    /// Returns the table or blob file that an error of RocksDB names.
    fn database_file_in(&self, error: &ReadError) -> Option<PathBuf> {
        let text = error.to_string();
        let is_database_file = |word: &&str| {
            Path::new(word).extension().is_some_and(|kind| kind == "blob" || kind == "sst")
        };
        let name = text.split([' ', ':', '/']).find(is_database_file)?;
        Some(self.database().join(name))
    }

    fn segment_of(&self, key: &ChunkKey) -> Option<PathBuf> {
        let location = self.writer.lock().chunks.location(key).cloned()?;
        let path = |kind| Some(path_of(&self.database(), kind, location.span_in(kind)?.number()));
        path(Kind::Chunks).or_else(|| path(Kind::Commits))
    }

    /// Copies a segment for a backup. Bad sectors become zeros, so their chunks are corrupt in the
    /// copy. A segment with unretired records must be readable, or the copy would not open.
    pub(super) fn copy_segment(&self, from: &Path, to: &Path) -> io::Result<()> {
        match std::fs::copy(from, to) {
            Err(error) if is_medium_error(&error.to_string()) => self.copy_damaged(from, to),
            copied => copied.map(drop),
        }
    }

    pub(super) fn copy_damaged(&self, from: &Path, to: &Path) -> io::Result<()> {
        let Some(error) = copy_readable(&File::open(from)?, &File::create(to)?)? else {
            return Ok(());
        };
        self.retain_file(from);
        let number = number_of(from).unwrap_or_default();
        let is_log = from.extension().is_some_and(|kind| kind == Kind::Commits.extension());
        let keys = {
            let writer = self.writer.lock();
            if is_log && writer.log.first_in_use().is_some_and(|first| first <= number) {
                return Err(error);
            }
            let kind = if is_log { Kind::Commits } else { Kind::Chunks };
            writer.chunks.keys_in(kind, &HashSet::from([number]))
        };
        let damaged = Vec::from_iter(keys.into_iter().filter(|key| self.read_chunk(key).is_err()));
        self.damaged.0.lock().extend(damaged);
        Ok(())
    }
}

fn link_into(directory: &Path, file: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    if std::fs::read_dir(directory)?.count() >= RETAINED_FILES_MAX {
        return Ok(());
    }
    // File names start over after a repair of the store.
    let inode = std::fs::metadata(file)?.ino();
    let name = file.file_name().unwrap_or_default().display();
    std::fs::hard_link(file, directory.join(format!("{inode}-{name}")))
}

/// Copies a file, with zeros for the blocks that the disk cannot read. Returns the last such error.
fn copy_readable(from: &File, to: &File) -> io::Result<Option<io::Error>> {
    let len = from.metadata()?.len();
    let mut buffer = vec![0; COPY_STEP_BYTES];
    let mut last_error = None;
    for start in (0..len).step_by(COPY_STEP_BYTES) {
        let n_left = usize::try_from(len - start).unwrap_or(usize::MAX);
        let step = &mut buffer[..n_left.min(COPY_STEP_BYTES)];
        if read_exact_at(from, step, start).is_err() {
            for (at, block) in (start..).step_by(BLOCK).zip(step.chunks_mut(BLOCK)) {
                match read_exact_at(from, block, at) {
                    Err(error) if is_medium_error(&error.to_string()) => {
                        block.fill(0);
                        last_error = Some(error);
                    }
                    read => read?,
                }
            }
        }
        to.write_all_at(step, start)?;
    }
    Ok(last_error)
}
