//! Files that are written over and over: for the records of group commits, and for the data of chunks. A sync then brings new
//! data to the disk and nothing else; with a file that grows, its length and its place on the disk are written, too, which
//! takes as long again. Knows nothing of RocksDB, in whose folder the files lie, so that all are linked, copied and set aside
//! as one.
//!
//! ```text
//! segment:  head │ entry │ entry │ ... │ what is left of an earlier use
//! head:     magic, number, first group commit, checksum
//! entry:    length, checksum, group commit, content, zeros up to the next block
//! ```
//!
//! With each use a file gets a new number, which is its name, and which every checksum covers: nothing of an earlier use is
//! taken for an entry.
//!
//! A part of an entry may be needed when the rest is not any more: then it keeps the segment.
//!
//! *Invariants:* what is not synced is in the last segment. A segment is used again when nothing in memory refers to it, and
//! only in [`Segments::append`]: before that, whatever ended the last reference must be durable.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::Gcn;
use crate::frame::SpanAddress;

mod layout;
mod part;
mod scan;
#[cfg(test)]
mod tests;

pub(crate) use part::Part;
pub(crate) use scan::OnCorruption;

/// Entries begin at multiples of this: a page that is written as a whole need not be read before.
const BLOCK: usize = 4096;

/// A file that is new grows by this much at a time while records are small: few syncs pay for it, and none of them much.
const PREALLOCATE: usize = 128 << 10;

/// Records from this size let a new file grow as they come, and so do chunks: what growing costs is little beside them.
const LARGE: usize = PREALLOCATE / 2;

/// Files that are kept as a rule although nothing is in them.
pub(crate) const SPARE: usize = 4;

static ZEROS: [u8; PREALLOCATE] = [0; PREALLOCATE];

/// What a kind of segments is for, and how their names end.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    /// Records of group commits.
    Commits,
    /// Data of chunks.
    Chunks,
}

impl Kind {
    pub(crate) fn extension(self) -> &'static str {
        match self {
            Self::Commits => "commits",
            Self::Chunks => "chunks",
        }
    }
}

/// Whether a path names a segment.
pub(crate) fn is_segment(path: &Path) -> bool {
    let is = |kind: Kind| path.extension().is_some_and(|extension| extension == kind.extension());
    is(Kind::Commits) || is(Kind::Chunks)
}

/// The number in the name of a segment.
pub(crate) fn number_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str()?.parse().ok()
}

/// The segments of one kind.
#[derive(Debug)]
pub(crate) struct Segments {
    directory: PathBuf,
    kind: Kind,
    segment_bytes: u64,
    /// By number. One that nobody else refers to is free.
    all: Vec<Arc<Segment>>,
    /// The last number that was given.
    number: u64,
    /// Entries up to this group commit are not asked for any more; only parts of them may be.
    retired: Gcn,
    tail: Option<Tail>,
    /// As long as somebody else refers to it, no file is used again or removed.
    pin: Arc<()>,
}

/// One use of a file.
#[derive(Debug)]
pub(crate) struct Segment {
    number: u64,
    path: PathBuf,
    /// The group commit that it begins with, if that is known.
    first: Option<Gcn>,
}

/// Where an entry is. It keeps the segment.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    segment: Arc<Segment>,
    at: u64,
    bytes: u32,
}

/// Where the next entry goes.
#[derive(Debug)]
struct Tail {
    segment: Arc<Segment>,
    file: Arc<File>,
    at: u64,
    /// The length of the file.
    end: u64,
}

impl Segments {
    /// The segments in `folder`.
    pub(crate) fn open(directory: &Path, kind: Kind, segment_bytes: u64) -> io::Result<Self> {
        let mut all = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let named = path.extension().is_some_and(|extension| extension == kind.extension());
            let number = number_of(&path);
            if let (true, Some(number)) = (named, number) {
                let first = scan::first_of(&path, number)?;
                all.push(Arc::new(Segment { number, path, first }));
            }
        }
        all.sort_unstable_by_key(|segment| segment.number);
        let number = all.last().map_or(0, |last| last.number);
        let (directory, pin, retired) = (directory.into(), Arc::default(), Gcn(0));
        Ok(Self { directory, kind, segment_bytes, all, number, retired, tail: None, pin })
    }

    /// Entries up to this group commit will not be asked for any more.
    pub(crate) fn retire(&mut self, upto: Gcn) {
        self.retired = self.retired.max(upto);
    }

    /// Whether so many bytes find room in a segment.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        (BLOCK + padded_len(bytes)) as u64 <= self.segment_bytes
    }

    /// Whether an entry of so many bytes goes to another segment than the last.
    pub(crate) fn needs_new_segment(&self, bytes: usize) -> bool {
        let end = |tail: &Tail| tail.at + padded_len(bytes) as u64;
        self.tail.as_ref().is_none_or(|tail| end(tail) > self.segment_bytes)
    }

    /// Appends an entry that [`Segments::takes`]. It is durable when [`Segments::last_file`] is synced. There may be zeros behind
    /// the content afterwards.
    pub(crate) fn append(&mut self, gcn: Gcn, content: &mut Vec<u8>) -> io::Result<Span> {
        let (len, padded_len) = (content.len(), padded_len(content.len()));
        if self.needs_new_segment(len) {
            self.begin(gcn)?;
        }
        let Some(tail) = &mut self.tail else { return Err(io::ErrorKind::NotFound.into()) };
        let ahead = if self.kind == Kind::Commits && padded_len < LARGE { PREALLOCATE } else { 0 };
        tail.grow(padded_len, ahead, self.segment_bytes)?;
        let mut first = [0; BLOCK];
        let head = layout::entry_header(tail.segment.number, gcn, content);
        let beginning = len.min(BLOCK - head.len());
        first[..head.len()].copy_from_slice(&head);
        first[head.len()..head.len() + beginning].copy_from_slice(&content[..beginning]);
        tail.file.write_all_at(&first, tail.at)?;
        if padded_len > BLOCK {
            content.resize(padded_len - head.len(), 0);
            tail.file.write_all_at(&content[beginning..], tail.at + BLOCK as u64)?;
        }
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        let span = Span { segment: Arc::clone(&tail.segment), at: tail.at, bytes };
        tail.at += padded_len as u64;
        Ok(span)
    }

    /// Goes on in another file from `first` on: what the segments before hold of that or later does not count.
    pub(crate) fn begin(&mut self, first: Gcn) -> io::Result<()> {
        self.end_last()?;
        self.number += 1;
        let path = self.path_of(self.number);
        if let Some(free) = self.take_free()? {
            std::fs::rename(&free.path, &path)?;
        }
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        // The name has to be there when the first entry is.
        File::open(&self.directory)?.sync_all()?;
        file.write_all_at(&layout::segment_header(self.number, first), 0)?;
        let end = file.metadata()?.len();
        let segment = Arc::new(Segment { number: self.number, path, first: Some(first) });
        self.all.push(Arc::clone(&segment));
        self.tail = Some(Tail { segment, file: Arc::new(file), at: BLOCK as u64, end });
        Ok(())
    }

    /// Waits until all entries are on disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.tail.as_ref().map_or(Ok(()), |tail| tail.file.sync_data())
    }

    /// The file to be synced for all entries to be durable, for whoever must not hold the others up meanwhile.
    pub(crate) fn last_file(&self) -> Option<Arc<File>> {
        self.tail.as_ref().map(|tail| Arc::clone(&tail.file))
    }

    /// Ends the use of the last segment, so that nothing more is written to its file. If others may sync [`Segments::last_file`],
    /// it has to be synced before: of several at once the system tells only one that it failed.
    pub(crate) fn end_last(&mut self) -> io::Result<()> {
        self.tail.take().map_or(Ok(()), |last| last.file.sync_data())
    }

    /// Takes a file out that nobody needs, unless it has another name: then it is somebody's backup.
    fn take_free(&mut self) -> io::Result<Option<Arc<Segment>>> {
        if self.is_pinned() {
            return Ok(None);
        }
        for at in (0..self.all.len()).filter(|at| self.is_free(*at)) {
            if std::fs::metadata(&self.all[at].path)?.nlink() == 1 {
                return Ok(Some(self.all.remove(at)));
            }
        }
        Ok(None)
    }

    /// Whether nobody needs a segment. What one of the commit log begins with ends those before it, so it stays until all
    /// that comes before the next one is retired.
    fn is_free(&self, at: usize) -> bool {
        let ends_none = || {
            let next = self.all.get(at + 1).and_then(|next| next.first);
            at == 0 || next.is_some_and(|next| next <= self.retired.next())
        };
        Arc::strong_count(&self.all[at]) == 1 && (self.kind == Kind::Chunks || ends_none())
    }

    /// Takes the files out that nobody needs, but for `spare`; they are to be removed. What ended their use must be durable.
    pub(crate) fn take_surplus(&mut self, spare: usize) -> Vec<PathBuf> {
        if self.is_pinned() {
            return Vec::new();
        }
        let free: Vec<usize> = (0..self.all.len()).filter(|at| self.is_free(*at)).collect();
        let surplus = &free[..free.len().saturating_sub(spare)];
        // From the last on, so that the others keep their places.
        surplus.iter().rev().map(|at| self.all.remove(*at).path.clone()).collect()
    }

    fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    /// As long as what is returned lives, every file keeps its name and its content.
    pub(crate) fn pin(&self) -> Arc<()> {
        Arc::clone(&self.pin)
    }

    /// The spot of that name, which keeps its segment. Whether there is anything, reading tells.
    pub(crate) fn span(&self, address: SpanAddress) -> Span {
        let known = self.all.binary_search_by_key(&address.number, |segment| segment.number);
        match known.ok().and_then(|known| self.all.get(known)) {
            Some(segment) => {
                Span { segment: Arc::clone(segment), at: address.at, bytes: address.bytes }
            }
            None => Span::from_address(&self.directory, self.kind, address),
        }
    }

    fn path_of(&self, number: u64) -> PathBuf {
        path_of(&self.directory, self.kind, number)
    }

    /// The number of the segment that is being written, and how large each is.
    pub(crate) fn last_number_and_size(&self) -> (u64, u64) {
        (self.number, self.segment_bytes)
    }

    /// Bytes on disk, about.
    pub(crate) fn bytes(&self) -> u64 {
        self.all.len() as u64 * self.segment_bytes
    }
}

impl Tail {
    /// Lets the file grow if `room` bytes do not fit into what it has, by up to `ahead` bytes more.
    fn grow(&mut self, padded_len: usize, ahead: usize, segment_bytes: u64) -> io::Result<()> {
        let end = self.at + padded_len as u64;
        if end <= self.end {
            return Ok(());
        }
        let ahead = (segment_bytes.saturating_sub(end) as usize).min(ahead);
        self.file.write_all_at(&ZEROS[..ahead], end)?;
        self.end = end + ahead as u64;
        Ok(())
    }
}

impl Span {
    /// The spot of that name; it does not keep its segment.
    pub(crate) fn from_address(directory: &Path, kind: Kind, address: SpanAddress) -> Self {
        let SpanAddress { number, at, bytes } = address;
        let path = path_of(directory, kind, number);
        Self { segment: Arc::new(Segment { number, path, first: None }), at, bytes }
    }

    /// The content with the group commit that it belongs to, or what is wrong with it.
    ///
    /// # Errors
    /// The disk's.
    pub(crate) fn read(&self) -> io::Result<Result<(Gcn, Bytes), String>> {
        let bytes = match self.segment.read(self.at, layout::ENTRY_HEADER + self.bytes as usize)? {
            Ok(bytes) => bytes,
            Err(defect) => return Ok(Err(defect)),
        };
        let Some((gcn, len)) = layout::parse(self.segment.number, &bytes) else {
            return Ok(Err("its checksum is wrong".into()));
        };
        Ok(Ok((gcn, Bytes::from(bytes).slice(layout::ENTRY_HEADER..layout::ENTRY_HEADER + len))))
    }

    pub(crate) fn address(&self) -> SpanAddress {
        SpanAddress { number: self.segment.number, at: self.at, bytes: self.bytes }
    }

    /// The file that it is in, and where there.
    #[cfg(test)]
    pub(crate) fn path_and_offset(&self) -> (&Path, u64) {
        (&self.segment.path, self.at)
    }

    /// The number of its segment.
    pub(crate) fn number(&self) -> u64 {
        self.segment.number
    }

    /// Bytes of content.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.into()
    }
}

impl Segment {
    /// So many bytes from `at` on, or why they are not there.
    fn read(&self, at: u64, len: usize) -> io::Result<Result<Vec<u8>, String>> {
        let mut bytes = vec![0; len];
        match File::open(&self.path).and_then(|file| file.read_exact_at(&mut bytes, at)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Ok(Err("its file is missing".into()))
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Ok(Err("its file is too short".into()))
            }
            read => read.map(|()| Ok(bytes)),
        }
    }
}

fn path_of(directory: &Path, kind: Kind, number: u64) -> PathBuf {
    directory.join(format!("{number}.{}", kind.extension()))
}

/// What an entry takes in a segment.
fn padded_len(bytes: usize) -> usize {
    (layout::ENTRY_HEADER + bytes).next_multiple_of(BLOCK)
}
