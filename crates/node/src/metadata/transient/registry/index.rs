//! A hash index of the set's entries. Most keys have one entry, which then needs no allocation.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry as Slot;
use std::sync::Arc;

use foldhash::HashMap;
use leveret_cluster::wire::routing::{Entry, Tag};

use super::key::Key;

/// The capacity up to which an index never shrinks.
const KEPT_CAPACITY: usize = 1024;

/// The entries of each key. The keys cannot be listed, because their order is random.
#[derive(Default)]
pub(super) struct Index(HashMap<Key, Entries>);

enum Entries {
    One(Arc<Entry>),
    Many(BTreeMap<Tag, Arc<Entry>>),
}

impl Index {
    /// The entries of a key, in the order of their tags.
    pub(super) fn get(&self, key: &Key) -> impl Iterator<Item = &Entry> + use<'_> {
        let (one, many) = match self.0.get(key) {
            None => (None, None),
            Some(Entries::One(entry)) => (Some(entry), None),
            Some(Entries::Many(entries)) => (None, Some(entries.values())),
        };
        one.into_iter().chain(many.into_iter().flatten()).map(Arc::as_ref)
    }

    pub(super) fn insert(&mut self, key: Key, entry: &Arc<Entry>) {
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

    pub(super) fn remove(&mut self, key: &Key, tag: Tag) {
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
