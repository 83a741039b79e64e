//! A run-length encoded set of tags with values, for unacknowledged deliveries and unconfirmed
//! publishes.
//!
//! This is on the hot path. A batch of any length is one run. Removing tags from the front trims a
//! run, and removing them from the middle splits it.

use std::collections::BTreeMap;

/// The value that a run stores for its first tag.
pub trait RunValue: Copy {
    /// Returns the value of the tag `n` positions later.
    #[must_use]
    fn advanced(self, n: u32) -> Self;

    /// Returns whether a run with the value `next`, starting `n` tags later, can be merged into
    /// this one.
    fn continued_by(self, n: u32, next: Self) -> bool;
}

/// A run of consecutive tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run<V> {
    /// The first tag.
    pub first: u64,
    /// The number of tags.
    pub n: u32,
    /// The value of the first tag.
    pub value: V,
}

impl<V: RunValue> Run<V> {
    fn last(&self) -> u64 {
        self.first + u64::from(self.n) - 1
    }

    fn contains(&self, tag: u64) -> bool {
        tag >= self.first && tag <= self.last()
    }

    /// Returns the sub-run `first..=last`, which must lie within this run.
    fn part(&self, first: u64, last: u64) -> Self {
        debug_assert!(first >= self.first && last <= self.last() && first <= last);
        Self {
            first,
            n: (last - first + 1) as u32,
            value: self.value.advanced((first - self.first) as u32),
        }
    }
}

/// A set of tags, stored as runs in ascending order.
///
/// The oldest and the newest run are stored outside the tree, because most tags are removed in
/// insertion order and new tags extend the newest run. The tree is keyed by the *last* tag of a
/// run, so trimming a run's front does not change its key.
///
/// Invariant: the tags of `front` are below those of `rest`, which are below those of `back`. If
/// `front` is empty, so are `rest` and `back`.
#[derive(Debug)]
pub struct TagRuns<V> {
    front: Option<Run<V>>,
    rest: BTreeMap<u64, Run<V>>,
    back: Option<Run<V>>,
    tags: u64,
}

impl<V> Default for TagRuns<V> {
    fn default() -> Self {
        Self { front: None, rest: BTreeMap::new(), back: None, tags: 0 }
    }
}

impl<V: RunValue> TagRuns<V> {
    /// Returns the number of tags.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.tags
    }

    /// Returns whether the set has no tags.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tags == 0
    }

    /// Returns the number of runs, which determines the memory used.
    #[cfg(test)]
    pub(crate) fn runs(&self) -> usize {
        self.rest.len() + usize::from(self.front.is_some()) + usize::from(self.back.is_some())
    }

    /// Returns the lowest tag.
    #[must_use]
    pub fn lowest(&self) -> Option<u64> {
        self.front.map(|run| run.first)
    }

    /// Returns the runs in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &Run<V>> {
        self.front.iter().chain(self.rest.values()).chain(&self.back)
    }

    /// Appends a run whose tags are above all others.
    #[inline]
    pub fn push(&mut self, run: Run<V>) {
        if run.n == 0 {
            return;
        }
        self.tags += u64::from(run.n);
        if let Some(back) = &mut self.back {
            debug_assert!(back.last() < run.first, "tags ascend");
            if continues(back, &run) {
                back.n += run.n;
            } else {
                self.rest.insert(back.last(), *back);
                *back = run;
            }
            return;
        }
        match &mut self.front {
            None => self.front = Some(run),
            Some(front) if self.rest.is_empty() && continues(front, &run) => front.n += run.n,
            Some(_) => self.back = Some(run),
        }
    }

    /// Reinserts a run that was removed.
    pub fn restore(&mut self, run: Run<V>) {
        if run.n == 0 {
            return;
        }
        self.tags += u64::from(run.n);
        let mut middle = run;
        match &mut self.front {
            None => {
                self.front = Some(run);
                return;
            }
            Some(front) if run.first < front.first => middle = std::mem::replace(front, run),
            Some(_) => {}
        }
        if let Some(back) = &mut self.back
            && middle.first > back.first
        {
            middle = std::mem::replace(back, middle);
        }
        self.rest.insert(middle.last(), middle);
    }

    /// Returns whether `tag` is in the set.
    #[must_use]
    pub fn contains(&self, tag: u64) -> bool {
        self.at_or_above(tag).is_some_and(|run| run.contains(tag))
    }

    /// Returns whether any of `tags` is in the set.
    pub(crate) fn contains_any(&self, tags: &std::ops::Range<u64>) -> bool {
        self.at_or_above(tags.start).is_some_and(|run| run.first < tags.end)
    }

    /// Returns the value of `tag`, if it is in the set.
    #[must_use]
    pub fn get(&self, tag: u64) -> Option<V> {
        self.at_or_above(tag).filter(|run| run.contains(tag)).map(|run| run.part(tag, tag).value)
    }

    /// Removes one tag.
    #[inline]
    pub fn take(&mut self, tag: u64) -> Option<Run<V>> {
        let front = self.front.as_mut()?;
        if tag == front.first {
            let part = front.part(tag, tag);
            self.tags -= 1;
            self.trim_front(1);
            return Some(part);
        }
        let run = self.at_or_above(tag).filter(|run| run.contains(tag))?;
        self.cut(run, tag, tag);
        Some(run.part(tag, tag))
    }

    /// Removes all tags up to and including `tag`, and passes each removed run to `take`.
    pub fn take_through(&mut self, tag: u64, mut take: impl FnMut(Run<V>)) {
        while let Some(front) = self.front {
            if front.first > tag {
                break;
            }
            let n = (front.last().min(tag) - front.first + 1) as u32;
            take(front.part(front.first, front.first + u64::from(n) - 1));
            self.tags -= u64::from(n);
            self.trim_front(n);
        }
    }

    /// Removes the tags in `first..first + n`, and passes each removed run to `take`.
    pub fn take_range(&mut self, first: u64, n: u32, mut take: impl FnMut(Run<V>)) {
        let last = first + u64::from(n).saturating_sub(1);
        if self.front.is_some_and(|front| front.first >= first) {
            return self.take_through(last, take);
        }
        let mut next = first;
        while next <= last {
            let Some(run) = self.at_or_above(next) else { return };
            let from = run.first.max(next);
            let to = run.last().min(last);
            if from > to {
                return;
            }
            take(run.part(from, to));
            self.cut(run, from, to);
            next = to + 1;
        }
    }

    /// Removes all tags, and passes each run to `take`.
    pub fn take_all(&mut self, take: impl FnMut(Run<V>)) {
        self.take_through(u64::MAX, take);
    }

    /// Returns the run that contains `tag`, or else the next run above it.
    fn at_or_above(&self, tag: u64) -> Option<Run<V>> {
        if let Some(front) = self.front
            && tag <= front.last()
        {
            return Some(front);
        }
        match self.back {
            Some(back) if tag >= back.first => (tag <= back.last()).then_some(back),
            _ => self.rest.range(tag..).next().map(|(_, run)| *run).or(self.back),
        }
    }

    /// Removes `from..=to` from the stored `run`, and keeps the remainders on both sides.
    fn cut(&mut self, run: Run<V>, from: u64, to: u64) {
        self.tags -= to - from + 1;
        let lower = (from > run.first).then(|| run.part(run.first, from - 1));
        let upper = (to < run.last()).then(|| run.part(to + 1, run.last()));
        let holds = |slot: &Option<Run<V>>| slot.is_some_and(|at| at.first == run.first);
        if holds(&self.front) {
            self.front = lower;
            self.keep(upper);
            if self.front.is_none() {
                self.front = self.next_front();
            }
        } else if holds(&self.back) {
            self.back = upper;
            self.keep(lower);
        } else {
            self.rest.remove(&run.last());
            self.keep(lower);
            self.keep(upper);
        }
    }

    fn keep(&mut self, run: Option<Run<V>>) {
        if let Some(run) = run {
            self.rest.insert(run.last(), run);
        }
    }

    fn next_front(&mut self) -> Option<Run<V>> {
        self.rest.pop_first().map(|(_, run)| run).or_else(|| self.back.take())
    }

    #[inline]
    fn trim_front(&mut self, n: u32) {
        let Some(front) = &mut self.front else { return };
        if n == front.n {
            self.front = self.next_front();
        } else {
            front.first += u64::from(n);
            front.n -= n;
            front.value = front.value.advanced(n);
        }
    }
}

fn continues<V: RunValue>(run: &Run<V>, next: &Run<V>) -> bool {
    run.last() + 1 == next.first
        && run.n.checked_add(next.n).is_some()
        && run.value.continued_by(run.n, next.value)
}

#[cfg(test)]
mod tests;
