//! Stores a stream's segments in its checkpoints, and rebuilds them in recovery. Chunks cannot
//! serve for that, because they merge batches across segment boundaries.
//!
//! A stream counts no returns, so the entries take the place of the return counts. Release 0.1.0
//! accepts them there and carries them along.
//!
//! | position | first number | second number |
//! |---|---|---|
//! | the last of a segment | its bytes | its last arrival in seconds since the epoch, rounded up |
//! | the one before the last batch, unless a segment ends there | 0 | 0 |
//!
//! Later messages are accounted for from their replayed ops, or else estimated from their blocks.

use super::{LEVEL, Segment, Segments};
use crate::block::Block;
use crate::ids::Seq;
use crate::limits::STREAM_SEGMENTS_STORED_MAX;
use crate::queue::Queue;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::ReturnCounts;
use crate::record;
use crate::time::Timestamp;
use std::ops::Range;

/// A publish to a stream that recovery has replayed.
#[derive(Debug)]
pub(in crate::queue) struct Batch {
    positions: Range<u64>,
    bytes: u64,
    at: Timestamp,
}

impl Batch {
    /// Describes a publish, or returns `None` if its records lack a stream's arrival times.
    pub(in crate::queue) fn of(first: Seq, at: Timestamp, block: &Block) -> Option<Self> {
        let last = block.len().checked_sub(1)?;
        let positions = first.index()..first.index() + u64::from(block.len());
        let bytes = block.total_bytes() as u64;
        (block.arrived_at(last) == Some(at)).then_some(Self { positions, bytes, at })
    }
}

impl Segments {
    /// Returns the checkpoint entries, by position, of a stream whose next position is `next`.
    pub(in crate::queue) fn entries(&self, next: u64) -> Vec<(u64, ReturnCounts)> {
        let entry = |end: u64, bytes: u64, last_at: Timestamp| {
            let saturated = |n| u32::try_from(n).unwrap_or(u32::MAX);
            let (all, failed) = (saturated(bytes), saturated(last_at.0.div_ceil(1000)));
            (end.saturating_sub(1), ReturnCounts { all, failed })
        };
        let per_entry = self.full.len().div_ceil(STREAM_SEGMENTS_STORED_MAX);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (at, segment) in self.full.iter().enumerate() {
            bytes += segment.bytes;
            if (at + 1).is_multiple_of(per_entry) || at + 1 == self.full.len() {
                entries.push(entry(self.end(at), std::mem::take(&mut bytes), segment.last_at));
            }
        }
        if self.open.bytes > 0 {
            if self.last_batch > self.open.first {
                entries.push(entry(self.last_batch, 0, Timestamp(0)));
            }
            entries.push(entry(next, self.open.bytes, self.open.last_at));
        }
        entries
    }

    /// Restores the entries of a stream that starts at `first`. Returns the position after the
    /// last segment.
    fn restore(
        &mut self,
        mut first: u64,
        entries: impl Iterator<Item = (u64, ReturnCounts)>,
    ) -> u64 {
        let mut last_batch = 0;
        for (last, ReturnCounts { all: bytes, failed: seconds }) in entries {
            if bytes == 0 {
                last_batch = last + 1;
                continue;
            }
            let last_at = Timestamp(u64::from(seconds) * 1000);
            let segment = Segment { first, bytes: bytes.into(), last_at };
            let before = std::mem::replace(&mut self.open, segment);
            self.full.extend((before.bytes > 0).then_some(before));
            self.bytes += segment.bytes;
            self.last_batch = last_batch.max(first);
            first = last + 1;
        }
        first
    }

    /// Accounts for messages of which only the blocks are known, as one batch per block.
    fn estimate(&mut self, level: &Level, range: Range<u64>, segment_bytes: u64, now: Timestamp) {
        if range.is_empty() {
            return;
        }
        let from = level.live_from(range.start).unwrap_or(range.end);
        let mut slots = level.slots_from(from).filter(|slot| slot.is_live()).peekable();
        while let Some(slot) = slots.next_if(|slot| slot.first() < range.end) {
            let part = from.max(slot.first_live())..range.end.min(slot.end());
            if part.is_empty() {
                continue;
            }
            let amount = slot.amount(&part);
            let bytes = amount.bytes + amount.n * record::HEAD as u64;
            // A block's messages arrived no later than the next block's first.
            let last_at = slots.peek().map_or(now, |next| next.arrived_at());
            self.appended(part.start, bytes, last_at, segment_bytes);
        }
    }
}

impl Queue {
    /// Rebuilds the segments after recovery, from the checkpoint's entries and the replayed
    /// publishes.
    pub(in crate::queue) fn recover_segments(&mut self, replayed: &[Batch], now: Timestamp) {
        let Some(settings) = self.settings.stream.as_deref().copied() else { return };
        let (mut segments, (mut end, next)) = (Segments::default(), self.offsets());
        if let Some(level) = self.level_index(LEVEL).and_then(|at| self.levels.get_mut(at)) {
            if let Some(marks) = level.marks.take() {
                end = segments.restore(end, marks.all_returns());
            }
            for Batch { positions, bytes, at } in replayed {
                if positions.start >= end && positions.end <= next {
                    segments.estimate(level, end..positions.start, settings.segment_bytes, *at);
                    segments.appended(positions.start, *bytes, *at, settings.segment_bytes);
                    end = positions.end;
                }
            }
            segments.estimate(level, end..next, settings.segment_bytes, now);
        }
        self.stream = Some(Box::new(segments));
    }
}
