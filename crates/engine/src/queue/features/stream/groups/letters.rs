//! The dead letters of a stream's groups. They are not stored: a group's offset stays before a
//! message until its letter is confirmed, so the next leader delivers that message again.
//!
//! *Invariant:* no member reads while its group has letters, and a group has at most one in flight.

use super::ConsumerGroups;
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
pub(super) struct Letters {
    pub(super) target: DeadLetterTarget,
    pub(super) rejected: RangeSet,
    pub(super) over_limit: RangeSet,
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
    pub(super) fn new(target: &DeadLetterTarget) -> Self {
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

    fn has_sent(&self, wanted: u64) -> bool {
        matches!(self.state, State::Sent { ticket, .. } if ticket == wanted)
    }

    fn paused_until(&self) -> Option<Timestamp> {
        if let State::Paused(until) = self.state { Some(until) } else { None }
    }
}

impl ConsumerGroups {
    /// Hands out the oldest letter of a group, if one is due.
    pub(in crate::queue) fn send_letter(
        &mut self,
        group: &str,
        stream: &Identity,
        level: &mut Level,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let due = self.letters.get_mut(group).filter(|it| it.state == State::Ready);
        let Some(letters) = due else { return };
        let Some((offset, reason)) = letters.oldest() else {
            unreachable!("a group without letters has no entry");
        };
        let live = level.live_from(offset).unwrap_or(u64::MAX);
        if live > offset {
            // Retention has removed it, which the group's reader reports.
            return self.forget_letters(group, 0..live);
        }
        let Some(piece) = level.piece(offset..offset + 1) else {
            level.request_chunks(offset, 1, &mut fx.loads);
            letters.state = State::Paused(now.plus(PAUSE_MS));
            return;
        };
        let ticket = (self.last_ticket + 1).max(now.0 << TICKET_BITS);
        self.last_ticket = ticket;
        letters.state = State::Sent { ticket, offset, n_open: 1, is_refused: false };
        let route = DeadLetterRoute::new(stream, &letters.target);
        let dead = route.letter(Arc::clone(piece.block), piece.records(), reason, 0);
        let taken_by = letters.taken.iter().filter(|it| it.0 == offset).map(|it| it.1).collect();
        self.outgoing.push(GroupLetter { ticket, dead, taken_by });
    }

    pub(in crate::queue) fn pop_letter(&mut self) -> Option<GroupLetter> {
        self.outgoing.pop()
    }

    /// Applies the answer to a letter, unless a reset or a change of leader has voided that.
    pub(in crate::queue) fn answer_letter(
        &mut self,
        ticket: u64,
        answer: GroupLetterAnswer,
        now: Timestamp,
    ) {
        let found = self.letters.iter_mut().find(|(_, letters)| letters.has_sent(ticket));
        let Some((group, letters)) = found else { return };
        let Some((offset, is_accepted)) = letters.count_answer(answer, now) else { return };
        let group = Reference::clone(group);
        if is_accepted {
            letters.state = State::Ready;
            letters.n_refusals = 0;
            self.forget_letters(&group, offset..offset + 1);
            self.progress.entry(group.clone()).or_default().note_settled(offset..offset + 1);
        } else {
            if letters.n_refusals == 0 {
                let detail = format!(
                    "group '{group}' waits at offset {offset}, because its dead letter to \
                         exchange '{}' has no route or is refused",
                    letters.target.exchange
                );
                self.incidents.push(GroupIncident { event: "stream.letter_held", detail });
            }
            let pause_ms = DEAD_LETTER_RETRY_MS << letters.n_refusals.min(DOUBLINGS_MAX);
            letters.state = State::Paused(now.plus(pause_ms));
            letters.n_refusals += 1;
        }
        self.changed.insert(group);
    }

    /// Forgets the refused letters of a group in which no member names an exchange. The next turn
    /// repeats those messages.
    pub(super) fn abandon_refused_letters(&mut self, group: &str) {
        let members = || self.by_name.get(group).into_iter().flatten();
        if self.letters.get(group).is_some_and(|letters| letters.n_refusals > 0)
            && members().all(|member| member.membership.failures.dead_letter.is_none())
        {
            self.letters.remove(group);
        }
    }

    pub(super) fn forget_letters(&mut self, group: &str, offsets: Range<u64>) {
        let Some(letters) = self.letters.get_mut(group) else { return };
        letters.taken.retain(|(offset, _)| !offsets.contains(offset));
        let n_removed =
            letters.rejected.remove(offsets.clone()) + letters.over_limit.remove(offsets);
        if letters.oldest().is_none() {
            self.letters.remove(group);
        }
        if n_removed > 0 {
            self.changed.insert(group.into());
        }
    }

    /// Returns the earliest end of a letter's pause.
    pub(in crate::queue) fn letter_deadline(&self) -> Option<Timestamp> {
        self.letters.values().filter_map(Letters::paused_until).min()
    }

    /// Ends the pauses that are over. The next review sends those letters.
    pub(in crate::queue) fn resume_letters(&mut self, now: Timestamp) {
        for (group, letters) in &mut self.letters {
            if letters.paused_until().is_some_and(|until| until <= now) {
                letters.state = State::Ready;
                self.changed.insert(group.clone());
            }
        }
    }
}
