//! The volatile state of a queue that numbers its messages, and its scheduled messages.
//!
//! A scheduled message is parked until it is due, and a deferred one until [`DEFERRED`]. Both are
//! therefore as durable as any delayed retry. The state here belongs to one leader's term: the
//! locks of deferred messages, and an index of scheduled ones that is built on demand.

use crate::ids::Seq;
use crate::limits::{LOCK_DEFAULT_MS, LOOKUP_STEP_MESSAGES};
use crate::queue::effects::Effects;
use crate::queue::features::schedules;
use crate::queue::lookup::{DEFERRED, Progress, Schedule, State};
use crate::queue::storage::level::Level;
use crate::queue::storage::loads;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::QueueOp;
use crate::settings::EffectiveSettings;
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The only level to which a numbered queue appends.
pub(in crate::queue) const LEVEL: u8 = 0;

/// It is empty without [`Behaviour::NumbersMessages`].
#[derive(Debug, Default)]
pub(in crate::queue) struct Lookups(Option<Box<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    lock_ms: u64,
    term: Term,
}

/// What only the current leader knows.
#[derive(Debug, Default)]
pub(in crate::queue) struct Term {
    /// The locks of deferred messages by position, including those that have ended.
    pub(in crate::queue) locks: BTreeMap<u64, Lock>,
    /// The id and the position of each scheduled message below `indexed`, and of some former ones.
    ids: BTreeSet<(u64, u64)>,
    indexed: u64,
    /// The positions of the previous leader's last block, until their delays are checked.
    unchecked: Option<Range<u64>>,
}

/// The lock of a deferred message.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Lock {
    pub(in crate::queue) holder: u64,
    /// `None` once it is settled, or its expiry has counted as a failed delivery.
    pub(in crate::queue) until: Option<Timestamp>,
}

impl Lock {
    /// Returns its end, unless that has passed.
    pub(in crate::queue) fn held_until(self, now: Timestamp) -> Option<Timestamp> {
        self.until.filter(|until| *until > now)
    }
}

impl Lookups {
    pub(in crate::queue) fn new(settings: &EffectiveSettings) -> Self {
        let mut new = Self::default();
        new.configure(settings);
        new
    }

    pub(in crate::queue) fn configure(&mut self, settings: &EffectiveSettings) {
        if !settings.behaviours.has(Behaviour::NumbersMessages) {
            self.0 = None;
            return;
        }
        let inner = self.0.get_or_insert_default();
        inner.lock_ms = settings.visibility_timeout_ms.unwrap_or(LOCK_DEFAULT_MS);
    }

    /// Returns the end of a lock that starts now.
    pub(in crate::queue) fn lock_end(&self, now: Timestamp) -> Timestamp {
        now.plus(self.0.as_ref().map_or(LOCK_DEFAULT_MS, |inner| inner.lock_ms))
    }

    /// Returns the last lock of a deferred message, which may have ended.
    pub(in crate::queue) fn lock(&self, position: u64) -> Option<Lock> {
        self.0.as_ref()?.term.locks.get(&position).copied()
    }

    pub(in crate::queue) fn term(&mut self) -> &mut Term {
        let Some(inner) = &mut self.0 else { unreachable!("only a numbered queue has terms") };
        &mut inner.term
    }

    pub(in crate::queue) fn end_term(&mut self) {
        if let Some(inner) = &mut self.0 {
            inner.term = Term::default();
        }
    }

    /// Whether a delivery waits for an op to be durable.
    #[inline]
    pub(in crate::queue) fn awaits_durability(&self, log: &OpLog) -> bool {
        self.0.is_some() && log.n_hidden() > 0
    }

    /// Forgets the locks and ids of messages that are no longer parked, once they outnumber the
    /// `n_parked` that are.
    #[inline]
    pub(in crate::queue) fn prune(&mut self, levels: &[Level], n_parked: u64) {
        let Some(Inner { term: Term { locks, ids, .. }, .. }) = self.0.as_deref_mut() else {
            return;
        };
        if (locks.len() + ids.len()) as u64 > 3 * n_parked {
            let is_parked = |at| levels.iter().any(|level| due(level, at).is_some());
            locks.retain(|at, _| is_parked(*at));
            ids.retain(|(_, at)| is_parked(*at));
        }
    }
}

impl Term {
    /// Notes the last block of the previous leader. A publish and its delays are separate ops, and
    /// that leader may have replicated only the first.
    pub(in crate::queue) fn begin(&mut self, level: &Level) {
        self.unchecked = level.slots().next_back().map(|slot| slot.positions());
    }

    /// Returns the delays that this block lacks, or requests it if it is paged out.
    pub(in crate::queue) fn missing_delays(
        &mut self,
        level: &mut Level,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Vec<QueueOp> {
        let mut ops = Vec::new();
        while let Some(ready) = self.unchecked.clone().and_then(|rest| level.first_ready(rest)) {
            let Some(piece) = level.piece(ready.clone()) else {
                level.request_chunks(ready.start, 1, &mut fx.loads);
                return ops;
            };
            let first = Seq::new(level.priority, piece.start);
            ops.extend(schedules::delays(first, piece.block, piece.records(), now));
            if let Some(rest) = &mut self.unchecked {
                rest.start = piece.positions().end;
            }
        }
        self.unchecked = None;
        ops
    }

    /// Indexes the next scheduled messages. Returns `None` once the index is complete.
    pub(in crate::queue) fn index(
        &mut self,
        level: &mut Level,
        fx: &mut Effects,
    ) -> Option<Progress> {
        if self.unchecked.is_some() {
            return Some(Progress::Waiting);
        }
        for n_visited in 0..LOOKUP_STEP_MESSAGES {
            let (at, due) = level.first_delayed(&(self.indexed..level.next()))?;
            if due != DEFERRED {
                let Some(piece) = level.piece(at..at + 1) else {
                    loads::load_from(level, at, fx);
                    return Some(if n_visited > 0 {
                        Progress::Advanced
                    } else {
                        Progress::Waiting
                    });
                };
                self.ids
                    .extend(Schedule::of(&piece.block.record(piece.first)).map(|it| (it.id, at)));
            }
            self.indexed = at + 1;
        }
        Some(Progress::Advanced)
    }

    /// Returns the positions that have had this id. A topic's rules can make several copies.
    pub(in crate::queue) fn positions_of(&self, id: u64) -> impl Iterator<Item = u64> {
        self.ids.range((id, 0)..=(id, u64::MAX)).map(|(_, at)| *at)
    }
}

/// Returns the state of a position. One that is done or dead counts as active.
pub(in crate::queue) fn state(level: &Level, at: u64, now: Timestamp) -> State {
    match due(level, at) {
        Some(DEFERRED) => State::Deferred,
        Some(due) if due > now && is_undelivered(level, at) => State::Scheduled,
        _ => State::Active,
    }
}

/// Whether a parked message has never been returned, so that its delay is not that of a retry.
pub(in crate::queue) fn is_undelivered(level: &Level, at: u64) -> bool {
    level.marks.as_ref().is_none_or(|marks| marks.returns(at).all == 0)
}

fn due(level: &Level, at: u64) -> Option<Timestamp> {
    level.marks.as_ref()?.due(at)
}
