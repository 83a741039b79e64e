//! [`Spool`]: moves output that a client does not read to a file while others need its memory.
//!
//! It works on encoded bytes, so it serves deliveries, returns and direct replies of every
//! protocol, also those that are half written. The file has no name, and ends with its last byte or
//! its connection.

use std::fs::File;
use std::io::{self, IoSlice, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use leveret_engine::Timestamp;
use leveret_frontend::Output;
use leveret_frontend::memory::{MemoryBudget, SPOOLED_BYTES_MIN};
use leveret_links::ScratchFile;

use crate::monitor::resources;
use crate::scratch;

/// How long output may stay unread in an exhausted budget, in milliseconds.
const UNREAD_MS_MAX: u64 = 200;

/// How often a connection with older output looks at the budget, in milliseconds.
const RECHECK_MS: u64 = 500;

/// The pause after a failed attempt, in milliseconds.
const RETRY_MS: u64 = 10_000;

/// The most bytes that are read back at a time.
pub(super) const READ_BYTES: usize = 128 * 1024;

/// The same while the socket may still be full.
pub(super) const PROBE_BYTES: usize = 4 * 1024;

/// The divisor of the open file limit that gives the most files. Further output stays in memory.
const DESCRIPTOR_SHARE: u64 = 16;

/// The divisor of the disk space above the alarm that gives the most bytes of all files, likewise.
const DISK_SHARE: u64 = 4;

/// The files of the process, and their bytes.
static N_FILES: AtomicU64 = AtomicU64::new(0);
static N_BYTES: AtomicU64 = AtomicU64::new(0);

/// The state of the deliveries that other nodes have sent to this one.
#[derive(Clone, Copy, Default)]
pub(super) struct Proxied {
    /// Whether some of them wait behind the output. It is ignored if [`Spool::is_needed`].
    pub(super) is_waiting: bool,
    /// Whether so many are unread that they may hold up other connections. It is ignored before
    /// [`Spool::deadline`].
    pub(super) is_crowded: bool,
}

/// The unread output of one connection.
#[derive(Default)]
pub(super) struct Spool {
    /// It ends with the output's released bytes.
    file: Option<SpoolFile>,
    /// A time, and the position up to which the client should have read the output by then.
    expected: Option<(Timestamp, u64)>,
    /// The earliest time for another attempt after a failure.
    retry_at: Timestamp,
}

impl Spool {
    /// Returns whether so much output is in memory that it should be watched.
    pub(super) fn is_needed(out: &Output) -> bool {
        out.len_in_memory() >= SPOOLED_BYTES_MIN
    }

    /// Returns when to call [`Self::is_due`] again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.expected.map(|(at, _)| at)
    }

    /// Returns whether to move the output now. Call it whenever some is left unwritten.
    pub(super) fn is_due(
        &mut self,
        out: &Output,
        budget: &MemoryBudget,
        proxied: Proxied,
        now: Timestamp,
    ) -> bool {
        if out.released_len() == 0 {
            self.file = None;
        }
        if !Self::is_needed(out) && !proxied.is_waiting {
            self.expected = None;
            return false;
        }
        let written = out.total() - out.len() as u64;
        let expected = self.expected.take_if(|(at, _)| *at <= now);
        let is_late = expected.is_some_and(|(_, position)| written < position);
        let is_short = proxied.is_crowded
            || Self::is_needed(out) && (budget.is_exhausted() || is_late && budget.has_huge());
        let wait_ms = if is_late && !is_short { RECHECK_MS } else { UNREAD_MS_MAX };
        self.expected.get_or_insert_with(|| (now.plus(wait_ms), out.total()));
        // The senders of returns and direct replies do not wait for their reader.
        let may_overflow =
            out.unqueued_len() >= SPOOLED_BYTES_MIN && budget.has_much_unread_output();
        now >= self.retry_at && (may_overflow || is_late && is_short)
    }

    /// Moves the output to a file in `directory`. After an error the rest is still in memory.
    pub(super) fn store(
        &mut self,
        out: &mut Output,
        directory: &Path,
        now: Timestamp,
    ) -> io::Result<()> {
        self.append(out, directory).inspect_err(|_| self.retry_at = now.plus(RETRY_MS))
    }

    fn append(&mut self, out: &mut Output, directory: &Path) -> io::Result<()> {
        check_room(directory, out.len_in_memory() as u64)?;
        let unread = out.released_len() as u64;
        let spool = match &mut self.file {
            Some(spool) => spool,
            none => none.insert(SpoolFile::create(directory)?),
        };
        // The file of a client that never catches up would otherwise grow without end.
        if spool.len > 2 * unread {
            *spool = spool.copy_end(unread)?;
        }
        spool.file.seek(SeekFrom::Start(spool.len))?;
        while out.len_in_memory() > 0 {
            let mut slices = [IoSlice::new(&[]); 64];
            let count = out.chunks(&mut slices);
            let n = spool.file.write_vectored(&slices[..count])?;
            if n == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            spool.note_written(n as u64);
            out.release(n);
        }
        out.free_buffer();
        Ok(())
    }

    /// Reads the first of the output's released bytes.
    pub(super) fn read(&self, out: &Output, bytes_max: usize) -> io::Result<Vec<u8>> {
        let Some(spool) = &self.file else { unreachable!("released bytes are in the file") };
        spool.read(spool.len - out.released_len() as u64, out.released_len().min(bytes_max))
    }
}

/// Fails unless the files may take `bytes` more.
fn check_room(directory: &Path, bytes: u64) -> io::Result<()> {
    scratch::check_room(directory, (N_BYTES.load(Ordering::Relaxed) + bytes) * DISK_SHARE)
}

/// A file without a name, which counts in [`N_FILES`] and [`N_BYTES`].
pub(crate) struct SpoolFile {
    file: File,
    len: u64,
    directory: PathBuf,
}

impl SpoolFile {
    /// Writes `bytes` to a new file in `directory`.
    pub(crate) fn of(bytes: &[u8], directory: &Path) -> io::Result<Self> {
        let mut spool = Self::create(directory)?;
        spool.grow_to(bytes.len())?;
        spool.write_at(0, bytes)?;
        Ok(spool)
    }

    /// Reads `len` bytes from `offset` on.
    pub(crate) fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        if N_FILES.load(Ordering::Relaxed) >= resources::descriptor_limit() / DESCRIPTOR_SHARE {
            return Err(io::Error::other("the open file limit is too low"));
        }
        let file = scratch::create(directory)?;
        N_FILES.fetch_add(1, Ordering::Relaxed);
        Ok(Self { file, len: 0, directory: directory.to_owned() })
    }

    /// Returns a new file with the last `n` bytes.
    fn copy_end(&mut self, n: u64) -> io::Result<Self> {
        let mut copy = Self::create(&self.directory)?;
        self.file.seek(SeekFrom::Start(self.len - n))?;
        let n_copied = io::copy(&mut self.file, &mut copy.file)?;
        assert_eq!(n_copied, n, "the file has another length than was written");
        copy.note_written(n);
        Ok(copy)
    }

    fn note_written(&mut self, n: u64) {
        self.len += n;
        N_BYTES.fetch_add(n, Ordering::Relaxed);
    }
}

/// Links have threads of their own, so their waits for a slow disk delay no client.
impl ScratchFile for SpoolFile {
    fn another(&self) -> io::Result<Box<dyn ScratchFile>> {
        Ok(Box::new(Self::create(&self.directory)?))
    }

    fn grow_to(&mut self, bytes: usize) -> io::Result<()> {
        let missing = (bytes as u64).saturating_sub(self.len);
        if missing > 0 {
            check_room(&self.directory, missing)?;
            self.note_written(missing);
        }
        Ok(())
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        assert!((offset + bytes.len()) as u64 <= self.len, "the file grows before it is written");
        self.file.write_all_at(bytes, offset as u64)
    }

    fn read_at(&self, offset: usize, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(bytes, offset as u64)
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        N_FILES.fetch_sub(1, Ordering::Relaxed);
        N_BYTES.fetch_sub(self.len, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    #[test]
    fn bytes_return_in_order_and_the_file_stays_small() {
        let (mut spool, mut out) = (Spool::default(), Output::new());
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for round in 0..50_u8 {
            let body = Vec::from_iter((0..200_000_u32).map(|n| (n % 251) as u8 ^ round));
            sent.extend([&[round][..], &body].concat());
            out.buf().extend_from_slice(&[round]);
            out.push_shared(body.into());
            spool.store(&mut out, &std::env::temp_dir(), Timestamp(0)).unwrap();
            assert_eq!((out.memory(), out.len()), (0, sent.len() - received.len()));
            assert!(spool.file.as_ref().unwrap().len < 1_000_000);
            while out.len() > 250_000 {
                received.extend_from_slice(&spool.read(&out, 70_000).unwrap());
                out.advance(70_000);
            }
        }
        assert!(received == sent[..sent.len() - out.len()]);
    }

    #[test]
    fn only_late_output_in_an_exhausted_budget_moves_and_a_failure_keeps_it() {
        let (mut spool, mut out) = (Spool::default(), Output::new());
        let budget = Arc::<MemoryBudget>::default();
        out.push_shared(budget.track(vec![0; SPOOLED_BYTES_MIN].into()));
        assert_eq!(
            [0, 200].map(|ms| spool.is_due(&out, &budget, Proxied::default(), Timestamp(ms))),
            [false; 2]
        );
        budget.set_limits(MemoryLimits::new(1, 0));
        assert_eq!(
            [699, 700].map(|ms| spool.is_due(&out, &budget, Proxied::default(), Timestamp(ms))),
            [false, true]
        );

        spool.store(&mut out, Path::new("/proc"), Timestamp(700)).unwrap_err();
        assert_eq!((out.released_len(), budget.used()), (0, SPOOLED_BYTES_MIN));
        assert!(!spool.is_due(&out, &budget, Proxied::default(), Timestamp(900)));
        assert!(spool.is_due(&out, &budget, Proxied::default(), Timestamp(700 + RETRY_MS)));
    }
}
