//! Makes the previous process's writes durable before recovery relies on them.
//!
//! An fsync alone is not enough. When writeback fails, Linux reports the error once and keeps the
//! pages in its cache, marked clean: later reads see the data, later fsyncs succeed, and the disk
//! never gets it. So after an unclean shutdown every file that can hold unsynced data is rewritten
//! in place with the same bytes.
//!
//! Those files are RocksDB's write-ahead logs and the last segment of the commit log. Earlier
//! segments, chunk segments and RocksDB's tables are synced before anything depends on them, and
//! RocksDB writes a new manifest whenever it opens.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

use super::directory::Shutdown;
use crate::StoreError;
use crate::error::is_unreadable;
use crate::segments::{Kind, is_segment, number_of};

/// Bytes to rewrite and sync at a time. A multiple of the largest page cache folio, and small
/// enough for a nearly full copy-on-write file system, which needs this much free space.
const STEP_BYTES: u64 = 4 << 20;

/// Makes the currently readable content of the logs and segments in `database` durable.
pub(super) fn make_durable(database: &Path, shutdown: Shutdown) -> Result<(), StoreError> {
    match sync_files(database, shutdown) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(StoreError::corrupt("the database", "its directory is missing"))
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Err(StoreError::corrupt("a log of the previous run", error.to_string()))
        }
        other => other.map_err(|e| StoreError::from_io("syncing the logs of the previous run", &e)),
    }
}

fn sync_files(database: &Path, shutdown: Shutdown) -> io::Result<()> {
    let paths = std::fs::read_dir(database)?.map(|entry| Ok(entry?.path()));
    let paths = paths.collect::<io::Result<Vec<_>>>()?;
    let has = |path: &Path, extension: &str| path.extension().is_some_and(|it| it == extension);
    let commits = paths.iter().filter(|path| has(path, Kind::Commits.extension()));
    let last_segment = commits.max_by_key(|path| number_of(path));
    for path in &paths {
        let is_wal = has(path, "log");
        if shutdown == Shutdown::Unclean && (is_wal || Some(path) == last_segment) {
            rewrite(path)?;
        } else if is_wal || is_segment(path) {
            File::open(path)?.sync_all()?;
        }
    }
    Ok(())
}

/// Overwrites a file with its own content. A crash during this loses no durable data.
fn rewrite(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let len = file.metadata()?.len();
    let mut buffer = vec![0; len.min(STEP_BYTES) as usize];
    for at in (0..len).step_by(STEP_BYTES as usize) {
        let bytes = &mut buffer[..(len - at).min(STEP_BYTES) as usize];
        file.read_exact_at(bytes, at).map_err(|error| match is_unreadable(&error) {
            true => io::Error::new(io::ErrorKind::InvalidData, error),
            false => error,
        })?;
        // Evict the pages first. A cached page remembers its blocks as initialised even if the
        // write that was to initialise them failed; without the page the file system looks them up
        // again. The call is advisory, so its failure is not an error.
        let _ = fadvise(&file, at, NonZeroU64::new(STEP_BYTES), Advice::DontNeed);
        file.write_all_at(bytes, at)?;
        file.sync_data()?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rocks::{TempDir, directory};
    use crate::{RocksOptions, RocksStore, StoreId};

    #[test]
    fn rewrite_preserves_content_of_any_length() {
        let temp = TempDir::new();
        let path = temp.0.join("1.log");
        for len in [0, 1, STEP_BYTES, STEP_BYTES + 4097] {
            let content: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            std::fs::write(&path, &content).unwrap();
            rewrite(&path).unwrap();
            assert!(std::fs::read(&path).unwrap() == content, "{len} bytes");
        }
    }

    #[test]
    fn shutdown_is_clean_only_if_everything_was_synced() {
        let temp = TempDir::new();
        let open = || RocksStore::open(&temp.0, &RocksOptions::new(StoreId(1))).unwrap();
        let last_shutdown = || directory::lock(&temp.0).unwrap().last_shutdown();
        open().close().unwrap();
        assert_eq!(last_shutdown(), Shutdown::Clean);
        assert_eq!(last_shutdown(), Shutdown::Unclean, "the last holder did not shut down cleanly");
        let store = open();
        store.stop(StoreError::from_io("syncing", &io::ErrorKind::Other.into()));
        drop(store);
        assert_eq!(last_shutdown(), Shutdown::Unclean);
    }
}
