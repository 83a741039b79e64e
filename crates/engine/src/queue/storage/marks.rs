//! What is remembered of single messages that came back to a level: delivered before, failed
//! before, how often. Sparse; a level in which nothing came back has none.

use crate::queue::storage::ops::{DropReason, ReturnCause, ReturnCounts};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Default)]
pub(in crate::queue) struct Marks {
    /// Live positions that were delivered before.
    redelivered: RangeSet,
    /// All positions below it were delivered before, for all that is known.
    redelivered_below: u64,
    /// Live positions with a failed delivery: by `basic.reject`, or a channel that closed.
    pub(in crate::queue) failed: RangeSet,
    /// How often a live position came back by a logged Return. Lasting.
    returns: BTreeMap<u64, ReturnCounts>,
    /// Live positions of dead letters that their targets do not have yet. Lasting.
    dead: Vec<(DropReason, RangeSet)>,
    /// Live positions that wait for their next try, and until when. Lasting.
    delayed: BTreeMap<u64, Timestamp>,
}

impl Marks {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.redelivered_below == 0
            && self.redelivered.is_empty()
            && self.failed.is_empty()
            && self.returns.is_empty()
            && self.delayed.is_empty()
            && self.dead.iter().all(|(_, dead)| dead.is_empty())
    }

    /// Holds positions that died.
    pub(in crate::queue) fn park_dead(&mut self, range: Range<u64>, reason: DropReason) {
        // No op says that they have stopped waiting.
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

    /// Holds positions for their next try.
    pub(in crate::queue) fn park_until(&mut self, range: Range<u64>, until: Timestamp) {
        self.delayed.extend(range.map(|at| (at, until)));
    }

    /// The position at `at` does not wait any more.
    pub(in crate::queue) fn release(&mut self, at: u64) {
        self.delayed.remove(&at);
    }

    /// What the position at `at` died of, if it is held.
    pub(in crate::queue) fn death(&self, at: u64) -> Option<DropReason> {
        self.dead.iter().find(|(_, dead)| dead.contains(at)).map(|(reason, _)| *reason)
    }

    /// Until when the position at `at` waits, if it does.
    pub(in crate::queue) fn due(&self, at: u64) -> Option<Timestamp> {
        self.delayed.get(&at).copied()
    }

    /// The stretches of dead positions.
    pub(in crate::queue) fn dead(&self) -> impl Iterator<Item = (DropReason, Range<u64>)> + '_ {
        self.dead.iter().flat_map(|(reason, dead)| dead.iter().map(|range| (*reason, range)))
    }

    /// The positions that wait, lowest first.
    pub(in crate::queue) fn delayed(&self) -> impl Iterator<Item = (u64, Timestamp)> + '_ {
        self.delayed.iter().map(|(at, until)| (*at, *until))
    }

    /// Those of a stretch.
    pub(in crate::queue) fn delayed_in(
        &self,
        range: &Range<u64>,
    ) -> impl Iterator<Item = (u64, Timestamp)> {
        self.delayed.range(range.clone()).map(|(at, until)| (*at, *until))
    }

    /// Whether anything of a stretch is dead or waits.
    pub(super) fn has_parked(&self, range: &Range<u64>) -> bool {
        let is_in = |dead: &RangeSet| dead.leading_run(range.clone()) != (range.end, false);
        self.delayed_in(range).next().is_some() || self.dead.iter().any(|(_, dead)| is_in(dead))
    }

    /// The parts of a stretch that are dead, and those that wait.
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
        let delayed = self.delayed.range(range.clone()).map(|(at, _)| *at..*at + 1).collect();
        [dead, delayed]
    }

    /// Notes that positions were delivered.
    pub(in crate::queue) fn redeliver(&mut self, range: Range<u64>) {
        self.redelivered.insert(range.start.max(self.redelivered_below)..range.end);
    }

    /// Takes everything below `end` for delivered before.
    pub(super) fn redeliver_below(&mut self, end: u64) {
        self.redelivered_below = self.redelivered_below.max(end);
        self.redelivered.remove(0..end);
    }

    /// The longest stretch from the start of `range` that was delivered before, or was not.
    pub(in crate::queue) fn redelivered(&self, range: Range<u64>) -> (u64, bool) {
        if range.start < self.redelivered_below {
            return (range.end.min(self.redelivered_below), true);
        }
        self.redelivered.leading_run(range)
    }

    /// All positions from `first` on that were delivered before.
    pub(super) fn all_redelivered(&self, first: u64) -> impl Iterator<Item = Range<u64>> + '_ {
        let below = (first < self.redelivered_below).then_some(first..self.redelivered_below);
        below.into_iter().chain(self.redelivered.iter())
    }

    /// Behind the last position that was delivered before.
    pub(super) fn redelivered_upto(&self) -> u64 {
        self.redelivered.last().map_or(self.redelivered_below, |last| last.end)
    }

    /// Forgets positions that are done; nothing is live below `floor`.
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
        for (_, dead) in &mut self.dead {
            dead.remove(range.clone());
        }
        while let Some((at, _)) = self.delayed.range(range.clone()).next() {
            let at = *at;
            self.delayed.remove(&at);
        }
        while let Some((at, _)) = self.returns.range(range.clone()).next() {
            let at = *at;
            self.returns.remove(&at);
        }
    }

    /// Counts one more return of each position.
    pub(super) fn count_return(&mut self, range: Range<u64>, from: ReturnCause) {
        for at in range {
            self.returns.entry(at).or_default().count(from);
        }
    }

    /// Sets how often a position came back.
    pub(super) fn set_returns(&mut self, at: u64, returns: ReturnCounts) {
        self.returns.insert(at, returns);
    }

    /// Forgets what is lasting of positions that are not in `live`.
    pub(super) fn retain_live(&mut self, live: &RangeSet) {
        self.returns.retain(|at, _| live.contains(*at));
        self.delayed.retain(|at, _| live.contains(*at));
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

    /// How often the message at `at` came back.
    pub(in crate::queue) fn returns(&self, at: u64) -> ReturnCounts {
        self.returns.get(&at).copied().unwrap_or_default()
    }

    /// The longest stretch from the start of `range` that came back equally often: its end, and
    /// how often that is.
    pub(in crate::queue) fn equal_returns(&self, range: Range<u64>) -> (u64, ReturnCounts) {
        let mut counted = self.returns.range(range.clone());
        match counted.next() {
            None => (range.end, ReturnCounts::default()),
            Some((at, _)) if *at > range.start => (*at, ReturnCounts::default()),
            Some((_, returns)) => {
                let behind = (range.start + 1..).zip(counted);
                let equal = behind.take_while(|(at, next)| *next == (at, returns)).count();
                (range.start + 1 + equal as u64, *returns)
            }
        }
    }

    /// The longest stretch from the start of `range` whose deliveries failed equally often, and how often that is;
    /// where nobody counts, once is all that is known.
    pub(in crate::queue) fn failures(&self, range: Range<u64>) -> (u64, u16) {
        let (end, returns) = self.equal_returns(range.clone());
        let (end, any) = self.failed.leading_run(range.start..end);
        (end, u16::try_from(returns.failed.max(any.into())).unwrap_or(u16::MAX))
    }

    /// How often positions came back that ever did, lowest first.
    pub(in crate::queue) fn all_returns(&self) -> impl Iterator<Item = (u64, ReturnCounts)> + '_ {
        self.returns.iter().map(|(at, returns)| (*at, *returns))
    }
}
