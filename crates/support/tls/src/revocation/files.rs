//! Revocation lists in files and directories. A changed file counts from the next handshake, so the
//! job that updates the lists need not signal the broker.

use super::LIST_BYTES_MAX;
use super::list::List;
use crate::watch::Version;
use parking_lot::Mutex;
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

type Versions = Vec<(PathBuf, Version)>;

/// The configured paths, and the lists that they last held.
#[derive(Debug)]
pub(super) struct Files {
    paths: Vec<PathBuf>,
    loaded: Mutex<(Versions, Arc<[List]>)>,
}

/// A file or directory that yields no lists.
#[derive(Debug)]
pub(super) struct FileError {
    pub(super) path: PathBuf,
    pub(super) reason: String,
}

impl Files {
    pub(super) fn new(paths: Vec<PathBuf>) -> Self {
        Self { paths, loaded: Mutex::default() }
    }

    /// Returns the lists, after reading them again if a file was added, changed or removed.
    pub(super) fn current(&self) -> Result<Arc<[List]>, FileError> {
        let mut versions = Vec::new();
        for path in &self.paths {
            for file in files_at(path).map_err(|error| failed(path, error))? {
                let version = Version::of(&file).map_err(|error| failed(&file, error))?;
                versions.push((file, version));
            }
        }
        let mut loaded = self.loaded.lock();
        if loaded.0 != versions {
            let mut lists = Vec::new();
            for (file, version) in &versions {
                // A directory may also hold certificates and other files.
                let is_required = self.paths.contains(file) || is_named_like_a_list(file);
                match read(file, version) {
                    Ok(found) => lists.extend(found),
                    Err(error) if is_required => return Err(error),
                    Err(_) => {}
                }
            }
            *loaded = (versions, lists.into());
        }
        Ok(Arc::clone(&loaded.1))
    }
}

/// Returns a file itself, or the files of a directory.
fn files_at(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if file.is_file() || is_named_like_a_list(&file) {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

/// Matches `*.crl` and the `HASH.r0` of `openssl rehash`.
fn is_named_like_a_list(file: &Path) -> bool {
    let suffix = file.extension().unwrap_or_default().to_string_lossy();
    suffix == "crl" || suffix.strip_prefix('r').is_some_and(|n| n.parse::<u32>().is_ok())
}

fn read(path: &Path, version: &Version) -> Result<Vec<List>, FileError> {
    if version.bytes > LIST_BYTES_MAX as u64 {
        return Err(failed(path, format!("the file is larger than {LIST_BYTES_MAX} bytes")));
    }
    let bytes = fs::read(path).map_err(|error| failed(path, error))?;
    List::parse_all(&bytes).map_err(|reason| failed(path, reason))
}

fn failed(path: &Path, reason: impl Display) -> FileError {
    FileError { path: path.to_owned(), reason: reason.to_string() }
}
