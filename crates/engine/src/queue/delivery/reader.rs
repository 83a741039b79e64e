//! The position from which a consumer reads a stream. Hot path.

use crate::ids::SeqRange;
use crate::limits::STREAM_SCAN_RECORDS;
use crate::queue::features::stream::{LEVEL, StreamFilter, StreamOffset};
use crate::queue::log::Log;
use crate::queue::ranges::positions;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::slot::Piece;
use crate::time::Timestamp;
use std::ops::Range;

/// A stream consumer's read position.
#[derive(Debug, Default)]
pub(in crate::queue) struct Reader {
    /// The next position to examine.
    pub(in crate::queue) next: u64,
    /// Its client has any deliveries below this position from an earlier leader, and they use no
    /// prefetch. It is 0 in a group, whose members resume with their deliveries.
    pub(in crate::queue) counted_from: u64,
    /// The records that it has skipped since its last delivery.
    pub(in crate::queue) n_skipped: u64,
    /// Messages that arrived before this time are skipped, up to this position, which was the end
    /// of the stream when the consumer subscribed.
    since: Option<(Timestamp, u64)>,
    /// Whether it is a member of a group that may not read now.
    pub(in crate::queue) is_held: bool,
}

impl Reader {
    /// Creates the reader for a new consumer.
    pub(in crate::queue) fn new(from: StreamOffset, log: &Log, now: Timestamp) -> Self {
        let (first, _) = log.offsets();
        let level = log.messages.level(LEVEL);
        // Messages that are not yet durable count as future messages.
        let end = level.map_or(0, |level| level.visible());
        // Such a reader starts at the last block that began before the time.
        let since = |since| {
            let next = level.map_or(end, |level| level.position_before(since));
            Self { next, since: Some((since, end)), ..Self::default() }
        };
        let next = match from {
            StreamOffset::First => first,
            StreamOffset::Last => {
                let last_batch = log.tables.stream().map_or(first, |it| it.segments.last_batch());
                last_batch.clamp(first, end.max(first))
            }
            StreamOffset::Next => end,
            StreamOffset::At(offset) => offset.max(first),
            StreamOffset::Since(time) => return since(time),
            StreamOffset::Ago(ms) => return since(Timestamp(now.0.saturating_sub(ms))),
        };
        Self { next, ..Self::default() }
    }

    pub(in crate::queue) fn next(&self) -> u64 {
        self.next
    }

    /// Returns how many of the deliveries in `range` count towards its prefetch.
    pub(in crate::queue) fn n_counted(&self, range: SeqRange) -> u32 {
        let n_after = positions(range).end.saturating_sub(self.counted_from);
        u32::try_from(n_after).unwrap_or(u32::MAX).min(range.n)
    }

    /// Returns the positions that it has skipped since its last delivery.
    pub(in crate::queue) fn skipped(&self) -> Range<u64> {
        self.next.saturating_sub(self.n_skipped)..self.next
    }

    /// Returns the number of readable positions that it has yet to examine; 0 while it is held.
    pub(in crate::queue) fn n_ahead(&self, messages: &Messages) -> u64 {
        if self.is_held {
            return 0;
        }
        let ahead =
            |level: &Level| Some(level.visible().saturating_sub(level.live_from(self.next)?));
        messages.level(LEVEL).and_then(ahead).unwrap_or(0)
    }

    /// Returns how many leading records of a piece to skip, and how many after them, up to `n`, to
    /// deliver.
    pub(in crate::queue) fn select(
        &mut self,
        piece: &Piece<'_>,
        n: u32,
        filter: Option<&StreamFilter>,
    ) -> (u32, u32) {
        if self.since.is_some_and(|(_, end)| piece.start >= end) {
            self.since = None;
        }
        let block = piece.block;
        if self.since.is_none() && filter.is_none() && block.holes() == 0 {
            return (0, n);
        }
        let since = self.since;
        let wanted = |at: &u32| {
            let position = piece.start + u64::from(at - piece.first);
            let early = since.is_some_and(|(since, end)| {
                position < end && block.arrived_at(*at).is_some_and(|came| came < since)
            });
            !early
                && !block.is_hole(*at)
                && filter.is_none_or(|filter| filter.wants(&block.record(*at)))
        };
        let all = piece.first..piece.first + piece.n.min(STREAM_SCAN_RECORDS);
        let skipped = all.clone().take_while(|at| !wanted(at)).count() as u32;
        let rest = all.start + skipped..all.end;
        (skipped, rest.take_while(wanted).take(n as usize).count() as u32)
    }
}
