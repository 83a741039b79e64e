//! A preallocated file that is deleted when the broker starts on a full disk, so that it can run
//! and consumers can free more space.

use crate::monitor::resources;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::path::Path;
use tracing::{debug, warn};

/// The file's name in the data directory.
const FILE: &str = "reserve";

/// The file's size. Startup writes a few MiB, and after a crash up to one 32 MiB memtable.
/// Consumers need one more 16 MiB commit log segment before their space is reclaimed.
const BYTES: u64 = 64 << 20;

/// Deletes the reserve if the free space is less than its size. Must be called before startup
/// writes anything.
pub(crate) fn release(data_dir: &Path) {
    release_at(data_dir, resources::disk_free(data_dir));
}

fn release_at(data_dir: &Path, free: Option<u64>) {
    let is_short = free.is_some_and(|free| free < BYTES);
    if is_short && std::fs::remove_file(data_dir.join(FILE)).is_ok() {
        warn!(
            free,
            "the disk is full: released the reserve file in order to start; publishers are blocked until space is freed"
        );
    }
}

/// Returns `free` minus the space that a missing reserve would need. Creates the reserve once that
/// leaves at least `limit` bytes.
pub(crate) fn free_excluding_reserve(data_dir: &Path, free: u64, limit: u64) -> u64 {
    let file = data_dir.join(FILE);
    if file.metadata().is_ok_and(|found| found.len() == BYTES) {
        return free;
    }
    let left = free.saturating_sub(BYTES);
    if left >= limit
        && let Err(error) = allocate(&file)
    {
        debug!(%error, "cannot allocate the reserve file");
    }
    left
}

fn allocate(file: &Path) -> std::io::Result<()> {
    let file = File::create(file)?;
    Ok(fallocate(file, FallocateFlags::empty(), 0, BYTES)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_created_with_space_and_released_without() {
        let dir = std::env::temp_dir().join(format!("leveret-reserve-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let exists = || dir.join(FILE).exists();
        let limit = 50_000_000;
        assert_eq!(
            free_excluding_reserve(&dir, limit, limit),
            0,
            "the alarm stays until the limit and the reserve both fit"
        );
        assert_eq!(free_excluding_reserve(&dir, BYTES + limit - 1, limit), limit - 1);
        assert!(!exists());
        assert_eq!(free_excluding_reserve(&dir, BYTES + limit, limit), limit);
        assert!(exists());
        assert_eq!(
            free_excluding_reserve(&dir, limit, limit),
            limit,
            "an existing reserve is not subtracted again"
        );
        release_at(&dir, None);
        release_at(&dir, Some(BYTES));
        assert!(exists());
        release_at(&dir, Some(0));
        assert!(!exists());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
