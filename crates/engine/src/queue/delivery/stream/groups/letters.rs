//! The dead letters of a stream's groups. They are not stored: a group's offset stays before a
//! message until its letter is confirmed, so the next leader delivers that message again.
//!
//! *Invariant:* no member reads while its group has letters, and a group has at most one in flight.

use crate::dead_letter::{DeadLetter, DeathReason};
use crate::ids::QueueId;
use crate::limits::DEAD_LETTER_RETRY_MS;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::identity::Identity;
use crate::queue::membership::GroupIncident;
use crate::queue::storage::level::Level;
use crate::queue::tracking::Reference;
use crate::seq::RangeSet;
use crate::settings::DeadLetterTarget;
use crate::time::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The pause of a letter that waits for its block or for the node, in milliseconds.
const PAUSE_MS: u64 = 20;

/// How often the pause after a refusal doubles.
const DOUBLINGS_MAX: u32 = 5;

/// The bits of a ticket below its time, which sets it apart from those of an earlier leadership.
const TICKET_BITS: u32 = 16;

/// One dead letter of a group, which the node must route and answer.
#[doc(hidden)]
#[derive(Debug)]
pub struct GroupLetter {
    /// Identifies this attempt in the answer.
    pub ticket: u64,
    pub dead: DeadLetter,
    /// The targets that have it from an earlier attempt.
    pub taken_by: Vec<QueueId>,
}

/// The outcome of a [`GroupLetter`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupLetterAnswer {
    /// It goes to this many targets, each of which answers.
    Routed(usize),
    /// One of those has confirmed it.
    AcceptedBy(QueueId),
    /// Every target has confirmed it.
    Accepted,
    /// It has no route, or a target has refused it.
    Refused,
    /// The node cannot route it now.
    Postponed,
}

/// The unconfirmed letters of one group.
#[derive(Debug)]
struct Letters {
    target: DeadLetterTarget,
    rejected: RangeSet,
    over_limit: RangeSet,
    state: State,
    /// The refusals since the last confirm.
    n_refusals: u32,
    /// The offsets of unconfirmed letters, each with a target that has the letter.
    taken: Vec<(u64, QueueId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Ready,
    Sent { ticket: u64, offset: u64, n_open: usize, is_refused: bool },
    Paused(Timestamp),
}

impl Letters {
    fn new(target: &DeadLetterTarget) -> Self {
        Self {
            target: target.clone(),
            rejected: RangeSet::new(),
            over_limit: RangeSet::new(),
            state: State::Ready,
            n_refusals: 0,
            taken: Vec::new(),
        }
    }

    fn oldest(&self) -> Option<(u64, DeathReason)> {
        let rejected = self.rejected.first().map(|run| (run.start, DeathReason::Rejected));
        let over_limit = self.over_limit.first().map(|run| (run.start, DeathReason::DeliveryLimit));
        rejected.into_iter().chain(over_limit).min_by_key(|(offset, _)| *offset)
    }

    /// Counts an answer. After the last one, returns the offset and whether all targets have it.
    fn count_answer(&mut self, answer: GroupLetterAnswer, now: Timestamp) -> Option<(u64, bool)> {
        let State::Sent { offset, n_open, is_refused, .. } = &mut self.state else {
            unreachable!("only a letter in flight has a ticket");
        };
        match answer {
            GroupLetterAnswer::Routed(n_targets) => *n_open += n_targets,
            GroupLetterAnswer::AcceptedBy(target) => self.taken.push((*offset, target)),
            GroupLetterAnswer::Accepted => {}
            GroupLetterAnswer::Refused => *is_refused = true,
            GroupLetterAnswer::Postponed => {
                self.state = State::Paused(now.plus(PAUSE_MS));
                return None;
            }
        }
        *n_open -= 1;
        (*n_open == 0).then_some((*offset, !*is_refused))
    }

    fn describe_wait(&self, group: &str, offset: u64) -> String {
        format!(
            "group '{group}' waits at offset {offset}, because its dead letter to exchange '{}' \
             has no route, would close a cycle or is refused",
            self.target.exchange
        )
    }

    fn has_sent(&self, wanted: u64) -> bool {
        matches!(self.state, State::Sent { ticket, .. } if ticket == wanted)
    }

    fn paused_until(&self) -> Option<Timestamp> {
        if let State::Paused(until) = self.state { Some(until) } else { None }
    }
}

/// The unconfirmed letters of all groups of a stream.
#[derive(Debug, Default)]
pub(super) struct GroupLetters {
    by_group: BTreeMap<Reference, Letters>,
    /// The letters that the node has yet to take.
    outgoing: Vec<GroupLetter>,
    last_ticket: u64,
}

/// The end of an attempt to send a letter.
pub(super) enum Outcome {
    Confirmed {
        offset: u64,
    },
    /// Only the first refusal in a row has an incident.
    Refused(Option<GroupIncident>),
}

impl GroupLetters {
    pub(super) fn has_any(&self, group: &str) -> bool {
        self.by_group.contains_key(group)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &Reference> {
        self.by_group.keys()
    }

    pub(super) fn add(
        &mut self,
        group: &Reference,
        target: &DeadLetterTarget,
        offsets: Range<u64>,
        reason: DeathReason,
    ) {
        let letters = self.by_group.entry(group.clone()).or_insert_with(|| Letters::new(target));
        if reason == DeathReason::Rejected {
            letters.rejected.insert(offsets);
        } else {
            letters.over_limit.insert(offsets);
        }
    }

    pub(super) fn redirect(&mut self, group: &str, target: &DeadLetterTarget) {
        if let Some(letters) = self.by_group.get_mut(group) {
            letters.target.clone_from(target);
        }
    }

    /// Hands out the oldest letter of a group, if one is due. Returns whether the group has lost
    /// letters to retention instead.
    pub(super) fn send(
        &mut self,
        group: &str,
        stream: &Identity,
        level: &mut Level,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let due = self.by_group.get_mut(group).filter(|it| it.state == State::Ready);
        let Some(letters) = due else { return false };
        let Some((offset, reason)) = letters.oldest() else {
            unreachable!("a group without letters has no entry");
        };
        let live = level.live_from(offset).unwrap_or(u64::MAX);
        if live > offset {
            // Retention has removed it, which the group's reader reports.
            return self.forget(group, 0..live);
        }
        let Some(piece) = level.piece(offset..offset + 1) else {
            level.request_chunks(offset, 1, &mut fx.loads);
            letters.state = State::Paused(now.plus(PAUSE_MS));
            return false;
        };
        let ticket = (self.last_ticket + 1).max(now.0 << TICKET_BITS);
        self.last_ticket = ticket;
        letters.state = State::Sent { ticket, offset, n_open: 1, is_refused: false };
        let route = DeadLetterRoute::new(stream, &letters.target);
        let dead = route.letter(Arc::clone(piece.block), piece.records(), reason, 0);
        let taken_by = letters.taken.iter().filter(|it| it.0 == offset).map(|it| it.1).collect();
        self.outgoing.push(GroupLetter { ticket, dead, taken_by });
        false
    }

    pub(super) fn pop(&mut self) -> Option<GroupLetter> {
        self.outgoing.pop()
    }

    /// Applies the answer to a letter, unless a reset or a change of leader has voided that.
    pub(super) fn answer(
        &mut self,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
    ) -> Option<(Reference, Outcome)> {
        let (group, letters) = self.by_group.iter_mut().find(|(_, it)| it.has_sent(ticket))?;
        let (offset, is_accepted) = letters.count_answer(answer, now)?;
        let group = Reference::clone(group);
        if is_accepted {
            letters.state = State::Ready;
            letters.n_refusals = 0;
            self.forget(&group, offset..offset + 1);
            return Some((group, Outcome::Confirmed { offset }));
        }
        let mut incident = None;
        if letters.n_refusals == 0 {
            let detail = letters.describe_wait(&group, offset);
            incident = Some(GroupIncident { event: "stream.letter_held", detail });
        }
        let pause_ms = DEAD_LETTER_RETRY_MS << letters.n_refusals.min(DOUBLINGS_MAX);
        letters.state = State::Paused(now.plus(pause_ms));
        letters.n_refusals += 1;
        Some((group, Outcome::Refused(incident)))
    }

    pub(super) fn are_refused(&self, group: &str) -> bool {
        self.by_group.get(group).is_some_and(|letters| letters.n_refusals > 0)
    }

    /// Describes the first group that waits for a refused letter.
    pub(super) fn describe_refusal(&self) -> Option<String> {
        let (group, letters) = self.by_group.iter().find(|(_, it)| it.n_refusals > 0)?;
        Some(letters.describe_wait(group, letters.oldest()?.0))
    }

    pub(super) fn abandon(&mut self, group: &str) {
        self.by_group.remove(group);
    }

    pub(super) fn abandon_all(&mut self) {
        self.by_group.clear();
    }

    /// Forgets a group's letters at these offsets, and returns whether it had any.
    pub(super) fn forget(&mut self, group: &str, offsets: Range<u64>) -> bool {
        let Some(letters) = self.by_group.get_mut(group) else { return false };
        letters.taken.retain(|(offset, _)| !offsets.contains(offset));
        let n_removed =
            letters.rejected.remove(offsets.clone()) + letters.over_limit.remove(offsets);
        if letters.oldest().is_none() {
            self.by_group.remove(group);
        }
        n_removed > 0
    }

    /// Returns the earliest end of a letter's pause.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.by_group.values().filter_map(Letters::paused_until).min()
    }

    /// Ends the pauses that are over, and adds their groups to `changed`.
    pub(super) fn resume(&mut self, now: Timestamp, changed: &mut BTreeSet<Reference>) {
        for (group, letters) in &mut self.by_group {
            if letters.paused_until().is_some_and(|until| until <= now) {
                letters.state = State::Ready;
                changed.insert(group.clone());
            }
        }
    }
}
