//! Parses the journal of the preloaded library and finds the changes that power loss can undo.
//! `tests/power-loss/src/journal.rs` defines the format.

use std::collections::BTreeMap;

/// An entry of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    Written(u64, Write<'a>),
    Synced(u64),
    /// A failed fsync dropped its writes. Holds the file's inode and size.
    Dropped(u64, u64),
    Changed(u64, Change),
}

/// The data that a write or resize replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Write<'a> {
    offset: u64,
    size: u64,
    old: &'a [u8],
}

/// A directory change. Files and directories are identified by inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Created {
        folder: u64,
        file: u64,
        name: Vec<u8>,
    },
    Removed {
        folder: u64,
        kept: u64,
        name: Vec<u8>,
    },
    Renamed {
        folder: u64,
        file: u64,
        replaced: u64,
        old_folder: u64,
        name: Vec<u8>,
        old_name: Vec<u8>,
    },
}

/// Unsynced writes by inode, and unsynced changes per directory.
pub(super) type Unsynced<'a> = (BTreeMap<u64, Vec<Write<'a>>>, Vec<Vec<Change>>);

/// Returns the changes that no fsync made durable.
pub(super) fn unsynced<'a>(entries: &[Entry<'a>]) -> Unsynced<'a> {
    let mut files: BTreeMap<u64, Vec<Write<'a>>> = BTreeMap::new();
    let mut folders: BTreeMap<u64, Vec<Change>> = BTreeMap::new();
    for entry in entries {
        match entry {
            Entry::Written(file, write) => files.entry(*file).or_default().push(write.clone()),
            Entry::Changed(folder, change) => {
                if let Change::Created { file, .. } = change {
                    // The inode may have belonged to a removed directory.
                    folders.remove(file);
                }
                folders.entry(*folder).or_default().push(change.clone());
            }
            Entry::Dropped(file, _) => drop(files.remove(file)),
            Entry::Synced(number) => {
                files.remove(number);
                folders.remove(number);
                // An fsync of a file also persists its name and earlier changes in its directory.
                for changes in folders.values_mut() {
                    let named = changes.iter().rposition(|change| change.names(*number));
                    changes.drain(..named.map_or(0, |at| at + 1));
                }
            }
        }
    }
    (files, folders.into_values().collect())
}

/// Returns the on-disk bytes, by inode and offset, where a failed fsync dropped a write that was
/// not repeated and synced.
pub(super) fn stale(entries: &[Entry<'_>]) -> BTreeMap<u64, BTreeMap<u64, u8>> {
    let mut pending: BTreeMap<u64, Vec<&Write<'_>>> = BTreeMap::new();
    let mut stale: BTreeMap<u64, BTreeMap<u64, u8>> = BTreeMap::new();
    for entry in entries {
        match entry {
            Entry::Written(file, write) => pending.entry(*file).or_default().push(write),
            Entry::Dropped(file, size) => {
                let writes = pending.remove(file).unwrap_or_default();
                let bytes = stale.entry(*file).or_default();
                for write in writes.iter().rev() {
                    bytes.extend(write.replaced().zip(write.old.iter().copied()));
                }
                let synced_size = writes.first().map_or(*size, |first| first.size);
                bytes.extend((synced_size..*size).map(|at| (at, 0)));
            }
            Entry::Synced(file) => {
                let writes = pending.remove(file).unwrap_or_default();
                if let Some(bytes) = stale.get_mut(file) {
                    bytes.retain(|at, _| !writes.iter().any(|write| write.replaced().contains(at)));
                }
            }
            Entry::Changed(..) => {}
        }
    }
    stale
}

impl Change {
    fn names(&self, number: u64) -> bool {
        match self {
            Self::Created { file, .. } | Self::Renamed { file, .. } => *file == number,
            Self::Removed { .. } => false,
        }
    }
}

impl Write<'_> {
    fn replaced(&self) -> std::ops::Range<u64> {
        self.offset..self.offset + self.old.len() as u64
    }

    pub(super) fn undo(&self, content: &mut Vec<u8>) {
        content.resize(self.size as usize, 0);
        if let Some(place) = content.get_mut(self.offset as usize..) {
            place[..self.old.len()].copy_from_slice(self.old);
        }
    }
}

impl<'a> Entry<'a> {
    /// Parses all complete entries that one process wrote.
    ///
    /// # Panics
    /// If an entry is malformed.
    pub(super) fn all(mut bytes: &'a [u8]) -> Vec<Self> {
        let mut entries = Vec::new();
        while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
            let Some((entry, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)
            else {
                break;
            };
            let entry = Self::read(entry).unwrap_or_else(|| panic!("malformed entry: {entry:?}"));
            entries.push(entry);
            bytes = rest;
        }
        entries
    }

    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let rest = &mut rest;
        Some(match kind {
            1 => {
                let (file, offset, size) = (number(rest)?, number(rest)?, number(rest)?);
                Self::Written(file, Write { offset, size, old: rest })
            }
            2 => Self::Synced(number(rest)?),
            3 => {
                let (folder, file, name) = (number(rest)?, number(rest)?, name(rest)?);
                Self::Changed(folder, Change::Created { folder, file, name })
            }
            4 => {
                let (folder, file, replaced) = (number(rest)?, number(rest)?, number(rest)?);
                let (old_folder, name, old_name) = (number(rest)?, name(rest)?, name(rest)?);
                let change = Change::Renamed { folder, file, replaced, old_folder, name, old_name };
                Self::Changed(folder, change)
            }
            5 => {
                let (folder, _file, kept) = (number(rest)?, number(rest)?, number(rest)?);
                Self::Changed(folder, Change::Removed { folder, kept, name: name(rest)? })
            }
            6 => Self::Dropped(number(rest)?, number(rest)?),
            _ => return None,
        })
    }
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*number))
}

fn name(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(number(bytes)?).ok()?;
    let (name, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(name.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(offset: u64, size: u64, old: &[u8]) -> Write<'_> {
        Write { offset, size, old }
    }

    #[test]
    fn undoing_writes_restores_the_old_content() {
        let mut content = b"abXXXXgh-more".to_vec();
        write(8, 8, b"").undo(&mut content);
        write(2, 8, b"cdef").undo(&mut content);
        assert_eq!(content, b"abcdefgh");
        // The file was truncated to four bytes.
        content.truncate(4);
        write(4, 8, b"efgh").undo(&mut content);
        assert_eq!(content, b"abcdefgh");
    }

    #[test]
    fn dropped_writes_stay_stale_until_they_are_repeated_and_synced() {
        let mut entries = vec![
            Entry::Written(7, write(1, 2, b"b")),
            Entry::Written(7, write(2, 2, b"")),
            Entry::Dropped(7, 3),
            Entry::Synced(7),
            Entry::Written(7, write(0, 3, b"aX")),
        ];
        assert_eq!(stale(&entries)[&7], [(1, b'b'), (2, 0)].into());
        entries.push(Entry::Synced(7));
        assert_eq!(stale(&entries)[&7], [(2, 0)].into());
    }

    #[test]
    fn file_sync_persists_its_name_and_earlier_directory_changes() {
        let created = |file| Change::Created { folder: 1, file, name: vec![b'f'] };
        let entries = [
            Entry::Changed(1, created(7)),
            Entry::Changed(1, created(8)),
            Entry::Written(8, write(0, 0, b"")),
            Entry::Changed(1, created(9)),
            Entry::Written(9, write(0, 0, b"")),
            Entry::Synced(8),
        ];
        let (files, folders) = unsynced(&entries);
        assert_eq!(files.keys().collect::<Vec<_>>(), [&9]);
        assert_eq!(folders, [vec![created(9)]]);
        let folder = [&entries[..], &[Entry::Synced(1)]].concat();
        assert!(unsynced(&folder).1.is_empty());
    }
}
