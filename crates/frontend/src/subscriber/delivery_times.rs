//! The times of a channel's unacknowledged deliveries, to the second. Hot path: a run of deliveries
//! costs one comparison, except for the first in each second.

use leveret_model::Timestamp;
use std::ops::Range;

/// The time for which deliveries share a mark, in milliseconds.
const MARK_MS: u64 = 1000;

/// The first delivery tag and the time of each second with deliveries, in ascending order. Its size
/// is bounded by a multiple of the deliveries that are held.
#[derive(Debug, Default)]
pub(super) struct DeliveryTimes {
    marks: Vec<(u64, Timestamp)>,
    next_mark: Timestamp,
}

impl DeliveryTimes {
    /// Whether a delivery at `now` needs [`Self::mark`].
    #[inline]
    pub(super) fn is_due(&self, now: Timestamp) -> bool {
        now >= self.next_mark
    }

    /// Records that `tag` is delivered at `now`. Before the list grows, it drops the marks for
    /// whose tags `is_held` is false.
    pub(super) fn mark(&mut self, tag: u64, now: Timestamp, is_held: impl Fn(Range<u64>) -> bool) {
        if self.marks.len() == self.marks.capacity() {
            let mut n_kept = 0;
            for at in 0..self.marks.len() {
                let end = self.marks.get(at + 1).map_or(tag, |(next, _)| *next);
                if is_held(self.marks[at].0..end) {
                    self.marks[n_kept] = self.marks[at];
                    n_kept += 1;
                }
            }
            self.marks.truncate(n_kept);
            // With this much room, a pass costs constant time per mark.
            self.marks.reserve(n_kept);
        }
        self.marks.push((tag, now));
        self.next_mark = now.plus(MARK_MS);
    }

    /// Returns the time of a delivery that is held or is being settled.
    pub(super) fn of(&self, tag: u64) -> Timestamp {
        let n = self.marks.partition_point(|(first, _)| *first <= tag);
        let Some(at) = n.checked_sub(1) else { unreachable!("a held delivery has a mark") };
        self.marks[at].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_held_delivery_keeps_its_time_and_not_the_marks_after_it() {
        let mut times = DeliveryTimes::default();
        for tag in 1..10_000 {
            assert!(times.is_due(Timestamp(tag * MARK_MS)));
            times.mark(tag, Timestamp(tag * MARK_MS), |tags| tags.contains(&7));
        }
        assert_eq!((times.of(7), times.of(9_999)), (Timestamp(7_000), Timestamp(9_999_000)));
        assert!(times.marks.capacity() <= 8 && !times.is_due(Timestamp(9_999_999)));
    }
}
