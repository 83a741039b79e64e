//! Large bodies that several queues have. The record of a group commit has them once, with the ops of the first queue; those
//! of the others say where.

use super::LoggedChunk;
use crate::block::Block;
use crate::ids::Seq;
use bytes::Bytes;
use foldhash::HashMap;
use std::ops::Range;

/// A block refers to bodies that make this many bytes together. For fewer, finding them in another place costs more than
/// having them twice.
const SHARED_BYTES_MIN: usize = if cfg!(test) { 64 } else { 32 * 1024 };

/// The large bodies that a record has so far.
#[derive(Debug, Default)]
pub struct WrittenBodies {
    /// Where they begin, by their address in memory. Each is kept, so that no other gets its address.
    offsets: HashMap<*const u8, (Bytes, usize)>,
}

impl WrittenBodies {
    /// Where the record has all shared bodies of a block, one after another.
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

    /// Notes that the record has the shared bodies of a block, which end at `end`.
    pub(super) fn note(&mut self, block: &Block, end: usize) {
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

/// A record whose ops are read, queue by queue. What several have of it they share in memory, too.
#[derive(Debug, Default)]
pub struct CommitRecordReader<'a> {
    bytes: &'a [u8],
    /// Where the ops begin that are being read.
    at: usize,
    bodies: HashMap<Range<usize>, Bytes>,
    chunks: Vec<LoggedChunk>,
}

impl<'a> CommitRecordReader<'a> {
    /// The one with these bytes.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Takes out which blocks were chunks in what was read, as [`encode_ops_to`](super::encode_ops_to) has said.
    pub fn take_chunks(&mut self) -> Vec<LoggedChunk> {
        std::mem::take(&mut self.chunks)
    }

    /// The bytes of a queue's ops, which are read next.
    pub(super) fn begin(&mut self, ops: Range<usize>) -> &'a [u8] {
        self.at = ops.start;
        self.bytes.get(ops).unwrap_or_default()
    }

    /// The `len` bytes from `start` on and where they are, if there are so many.
    pub(super) fn bodies(&mut self, start: u64, len: u64) -> Option<(Range<usize>, Bytes)> {
        let start = usize::try_from(start).ok()?;
        let location = start..start.checked_add(usize::try_from(len).ok()?)?;
        let bytes = self.bytes.get(location.clone())?;
        let known = self.bodies.entry(location.clone());
        Some((location, known.or_insert_with(|| Bytes::copy_from_slice(bytes)).clone()))
    }

    /// Notes that the ops have a block as a chunk there, whose shared bodies are at its end or in another `location`.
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
