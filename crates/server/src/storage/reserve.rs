//! A preallocated file that is deleted when the broker starts on a full disk, so that it can run
//! and consumers can free more space. Part of it is taken back at once, for the next start.

use crate::monitor::resources;
use crate::storage::disk_sizes::DiskSizes;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::path::Path;
use tracing::{debug, warn};

/// The file's name in the data directory.
const FILE: &str = "reserve";

/// The most that the file holds while there is no space for all of it.
const PART_BYTES_MAX: u64 = 16 << 20;

/// Deletes the reserve if the free space is less than its size. Must be called before startup
/// writes anything.
pub(crate) fn release(data_dir: &Path) {
    release_at(data_dir, resources::disk_free(data_dir), full_bytes(data_dir));
}

/// Returns the file's size on this disk. Startup writes little, and after a crash up to one
/// memtable. Consumers need one more commit log segment before their space is reclaimed.
fn full_bytes(data_dir: &Path) -> u64 {
    DiskSizes::new(resources::disk_total(data_dir)).reserve
}

fn release_at(data_dir: &Path, free: Option<u64>, full_bytes: u64) {
    let file = data_dir.join(FILE);
    // A file from a release that did not scale it is larger, and shrinks only after the start.
    let held = file.metadata().map_or(0, |found| found.len());
    let is_short = free.is_some_and(|free| free < full_bytes.max(held));
    if is_short && std::fs::remove_file(file).is_ok() {
        warn!(
            free,
            "the disk is full: released the reserve file in order to start; publishers are blocked until space is freed"
        );
    }
}

/// Takes back a part of a released reserve. Call it once the stores are open.
pub(crate) fn retain_part(data_dir: &Path) {
    if let Some(free) = resources::disk_free(data_dir) {
        free_excluding_reserve(data_dir, free, u64::MAX);
    }
}

/// Returns `free` minus the space that the reserve lacks. Completes the reserve once that leaves at
/// least `limit` bytes. Until then it grows to half of the available space, up to
/// [`PART_BYTES_MAX`], so that the broker can start again if the other half is used up.
pub(crate) fn free_excluding_reserve(data_dir: &Path, free: u64, limit: u64) -> u64 {
    fit(&data_dir.join(FILE), full_bytes(data_dir), free, limit)
}

fn fit(file: &Path, full_bytes: u64, free: u64, limit: u64) -> u64 {
    let held = file.metadata().map_or(0, |found| found.len());
    let available = free.saturating_add(held);
    let left = available.saturating_sub(full_bytes);
    let fits = available >= full_bytes && left >= limit;
    let wanted = if fits { full_bytes } else { PART_BYTES_MAX.min(full_bytes).min(available / 2) };
    // The file comes from a larger disk, or from a release that did not scale it.
    if held > full_bytes
        && let Err(error) = open(file).and_then(|file| file.set_len(full_bytes))
    {
        debug!(%error, "cannot shrink the reserve file");
        return free;
    }
    if wanted > held
        && let Err(error) = allocate(file, wanted)
    {
        debug!(%error, "cannot allocate the reserve file");
    }
    left
}

fn allocate(file: &Path, bytes: u64) -> std::io::Result<()> {
    Ok(fallocate(open(file)?, FallocateFlags::empty(), 0, bytes)?)
}

fn open(file: &Path) -> std::io::Result<File> {
    File::options().write(true).create(true).truncate(false).open(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_grows_with_the_space_and_is_released_without() {
        const BYTES: u64 = 64 << 20;
        const LIMIT: u64 = 50_000_000;
        let dir = std::env::temp_dir().join(format!("leveret-reserve-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let held = || dir.join(FILE).metadata().map_or(0, |found| found.len());
        let check = |available| (fit(&dir.join(FILE), BYTES, available - held(), LIMIT), held());
        assert_eq!(check(2 << 20), (0, 1 << 20));
        assert_eq!(check(1 << 20), (0, 1 << 20), "only a start releases space");
        assert_eq!(check(LIMIT), (0, PART_BYTES_MAX));
        assert_eq!(
            check(BYTES + LIMIT - 1),
            (LIMIT - 1, PART_BYTES_MAX),
            "the alarm stays until the limit and the reserve both fit"
        );
        assert_eq!(check(BYTES + LIMIT), (LIMIT, BYTES));
        assert_eq!(check(BYTES + 1), (1, BYTES));
        release_at(&dir, None, BYTES);
        release_at(&dir, Some(BYTES), BYTES);
        assert_eq!(held(), BYTES);
        assert_eq!(fit(&dir.join(FILE), BYTES / 4, 0, LIMIT), BYTES / 4 * 3);
        assert_eq!(held(), BYTES / 4, "a smaller disk has a smaller reserve");
        release_at(&dir, Some(0), BYTES);
        assert_eq!(held(), 0);
        allocate(&dir.join(FILE), BYTES).unwrap();
        release_at(&dir, Some(BYTES / 2), BYTES / 4);
        assert_eq!(held(), 0, "an unscaled file is released below its own size");
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
