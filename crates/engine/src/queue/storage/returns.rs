//! [`ReturnRuns`]: the return counts of a level's messages, as runs of equal counts. A client that
//! leaves can return millions of messages at once.

use crate::queue::storage::ops::{ReturnCause, ReturnCounts};
use std::collections::BTreeMap;
use std::ops::Range;

/// *Invariant:* runs are not empty and do not overlap, and adjacent ones have different counts.
#[derive(Debug, Default)]
pub(super) struct ReturnRuns {
    /// The end and the counts of each run, by its first position.
    runs: BTreeMap<u64, (u64, ReturnCounts)>,
    n_positions: u64,
}

impl ReturnRuns {
    pub(super) fn n_positions(&self) -> u64 {
        self.n_positions
    }

    pub(super) fn get(&self, at: u64) -> Option<ReturnCounts> {
        self.run_at(at).map(|(_, counts)| counts)
    }

    /// Returns the end of the leading run of `range`, and its counts if it has any.
    pub(super) fn leading(&self, range: Range<u64>) -> (u64, Option<ReturnCounts>) {
        match self.run_at(range.start) {
            Some((end, counts)) => (range.end.min(end), Some(counts)),
            None => (self.runs.range(range.clone()).next().map_or(range.end, |(at, _)| *at), None),
        }
    }

    /// Returns the end and the counts of the run that contains a position.
    fn run_at(&self, at: u64) -> Option<(u64, ReturnCounts)> {
        let (_, &(end, counts)) = self.runs.range(..=at).next_back()?;
        if end > at { Some((end, counts)) } else { None }
    }

    /// Returns all runs, lowest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Range<u64>, ReturnCounts)> + '_ {
        self.runs.iter().map(|(start, (end, counts))| (*start..*end, *counts))
    }

    /// Counts one more return of each position.
    pub(super) fn count(&mut self, mut range: Range<u64>, cause: ReturnCause) {
        while !range.is_empty() {
            let (end, counts) = self.leading(range.clone());
            let mut counts = counts.unwrap_or_default();
            counts.count(cause);
            self.set(range.start..end, counts);
            range.start = end;
        }
    }

    pub(super) fn set(&mut self, range: Range<u64>, counts: ReturnCounts) {
        if range.is_empty() {
            return;
        }
        self.remove(range.clone());
        self.n_positions += range.end - range.start;
        let Range { mut start, mut end } = range;
        if let Some((before, run)) = self.runs.range(..start).next_back()
            && *run == (start, counts)
        {
            start = *before;
        }
        if let Some(&(after, next)) = self.runs.get(&end)
            && next == counts
        {
            self.runs.remove(&end);
            end = after;
        }
        self.runs.insert(start, (end, counts));
    }

    pub(super) fn remove(&mut self, range: Range<u64>) {
        while !range.is_empty()
            && let Some((&start, &(end, counts))) = self.runs.range(..range.end).next_back()
            && end > range.start
        {
            self.n_positions -= end.min(range.end) - start.max(range.start);
            if start < range.start {
                self.runs.insert(start, (range.start, counts));
            } else {
                self.runs.remove(&start);
            }
            if end > range.end {
                self.runs.insert(range.end, (end, counts));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn runs_equal_one_entry_per_position_and_are_as_few_as_possible(
            steps in prop::collection::vec((0..3_u8, 0..40_u64, 0..20_u64), 0..30),
        ) {
            let (mut runs, mut model) = (ReturnRuns::default(), BTreeMap::<_, ReturnCounts>::new());
            for (kind, start, len) in steps {
                let range = start..start + len;
                if kind == 0 {
                    runs.remove(range.clone());
                    model.retain(|at, _| !range.contains(at));
                } else {
                    let cause = if kind == 1 { ReturnCause::Consumer } else { ReturnCause::OtherQueue };
                    runs.count(range.clone(), cause);
                    range.for_each(|at| model.entry(at).or_default().count(cause));
                }
                prop_assert_eq!(runs.n_positions(), model.len() as u64);
                for at in 0..60 {
                    let counts = model.get(&at).copied();
                    let end = (at..60).find(|next| model.get(next).copied() != counts);
                    prop_assert_eq!(runs.leading(at..60), (end.unwrap_or(60), counts));
                    prop_assert_eq!(runs.get(at), counts);
                }
            }
        }
    }
}
