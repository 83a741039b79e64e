//! Stream retention: removes whole segments by size or age, oldest first, and never the open
//! segment.
//!
//! Segments are derived from publishes. Checkpoints store them; see [`stored`].
// rabbitmq: retention of streams

mod stored;

use crate::settings::StreamSettings;
use crate::time::Timestamp;
use std::collections::VecDeque;

pub(in crate::queue) use stored::Batch;

/// A range of a stream that is removed as a unit.
#[derive(Clone, Copy, Debug, Default)]
struct Segment {
    /// The position of its first message.
    first: u64,
    bytes: u64,
    /// The arrival time of its last message, or a slightly later time.
    last_at: Timestamp,
}

/// The segments of a stream.
#[derive(Debug, Default)]
pub(in crate::queue) struct Segments {
    /// The full segments, oldest first.
    full: VecDeque<Segment>,
    /// The segment being filled.
    open: Segment,
    /// The total size of all segments.
    bytes: u64,
    /// The first position of the most recently published batch.
    last_batch: u64,
}

impl Segments {
    pub(super) fn last_batch(&self) -> u64 {
        self.last_batch
    }

    /// Returns the number of segments, including the open one.
    pub(in crate::queue) fn count(&self) -> u64 {
        self.full.len() as u64 + 1
    }

    /// Accounts for appended messages, first closing the open segment if it is full.
    pub(in crate::queue) fn appended(
        &mut self,
        first: u64,
        bytes: u64,
        at: Timestamp,
        segment_bytes: u64,
    ) {
        if self.open.bytes > 0 && self.open.bytes >= segment_bytes {
            self.full.push_back(std::mem::take(&mut self.open));
        }
        if self.open.bytes == 0 {
            self.open.first = first;
        }
        self.open.bytes += bytes;
        self.open.last_at = at;
        self.bytes += bytes;
        self.last_batch = first;
    }

    /// Returns the end position of the full segment at index `at`.
    fn end(&self, at: usize) -> u64 {
        self.full.get(at + 1).unwrap_or(&self.open).first
    }

    /// Removes the full segments that end at or before position `end`.
    pub(in crate::queue) fn truncated(&mut self, end: u64) {
        while !self.full.is_empty() && self.end(0) <= end {
            self.bytes -= self.full.pop_front().map_or(0, |gone| gone.bytes);
        }
    }

    /// Returns the position up to which messages must be removed, if any.
    pub(in crate::queue) fn excess(
        &self,
        settings: &StreamSettings,
        now: Timestamp,
    ) -> Option<u64> {
        // rabbitmq: size is checked when a segment fills, before the next one has any messages
        let mut kept = self.bytes - self.open.bytes;
        let goes = |segment: &&Segment| {
            let too_much = settings.max_bytes.is_some_and(|max| kept > max);
            let too_old = settings.max_age.is_some_and(|age| segment.last_at.plus(age) <= now);
            kept -= segment.bytes;
            too_much || too_old
        };
        let n = self.full.iter().take_while(goes).count();
        n.checked_sub(1).map(|last| self.end(last))
    }

    /// Returns the time at which the oldest full segment exceeds the maximum age.
    pub(in crate::queue) fn deadline(&self, settings: &StreamSettings) -> Option<Timestamp> {
        Some(self.full.front()?.last_at.plus(settings.max_age?))
    }
}
