//! Files without a name, for bytes that would otherwise fill the memory. They end with the process.

mod pages;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::monitor::resources;

pub(crate) use self::pages::PagedFile;

/// The free disk space at which the alarm begins, in bytes.
static DISK_FREE_LIMIT: AtomicU64 = AtomicU64::new(0);

/// Keeps the files from causing a disk alarm at this limit.
pub(crate) fn set_disk_free_limit(bytes: u64) {
    DISK_FREE_LIMIT.store(bytes, Ordering::Relaxed);
}

/// Fails unless the disk takes `bytes` more without an alarm.
pub(crate) fn check_room(directory: &Path, bytes: u64) -> io::Result<()> {
    let free = resources::disk_free(directory).unwrap_or(0);
    if bytes > free.saturating_sub(DISK_FREE_LIMIT.load(Ordering::Relaxed)) {
        return Err(io::Error::other("the disk has too little free space"));
    }
    Ok(())
}

pub(crate) fn create(directory: &Path) -> io::Result<File> {
    static N_CREATED: AtomicU64 = AtomicU64::new(0);
    let number = N_CREATED.fetch_add(1, Ordering::Relaxed);
    let path = directory.join(format!("scratch-{}-{number}.tmp", std::process::id()));
    let mut options = File::options();
    let file =
        options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}
