//! Batches that wait for an earlier batch of their origin, or for the end of a merge.
//!
//! Without them, a node would never catch up with a peer whose set changes during each transfer.

use std::collections::BTreeMap;

use leveret_cluster::ids::Incarnation;
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::routing::{Delta, VersionVector};

#[derive(Default)]
pub(super) struct DeferredBatches {
    /// The batches of each origin by their numbers. No origin has an empty map.
    origins: BTreeMap<Incarnation, BTreeMap<u64, Delta>>,
    n_entries: usize,
}

/// Returns the number of entries that a batch adds or removes.
pub(super) fn n_entries(delta: &Delta) -> usize {
    delta.added.len() + delta.removed.len()
}

impl DeferredBatches {
    /// Stores a batch, unless the limit is reached. The next transfer then brings its changes.
    pub(super) fn push(&mut self, origin: Incarnation, delta: Delta) {
        if self.n_entries < Limits::get().transient_deferred_entries {
            self.n_entries += n_entries(&delta);
            let copy = self.origins.entry(origin).or_default().insert(delta.batch, delta);
            self.n_entries -= copy.as_ref().map_or(0, n_entries);
        }
    }

    /// Returns an origin whose first batch lacks no predecessor.
    pub(super) fn ready_origin(&self, seen: &VersionVector) -> Option<Incarnation> {
        let is_ready = |origin, batch| batch <= seen.get(origin).unwrap_or(&0) + 1;
        self.origins.iter().find_map(|(origin, batches)| {
            is_ready(origin, *batches.first_key_value()?.0).then_some(*origin)
        })
    }

    /// Removes a batch that lacks no predecessor.
    pub(super) fn pop_ready(&mut self, seen: &VersionVector) -> Option<(Incarnation, Delta)> {
        let origin = self.ready_origin(seen)?;
        let batches = self.origins.get_mut(&origin)?;
        let (_, delta) = batches.pop_first()?;
        if batches.is_empty() {
            self.origins.remove(&origin);
        }
        self.n_entries -= n_entries(&delta);
        Some((origin, delta))
    }

    /// Discards the batches of a process that has ended, since their predecessors may never arrive.
    pub(super) fn forget(&mut self, origin: Incarnation) {
        let batches = self.origins.remove(&origin).unwrap_or_default();
        self.n_entries -= batches.values().map(n_entries).sum::<usize>();
    }
}

#[cfg(test)]
mod tests {
    use leveret_cluster::wire::routing::Tag;

    use super::*;

    #[test]
    fn batches_beyond_the_limit_are_dropped_and_the_others_follow_their_predecessor() {
        Limits::set(|limits| limits.transient_deferred_entries = 2);
        let (origin, mut deferred) = (Incarnation(1), DeferredBatches::default());
        for batch in [3, 3, 2, 4] {
            let removed = vec![Tag { origin, batch: 1, serial: batch }];
            deferred.push(origin, Delta { batch, added: Vec::new(), removed });
        }
        let mut pop = |last| deferred.pop_ready(&[(origin, last)].into()).map(|(_, it)| it.batch);
        assert_eq!([0, 1, 1, 2, 3].map(&mut pop), [None, Some(2), None, Some(3), None]);
        assert_eq!(deferred.n_entries, 0);
    }
}
