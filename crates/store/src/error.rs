//! The errors of the message store, classified by cause: the disk, the environment or the caller.

use std::path::PathBuf;

use crate::{BodyId, ChunkKey, Gcn, Slot};

/// An error of the store as a whole. After a write or sync fails with `DiskFull` or `Io`, every
/// later write returns `Stopped`, because a retry never writes the pages that the kernel dropped.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError {
    /// The disk has no space for the write. None of the write is present after a restart.
    #[error("the disk is full ({doing}): {detail}")]
    DiskFull {
        /// The operation that failed, for display.
        doing: &'static str,
        /// The operating system's error message.
        detail: String,
    },
    /// The disk or the file system failed.
    #[error("the disk failed ({doing}): {detail}")]
    Io {
        /// The operation that failed, for display.
        doing: &'static str,
        /// The operating system's error message.
        detail: String,
    },
    /// Synced data is corrupt or missing, and the loss is not confined to one chunk or body.
    #[error(
        "{what} is corrupt: {detail}; starting could silently lose messages. Restore a backup, or \
         run `leveret repair`, which keeps the readable data and reports the losses"
    )]
    Damaged {
        /// The corrupt object, for display.
        what: String,
        /// A description of the mismatch.
        detail: String,
    },
    /// The directory has an unsupported format version.
    #[error(
        "{path} has store format {found}, and this version reads formats up to {}: use the \
         version of leveret that wrote it. If no later version has, the file is corrupt: delete \
         {}, then run `leveret repair`",
        crate::FORMAT,
        path.join("FORMAT").display()
    )]
    OtherFormat {
        /// The store's directory.
        path: PathBuf,
        /// The version in its format file.
        found: String,
    },
    /// Another process has the directory open.
    #[error("{path} is in use by another process{}", pid_suffix(*.pid))]
    Locked {
        /// The store's directory.
        path: PathBuf,
        /// The id of that process, if known.
        pid: Option<u32>,
    },
    /// An earlier write or sync failed. The store accepts no writes until the process restarts.
    #[error("writes are disabled after an earlier failure: {first}")]
    Stopped {
        /// The earlier failure.
        first: String,
    },
    /// The caller broke the contract; nothing was written.
    #[error("invalid use of the store: {0}")]
    Misuse(&'static str),
}

/// Returns whether a read has failed because of the data itself: a bad sector, or a checksum of the
/// file system that does not match.
#[cfg(feature = "rocksdb")]
pub(crate) fn is_unreadable(error: &std::io::Error) -> bool {
    error.raw_os_error().is_some() && crate::read_fault::is_medium_error(&error.to_string())
}

fn pid_suffix(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// Identifies an item in the store, for errors and reports.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum StoredItem {
    /// The record of a group commit.
    Record(Gcn),
    /// The checkpoint of a slot.
    Checkpoint(Slot),
    /// The data of a chunk.
    Chunk(ChunkKey),
    /// The index entry of a chunk.
    ChunkIndex(ChunkKey),
    /// A shared body.
    Body(BodyId),
}

impl std::fmt::Display for StoredItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Record(gcn) => write!(f, "the record of group commit {gcn}"),
            Self::Checkpoint(slot) => write!(f, "the checkpoint of slot {slot}"),
            Self::Chunk(key) => write!(f, "the chunk of {key}"),
            Self::ChunkIndex(key) => write!(f, "the chunk index of {key}"),
            Self::Body(id) => write!(f, "the shared body {id}"),
        }
    }
}

/// The error of reading one item. `Damaged` and `Missing` concern that item only; `Store` concerns
/// the disk.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReadError {
    /// The item is corrupt.
    #[error("{place} is corrupt: {detail}")]
    Damaged {
        /// The corrupt item.
        place: StoredItem,
        /// A description of the mismatch.
        detail: String,
    },
    /// The item was never written or has been dropped.
    #[error("{place} is not in the store")]
    Missing {
        /// The requested item.
        place: StoredItem,
    },
    /// The disk failed. The data may be intact.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ReadError {
    /// Returns the error for a chunk whose content its reader cannot use.
    #[doc(hidden)]
    #[must_use]
    pub fn damaged_chunk(key: ChunkKey, detail: &str) -> Self {
        Self::Damaged { place: StoredItem::Chunk(key), detail: detail.into() }
    }
}

impl StoreError {
    /// Converts the error of a system call.
    pub(crate) fn from_io(doing: &'static str, error: &std::io::Error) -> Self {
        let detail = error.to_string();
        match error.kind() {
            std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { doing, detail }
            }
            _ => Self::Io { doing, detail },
        }
    }

    /// Converts the error of reading `what`. Data that the disk cannot read counts as corrupt.
    #[cfg(feature = "rocksdb")]
    pub(crate) fn from_read(what: &str, error: &std::io::Error) -> Self {
        if is_unreadable(error) {
            return Self::corrupt(what, error.to_string());
        }
        Self::Io { doing: "reading the store", detail: format!("{what}: {error}") }
    }

    /// Creates the error for corruption that affects the whole store.
    pub(crate) fn corrupt(what: impl std::fmt::Display, detail: impl Into<String>) -> Self {
        Self::Damaged { what: what.to_string(), detail: detail.into() }
    }
}
