//! Lists a stream's segments for its checkpoints, and rebuilds them in recovery.
//!
//! Messages after the checkpoint are accounted for from their replayed ops, or else estimated from
//! their blocks.

use super::Segment;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::Seq;
use crate::limits::STREAM_SEGMENTS_STORED_MAX;
use crate::queue::features::stream;
use crate::queue::features::stream::{LEVEL, Segments};
use crate::queue::storage::checkpoint::parts::{StoredSegment, StoredSegments};
use crate::queue::storage::legacy;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::record;
use crate::settings::StreamSettings;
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
    /// Returns the stored form for a stream whose next position is `next`.
    pub(in crate::queue) fn stored(&self, next: u64) -> StoredSegments {
        let per_entry = self.full.len().div_ceil(STREAM_SEGMENTS_STORED_MAX);
        let mut segments = Vec::new();
        let mut bytes = 0;
        for (at, Segment { bytes: own, last_at, .. }) in self.full.iter().copied().enumerate() {
            bytes += own;
            if (at + 1).is_multiple_of(per_entry) || at + 1 == self.full.len() {
                let bytes = std::mem::take(&mut bytes);
                segments.push(StoredSegment { end: self.end(at), bytes, last_at });
            }
        }
        let Segment { first, bytes, last_at } = self.open;
        segments.extend((bytes > 0).then_some(StoredSegment { end: next, bytes, last_at }));
        let is_inside = bytes > 0 && self.last_batch > first;
        StoredSegments { segments, last_batch: if is_inside { self.last_batch } else { 0 } }
    }

    /// Rebuilds the segments after recovery, from the checkpoint and the replayed publishes.
    pub(in crate::queue) fn recover(
        stored: Option<StoredSegments>,
        replayed: &[Batch],
        messages: &mut Messages,
        settings: &StreamSettings,
        format: QueueFormat,
        now: Timestamp,
    ) -> Self {
        let mut segments = Self::default();
        let (first, next) = stream::offsets(messages);
        let Some(level) = messages.level_mut(LEVEL) else { return segments };
        let marks = level.marks.take();
        let counts = marks.iter().flat_map(|marks| marks.all_returns());
        let stored = stored.unwrap_or_else(|| legacy::segments_in(counts));
        let mut end = segments.restore(first, stored);
        segments.opened_at = level.arrived_at(segments.open.first).unwrap_or(now);
        for Batch { positions, bytes, at } in replayed {
            if positions.start >= end && positions.end <= next {
                segments.estimate(level, end..positions.start, settings, format, *at);
                segments.appended(positions.start, *bytes, *at, settings, format);
                end = positions.end;
            }
        }
        segments.estimate(level, end..next, settings, format, now);
        segments
    }

    /// Restores the segments of a stream that now starts at `first`. Returns the position after the
    /// last one.
    fn restore(&mut self, mut first: u64, stored: StoredSegments) -> u64 {
        for StoredSegment { end, bytes, last_at } in stored.segments {
            // Retention has removed the segment since the checkpoint.
            if end <= first {
                continue;
            }
            let before = std::mem::replace(&mut self.open, Segment { first, bytes, last_at });
            self.full.extend((before.bytes > 0).then_some(before));
            self.bytes += bytes;
            self.last_batch = stored.last_batch.max(first);
            first = end;
        }
        first
    }

    /// Accounts for messages of which only the blocks are known, as one batch per block.
    fn estimate(
        &mut self,
        level: &Level,
        range: Range<u64>,
        settings: &StreamSettings,
        format: QueueFormat,
        now: Timestamp,
    ) {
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
            self.appended(part.start, bytes, last_at, settings, format);
        }
    }
}
