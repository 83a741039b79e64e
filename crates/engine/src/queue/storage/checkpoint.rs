//! Checkpoints: the on-disk state that lets the commit records with a queue's ops be retired.
//!
//! One atomic batch writes a checkpoint, writes its new chunks and deletes its obsolete chunks. The
//! store therefore always holds exactly the chunks that the newest checkpoint describes.
//!
//! ```text
//! version | index of the last op | levels: priority u8, covered, next,
//!     entries: distance from the previous entry, bytes, live parts: (gap, length)
//!     returns: distance from the previous position, all returns, failed deliveries
//!     dead: first position, length, reason u8
//!     delayed: distance from the previous position, due time
//!     gone: distance from the end of the previous range, length
//!   | deduplication keys: as in ops | parts: see `parts`
//! ```
//!
//! Version 1 has a single return count, that of failed deliveries. A level ends after `returns` in
//! versions 1 and 2, and after `delayed` in version 3. Version 4 has no parts; see `legacy`.
//!
//! A chunk without an entry is fully live. An entry without live parts marks a chunk for deletion.
//! The snapshot state for another replica, whose chunk boundaries differ, has no entries and lists
//! all finished positions under `gone` instead.

pub(crate) mod parts;

use super::chunk::FlushedChunk;
use super::disk::{Disk, entry_cost};
use super::level::Level;
use super::messages::Messages;
use super::ops::encode::{LoggedChunk, read_death, read_seen, reason_to_u8, write_seen};
use super::ops::{DropReason, OpIndex, ReturnCounts};
use super::slot::{Durability, Slot};
use crate::format::QueueFormat;
use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::features::stream;
use crate::queue::features::tables::Tables;
use crate::queue::storage::legacy;
use crate::queue::storage::legacy::FoldedParts;
use crate::queue::storage::stored::SeenKey;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use bytes::Bytes;
use parts::Parts;
use std::ops::Range;

pub use super::chunk::{check_chunk, cut_chunk};
pub use super::stored::{Checkpoint, ChunkBytes, ChunkId, ChunkLocation, ChunkMeta, StoredChunk};
pub use crate::renamed::checkpoint::*;

/// The format version, stored in the first byte.
const VERSION: u8 = 5;
/// The oldest version that can be read.
const VERSION_OLDEST: u8 = 1;
/// The first version that stores parked messages.
const VERSION_PARKED: u8 = 3;
/// The first version that stores finished ranges.
const VERSION_GONE: u8 = 4;
/// The first version that stores parts.
const VERSION_PARTS: u8 = 5;

/// The replica whose chunks an encoded state refers to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkScope {
    Own,
    AnyReplica,
}

/// The shared bodies that complete the data of a checkpoint's chunks, in the order of the chunks.
#[doc(hidden)]
pub type DetachedBodies = Vec<Vec<Bytes>>;

/// Builds the checkpoints of a queue.
pub(in crate::queue) struct Checkpointer<'a> {
    pub(in crate::queue) messages: &'a mut Messages,
    pub(in crate::queue) disk: &'a mut Disk,
    pub(in crate::queue) sources: StateSources<'a>,
    /// The number of messages in any state.
    pub(in crate::queue) n_messages: u64,
    /// Whether a stored chunk may be extended.
    pub(in crate::queue) may_grow: bool,
    /// Receives the shared bodies of new chunks. Without it, they are copied into the chunks.
    pub(in crate::queue) detached: Option<&'a mut DetachedBodies>,
}

/// The state that a checkpoint stores besides that of the messages.
#[derive(Clone, Copy)]
pub(in crate::queue) struct StateSources<'a> {
    pub(in crate::queue) tables: &'a Tables,
    /// The last op.
    pub(in crate::queue) last: OpIndex,
    pub(in crate::queue) format: QueueFormat,
}

impl Checkpointer<'_> {
    /// Builds a checkpoint that flushes the durable messages of the ops up to `upto`.
    pub(in crate::queue) fn checkpoint(&mut self, upto: OpIndex) -> Checkpoint {
        self.checkpoint_of(|_, slot| slot.kind != Durability::Transient && slot.first_op <= upto.0)
    }

    /// Builds a checkpoint that flushes nothing. One up to op 0 would flush the persistent messages
    /// of a queue without a log.
    pub(in crate::queue) fn sweep(&mut self) -> Checkpoint {
        self.checkpoint_with(|_, _, _| {})
    }

    /// Builds a checkpoint that flushes the slots selected by `wanted(priority, slot)`.
    pub(super) fn checkpoint_of(&mut self, wanted: impl Fn(u8, &Slot) -> bool) -> Checkpoint {
        let may_grow = self.may_grow;
        let format = self.sources.format;
        self.checkpoint_with(|level, number, chunks| {
            let priority = level.priority;
            level.flush(number, may_grow, format, |slot| wanted(priority, slot), chunks);
        })
    }

    /// Builds a checkpoint with the chunks that `flush(level, checkpoint number, chunks)` adds.
    pub(super) fn checkpoint_with(
        &mut self,
        flush: impl Fn(&mut Level, u64, &mut Vec<FlushedChunk>),
    ) -> Checkpoint {
        let number = self.disk.begin_checkpoint();
        let mut checkpoint = Checkpoint { number, ..Checkpoint::default() };
        let mut flushed = Vec::new();
        for level in self.messages.iter_mut() {
            flush(level, checkpoint.number, &mut flushed);
            level.take_dropped(&mut checkpoint.dropped);
        }
        for flushed in flushed {
            checkpoint.chunks.push(match &mut self.detached {
                Some(detached) => {
                    detached.push(flushed.bodies);
                    flushed.chunk
                }
                None => flushed.join(),
            });
        }
        let last = self.sources.last;
        let unflushed =
            self.messages.iter().filter_map(Level::first_unflushed).map(|slot| slot.first_op);
        checkpoint.retires =
            unflushed.min().map_or(last, |op| OpIndex(op.saturating_sub(1)).min(last));
        checkpoint.state.reserve(usize::try_from(self.cost()).unwrap_or_default());
        self.sources.write(self.messages, ChunkScope::Own, &mut checkpoint.state);
        self.disk.note_writing(&checkpoint, self.entry_cost());
        checkpoint
    }

    /// Returns the [cost of a checkpoint](Queue::checkpoint_cost).
    pub(super) fn cost(&self) -> u64 {
        self.disk.checkpoint_cost(self.entry_cost(), self.n_messages)
    }

    fn entry_cost(&self) -> u64 {
        entry_cost(self.messages, self.sources.tables)
    }
}

impl StateSources<'_> {
    /// Encodes the state for another replica, whose chunks differ.
    pub(in crate::queue) fn write_snapshot(&self, messages: &Messages, out: &mut Vec<u8>) {
        self.write(messages, ChunkScope::AnyReplica, out);
    }

    fn write(&self, messages: &Messages, chunks: ChunkScope, out: &mut Vec<u8>) {
        let inherited = messages.iter().flat_map(|level| {
            let all = level.marks.iter().flat_map(|marks| marks.all_inherited());
            all.map(|(at, n)| (Seq::new(level.priority, at), n))
        });
        let amended = messages.iter().flat_map(|level| {
            let all = level.marks.iter().flat_map(|marks| marks.annotations.all_headers());
            all.map(|(at, headers)| (Seq::new(level.priority, at), headers.into()))
        });
        let parts = Parts {
            amended: amended.collect(),
            repeats: self.tables.repeats().cloned().unwrap_or_default(),
            inherited_failures: inherited.collect(),
            session_states: self.tables.session_states().cloned().unwrap_or_default(),
            reasons: messages.reasons().map(|(at, reason)| (at, reason.clone())).collect(),
            segments: self
                .tables
                .stream()
                .map(|it| it.segments.stored(stream::offsets(messages).1)),
            references: self.tables.stream().map(|it| it.references.clone()).unwrap_or_default(),
        };
        let (version, mut folded) = match self.format {
            QueueFormat::Legacy => (legacy::CHECKPOINT_VERSION, legacy::fold(&parts)),
            QueueFormat::V2 | QueueFormat::V3 | QueueFormat::V4 => {
                (VERSION, FoldedParts::default())
            }
        };
        out.push(version);
        put_varint(out, self.last.0);
        put_varint(out, messages.len() as u64);
        for level in messages.iter() {
            out.push(level.priority);
            let covered = level.first_unflushed().map_or_else(|| level.next(), Slot::first);
            put_varint(out, covered);
            put_varint(out, level.next());
            match chunks {
                ChunkScope::Own => write_entries(level, out),
                ChunkScope::AnyReplica => put_varint(out, 0),
            }
            match (folded.counts.take(), &level.marks) {
                (Some(counts), _) => write_counts(counts.len(), counts, out),
                (None, Some(marks)) => write_counts(marks.n_returned(), marks.all_returns(), out),
                (None, None) => put_varint(out, 0),
            }
            write_parked(level, out);
            match chunks {
                ChunkScope::Own => put_varint(out, 0),
                ChunkScope::AnyReplica => write_gone(level, out),
            }
        }
        let n_keys = folded.keys.len() + self.tables.window().map_or(0, |seen| seen.n_keys());
        let seen = self.tables.window().into_iter().flat_map(|it| it.all());
        write_seen(folded.keys.into_iter().chain(seen), n_keys, out);
        if version >= VERSION_PARTS {
            parts.write(out);
        }
    }
}

/// Records that group commit `gcn` wrote a block in chunk format.
pub(in crate::queue) fn note_logged_chunk(messages: &mut Messages, block: &LoggedChunk, gcn: u64) {
    let LoggedChunk { first, n, bytes, bodies } = block;
    let location = |bytes: &Range<usize>| {
        Some((u32::try_from(bytes.start).ok()?, u32::try_from(bytes.len()).ok()?))
    };
    let Some((at, len)) = location(bytes) else { return };
    // The bodies precede the chunk in the commit record, so their offset fits a `u32` too.
    let bodies = bodies.as_ref().and_then(location);
    if let Some(level) = messages.level_mut(first.level()) {
        level.note_logged_chunk(first.index(), *n, ChunkLocation { gcn, at, len, bodies });
    }
}

/// Writes the return counts of `n` ascending positions.
fn write_counts(
    n: usize,
    counts: impl IntoIterator<Item = (u64, ReturnCounts)>,
    out: &mut Vec<u8>,
) {
    put_varint(out, n as u64);
    let mut before = 0;
    for (position, returns) in counts {
        put_varint(out, position - before);
        put_varint(out, returns.all.into());
        put_varint(out, returns.failed.into());
        before = position;
    }
}

fn write_parked(level: &Level, out: &mut Vec<u8>) {
    let dead: Vec<_> = level.marks.iter().flat_map(|marks| marks.dead()).collect();
    put_varint(out, dead.len() as u64);
    for (reason, range) in dead {
        put_varint(out, range.start);
        put_varint(out, range.end - range.start);
        out.push(reason_to_u8(reason));
    }
    put_varint(out, level.marks.as_ref().map_or(0, |marks| marks.n_delayed()) as u64);
    let mut before = 0;
    for (position, until) in level.marks.iter().flat_map(|marks| marks.delayed()) {
        put_varint(out, position - before);
        put_varint(out, until.0);
        before = position;
    }
}

fn write_gone(level: &Level, out: &mut Vec<u8>) {
    let mut gone = RangeSet::new();
    gone.insert(0..level.next());
    for slot in level.slots().filter(|slot| slot.is_live() && slot.kind != Durability::Transient) {
        // Use a fresh list per slot, because `durable_parts` sums the whole list on every call.
        let mut parts = Vec::new();
        slot.durable_parts(&mut parts);
        parts.into_iter().for_each(|part| _ = gone.remove(part));
    }
    put_varint(out, gone.n_ranges() as u64);
    let mut before = 0;
    for range in gone.iter() {
        put_varint(out, range.start - before);
        put_varint(out, range.end - range.start);
        before = range.end;
    }
}

fn write_entries(level: &Level, out: &mut Vec<u8>) {
    let mut entries: Vec<_> = level
        .slots_differing_from_chunks()
        .map(|slot| {
            let mut parts = Vec::new();
            let bytes = slot.durable_parts(&mut parts);
            (slot.first(), bytes, parts)
        })
        .collect();
    entries.extend(level.obsolete_pending_chunks().map(|first| (first, 0, Vec::new())));
    entries.sort_unstable_by_key(|(first, ..)| *first);
    put_varint(out, entries.len() as u64);
    let mut before = 0;
    for (first, bytes, parts) in entries {
        put_varint(out, first - before);
        put_varint(out, bytes);
        put_varint(out, parts.len() as u64);
        let mut at = first;
        for part in parts {
            put_varint(out, part.start - at);
            put_varint(out, part.end - part.start);
            at = part.end;
        }
        before = first;
    }
}

/// The checkpoint entry for a chunk that is only partly live, or was written as transient.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Entry {
    pub(in crate::queue) first: u64,
    pub(in crate::queue) bytes: u64,
    pub(in crate::queue) live: Vec<Range<u64>>,
}

/// The checkpoint state of one priority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct LevelState {
    pub(in crate::queue) priority: u8,
    /// Every message below this position is in a chunk or done.
    pub(in crate::queue) covered: u64,
    pub(in crate::queue) next: u64,
    /// Sorted by first position.
    pub(in crate::queue) entries: Vec<Entry>,
    /// Sorted by position.
    pub(in crate::queue) counts: Vec<(u64, ReturnCounts)>,
    pub(in crate::queue) dead: Vec<(DropReason, Range<u64>)>,
    /// Sorted by position.
    pub(in crate::queue) delayed: Vec<(u64, Timestamp)>,
    /// Positions that are done, whichever chunk holds them.
    pub(in crate::queue) gone: Vec<Range<u64>>,
}

/// A decoded checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct State {
    /// The last op that the checkpoint includes.
    pub(in crate::queue) last: OpIndex,
    pub(in crate::queue) levels: Vec<LevelState>,
    pub(in crate::queue) seen: Vec<SeenKey>,
    pub(in crate::queue) parts: Parts,
}

/// Checks that this build can decode the state of a checkpoint.
///
/// # Errors
///
/// If the state is corrupt or has an unknown version.
pub fn check_state(state: &[u8]) -> Result<(), Corrupt> {
    read_state(state).map(drop)
}

/// Decodes the state of a checkpoint.
pub(in crate::queue) fn read_state(bytes: &[u8]) -> Result<State, Corrupt> {
    let mut reader = Reader::new(bytes);
    let version = reader.version_of(VERSION_OLDEST..=VERSION)?;
    let last = OpIndex(reader.varint()?);
    let n = reader.count(5)?;
    let mut levels: Vec<LevelState> = Vec::with_capacity(n);
    for _ in 0..n {
        let level = read_level(version, &mut reader)?;
        if levels.iter().any(|other| other.priority == level.priority) {
            return Err(reader.corrupt("duplicate priority"));
        }
        levels.push(level);
    }
    let mut seen = if version >= VERSION_PARKED { read_seen(&mut reader)? } else { Vec::new() };
    let parts = match version {
        VERSION_PARTS.. => Parts::read(&mut reader)?,
        _ => legacy::unfold(&mut seen),
    };
    let state = State { last, levels, seen, parts };
    if reader.is_at_end() { Ok(state) } else { Err(reader.corrupt("trailing bytes")) }
}

fn read_level(version: u8, reader: &mut Reader<'_>) -> Result<LevelState, Corrupt> {
    let mut level = LevelState { priority: reader.byte()?, ..LevelState::default() };
    level.covered = reader.varint()?;
    level.next = reader.varint()?;
    if level.covered > level.next || level.next >> Seq::INDEX_BITS != 0 {
        return Err(reader.corrupt("position out of range"));
    }
    let mut before = None;
    for _ in 0..reader.count(3)? {
        let entry = read_entry(before, level.next, reader)?;
        before = Some(entry.first);
        level.entries.push(entry);
    }
    let mut before = None;
    for _ in 0..reader.count(2)? {
        let position = next_position(before, level.next, reader)?;
        level.counts.push((position, read_returns(version, reader)?));
        before = Some(position);
    }
    if version >= VERSION_PARKED {
        read_parked(&mut level, reader)?;
    }
    if version >= VERSION_GONE {
        read_gone(&mut level, reader)?;
    }
    Ok(level)
}

fn read_gone(level: &mut LevelState, reader: &mut Reader<'_>) -> Result<(), Corrupt> {
    let mut before = 0u64;
    for _ in 0..reader.count(2)? {
        let gap = reader.varint()?;
        let len = reader.varint()?;
        let start = before.checked_add(gap);
        let end = start.and_then(|start| start.checked_add(len)).filter(|end| *end <= level.next);
        let (Some(start), Some(end), true) = (start, end, len > 0) else {
            return Err(reader.corrupt("finished range out of bounds"));
        };
        level.gone.push(start..end);
        before = end;
    }
    Ok(())
}

fn read_parked(level: &mut LevelState, reader: &mut Reader<'_>) -> Result<(), Corrupt> {
    for _ in 0..reader.count(3)? {
        let start = reader.varint()?;
        let len = reader.varint()?;
        let end = start.checked_add(len).filter(|end| *end <= level.next && len > 0);
        let end = end.ok_or_else(|| reader.corrupt("dead-letter range out of bounds"))?;
        level.dead.push((read_death(reader)?, start..end));
    }
    let mut before = None;
    for _ in 0..reader.count(2)? {
        let position = next_position(before, level.next, reader)?;
        level.delayed.push((position, Timestamp(reader.varint()?)));
        before = Some(position);
    }
    Ok(())
}

fn read_returns(version: u8, reader: &mut Reader<'_>) -> Result<ReturnCounts, Corrupt> {
    let all = reader.varint_u32()?;
    let failed = if version == VERSION_OLDEST { all } else { reader.varint_u32()? };
    Ok(ReturnCounts { all, failed })
}

/// Reads a position stored as its distance from `before`. It must be below `next`.
fn next_position(before: Option<u64>, next: u64, reader: &mut Reader<'_>) -> Result<u64, Corrupt> {
    let distance = reader.varint()?;
    let position = before.unwrap_or(0).checked_add(distance).filter(|at| *at < next);
    let rises = before.is_none() || distance > 0;
    match position {
        Some(position) if rises => Ok(position),
        _ => Err(reader.corrupt("position out of order or out of bounds")),
    }
}

fn read_entry(before: Option<u64>, next: u64, reader: &mut Reader<'_>) -> Result<Entry, Corrupt> {
    let first = next_position(before, next, reader)?;
    let mut entry = Entry { first, bytes: reader.varint()?, live: Vec::new() };
    let mut at = first;
    for part in 0..reader.count(2)? {
        let gap = reader.varint()?;
        let len = reader.varint()?;
        let start = at.checked_add(gap);
        let end = start.and_then(|start| start.checked_add(len)).filter(|end| *end <= next);
        let (Some(start), Some(end)) = (start, end) else {
            return Err(reader.corrupt("live range out of bounds"));
        };
        if len == 0 || (gap == 0 && part > 0) {
            return Err(reader.corrupt("empty or adjacent live range"));
        }
        entry.live.push(start..end);
        at = end;
    }
    Ok(entry)
}
