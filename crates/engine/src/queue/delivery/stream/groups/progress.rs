//! What a group has done with the messages after its stored offset, so that a new turn repeats only
//! the unsettled ones. Only the leader knows it; the next leader starts at the stored offset.

use crate::queue::storage::ops::{ReturnCause, ReturnCounts};
use crate::seq::RangeSet;
use std::collections::BTreeMap;
use std::ops::Range;

/// The most runs of a group whose returns are counted, and the most messages that one return
/// counts. Later ones are only marked.
const COUNTED_MAX: usize = 1024;

/// The most runs of equal counts, and of settled messages, that a group without members keeps.
/// Later messages are repeated.
const KEPT_MAX: usize = 8;

#[derive(Debug, Default)]
pub(in crate::queue) struct GroupProgress {
    settled: RangeSet,
    /// The offsets that a member has had without settling them.
    repeats: RangeSet,
    /// By first offset. The runs do not overlap.
    returns: BTreeMap<u64, Run>,
}

/// Consecutive messages with the same counts.
#[derive(Clone, Copy, Debug)]
struct Run {
    end: u64,
    counts: ReturnCounts,
}

/// The state of a message in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum MessageState {
    New,
    Repeat(ReturnCounts),
    Settled,
}

impl GroupProgress {
    /// Returns the state of the first offset of `range`, and the end of those that share it.
    pub(in crate::queue) fn leading_run(&self, range: Range<u64>) -> (u64, MessageState) {
        let start = range.start;
        let (end, is_settled) = self.settled.leading_run(range);
        if is_settled {
            return (end, MessageState::Settled);
        }
        let (end, is_repeat) = self.repeats.leading_run(start..end);
        if !is_repeat {
            return (end, MessageState::New);
        }
        match self.runs_in(start..end).next() {
            Some((run, counts)) if run.start == start => (run.end, MessageState::Repeat(counts)),
            Some((run, _)) => (run.start, MessageState::Repeat(ReturnCounts::default())),
            None => (end, MessageState::Repeat(ReturnCounts::default())),
        }
    }

    /// Returns the end of the oldest run of settled messages, if that contains `from`.
    pub(super) fn settled_from(&self, from: u64) -> Option<u64> {
        self.settled.first().filter(|run| run.contains(&from)).map(|run| run.end)
    }

    pub(super) fn note_settled(&mut self, range: Range<u64>) {
        if !range.is_empty() {
            self.forget_repeats(range.clone());
            self.settled.insert(range);
        }
    }

    /// Marks messages as repeats, and counts their return.
    pub(super) fn note_returned(&mut self, range: Range<u64>, cause: ReturnCause) {
        let end = range.end.min(range.start + COUNTED_MAX as u64);
        let mut at = range.start;
        self.split_run(at);
        self.split_run(end);
        while at < end {
            let gap_end = self.returns.range(at..end).next().map_or(end, |(start, _)| *start);
            let gap = Run { end: gap_end, counts: ReturnCounts::default() };
            let run = self.returns.entry(at).or_insert(gap);
            run.counts.count(cause);
            at = run.end;
        }
        self.keep_counts(COUNTED_MAX);
        self.mark_repeats(range);
    }

    pub(super) fn mark_repeats(&mut self, range: Range<u64>) {
        self.repeats.insert(range);
    }

    pub(super) fn end_of_repeats(&self) -> u64 {
        self.repeats.last().map_or(0, |run| run.end)
    }

    /// Returns the oldest unsettled offset that has come back more than once. A restart of its
    /// consumer returns it only once.
    pub(super) fn first_in_loop(&self) -> Option<u64> {
        self.returns.iter().find(|(_, run)| run.counts.all > 1).map(|(offset, _)| *offset)
    }

    /// Returns the offsets in `range` that have failed more than `limit` times.
    pub(super) fn over_limit(&self, range: Range<u64>, limit: u32) -> RangeSet {
        let mut over = RangeSet::new();
        for (run, counts) in self.runs_in(range) {
            if counts.failed > limit {
                over.insert(run);
            }
        }
        over
    }

    /// Forgets the messages that the stored offset covers.
    pub(super) fn forget_below(&mut self, next: u64) {
        self.forget_repeats(0..next);
        self.settled.remove(0..next);
    }

    /// Shrinks to a fixed size, because no consumer's prefetch accounts for its memory any more.
    pub(super) fn shrink(&mut self) {
        self.merge_runs();
        self.keep_counts(KEPT_MAX);
        let ends = [self.settled.last(), self.repeats.last()];
        let end = ends.into_iter().flatten().map(|run| run.end).max().unwrap_or(0);
        let kept = Vec::from_iter(self.settled.iter().take(KEPT_MAX));
        self.settled = RangeSet::new();
        kept.into_iter().for_each(|run| self.settled.insert(run));
        self.repeats = RangeSet::new();
        self.repeats.insert(0..end);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settled.is_empty() && self.repeats.is_empty()
    }

    fn forget_repeats(&mut self, range: Range<u64>) {
        if self.repeats.remove(range.clone()) > 0 {
            self.split_run(range.start);
            self.split_run(range.end);
            self.returns.extract_if(range, |_, _| true).for_each(drop);
        }
    }

    /// Returns the counted parts of `range`.
    fn runs_in(&self, range: Range<u64>) -> impl Iterator<Item = (Range<u64>, ReturnCounts)> {
        let before = self.returns.range(..range.start).next_back();
        let runs = before.into_iter().chain(self.returns.range(range.clone()));
        runs.map(move |(start, run)| (range.start.max(*start)..range.end.min(run.end), run.counts))
            .filter(|(part, _)| !part.is_empty())
    }

    /// Ensures that no run has offsets on both sides of `at`.
    fn split_run(&mut self, at: u64) {
        if let Some((_, run)) = self.returns.range_mut(..at).next_back()
            && run.end > at
        {
            let rest = *run;
            run.end = at;
            self.returns.insert(at, rest);
        }
    }

    fn merge_runs(&mut self) {
        for (start, run) in std::mem::take(&mut self.returns) {
            match self.returns.values_mut().next_back() {
                Some(last) if last.end == start && last.counts == run.counts => last.end = run.end,
                _ => _ = self.returns.insert(start, run),
            }
        }
    }

    fn keep_counts(&mut self, n: usize) {
        while self.returns.len() > n {
            self.returns.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONCE: MessageState = MessageState::Repeat(ReturnCounts { all: 1, failed: 1 });
    const UNCOUNTED: MessageState = MessageState::Repeat(ReturnCounts { all: 0, failed: 0 });

    #[test]
    fn only_the_oldest_returns_are_counted() {
        let mut progress = GroupProgress::default();
        (1..2000).for_each(|at| progress.note_returned(at..at + 1, ReturnCause::Failure));
        progress.note_returned(0..1, ReturnCause::Failure);
        let runs = [0, 1023, 1024, 2000].map(|from| progress.leading_run(from..3000));
        assert_eq!(runs, [(1, ONCE), (1024, ONCE), (2000, UNCOUNTED), (3000, MessageState::New)]);
    }

    #[test]
    fn one_return_counts_only_its_oldest_messages() {
        let mut progress = GroupProgress::default();
        progress.note_returned(0..2000, ReturnCause::Failure);
        let runs = [5, 1024].map(|from| progress.leading_run(from..3000));
        assert_eq!(runs, [(1024, ONCE), (2000, UNCOUNTED)]);
    }

    #[test]
    fn counts_of_a_whole_prefetch_outlast_the_only_member() {
        let mut progress = GroupProgress::default();
        (10..100).for_each(|at| progress.note_returned(at..at + 1, ReturnCause::Failure));
        progress.shrink();
        progress.note_settled(40..41);
        progress.note_returned(0..40, ReturnCause::Failure);
        progress.note_returned(50..120, ReturnCause::Failure);
        assert_eq!(Vec::from_iter(progress.over_limit(20..200, 1).iter()), [20..40, 50..100]);
        assert_eq!(progress.leading_run(41..200), (50, ONCE));
    }

    #[test]
    fn group_without_members_repeats_what_it_cannot_keep() {
        let mut progress = GroupProgress::default();
        for at in (0..100).step_by(10) {
            progress.note_returned(at..at + 1, ReturnCause::Failure);
            progress.note_settled(at + 1..at + 10);
        }
        progress.shrink();
        let runs = [70, 71, 80].map(|from| progress.leading_run(from..200));
        assert_eq!(runs, [(71, ONCE), (80, MessageState::Settled), (100, UNCOUNTED)]);
        progress.forget_below(100);
        assert!(progress.is_empty());
    }
}
