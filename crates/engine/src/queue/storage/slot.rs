//! A slot: one block of a level, and which of its records are done. Hot path.
//!
//! The block may be paged out. Its records are then only in a chunk, and the slot keeps their
//! count.

use crate::block::Block;
use crate::queue::stats::Amount;
use crate::queue::storage::chunk::{ChunkRef, ChunkState};
use crate::queue::storage::ops::DiskFootprint;
use crate::queue::storage::stored::ChunkLocation;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::ops::Range;
use std::sync::Arc;

/// Which records of a block survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) enum Durability {
    #[default]
    Transient,
    Mixed,
    Persistent,
}

impl Durability {
    fn of(block: &Block) -> Self {
        match (block.any_persistent(), block.all_persistent()) {
            (false, _) => Self::Transient,
            (true, true) => Self::Persistent,
            (true, false) => Self::Mixed,
        }
    }
}

/// A block and which of its records are done. `end() = first + n`, `live <= n - done_below`.
#[derive(Debug)]
pub(in crate::queue) struct Slot {
    /// The position of the block's first record.
    pub(in crate::queue) first: u64,
    /// The number of records in the block.
    pub(in crate::queue) n: u32,
    /// The number of records that are not done.
    pub(in crate::queue) live: u32,
    /// All records below this one are done.
    pub(super) done_below: u32,
    pub(in crate::queue) kind: Durability,
    /// One bit per record, set if it was finished out of order. Covers at most the records that
    /// existed at allocation; empty until needed.
    pub(in crate::queue) done: Box<[u64]>,
    /// The arrival time of the first record, or of a later one that was then the first live one.
    pub(in crate::queue) at: Timestamp,
    /// The index of the op that published the first record; 0 without a log.
    pub(in crate::queue) first_op: u64,
    /// `None` while paged out, and once no record is live.
    pub(in crate::queue) block: Option<Arc<Block>>,
    /// The chunk that holds the block, if any. A flushed block is never appended to.
    pub(in crate::queue) chunk_ref: Option<Box<ChunkRef>>,
    /// The location of the block in a commit record that holds it in chunk format. Such a block is
    /// never appended to either.
    pub(super) logged_at: Option<Box<ChunkLocation>>,
}

impl Slot {
    pub(in crate::queue) fn new(first: u64, block: Arc<Block>, at: Timestamp, op: u64) -> Self {
        let n = block.len();
        let mut slot = Self {
            first,
            n,
            live: n,
            done_below: 0,
            kind: Durability::of(&block),
            done: Box::default(),
            at,
            first_op: op,
            block: Some(block),
            chunk_ref: None,
            logged_at: None,
        };
        slot.finish_holes(0);
        slot
    }

    /// Marks the holes among the records from `from` on as done.
    fn finish_holes(&mut self, from: u32) {
        let Some(block) = self.block.clone().filter(|block| block.holes() > 0) else { return };
        for record in (from..self.n).filter(|record| block.is_hole(*record)) {
            let position = self.position(record);
            self.finish(&(position..position + 1));
        }
    }

    pub(in crate::queue) fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::queue) fn end(&self) -> u64 {
        self.first + u64::from(self.n)
    }

    /// Returns the position of the first record that may be live.
    pub(in crate::queue) fn first_live(&self) -> u64 {
        self.first + u64::from(self.done_below)
    }

    pub(in crate::queue) fn is_live(&self) -> bool {
        self.live > 0
    }

    /// Whether the slot has live records that are not in memory.
    pub(in crate::queue) fn is_paged_out(&self) -> bool {
        self.block.is_none() && self.live > 0
    }

    /// Whether all records from [`Self::first_live`] on are live.
    pub(super) fn is_contiguous(&self) -> bool {
        self.done.is_empty()
    }

    pub(in crate::queue) fn arrived_at(&self) -> Timestamp {
        self.at
    }

    /// Returns the on-disk footprint of the records.
    pub(in crate::queue) fn footprint(&self) -> DiskFootprint {
        match (self.kind, &self.chunk_ref) {
            (Durability::Transient, _) => DiskFootprint::None,
            (_, None) => DiskFootprint::Log,
            (_, Some(_)) => DiskFootprint::Chunk,
        }
    }

    /// Returns the block for appending, if it is unflushed and not shared.
    pub(super) fn own_block(&mut self) -> Option<&mut Block> {
        if self.chunk_ref.is_some() {
            return None;
        }
        Arc::get_mut(self.block.as_mut()?)
    }

    /// Accounts for `n` records appended to the block.
    pub(super) fn grow(&mut self, n: u32) {
        let from = self.n;
        self.n += n;
        self.live += n;
        if let Some(block) = &self.block {
            self.kind = Durability::of(block);
            if block.holes() > 0 {
                self.finish_holes(from);
            }
        }
    }

    /// Returns the part of `range` that lies in this slot, or `None` if it is empty or the block is
    /// not in memory.
    pub(in crate::queue) fn piece(&self, range: Range<u64>) -> Option<Piece<'_>> {
        let records = self.records(&range);
        let n = records.end.checked_sub(records.start).filter(|n| *n > 0)?;
        let block = self.block.as_ref()?;
        Some(Piece { block, start: self.first + u64::from(records.start), first: records.start, n })
    }

    /// Returns the indices of the records whose positions are in `range`.
    pub(in crate::queue) fn records(&self, range: &Range<u64>) -> Range<u32> {
        let clip = |position: u64| position.clamp(self.first, self.end()) - self.first;
        clip(range.start) as u32..clip(range.end) as u32
    }

    /// Returns the body bytes of live records. While the block is paged out this is a proportional
    /// estimate, which is exact for equal sizes and in total.
    pub(in crate::queue) fn body_bytes(&self, records: Range<u32>) -> u64 {
        match (&self.block, &self.chunk_ref) {
            (Some(block), _) => block.body_bytes(records),
            (None, Some(chunk_ref)) => chunk_ref.estimate_bytes(self.n, records),
            (None, None) => 0,
        }
    }

    /// Returns the message count and body bytes of a live range.
    pub(in crate::queue) fn amount(&self, range: &Range<u64>) -> Amount {
        let records = self.records(range);
        if records.is_empty() {
            return Amount::default();
        }
        Amount { n: u64::from(records.end - records.start), bytes: self.body_bytes(records) }
    }

    /// Like [`Block::fill`], but also works while the block is paged out: returns how many records
    /// of `range` are needed to fill `room` body bytes. The last one may exceed it.
    pub(in crate::queue) fn fill(&self, range: &Range<u64>, room: u64) -> u32 {
        let records = self.records(range);
        if let Some(block) = &self.block {
            return block.fill(records, room);
        }
        if records.is_empty() || room == 0 {
            return 0;
        }
        let below = |end: &u32| self.body_bytes(records.start..*end) < room;
        let ends = records.start + 1..records.end;
        ends.take_while(below).count() as u32 + 1
    }

    pub(in crate::queue) fn is_done(&self, record: u32) -> bool {
        let word = self.done.get(record as usize / 64);
        record < self.done_below || word.is_some_and(|word| word >> (record % 64) & 1 == 1)
    }

    /// Marks the records in `range` as done, and returns the amount that was live.
    pub(in crate::queue) fn finish(&mut self, range: &Range<u64>) -> Amount {
        let records = self.records(range);
        let records = records.start.max(self.done_below)..records.end;
        if records.is_empty() || self.live == 0 {
            return Amount::default();
        }
        if records.start > self.done_below || !self.done.is_empty() {
            return self.finish_out_of_order(records);
        }
        let n = records.end - records.start;
        let amount = Amount { n: u64::from(n), bytes: self.body_bytes(records.clone()) };
        self.done_below = records.end;
        self.count_done(n);
        amount
    }

    fn finish_out_of_order(&mut self, records: Range<u32>) -> Amount {
        let mut amount = Amount::default();
        self.cover(records.end);
        for record in records {
            let word = record as usize / 64;
            let bit = 1 << (record % 64);
            if self.done[word] & bit == 0 {
                self.done[word] |= bit;
                amount += Amount { n: 1, bytes: self.body_bytes(record..record + 1) };
            }
        }
        while self.done_below < self.n && self.is_done(self.done_below) {
            self.done_below += 1;
        }
        self.count_done(amount.n as u32);
        amount
    }

    /// Grows `done` to cover the records below `end`.
    fn cover(&mut self, end: u32) {
        let words = (end as usize).div_ceil(64);
        if self.done.len() < words {
            let words = words.max((self.n as usize).div_ceil(64));
            let mut longer = std::mem::take(&mut self.done).into_vec();
            longer.resize(words, 0);
            self.done = longer.into_boxed_slice();
        }
    }

    fn count_done(&mut self, n: u32) {
        debug_assert!(n <= self.live, "finished more records than were live");
        self.live -= n;
        if self.live == 0 {
            self.block = None;
            self.done = Box::default();
            self.done_below = self.n;
        }
        if self.done_below + self.live == self.n {
            // All finished records form a prefix again, so the bitmap is not needed.
            self.done = Box::default();
        }
    }

    /// Appends the live parts of `range` to `parts`.
    pub(in crate::queue) fn live_parts(&self, range: &Range<u64>, parts: &mut Vec<Range<u64>>) {
        let records = self.records(range);
        let records = records.start.max(self.done_below)..records.end;
        if self.done.is_empty() {
            if !records.is_empty() {
                push_part(parts, self.position(records.start)..self.position(records.end));
            }
            return;
        }
        for record in records.filter(|record| !self.is_done(*record)) {
            push_part(parts, self.position(record)..self.position(record + 1));
        }
    }

    pub(in crate::queue) fn position(&self, record: u32) -> u64 {
        self.first + u64::from(record)
    }

    /// Returns the range that contains all live positions.
    pub(in crate::queue) fn positions(&self) -> Range<u64> {
        self.first_live()..self.end()
    }

    /// Adds all live positions to `live`.
    pub(super) fn live_positions(&self, live: &mut RangeSet) {
        let mut parts = Vec::new();
        self.live_parts(&self.positions(), &mut parts);
        parts.into_iter().for_each(|part| live.insert(part));
    }

    /// Returns the number of the group commit that wrote the chunk, once it is stored.
    pub(super) fn stored_gcn(&self) -> Option<u64> {
        match self.chunk_ref.as_ref()?.state {
            ChunkState::Stored(gcn) => Some(gcn),
            ChunkState::Writing(_) => None,
        }
    }

    /// Returns the earliest expiry of a paged-out block, unless it has none or is being loaded.
    pub(in crate::queue) fn paged_out_expiry(&self) -> Option<Timestamp> {
        let chunk_ref = self
            .chunk_ref
            .as_ref()
            .filter(|chunk_ref| self.is_paged_out() && !chunk_ref.loading)?;
        (chunk_ref.min_expiry > 0).then_some(Timestamp(chunk_ref.min_expiry))
    }

    pub(in crate::queue) fn memory(&self) -> usize {
        let chunk_ref = self.chunk_ref.as_ref().map_or(0, |chunk_ref| chunk_ref.memory());
        self.block.as_ref().map_or(0, |block| block.memory()) + self.done.len() * 8 + chunk_ref
    }
}

/// Appends a range to an ascending list, merging it with the last one if they touch.
fn push_part(parts: &mut Vec<Range<u64>>, part: Range<u64>) {
    match parts.last_mut() {
        Some(last) if last.end == part.start => last.end = part.end,
        _ => parts.push(part),
    }
}

/// A run of records within one slot.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Piece<'a> {
    pub(in crate::queue) block: &'a Arc<Block>,
    /// The position of the first record.
    pub(in crate::queue) start: u64,
    /// The index of the first record in the block.
    pub(in crate::queue) first: u32,
    pub(in crate::queue) n: u32,
}

impl Piece<'_> {
    pub(in crate::queue) fn records(&self) -> Range<u32> {
        self.first..self.first + self.n
    }

    pub(in crate::queue) fn positions(&self) -> Range<u64> {
        self.start..self.start + u64::from(self.n)
    }

    pub(in crate::queue) fn amount(&self) -> Amount {
        Amount { n: u64::from(self.n), bytes: self.block.body_bytes(self.records()) }
    }
}
