//! The Raft log store: the log, the vote and the newest snapshot, all as opaque bytes.
//!
//! It is small and rarely written, and has its own database so that it never waits behind messages.

mod memory;
#[cfg(feature = "rocksdb")]
mod rocks;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use memory::MemoryMeta;
#[cfg(feature = "rocksdb")]
pub use rocks::{MetaRepair, RocksMeta};

/// The key of a Raft value stored beside the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetaKey {
    /// This node's vote.
    Vote,
    /// The id of the last entry purged from the front of the log.
    Purged,
}

/// A Raft snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaSnapshot {
    /// The snapshot's metadata.
    pub header: Vec<u8>,
    /// The serialised state machine.
    pub data: Vec<u8>,
}

/// The content of a Raft log store, whose log may have gaps.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaContent {
    /// The value of [`MetaKey::Vote`].
    pub vote: Option<Vec<u8>>,
    /// The value of [`MetaKey::Purged`].
    pub purged: Option<Vec<u8>>,
    /// The snapshot, if it is complete.
    pub snapshot: Option<MetaSnapshot>,
    /// The entries by index.
    pub entries: BTreeMap<u64, Vec<u8>>,
}

impl MetaContent {
    /// Keeps only the entries from `first` up to the next gap.
    pub fn keep_entries_from(&mut self, first: u64) {
        self.entries = self.entries.split_off(&first);
        let gap = (first..u64::MAX).find(|index| !self.entries.contains_key(index));
        self.entries.retain(|index, _| Some(*index) < gap);
    }

    /// Writes the content, whose log must have no gaps, to an empty store.
    ///
    /// # Errors
    /// Those of the store.
    pub fn write_to(&self, store: &dyn MetaStore) -> Result<(), MetaError> {
        if let Some(snapshot) = &self.snapshot {
            store.put_snapshot(snapshot)?;
        }
        if let Some(vote) = &self.vote {
            store.put(MetaKey::Vote, vote)?;
        }
        if let Some(purged) = &self.purged {
            store.put(MetaKey::Purged, purged)?;
        }
        let Some(first) = self.entries.keys().next() else { return Ok(()) };
        let entries: Vec<&[u8]> = self.entries.values().map(Vec::as_slice).collect();
        store.append(*first, &entries)
    }
}

/// An error of the Raft log store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The disk is full.
    #[error("the disk of {} is full ({reason})", path.display())]
    Full {
        /// The store's directory.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// A read or write failed.
    #[error("cannot read or write {}: {reason}", path.display())]
    Io {
        /// The store's directory.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// Stored data is corrupt.
    #[error(
        "{} is corrupt ({what}); starting could lose vhosts, users and queues. Restore a backup, \
         or run `leveret repair`, which keeps the readable data",
        path.display()
    )]
    Damaged {
        /// The store's directory.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// The log ends before the last synced write.
    #[error(
        "{} has lost synced writes: the most recently declared vhosts, users and queues are \
         missing. Restore a backup, or run `leveret repair` to continue with the rest",
        path.display()
    )]
    Short {
        /// The store's directory.
        path: PathBuf,
    },
    /// The store has an unsupported format version.
    #[error("{} has format {found}, but this version supports only format {known}", path.display())]
    Format {
        /// The store's directory.
        path: PathBuf,
        /// The version found.
        found: u32,
        /// The only supported version.
        known: u32,
    },
}

impl MetaError {
    /// Returns whether stored data is corrupt or missing, in which case a repair may help.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Short { .. })
    }
}

/// Stores the Raft log, vote and snapshot.
///
/// # Contract
/// - `append`, `put` and `put_snapshot` fsync before they return. A read returns the written bytes
///   or an error.
/// - Log indexes are contiguous: `append` continues at the end of the log.
/// - After a failed write the caller must not write again, and exits.
/// - Every method may block on the disk.
pub trait MetaStore: Send + Sync {
    /// Appends entries, starting at index `first`.
    ///
    /// # Errors
    /// Disk errors.
    fn append(&self, first: u64, entries: &[&[u8]]) -> Result<(), MetaError>;

    /// Removes the entries from index `from` onwards. The next `append` makes this durable.
    ///
    /// # Errors
    /// Disk errors.
    fn truncate(&self, from: u64) -> Result<(), MetaError>;

    /// Atomically removes the entries up to and including `upto` and stores `mark` as
    /// [`MetaKey::Purged`].
    ///
    /// # Errors
    /// Disk errors.
    fn purge(&self, upto: u64, mark: &[u8]) -> Result<(), MetaError>;

    /// Returns the existing entries in `from..until`, in order.
    ///
    /// # Errors
    /// Disk errors, or a corrupt entry.
    fn read(&self, from: u64, until: u64) -> Result<Vec<(u64, Vec<u8>)>, MetaError>;

    /// Returns the last entry.
    ///
    /// # Errors
    /// The same as [`MetaStore::read`].
    fn last(&self) -> Result<Option<(u64, Vec<u8>)>, MetaError>;

    /// Stores a value, replacing the previous one.
    ///
    /// # Errors
    /// Disk errors.
    fn put(&self, key: MetaKey, value: &[u8]) -> Result<(), MetaError>;

    /// Returns a stored value.
    ///
    /// # Errors
    /// Disk errors, or a corrupt value.
    fn get(&self, key: MetaKey) -> Result<Option<Vec<u8>>, MetaError>;

    /// Atomically replaces the snapshot.
    ///
    /// # Errors
    /// Disk errors.
    fn put_snapshot(&self, snapshot: &MetaSnapshot) -> Result<(), MetaError>;

    /// Returns the newest snapshot.
    ///
    /// # Errors
    /// Disk errors, or a corrupt snapshot.
    fn snapshot(&self) -> Result<Option<MetaSnapshot>, MetaError>;

    /// Returns how many times the store has been opened, including this time.
    fn starts(&self) -> u64;
}

#[cfg(all(test, feature = "rocksdb"))]
mod tests;
