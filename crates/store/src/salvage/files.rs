//! Lists and reads the files of a damaged database. An unreadable sector reads as zeros, which
//! makes a read error an ordinary checksum mismatch.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::StoreError;
use crate::error::is_unreadable;
use crate::segments::{BLOCK, is_segment, number_of};

const OPERATION: &str = "reading the damaged files";

/// The files of a database, by number.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) tables: BTreeMap<u64, PathBuf>,
    pub(crate) logs: BTreeMap<u64, PathBuf>,
    pub(super) blobs: BTreeMap<u64, PathBuf>,
    pub(super) manifests: BTreeMap<u64, PathBuf>,
    pub(super) current: Option<PathBuf>,
    segments: Vec<PathBuf>,
}

impl Listing {
    /// Lists `directory`, which counts as empty if it is missing.
    pub(crate) fn of(directory: &Path) -> Result<Self, StoreError> {
        let mut listing = Self::default();
        let entries = match std::fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(listing),
            entries => entries.map_err(|error| failed(&error))?,
        };
        for entry in entries {
            listing.add(entry.map_err(|error| failed(&error))?.path());
        }
        Ok(listing)
    }

    fn add(&mut self, path: PathBuf) {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let extension = name.rsplit_once('.').map(|(_, extension)| extension);
        match (number_of(&path), extension) {
            (Some(number), Some("sst")) => _ = self.tables.insert(number, path),
            (Some(number), Some("log")) => _ = self.logs.insert(number, path),
            (Some(number), Some("blob")) => _ = self.blobs.insert(number, path),
            (Some(_), _) if is_segment(&path) => self.segments.push(path),
            _ if name == "CURRENT" => self.current = Some(path),
            _ => self.manifests.extend(manifest_number(&name).map(|number| (number, path))),
        }
    }
}

/// Returns the number in the name of a manifest.
pub(super) fn manifest_number(name: &str) -> Option<u64> {
    name.strip_prefix("MANIFEST-")?.parse().ok()
}

/// Makes the segments of `from` available in `to`: as hard links, or as readable copies.
pub(crate) fn link_segments(from: &Path, to: &Path) -> Result<(), StoreError> {
    for path in Listing::of(from)?.segments {
        let target = to.join(path.file_name().unwrap_or_default());
        let is_readable = File::open(&path).and_then(|mut file| read_through(&mut file)).is_ok();
        if !is_readable || std::fs::hard_link(&path, &target).is_err() {
            let copied = std::fs::write(&target, read(&path)?);
            copied.map_err(|error| StoreError::from_io("copying a segment", &error))?;
        }
    }
    Ok(())
}

/// Reads a file to its end, to see whether that works.
pub(crate) fn read_through(file: &mut File) -> io::Result<()> {
    io::copy(&mut io::BufReader::with_capacity(1 << 20, file), &mut io::sink()).map(drop)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, StoreError> {
    read_range(path, 0, usize::MAX)
}

/// Reads up to `len` bytes at offset `at`. A missing file is empty.
pub(super) fn read_range(path: &Path, at: u64, len: usize) -> Result<Vec<u8>, StoreError> {
    match try_read_range(path, at, len) {
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_unreadable(&error) => {
            Ok(Vec::new())
        }
        read => read.map_err(|error| failed(&error)),
    }
}

fn try_read_range(path: &Path, at: u64, len: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let available = file.metadata()?.len().saturating_sub(at);
    let mut bytes = vec![0; len.min(usize::try_from(available).unwrap_or(usize::MAX))];
    if file.read_exact_at(&mut bytes, at).is_ok() {
        return Ok(bytes);
    }
    for (offset, page) in (at..).step_by(BLOCK).zip(bytes.chunks_mut(BLOCK)) {
        match file.read_exact_at(page, offset) {
            Err(error) if is_unreadable(&error) => page.fill(0),
            read => read?,
        }
    }
    Ok(bytes)
}

fn failed(error: &io::Error) -> StoreError {
    StoreError::from_io(OPERATION, error)
}
