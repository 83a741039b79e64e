//! [`Spool`]: moves output that a client does not read to a file while others need its memory.
//!
//! It works on encoded bytes, so it serves deliveries, returns and direct replies of every
//! protocol, also those that are half written or wait for flow control. The file ends with its
//! last byte or its connection.

use std::io;
use std::path::{Path, PathBuf};

use leveret_engine::Timestamp;
use leveret_frontend::memory::{MemoryBudget, MemoryUse};
use leveret_frontend::{Output, OutputFile};
use leveret_links::ScratchFile as _;

use crate::scratch::PagedFile;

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

/// The unread output of one connection.
#[derive(Default)]
pub(super) struct Spool {
    file: Option<SpoolFile>,
    /// A time, and the position up to which the client should have read the output by then.
    expected: Option<(Timestamp, u64)>,
    /// The earliest time for another attempt after a failure.
    retry_at: Timestamp,
}

impl Spool {
    /// Returns whether it may be dropped, because nothing is left and no attempt has just failed.
    pub(super) fn is_done(&self, out: &Output, now: Timestamp) -> bool {
        out.is_empty() && !out.holds_memory() && now >= self.retry_at
    }

    /// Returns when to call [`Self::is_due`] again.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.expected.map(|(at, _)| at)
    }

    /// Returns whether to move the output now. Call it whenever some is left unwritten.
    /// `has_waiting` tells that deliveries from other nodes wait behind it.
    pub(super) fn is_due(
        &mut self,
        out: &mut Output,
        budget: &MemoryBudget,
        has_waiting: bool,
        now: Timestamp,
    ) -> bool {
        if out.released_len() == 0 {
            self.file = None;
        }
        let holds_memory = out.holds_memory();
        if !holds_memory && !has_waiting {
            self.expected = None;
            return false;
        }
        let written = out.total() - out.len() as u64;
        let expected = self.expected.take_if(|(at, _)| *at <= now);
        let mut is_late = expected.is_some_and(|(_, position)| written < position);
        if self.expected.is_none() && out.withheld_memory() > 0 {
            is_late |= out.withheld_mut().review();
        }
        let is_awaited = is_late && budget.is_short();
        let wait_ms = if is_late && !is_awaited { RECHECK_MS } else { UNREAD_MS_MAX };
        self.expected.get_or_insert_with(|| (now.plus(wait_ms), out.total()));
        now >= self.retry_at && (is_awaited || holds_memory && may_overflow(out, budget))
    }

    /// Moves the output to a file in `directory`. After an error the rest is still in memory.
    pub(super) fn store(
        &mut self,
        out: &mut Output,
        directory: &Path,
        now: Timestamp,
    ) -> io::Result<()> {
        let create = || SpoolFile { directory: directory.into(), pages: None, len: 0 };
        let stored = self.file.get_or_insert_with(create).append(out);
        let stored = stored.and_then(|()| out.withheld_mut().store(|| Box::new(create())));
        if stored.is_err() {
            self.retry_at = now.plus(RETRY_MS);
        }
        stored
    }

    /// Reads the first of the output's released bytes.
    pub(super) fn read(&self, out: &Output, bytes_max: usize) -> io::Result<Vec<u8>> {
        let Some(file) = &self.file else { unreachable!("released bytes are in the file") };
        file.read(out, bytes_max)
    }
}

/// Returns whether output must not wait until it is late. Each connection takes one delivery
/// however much is unread, and the senders of returns and direct replies do not wait for a reader.
fn may_overflow(out: &Output, budget: &MemoryBudget) -> bool {
    budget.exceeds_share(MemoryUse::Output, 2)
        || out.unqueued_len() > 0 && budget.has_much_unread_output()
}

/// A file that ends with the released bytes of an output.
#[derive(Debug)]
struct SpoolFile {
    directory: PathBuf,
    pages: Option<PagedFile>,
    len: usize,
}

impl OutputFile for SpoolFile {
    fn append(&mut self, out: &mut Output) -> io::Result<()> {
        let pages = match &mut self.pages {
            Some(pages) => pages,
            none => none.insert(PagedFile::create(&self.directory)?),
        };
        // The file of a client that never catches up would otherwise grow without end.
        pages.discard(self.len - out.released_len());
        self.len = out.released_len();
        pages.grow_to(out.len())?;
        out.release_with(|bytes| {
            pages.write_at(self.len, bytes)?;
            self.len += bytes.len();
            Ok(())
        })
    }

    fn read(&self, out: &Output, bytes_max: usize) -> io::Result<Vec<u8>> {
        let Some(pages) = &self.pages else { unreachable!("released bytes are in the file") };
        pages.read(self.len - out.released_len(), out.released_len().min(bytes_max))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leveret_frontend::memory::MemoryLimits;

    use super::*;

    const BODY_BYTES: usize = 40_000;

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
        out.push_shared(budget.track(vec![0; BODY_BYTES].into()));
        assert_eq!(
            [0, 200].map(|ms| spool.is_due(&mut out, &budget, false, Timestamp(ms))),
            [false; 2]
        );
        budget.set_limits(MemoryLimits::new(1, 0));
        assert_eq!(
            [699, 700].map(|ms| spool.is_due(&mut out, &budget, false, Timestamp(ms))),
            [false, true]
        );

        spool.store(&mut out, Path::new("/proc"), Timestamp(700)).unwrap_err();
        assert!(!spool.is_done(&Output::new(), Timestamp(701)));
        assert_eq!((out.released_len(), budget.used()), (0, BODY_BYTES));
        assert!(!spool.is_due(&mut out, &budget, false, Timestamp(900)));
        assert!(spool.is_due(&mut out, &budget, false, Timestamp(700 + RETRY_MS)));
    }

    #[test]
    fn output_of_any_size_moves_at_once_while_output_holds_half_of_the_budget() {
        let (mut spool, mut out) = (Spool::default(), Output::new());
        let budget = Arc::<MemoryBudget>::default();
        budget.set_limits(MemoryLimits::new(1000, 0));
        out.buf().extend_from_slice(b"a");
        let is_due_beside = |bytes| {
            let _others = budget.charge(MemoryUse::Output, bytes);
            spool.is_due(&mut out, &budget, false, Timestamp(0))
        };
        assert_eq!([500, 501].map(is_due_beside), [false, true]);
    }
}
