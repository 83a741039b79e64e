//! Stream retention: removes whole segments by size or age, oldest first. The open segment is
//! closed when it is full or spans the maximum age, and is removed only by age. Below feature
//! level 3 it does not age, as in the releases to which the broker can still go back.
//!
//! Segments are derived from publishes. Checkpoints store them; see [`stored`].
// rabbitmq: retention of streams

mod stored;

use crate::format::QueueFormat;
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
    /// The arrival time of the first message in the open segment.
    opened_at: Timestamp,
    /// The total size of all segments.
    bytes: u64,
    /// The first position of the most recently published batch.
    last_batch: u64,
}

impl Segments {
    pub(in crate::queue) fn last_batch(&self) -> u64 {
        self.last_batch
    }

    /// Returns the arrival time of the last message.
    pub(super) fn last_at(&self) -> Timestamp {
        self.open.last_at
    }

    /// Returns the number of segments, including the open one.
    pub(in crate::queue) fn count(&self) -> u64 {
        self.full.len() as u64 + 1
    }

    /// Accounts for appended messages, first closing the open segment if it is full or old.
    pub(in crate::queue) fn appended(
        &mut self,
        first: u64,
        bytes: u64,
        at: Timestamp,
        settings: &StreamSettings,
        format: QueueFormat,
    ) {
        let is_old = open_segment_ages(format)
            && settings.max_age.is_some_and(|age| at.since(self.opened_at) >= age);
        if self.open.bytes > 0 && (self.open.bytes >= settings.segment_bytes || is_old) {
            self.full.push_back(std::mem::take(&mut self.open));
        }
        if self.open.bytes == 0 {
            (self.open.first, self.opened_at) = (first, at);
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

    /// Accounts for the removal of the messages before `end`, in a stream whose next position is
    /// `next`. A segment that is cut keeps its share of the bytes.
    pub(in crate::queue) fn truncated(&mut self, end: u64, next: u64) {
        while !self.full.is_empty() && self.end(0) <= end {
            self.bytes -= self.full.pop_front().map_or(0, |gone| gone.bytes);
        }
        let oldest_end = if self.full.is_empty() { next } else { self.end(0) };
        let oldest = self.full.front_mut().unwrap_or(&mut self.open);
        if end >= oldest_end {
            self.bytes -= std::mem::take(&mut oldest.bytes);
        } else if end > oldest.first {
            let n_kept = oldest_end - end;
            let n_all = oldest_end - oldest.first;
            let kept =
                (u128::from(oldest.bytes) * u128::from(n_kept)).div_ceil(n_all.into()) as u64;
            self.bytes -= oldest.bytes - kept;
            (oldest.first, oldest.bytes) = (end, kept);
        }
    }

    /// Returns the position up to which messages must be removed, if any, in a stream whose next
    /// position is `next`.
    pub(in crate::queue) fn excess(
        &self,
        settings: &StreamSettings,
        format: QueueFormat,
        next: u64,
        now: Timestamp,
    ) -> Option<u64> {
        let is_too_old = |segment: &Segment| {
            settings.max_age.is_some_and(|age| segment.last_at.plus(age) <= now)
        };
        // rabbitmq: size is checked when a segment fills, before the next one has any messages
        let mut kept = self.bytes - self.open.bytes;
        let goes = |segment: &&Segment| {
            let too_much = settings.max_bytes.is_some_and(|max| kept > max);
            kept -= segment.bytes;
            too_much || is_too_old(segment)
        };
        let n = self.full.iter().take_while(goes).count();
        let has_aged = open_segment_ages(format) && self.open.bytes > 0 && is_too_old(&self.open);
        if n == self.full.len() && has_aged {
            return Some(next);
        }
        n.checked_sub(1).map(|last| self.end(last))
    }

    /// Returns the time at which the oldest segment exceeds the maximum age.
    pub(in crate::queue) fn deadline(
        &self,
        settings: &StreamSettings,
        format: QueueFormat,
    ) -> Option<Timestamp> {
        let oldest =
            self.full.front().or_else(|| open_segment_ages(format).then_some(&self.open))?;
        (oldest.bytes > 0).then_some(oldest.last_at.plus(settings.max_age?))
    }
}

fn open_segment_ages(format: QueueFormat) -> bool {
    format >= QueueFormat::V3
}
