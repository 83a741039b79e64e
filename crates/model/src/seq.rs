//! A set of positions within one priority level, stored as ranges. Operations cost per range, not
//! per message.

use std::collections::BTreeMap;
use std::ops::Range;

/// A set of positions, stored as disjoint, non-adjacent ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RangeSet {
    /// Maps the start of each range to its end.
    ranges: BTreeMap<u64, u64>,
    len: u64,
}

impl RangeSet {
    /// Creates an empty set.
    #[must_use]
    #[inline]
    pub const fn new() -> Self {
        Self { ranges: BTreeMap::new(), len: 0 }
    }

    /// Returns the number of positions.
    #[must_use]
    #[inline]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the set is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of ranges.
    #[must_use]
    #[inline]
    pub fn n_ranges(&self) -> usize {
        self.ranges.len()
    }

    /// Returns the lowest range.
    #[must_use]
    #[inline]
    pub fn first(&self) -> Option<Range<u64>> {
        self.ranges.first_key_value().map(|(start, end)| *start..*end)
    }

    /// Returns the highest range.
    #[must_use]
    #[inline]
    pub fn last(&self) -> Option<Range<u64>> {
        self.ranges.last_key_value().map(|(start, end)| *start..*end)
    }

    /// Returns the ranges, lowest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range<u64>> + '_ {
        self.ranges.iter().map(|(start, end)| *start..*end)
    }

    /// Whether `at` is in the set.
    #[must_use]
    #[inline]
    pub fn contains(&self, at: u64) -> bool {
        self.ranges.range(..=at).next_back().is_some_and(|(_, end)| at < *end)
    }

    /// Adds a range, which may overlap existing positions.
    pub fn insert(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let mut merged = range.clone();
        while let Some((start, end)) = self.last_touching(&merged) {
            self.ranges.remove(&start);
            self.len -= end - start;
            merged = merged.start.min(start)..merged.end.max(end);
        }
        self.len += merged.end - merged.start;
        self.ranges.insert(merged.start, merged.end);
    }

    /// Returns the highest range that overlaps or touches `range`.
    #[inline]
    fn last_touching(&self, range: &Range<u64>) -> Option<(u64, u64)> {
        let (start, end) = self.ranges.range(..=range.end).next_back()?;
        (*end >= range.start).then_some((*start, *end))
    }

    /// Removes a range, and returns how many of its positions were in the set.
    pub fn remove(&mut self, range: Range<u64>) -> u64 {
        let mut n = 0;
        while !range.is_empty()
            && let Some((&start, kept)) = self.ranges.range_mut(..range.end).next_back()
            && *kept > range.start
        {
            let end = std::mem::replace(kept, range.start);
            n += end.min(range.end) - start.max(range.start);
            if start >= range.start {
                self.ranges.remove(&start);
            }
            if end > range.end {
                self.ranges.insert(range.end, end);
            }
            if start <= range.start {
                break;
            }
        }
        self.len -= n;
        n
    }

    /// Returns the end of the leading run of `range` that is entirely inside or entirely outside
    /// the set, and whether it is inside.
    #[must_use]
    pub fn leading_run(&self, range: Range<u64>) -> (u64, bool) {
        if self.is_empty() {
            return (range.end, false);
        }
        if let Some((_, end)) = self.ranges.range(..=range.start).next_back()
            && *end > range.start
        {
            return (range.end.min(*end), true);
        }
        let next = self.ranges.range(range.start..).next().map_or(range.end, |(start, _)| *start);
        (range.end.min(next), false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn matches_a_btree_set(
            steps in prop::collection::vec((any::<bool>(), 0u64..60, 0u64..12), 1..80)
        ) {
            let mut set = RangeSet::new();
            let mut model = BTreeSet::new();
            for (insert, start, n) in steps {
                let range = start..start + n;
                if insert {
                    set.insert(range.clone());
                    model.extend(range);
                } else {
                    let removed = set.remove(range.clone());
                    let before = model.len();
                    model.retain(|at| !range.contains(at));
                    prop_assert_eq!(removed as usize, before - model.len());
                }
                prop_assert_eq!(set.len() as usize, model.len());
                let flat: Vec<u64> = set.iter().flatten().collect();
                prop_assert_eq!(&flat, &model.iter().copied().collect::<Vec<_>>());
                let ranges: Vec<_> = set.iter().collect();
                prop_assert!(ranges.windows(2).all(|pair| pair[0].end < pair[1].start));
                for at in 0..75 {
                    prop_assert_eq!(set.contains(at), model.contains(&at));
                    let (end, inside) = set.leading_run(at..75);
                    prop_assert!((at..end).all(|x| model.contains(&x) == inside));
                    prop_assert!(end == 75 || model.contains(&end) != inside);
                }
            }
        }
    }
}
