//! Writes the journal. An entry has a 4-byte length, a kind byte, 8-byte numbers, names with an
//! 8-byte length, and any old content at the end, all little-endian. A removed or replaced file is
//! hard-linked into the journal directory under a number.
//!
//! Each process writes its own file, `journal-0` and up, because a kill can tear a write at a page
//! boundary and make later entries unreadable.

use std::ffi::CString;

use libc::c_int;

use crate::state::parent;
use crate::system::{call, read_again, status, status_at};

pub(crate) struct Journal {
    fd: c_int,
    folder: Vec<u8>,
    kept: u64,
}

/// The kinds of entries.
mod kind {
    pub(super) const WRITE: u8 = 1;
    pub(super) const SYNCED: u8 = 2;
    pub(super) const CREATED: u8 = 3;
    pub(super) const RENAMED: u8 = 4;
    pub(super) const REMOVED: u8 = 5;
    pub(super) const DROPPED: u8 = 6;
}

/// An entry being built.
struct Entry(Vec<u8>);

impl Entry {
    fn new(kind: u8) -> Self {
        Self(vec![0, 0, 0, 0, kind])
    }

    fn number(mut self, number: u64) -> Self {
        self.0.extend_from_slice(&number.to_le_bytes());
        self
    }

    fn name(self, name: &[u8]) -> Self {
        self.number(name.len() as u64).bytes(name)
    }

    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }
}

impl Journal {
    /// Creates the next journal file in an existing directory.
    pub(crate) fn open(folder: &[u8]) -> Option<Self> {
        let mut paths = (0..).map(|n| [folder, format!("/journal-{n}").as_bytes()].concat());
        let path = CString::new(paths.find(|path| status_at(path).is_none())?).ok()?;
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND | libc::O_CLOEXEC;
        let fd = call!(SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags, 0o600);
        let fd = c_int::try_from(fd).ok().filter(|fd| *fd >= 0)?;
        // The process id keeps link names unique across processes.
        let kept = u64::from(std::process::id()) << 32;
        Some(Self { fd, folder: folder.to_vec(), kept })
    }

    /// Appends an entry. Aborts on failure, because an incomplete journal would invalidate the
    /// test.
    fn append(&self, Entry(mut bytes): Entry) {
        let length = (bytes.len() - 4) as u32;
        if let Some(head) = bytes.get_mut(..4) {
            head.copy_from_slice(&length.to_le_bytes());
        }
        let written = call!(SYS_write, self.fd, bytes.as_ptr(), bytes.len());
        if usize::try_from(written) != Ok(bytes.len()) {
            std::process::abort();
        }
    }

    /// Records that `len` bytes at `offset` are about to be overwritten or truncated.
    pub(crate) fn write(&self, fd: c_int, offset: u64, len: u64) {
        let Some(found) = status(fd) else { return };
        let size = u64::try_from(found.st_size).unwrap_or(0);
        let old = offset.saturating_add(len).min(size).saturating_sub(offset);
        let Some(old) = read_again(fd, old as usize, offset as i64) else { std::process::abort() };
        let entry = Entry::new(kind::WRITE).number(found.st_ino).number(offset).number(size);
        self.append(entry.bytes(&old));
    }

    /// Records that a file is about to be resized.
    pub(crate) fn resize(&self, fd: c_int, size: u64) {
        self.write(fd, size, u64::MAX - size);
    }

    /// Records an fsync of a file or directory.
    pub(crate) fn synced(&self, fd: c_int) {
        let Some(found) = status(fd) else { return };
        self.append(Entry::new(kind::SYNCED).number(found.st_ino));
    }

    /// Records a failed fsync whose writes no later fsync covers.
    pub(crate) fn dropped(&self, fd: c_int) {
        let Some(found) = status(fd) else { return };
        let size = u64::try_from(found.st_size).unwrap_or(0);
        self.append(Entry::new(kind::DROPPED).number(found.st_ino).number(size));
    }

    /// Records a new file, directory or hard link.
    pub(crate) fn created(&self, path: &[u8]) {
        let (Some((folder, name)), Some(found)) = (parent(path), status_at(path)) else { return };
        self.append(Entry::new(kind::CREATED).number(folder).number(found.st_ino).name(name));
    }

    /// Records that a file is about to be unlinked.
    pub(crate) fn removing(&mut self, path: &[u8]) {
        let (Some((folder, name)), Some(found)) = (parent(path), status_at(path)) else { return };
        let kept = self.keep(path);
        let entry = Entry::new(kind::REMOVED).number(folder).number(found.st_ino).number(kept);
        self.append(entry.name(name));
    }

    /// Records that a file or directory is about to be renamed, possibly over another file.
    pub(crate) fn renaming(&mut self, from: &[u8], to: &[u8]) {
        let (Some((old_folder, old_name)), Some((folder, name)), Some(found)) =
            (parent(from), parent(to), status_at(from))
        else {
            return;
        };
        // Zero if the target does not exist or is a directory.
        let replaced = if status_at(to).is_some() { self.keep(to) } else { 0 };
        let entry = Entry::new(kind::RENAMED).number(folder).number(found.st_ino).number(replaced);
        self.append(entry.number(old_folder).name(name).name(old_name));
    }

    /// Hard-links a file into the journal directory, preserving its content and inode.
    fn keep(&mut self, path: &[u8]) -> u64 {
        self.kept += 1;
        let kept = format!("/{}", self.kept);
        let (Ok(from), Ok(to)) =
            (CString::new(path), CString::new([self.folder.as_slice(), kept.as_bytes()].concat()))
        else {
            return 0;
        };
        let (here, flags) = (libc::AT_FDCWD, 0);
        let linked = call!(SYS_linkat, here, from.as_ptr(), here, to.as_ptr(), flags);
        if linked == 0 { self.kept } else { 0 }
    }
}
