//! Parked messages: stored in the queue, but neither ready nor unacknowledged.
//!
//! - A dead letter is parked until its targets confirm it.
//! - A returned message is parked until its delayed retry, or until it expires.
//! - A message of a delayed message exchange is parked until it is due.
//! - A scheduled message is parked until it is due, and a deferred one without a timer.
//!
//! *Invariant:* which messages are parked, and why, is durable state in the marks of their level.
//! This module holds only derived state: the timers, and the messages on their way to targets.

mod letters;
mod read_ahead;
mod recent;
mod sending;

use super::throttle::LetterFlow;
use crate::block::Block;
use crate::drops::DropCause;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::limits::{DELAYED_MESSAGES_MAX, LETTER_GRANT_BATCH_BYTES};
use crate::queue::lookup::DEFERRED;
use crate::queue::ranges::{positions, push_seq_ranges};
use crate::queue::stats::Amount;
use crate::queue::storage::level::{Finished, Level};
use crate::queue::storage::marks::Parking;
use crate::queue::storage::messages::Messages;
use crate::queue::storage::op_log::OpLog;
use crate::queue::storage::ops::DropReason;
use crate::record::send_id::MoveNumber;
use crate::seq::RangeSet;
use crate::settings::QueueSettings;
use crate::time::Timestamp;
use bytes::Bytes;
use letters::Letters;
use read_ahead::{DueKey, ReadAhead};
use recent::RecentReads;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A queue to which a parked dead letter or a due message is routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LetterTarget {
    /// The queue.
    pub queue: QueueId,
    /// Whether its answer depends on other nodes, and so may be late or never come.
    pub is_proxied: bool,
}

/// One target's answer to a parked dead letter or a due message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LetterAnswer {
    /// The target has the message.
    Accepted,
    /// The target refused the message, which is sent to it again.
    Refused,
    /// The target refused the message, which is dropped with this cause.
    Dropped(DropCause),
}

pub(in crate::queue) use sending::LetterSource;

/// The derived state of a queue's parked messages. It is empty until a message is parked.
#[derive(Debug, Default)]
pub(in crate::queue) struct Parked(Option<Box<ParkedState>>);

#[derive(Debug, Default)]
struct ParkedState {
    /// Dead letters that their targets have not confirmed.
    dead: Amount,
    /// Messages that wait for a retry or for their delay to end.
    delayed: Amount,
    /// How many of those are deferred.
    n_deferred: u64,
    /// The delayed messages that were not handed out, ordered by due time.
    due: BTreeSet<DueKey>,
    /// Messages of a delayed message exchange may be handed out if they are due before this time.
    due_before: Timestamp,
    /// The dead letters of each priority.
    dead_letters: Vec<DeadLetterState>,
    letters: Letters,
    /// Copies of paged-out messages in `due`.
    due_ahead: ReadAhead,
    /// Copies of paged-out due messages that are held for a target.
    held_ahead: ReadAhead,
    /// The messages whose chunks are being read, each with the target for which it is held.
    loading: BTreeMap<Seq, Option<QueueId>>,
    recent: RecentReads,
    /// The node's memory limit for messages, in bytes.
    memory_limit: Option<usize>,
    /// The letters that the queue may still send while it is [throttled](super::throttle).
    grant: Amount,
}

/// The send state of the dead letters of one priority.
#[derive(Debug)]
struct DeadLetterState {
    priority: u8,
    /// Positions still to send.
    waiting: RangeSet,
    /// The position at which sending resumes.
    next: u64,
}

impl ParkedState {
    /// Returns how many of the leading `records` the grant covers. Only a single letter may use
    /// more than [`LETTER_GRANT_BATCH_BYTES`] of it.
    fn n_granted(&self, block: &Block, records: Range<u32>) -> u32 {
        let fits = |at: &u32| {
            let bytes = block.body_bytes(records.start..at + 1);
            bytes <= self.grant.bytes && (*at == records.start || bytes <= LETTER_GRANT_BATCH_BYTES)
        };
        records.clone().take(self.grant.n as usize).take_while(fits).count() as u32
    }

    fn use_grant(&mut self, used: Amount) {
        self.grant.n -= used.n;
        self.grant.bytes =
            self.grant.bytes.min(LETTER_GRANT_BATCH_BYTES).saturating_sub(used.bytes);
    }

    fn dead_letters_of(&mut self, priority: u8) -> &mut DeadLetterState {
        let at =
            self.dead_letters.iter().position(|dead_letters| dead_letters.priority == priority);
        let at = at.unwrap_or_else(|| {
            self.dead_letters.push(DeadLetterState { priority, waiting: RangeSet::new(), next: 0 });
            self.dead_letters.len() - 1
        });
        &mut self.dead_letters[at]
    }
}

impl DeadLetterState {
    /// Returns the next range to send, of at most `n` positions below `end`.
    fn next(&self, n: u64, end: u64) -> Option<Range<u64>> {
        let first_from = |from: u64| {
            let range = self.waiting.iter().find(|range| range.end > from)?;
            let start = range.start.max(from);
            (start < end).then(|| start..range.end.min(start + n).min(end))
        };
        first_from(self.next).or_else(|| first_from(0))
    }

    /// Makes a position that was handed out wait again, ahead of the later ones.
    fn put_back(&mut self, position: u64) {
        self.waiting.insert(position..position + 1);
        self.next = self.next.min(position);
    }
}

/// Totals and memory.
impl Parked {
    /// Returns the dead letters that their targets have not confirmed.
    pub(in crate::queue) fn dead(&self) -> Amount {
        self.0.as_ref().map(|parked| parked.dead).unwrap_or_default()
    }

    /// Returns the messages that wait for a retry or for their delay to end.
    pub(in crate::queue) fn delayed(&self) -> Amount {
        self.0.as_ref().map(|parked| parked.delayed).unwrap_or_default()
    }

    pub(in crate::queue) fn n_deferred(&self) -> u64 {
        self.0.as_ref().map_or(0, |parked| parked.n_deferred)
    }

    /// Returns the requeued messages that wait for their delay to end.
    #[inline]
    pub(in crate::queue) fn delayed_retries(&self, settings: &QueueSettings) -> Amount {
        if settings.delays_for.is_none() { self.delayed() } else { Amount::default() }
    }

    /// Whether `n` more delayed messages would exceed [`DELAYED_MESSAGES_MAX`].
    pub(in crate::queue) fn is_full_of_delayed(&self, n: u32, settings: &QueueSettings) -> bool {
        settings.delays_for.is_some() && self.delayed().n + u64::from(n) > DELAYED_MESSAGES_MAX
    }

    /// Whether dead letters wait for their first hand-out.
    pub(in crate::queue) fn has_unsent_dead_letters(&self) -> bool {
        self.0.iter().flat_map(|parked| &parked.dead_letters).any(|it| !it.waiting.is_empty())
    }

    /// Returns the memory of the messages that were read ahead, in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.0.as_ref().map_or(0, |parked| parked.due_ahead.memory() + parked.held_ahead.memory())
    }

    /// Frees about `bytes` of that memory, and returns the bytes freed.
    pub(in crate::queue) fn shrink_by(&mut self, bytes: usize) -> usize {
        let Some(parked) = &mut self.0 else { return 0 };
        let freed = parked.held_ahead.shrink_by(bytes);
        freed + parked.due_ahead.shrink_by(bytes.saturating_sub(freed))
    }

    /// Limits the memory of the messages that are read ahead, and of the letters that wait.
    pub(in crate::queue) fn set_memory_limit(&mut self, bytes: usize) {
        if let Some(parked) = &mut self.0 {
            parked.memory_limit = Some(bytes);
        }
    }

    /// Records the read of a chunk, and pages out earlier ones that only wait for targets.
    pub(in crate::queue) fn note_read(
        &mut self,
        first: Seq,
        bytes: usize,
        messages: &mut Messages,
    ) {
        if let Some(parked) = &mut self.0 {
            parked.recent.push(first, bytes);
        }
        while let Some(parked) = &mut self.0
            && let Some(first) = parked.recent.pop_excess()
        {
            if let Some(at) = messages.index_of(first.level())
                && recent::is_spent(&messages[at], first.index(), &parked.letters)
            {
                self.evict(messages, at, first.index());
            }
        }
    }
}

/// The changes of message state that the totals and timers follow.
impl Parked {
    /// Records that messages of this `amount` are parked, of which `delayed` were delayed before.
    pub(in crate::queue) fn note_parked(
        &mut self,
        range: SeqRange,
        parking: Parking,
        amount: Amount,
        delayed: Amount,
    ) {
        let parked = self.0.get_or_insert_default();
        parked.delayed -= delayed;
        match parking {
            Parking::Dead(_) => {
                parked.dead += amount;
                parked.dead_letters_of(range.first.level()).waiting.insert(positions(range));
            }
            Parking::Until(DEFERRED) => {
                parked.delayed += amount;
                parked.n_deferred += u64::from(range.n);
            }
            Parking::Until(until) => {
                parked.delayed += amount;
                // A message that is due already still needs a deadline.
                parked.due_before = parked.due_before.min(until);
                parked.due.extend((0..range.n).map(|n| (until, range.first.plus(n.into()))));
            }
        }
    }

    /// Cancels the timers of the delayed messages in a range.
    #[inline]
    pub(in crate::queue) fn cancel_timers(&mut self, level: &Level, range: &Range<u64>) {
        let (Some(parked), Some(marks)) = (&mut self.0, &level.marks) else { return };
        for (position, until) in marks.delayed_in(range) {
            let key = (until, Seq::new(level.priority, position));
            parked.n_deferred -= u64::from(until == DEFERRED);
            parked.due.remove(&key);
            parked.due_ahead.remove(key);
            parked.held_ahead.remove(key);
        }
    }

    /// Records that delayed messages are ready.
    pub(in crate::queue) fn note_released(&mut self, amount: Amount) {
        let Some(parked) = &mut self.0 else { unreachable!("a delayed message is counted") };
        parked.delayed -= amount;
    }

    /// Updates the parked state for messages that are done.
    #[inline]
    pub(in crate::queue) fn note_finished(
        &mut self,
        range: SeqRange,
        dead: Amount,
        delayed: Amount,
    ) {
        let Some(parked) = &mut self.0 else { return };
        parked.dead -= dead;
        parked.delayed -= delayed;
        parked.dead_letters_of(range.first.level()).waiting.remove(positions(range));
        parked.letters.forget(range.first..range.end());
        parked.loading.extract_if(range.first..range.end(), |_, _| true).for_each(drop);
    }

    /// Calls [`Messages::evict`], and follows the change of the byte counts.
    pub(in crate::queue) fn evict(
        &mut self,
        messages: &mut Messages,
        at: usize,
        first: u64,
    ) -> Option<(usize, bool)> {
        messages.evict(at, first, |before, after| self.recount(before, after))
    }

    /// Calls [`Messages::load`], and follows the change of the byte counts.
    pub(in crate::queue) fn load(
        &mut self,
        messages: &mut Messages,
        at: usize,
        first: u64,
        live: &Range<u64>,
        data: &Bytes,
    ) -> bool {
        messages.load(at, first, live, data, |before, after| self.recount(before, after))
    }

    /// Adjusts the totals after the byte counts of a block switched between exact and estimated.
    fn recount(&mut self, before: &Finished, after: &Finished) {
        if let Some(parked) = &mut self.0 {
            parked.dead = parked.dead + after.dead - before.dead;
            parked.delayed = parked.delayed + after.delayed - before.delayed;
        }
    }

    /// Rebuilds the parked state from the marks, after recovery or a step-down.
    pub(in crate::queue) fn rebuild(&mut self, levels: &[Level]) {
        let mut parked = ParkedState::default();
        for level in levels {
            let Some(marks) = &level.marks else { continue };
            for (_, range) in marks.dead() {
                parked.dead += level.amount(range.clone());
                parked.dead_letters_of(level.priority).waiting.insert(range);
            }
            for (position, until) in marks.delayed() {
                parked.delayed += level.amount(position..position + 1);
                if until == DEFERRED {
                    parked.n_deferred += 1;
                } else {
                    parked.due.insert((until, Seq::new(level.priority, position)));
                }
            }
        }
        let any = parked.delayed.n > 0 || !parked.dead_letters.is_empty();
        self.0 = any.then(|| Box::new(parked));
    }
}

/// Timers and removal.
impl Parked {
    /// Returns the due time and position of the delayed messages, soonest first.
    pub(in crate::queue) fn timers(&self) -> impl Iterator<Item = (Timestamp, Seq)> {
        self.0.iter().flat_map(|parked| parked.due.iter().copied())
    }

    /// Runs the timers of the letters, and lets the messages that are due by `now` be handed out.
    pub(in crate::queue) fn tick(&mut self, now: Timestamp) {
        if let Some(parked) = &mut self.0 {
            parked.letters.tick(now);
            parked.due_before = now.plus(1);
        }
    }

    /// Removes the earliest timer if it is due, and returns its message.
    pub(in crate::queue) fn pop_due(&mut self, now: Timestamp) -> Option<Seq> {
        let due = &mut self.0.as_mut()?.due;
        due.first().filter(|(at, _)| *at <= now)?;
        due.pop_first().map(|(_, position)| position)
    }

    /// Returns the next time at which a timer has work. `past` stands for at once.
    pub(in crate::queue) fn next_deadline(
        &self,
        settings: &QueueSettings,
        past: Timestamp,
    ) -> Option<Timestamp> {
        let parked = self.0.as_ref()?;
        if parked.letters.is_step_full() {
            return Some(past);
        }
        // Earlier messages of an exchange are handed out as soon as there is room.
        let from = if settings.delays_for.is_some() { parked.due_before } else { Timestamp(0) };
        let due = parked.due.range((from, Seq(0))..).next().map(|(at, _)| *at);
        due.into_iter().chain(parked.letters.next_deadline()).min()
    }

    /// Cancels the timer of a delayed message. Returns `false` if it has none, or was handed out.
    pub(in crate::queue) fn cancel(&mut self, position: Seq, messages: &Messages) -> bool {
        let found = self.0.as_mut().zip(due_key(messages, position));
        found.is_some_and(|(parked, key)| parked.due.remove(&key))
    }

    /// Cancels all timers, and returns the delayed messages that are not in flight to a target.
    /// That includes due messages that wait for a full or unavailable target.
    pub(in crate::queue) fn cancel_all(&mut self, levels: &[Level]) -> Vec<SeqRange> {
        let Some(parked) = &mut self.0 else { return Vec::new() };
        parked.due.clear();
        let in_flight = parked.letters.in_flight();
        // In position order the messages form runs, which keeps the op small and quick to apply.
        let mut ranges: Vec<SeqRange> = Vec::new();
        for level in levels {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let all = delayed.map(|(index, _)| Seq::new(level.priority, index));
            for first in all.filter(|position| !in_flight.contains(position)) {
                match ranges.last_mut() {
                    Some(last) if last.end() == first => last.n += 1,
                    _ => ranges.push(SeqRange { first, n: 1 }),
                }
            }
        }
        ranges
    }

    /// Returns the dead letters that cannot be sent, in ascending order: all of them while the
    /// queue has no dead-letter exchange, and the unsent ones while a disk alarm denies them.
    pub(in crate::queue) fn blocked_letters(
        &self,
        messages: &Messages,
        settings: &QueueSettings,
        flow: LetterFlow,
    ) -> Vec<SeqRange> {
        let mut ranges = Vec::new();
        if settings.dead_letter.is_none() {
            ranges = messages.ranges(|level| {
                level.marks.iter().flat_map(|marks| marks.dead()).map(|(_, range)| range)
            });
        } else if flow == LetterFlow::Denied {
            for state in self.0.iter().flat_map(|parked| &parked.dead_letters) {
                let waiting = state.waiting.iter();
                waiting.for_each(|range| push_seq_ranges(state.priority, range, &mut ranges));
            }
        }
        ranges.sort_unstable_by_key(|range| range.first);
        ranges
    }
}

/// The grant of a [throttled](super::throttle) queue.
impl Parked {
    pub(in crate::queue) fn set_grant(&mut self, grant: Amount) {
        self.0.get_or_insert_default().grant = grant;
    }

    pub(in crate::queue) fn revoke_grant(&mut self) {
        if let Some(parked) = &mut self.0 {
            parked.grant = Amount::default();
        }
    }

    /// Whether all of this grant is left.
    pub(in crate::queue) fn is_unused(&self, grant: Amount) -> bool {
        self.0.as_ref().is_some_and(|parked| parked.grant == grant)
    }

    /// Returns how many leading messages of a resident range the grant lets die now.
    pub(in crate::queue) fn n_granted(&self, level: &Level, range: Range<u64>) -> u32 {
        if self.has_unsent_dead_letters() {
            return 0;
        }
        let Some((parked, piece)) = self.0.as_ref().zip(level.piece(range)) else { return 0 };
        parked.n_granted(piece.block, piece.records())
    }
}

/// The routing of letters and their answers, in the steps that `sending` describes.
impl Parked {
    pub(in crate::queue) fn is_resend(&self, position: Seq) -> bool {
        self.0.as_ref().is_some_and(|parked| parked.letters.is_resend(position))
    }

    pub(in crate::queue) fn number(
        &mut self,
        position: Seq,
        log: &OpLog,
        now: Timestamp,
    ) -> Option<MoveNumber> {
        self.0.as_mut()?.letters.number(position, log, now)
    }

    pub(in crate::queue) fn take_last_targets(&mut self, position: Seq) -> SmallVec<[QueueId; 2]> {
        self.0.as_mut().map(|parked| parked.letters.take_last_targets(position)).unwrap_or_default()
    }

    pub(in crate::queue) fn keep_serial(&mut self, position: Seq) {
        if let Some(parked) = &mut self.0 {
            parked.letters.keep_serial(position);
        }
    }

    pub(in crate::queue) fn admit(
        &mut self,
        position: Seq,
        targets: &[LetterTarget],
    ) -> SmallVec<[QueueId; 2]> {
        self.0.as_mut().map(|parked| parked.letters.admit(position, targets)).unwrap_or_default()
    }

    /// Ends the routing of a letter, and returns whether it is finished.
    pub(in crate::queue) fn end_routing(&mut self, position: Seq, now: Timestamp) -> bool {
        self.0.as_mut().is_some_and(|parked| parked.letters.end_routing(position, now))
    }

    pub(in crate::queue) fn is_paused(&self) -> bool {
        self.0.as_ref().is_some_and(|parked| parked.letters.is_paused())
    }

    pub(in crate::queue) fn postpone(
        &mut self,
        position: Seq,
        pause_ms: u64,
        messages: &Messages,
        settings: &QueueSettings,
        now: Timestamp,
    ) {
        let Some(parked) = &mut self.0 else { return };
        if !parked.letters.postpone(position, pause_ms, now) {
            return;
        }
        match due_key(messages, position) {
            Some(key) if settings.delays_for.is_some() => _ = parked.due.insert(key),
            _ => parked.dead_letters_of(position.level()).put_back(position.index()),
        }
    }

    /// Records one target's answer, and returns whether the letter is finished.
    pub(in crate::queue) fn answer(
        &mut self,
        position: Seq,
        target: QueueId,
        answer: LetterAnswer,
        now: Timestamp,
    ) -> bool {
        let Some(parked) = &mut self.0 else { return false };
        if answer == LetterAnswer::Refused {
            parked.held_ahead.shrink_by(usize::MAX);
        }
        parked.letters.answer(position, target, answer, now)
    }

    /// Whether a letter waits for one answer that covers all its targets.
    pub(in crate::queue) fn awaits_whole_answer(&self, position: Seq) -> bool {
        self.0.as_ref().is_some_and(|parked| parked.letters.awaits_whole_answer(position))
    }

    /// Schedules a letter to be routed again.
    pub(in crate::queue) fn retry(&mut self, position: Seq, now: Timestamp) {
        if let Some(parked) = &mut self.0 {
            parked.letters.retry(position, now);
        }
    }

    /// Returns the cause with which a target has dropped the letter, if any.
    pub(in crate::queue) fn drop_cause(&self, position: Seq) -> Option<DropCause> {
        self.0.as_ref()?.letters.drop_cause(position)
    }
}

/// Returns the reason with which a parked message will leave the queue.
pub(in crate::queue) fn drop_reason(
    messages: &Messages,
    position: Seq,
    settings: &QueueSettings,
) -> Option<DropReason> {
    let marks = messages.marks_of(position)?;
    let passes = settings.delays_for.is_some() && marks.due(position.index()).is_some();
    marks.death(position.index()).or_else(|| passes.then_some(DropReason::Passed))
}

fn due_key(messages: &Messages, position: Seq) -> Option<DueKey> {
    Some((messages.marks_of(position)?.due(position.index())?, position))
}
