//! An observed-remove set of entries: replicas that have merged the same batches are equal,
//! regardless of the order.
//!
//! The set has no tombstones, except for removals that overtake their addition. It does not access
//! the routing table, and only collects the keys whose entries have changed.

use std::collections::{BTreeMap, BTreeSet};

use leveret_cluster::ids::Incarnation;
use leveret_cluster::wire::routing::{
    Delta, Entry, FullSet, Item, LogPosition, Tag, VersionVector,
};

use super::key::Key;

#[derive(Default)]
pub(super) struct EntrySet {
    me: Incarnation,
    entries: BTreeMap<Tag, Entry>,
    by_key: Index,
    /// Bindings by their source.
    by_source: Index,
    /// Bindings by their destination.
    by_destination: Index,
    seen: VersionVector,
    removed_early: BTreeSet<Tag>,
    last_serial: u64,
    /// The local changes since the last batch.
    added: Vec<Entry>,
    removed: Vec<Tag>,
    /// The keys that must be reconciled with the routing table.
    pub(super) dirty: BTreeSet<Key>,
}

#[derive(Default)]
struct Index(BTreeSet<(Key, Tag)>);

impl Index {
    fn get(&self, key: &Key) -> impl Iterator<Item = Tag> + use<'_> {
        let tag = |n| Tag { origin: Incarnation(n), batch: n, serial: n };
        self.0.range((key.clone(), tag(0))..=(key.clone(), tag(u64::MAX))).map(|(_, tag)| *tag)
    }
}

fn covers(seen: &VersionVector, tag: &Tag) -> bool {
    seen.get(&tag.origin).is_some_and(|batch| tag.batch <= *batch)
}

impl EntrySet {
    pub(super) fn new(me: Incarnation) -> Self {
        Self { me, ..Self::default() }
    }

    pub(super) fn get(&self, tag: Tag) -> Option<&Entry> {
        self.entries.get(&tag)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// The entries of a key, in the order of their tags.
    pub(super) fn at(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_key.get(key).filter_map(|tag| self.get(tag))
    }

    /// The bindings from an exchange.
    pub(super) fn bindings_from(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_source.get(key).filter_map(|tag| self.get(tag))
    }

    /// The bindings to a queue or an exchange.
    pub(super) fn bindings_to(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        self.by_destination.get(key).filter_map(|tag| self.get(tag))
    }

    pub(super) fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// Returns the number of the last merged batch of a process; 0 if there is none.
    pub(super) fn last_batch(&self, origin: Incarnation) -> u64 {
        self.seen.get(&origin).copied().unwrap_or(0)
    }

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
                self.removed.push(tag);
            }
        }
    }

    /// Closes the open batch and returns it, unless it is empty.
    pub(super) fn close_batch(&mut self) -> Option<Delta> {
        if self.added.is_empty() && self.removed.is_empty() {
            return None;
        }
        let batch = self.last_batch(self.me) + 1;
        self.seen.insert(self.me, batch);
        let (added, removed) = (std::mem::take(&mut self.added), std::mem::take(&mut self.removed));
        Some(Delta { batch, added, removed })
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

    pub(super) fn full(&self) -> FullSet {
        debug_assert!(self.added.is_empty() && self.removed.is_empty(), "a batch is open");
        FullSet {
            seen: self.seen.clone(),
            entries: self.entries.values().cloned().collect(),
            removed: self.removed_early.iter().copied().collect(),
        }
    }

    /// Merges a batch and returns the new entries; `None` if an earlier batch of its origin is
    /// missing.
    pub(super) fn merge_delta(&mut self, origin: Incarnation, delta: Delta) -> Option<Vec<Tag>> {
        let last = self.last_batch(origin);
        if delta.batch <= last {
            return Some(Vec::new());
        }
        let seen = VersionVector::from([(origin, delta.batch)]);
        (delta.batch == last + 1).then(|| self.merge(delta.added, delta.removed, &seen))
    }

    /// Merges the set of another node and returns the new entries.
    pub(super) fn merge_full(&mut self, set: FullSet) -> Vec<Tag> {
        let FullSet { seen, entries, mut removed } = set;
        let theirs: BTreeSet<Tag> = entries.iter().map(|entry| entry.tag).collect();
        let ours = self.entries.keys();
        removed.extend(ours.filter(|tag| covers(&seen, tag) && !theirs.contains(tag)));
        self.merge(entries, removed, &seen)
    }

    fn merge(&mut self, added: Vec<Entry>, removed: Vec<Tag>, seen: &VersionVector) -> Vec<Tag> {
        for tag in removed {
            self.remove(tag);
            self.removed_early.insert(tag);
        }
        let mut new = Vec::new();
        for entry in added {
            if !covers(&self.seen, &entry.tag) && !self.removed_early.contains(&entry.tag) {
                new.push(entry.tag);
                self.insert(entry);
            }
        }
        for (origin, batch) in seen {
            let last = self.seen.entry(*origin).or_default();
            *last = (*last).max(*batch);
        }
        self.removed_early.retain(|tag| !covers(&self.seen, tag));
        new
    }

    /// Marks a queue or an exchange as dirty, with all its bindings.
    pub(super) fn touch_with_bindings(&mut self, key: Key) {
        let bindings = self.bindings_from(&key).chain(self.bindings_to(&key));
        let keys: Vec<_> = bindings.map(|entry| Key::of(&entry.item)).collect();
        self.dirty.extend(keys);
        self.dirty.insert(key);
    }

    /// Marks the keys that match `predicate` as dirty.
    pub(super) fn touch_where(&mut self, predicate: impl Fn(&Key) -> bool) {
        let keys = self.by_key.0.iter().map(|(key, _)| key);
        self.dirty.extend(keys.filter(|key| predicate(key)).cloned());
    }

    fn insert(&mut self, entry: Entry) {
        let key = Key::of(&entry.item);
        if let Item::Binding { spec, .. } = &entry.item {
            self.by_source.0.insert((Key::source(spec), entry.tag));
            self.by_destination.0.insert((Key::destination(spec), entry.tag));
        }
        self.by_key.0.insert((key.clone(), entry.tag));
        self.dirty.insert(key);
        self.entries.insert(entry.tag, entry);
    }

    fn remove(&mut self, tag: Tag) -> bool {
        let Some(entry) = self.entries.remove(&tag) else { return false };
        let key = Key::of(&entry.item);
        self.by_key.0.remove(&(key.clone(), tag));
        match &entry.item {
            Item::Binding { spec, .. } => {
                self.by_source.0.remove(&(Key::source(spec), tag));
                self.by_destination.0.remove(&(Key::destination(spec), tag));
                // The source may be an auto-delete exchange.
                self.dirty.extend([key, Key::source(spec)]);
            }
            Item::Queue(_) => self.touch_with_bindings(key),
            Item::Exchange { .. } => self.dirty.extend([key]),
        }
        true
    }
}
