//! Simulates power loss. The broker runs with the `tests/power-loss` library preloaded, which
//! journals unsynced writes. After the broker exits, [`Power::cut`] rewrites its data directory to
//! a state that a power failure could have left.
//!
//! The model:
//!
//! - Of a file's writes since its last fsync, none survive, or a prefix, or any subset of the
//!   prefix's sectors. The same applies to its size.
//! - Of a directory's changes since its last fsync, a prefix survives. An fsync of a file also
//!   persists its name.
//! - Writes dropped by a failed fsync are lost unless they are repeated.
//!
//! Not modelled: a removed directory stays removed, and RocksDB's info log is not tracked.

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rand::{Rng, RngExt as _};

mod journal;

use journal::{Change, Entry, Write};

/// The atomic write unit of the disk, in bytes.
const SECTOR: usize = 512;

/// Tracks a data directory for simulated power loss.
pub struct Power {
    folder: PathBuf,
    journal: PathBuf,
}

/// The unsynced changes that a power cut found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CutStats {
    /// The number of unsynced writes.
    pub writes: usize,
    /// The number of directory changes undone.
    pub names: usize,
}

/// Returns the path of the library to preload.
///
/// # Panics
/// If the library is missing. The message names the build command.
#[must_use]
pub fn library() -> PathBuf {
    let mut library = crate::leveret();
    library.set_file_name("libleveret_power_loss.so");
    assert!(library.is_file(), "there is no {}: build it with `cargo build`", library.display());
    library
}

impl Power {
    /// Starts tracking a data directory that no broker uses yet.
    ///
    /// # Panics
    /// If the journal directory cannot be created beside it.
    #[must_use]
    pub fn of(folder: &Path) -> Self {
        let journal = folder.with_extension("journal");
        let _ = fs::remove_dir_all(&journal);
        fs::create_dir_all(&journal).unwrap_or_else(|e| panic!("{}: {e}", journal.display()));
        Self { folder: folder.into(), journal }
    }

    /// Returns the environment variables that make a broker write the journal.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        vec![
            ("LD_PRELOAD", library().into()),
            ("LEVERET_POWER_DIR", self.folder.clone().into()),
            ("LEVERET_POWER_LOG", self.journal.clone().into()),
        ]
    }

    /// Simulates a power cut. Everything left in the directory then counts as durable.
    ///
    /// # Panics
    /// If the directory cannot be read or written.
    pub fn cut(&self, rng: &mut impl Rng) -> CutStats {
        self.try_cut(rng).unwrap_or_else(|error| panic!("cutting the power: {error}"))
    }

    fn try_cut(&self, rng: &mut impl Rng) -> io::Result<CutStats> {
        let paths = (0..).map(|n| self.journal.join(format!("journal-{n}")));
        let parts: Vec<_> =
            paths.take_while(|path| path.exists()).map(fs::read).collect::<io::Result<_>>()?;
        let entries: Vec<_> = parts.iter().flat_map(|bytes| Entry::all(bytes)).collect();
        let (files, folders) = journal::unsynced(&entries);
        let mut taken = CutStats::default();
        let paths_by_inode = self.paths_by_inode()?;
        for (file, writes) in &files {
            taken.writes += writes.len();
            if let Some(path) = paths_by_inode.get(file) {
                tear(path, writes, rng)?;
            }
        }
        for (file, bytes) in journal::stale(&entries) {
            let Some(path) = paths_by_inode.get(&file).filter(|path| path.is_file()) else {
                continue;
            };
            let mut content = fs::read(path)?;
            for (at, byte) in bytes.range(..content.len() as u64) {
                content[*at as usize] = *byte;
            }
            fs::write(path, content)?;
        }
        for changes in folders {
            let kept = rng.random_range(0..=changes.len());
            for change in changes.iter().skip(kept).rev() {
                taken.names += 1;
                self.undo(change)?;
            }
        }
        fs::remove_dir_all(&self.journal)?;
        fs::create_dir(&self.journal)?;
        Ok(taken)
    }

    /// Maps inode numbers to paths.
    fn paths_by_inode(&self) -> io::Result<HashMap<u64, PathBuf>> {
        let mut paths_by_inode = HashMap::new();
        walk(&self.journal, &mut paths_by_inode)?;
        // A path in the data directory takes precedence over a link in the journal.
        if self.folder.exists() {
            walk(&self.folder, &mut paths_by_inode)?;
        }
        Ok(paths_by_inode)
    }

    fn undo(&self, change: &Change) -> io::Result<()> {
        let paths_by_inode = self.paths_by_inode()?;
        let at = |folder: u64, name: &[u8]| {
            let folder = paths_by_inode.get(&folder).filter(|folder| folder.is_dir())?;
            Some(folder.join(OsString::from_vec(name.to_vec())))
        };
        let back = |kept: u64, to: &Path| {
            let from = self.journal.join(kept.to_string());
            if kept != 0 && !to.exists() && from.exists() {
                fs::hard_link(from, to)?;
            }
            Ok(())
        };
        match change {
            Change::Created { folder, file, name } => match at(*folder, name) {
                Some(path) if has_inode(&path, *file) && path.is_dir() => fs::remove_dir_all(path),
                Some(path) if has_inode(&path, *file) => fs::remove_file(path),
                _ => Ok(()),
            },
            Change::Removed { folder, kept, name } => {
                at(*folder, name).map_or(Ok(()), |path| back(*kept, &path))
            }
            Change::Renamed { folder, file, replaced, old_folder, name, old_name } => {
                let (Some(new), Some(old)) = (at(*folder, name), at(*old_folder, old_name)) else {
                    return Ok(());
                };
                if has_inode(&new, *file) && !old.exists() {
                    fs::rename(&new, old)?;
                }
                back(*replaced, &new)
            }
        }
    }
}

impl Drop for Power {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.journal);
    }
}

fn has_inode(path: &Path, number: u64) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.ino() == number)
}

fn walk(folder: &Path, paths_by_inode: &mut HashMap<u64, PathBuf>) -> io::Result<()> {
    paths_by_inode.insert(fs::metadata(folder)?.ino(), folder.into());
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            walk(&entry.path(), paths_by_inode)?;
        } else {
            paths_by_inode.insert(entry.metadata()?.ino(), entry.path());
        }
    }
    Ok(())
}

/// Drops or tears a file's unsynced writes at random.
fn tear(path: &Path, writes: &[Write<'_>], rng: &mut impl Rng) -> io::Result<()> {
    let mut content = fs::read(path)?;
    // A random suffix of the writes is lost entirely.
    let gone = rng.random_range(0..=writes.len());
    let (older, newer) = writes.split_at(writes.len() - gone);
    newer.iter().rev().for_each(|write| write.undo(&mut content));
    let mut base = content.clone();
    older.iter().rev().for_each(|write| write.undo(&mut base));
    let left = match rng.random_range(0..3) {
        0 => base,
        1 => content,
        _ => torn(&base, content, rng),
    };
    let file = File::options().write(true).open(path)?;
    file.set_len(left.len() as u64)?;
    std::os::unix::fs::FileExt::write_all_at(&file, &left, 0)
}

/// Mixes old and new sectors. Space that was allocated but not written reads as zeros.
fn torn(base: &[u8], mut content: Vec<u8>, rng: &mut impl Rng) -> Vec<u8> {
    if base.len() > content.len() {
        // The file was truncated, and the truncation did not reach the disk.
        content.extend_from_slice(&base[content.len()..]);
    }
    for (number, sector) in content.chunks_mut(SECTOR).enumerate() {
        if rng.random_bool(0.5) {
            let old = base.get(number * SECTOR..).unwrap_or_default();
            let old = &old[..old.len().min(sector.len())];
            let (same, beyond) = sector.split_at_mut(old.len());
            same.copy_from_slice(old);
            beyond.fill(0);
        }
    }
    content
}
