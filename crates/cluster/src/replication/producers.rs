//! Producer deduplication. After a failover, an origin node resends its unconfirmed publishes to
//! the new leader, which must not enqueue them twice.

use super::log::{Entry, Payload, PublishRange};
use crate::ids::ProducerId;
use leveret_model::seq::RangeSet;
use std::collections::BTreeMap;
use std::ops::Range;

/// The most ranges of rejected publishes remembered per producer. Beyond that, the oldest
/// publishes are forgotten, both the rejected and the accepted ones.
const MISSING_MAX: usize = 256;

/// A set of one producer's sequence numbers: all up to the last one, except those that the queue
/// rejected or skipped, and the oldest ones after very many rejections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PublishSet {
    last: u64,
    missing: RangeSet,
}

impl PublishSet {
    /// Creates the set of all numbers up to `last`, except `missing`.
    #[must_use]
    pub fn new(last: u64, missing: RangeSet) -> Self {
        Self { last, missing }
    }

    /// Returns the highest number, or 0 if the set is empty.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Returns the numbers below the last one that are not in the set.
    #[must_use]
    pub fn missing(&self) -> &RangeSet {
        &self.missing
    }

    /// Returns the number below which it is unknown whether the queue has a publish, or 0. Those
    /// numbers are a missing range that starts at 0, which is the number of no publish.
    #[doc(hidden)]
    #[must_use]
    pub fn forgotten_below(&self) -> u64 {
        self.missing.first().filter(|range| range.start == 0).map_or(0, |range| range.end)
    }

    /// Finds the longest prefix of `range` that is entirely inside or entirely outside the set.
    /// Returns its end, and whether it is inside.
    #[must_use]
    pub fn leading_run(&self, range: Range<u64>) -> (u64, bool) {
        if range.start > self.last {
            return (range.end, false);
        }
        let (end, missing) = self.missing.leading_run(range.start..range.end.min(self.last + 1));
        (end, !missing)
    }

    /// Returns the stored form: the start and end of each missing range, then the last number, each
    /// paired with the producer.
    pub fn flatten(&self, producer: ProducerId) -> impl Iterator<Item = (ProducerId, u64)> {
        let bounds = self.missing.iter().flat_map(|range| [range.start, range.end]);
        bounds.chain([self.last]).map(move |number| (producer, number))
    }

    fn read(flattened: &[u64]) -> Self {
        let Some((last, bounds)) = flattened.split_last() else { return Self::default() };
        let mut missing = RangeSet::new();
        for pair in bounds.as_chunks::<2>().0 {
            missing.insert(pair[0]..pair[1]);
        }
        Self { last: *last, missing }
    }

    fn add(&mut self, origin: PublishRange) {
        if origin.first > self.last {
            self.missing.insert(self.last + 1..origin.first);
        }
        // A split of the forgotten range would make its upper part look rejected.
        let first = origin.first.max(self.forgotten_below());
        self.missing.remove(first..origin.last() + 1);
        self.last = self.last.max(origin.last());
        let n_excess = self.missing.n_ranges().saturating_sub(MISSING_MAX);
        if n_excess > 0 {
            let end = self.missing.iter().nth(n_excess).map_or(0, |range| range.end);
            self.missing.insert(0..end);
        }
    }

    /// Returns how many of the leading publishes of `origin` are in the set.
    fn n_contained(&self, origin: PublishRange) -> u32 {
        let all = origin.first..origin.last() + 1;
        let (end, is_contained) = self.leading_run(all);
        if is_contained { u32::try_from(end - origin.first).unwrap_or(origin.n) } else { 0 }
    }
}

/// The state of every producer, derived from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ProducerTable(BTreeMap<ProducerId, ProducerState>);

/// One producer's publishes in a queue's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProducerState {
    /// The publishes that are in the log.
    pub logged: PublishSet,
    /// The publishes that are committed.
    pub committed: PublishSet,
}

/// The duplicates at the front of a batch of publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicates {
    /// The number that are already in the log. Leave them out of the op.
    pub skip: u32,
    /// How many of those are committed. Confirm them at once; the others are confirmed when they
    /// commit.
    pub confirmed: u32,
}

/// Earlier publishes were lost in transit, so the origin node must resend from there. Accepting the
/// later ones would make the lost ones look like duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("publish {expected} of the producer is missing")]
pub struct SequenceGap {
    /// The next sequence number that can be accepted.
    pub expected: u64,
}

impl ProducerTable {
    /// Restores the table from a checkpoint or snapshot.
    pub(super) fn restored(flattened: &[(ProducerId, u64)]) -> Self {
        let mut producers: BTreeMap<ProducerId, Vec<u64>> = BTreeMap::new();
        for (producer, number) in flattened {
            producers.entry(*producer).or_default().push(*number);
        }
        let state = |(producer, flattened): (ProducerId, Vec<u64>)| {
            let committed = PublishSet::read(&flattened);
            (producer, ProducerState { logged: committed.clone(), committed })
        };
        // No entry may ever end a producer that has no committed publish.
        Self(producers.into_iter().map(state).filter(|(_, it)| it.committed.last > 0).collect())
    }

    /// Returns the committed publishes in their stored form.
    pub(super) fn flatten(&self) -> Vec<(ProducerId, u64)> {
        let committed = self.0.iter().filter(|(_, state)| state.committed.last > 0);
        committed.flat_map(|(producer, state)| state.committed.flatten(*producer)).collect()
    }

    /// Returns a producer's state, which is empty for an unknown producer.
    pub(super) fn state(&self, producer: ProducerId) -> ProducerState {
        self.0.get(&producer).cloned().unwrap_or_default()
    }

    /// Returns all producers.
    pub(super) fn all(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.0.keys().copied()
    }

    pub(super) fn admit(&self, origin: PublishRange) -> Result<Duplicates, SequenceGap> {
        let state = self.state(origin.session);
        let expected = state.logged.last + 1;
        if origin.first > expected {
            return Err(SequenceGap { expected });
        }
        let skip = state.logged.n_contained(origin);
        Ok(Duplicates { skip, confirmed: state.committed.n_contained(origin) })
    }

    /// Records an appended entry.
    pub(super) fn log(&mut self, entry: &Entry) {
        if let Some(origin) = origin(entry) {
            self.0.entry(origin.session).or_default().logged.add(origin);
        }
    }

    /// Records a committed entry.
    pub(super) fn commit(&mut self, entry: &Entry) {
        if let Some(origin) = origin(entry) {
            let state = self.0.entry(origin.session).or_default();
            state.logged.add(origin);
            state.committed.add(origin);
        } else if let Payload::SessionEnd(producer) = &entry.payload {
            self.0.remove(producer);
        }
    }

    /// Forgets the uncommitted publishes, since a new leader may truncate them.
    pub(super) fn forget_uncommitted(&mut self) {
        // No later entry ends a producer whose only publishes are truncated.
        self.0.retain(|_, state| state.committed.last > 0);
        self.0.values_mut().for_each(|state| state.logged.clone_from(&state.committed));
    }
}

/// Returns the publishes that an entry contains, if any.
pub(super) fn origin(entry: &Entry) -> Option<PublishRange> {
    if let Payload::Op(op) = &entry.payload { op.origin } else { None }
}

#[cfg(test)]
mod tests {
    use super::super::log::OpBytes;
    use super::*;
    use crate::ids::{Epoch, Incarnation};

    const PRODUCER: ProducerId = ProducerId { incarnation: Incarnation(1), channel: 1 };

    fn publishes(first: u64, n: u32) -> PublishRange {
        PublishRange { session: PRODUCER, first, n }
    }

    fn entry(origin: PublishRange) -> Entry {
        let op = OpBytes { origin: Some(origin), bytes: [].into() };
        Entry { epoch: Epoch(1), payload: Payload::Op(op) }
    }

    #[test]
    fn resent_publishes_are_deduplicated() {
        let mut producers = ProducerTable::default();
        producers.commit(&entry(publishes(1, 3)));
        producers.log(&entry(publishes(4, 2)));
        let admitted = |first, n| {
            let Duplicates { skip, confirmed } = producers.admit(publishes(first, n)).unwrap();
            (skip, confirmed)
        };
        assert_eq!(admitted(1, 2), (2, 2));
        assert_eq!(admitted(3, 2), (2, 1));
        assert_eq!(admitted(5, 4), (1, 0));
        assert_eq!(admitted(6, 4), (0, 0));
        assert_eq!(producers.admit(publishes(7, 1)), Err(SequenceGap { expected: 6 }));
    }

    #[test]
    fn producer_is_removed_when_its_end_commits() {
        let mut producers = ProducerTable::default();
        producers.commit(&entry(publishes(1, 3)));
        let end = Entry { epoch: Epoch(1), payload: Payload::SessionEnd(PRODUCER) };
        producers.log(&end);
        assert_eq!(producers.flatten(), [(PRODUCER, 3)]);
        producers.commit(&end);
        assert!(producers.flatten().is_empty());
    }

    #[test]
    fn rejected_publish_is_not_a_duplicate() {
        let mut producers = ProducerTable::default();
        let entries =
            [publishes(1, 2), publishes(5, 2), publishes(3, 1), publishes(9, 1)].map(entry);
        entries.iter().for_each(|entry| producers.commit(entry));
        let state = producers.state(PRODUCER).committed;
        assert_eq!(state.missing().iter().collect::<Vec<_>>(), [4..5, 7..9]);
        assert_eq!(producers.admit(publishes(4, 3)), Ok(Duplicates { skip: 0, confirmed: 0 }));
        assert_eq!(producers.admit(publishes(5, 4)), Ok(Duplicates { skip: 2, confirmed: 2 }));
        let flattened = producers.flatten();
        assert_eq!(ProducerTable::restored(&flattened).flatten(), flattened);
    }

    #[test]
    fn forgotten_rejections_stay_outside_the_set() {
        let mut producers = ProducerTable::default();
        let entries = Vec::from_iter((1..=300).map(|n| entry(publishes(2 * n, 1))));
        entries.iter().for_each(|entry| producers.log(entry));
        for entry in &entries {
            producers.commit(entry);
            assert_eq!(producers.state(PRODUCER).logged.forgotten_below(), 90);
        }
        let set = ProducerTable::restored(&producers.flatten()).state(PRODUCER).committed;
        assert_eq!((set.forgotten_below(), set.missing().n_ranges()), (90, MISSING_MAX));
        assert!((1..600).step_by(2).all(|number| set.missing().contains(number)));
    }

    #[test]
    fn producer_without_a_committed_publish_is_neither_stored_nor_restored() {
        let mut producers = ProducerTable::default();
        producers.log(&entry(publishes(1, 3)));
        assert!(producers.flatten().is_empty());
        assert_eq!(ProducerTable::restored(&[(PRODUCER, 0)]).all().count(), 0);
    }
}
