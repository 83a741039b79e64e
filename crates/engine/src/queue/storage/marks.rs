//! Per-message state of a level: redelivery flags, failures, return counts, parking and
//! annotations. It is sparse, and absent in a level where no message was returned or parked.

use crate::queue::storage::annotations::{Annotations, leading_run};
use crate::queue::storage::ops::{DropReason, ReturnCause, ReturnCounts};
use crate::queue::storage::returns::ReturnRuns;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Default)]
pub(in crate::queue) struct Marks {
    /// Live positions that were delivered before.
    redelivered: RangeSet,
    /// All positions below this one are assumed to have been delivered before.
    redelivered_below: u64,
    /// Live positions with a failed delivery, through `basic.reject` or a closed channel.
    pub(super) failed: RangeSet,
    /// The counts of logged `Return` ops for each live position. Durable.
    returns: ReturnRuns,
    /// The part of those failures that happened in other queues. Durable from format 2 on.
    inherited: BTreeMap<u64, u32>,
    /// Live positions of dead letters that their targets have not confirmed. Durable.
    dead: Vec<(DropReason, RangeSet)>,
    /// Live positions of delayed messages, with their due times. Durable.
    delayed: BTreeMap<u64, Timestamp>,
    pub(in crate::queue) annotations: Annotations,
    /// Live positions that are held while their messages are copied to another queue.
    pub(super) held: RangeSet,
}

impl Marks {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.redelivered_below == 0
            && self.redelivered.is_empty()
            && self.failed.is_empty()
            && self.n_returned() == 0
            && self.delayed.is_empty()
            && self.annotations.is_empty()
            && self.held.is_empty()
            && self.dead.iter().all(|(_, dead)| dead.is_empty())
    }

    pub(super) fn n_delayed(&self) -> usize {
        self.delayed.len()
    }

    /// Returns the number of positions with return counts.
    pub(super) fn n_returned(&self) -> usize {
        self.returns.n_positions() as usize
    }

    /// Returns the number of entries that a checkpoint stores.
    pub(super) fn n_durable(&self) -> usize {
        let n_dead: usize = self.dead.iter().map(|(_, dead)| dead.n_ranges()).sum();
        self.delayed.len() + self.n_returned() + self.inherited.len() + n_dead
    }

    /// Parks positions as dead letters.
    pub(super) fn park_dead(&mut self, range: Range<u64>, reason: DropReason) {
        // No op records the end of a delay, so a follower may still have these marked as delayed.
        self.delayed.extract_if(range.clone(), |_, _| true).for_each(drop);
        match self.dead.iter_mut().find(|(own, _)| *own == reason) {
            Some((_, dead)) => dead.insert(range),
            None => {
                let mut dead = RangeSet::new();
                dead.insert(range);
                self.dead.push((reason, dead));
            }
        }
    }

    /// Parks positions until a due time.
    pub(super) fn park_until(&mut self, range: Range<u64>, until: Timestamp) {
        self.delayed.extend(range.map(|at| (at, until)));
    }

    /// Ends the delay of position `at`.
    pub(super) fn release(&mut self, at: u64) {
        self.delayed.remove(&at);
    }

    /// Returns the reason if position `at` is a parked dead letter.
    pub(in crate::queue) fn death(&self, at: u64) -> Option<DropReason> {
        self.dead.iter().find(|(_, dead)| dead.contains(at)).map(|(reason, _)| *reason)
    }

    /// Returns the first run of `range` that is parked as dead letters for this reason.
    pub(super) fn first_dead(&self, reason: DropReason, range: Range<u64>) -> Option<Range<u64>> {
        let (_, dead) = self.dead.iter().find(|(own, _)| *own == reason)?;
        let mut rest = range;
        while !rest.is_empty() {
            match dead.leading_run(rest.clone()) {
                (end, true) => return Some(rest.start..end),
                (end, false) => rest.start = end,
            }
        }
        None
    }

    /// Returns the due time if position `at` is delayed.
    pub(in crate::queue) fn due(&self, at: u64) -> Option<Timestamp> {
        self.delayed.get(&at).copied()
    }

    pub(in crate::queue) fn held(&self) -> &RangeSet {
        &self.held
    }

    /// Returns the ranges of parked dead letters.
    pub(in crate::queue) fn dead(&self) -> impl Iterator<Item = (DropReason, Range<u64>)> + '_ {
        self.dead.iter().flat_map(|(reason, dead)| dead.iter().map(|range| (*reason, range)))
    }

    /// Returns the delayed positions, lowest first.
    pub(in crate::queue) fn delayed(&self) -> impl Iterator<Item = (u64, Timestamp)> + '_ {
        self.delayed.iter().map(|(at, until)| (*at, *until))
    }

    /// Returns the delayed positions within a range.
    pub(in crate::queue) fn delayed_in(
        &self,
        range: &Range<u64>,
    ) -> impl Iterator<Item = (u64, Timestamp)> {
        self.delayed.range(range.clone()).map(|(at, until)| (*at, *until))
    }

    /// Whether any position of a range is parked or held.
    pub(super) fn has_parked(&self, range: &Range<u64>) -> bool {
        let is_in = |dead: &RangeSet| dead.leading_run(range.clone()) != (range.end, false);
        self.delayed_in(range).next().is_some()
            || is_in(&self.held)
            || self.dead.iter().any(|(_, dead)| is_in(dead))
    }

    /// Returns the dead-letter parts and the delayed parts of a range.
    pub(super) fn parked_parts(&self, range: &Range<u64>) -> [Vec<Range<u64>>; 2] {
        let mut dead = Vec::new();
        for (_, set) in &self.dead {
            let mut at = range.start;
            while at < range.end && !set.is_empty() {
                let (stop, inside) = set.leading_run(at..range.end);
                if inside {
                    dead.push(at..stop);
                }
                at = stop;
            }
        }
        let mut delayed: Vec<Range<u64>> = Vec::new();
        for (at, _) in self.delayed_in(range) {
            match delayed.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                _ => delayed.push(at..at + 1),
            }
        }
        [dead, delayed]
    }

    /// Marks positions as delivered before.
    pub(super) fn redeliver(&mut self, range: Range<u64>) {
        self.redelivered.insert(range.start.max(self.redelivered_below)..range.end);
    }

    /// Marks all positions below `end` as delivered before.
    pub(super) fn redeliver_below(&mut self, end: u64) {
        self.redelivered_below = self.redelivered_below.max(end);
        self.redelivered.remove(0..end);
    }

    /// Returns the end of the leading run of `range` with one redelivery flag, and that flag.
    pub(in crate::queue) fn redelivered(&self, range: Range<u64>) -> (u64, bool) {
        if range.start < self.redelivered_below {
            return (range.end.min(self.redelivered_below), true);
        }
        self.redelivered.leading_run(range)
    }

    /// Returns the ranges from `first` on that were delivered before.
    pub(super) fn all_redelivered(&self, first: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        let below = (first < self.redelivered_below).then_some(first..self.redelivered_below);
        below.into_iter().chain(self.redelivered.iter())
    }

    /// Returns the position after the last one that was delivered before.
    pub(super) fn redelivered_upto(&self) -> u64 {
        self.redelivered.last().map_or(self.redelivered_below, |last| last.end)
    }

    /// Removes the marks of positions that are done. No position below `floor` is live.
    pub(super) fn forget(&mut self, range: Range<u64>, floor: u64) {
        if floor >= self.redelivered_below {
            self.redelivered_below = 0;
        }
        if !self.redelivered.is_empty() {
            self.redelivered.remove(range.clone());
        }
        if !self.failed.is_empty() {
            self.failed.remove(range.clone());
        }
        if !self.held.is_empty() {
            self.held.remove(range.clone());
        }
        for (_, dead) in &mut self.dead {
            dead.remove(range.clone());
        }
        if !self.delayed.is_empty() {
            self.delayed.extract_if(range.clone(), |_, _| true).for_each(drop);
        }
        self.annotations.forget(&range);
        if !self.inherited.is_empty() {
            self.inherited.extract_if(range.clone(), |_, _| true).for_each(drop);
        }
        self.returns.remove(range);
    }

    /// Counts one more return of each position.
    pub(super) fn count_return(&mut self, range: Range<u64>, from: ReturnCause) {
        self.returns.count(range.clone(), from);
        if from == ReturnCause::OtherQueue {
            range.for_each(|at| *self.inherited.entry(at).or_default() += 1);
        }
    }

    /// Sets the return counts of a position.
    pub(super) fn set_returns(&mut self, at: u64, returns: ReturnCounts) {
        self.returns.set(at..at.saturating_add(1), returns);
    }

    /// Sets how many failures of a position happened in other queues.
    pub(super) fn set_inherited(&mut self, at: u64, n: u32) {
        self.inherited.insert(at, n);
    }

    /// Returns the positions with failures in other queues, each with their number.
    pub(super) fn all_inherited(&self) -> impl Iterator<Item = (u64, u32)> + '_ {
        self.inherited.iter().map(|(at, n)| (*at, *n))
    }

    /// Returns the failed deliveries of a position in this queue. A legacy checkpoint does not
    /// tell them from inherited ones, and then its returns here are the bound.
    pub(in crate::queue) fn own_failures(&self, at: u64) -> u32 {
        let returns = self.returns(at);
        let inherited = self.inherited.get(&at).copied();
        returns.failed.saturating_sub(inherited.unwrap_or(0)).min(returns.all)
    }

    /// Returns the end of a leading run of `range` with equal [`Self::own_failures`].
    pub(in crate::queue) fn equal_own_failures(&self, range: Range<u64>) -> u64 {
        let (end, _) = self.returns.leading(range.clone());
        leading_run(&self.inherited, range.start..end).0
    }

    /// Removes the durable marks of positions outside `live`.
    pub(super) fn retain_live(&mut self, live: &RangeSet) {
        let mut gap_start = 0;
        for range in live.iter() {
            self.returns.remove(gap_start..range.start);
            gap_start = range.end;
        }
        self.returns.remove(gap_start..u64::MAX);
        self.inherited.retain(|at, _| live.contains(*at));
        self.delayed.retain(|at, _| live.contains(*at));
        self.annotations.remove(0..u64::MAX, |at| !live.contains(at));
        for (_, dead) in &mut self.dead {
            let all = std::mem::take(dead);
            for range in live.iter() {
                let mut at = range.start;
                while at < range.end && !all.is_empty() {
                    let (stop, inside) = all.leading_run(at..range.end);
                    if inside {
                        dead.insert(at..stop);
                    }
                    at = stop;
                }
            }
        }
    }

    /// Returns the return counts of position `at`.
    pub(in crate::queue) fn returns(&self, at: u64) -> ReturnCounts {
        self.returns.get(at).unwrap_or_default()
    }

    /// Returns the end of the leading run of `range` with equal return counts, and those counts.
    pub(in crate::queue) fn equal_returns(&self, range: Range<u64>) -> (u64, ReturnCounts) {
        let (end, returns) = self.returns.leading(range);
        (end, returns.unwrap_or_default())
    }

    /// Returns the end of the leading run of `range` with an equal number of failed deliveries, and
    /// that number. In a queue that does not count deliveries it is at most 1.
    pub(in crate::queue) fn failures(&self, range: Range<u64>) -> (u64, u16) {
        let (end, returns) = self.equal_returns(range.clone());
        let (end, any) = self.failed.leading_run(range.start..end);
        (end, u16::try_from(returns.failed.max(any.into())).unwrap_or(u16::MAX))
    }

    /// Returns all recorded return counts, lowest position first.
    pub(in crate::queue) fn all_returns(&self) -> impl Iterator<Item = (u64, ReturnCounts)> + '_ {
        self.returns.iter().flat_map(|(range, returns)| range.map(move |at| (at, returns)))
    }
}

/// The kind of a parked message.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) enum Parking {
    /// A dead letter that its targets have yet to confirm.
    Dead(DropReason),
    /// A message that waits for this time.
    Until(Timestamp),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_failure_splits_a_run_of_equal_return_counts() {
        let mut marks = Marks::default();
        marks.count_return(0..5, ReturnCause::Failure);
        marks.set_inherited(2, 1);
        assert_eq!([1, 2, 3].map(|at| marks.own_failures(at)), [1, 0, 1]);
        assert_eq!([0, 2, 3, 5].map(|at| marks.equal_own_failures(at..9)), [2, 3, 5, 9]);
    }
}
