//! A peer's set that has arrived and is merged in steps.
//!
//! Clients use the routing table between two steps, so the order matters. Additions precede
//! removals, because a repeated bind replaces its entry and the binding must not be missing
//! meanwhile. The additions are in installation order, because a binding without its queue counts
//! as obsolete.

use std::collections::VecDeque;

use leveret_cluster::wire::routing::{Entry, FullSet, Item, Tag, VersionVector};

use super::set::covers;

#[derive(Default)]
pub(crate) struct IncomingSet {
    /// The batches that the set covers.
    pub(crate) seen: VersionVector,
    /// The queues, the exchanges and the bindings that are not merged yet.
    additions: [VecDeque<Entry>; 3],
    /// Removals that have overtaken their entries and are not merged yet.
    removals: Vec<Tag>,
    /// The tags of all its entries, sorted.
    tags: Vec<Tag>,
    /// The last local entry that has been compared with the set.
    pub(super) compared: Option<Tag>,
}

impl From<FullSet> for IncomingSet {
    fn from(FullSet { seen, entries, removed }: FullSet) -> Self {
        let mut set = Self { seen, ..Self::default() };
        set.extend(entries, &[], &removed);
        set
    }
}

impl IncomingSet {
    /// Appends the contents of the next page.
    pub(crate) fn extend(&mut self, entries: Vec<Entry>, known: &[Tag], removed: &[Tag]) {
        let start = self.tags.len();
        self.tags.extend(entries.iter().map(|entry| entry.tag).chain(known.iter().copied()));
        self.tags[start..].sort_unstable();
        assert!(self.tags[start.saturating_sub(1)..].is_sorted(), "pages follow the order of tags");
        self.removals.extend(removed);
        for entry in entries {
            let rank = match entry.item {
                Item::Queue(_) => 0,
                Item::Exchange { .. } => 1,
                Item::Binding { .. } => 2,
            };
            self.additions[rank].push_back(entry);
        }
    }

    pub(super) fn next_addition(&mut self) -> Option<Entry> {
        self.additions.iter_mut().find_map(VecDeque::pop_front)
    }

    pub(super) fn next_removal(&mut self) -> Option<Tag> {
        self.removals.pop()
    }

    /// Returns whether the peer has seen an entry and no longer has it.
    pub(super) fn has_removed(&self, tag: Tag) -> bool {
        covers(&self.seen, &tag) && self.tags.binary_search(&tag).is_err()
    }
}
