//! The sessions of a queue's messages, and their owners. It compares whole ids, not hashes.
//!
//! The index has one entry per *run* of consecutive messages of a session. A large session
//! therefore costs little, and does not hide the sessions behind it.
//!
//! *Invariant:* a live message that is no dead letter is indexed if and only if it lies before its
//! level's cursor. A session has an entry while it has an indexed message or an owner.

use super::super::SCAN_STEP;
use super::super::index::{Rank, rank_of};
use crate::ids::{ConsumerId, Seq};
use crate::limits::SESSION_INDEX_RUNS_MAX;
use crate::queue::storage::level::Level;
use crate::queue::storage::slot::Piece;
use crate::seq::RangeSet;
use crate::session::{SessionId, id_of};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The approximate memory of a run, and that of a session, in bytes.
const RUN_BYTES: usize = 100;
const SESSION_BYTES: usize = 400;

/// The state of an indexed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::queue) enum Standing {
    Ready,
    /// It is outstanding, so its session gets no new owner.
    Unsettled,
    /// It is delayed, and holds up nothing.
    Parked,
}

#[derive(Debug, Default)]
struct SessionEntry {
    owner: Option<ConsumerId>,
    n_messages: u64,
    ready: RangeSet,
    unsettled: RangeSet,
    /// Its key in [`SessionIndex::free`], if it is there.
    free_at: Option<Rank>,
}

#[derive(Debug, Default)]
pub(super) struct SessionIndex {
    sessions: BTreeMap<SessionId, SessionEntry>,
    /// The end and the session of each run, by its first rank.
    runs: BTreeMap<Rank, (Rank, SessionId)>,
    /// The sessions with ready messages and neither an owner nor unsettled messages, by their first
    /// ready message.
    free: BTreeMap<Rank, SessionId>,
    /// The first position that is not scanned, for each priority that has been.
    cursors: BTreeMap<u8, u64>,
    /// The owners that may have got a deliverable message.
    pub(super) woken: BTreeSet<ConsumerId>,
}

/// Queries.
impl SessionIndex {
    pub(super) fn is_full(&self) -> bool {
        self.runs.len() >= SESSION_INDEX_RUNS_MAX
    }

    pub(super) fn owner(&self, id: &str) -> Option<ConsumerId> {
        self.sessions.get(id)?.owner
    }

    pub(super) fn has_unsettled(&self, id: &str) -> bool {
        self.sessions.get(id).is_some_and(|session| !session.unsettled.is_empty())
    }

    pub(super) fn unsettled(&self, id: &str) -> impl Iterator<Item = Range<Rank>> {
        self.sessions.get(id).into_iter().flat_map(|session| session.unsettled.iter())
    }

    /// Whether the session of every unacknowledged message is known, as far as the index has room.
    pub(super) fn knows_unsettled(&self, levels: &[Level]) -> bool {
        let is_known =
            |level: &Level| level.unacked_parts(self.cursor(level)..level.next()).is_empty();
        self.is_full() || levels.iter().all(is_known)
    }

    /// Returns the free session with the oldest message.
    pub(super) fn first_free(&self) -> Option<&SessionId> {
        self.free.values().next()
    }

    pub(super) fn first_ready(&self, id: &str) -> Option<Range<Rank>> {
        self.sessions.get(id)?.ready.first()
    }

    pub(super) fn n_ready(&self, id: &str) -> u64 {
        self.sessions.get(id).map_or(0, |session| session.ready.len())
    }

    /// Returns the sessions that have messages, in ascending order.
    pub(super) fn ids(&self) -> impl Iterator<Item = &SessionId> {
        self.sessions.iter().filter(|(_, session)| session.n_messages > 0).map(|(id, _)| id)
    }

    /// Returns the number of ready messages of each session without an owner.
    pub(super) fn unowned_lengths(&self) -> impl Iterator<Item = u64> {
        self.sessions.values().filter(|it| it.owner.is_none()).map(|it| it.ready.len())
    }

    /// Returns the indexed parts of `ranks` with their sessions, last first.
    pub(super) fn parts(
        &self,
        ranks: Range<Rank>,
    ) -> impl Iterator<Item = (Range<Rank>, &SessionId)> {
        let before = self.runs.range(..ranks.end).rev();
        let overlapping = before.take_while(move |(_, (end, _))| *end > ranks.start);
        overlapping
            .map(move |(first, (end, id))| (ranks.start.max(*first)..ranks.end.min(*end), id))
    }

    pub(super) fn memory(&self) -> usize {
        self.runs.len() * RUN_BYTES + self.sessions.len() * SESSION_BYTES
    }

    fn cursor(&self, level: &Level) -> u64 {
        self.cursors.get(&level.priority).copied().unwrap_or(0)
    }
}

/// Changes.
impl SessionIndex {
    /// Indexes the visible messages until the index is full. Returns the level index and the
    /// position of a paged-out message at which the scan has stopped.
    pub(super) fn scan(&mut self, levels: &[Level]) -> Option<(usize, u64)> {
        for (at, level) in levels.iter().enumerate() {
            while !self.is_full()
                && let Some(start) = level.live_from(self.cursor(level))
                && start < level.visible()
            {
                let end = level.visible().min(start + u64::from(SCAN_STEP));
                let Some(piece) = level.piece(start..end) else { return Some((at, start)) };
                self.add_piece(level, piece);
                self.cursors.insert(level.priority, piece.positions().end);
            }
        }
        None
    }

    fn add_piece(&mut self, level: &Level, piece: Piece<'_>) {
        let mut live = Vec::new();
        let marks = level.marks.as_deref();
        level.live_parts(piece.positions(), &mut live);
        let is_letter = |at: &u64| marks.is_some_and(|marks| marks.death(*at).is_some());
        for position in live.into_iter().flatten().filter(|at| !is_letter(at)) {
            let standing = if level.first_ready(position..position + 1).is_some() {
                Standing::Ready
            } else if marks.is_some_and(|marks| marks.due(position).is_some()) {
                Standing::Parked
            } else {
                Standing::Unsettled
            };
            let record = piece.block.record(piece.first + (position - piece.start) as u32);
            let id = id_of(record.properties()).unwrap_or_default();
            self.add(rank_of(Seq::new(level.priority, position)), id, standing);
        }
    }

    fn add(&mut self, rank: Rank, id: &str, standing: Standing) {
        let id = self.enter(id);
        match self.runs.range_mut(..rank).next_back() {
            Some((_, (end, of))) if *end == rank && *of == id => *end += 1,
            _ => _ = self.runs.insert(rank, (rank + 1, id.clone())),
        }
        self.update(&id, |session| {
            session.n_messages += 1;
            session.set_standing(rank..rank + 1, standing);
        });
    }

    /// Changes the state of the indexed messages among `ranks`.
    pub(super) fn set_standing(&mut self, ranks: Range<Rank>, standing: Standing) {
        for (part, id) in self.owned_parts(ranks) {
            self.update(&id, |session| session.set_standing(part, standing));
        }
    }

    /// Removes messages in any state. Returns whether one was unsettled in a session without an
    /// owner.
    pub(super) fn remove(&mut self, ranks: Range<Rank>) -> bool {
        let mut was_orphaned = false;
        for (part, id) in self.owned_parts(ranks) {
            let Some((&first, &(end, _))) = self.runs.range(..=part.start).next_back() else {
                unreachable!("a part lies in a run");
            };
            self.runs.remove(&first);
            for rest in [first..part.start, part.end..end].into_iter().filter(|it| !it.is_empty()) {
                self.runs.insert(rest.start, (rest.end, id.clone()));
            }
            self.update(&id, |session| {
                session.n_messages -= part.end - part.start;
                session.ready.remove(part.clone());
                was_orphaned |= session.unsettled.remove(part) > 0 && session.owner.is_none();
            });
        }
        was_orphaned
    }

    /// Gives a session an owner, or none. Returns the id that the index shares.
    pub(super) fn set_owner(&mut self, id: &str, owner: Option<ConsumerId>) -> SessionId {
        let id = self.enter(id);
        self.update(&id, |session| {
            assert!(session.owner.is_none() || owner.is_none(), "a session has one owner");
            session.owner = owner;
        });
        id
    }

    /// Forgets the messages, which the next scan reads again. The owners stay.
    pub(super) fn forget_messages(&mut self) {
        let mut sessions = std::mem::take(self).sessions;
        sessions.retain(|_, session| {
            *session = SessionEntry { owner: session.owner, ..SessionEntry::default() };
            session.owner.is_some()
        });
        self.sessions = sessions;
    }

    fn owned_parts(&self, ranks: Range<Rank>) -> SmallVec<[(Range<Rank>, SessionId); 2]> {
        self.parts(ranks).map(|(part, id)| (part, id.clone())).collect()
    }

    /// Makes sure that a session has an entry, and returns its id.
    fn enter(&mut self, id: &str) -> SessionId {
        if let Some((known, _)) = self.sessions.get_key_value(id) {
            return known.clone();
        }
        let id = SessionId::from(id);
        self.sessions.insert(id.clone(), SessionEntry::default());
        id
    }

    /// Changes a session, and then wakes its owner, lists it as free or removes it.
    fn update(&mut self, id: &SessionId, change: impl FnOnce(&mut SessionEntry)) {
        let Some(session) = self.sessions.get_mut(id) else {
            unreachable!("an indexed message has a session");
        };
        change(session);
        let first_ready = session.ready.first().map(|ranks| ranks.start);
        if first_ready.is_some()
            && let Some(owner) = session.owner
        {
            self.woken.insert(owner);
        }
        let is_free = session.owner.is_none() && session.unsettled.is_empty();
        let free_at = if is_free { first_ready } else { None };
        if free_at != session.free_at {
            if let Some(before) = std::mem::replace(&mut session.free_at, free_at) {
                self.free.remove(&before);
            }
            self.free.extend(free_at.map(|rank| (rank, id.clone())));
        }
        if session.n_messages == 0 && session.owner.is_none() {
            self.sessions.remove(id);
        }
    }
}

impl SessionEntry {
    fn set_standing(&mut self, ranks: Range<Rank>, standing: Standing) {
        self.ready.remove(ranks.clone());
        self.unsettled.remove(ranks.clone());
        match standing {
            Standing::Ready => self.ready.insert(ranks),
            Standing::Unsettled => self.unsettled.insert(ranks),
            Standing::Parked => {}
        }
    }
}
