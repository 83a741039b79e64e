//! Chunks, the on-disk form of blocks: their encoding, the summary that stays in memory while a
//! block is paged out, and the merging of small blocks before a flush.
//!
//! A chunk holds every record of its block that was live at the flush, including transient ones.
//! The queue's checkpoint lists which of them survive a restart. A chunk is not rewritten when its
//! messages become persistent, so a read sets the flags of its records from the slot.

use super::arrival::Arrival;
use super::slot::{Durability, Slot};
use super::usage::{ChunkUsage, Stage};
use crate::block::{Block, UNCOUNTED_BYTES_MAX};
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::storage::stored::{ChunkBytes, ChunkMeta, StoredChunk};
use crate::record;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The format version, stored in the first byte.
const VERSION: u8 = 1;

/// A block of at least this many bytes is flushed on its own. Smaller neighbours are merged.
pub(super) const CHUNK_BYTES_MIN: usize = 64 * 1024;

/// The maximum size of a merged block, in bytes.
const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// The largest gap, in positions, across which neighbouring blocks are merged.
const HOLES_BETWEEN_MAX: u64 = 64;

/// The write state of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum ChunkState {
    /// Being written with the checkpoint of this number.
    Writing(u64),
    /// Written by the group commit of this number.
    Stored(u64),
}

/// The in-memory summary of a block that was flushed to a chunk.
#[derive(Debug)]
pub(in crate::queue) struct ChunkRef {
    pub(in crate::queue) state: ChunkState,
    /// The estimated body bytes of all records, including finished ones. Valid only while the block
    /// is paged out.
    pub(super) nominal_bytes: u64,
    /// The earliest expiry among the flushed records; 0 means never.
    pub(super) min_expiry: u64,
    /// One bit per record, set if it is transient. Empty unless the block also has persistent
    /// records.
    pub(in crate::queue) transient: Box<[u64]>,
    /// Whether the chunk has the flag [`ChunkMeta::TRANSIENT`].
    pub(super) as_transient: bool,
    /// Whether a load has been requested.
    pub(in crate::queue) loading: bool,
    /// Whether the block has been read back, after which no other queue shares its bodies.
    pub(super) was_loaded: bool,
    /// Whether to evict the block once the chunk is stored.
    pub(super) leaving: bool,
    /// Whether the chunk cannot be read, so that the block must not be evicted.
    pub(in crate::queue) is_damaged: bool,
    /// How much of the chunk is live.
    pub(super) usage: ChunkUsage,
}

impl ChunkRef {
    /// Estimates the body bytes of `records` in a paged-out block of `n` records.
    pub(in crate::queue) fn estimate_bytes(&self, n: u32, records: Range<u32>) -> u64 {
        let before = |end: u32| {
            // The divisor is not 0, and the result is at most `nominal_bytes`.
            (u128::from(self.nominal_bytes) * u128::from(end) / u128::from(n.max(1))) as u64
        };
        before(records.end) - before(records.start)
    }

    pub(super) fn is_transient(&self, record: u32) -> bool {
        let word = self.transient.get(record as usize / 64);
        word.is_some_and(|word| word >> (record % 64) & 1 == 1)
    }

    pub(in crate::queue) fn memory(&self) -> usize {
        size_of::<Self>() + self.transient.len() * 8
    }
}

/// A chunk whose new data still lacks the shared bodies at its end.
pub(in crate::queue) struct FlushedChunk {
    pub(super) chunk: StoredChunk,
    pub(super) bodies: Vec<Bytes>,
}

impl FlushedChunk {
    /// Copies the bodies into the chunk's data.
    pub(super) fn join(mut self) -> StoredChunk {
        if let ChunkBytes::New(data) = &mut self.chunk.data {
            data.reserve_exact(self.bodies.iter().map(Bytes::len).sum());
            self.bodies.iter().for_each(|body| data.extend_from_slice(body));
        }
        self.chunk
    }

    /// Returns a copy of the whole data, unless that is in a commit record.
    pub(super) fn copy_data(&self) -> Option<Bytes> {
        let ChunkBytes::New(records) = &self.chunk.data else { return None };
        let bodies = self.bodies.iter().map(|body| &body[..]);
        Some(Vec::from_iter(std::iter::once(&records[..]).chain(bodies)).concat().into())
    }
}

impl Slot {
    /// Whether the block is in memory and not yet in a chunk.
    pub(super) fn can_flush(&self) -> bool {
        self.chunk_ref.is_none() && self.block.is_some()
    }

    /// Whether the block is in memory and its chunk cannot be read.
    pub(super) fn awaits_replacement(&self) -> bool {
        self.block.is_some() && self.chunk_ref.as_ref().is_some_and(|chunk| chunk.is_damaged)
    }

    fn total_bytes(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.total_bytes())
    }

    /// Whether the block is small enough to be merged with the next one.
    pub(super) fn is_small(&self) -> bool {
        self.logged_at.is_none() && self.total_bytes() < CHUNK_BYTES_MIN
    }

    /// Whether this slot and the next can be merged into one block.
    pub(super) fn can_merge_with(&self, next: &Self) -> bool {
        next.logged_at.is_none()
            && (self.kind == Durability::Transient) == (next.kind == Durability::Transient)
            && next.first - self.end() <= HOLES_BETWEEN_MAX
            && self.total_bytes() + next.total_bytes() <= CHUNK_BYTES_MAX
    }

    /// Merges two neighbouring slots whose blocks are in memory.
    pub(in crate::queue) fn join(self, next: &Self, format: QueueFormat) -> Self {
        let gap = (next.first - self.end()) as u32;
        let n = self.n + gap + next.n;
        let room = self.total_bytes() + next.total_bytes() + gap as usize * record::HEAD;
        let arrival = Arrival::joining(&self, next.at, format);
        let mut block = Block::with_capacity(room + arrival.bytes_for(next.n), n as usize);
        self.copy_live(Arrival::OWN, &mut block);
        (0..gap).for_each(|_| block.push_hole());
        next.copy_live(arrival, &mut block);
        Self::new(self.first, Arc::new(block), self.at, self.first_op)
    }

    /// Appends the live records to `target`, with holes in place of finished ones.
    fn copy_live(&self, arrival: Arrival, target: &mut Block) {
        let Some(block) = &self.block else { return };
        let mut parts = Vec::new();
        self.live_parts(&self.positions(), &mut parts);
        let mut at = 0;
        for part in parts {
            let records = self.records(&part);
            (at..records.start).for_each(|_| target.push_hole());
            arrival.copy(block, records.clone(), target);
            at = records.end;
        }
        (at..self.n).for_each(|_| target.push_hole());
    }

    /// Builds the chunk for the block and marks the slot as flushed.
    pub(in crate::queue) fn flush(
        &mut self,
        priority: u8,
        checkpoint: u64,
    ) -> Option<FlushedChunk> {
        let block = self.block.clone()?;
        self.forget_done_arrivals();
        let kept = self.live_records();
        let first = Seq::new(priority, self.first);
        let (data, bodies) = match self.logged_at.as_deref() {
            Some(location) if self.is_fully_durable() => {
                (ChunkBytes::InRecord(*location), Vec::new())
            }
            _ => {
                let bodies: Vec<Bytes> = block.kept_bodies(&kept).cloned().collect();
                (ChunkBytes::New(chunk_records(first, &block, &kept)), bodies)
            }
        };
        let stored = match &data {
            ChunkBytes::New(data) => data.len() + bodies.iter().map(Bytes::len).sum::<usize>(),
            ChunkBytes::InRecord(_) => block.total_bytes(),
        };
        let bytes = kept.iter().map(|records| block.body_bytes(records.clone())).sum();
        let min_expiry = min_expiry(&block, &kept);
        let transient = match self.kind {
            Durability::Mixed => transient_bits(&block),
            Durability::Persistent | Durability::Transient => Box::default(),
        };
        let as_transient = self.kind == Durability::Transient;
        self.chunk_ref = Some(Box::new(ChunkRef {
            state: ChunkState::Writing(checkpoint),
            nominal_bytes: 0,
            min_expiry,
            transient,
            as_transient,
            loading: false,
            was_loaded: false,
            leaving: false,
            is_damaged: false,
            usage: ChunkUsage::new(stored as u64, self.live),
        }));
        let meta = ChunkMeta {
            n: self.live,
            end: self.end(),
            bytes,
            min_expiry,
            first_at: self.at.0,
            flags: if as_transient { ChunkMeta::TRANSIENT } else { 0 },
        };
        Some(FlushedChunk { chunk: StoredChunk { first, meta, data }, bodies })
    }

    /// Appends the live ranges that survive a restart to `parts`, and returns the body bytes of all
    /// of `parts`.
    pub(in crate::queue) fn durable_parts(&self, parts: &mut Vec<Range<u64>>) -> u64 {
        let mut live = Vec::new();
        self.live_parts(&self.positions(), &mut live);
        if let Some(chunk_ref) = self.chunk_ref.as_ref()
            && self.kind == Durability::Mixed
        {
            for position in live.into_iter().flatten() {
                if !chunk_ref.is_transient((position - self.first) as u32) {
                    match parts.last_mut() {
                        Some(last) if last.end == position => last.end += 1,
                        _ => parts.push(position..position + 1),
                    }
                }
            }
        } else {
            parts.append(&mut live);
        }
        parts.iter().map(|part| self.amount(part).bytes).sum()
    }

    /// Whether every position of the slot survives a restart.
    pub(super) fn is_fully_durable(&self) -> bool {
        self.live == self.n && self.kind == Durability::Persistent
    }

    /// Evicts the block and returns the bytes freed. The chunk must already be stored.
    pub(in crate::queue) fn evict(&mut self) -> usize {
        self.forget_done_arrivals();
        let before = self.memory();
        let bytes: u64 = {
            let mut parts = Vec::new();
            self.live_parts(&self.positions(), &mut parts);
            parts.iter().map(|part| self.amount(part).bytes).sum()
        };
        let Some(chunk_ref) = &mut self.chunk_ref else { return 0 };
        chunk_ref.nominal_bytes = nominal_bytes(bytes, self.n, self.live);
        chunk_ref.leaving = false;
        if chunk_ref.usage.stage == Stage::Fetched {
            chunk_ref.usage.stage = Stage::Due;
        }
        self.block = None;
        before.saturating_sub(self.memory())
    }

    /// Restores the block from the bytes of its chunk.
    pub(in crate::queue) fn load(&mut self, priority: u8, data: &Bytes) -> Result<(), Corrupt> {
        self.block = Some(Arc::new(self.decode(priority, data)?));
        if let Some(chunk_ref) = &mut self.chunk_ref {
            chunk_ref.loading = false;
            chunk_ref.was_loaded = true;
            chunk_ref.nominal_bytes = 0;
            chunk_ref.usage.note_loaded(data.len() as u64);
        }
        Ok(())
    }

    /// Decodes the bytes of the slot's chunk, and checks that they hold its live messages.
    pub(in crate::queue) fn decode(&self, priority: u8, data: &Bytes) -> Result<Block, Corrupt> {
        let live = (self.done_below..self.n).filter(|record| !self.is_done(*record));
        load_chunk(data, (Seq::new(priority, self.first), self.n), self.kind, live)
    }

    /// Ends a load that failed, so that the chunk is requested again when its messages are needed.
    pub(in crate::queue) fn abandon_load(&mut self) {
        if let Some(chunk_ref) = &mut self.chunk_ref {
            chunk_ref.loading = false;
            chunk_ref.usage.note_unreadable(self.live);
        }
    }
}

/// Like [`write_chunk`], without the shared bodies.
fn chunk_records(first: Seq, block: &Block, kept: &[Range<u32>]) -> Vec<u8> {
    let mut data = Vec::with_capacity(block.byte_len() + 64);
    write_chunk_head(first, &mut data);
    block.write_records(0..block.len(), kept, &mut data);
    data
}

/// Encodes a chunk with the `kept` records of a block that starts at position `first`.
pub(super) fn write_chunk(first: Seq, block: &Block, kept: &[Range<u32>], out: &mut Vec<u8>) {
    write_chunk_head(first, out);
    block.write_run(0..block.len(), kept, out);
}

/// Encodes the chunk header, which precedes the run of records.
pub(super) fn write_chunk_head(first: Seq, out: &mut Vec<u8>) {
    out.push(VERSION);
    out.push(first.level());
    put_varint(out, first.index());
}

/// Reads a chunk's first position and record count.
pub(super) fn read_chunk_head(reader: &mut Reader<'_>) -> Result<(Seq, u32), Corrupt> {
    let (level, first) = read_chunk_start(reader)?;
    let n = reader.varint_u32()?;
    Ok((checked_range(reader, level, first, n)?.first, n))
}

/// Decodes the output of [`write_chunk`]. If `bodies` is given, shared bodies are read from it
/// instead of from the end of the chunk.
pub(in crate::queue) fn read_chunk(
    reader: &mut Reader<'_>,
    bodies: Option<&mut Reader<'_>>,
) -> Result<(Seq, Block), Corrupt> {
    let (level, first) = read_chunk_start(reader)?;
    let block = Block::read_records(reader, bodies)?;
    Ok((checked_range(reader, level, first, block.len())?.first, block))
}

/// Decodes the stored chunk of a slot, which has `n` positions from `first`, and checks that it
/// holds the `live` records. Only large bodies are slices, which keep all of `data` in memory.
pub(super) fn load_chunk(
    data: &Bytes,
    (first, n): (Seq, u32),
    durability: Durability,
    mut live: impl Iterator<Item = u32>,
) -> Result<Block, Corrupt> {
    let mut reader = Reader::sharing(data);
    let (start, mut block) = read_chunk(&mut reader, None)?;
    if start != first {
        return Err(reader.corrupt("chunk starts at the wrong position"));
    }
    if !reader.is_at_end() || block.len() != n {
        return Err(reader.corrupt("chunk has the wrong length"));
    }
    if block.holes() > 0 && live.any(|record| block.is_hole(record)) {
        return Err(reader.corrupt("chunk lacks a live message"));
    }
    if durability == Durability::Persistent {
        block.make_persistent();
    }
    block.wrap_bodies(|body| {
        if body.len() > UNCOUNTED_BYTES_MAX { body } else { Bytes::copy_from_slice(&body) }
    });
    Ok(block)
}

/// Decodes the output of [`write_chunk_head`].
fn read_chunk_start(reader: &mut Reader<'_>) -> Result<(u8, u64), Corrupt> {
    reader.version(VERSION)?;
    Ok((reader.byte()?, reader.varint()?))
}

/// Checks that this build can decode a chunk. It costs as much as loading the chunk.
///
/// # Errors
///
/// If the chunk is corrupt or has an unknown format.
pub fn check_chunk(data: &[u8]) -> Result<(), Corrupt> {
    let mut reader = Reader::new(data);
    read_chunk(&mut reader, None)?;
    if reader.is_at_end() { Ok(()) } else { Err(reader.corrupt("trailing bytes")) }
}

/// Returns the descriptor and bytes of a new chunk with the records of `data` from position `from`
/// on, or `None` if there are none.
///
/// # Errors
///
/// If the chunk is corrupt or does not contain the position.
pub fn cut_chunk(
    data: &Bytes,
    meta: &ChunkMeta,
    from: u64,
) -> Result<Option<(ChunkMeta, Vec<u8>)>, Corrupt> {
    let mut reader = Reader::sharing(data);
    let (first, block) = read_chunk(&mut reader, None)?;
    let skipped = from.checked_sub(first.index()).and_then(|n| u32::try_from(n).ok());
    let Some(skipped) = skipped.filter(|n| *n < block.len()) else {
        return Err(reader.corrupt("position is outside the chunk"));
    };
    let mut rest = Block::new();
    rest.append_from(&block, skipped..block.len());
    let mut slot = Slot::new(from, Arc::new(rest), Timestamp(meta.first_at), 0);
    Ok(slot.flush(first.level(), 0).map(FlushedChunk::join).and_then(|rest| match rest.data {
        ChunkBytes::New(data) => Some((rest.meta, data)),
        ChunkBytes::InRecord(_) => None,
    }))
}

/// Extrapolates the `bytes` of `live` records to all `n` records.
pub(super) fn nominal_bytes(bytes: u64, n: u32, live: u32) -> u64 {
    let all = u128::from(bytes) * u128::from(n) / u128::from(live.max(1));
    u64::try_from(all).unwrap_or(u64::MAX)
}

fn min_expiry(block: &Block, kept: &[Range<u32>]) -> u64 {
    if !block.any_expires() {
        return 0;
    }
    let records = kept.iter().cloned().flatten();
    let expiries = records.filter_map(|record| block.expires_at(record));
    expiries.min().map_or(0, |at| at.0)
}

fn transient_bits(block: &Block) -> Box<[u64]> {
    let mut bits = vec![0; (block.len() as usize).div_ceil(64)].into_boxed_slice();
    for record in (0..block.len()).filter(|record| !block.is_persistent(*record)) {
        bits[record as usize / 64] |= 1 << (record % 64);
    }
    bits
}

/// Builds a range after checking that its positions fit the index bits.
pub(in crate::queue) fn checked_range(
    reader: &Reader<'_>,
    level: u8,
    first: u64,
    n: u32,
) -> Result<SeqRange, Corrupt> {
    let end = first.checked_add(u64::from(n)).filter(|end| *end < 1 << Seq::INDEX_BITS);
    end.ok_or_else(|| reader.corrupt("position out of range"))?;
    Ok(SeqRange { first: Seq::new(level, first), n })
}
