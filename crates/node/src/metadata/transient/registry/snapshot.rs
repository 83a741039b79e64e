//! The set as it was at one moment, for a peer that fetches it in pages.
//!
//! A snapshot copies no entry. It consists of the set's entries that its version vector covers, and
//! of those that the set has removed since and the peer has yet to receive.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_cluster::wire::routing::{Entry, Tag, VersionVector};
use leveret_cluster::wire::transfer::{Fetch, Page, PageEnd, encoded_bytes};

use super::set::{covers, tags_of};
use crate::state::count_entries;

/// The most bytes that a tag takes in a page.
const TAG_BYTES: usize = 30;

pub(super) struct Snapshot {
    seen: VersionVector,
    /// The peer has received everything up to this tag.
    received: Option<Tag>,
    /// The contents that the set lacks: an entry, or `None` for a removal that has overtaken one.
    retained: BTreeMap<Tag, Option<Arc<Entry>>>,
}

impl Snapshot {
    pub(super) fn new(seen: VersionVector, removed_early: &BTreeSet<Tag>) -> Self {
        let retained = removed_early.iter().map(|tag| (*tag, None)).collect();
        Self { seen, received: None, retained }
    }

    /// Retains an entry that leaves the set, if the peer may still fetch it.
    pub(super) fn note_removal(&mut self, entry: &Arc<Entry>) {
        if covers(&self.seen, &entry.tag) && Some(entry.tag) > self.received {
            self.retained.insert(entry.tag, Some(Arc::clone(entry)));
        }
    }

    /// Returns the requested page. `entries` are the set's current ones.
    pub(super) fn page(&mut self, entries: &BTreeMap<Tag, Arc<Entry>>, fetch: &Fetch) -> Page {
        let after = fetch.after;
        let limits = Limits::get();
        assert!(self.received <= after, "a transfer never goes back");
        self.received = after;
        let (mut new, mut known, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        let mut contents = self.contents(entries).peekable();
        let mut bytes = 0;
        let mut n = 0;
        let mut end = PageEnd::Last(self.seen.clone());
        while let Some((tag, entry)) = contents.next() {
            match entry {
                Some(entry) if !covers(&fetch.seen, &tag) => {
                    bytes += encoded_bytes(entry);
                    new.push(entry.clone());
                }
                Some(_) => known.push(tag),
                None => removed.push(tag),
            }
            n += 1;
            let is_full = n >= limits.transient_entries_per_step
                || bytes + (n - new.len()) * TAG_BYTES >= limits.transient_page_bytes;
            if is_full && contents.peek().is_some() {
                end = PageEnd::More(tag);
                break;
            }
        }
        count_entries(n);
        Page { after, entries: new, known, removed, end }
    }

    /// The contents that the peer has not received, in the order of their tags.
    fn contents<'a>(
        &'a self,
        entries: &'a BTreeMap<Tag, Arc<Entry>>,
    ) -> impl Iterator<Item = (Tag, Option<&'a Entry>)> {
        let ranges = self.seen.iter().filter_map(|(origin, batch)| {
            let (first, last) = tags_of(*origin, *batch).into_inner();
            let start = self.received.filter(|tag| *tag >= first).map_or(Included(first), Excluded);
            (self.received < Some(last)).then_some((start, Included(last)))
        });
        let current = ranges.flat_map(|range| entries.range(range));
        let mut current = current.map(|(tag, entry)| (*tag, Some(&**entry))).peekable();
        let retained = self.retained.range((self.received.map_or(Unbounded, Excluded), Unbounded));
        let mut retained = retained.map(|(tag, entry)| (*tag, entry.as_deref())).peekable();
        std::iter::from_fn(move || {
            let next = current.peek().map(|(tag, _)| *tag);
            retained.next_if(|(tag, _)| next.is_none_or(|it| *tag < it)).or_else(|| current.next())
        })
    }
}
