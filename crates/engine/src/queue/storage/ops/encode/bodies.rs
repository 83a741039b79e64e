//! Large bodies shared by several queues. A commit record stores them once, with the ops of the
//! first queue; the ops of other queues refer to that location.

use crate::block::Block;
use crate::ids::Seq;
use crate::queue::storage::stored::LoggedChunk;
use crate::record::Body;
use bytes::Bytes;
use foldhash::HashMap;
use std::ops::Range;

/// The smallest total size of a block's bodies that is shared. Below it, reading them from a
/// separate location costs more than storing them twice.
const SHARED_BYTES_MIN: usize = if cfg!(test) { 64 } else { 32 * 1024 };

/// The large bodies written to a commit record so far.
#[derive(Debug, Default)]
pub struct WrittenBodies {
    /// The offset of each body, keyed by its memory address. The body is retained so that its
    /// address is not reused.
    offsets: HashMap<*const u8, (Bytes, usize)>,
    /// The size from which a body is spliced; `None` if all are copied.
    splice_from: Option<usize>,
    splices: Vec<(usize, Bytes)>,
    spliced_bytes: usize,
}

impl WrittenBodies {
    /// Creates the state of a record into whose buffer the bodies of at least `bytes_min` are not
    /// copied, if their block is written as a chunk. All offsets count them nevertheless.
    #[must_use]
    pub fn splicing(bytes_min: usize) -> Self {
        Self { splice_from: Some(bytes_min), ..Self::default() }
    }

    /// Returns whether a shared body of this size is spliced.
    #[must_use]
    pub fn splices(&self, len: usize) -> bool {
        self.splice_from.is_some_and(|min| len >= min)
    }

    /// Returns the size of the bodies that the record's buffer lacks.
    #[must_use]
    pub fn spliced_bytes(&self) -> usize {
        self.spliced_bytes
    }

    /// Returns those bodies in order, each with the offset in the buffer at which it belongs.
    #[must_use]
    pub fn into_splices(self) -> Vec<(usize, Bytes)> {
        self.splices
    }

    /// Adds bytes that belong at `offset` in the record's buffer, behind all earlier ones.
    #[doc(hidden)]
    pub fn splice(&mut self, offset: usize, bytes: Bytes) {
        self.spliced_bytes += bytes.len();
        self.splices.push((offset, bytes));
    }

    /// Copies or splices a block's shared bodies to the end of the record.
    pub(super) fn write(&mut self, block: &Block, record: &mut Vec<u8>) {
        if block.shared_bodies().is_empty() {
            return;
        }
        for at in 0..block.len() {
            match block.record(at).body() {
                Body::Shared(body) if self.splices(body.len()) => {
                    self.splice(record.len(), body.clone())
                }
                Body::Shared(body) => record.extend_from_slice(body),
                Body::Inline(_) => {}
            }
        }
        self.note(block, record.len() + self.spliced_bytes);
    }

    /// Returns the location of a block's shared bodies, if the commit record holds all of them
    /// consecutively.
    pub(super) fn find(&self, block: &Block) -> Option<Range<usize>> {
        let bodies = block.shared_bodies();
        let start = self.location(bodies.first()?)?;
        let mut end = start;
        for body in bodies {
            if self.location(body) != Some(end) {
                return None;
            }
            end += body.len();
        }
        (end - start >= SHARED_BYTES_MIN).then_some(start..end)
    }

    fn location(&self, body: &Bytes) -> Option<usize> {
        let (known, at) = self.offsets.get(&body.as_ptr())?;
        (known.len() == body.len()).then_some(*at)
    }

    /// Records that a block's shared bodies were written, ending at offset `end`.
    fn note(&mut self, block: &Block, end: usize) {
        let bodies = block.shared_bodies();
        let len: usize = bodies.iter().map(Bytes::len).sum();
        if len < SHARED_BYTES_MIN {
            return;
        }
        let mut at = end - len;
        for body in bodies {
            self.offsets.insert(body.as_ptr(), (body.clone(), at));
            at += body.len();
        }
    }
}

/// Reads a commit record queue by queue. Bodies that queues share on disk are shared in memory too.
#[derive(Debug, Default)]
pub struct CommitRecordReader<'a> {
    bytes: &'a [u8],
    /// The offset of the ops being read.
    at: usize,
    bodies: HashMap<Range<usize>, Bytes>,
    chunks: Vec<LoggedChunk>,
}

impl<'a> CommitRecordReader<'a> {
    /// Creates a reader for the bytes of a commit record.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Takes the list of chunks read so far. It matches the result of
    /// [`write_group_to`](super::write_group_to).
    pub fn take_chunks(&mut self) -> Vec<LoggedChunk> {
        std::mem::take(&mut self.chunks)
    }

    /// Starts reading one queue's ops, and returns their bytes.
    pub(super) fn begin(&mut self, ops: Range<usize>) -> &'a [u8] {
        self.at = ops.start;
        self.bytes.get(ops).unwrap_or_default()
    }

    /// Returns the range and content of `len` bytes at `start`, or `None` if they are out of
    /// bounds.
    pub(super) fn bodies(&mut self, start: u64, len: u64) -> Option<(Range<usize>, Bytes)> {
        let start = usize::try_from(start).ok()?;
        let location = start..start.checked_add(usize::try_from(len).ok()?)?;
        let bytes = self.bytes.get(location.clone())?;
        let known = self.bodies.entry(location.clone());
        Some((location, known.or_insert_with(|| Bytes::copy_from_slice(bytes)).clone()))
    }

    /// Records a chunk found in the current ops. Its shared bodies are at `location`, or else at
    /// its end.
    pub(super) fn note(
        &mut self,
        chunk: Range<usize>,
        first: Seq,
        block: &Block,
        location: Option<Range<usize>>,
    ) {
        let bytes = self.at + chunk.start..self.at + chunk.end;
        if let (None, [body]) = (&location, block.shared_bodies()) {
            self.bodies.insert(bytes.end - body.len()..bytes.end, body.clone());
        }
        self.chunks.push(LoggedChunk { first, n: block.len(), bytes, bodies: location });
    }
}
