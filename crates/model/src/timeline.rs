//! The notes from which the timeline is built, and the inbox in which they wait for its writer.
//!
//! The inbox merges bursts, so its size depends on the kinds of event and not on their number. All
//! nodes make the same note of a committed change, with the time of its Raft entry, and the
//! timeline keeps one of them.

mod changes;

use crate::time::Timestamp;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// The event of a deleted vhost. Earlier entries do not belong to a later vhost of that name.
pub const VHOST_DELETED: &str = "vhost.deleted";

/// The span of a tally, in milliseconds. Tallies start at multiples of it.
pub const TALLY_MS: u64 = 60_000;

/// The most names that one note lists.
pub const NAMES_MAX: usize = 10;

/// The most notes of one kind, vhost and user within [`TALLY_MS`]. Further ones are tallied.
const BURST_MAX: u32 = 10;

/// The most notes, and the most kinds of note, that the inbox holds. Further notes are counted.
const WAITING_MAX: usize = 10_000;

/// The least user tag that may read a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    Management,
    Policymaker,
    Monitoring,
    Administrator,
}

impl Audience {
    /// Returns the user tag.
    #[must_use]
    pub fn tag(self) -> &'static str {
        match self {
            Self::Management => "management",
            Self::Policymaker => "policymaker",
            Self::Monitoring => "monitoring",
            Self::Administrator => "administrator",
        }
    }
}

/// One event, or a tally of similar ones. It must not contain a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The name of the event, such as `queue.purged`.
    pub event: &'static str,
    pub audience: Audience,
    /// The times of the first and the last event.
    pub at: Timestamp,
    pub last_at: Timestamp,
    pub is_warning: bool,
    /// Whether later events of the same minute may add to this note.
    pub is_tally: bool,
    pub count: u64,
    pub node: Option<Arc<str>>,
    pub vhost: Option<Arc<str>>,
    /// The objects concerned, up to [`NAMES_MAX`].
    pub names: Vec<Arc<str>>,
    /// The author, or `None` if the broker acted by itself.
    pub user: Option<Arc<str>>,
    pub detail: String,
}

impl Note {
    /// Returns the note of one event without an object or an author.
    #[must_use]
    pub fn new(
        event: &'static str,
        audience: Audience,
        at: Timestamp,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            event,
            audience,
            at,
            last_at: at,
            is_warning: false,
            is_tally: false,
            count: 1,
            node: None,
            vhost: None,
            names: Vec::new(),
            user: None,
            detail: detail.into(),
        }
    }

    /// Returns the note of a purge, without its queue.
    #[must_use]
    pub fn purged(n_messages: u64, at: Timestamp) -> Self {
        let noun = if n_messages == 1 { "message" } else { "messages" };
        Self::new("queue.purged", Audience::Management, at, format!("removed {n_messages} {noun}"))
    }

    /// Sets the object.
    #[must_use]
    pub fn about(self, vhost: Option<&Arc<str>>, name: &Arc<str>) -> Self {
        Self { vhost: vhost.cloned(), names: vec![Arc::clone(name)], ..self }
    }

    /// Sets the author.
    #[must_use]
    pub fn by(self, user: Option<&Arc<str>>) -> Self {
        Self { user: user.cloned(), ..self }
    }

    /// Sets the node.
    #[must_use]
    pub fn on(self, node: impl Into<Arc<str>>) -> Self {
        Self { node: Some(node.into()), ..self }
    }

    /// Adds the events of `other`.
    pub fn absorb(&mut self, other: Self) {
        self.at = self.at.min(other.at);
        self.last_at = self.last_at.max(other.last_at);
        self.count += other.count;
        for name in other.names {
            if self.names.len() < NAMES_MAX && !self.names.contains(&name) {
                self.names.push(name);
            }
        }
    }

    fn kind(&self) -> Kind {
        let node = self.node.clone();
        let vhost = self.vhost.clone();
        let user = self.user.clone();
        Kind { minute: self.at.0 / TALLY_MS, event: self.event, node, vhost, user }
    }
}

/// The notes that the timeline has not taken yet.
#[derive(Debug, Default)]
pub struct Inbox(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    notes: Vec<Note>,
    bursts: BTreeMap<Kind, u32>,
    /// The tallies by kind and detail, each with whether it has changed since it was taken.
    tallies: BTreeMap<(Kind, String), (Note, bool)>,
    n_dropped: u64,
    is_noted: bool,
    waker: Option<Waker>,
}

/// The properties that the notes of a burst share.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    minute: u64,
    event: &'static str,
    node: Option<Arc<str>>,
    vhost: Option<Arc<str>>,
    user: Option<Arc<str>>,
}

impl Inbox {
    /// Adds a note, or tallies it if it is part of a burst.
    pub fn note(&self, note: Note) {
        let mut waiting = self.lock();
        let kind = note.kind();
        let is_full = waiting.is_full();
        if waiting.bursts.get(&kind).is_some_and(|n| *n >= BURST_MAX) {
            waiting.tally(Note { detail: "further events in the same minute".into(), ..note });
        } else if is_full {
            waiting.n_dropped += 1;
        } else {
            *waiting.bursts.entry(kind).or_default() += 1;
            waiting.notes.push(note);
        }
        wake(waiting);
    }

    /// Adds a note to those of the same minute that differ only in their names.
    pub fn tally(&self, note: Note) {
        let mut waiting = self.lock();
        waiting.tally(note);
        wake(waiting);
    }

    /// Is ready if there was a note since it was last ready. Otherwise the next note wakes `waker`.
    pub fn poll_noted(&self, waker: &Waker) -> Poll<()> {
        let mut waiting = self.lock();
        if std::mem::take(&mut waiting.is_noted) {
            return Poll::Ready(());
        }
        waiting.waker = Some(waker.clone());
        Poll::Pending
    }

    /// Takes the new notes, and the current state of the tallies that have changed.
    pub fn take(&self, now: Timestamp) -> Vec<Note> {
        let mut waiting = self.lock();
        let mut notes = std::mem::take(&mut waiting.notes);
        let is_recent = |kind: &Kind| kind.minute.abs_diff(now.0 / TALLY_MS) <= 1;
        waiting.bursts.retain(|kind, _| is_recent(kind));
        waiting.tallies.retain(|(kind, _), (note, is_changed)| {
            notes.extend(std::mem::take(is_changed).then(|| note.clone()));
            is_recent(kind)
        });
        if let count @ 1.. = std::mem::take(&mut waiting.n_dropped) {
            let detail = "events were not recorded, because too many came at once";
            let note = Note::new("timeline.overflow", Audience::Monitoring, now, detail);
            notes.push(Note { count, is_warning: true, ..note });
        }
        notes
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        // A panic under the lock loses at most one note, so poisoning is ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn is_full(&self) -> bool {
        self.notes.len().max(self.bursts.len()).max(self.tallies.len()) >= WAITING_MAX
    }

    fn tally(&mut self, note: Note) {
        let key = (note.kind(), note.detail.clone());
        let is_full = self.is_full();
        if let Some((tally, is_changed)) = self.tallies.get_mut(&key) {
            tally.absorb(note);
            *is_changed = true;
        } else if is_full {
            self.n_dropped += note.count;
        } else {
            self.tallies.insert(key, (Note { is_tally: true, ..note }, true));
        }
    }
}

fn wake(mut waiting: MutexGuard<'_, Waiting>) {
    waiting.is_noted = true;
    let waker = waiting.waker.take();
    drop(waiting);
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purge(vhost: &str, n: u64, at: u64) -> Note {
        Note::purged(n, Timestamp(at)).about(Some(&vhost.into()), &format!("q{n}").into())
    }

    #[test]
    fn burst_is_tallied_without_affecting_other_vhosts_or_minutes() {
        let inbox = Inbox::default();
        (0..100_000).for_each(|n| inbox.note(purge("busy", n, n / 10)));
        inbox.note(purge("quiet", 1, 0));
        inbox.note(purge("busy", 1, TALLY_MS));
        let notes = inbox.take(Timestamp(TALLY_MS));
        let (tally, single) = notes.split_last().unwrap();
        assert_eq!(single.len(), BURST_MAX as usize + 2);
        assert_eq!((tally.count, tally.names.len()), (99_990, NAMES_MAX));
        assert_eq!((tally.at, tally.last_at), (Timestamp(1), Timestamp(9999)));
        assert_eq!(inbox.take(Timestamp(TALLY_MS)), []);
        inbox.note(purge("busy", 1, 10_000));
        assert_eq!(inbox.take(Timestamp(TALLY_MS))[0].count, 99_991);
    }

    #[test]
    fn full_inbox_counts_further_notes_and_recovers() {
        let inbox = Inbox::default();
        (0..WAITING_MAX + 3).for_each(|n| inbox.note(purge(&n.to_string(), 1, 0)));
        let last = inbox.take(Timestamp(2 * TALLY_MS)).pop().unwrap();
        assert_eq!((last.event, last.count), ("timeline.overflow", 3));
        inbox.note(purge("/", 1, 2 * TALLY_MS));
        assert_eq!(inbox.take(Timestamp(2 * TALLY_MS)), [purge("/", 1, 2 * TALLY_MS)]);
    }
}
