//! When a client last made progress ahead of each of its deliveries.

use std::collections::VecDeque;

use leveret_model::Timestamp;

/// The times at which deliveries were settled or kept alive.
///
/// *Invariant:* tags and times both ascend. A step for a lower tag replaces those above it, because
/// it concerns all deliveries that they concern.
#[derive(Debug, Default)]
pub(super) struct Progress {
    steps: VecDeque<(u64, Timestamp)>,
}

impl Progress {
    /// Records progress with the delivery `tag`, and forgets the steps before `since`. Steps of
    /// the same time merge, so the caller bounds their number by rounding `at`.
    pub(super) fn note(&mut self, tag: u64, at: Timestamp, since: Timestamp) {
        while self.steps.pop_back_if(|(last, _)| *last >= tag).is_some() {}
        while self.steps.pop_front_if(|(_, first)| *first < since).is_some() {}
        if self.steps.back().is_none_or(|(_, last)| *last < at) {
            self.steps.push_back((tag, at));
        }
    }

    /// Returns the time of the last progress with a delivery before `tag`.
    pub(super) fn before(&self, tag: u64) -> Option<Timestamp> {
        let n = self.steps.partition_point(|(earlier, _)| *earlier < tag);
        Some(self.steps[n.checked_sub(1)?].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_concerns_only_later_deliveries() {
        let mut progress = Progress::default();
        for (tag, at) in [(2, 10), (6, 20), (4, 30)] {
            progress.note(tag, Timestamp(at), Timestamp(0));
        }
        let times = [1, 3, 5, 7].map(|tag| progress.before(tag).map(|at| at.0));
        assert_eq!(times, [None, Some(10), Some(30), Some(30)]);
    }

    #[test]
    fn steps_are_bounded_by_their_times() {
        let mut progress = Progress::default();
        for tag in 1000..10_000 {
            progress.note(tag, Timestamp(tag / 10), Timestamp(tag / 10 - 100));
            assert!(progress.steps.len() <= 101);
        }
    }
}
