//! [`Withheld`]: encoded messages that wait for a client's flow control.
//!
//! They count as the connection's unread output, and move to a file like the rest of it. A protocol
//! that kept them itself would hold the memory budget for as long as its client liked.

use std::fmt::Debug;
use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::Output;

/// The size of the output from which no more is read back from files, in bytes.
const READ_BACK_BYTES_MAX: usize = 256 * 1024;

/// Keeps the released bytes of one [`Output`].
pub trait OutputFile: Debug + Send {
    /// Copies and releases all that is in memory. After an error the rest is still there.
    fn append(&mut self, out: &mut Output) -> io::Result<()>;
    /// Reads the first released bytes: all of them, or `bytes_max`.
    fn read(&self, out: &Output, bytes_max: usize) -> io::Result<Vec<u8>>;
}

/// Bytes that will enter a connection's output, in the order in which they were appended. Clones
/// share them.
#[derive(Clone, Debug)]
pub struct Withheld(Arc<Mutex<Backlog>>);

#[derive(Debug)]
struct Backlog {
    bytes: Output,
    file: Option<Box<dyn OutputFile>>,
    /// The position up to which the client should have taken the bytes by the next review.
    expected: u64,
    /// Its part of `total`.
    memory: usize,
    total: Arc<AtomicUsize>,
}

impl Backlog {
    /// Updates the connection's total after a change.
    fn recount(&mut self) {
        let is_in_memory = self.bytes.len_in_memory() > 0;
        let memory = if is_in_memory { size_of::<Self>() + self.bytes.memory() } else { 0 };
        let before = std::mem::replace(&mut self.memory, memory);
        self.total.fetch_add(memory.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.total.fetch_sub(self.memory, Ordering::Relaxed);
    }
}

impl Withheld {
    /// Appends what `put` appends to its argument.
    pub fn append(&self, put: impl FnOnce(&mut Output)) {
        let mut backlog = self.0.lock();
        put(&mut backlog.bytes);
        backlog.recount();
    }

    /// Drops its first `n` bytes.
    pub fn skip(&self, n: usize) {
        let mut backlog = self.0.lock();
        backlog.bytes.advance(n);
        backlog.recount();
    }

    /// Returns whether its next bytes may enter `out` now. Those in a file wait until the client
    /// has read enough, which [`Output::has_room_for_withheld`] then tells.
    pub fn fits(&self, out: &mut Output) -> bool {
        let fits = out.len() < READ_BACK_BYTES_MAX || self.0.lock().bytes.released_len() == 0;
        out.withheld_mut().awaits_room |= !fits;
        fits
    }

    /// Moves its first bytes to `out`, behind a head that `put_head` writes. That returns their
    /// number, which is at most `bytes_max` and is the result.
    ///
    /// # Errors
    /// Fails if its file cannot be read. Nothing has changed then.
    pub fn move_frame(
        &self,
        bytes_max: usize,
        out: &mut Output,
        put_head: impl FnOnce(&mut Output) -> usize,
    ) -> io::Result<usize> {
        let mut backlog = self.0.lock();
        let Backlog { bytes, file, .. } = &mut *backlog;
        let stored = match file {
            Some(file) if bytes.released_len() > 0 => file.read(bytes, bytes_max)?,
            _ => Vec::new(),
        };
        let n = put_head(out);
        assert!(n <= bytes_max.min(bytes.len()), "a frame has only bytes that were withheld");
        let n_stored = n.min(stored.len());
        out.buf().extend_from_slice(&stored[..n_stored]);
        bytes.advance(n_stored);
        bytes.move_to(out, n - n_stored);
        backlog.recount();
        Ok(n)
    }
}

/// All withheld bytes of one connection.
#[derive(Debug, Default)]
pub struct WithheldSet {
    all: Vec<Weak<Mutex<Backlog>>>,
    /// Their memory in bytes. Each of them has a clone.
    total: Arc<AtomicUsize>,
    /// Whether [`Withheld::fits`] has refused some.
    awaits_room: bool,
}

// `Output` promises these. A panic ends the connection, which is the only user of the locks.
impl UnwindSafe for WithheldSet {}
impl RefUnwindSafe for WithheldSet {}

impl WithheldSet {
    /// Adds an empty one, which counts until its last clone is dropped.
    pub fn add(&mut self) -> Withheld {
        if self.all.len() >= 2 * Arc::strong_count(&self.total) {
            self.all.retain(|backlog| backlog.strong_count() > 0);
        }
        let total = Arc::clone(&self.total);
        let backlog = Backlog { bytes: Output::new(), file: None, expected: 0, memory: 0, total };
        let backlog = Arc::new(Mutex::new(backlog));
        self.all.push(Arc::downgrade(&backlog));
        Withheld(backlog)
    }

    /// Returns their memory in bytes, without the bodies that carry their own charge. It is 0 only
    /// if none of their bytes is in memory.
    #[must_use]
    pub fn memory(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns whether the client has yet to take bytes that were there at the previous call.
    pub fn review(&mut self) -> bool {
        let mut is_late = false;
        for backlog in self.all.iter().filter_map(Weak::upgrade) {
            let Backlog { bytes, expected, memory, .. } = &mut *backlog.lock();
            let taken = bytes.total() - bytes.len() as u64;
            is_late |= *memory > 0 && taken < *expected;
            *expected = bytes.total();
        }
        is_late
    }

    /// Moves all their bytes to files that `create` provides.
    ///
    /// # Errors
    /// Fails if a file does. The rest is still in memory then.
    pub fn store(&mut self, mut create: impl FnMut() -> Box<dyn OutputFile>) -> io::Result<()> {
        for backlog in self.all.iter().filter_map(Weak::upgrade) {
            let mut backlog = backlog.lock();
            if backlog.memory > 0 {
                let Backlog { bytes, file, .. } = &mut *backlog;
                let result = file.get_or_insert_with(&mut create).append(bytes);
                backlog.recount();
                result?;
            }
        }
        Ok(())
    }

    /// Returns whether some of them wait for room, which an output of `len` bytes has.
    pub(super) fn has_room_beside(&self, len: usize) -> bool {
        self.awaits_room && len <= READ_BACK_BYTES_MAX / 2
    }

    /// Ends that wait. The protocol then offers all of them again.
    pub fn end_wait(&mut self) {
        self.awaits_room = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryBudget;
    use crate::testing::MemoryFile;

    fn store(out: &mut Output) {
        out.withheld_mut().store(|| Box::new(MemoryFile::default())).unwrap();
    }

    fn take(withheld: &Withheld, n: usize, out: &mut Output) {
        assert_eq!(withheld.move_frame(n + 3, out, |_| n).unwrap(), n);
    }

    #[test]
    fn bytes_keep_their_order_across_the_file_and_free_their_memory() {
        let (budget, mut out) = (Arc::<MemoryBudget>::default(), Output::new());
        let body = Vec::from_iter((0..50_000_u32).map(|n| (n % 251) as u8));
        let withheld = out.withheld_mut().add();
        let append = || {
            withheld.append(|bytes| {
                bytes.buf().extend_from_slice(b"head");
                bytes.push_shared(budget.track(body.clone().into()));
            });
        };
        append();
        assert!(out.memory() > 0 && budget.used() == body.len());
        store(&mut out);
        assert_eq!((out.memory(), budget.used()), (0, 0));
        append();
        withheld.skip(2);
        for n in [49_000, 1_010, 9_000, 40_996] {
            take(&withheld, n, &mut out);
        }
        let mut file = MemoryFile::default();
        file.append(&mut out).unwrap();
        assert!(
            file.read(&out, usize::MAX).unwrap() == [b"head", &body[..]].concat().repeat(2)[2..]
        );
        assert_eq!((out.memory(), budget.used()), (0, 0));
    }

    #[test]
    fn stalled_bytes_are_late_beside_others_that_flow_and_count_until_they_are_dropped() {
        let mut out = Output::new();
        let [stalled, flowing] = [(); 2].map(|()| out.withheld_mut().add());
        let review = |out: &mut Output| {
            flowing.append(|bytes| bytes.buf().resize(100, 0));
            let is_late = out.withheld_mut().review();
            take(&flowing, 100, &mut Output::new());
            is_late
        };
        assert_eq!([review(&mut out), review(&mut out)], [false, false]);
        stalled.append(|bytes| bytes.buf().resize(1, 0));
        assert_eq!([review(&mut out), review(&mut out)], [false, true]);
        drop(stalled);
        assert_eq!(out.memory(), 0);
    }

    #[test]
    fn stored_bytes_wait_until_the_client_has_read_the_output() {
        let mut out = Output::new();
        let withheld = out.withheld_mut().add();
        withheld.append(|bytes| bytes.buf().resize(1, 0));
        out.buf().resize(READ_BACK_BYTES_MAX, 0);
        assert!(withheld.fits(&mut out));
        store(&mut out);
        assert!(!withheld.fits(&mut out) && !out.has_room_for_withheld());
        out.advance(READ_BACK_BYTES_MAX / 2);
        assert!(out.has_room_for_withheld() && withheld.fits(&mut out));
    }
}
