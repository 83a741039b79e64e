//! The store's directory: its lock, its format file and file system helpers. RocksDB has its own
//! subdirectory.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::salvage::files::read_through;
use crate::{FORMAT, StoreError, StoreId};

const FORMAT_FILE: &str = "FORMAT";
const TITLE: &str = "leveret message store";
const LOCK_FILE: &str = "lock";
const LOCKING: &str = "locking the store";
/// The content of the lock file after a clean shutdown. It overwrites the process id, which is
/// always shorter.
const CLOSED: &[u8] = b"closed cleanly\n";

/// Returns RocksDB's directory.
pub(super) fn database(directory: &Path) -> PathBuf {
    directory.join("db")
}

/// The exclusive lock on the directory. The operating system releases it when the process exits.
#[derive(Debug)]
pub(super) struct Lock {
    file: File,
    last_shutdown: Shutdown,
}

/// How the previous holder of the lock ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Shutdown {
    /// All its writes were synced without an error.
    Clean,
    /// It was killed, its disk failed, or the outcome is unknown.
    Unclean,
}

impl Lock {
    pub(super) fn last_shutdown(&self) -> Shutdown {
        self.last_shutdown
    }

    /// Records that everything is synced. This needs no fsync and may fail: without it the next
    /// open only does more work.
    pub(super) fn note_clean_shutdown(&self) {
        let _ = self.file.write_all_at(CLOSED, 0);
    }
}

/// Locks the directory for this process, creating it if necessary.
pub(super) fn lock(directory: &Path) -> Result<Lock, StoreError> {
    std::fs::create_dir_all(directory).map_err(|e| StoreError::from_io(LOCKING, &e))?;
    let mut options = OpenOptions::new();
    let options = options.read(true).write(true).create(true).truncate(false);
    let file =
        options.open(directory.join(LOCK_FILE)).map_err(|e| StoreError::from_io(LOCKING, &e))?;
    let mut lock = hold(directory, file)?;
    let mut content = [0; CLOSED.len()];
    if lock.file.read_exact_at(&mut content, 0).is_ok() && content == CLOSED {
        lock.last_shutdown = Shutdown::Clean;
    }
    // The process id serves only the error message of a second process.
    let file = &mut lock.file;
    let noted = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    noted.map_err(|e| StoreError::from_io(LOCKING, &e))?;
    Ok(lock)
}

/// Locks the directory without writing to it. Returns `None` if there is no lock file, which means
/// that no process has ever opened it.
pub(super) fn lock_to_read(directory: &Path) -> Result<Option<Lock>, StoreError> {
    match File::open(directory.join(LOCK_FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::from_io(LOCKING, &error)),
        Ok(file) => hold(directory, file).map(Some),
    }
}

fn hold(directory: &Path, mut file: File) -> Result<Lock, StoreError> {
    match file.try_lock() {
        Ok(()) => Ok(Lock { file, last_shutdown: Shutdown::Unclean }),
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let pid = file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
            Err(StoreError::Locked { path: directory.into(), pid })
        }
        Err(TryLockError::Error(error)) => Err(StoreError::from_io(LOCKING, &error)),
    }
}

/// The content of the format file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Identity {
    pub(super) id: StoreId,
    pub(super) format: u32,
}

/// Reads the format file. Returns `None` if the directory holds no store, and rejects a newer
/// format.
pub(super) fn identity(directory: &Path) -> Result<Option<Identity>, StoreError> {
    let text = match std::fs::read(directory.join(FORMAT_FILE)) {
        Ok(text) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            if database(directory).exists() {
                return Err(StoreError::corrupt("the format file", "it is missing"));
            }
            return Ok(None);
        }
        Err(error) => return Err(StoreError::from_read("the format file", &error)),
    };
    let mut lines = text.lines();
    if lines.next() != Some(TITLE) {
        return Err(StoreError::corrupt("the format file", "invalid first line"));
    }
    let field = |line: Option<&str>, name: &str| Some(line?.strip_prefix(name)?.trim().to_owned());
    let found = field(lines.next(), "format").unwrap_or_default();
    let format = match found.parse() {
        Ok(format @ 1..=FORMAT) => format,
        Ok(0) | Err(_) => return Err(StoreError::corrupt("the format file", "invalid version")),
        Ok(_) => return Err(StoreError::OtherFormat { path: directory.into(), found }),
    };
    let id = field(lines.next(), "id").and_then(|id| u128::from_str_radix(&id, 16).ok());
    match id {
        Some(id) => Ok(Some(Identity { id: StoreId(id), format })),
        None => Err(StoreError::corrupt("the format file", "missing store id")),
    }
}

/// Writes the format file atomically.
pub(super) fn set_identity(directory: &Path, id: StoreId) -> Result<(), StoreError> {
    let text = format!("{TITLE}\nformat {FORMAT}\nid {id}\n");
    let doing = "writing the format file";
    let draft = directory.join("FORMAT.new");
    let written = File::create(&draft).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written
        .and_then(|()| std::fs::rename(&draft, directory.join(FORMAT_FILE)))
        .map_err(|e| StoreError::from_io(doing, &e))?;
    sync_directory(directory)
}

/// Fsyncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> Result<(), StoreError> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(|e| StoreError::from_io("syncing a directory", &e))
}

/// Copies and fsyncs a directory that has no subdirectories.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), StoreError> {
    let copied = || -> std::io::Result<()> {
        std::fs::create_dir_all(to)?;
        for entry in std::fs::read_dir(from)? {
            let entry = entry?;
            let target = to.join(entry.file_name());
            std::fs::copy(entry.path(), &target)?;
            File::open(&target)?.sync_all()?;
        }
        Ok(())
    };
    copied().map_err(|e| StoreError::from_io("copying the store", &e))?;
    sync_directory(to)
}

/// Reads the files of a directory that `is_wanted` selects.
///
/// # Errors
/// `Damaged` if the disk cannot read one of them.
pub(crate) fn require_readable(
    directory: &Path,
    is_wanted: impl Fn(&Path) -> bool,
) -> Result<(), StoreError> {
    let paths =
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|file| file.path());
    for path in paths.filter(|path| path.is_file() && is_wanted(path)) {
        let read = File::open(&path).and_then(|mut file| read_through(&mut file));
        read.map_err(|error| StoreError::from_read(&path.display().to_string(), &error))?;
    }
    Ok(())
}

/// Removes a directory recursively if it exists.
pub(crate) fn remove(directory: &Path) -> Result<(), StoreError> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StoreError::from_io("removing a directory", &error))
        }
        _ => Ok(()),
    }
}

/// Stops RocksDB from preallocating its logs if the disk of `path` is nearly full. Preallocation
/// would take the space that consumers need, and on ext4 all of it if it fails.
pub(crate) fn limit_preallocation(
    options: &mut rocksdb::Options,
    path: &Path,
) -> Result<(), rocksdb::Error> {
    const FREE_MIN: u64 = 256 << 20;
    let disk = rustix::fs::statvfs(path);
    if disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_MIN) {
        *options = options.get_options_from_string("allow_fallocate=false")?;
    }
    Ok(())
}
