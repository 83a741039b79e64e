//! The entries of the timeline, and the choice of those to drop when there are too many.

use super::{Record, take_turns};
use crate::sort;
use leveret_api::TimelineEntry;
use leveret_model::Timestamp;
use leveret_model::timeline::{Note, TALLY_MS, VHOST_DELETED};
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The age at which an entry is dropped, in milliseconds.
pub(super) const AGE_MAX_MS: u64 = 31 * 86_400_000;

/// The most entries of one vhost, and the most without a vhost. Beyond it, the oldest of the most
/// frequent combination of event and user are dropped.
pub(super) const VHOST_ENTRIES_MAX: usize = 1_000;

/// The most entries in total. Beyond it, the vhosts with the most entries lose some.
pub(super) const ENTRIES_MAX: usize = 10_000;

/// The length at which the texts of an entry are cut, in bytes.
pub(super) const DETAIL_BYTES_MAX: usize = 500;
const NAME_BYTES_MAX: usize = 255;

/// The entries by id, each with the version of its last change.
#[derive(Default)]
pub(crate) struct Timeline {
    entries: HashMap<String, (u64, Arc<TimelineEntry>)>,
    /// Whether an entry was added since the last [`Self::prune`].
    has_grown: bool,
}

impl Timeline {
    /// Returns the entries in no particular order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Arc<TimelineEntry>> {
        self.entries.values().map(|(_, entry)| entry)
    }

    /// Returns the last time at which each vhost was deleted.
    pub(crate) fn vhost_deletions(&self) -> HashMap<String, u64> {
        let mut times = HashMap::new();
        for entry in self.entries().filter(|entry| entry.event == VHOST_DELETED) {
            let time = times.entry(entry.vhost.clone().unwrap_or_default()).or_insert(0);
            *time = entry.last_timestamp.max(*time);
        }
        times
    }

    /// Adds an entry. Of two states of a tally, the one with the higher count stays.
    pub(super) fn insert(&mut self, entry: Arc<TimelineEntry>, version: u64) {
        match self.entries.get_mut(&entry.id) {
            Some(known) if known.1.count < entry.count => *known = (version, entry),
            Some(_) => {}
            None => {
                self.entries.insert(entry.id.clone(), (version, entry));
                self.has_grown = true;
            }
        }
    }

    pub(super) fn changes_since(&self, version: u64) -> impl Iterator<Item = (u64, Record)> {
        let changed = self.entries.values().filter(move |(changed, _)| *changed > version);
        changed.map(|(version, entry)| (*version, Record::Event(Arc::clone(entry))))
    }

    /// Returns the latest of the wanted entries.
    pub(super) fn last(
        &self,
        is_wanted: impl Fn(&TimelineEntry) -> bool,
    ) -> Option<Arc<TimelineEntry>> {
        let wanted = self.entries.values().filter(|(_, entry)| is_wanted(entry));
        let last = wanted.max_by_key(|(version, entry)| (entry.last_timestamp, *version));
        last.map(|(_, entry)| Arc::clone(entry))
    }

    /// Enforces the limits, if an entry was added.
    pub(super) fn prune(&mut self, now: Timestamp) {
        if !std::mem::take(&mut self.has_grown) {
            return;
        }
        self.entries.retain(|_, (_, it)| now.since(Timestamp(it.last_timestamp)) <= AGE_MAX_MS);
        if self.entries.len() <= VHOST_ENTRIES_MAX {
            return;
        }
        let mut newest_first: Vec<&TimelineEntry> = self.entries().map(|it| &**it).collect();
        sort::by(&mut newest_first, |a, b| (b.timestamp, &b.id).cmp(&(a.timestamp, &a.id)));
        let by_kind = take_turns(newest_first, |&it| (&it.vhost, &it.event, &it.user));
        let by_vhost = take_turns(by_kind.into_iter().map(|(_, it)| it), |&it| &it.vhost);
        let excess = by_vhost.into_iter().enumerate();
        let excess =
            excess.filter(|(n, (rank, _))| *n >= ENTRIES_MAX || *rank >= VHOST_ENTRIES_MAX);
        let excess: HashSet<_> = excess.map(|(_, (_, entry))| entry.id.clone()).collect();
        self.entries.retain(|id, _| !excess.contains(id));
    }
}

/// Converts a note. The id follows from its content, so all nodes give an event the same one.
pub(super) fn to_entry(note: Note) -> TimelineEntry {
    let Note { event, at, node, vhost, names, user, detail, .. } = &note;
    // The first time and the names of a tally depend on the events that a node has seen.
    let (time, named) = if note.is_tally { (at.0 / TALLY_MS, &[][..]) } else { (at.0, &names[..]) };
    let identity = serde_json::json!([event, time, node, vhost, named, user, detail]);
    let digest = Sha256::digest(identity.to_string());
    let id = digest.iter().take(8).fold(0, |id, byte| (id << 8) | u64::from(*byte));
    TimelineEntry {
        id: format!("{id:016x}"),
        timestamp: at.0,
        last_timestamp: note.last_at.0,
        event: (*event).to_owned(),
        warning: note.is_warning,
        count: note.count,
        node: node.as_deref().map(str::to_owned),
        vhost: vhost.as_deref().map(str::to_owned),
        names: names.iter().map(|name| cut(name, NAME_BYTES_MAX)).collect(),
        user: user.as_deref().map(|user| cut(user, NAME_BYTES_MAX)),
        detail: cut(detail, DETAIL_BYTES_MAX),
        tag: note.audience.tag().to_owned(),
    }
}

fn cut(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes_max)])
}
