//! The offsets and times of a stream's messages: where a start lies, and how far a reader lags.

use super::references::StoredOffset;
use super::{LEVEL, Segments, offsets};
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::tracking::{OffsetLag, Reference, Start, StreamStats};
use crate::time::Timestamp;

/// A view of the messages that readers can see.
pub(in crate::queue) struct Extent<'a> {
    /// `None` until the first publish.
    level: Option<&'a Level>,
    segments: &'a Segments,
    first: u64,
    end: u64,
}

/// The position of a message that must be loaded first.
pub(in crate::queue) struct PagedOut(pub(in crate::queue) u64);

impl<'a> Extent<'a> {
    pub(in crate::queue) fn new(messages: &'a Messages, segments: &'a Segments) -> Self {
        let level = messages.level(LEVEL);
        let (first, _) = offsets(messages);
        Self { level, segments, first, end: level.map_or(0, Level::visible).max(first) }
    }

    pub(in crate::queue) fn stats(&self) -> StreamStats {
        let Self { first, end, .. } = *self;
        let has_messages = first < end;
        StreamStats {
            first,
            last_batch: self.last_batch(),
            end,
            first_at: if has_messages { self.arrival(first) } else { None },
            last_at: has_messages.then(|| self.segments.last_at()),
        }
    }

    /// Returns the offset of a start.
    pub(in crate::queue) fn resolve(&self, start: Start) -> Result<u64, PagedOut> {
        Ok(match start {
            Start::First => self.first,
            Start::Last => self.last_batch(),
            Start::Next => self.end,
            // A new leader may still hide messages that the previous one has delivered.
            Start::Offset(offset) => offset.min(self.level.map_or(0, Level::next)).max(self.first),
            Start::Time(time) => self.first_since(time)?.clamp(self.first, self.end),
        })
    }

    pub(in crate::queue) fn lag(
        &self,
        reference: &Reference,
        offset: StoredOffset,
        now: Timestamp,
    ) -> OffsetLag {
        let next = offset.next().clamp(self.first, self.end);
        let oldest = if next < self.end { self.arrival(next) } else { None };
        OffsetLag {
            reference: reference.clone(),
            offset: offset.0,
            lag: self.end - next,
            lag_ms: oldest.map_or(0, |arrival| now.since(arrival)),
        }
    }

    /// While the last batch is hidden, the last visible message stands for it.
    fn last_batch(&self) -> u64 {
        self.segments.last_batch().min(self.end.saturating_sub(1)).max(self.first)
    }

    fn first_since(&self, time: Timestamp) -> Result<u64, PagedOut> {
        let Some(level) = self.level.filter(|level| time <= level.last_arrival) else {
            return Ok(self.end);
        };
        // The message is in the last block that began before the time, or it begins the next.
        let from = level.position_before(time);
        let Some(slot) = level.slot(from).filter(|slot| slot.is_live() && slot.arrived_at() < time)
        else {
            return Ok(from);
        };
        let piece = slot.piece(slot.positions()).ok_or(PagedOut(from))?;
        let is_early = |at: &u32| piece.block.arrived_at(*at).is_none_or(|came| came < time);
        Ok(piece.start + piece.records().take_while(is_early).count() as u64)
    }

    /// Returns the arrival time of a message, or that of its block if it is paged out.
    fn arrival(&self, offset: u64) -> Option<Timestamp> {
        let level = self.level?;
        let piece = level.piece(offset..offset + 1);
        piece.and_then(|it| it.block.arrived_at(it.first)).or_else(|| level.arrived_at(offset))
    }
}
