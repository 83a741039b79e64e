//! [`PagedFile`]: temporary bytes in the pages of one shared file, so that the open file limit does
//! not bound how many clients and links can move their messages out of memory.
//!
//! The lowest free page is used first, and the file shrinks when its last pages are free. Holes are
//! not punched, because file systems first write the data of that range to disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use leveret_links::ScratchFile;
use parking_lot::Mutex;
use tracing::warn;

const PAGE_BYTES: usize = 32 * 1024;

/// The divisor of the disk space above the alarm that gives the largest size of the shared file.
const DISK_SHARE: u64 = 4;

/// The shared file of each directory. It is closed when nothing uses it.
static POOLS: Mutex<BTreeMap<PathBuf, Weak<Pool>>> = Mutex::new(BTreeMap::new());

#[derive(Debug)]
struct Pool {
    file: File,
    directory: PathBuf,
    pages: Mutex<Pages>,
}

#[derive(Debug, Default)]
struct Pages {
    /// The number of the first page after the last one in use.
    end: u64,
    /// The unused pages below it.
    free: BTreeSet<u64>,
}

impl Pool {
    fn of(directory: &Path) -> io::Result<Arc<Self>> {
        let mut pools = POOLS.lock();
        if let Some(pool) = pools.get(directory).and_then(Weak::upgrade) {
            return Ok(pool);
        }
        let file = super::create(directory)?;
        let pool = Arc::new(Self { file, directory: directory.into(), pages: Mutex::default() });
        pools.insert(directory.into(), Arc::downgrade(&pool));
        Ok(pool)
    }

    /// Returns `n` pages, unless the file would outgrow its share of the disk.
    fn take(&self, n: usize) -> io::Result<Vec<u64>> {
        let mut pages = self.pages.lock();
        let n_new = n.saturating_sub(pages.free.len()) as u64;
        let new = pages.end..pages.end + n_new;
        if n > 0 {
            // A free page may never have been written.
            let n_needed = if n_new > 0 { new.end * DISK_SHARE } else { n as u64 };
            super::check_room(&self.directory, offset_of(n_needed))?;
        }
        pages.end = new.end;
        Ok(std::iter::from_fn(|| pages.free.pop_first()).take(n).chain(new).collect())
    }

    fn give_back(&self, unused: impl Iterator<Item = u64>) {
        let mut pages = self.pages.lock();
        let end_before = pages.end;
        for page in unused {
            assert!(page < pages.end && pages.free.insert(page), "page {page} was not in use");
        }
        while pages.free.last().is_some_and(|last| last + 1 == pages.end) {
            pages.free.pop_last();
            pages.end -= 1;
        }
        if pages.end < end_before
            && let Err(error) = self.file.set_len(offset_of(pages.end))
        {
            warn!(%error, "cannot shrink a temporary file");
        }
    }
}

fn offset_of(page: u64) -> u64 {
    page * PAGE_BYTES as u64
}

/// A temporary file that needs no descriptor of its own. Bytes that were not written are arbitrary.
#[derive(Debug)]
pub(crate) struct PagedFile {
    pool: Arc<Pool>,
    pages: VecDeque<u64>,
    /// The discarded bytes of the first page.
    start: usize,
}

impl PagedFile {
    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        Ok(Self::in_pool(Pool::of(directory)?))
    }

    /// Writes `bytes` to a new file in `directory`.
    pub(crate) fn of(bytes: &[u8], directory: &Path) -> io::Result<Self> {
        let mut file = Self::create(directory)?;
        file.grow_to(bytes.len())?;
        file.write_at(0, bytes)?;
        Ok(file)
    }

    /// Reads `len` bytes from `offset` on.
    pub(crate) fn read(&self, offset: usize, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_at(offset, &mut bytes)?;
        Ok(bytes)
    }

    /// Removes the first `n` bytes, which lowers the offsets of the others.
    pub(crate) fn discard(&mut self, n: usize) {
        let start = self.start + n;
        self.pool.give_back(self.pages.drain(..start / PAGE_BYTES));
        self.start = start % PAGE_BYTES;
    }

    fn in_pool(pool: Arc<Pool>) -> Self {
        Self { pool, pages: VecDeque::new(), start: 0 }
    }

    /// Splits `len` bytes from `offset` on at the ends of pages. Returns the range of each piece
    /// within those bytes, and its offset in the shared file.
    fn pieces(&self, offset: usize, len: usize) -> impl Iterator<Item = (Range<usize>, u64)> {
        let mut done = 0;
        std::iter::from_fn(move || {
            let position = self.start + offset + done;
            let in_page = position % PAGE_BYTES;
            let piece = done..len.min(done + PAGE_BYTES - in_page);
            if piece.is_empty() {
                return None;
            }
            done = piece.end;
            Some((piece, offset_of(self.pages[position / PAGE_BYTES]) + in_page as u64))
        })
    }
}

impl ScratchFile for PagedFile {
    fn another(&self) -> io::Result<Box<dyn ScratchFile>> {
        Ok(Box::new(Self::in_pool(Arc::clone(&self.pool))))
    }

    fn grow_to(&mut self, bytes: usize) -> io::Result<()> {
        let n_missing = (self.start + bytes).div_ceil(PAGE_BYTES).saturating_sub(self.pages.len());
        self.pages.extend(self.pool.take(n_missing)?);
        Ok(())
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let write =
            |(piece, at): (Range<usize>, u64)| self.pool.file.write_all_at(&bytes[piece], at);
        self.pieces(offset, bytes.len()).try_for_each(write)
    }

    fn read_at(&self, offset: usize, bytes: &mut [u8]) -> io::Result<()> {
        let mut pieces = self.pieces(offset, bytes.len());
        pieces.try_for_each(|(piece, at)| self.pool.file.read_exact_at(&mut bytes[piece], at))
    }
}

impl Drop for PagedFile {
    fn drop(&mut self) {
        self.pool.give_back(self.pages.drain(..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory of its own, so that a test shares its file with no other.
    struct Directory(PathBuf);

    impl Directory {
        fn new() -> Self {
            let name = format!("leveret-{}-{:?}", std::process::id(), std::thread::current().id());
            let path = std::env::temp_dir().join(name);
            std::fs::create_dir_all(&path).unwrap();
            Self(path)
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            std::fs::remove_dir(&self.0).unwrap();
        }
    }

    fn pattern(len: usize, seed: u8) -> Vec<u8> {
        (0..len).map(|n| (n % 251) as u8 ^ seed).collect()
    }

    fn shared_len(file: &PagedFile) -> usize {
        file.pool.file.metadata().unwrap().len() as usize
    }

    #[test]
    fn files_that_grow_in_turn_keep_their_own_bytes_and_reuse_discarded_pages() {
        const STEP: usize = 50_001;
        let directory = Directory::new();
        let mut files = [(); 3].map(|()| PagedFile::of(&[7], &directory.0).unwrap());
        for round in 0..20 {
            for (seed, file) in (3 * round..).zip(&mut files) {
                file.grow_to(1 + STEP).unwrap();
                file.write_at(1, &pattern(STEP, seed)).unwrap();
            }
            for (seed, file) in (3 * round..).zip(&mut files) {
                assert!(file.read(1, STEP).unwrap() == pattern(STEP, seed));
                file.discard(STEP);
            }
            assert!(shared_len(&files[0]) <= 9 * PAGE_BYTES);
        }
    }

    #[test]
    fn shared_file_shrinks_to_its_last_page_in_use() {
        let directory = Directory::new();
        let [first, second, third] =
            [(); 3].map(|()| PagedFile::of(&[0; PAGE_BYTES], &directory.0).unwrap());
        drop(second);
        assert_eq!(shared_len(&first), 3 * PAGE_BYTES);
        drop(third);
        assert_eq!(shared_len(&first), PAGE_BYTES);
    }

    #[test]
    fn growth_beyond_the_share_of_the_disk_fails_and_claims_nothing() {
        let directory = Directory::new();
        let mut file = PagedFile::of(b"kept", &directory.0).unwrap();
        let free = crate::monitor::resources::disk_free(&directory.0).unwrap();
        file.grow_to(free as usize / 2).unwrap_err();
        assert_eq!((file.read(0, 4).unwrap(), file.pool.pages.lock().end), (b"kept".into(), 1));
    }
}
