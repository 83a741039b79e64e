//! Which publishes a queue knows: a publisher's node that did not hear of a confirm sends them again to the next leader,
//! and they must not be there twice.

use super::log::{Entry, Payload, PublishRange};
use crate::ids::ProducerId;
use leveret_engine::seq::RangeSet;
use std::collections::BTreeMap;
use std::ops::Range;

/// Stretches of refused publishes that are remembered of a session. A publisher that has not heard of more refusals than
/// these takes the oldest ones for taken.
const MISSING_MAX: usize = 256;

/// Numbers of publishes of one session: all up to the last one but for some, which the queue refused or left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PublishSet {
    last: u64,
    missing: RangeSet,
}

impl PublishSet {
    /// All up to `last` but for those `missing`.
    #[must_use]
    pub fn new(last: u64, missing: RangeSet) -> Self {
        Self { last, missing }
    }

    /// The last one; 0 if there is none.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Those before the last one that are not here.
    #[must_use]
    pub fn missing(&self) -> &RangeSet {
        &self.missing
    }

    /// The longest stretch from the start of a range that is wholly here or wholly not: its end, and whether it is here.
    #[must_use]
    pub fn leading_run(&self, range: Range<u64>) -> (u64, bool) {
        if range.start > self.last {
            return (range.end, false);
        }
        let (end, missing) = self.missing.stretch(range.start..range.end.min(self.last + 1));
        (end, !missing)
    }

    /// How they are written down: where each stretch that is missing starts and ends, and the last one, all of them as
    /// numbers of the session.
    pub fn flatten(&self, session: ProducerId) -> impl Iterator<Item = (ProducerId, u64)> {
        let stretches = self.missing.iter().flat_map(|range| [range.start, range.end]);
        stretches.chain([self.last]).map(move |number| (session, number))
    }

    fn read(written: &[u64]) -> Self {
        let Some((last, stretches)) = written.split_last() else { return Self::default() };
        let mut missing = RangeSet::new();
        for pair in stretches.chunks_exact(2) {
            missing.insert(pair[0]..pair[1]);
        }
        Self { last: *last, missing }
    }

    fn add(&mut self, origin: PublishRange) {
        if origin.first > self.last {
            self.missing.insert(self.last + 1..origin.first);
        }
        self.missing.remove(origin.first..origin.last() + 1);
        self.last = self.last.max(origin.last());
        while self.missing.n_ranges() > MISSING_MAX
            && let Some(oldest) = self.missing.first()
        {
            self.missing.remove(oldest);
        }
    }

    /// How many at the front of some publishes are here.
    fn n_contained(&self, origin: PublishRange) -> u32 {
        let all = origin.first..origin.last() + 1;
        let (end, here) = self.leading_run(all);
        if here { u32::try_from(end - origin.first).unwrap_or(origin.n) } else { 0 }
    }
}

/// The publishes of each session. What is in here follows from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ProducerTable(BTreeMap<ProducerId, ProducerState>);

/// What a log has of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProducerState {
    /// What is in the log.
    pub logged: PublishSet,
    /// What is committed.
    pub committed: PublishSet,
}

/// What to do with publishes that may have come before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicates {
    /// How many at the front are in the log already: leave them out of the op.
    pub skip: u32,
    /// How many of those are committed: confirm them at once. The others are confirmed as the log is.
    pub confirmed: u32,
}

/// Publishes before these are missing: they were lost on the way, and whoever sent them sends all of them again. Taken
/// now, they would make those before them look like known ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("publish {expected} of the session is missing")]
pub struct SequenceGap {
    /// The number of the next publish that can be taken.
    pub expected: u64,
}

impl ProducerTable {
    /// The sessions as they were when a copy was made.
    pub(super) fn restored(written: &[(ProducerId, u64)]) -> Self {
        let mut sessions: BTreeMap<ProducerId, Vec<u64>> = BTreeMap::new();
        for (session, number) in written {
            sessions.entry(*session).or_default().push(*number);
        }
        let known = |(session, written): (ProducerId, Vec<u64>)| {
            let committed = PublishSet::read(&written);
            (session, ProducerState { logged: committed.clone(), committed })
        };
        Self(sessions.into_iter().map(known).collect())
    }

    /// What a copy of the queue has to know of them.
    pub(super) fn flatten(&self) -> Vec<(ProducerId, u64)> {
        self.0.iter().flat_map(|(session, known)| known.committed.flatten(*session)).collect()
    }

    /// What the log has of a session; nothing if it does not know it.
    pub(super) fn state(&self, session: ProducerId) -> ProducerState {
        self.0.get(&session).cloned().unwrap_or_default()
    }

    /// All of them.
    pub(super) fn all(&self) -> impl Iterator<Item = ProducerId> + '_ {
        self.0.keys().copied()
    }

    pub(super) fn admit(&self, origin: PublishRange) -> Result<Duplicates, SequenceGap> {
        let known = self.state(origin.session);
        let expected = known.logged.last + 1;
        if origin.first > expected {
            return Err(SequenceGap { expected });
        }
        let skip = known.logged.n_contained(origin);
        Ok(Duplicates { skip, confirmed: known.committed.n_contained(origin) })
    }

    /// An entry is in the log.
    pub(super) fn log(&mut self, entry: &Entry) {
        if let Some(origin) = origin(entry) {
            self.0.entry(origin.session).or_default().logged.add(origin);
        }
    }

    /// An entry is committed.
    pub(super) fn commit(&mut self, entry: &Entry) {
        if let Some(origin) = origin(entry) {
            let known = self.0.entry(origin.session).or_default();
            known.logged.add(origin);
            known.committed.add(origin);
        } else if let Payload::SessionEnd(session) = &entry.payload {
            self.0.remove(session);
        }
    }

    /// What is not committed may be cut off.
    pub(super) fn forget_uncommitted(&mut self) {
        self.0.values_mut().for_each(|known| known.logged.clone_from(&known.committed));
    }
}

/// Whose publishes an entry has.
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
    fn of_publishes_that_come_again_only_those_beyond_the_log_are_new() {
        let mut sessions = ProducerTable::default();
        sessions.commit(&entry(publishes(1, 3)));
        sessions.log(&entry(publishes(4, 2)));
        let admitted = |first, n| {
            let Duplicates { skip, confirmed } = sessions.admit(publishes(first, n)).unwrap();
            (skip, confirmed)
        };
        assert_eq!(admitted(1, 2), (2, 2));
        assert_eq!(admitted(3, 2), (2, 1));
        assert_eq!(admitted(5, 4), (1, 0));
        assert_eq!(admitted(6, 4), (0, 0));
        assert_eq!(sessions.admit(publishes(7, 1)), Err(SequenceGap { expected: 6 }));
    }

    #[test]
    fn a_session_that_ended_is_forgotten_once_that_is_committed() {
        let mut sessions = ProducerTable::default();
        sessions.commit(&entry(publishes(1, 3)));
        let end = Entry { epoch: Epoch(1), payload: Payload::SessionEnd(PRODUCER) };
        sessions.log(&end);
        assert_eq!(sessions.flatten(), [(PRODUCER, 3)]);
        sessions.commit(&end);
        assert!(sessions.flatten().is_empty());
    }

    #[test]
    fn what_a_queue_refused_is_not_known_whatever_came_after() {
        let mut sessions = ProducerTable::default();
        let entries =
            [publishes(1, 2), publishes(5, 2), publishes(3, 1), publishes(9, 1)].map(entry);
        entries.iter().for_each(|entry| sessions.commit(entry));
        let known = sessions.state(PRODUCER).committed;
        assert_eq!(known.missing().iter().collect::<Vec<_>>(), [4..5, 7..9]);
        assert_eq!(sessions.admit(publishes(4, 3)), Ok(Duplicates { skip: 0, confirmed: 0 }));
        assert_eq!(sessions.admit(publishes(5, 4)), Ok(Duplicates { skip: 2, confirmed: 2 }));
        let written = sessions.flatten();
        assert_eq!(ProducerTable::restored(&written).flatten(), written);
    }
}
