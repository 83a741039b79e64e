//! The bytes of the ops of one queue and one group commit. What is over before it was written is
//! left out: a message that was acknowledged in the group that published it never touches the disk.
//!
//! ```text
//! version | ops: kind u8, number since the op before, then
//!   publish: level u8, first position, time, run of records
//!   ack, purge: how many ranges, each: level u8, first position, length
//!   drop: range, reason u8
//!   return, requeue, return elsewhere: range
//!   die: range, reason u8
//!   delay: range, time
//!   remember: how many, each: level u8, position, key of 16 bytes, time
//!   publish a chunk: time, the bytes of a chunk
//!   publish a chunk whose bodies are elsewhere: time, where they begin in the record, their length, the bytes before them
//! ```
//!
//! A large block is written as the chunk that it becomes if it stays in the queue: then it need not be written again.

mod bodies;
mod decode;
mod elision;
#[cfg(test)]
mod tests;

pub use crate::renamed::encode::*;
pub use bodies::{CommitRecordReader, WrittenBodies};
pub(in crate::queue) use decode::{checked_range, read_death, read_seen};
pub use decode::{decode_ops, decode_ops_from, find_chunk};

use super::{DiskFootprint, DropReason, LoggedOp, Op, OpIndex, ReturnCause};
use crate::block::Block;
use crate::ids::{Seq, SeqRange};
use crate::queue::features::deduplication::SeenKey;
use crate::queue::storage::chunk::{write_chunk, write_chunk_head};
use crate::time::Timestamp;
use crate::wire::put_varint;
use elision::{Elision, push_part};
use smallvec::SmallVec;
use std::ops::Range;

/// The first byte of encoded ops.
const VERSION: u8 = 1;

const PUBLISH: u8 = 1;
const ACK: u8 = 2;
const DROP: u8 = 3;
const RETURN: u8 = 4;
const PURGE: u8 = 5;
/// Came back without a failure; [`RETURN`] is after one, [`RETURN_OTHER_QUEUE`] after one in another queue.
const REQUEUE: u8 = 6;
const DIE: u8 = 7;
const DELAY: u8 = 8;
const REMEMBER: u8 = 9;
const PUBLISH_CHUNK: u8 = 10;
const PUBLISH_CHUNK_SHARED: u8 = 11;
const RETURN_OTHER_QUEUE: u8 = 12;

/// Blocks from this size are written as chunks. For smaller ones it pays to become one with their neighbours.
const CHUNK_BYTES_THRESHOLD: usize = if cfg!(test) { 256 } else { 16 * 1024 };

/// As many positions in a row without a message end a publish op: in memory each costs as much as
/// a small record, and beginning another block costs about this many.
pub(in crate::queue) const HOLES_IN_A_ROW_MAX: u64 = 16;

/// A published block that was written as a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChunk {
    /// The position of its first record.
    pub first: Seq,
    /// How many records it has.
    pub n: u32,
    /// Where the bytes of the chunk are.
    pub bytes: Range<usize>,
    /// Where the rest of them is, if that is another place: the shared bodies.
    pub bodies: Option<Range<usize>>,
}

/// Appends the bytes of a queue's ops, which are those of one group commit in their order; nothing
/// if the disk need not hear of any. Transient messages are left out, and so is what a later
/// op of the group ends, together with its end. So the group must be written as a whole. Says which blocks are chunks
/// there, for [`Queue::note_logged_chunk`](crate::queue::Queue::note_logged_chunk).
pub fn encode_ops(ops: &[LoggedOp], out: &mut Vec<u8>) -> Vec<LoggedChunk> {
    encode_all(ops, None, out)
}

/// Appends the bytes of a queue's ops to the record of a group commit, less the large bodies that the ops of other queues have
/// there. Otherwise like [`encode_ops`]; [`decode_ops_from`] reads them.
pub fn encode_ops_to(
    record: &mut Vec<u8>,
    bodies: &mut WrittenBodies,
    ops: &[LoggedOp],
) -> Vec<LoggedChunk> {
    encode_all(ops, Some(bodies), record)
}

fn encode_all(
    ops: &[LoggedOp],
    bodies: Option<&mut WrittenBodies>,
    out: &mut Vec<u8>,
) -> Vec<LoggedChunk> {
    let start = out.len();
    out.push(VERSION);
    let mut writer =
        Writer { out, before: 0, elision: Elision::find(ops), chunks: Vec::new(), bodies };
    for logged in ops.iter().filter(|logged| logged.trace != DiskFootprint::None) {
        writer.op(logged);
    }
    let chunks = writer.chunks;
    if out.len() == start + 1 {
        out.truncate(start);
    }
    chunks
}

/// Appends the bytes of one op with all that it says, transient messages too: what copies of the queue tell each other.
/// [`decode_ops`] reads them, and [`find_chunk`] finds a block that is written as a chunk.
pub fn encode_op(logged: &LoggedOp, out: &mut Vec<u8>) {
    out.push(VERSION);
    let elision = Elision::default();
    let mut writer = Writer { out, before: 0, elision, chunks: Vec::new(), bodies: None };
    match &logged.op {
        Op::Publish { first, at, block }
            if block.holes() == 0 && block.total_bytes() >= CHUNK_BYTES_THRESHOLD =>
        {
            writer.publish_chunk(logged.index, *first, *at, block);
        }
        Op::Publish { first, at, block } => writer.publish_whole(logged.index, *first, *at, block),
        _ => writer.op(&LoggedOp { trace: DiskFootprint::Chunk, ..logged.clone() }),
    }
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// The number of the op before.
    before: u64,
    elision: Elision,
    chunks: Vec<LoggedChunk>,
    /// Those that the record has; `None` if the ops are to be read without it.
    bodies: Option<&'a mut WrittenBodies>,
}

impl Writer<'_> {
    fn op(&mut self, logged: &LoggedOp) {
        match &logged.op {
            Op::Publish { first, at, block } => self.publish(logged.index, *first, *at, block),
            Op::Ack(ranges) => self.ranges(ACK, logged, ranges),
            Op::Purge(ranges) => self.ranges(PURGE, logged, ranges),
            Op::Drop { range, reason } => {
                if let Some(range) = self.written_part(logged, *range) {
                    self.head(DROP, logged.index);
                    self.range(range);
                    self.out.push(reason_to_u8(*reason));
                }
            }
            // What was returned and ended later is over, too; rare enough to be written anyway.
            Op::Return { range, from } => {
                let kind = match from {
                    ReturnCause::Consumer => REQUEUE,
                    ReturnCause::Failure => RETURN,
                    ReturnCause::OtherQueue => RETURN_OTHER_QUEUE,
                };
                self.head(kind, logged.index);
                self.range(*range);
            }
            Op::Die { range, reason } => {
                self.head(DIE, logged.index);
                self.range(*range);
                self.out.push(reason_to_u8(*reason));
            }
            Op::Delay { range, until } => {
                self.head(DELAY, logged.index);
                self.range(*range);
                put_varint(self.out, until.0);
            }
            Op::Remember(keys) => {
                self.head(REMEMBER, logged.index);
                write_seen(keys.iter().copied(), keys.len(), self.out);
            }
        }
    }

    fn publish(&mut self, index: OpIndex, first: Seq, at: Timestamp, block: &Block) {
        let mut parts = Vec::new();
        self.elision.surviving_parts(first, block, &mut parts);
        if parts.first() == Some(&(0..block.len())) && block.total_bytes() >= CHUNK_BYTES_THRESHOLD
        {
            return self.publish_chunk(index, first, at, block);
        }
        let holes = |pair: &[Range<u32>]| u64::from(pair[1].start - pair[0].end);
        let mut rest = &parts[..];
        while let (Some(front), Some(_)) = (rest.first(), rest.last()) {
            let n = rest.windows(2).take_while(|pair| holes(pair) < HOLES_IN_A_ROW_MAX).count() + 1;
            let (run, after) = rest.split_at(n);
            let span = front.start..run.last().map_or(front.end, |last| last.end);
            self.head(PUBLISH, index);
            self.out.push(first.level());
            put_varint(self.out, first.index() + u64::from(span.start));
            put_varint(self.out, at.0);
            block.write_run(span, run, self.out);
            rest = after;
        }
    }

    fn publish_chunk(&mut self, index: OpIndex, first: Seq, at: Timestamp, block: &Block) {
        if let Some(location) = self.bodies.as_ref().and_then(|bodies| bodies.find(block)) {
            return self.publish_chunk_shared(index, first, at, block, location);
        }
        self.head(PUBLISH_CHUNK, index);
        put_varint(self.out, at.0);
        let (start, n) = (self.out.len(), block.len());
        write_chunk(first, block, std::slice::from_ref(&(0..n)), self.out);
        if let Some(bodies) = &mut self.bodies {
            bodies.note(block, self.out.len());
        }
        self.chunks.push(LoggedChunk { first, n, bytes: start..self.out.len(), bodies: None });
    }

    /// The same for a block whose bodies the record has at `location`.
    fn publish_chunk_shared(
        &mut self,
        index: OpIndex,
        first: Seq,
        at: Timestamp,
        block: &Block,
        location: Range<usize>,
    ) {
        self.head(PUBLISH_CHUNK_SHARED, index);
        put_varint(self.out, at.0);
        put_varint(self.out, location.start as u64);
        put_varint(self.out, location.len() as u64);
        let (start, n) = (self.out.len(), block.len());
        write_chunk_head(first, self.out);
        block.write_records(0..n, std::slice::from_ref(&(0..n)), self.out);
        let (bytes, bodies) = (start..self.out.len(), Some(location));
        self.chunks.push(LoggedChunk { first, n, bytes, bodies });
    }

    fn publish_whole(&mut self, index: OpIndex, first: Seq, at: Timestamp, block: &Block) {
        self.head(PUBLISH, index);
        self.out.push(first.level());
        put_varint(self.out, first.index());
        put_varint(self.out, at.0);
        let mut parts = Vec::new();
        for at in (0..block.len()).filter(|at| !block.is_hole(*at)) {
            push_part(&mut parts, at..at + 1);
        }
        block.write_run(0..block.len(), &parts, self.out);
    }

    /// The part of a range of which the disk has to hear.
    fn written_part(&self, logged: &LoggedOp, range: SeqRange) -> Option<SeqRange> {
        if logged.trace == DiskFootprint::Chunk {
            Some(range)
        } else {
            self.elision.written_part(range)
        }
    }

    fn ranges(&mut self, kind: u8, logged: &LoggedOp, ranges: &[SeqRange]) {
        let known = ranges.iter().filter_map(|range| self.written_part(logged, *range));
        let known: SmallVec<[SeqRange; 4]> = known.collect();
        if !known.is_empty() {
            self.head(kind, logged.index);
            put_varint(self.out, known.len() as u64);
            known.iter().for_each(|range| self.range(*range));
        }
    }

    fn head(&mut self, kind: u8, index: OpIndex) {
        self.out.push(kind);
        put_varint(self.out, index.0 - self.before);
        self.before = index.0;
    }

    fn range(&mut self, range: SeqRange) {
        self.out.push(range.first.level());
        put_varint(self.out, range.first.index());
        put_varint(self.out, u64::from(range.n));
    }
}

pub(in crate::queue) fn reason_to_u8(reason: DropReason) -> u8 {
    match reason {
        DropReason::DeliveryLimit => 0,
        DropReason::Expired => 1,
        DropReason::Lost => 2,
        DropReason::MaxLength => 3,
        DropReason::Rejected => 4,
        DropReason::Truncated => 5,
        DropReason::Passed => 6,
    }
}

/// Appends deduplication headers, `n` of them.
pub(in crate::queue) fn write_seen(
    keys: impl Iterator<Item = SeenKey>,
    n: usize,
    out: &mut Vec<u8>,
) {
    put_varint(out, n as u64);
    for seen in keys {
        out.push(seen.at.level());
        put_varint(out, seen.at.index());
        out.extend_from_slice(&seen.key);
        put_varint(out, seen.until.0);
    }
}
