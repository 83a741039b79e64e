//! A block that is in a chunk on disk: the bytes of the chunk, what is known of it while the block
//! is away, and how small blocks become one before they are filed.
//!
//! A chunk holds all records of a block that were live when it was filed, transient ones too;
//! which of them a restart brings back stands in the queue's checkpoint.

use super::checkpoint::{ChunkBytes, ChunkMeta, StoredChunk};
use super::ops::encode::checked_range;
use super::slot::{Durability, Slot};
use crate::block::Block;
use crate::ids::Seq;
use crate::record;
use crate::time::Timestamp;
use crate::wire::{Corrupt, Reader, put_varint};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The first byte of a chunk.
const VERSION: u8 = 1;

/// A slot is filed alone if its block has this many bytes; smaller neighbours become one block.
pub(super) const CHUNK_BYTES_MIN: usize = 64 * 1024;

/// Neighbours do not become one block of more bytes than this.
const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// Neighbours with more positions than this between them do not become one block.
const HOLES_BETWEEN_MAX: u64 = 64;

/// Which batch writes a chunk, or wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum ChunkState {
    /// The one with this checkpoint.
    Writing(u64),
    /// The group commit of this number.
    Stored(u64),
}

/// What is known of a block that is in a chunk.
#[derive(Debug)]
pub(in crate::queue) struct ChunkRef {
    pub(in crate::queue) state: ChunkState,
    /// Bytes of bodies that all its records would have together, done ones included; only
    /// while the block is away.
    pub(super) nominal_bytes: u64,
    /// The earliest expiry among the records that were filed; 0 is never.
    pub(super) min_expiry: u64,
    /// One bit for each transient record, if there are others.
    pub(in crate::queue) transient: Box<[u64]>,
    /// The chunk has [`ChunkMeta::TRANSIENT`].
    pub(super) as_transient: bool,
    /// Its loading was asked for.
    pub(in crate::queue) loading: bool,
    /// It is to leave memory once it is stored.
    pub(super) leaving: bool,
}

impl ChunkRef {
    /// Bytes of the bodies of some records of a block of `n` that is away.
    pub(in crate::queue) fn estimate_bytes(&self, n: u32, records: Range<u32>) -> u64 {
        let before = |end: u32| {
            // n is not 0, and the result is at most `nominal_bytes`.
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

impl Slot {
    /// Whether its block may go into a chunk: it is here, and in none yet.
    pub(super) fn can_flush(&self) -> bool {
        self.chunk_ref.is_none() && self.block.is_some()
    }

    fn total_bytes(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.total_bytes())
    }

    /// Whether it is worth being joined with what comes next.
    pub(super) fn is_small(&self) -> bool {
        self.logged_at.is_none() && self.total_bytes() < CHUNK_BYTES_MIN
    }

    /// Whether both can become one block.
    pub(super) fn can_merge_with(&self, next: &Self) -> bool {
        next.logged_at.is_none()
            && (self.kind == Durability::Transient) == (next.kind == Durability::Transient)
            && next.first - self.end() <= HOLES_BETWEEN_MAX
            && self.total_bytes() + next.total_bytes() <= CHUNK_BYTES_MAX
    }

    /// One slot in place of two neighbours whose blocks are here.
    pub(in crate::queue) fn join(self, next: &Self) -> Self {
        let gap = (next.first - self.end()) as u32;
        let n = self.n + gap + next.n;
        let room = self.total_bytes() + next.total_bytes() + gap as usize * record::HEAD;
        let mut block = Block::with_capacity(room, n as usize);
        self.copy_live(&mut block);
        (0..gap).for_each(|_| block.push_hole());
        next.copy_live(&mut block);
        Self::new(self.first, Arc::new(block), self.at, self.first_op)
    }

    /// Appends its live records, and holes in place of the others.
    fn copy_live(&self, target: &mut Block) {
        let Some(block) = &self.block else { return };
        let mut parts = Vec::new();
        self.live_parts(&self.positions(), &mut parts);
        let mut at = 0;
        for part in parts {
            let records = self.records(&part);
            (at..records.start).for_each(|_| target.push_hole());
            target.append_from(block, records.clone());
            at = records.end;
        }
        (at..self.n).for_each(|_| target.push_hole());
    }

    /// The chunk of its block, which from now on is taken to be in it.
    pub(in crate::queue) fn flush(&mut self, priority: u8, checkpoint: u64) -> Option<StoredChunk> {
        let block = self.block.clone()?;
        let mut parts = Vec::new();
        self.live_parts(&self.positions(), &mut parts);
        let kept: Vec<_> = parts.iter().map(|part| self.records(part)).collect();
        let first = Seq::new(priority, self.first);
        let data = match self.logged_at.as_deref().filter(|_| self.is_fully_durable()) {
            Some(location) => ChunkBytes::InRecord(*location),
            None => ChunkBytes::New(chunk_bytes(first, &block, &kept)),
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
            leaving: false,
        }));
        let meta = ChunkMeta {
            n: self.live,
            end: self.end(),
            bytes,
            min_expiry,
            first_at: self.at.0,
            flags: if as_transient { ChunkMeta::TRANSIENT } else { 0 },
        };
        Some(StoredChunk { first, meta, data })
    }

    /// The stretches of live records that survive a restart, and the bytes of their bodies.
    pub(in crate::queue) fn durable_parts(&self, parts: &mut Vec<Range<u64>>) -> u64 {
        let mut live = Vec::new();
        self.live_parts(&self.positions(), &mut live);
        if let Some(chunk_ref) = self.chunk_ref.as_ref().filter(|_| self.kind == Durability::Mixed)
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

    /// Whether every position of it survives a restart.
    pub(super) fn is_fully_durable(&self) -> bool {
        self.live == self.n && self.kind == Durability::Persistent
    }

    /// Lets the block leave memory; says how many bytes that freed. It must be stored.
    pub(in crate::queue) fn evict(&mut self) -> usize {
        let before = self.memory();
        let bytes: u64 = {
            let mut parts = Vec::new();
            self.live_parts(&self.positions(), &mut parts);
            parts.iter().map(|part| self.amount(part).bytes).sum()
        };
        let Some(chunk_ref) = &mut self.chunk_ref else { return 0 };
        chunk_ref.nominal_bytes = nominal_bytes(bytes, self.n, self.live);
        chunk_ref.leaving = false;
        self.block = None;
        before.saturating_sub(self.memory())
    }

    /// Takes the block back from the bytes of its chunk.
    pub(in crate::queue) fn load(&mut self, priority: u8, data: &Bytes) -> Result<(), Corrupt> {
        let mut reader = Reader::sharing(data);
        let (first, block) = read_chunk(&mut reader, None)?;
        if first != Seq::new(priority, self.first) {
            return Err(reader.corrupt("it is another chunk"));
        }
        if !reader.is_at_end() || block.len() != self.n {
            return Err(reader.corrupt("the chunk has another length"));
        }
        let missing = |record: &u32| block.is_hole(*record) && !self.is_done(*record);
        if block.holes() > 0 && (self.done_below..self.n).any(|record| missing(&record)) {
            return Err(reader.corrupt("a message is missing"));
        }
        if let Some(chunk_ref) = &mut self.chunk_ref {
            chunk_ref.loading = false;
            chunk_ref.nominal_bytes = 0;
        }
        self.block = Some(Arc::new(block));
        Ok(())
    }
}

fn chunk_bytes(first: Seq, block: &Block, kept: &[Range<u32>]) -> Vec<u8> {
    let mut data = Vec::with_capacity(block.total_bytes() + 64);
    write_chunk(first, block, kept, &mut data);
    data
}

/// Writes the bytes of a chunk: the `kept` records of a block, whose first one is at `first`.
pub(super) fn write_chunk(first: Seq, block: &Block, kept: &[Range<u32>], out: &mut Vec<u8>) {
    write_chunk_head(first, out);
    block.write_run(0..block.len(), kept, out);
}

/// Writes what comes before the run of records in a chunk.
pub(super) fn write_chunk_head(first: Seq, out: &mut Vec<u8>) {
    out.push(VERSION);
    out.push(first.level());
    put_varint(out, first.index());
}

/// Reads the position of the first record of a chunk, and how many it has.
pub(super) fn read_chunk_head(reader: &mut Reader<'_>) -> Result<(Seq, u32), Corrupt> {
    let (level, first) = read_chunk_start(reader)?;
    let n = reader.varint_u32()?;
    Ok((checked_range(reader, level, first, n)?.first, n))
}

/// Reads what [`write_chunk`] wrote; with `bodies` the shared ones are there instead of at the end.
pub(in crate::queue) fn read_chunk(
    reader: &mut Reader<'_>,
    bodies: Option<&mut Reader<'_>>,
) -> Result<(Seq, Block), Corrupt> {
    let (level, first) = read_chunk_start(reader)?;
    let block = Block::read_records(reader, bodies)?;
    Ok((checked_range(reader, level, first, block.len())?.first, block))
}

/// Reads what [`write_chunk_head`] wrote.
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
    if reader.is_at_end() { Ok(()) } else { Err(reader.corrupt("too many bytes")) }
}

/// What a chunk has from a position on, as a chunk of its own: what is known of it, and its bytes. `None` if nothing of that is
/// left.
///
/// # Errors
///
/// If the chunk is damaged, or does not have the position.
pub fn cut_chunk(
    data: &Bytes,
    meta: &ChunkMeta,
    from: u64,
) -> Result<Option<(ChunkMeta, Vec<u8>)>, Corrupt> {
    let mut reader = Reader::sharing(data);
    let (first, block) = read_chunk(&mut reader, None)?;
    let skipped = from.checked_sub(first.index()).and_then(|n| u32::try_from(n).ok());
    let Some(skipped) = skipped.filter(|n| *n < block.len()) else {
        return Err(reader.corrupt("it does not go as far"));
    };
    let mut rest = Block::new();
    rest.append_from(&block, skipped..block.len());
    let mut slot = Slot::new(from, Arc::new(rest), Timestamp(meta.first_at), 0);
    Ok(slot.flush(first.level(), 0).and_then(|rest| match rest.data {
        ChunkBytes::New(data) => Some((rest.meta, data)),
        ChunkBytes::InRecord(_) => None,
    }))
}

/// What all of `n` records would have if each had as much as the live ones have on average.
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
