//! An observed-remove set of entries: replicas that have merged the same batches are equal,
//! regardless of the order.
//!
//! The set has no tombstones, except for removals that overtake their addition. It does not access
//! the routing table, and only collects the keys whose entries have changed.
//!
//! A peer's set is merged in steps, and the version vector advances only with the last one. Until
//! then the set matches no version vector, so it merges nothing else and gives no snapshot.

use std::collections::hash_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeInclusive;
use std::sync::Arc;

use foldhash::HashMap;
use leveret_cluster::ids::Incarnation;
use leveret_cluster::limits::Limits;
use leveret_cluster::wire::routing::{
    Delta, Entry, FullSet, Item, LogPosition, Tag, VersionVector,
};
use leveret_cluster::wire::transfer::{Fetch, Page};

use super::deferred::{DeferredBatches, n_entries};
use super::incoming::IncomingSet;
use super::key::Key;
use super::queue_id;
use super::snapshot::Snapshot;
use crate::state::{boot_of, count_entries};

/// The capacity up to which an index never shrinks.
const KEPT_CAPACITY: usize = 1024;

#[derive(Default)]
pub(super) struct EntrySet {
    me: Incarnation,
    entries: BTreeMap<Tag, Arc<Entry>>,
    by_key: Index,
    /// Bindings by their source.
    by_source: Index,
    /// Bindings by their destination.
    by_destination: Index,
    /// Queues by the boot number of their process.
    by_home: BTreeSet<(u32, Tag)>,
    seen: VersionVector,
    removed_early: BTreeSet<Tag>,
    last_serial: u64,
    /// The local changes since the last batch.
    added: Vec<Entry>,
    removed: VecDeque<Tag>,
    /// The peer's set that is being merged.
    incoming: Option<IncomingSet>,
    deferred: DeferredBatches,
    /// The snapshot that each peer is fetching.
    snapshots: BTreeMap<Incarnation, Snapshot>,
    /// The keys that must be reconciled with the routing table.
    pub(super) dirty: BTreeSet<Key>,
}

/// Returns whether an entry belongs to one of the batches in `seen`.
pub(super) fn covers(seen: &VersionVector, tag: &Tag) -> bool {
    seen.get(&tag.origin).is_some_and(|batch| tag.batch <= *batch)
}

/// Returns the tags of a process's batches up to `batch`.
pub(super) fn tags_of(origin: Incarnation, batch: u64) -> RangeInclusive<Tag> {
    Tag { origin, batch: 0, serial: 0 }..=Tag { origin, batch, serial: u64::MAX }
}

/// Reading.
impl EntrySet {
    pub(super) fn new(me: Incarnation) -> Self {
        Self { me, ..Self::default() }
    }

    pub(super) fn get(&self, tag: Tag) -> Option<&Entry> {
        self.entries.get(&tag).map(Arc::as_ref)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Entry> {
        count_entries(self.entries.len());
        self.entries.values().map(Arc::as_ref)
    }

    /// This node's entries from the batches after `batch`.
    pub(super) fn own_after(&self, batch: u64) -> impl Iterator<Item = &Entry> {
        let later = self.entries.range((Excluded(*tags_of(self.me, batch).end()), Unbounded));
        let own = later.take_while(|(tag, _)| tag.origin == self.me);
        own.map(|(_, entry)| &**entry).inspect(|_| count_entries(1))
    }

    /// The entries of a key, in the order of their tags.
    pub(super) fn at(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_key.get(key)
    }

    /// The bindings from an exchange.
    pub(super) fn bindings_from(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_source.get(key)
    }

    /// The bindings to a queue or an exchange.
    pub(super) fn bindings_to(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_destination.get(key)
    }

    /// The next queue of a process after the entry `after`.
    pub(super) fn next_queue_of(&self, home: Incarnation, after: Option<Tag>) -> Option<&Entry> {
        let boot = boot_of(home);
        // No entry has the lowest tag.
        let after = after.unwrap_or_else(|| *tags_of(Incarnation(0), 0).start());
        let next = self.by_home.range((Excluded((boot, after)), Unbounded)).next();
        next.filter(|(of, _)| *of == boot).and_then(|(_, tag)| self.get(*tag))
    }

    pub(super) fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// Returns the number of the last merged batch of a process; 0 if there is none.
    pub(super) fn last_batch(&self, origin: Incarnation) -> u64 {
        self.seen.get(&origin).copied().unwrap_or(0)
    }

    /// Returns false for an entry whose batch is only partly merged.
    pub(super) fn is_observed(&self, tag: Tag) -> bool {
        tag.origin == self.me || covers(&self.seen, &tag)
    }
}

/// Local changes.
impl EntrySet {
    /// Adds an entry to the open batch.
    pub(super) fn add(&mut self, item: Item, made_at: LogPosition) -> Tag {
        self.last_serial += 1;
        let batch = self.last_batch(self.me) + 1;
        let tag = Tag { origin: self.me, batch, serial: self.last_serial };
        let entry = Entry { tag, made_at, item };
        self.added.push(entry.clone());
        self.insert(entry);
        tag
    }

    /// Removes entries as part of the open batch.
    pub(super) fn retract(&mut self, tags: impl IntoIterator<Item = Tag>) {
        for tag in tags {
            if self.remove(tag) {
                self.removed.push_back(tag);
            }
        }
    }

    /// Closes the open batch and returns it, unless it is empty. Removals beyond one step's worth
    /// form the next batch, so call this until it returns `None`.
    pub(super) fn close_batch(&mut self) -> Option<Delta> {
        if self.added.is_empty() && self.removed.is_empty() {
            return None;
        }
        let batch = self.last_batch(self.me) + 1;
        self.seen.insert(self.me, batch);
        let mut added = std::mem::take(&mut self.added);
        let n = self.removed.len().min(Limits::get().transient_entries_per_step);
        if n < self.removed.len() {
            // Peers must not install an entry whose removal is in a later batch.
            added.retain(|entry| self.entries.contains_key(&entry.tag));
        }
        Some(Delta { batch, added, removed: self.removed.drain(..n).collect() })
    }

    /// Clears the list of local changes and leaves the first batch open. Used at feature level 0,
    /// which has no batches.
    pub(super) fn discard_changes(&mut self) {
        self.added.clear();
        self.removed.clear();
    }

    /// Closes the first batch under the number `batch`. Peers receive it as part of the full set.
    pub(super) fn close_first_batch(&mut self, batch: u64) {
        assert!(batch > 0 && self.last_batch(self.me) == 0, "the first batch is closed once");
        self.discard_changes();
        self.seen.insert(self.me, batch);
    }
}

/// The exchange with peers.
impl EntrySet {
    pub(super) fn full(&self) -> FullSet {
        self.assert_consistent();
        FullSet {
            seen: self.seen.clone(),
            entries: self.all().cloned().collect(),
            removed: self.removed_early.iter().copied().collect(),
        }
    }

    /// Takes a snapshot for a peer, in place of its previous one.
    pub(super) fn open_snapshot(&mut self, peer: Incarnation) {
        self.assert_consistent();
        self.snapshots.insert(peer, Snapshot::new(self.seen.clone(), &self.removed_early));
    }

    pub(super) fn close_snapshot(&mut self, peer: Incarnation) {
        self.snapshots.remove(&peer);
    }

    /// Returns a page of the requester's snapshot, if it has one.
    pub(super) fn page(&mut self, fetch: &Fetch) -> Option<Page> {
        Some(self.snapshots.get_mut(&fetch.transfer.requester)?.page(&self.entries, fetch))
    }

    fn assert_consistent(&self) {
        assert!(self.added.is_empty() && self.removed.is_empty(), "a batch is open");
        assert!(!self.is_merging(), "a set is partly merged");
    }

    /// Merges a batch and returns the new entries. Returns `None` and defers the batch if an
    /// earlier one of its origin is missing, or a set is being merged.
    pub(super) fn merge_delta(&mut self, origin: Incarnation, delta: Delta) -> Option<Vec<Tag>> {
        let last = self.last_batch(origin);
        let mut new = Vec::new();
        if delta.batch <= last {
            return Some(new);
        }
        if delta.batch > last + 1 || self.is_merging() {
            self.deferred.push(origin, delta);
            return None;
        }
        delta.removed.into_iter().for_each(|tag| self.merge_removal(tag));
        new.extend(delta.added.into_iter().filter_map(|entry| self.merge_addition(entry)));
        self.note_seen(origin, delta.batch);
        Some(new)
    }

    /// Starts to merge the set of another node; [`Self::merge_some`] does the work.
    pub(super) fn begin_merge(&mut self, set: IncomingSet) {
        assert!(self.incoming.replace(set).is_none(), "one set is merged at a time");
    }

    pub(super) fn is_merging(&self) -> bool {
        self.incoming.is_some()
    }

    /// Returns whether [`Self::merge_some`] has work.
    pub(super) fn has_unmerged(&self) -> bool {
        self.is_merging() || self.deferred.ready_origin(&self.seen).is_some()
    }

    /// Merges about `budget` entries of the incoming set, and then of the deferred batches. Returns
    /// the new entries.
    pub(super) fn merge_some(&mut self, budget: &mut usize) -> Vec<Tag> {
        let mut new = Vec::new();
        if let Some(mut set) = self.incoming.take() {
            while *budget > 0 && self.merge_next(&mut set, &mut new) {
                *budget -= 1;
            }
            if *budget == 0 {
                self.incoming = Some(set);
                return new;
            }
            set.seen.into_iter().for_each(|(origin, batch)| self.note_seen(origin, batch));
        }
        while *budget > 0
            && let Some((origin, delta)) = self.deferred.pop_ready(&self.seen)
        {
            *budget = budget.saturating_sub(n_entries(&delta));
            let merged = self.merge_delta(origin, delta);
            assert!(merged.is_some(), "a ready batch is not deferred again");
            new.extend(merged.into_iter().flatten());
        }
        new
    }

    /// Discards the deferred batches of a process that has ended.
    pub(super) fn forget_deferred(&mut self, origin: Incarnation) {
        self.deferred.forget(origin);
    }

    /// Adds, removes or compares one entry. Returns false if none is left.
    fn merge_next(&mut self, set: &mut IncomingSet, new: &mut Vec<Tag>) -> bool {
        count_entries(1);
        if let Some(entry) = set.next_addition() {
            new.extend(self.merge_addition(entry));
        } else if let Some(tag) = set.next_removal() {
            self.merge_removal(tag);
        } else {
            let mut rest =
                self.entries.range((set.compared.map_or(Unbounded, Excluded), Unbounded));
            let Some((&tag, _)) = rest.next() else { return false };
            set.compared = Some(tag);
            if set.has_removed(tag) {
                self.remove(tag);
            }
        }
        true
    }

    fn merge_addition(&mut self, entry: Entry) -> Option<Tag> {
        let tag = entry.tag;
        if covers(&self.seen, &tag) || self.removed_early.contains(&tag) {
            return None;
        }
        self.insert(entry);
        Some(tag)
    }

    fn merge_removal(&mut self, tag: Tag) {
        self.remove(tag);
        if !covers(&self.seen, &tag) {
            self.removed_early.insert(tag);
        }
    }

    fn note_seen(&mut self, origin: Incarnation, batch: u64) {
        let last = self.seen.entry(origin).or_default();
        *last = (*last).max(batch);
        self.removed_early.extract_if(tags_of(origin, batch), |_| true).for_each(drop);
    }
}

/// The indexes and the dirty keys.
impl EntrySet {
    /// Marks a queue or an exchange as dirty, with all its bindings.
    pub(super) fn touch_with_bindings(&mut self, key: Key) {
        self.dirty.extend(self.by_source.get(&key).map(|entry| Key::of(&entry.item)));
        self.touch_with_bindings_to(key);
    }

    /// Marks a queue or an exchange as dirty, with the bindings to it.
    pub(super) fn touch_with_bindings_to(&mut self, key: Key) {
        self.dirty.extend(self.by_destination.get(&key).map(|entry| Key::of(&entry.item)));
        self.dirty.insert(key);
    }

    /// Marks the keys of a vhost as dirty.
    pub(super) fn touch_vhost(&mut self, vhost: &str) {
        let keys = self.entries.values().map(|entry| Key::of(&entry.item));
        self.dirty.extend(keys.filter(|key| &**key.vhost() == vhost));
    }

    fn insert(&mut self, entry: Entry) {
        let key = Key::of(&entry.item);
        let entry = Arc::new(entry);
        if let Item::Binding { spec, .. } = &entry.item {
            self.by_source.insert(Key::source(spec), &entry);
            self.by_destination.insert(Key::destination(spec), &entry);
        }
        self.by_home.extend(queue_id(&entry).map(|id| (id.boot(), entry.tag)));
        self.by_key.insert(key.clone(), &entry);
        self.dirty.insert(key);
        let previous = self.entries.insert(entry.tag, entry);
        assert!(previous.is_none(), "a tag is added once");
    }

    fn remove(&mut self, tag: Tag) -> bool {
        let Some(entry) = self.entries.remove(&tag) else { return false };
        self.snapshots.values_mut().for_each(|snapshot| snapshot.note_removal(&entry));
        let key = Key::of(&entry.item);
        self.by_key.remove(&key, tag);
        match &entry.item {
            Item::Binding { spec, .. } => {
                let source = Key::source(spec);
                self.by_source.remove(&source, tag);
                self.by_destination.remove(&Key::destination(spec), tag);
                // The source may be an auto-delete exchange.
                self.dirty.extend([key, source]);
            }
            Item::Queue(declare) => {
                declare.id.inspect(|id| _ = self.by_home.remove(&(id.boot(), tag)));
                self.touch_with_bindings(key);
            }
            Item::Exchange { .. } => self.dirty.extend([key]),
        }
        true
    }
}

/// A hash index of the set's entries. Most keys have one entry, which then needs no allocation.
/// The keys cannot be listed, because their order is random.
#[derive(Default)]
struct Index(HashMap<Key, Entries>);

enum Entries {
    One(Arc<Entry>),
    Many(BTreeMap<Tag, Arc<Entry>>),
}

impl Index {
    /// The entries of a key, in the order of their tags.
    fn get(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        let (one, many) = match self.0.get(key) {
            None => (None, None),
            Some(Entries::One(entry)) => (Some(entry), None),
            Some(Entries::Many(entries)) => (None, Some(entries.values())),
        };
        one.into_iter().chain(many.into_iter().flatten()).map(Arc::as_ref)
    }

    fn insert(&mut self, key: Key, entry: &Arc<Entry>) {
        let tagged = |entry: &Arc<Entry>| (entry.tag, Arc::clone(entry));
        match self.0.entry(key) {
            Slot::Vacant(slot) => _ = slot.insert(Entries::One(Arc::clone(entry))),
            Slot::Occupied(mut slot) => match slot.get_mut() {
                Entries::Many(entries) => _ = entries.insert(entry.tag, Arc::clone(entry)),
                Entries::One(first) => {
                    let both = [tagged(first), tagged(entry)];
                    slot.insert(Entries::Many(both.into()));
                }
            },
        }
    }

    fn remove(&mut self, key: &Key, tag: Tag) {
        let (was_there, is_empty) = match self.0.get_mut(key) {
            None => (false, false),
            Some(Entries::One(entry)) => (entry.tag == tag, true),
            Some(Entries::Many(entries)) => (entries.remove(&tag).is_some(), entries.is_empty()),
        };
        assert!(was_there, "the index lacks {tag:?}");
        if is_empty {
            self.0.remove(key);
            if self.0.capacity() > KEPT_CAPACITY.max(8 * self.0.len()) {
                self.0.shrink_to(2 * self.0.len());
            }
        }
    }
}
