//! Room on the disk that nothing uses, so that a broker can start where none is left: its consumers then make more.

use crate::monitor::resources;
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::path::Path;
use tracing::{debug, warn};

/// The file in the data directory that takes the room.
const FILE: &str = "reserve";

/// Its bytes. A start writes some MiB, and after a crash perhaps a memory table of the message store, 32 MiB; consumers need one
/// more file of the commit log, 16 MiB, before what they leave is given back.
const BYTES: u64 = 64 << 20;

/// Gives the reserve up if there is less room than it has. To be called before a start writes anything.
pub(crate) fn release(data_dir: &Path) {
    release_at(data_dir, resources::disk_free(data_dir));
}

fn release_at(data_dir: &Path, free: Option<u64>) {
    let is_short = free.is_some_and(|free| free < BYTES);
    if is_short && std::fs::remove_file(data_dir.join(FILE)).is_ok() {
        warn!(
            free,
            "the disk is full: this start gets what was kept for it, and clients that publish are not read until there is room"
        );
    }
}

/// What of `free` bytes is not for the reserve. It is made as soon as it leaves `limit` bytes.
pub(crate) fn free_beside(data_dir: &Path, free: u64, limit: u64) -> u64 {
    let file = data_dir.join(FILE);
    if file.metadata().is_ok_and(|found| found.len() == BYTES) {
        return free;
    }
    let left = free.saturating_sub(BYTES);
    if left >= limit
        && let Err(error) = make(&file)
    {
        debug!(%error, "no room on the disk can be kept for a start when it is full");
    }
    left
}

fn make(file: &Path) -> std::io::Result<()> {
    let file = File::create(file)?;
    Ok(fallocate(file, FallocateFlags::empty(), 0, BYTES)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_made_where_there_is_room_and_given_up_where_there_is_none() {
        let dir = std::env::temp_dir().join(format!("leveret-reserve-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let is_there = || dir.join(FILE).exists();
        let limit = 50_000_000;
        assert_eq!(free_beside(&dir, limit, limit), 0, "an alarm until there is room for both");
        assert_eq!(free_beside(&dir, BYTES + limit - 1, limit), limit - 1);
        assert!(!is_there());
        assert_eq!(free_beside(&dir, BYTES + limit, limit), limit);
        assert!(is_there());
        assert_eq!(free_beside(&dir, limit, limit), limit, "it is not made twice");
        release_at(&dir, None);
        release_at(&dir, Some(BYTES));
        assert!(is_there());
        release_at(&dir, Some(0));
        assert!(!is_there());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
