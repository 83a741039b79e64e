//! Parked messages: stored in the queue, but neither ready nor unacknowledged.
//!
//! - A dead letter is parked until its targets confirm it.
//! - A returned message is parked until its delayed retry, or until it expires.
//! - A message of a delayed message exchange is parked until it is due.
//!
//! *Invariant:* which messages are parked, and why, is durable state in the marks of their level.
//! This module holds only derived state: the timers, and the messages on their way to targets.

mod letters;
mod read_ahead;
mod recent;
mod sending;

use crate::block::Block;
use crate::drops::DropCause;
use crate::exchange::delay::delay_of;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::limits::{DELAYED_MESSAGES_MAX, DELAYED_RETRY_STEP_MESSAGES, LETTER_GRANT_BATCH_BYTES};
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::{DropReason, QueueOp};
use crate::queue::{Effects, Queue, positions, push_seq_ranges, seq_range};
use crate::record::Record;
use crate::seq::RangeSet;
use crate::time::Timestamp;
use letters::Letters;
use leveret_codec::Properties;
use read_ahead::{DueKey, ReadAhead};
use recent::RecentReads;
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

/// The derived state of a queue's parked messages.
#[derive(Debug, Default)]
pub(in crate::queue) struct Parked {
    /// Dead letters that their targets have not confirmed.
    pub(in crate::queue) dead: Amount,
    /// Messages that wait for a retry or for their delay to end.
    pub(in crate::queue) delayed: Amount,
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
    pub(super) grant: Amount,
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

impl Parked {
    /// Returns the memory of the messages that were read ahead, in bytes.
    pub(in crate::queue) fn memory(&self) -> usize {
        self.due_ahead.memory() + self.held_ahead.memory()
    }

    /// Frees about `bytes` of that memory, and returns the bytes freed.
    pub(in crate::queue) fn shrink_by(&mut self, bytes: usize) -> usize {
        let freed = self.held_ahead.shrink_by(bytes);
        freed + self.due_ahead.shrink_by(bytes.saturating_sub(freed))
    }

    /// Whether dead letters wait for their first hand-out.
    pub(in crate::queue) fn has_unsent_dead_letters(&self) -> bool {
        self.dead_letters.iter().any(|dead_letters| !dead_letters.waiting.is_empty())
    }

    /// Returns how many of the leading `records` the grant covers. Only a single letter may use
    /// more than [`LETTER_GRANT_BATCH_BYTES`] of it.
    pub(super) fn n_granted(&self, block: &Block, records: Range<u32>) -> u32 {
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
    /// Returns the next range to send, of at most `n` positions.
    fn next(&self, n: u64) -> Option<Range<u64>> {
        let from = self.waiting.iter().find(|range| range.end > self.next);
        let first = from.or_else(|| self.waiting.first())?;
        let start = if first.end > self.next { first.start.max(self.next) } else { first.start };
        Some(start..first.end.min(start + n))
    }

    /// Makes a position that was handed out wait again, ahead of the later ones.
    fn put_back(&mut self, position: u64) {
        self.waiting.insert(position..position + 1);
        self.next = self.next.min(position);
    }
}

impl Queue {
    /// Sets the node's memory limit for messages. A delayed message exchange uses most of it to
    /// read ahead, and yields that memory to [`Self::page_out`]. The limit also bounds the bytes of
    /// unconfirmed letters.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.set_memory_limits(bytes, crate::limits::DEAD_LETTERS_SENT_BYTES_MIN);
    }

    /// Like [`Self::set_memory_limit`], with the least that the bound on letters may be.
    pub fn set_memory_limits(&mut self, bytes: usize, letter_bytes_min: u64) {
        if let Some(parked) = &mut self.parked {
            parked.memory_limit = Some(bytes);
            parked.letters.set_memory_limit(bytes as u64, letter_bytes_min);
        }
    }

    /// Parks dead letters until their targets confirm them.
    pub(in crate::queue) fn park_dead(
        &mut self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        self.count_deaths(range.end - range.start, reason, fx);
        let range = seq_range(self.levels[at].priority, &range);
        self.emit(QueueOp::Die { range, reason }, fx);
        self.send_dead_letters(fx);
    }

    /// Executes [`QueueOp::Die`].
    pub(in crate::queue) fn execute_die(&mut self, range: SeqRange, reason: DropReason) {
        let Some(at) = self.level_index(range.first.level()) else { return };
        for (part, amount) in self.remove_for_parking(at, positions(range)) {
            let level = &mut self.levels[at];
            level.marks.get_or_insert_default().park_dead(part.clone(), reason);
            let parked = self.parked.get_or_insert_default();
            parked.dead += amount;
            parked.dead_letters_of(level.priority).waiting.insert(part);
        }
    }

    /// Executes [`QueueOp::Delay`].
    pub(in crate::queue) fn execute_delay(&mut self, range: SeqRange, until: Timestamp) {
        let Some(at) = self.level_index(range.first.level()) else { return };
        for (part, amount) in self.remove_for_parking(at, positions(range)) {
            self.withhold_in_groups(seq_range(range.first.level(), &part));
            let level = &mut self.levels[at];
            level.marks.get_or_insert_default().park_until(part.clone(), until);
            let parked = self.parked.get_or_insert_default();
            parked.delayed += amount;
            // A message that is due already still needs a deadline.
            parked.due_before = parked.due_before.min(until);
            parked.due.extend(part.map(|position| (until, Seq::new(level.priority, position))));
        }
    }

    /// Removes the live messages of a range from the ready, unacknowledged and delayed totals. On a
    /// follower they may still be marked as delayed, because no op records the end of a delay.
    fn remove_for_parking(&mut self, at: usize, range: Range<u64>) -> Vec<(Range<u64>, Amount)> {
        self.forget_due(at, &range);
        let (level, mut parts) = (&mut self.levels[at], Vec::new());
        level.live_parts(range, &mut parts);
        let take = |part: Range<u64>| {
            let (amount, (_, delayed)) = (level.amount(part.clone()), level.parked_amounts(&part));
            let ready = level.remove_ready(&part);
            self.ready -= ready;
            self.unacked -= amount - ready - delayed;
            self.parked.get_or_insert_default().delayed -= delayed;
            (part, amount)
        };
        parts.into_iter().map(take).collect()
    }

    /// Cancels the timers of the delayed messages in a range.
    #[inline]
    pub(in crate::queue) fn forget_due(&mut self, at: usize, range: &Range<u64>) {
        let level = &self.levels[at];
        let (Some(parked), Some(marks)) = (&mut self.parked, &level.marks) else { return };
        for (position, until) in marks.delayed_in(range) {
            let key = (until, Seq::new(level.priority, position));
            parked.due.remove(&key);
            parked.due_ahead.remove(key);
            parked.held_ahead.remove(key);
        }
    }

    /// Updates the parked state for messages that are done.
    pub(in crate::queue) fn note_parked_finished(
        &mut self,
        range: SeqRange,
        dead: Amount,
        delayed: Amount,
    ) {
        let Some(parked) = &mut self.parked else { return };
        parked.dead -= dead;
        parked.delayed -= delayed;
        parked.dead_letters_of(range.first.level()).waiting.remove(positions(range));
        parked.letters.forget(range.first..range.end());
        parked.loading.extract_if(range.first..range.end(), |_, _| true).for_each(drop);
    }

    /// Whether messages are being dead-lettered. The queue then neither expires nor is
    /// auto-deleted, because they could be lost with it.
    pub(in crate::queue) fn owes_dead_letters(&self) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.dead.n > 0)
            || self.settings.dead_letter.is_some() && self.is_between_steps()
    }

    /// Returns the number of requeued messages that wait for their delay to end. The messages of a
    /// delayed message exchange are not among them.
    #[must_use]
    pub fn n_delayed_retries(&self) -> u64 {
        self.delayed_retries().n
    }

    #[inline]
    pub(in crate::queue) fn delayed_retries(&self) -> Amount {
        let parked = self.parked.as_ref().filter(|_| self.settings.delays_for.is_none());
        parked.map(|parked| parked.delayed).unwrap_or_default()
    }

    /// Parks a requeued message until `until`, or until it expires. If it is paged out and may
    /// expire first, its chunk is requested for [`Self::shorten_retries`].
    pub(in crate::queue) fn park_retry(
        &mut self,
        at: usize,
        index: u64,
        until: Timestamp,
        fx: &mut Effects,
    ) {
        let level = &mut self.levels[at];
        let earliest = level.slot(index).and_then(|slot| slot.paged_out_expiry());
        if earliest.is_some_and(|earliest| earliest < until) {
            level.request_chunks(index, 1, &mut fx.loads);
        }
        let until = expiry_of(level, index).map_or(until, |expiry| expiry.min(until));
        let range = seq_range(level.priority, &(index..index + 1));
        self.emit(QueueOp::Delay { range, until }, fx);
    }

    /// Ends the delayed retries in a loaded chunk no later than their messages expire.
    pub(in crate::queue) fn shorten_retries(
        &mut self,
        at: usize,
        chunk: &Range<u64>,
        fx: &mut Effects,
    ) {
        let level = &self.levels[at];
        if self.n_delayed_retries() == 0 || !level.any_expires() {
            return;
        }
        let delayed = level.marks.iter().flat_map(|marks| marks.delayed_in(chunk));
        let late = delayed.filter(|(index, until)| {
            expiry_of(level, *index).is_some_and(|expiry| expiry < *until)
        });
        for (index, until) in Vec::from_iter(late) {
            self.park_retry(at, index, until, fx);
        }
    }

    /// Returns the delays of a block's messages as (count, milliseconds) runs. Empty unless the
    /// queue backs a delayed message exchange.
    pub(in crate::queue) fn delays_in(&self, block: &Block) -> Vec<(u32, u64)> {
        let mut runs: Vec<(u32, u64)> = Vec::new();
        if self.settings.delays_for.is_none() {
            return runs;
        }
        for at in 0..block.len() {
            let headers = Properties::new(block.record(at).properties()).headers();
            let delay = delay_of(headers).unwrap_or(0);
            match runs.last_mut() {
                Some((n, last)) if *last == delay => *n += 1,
                _ => runs.push((1, delay)),
            }
        }
        runs
    }

    /// Parks newly appended messages until they are due.
    pub(in crate::queue) fn park_published(
        &mut self,
        first: Seq,
        delays: &[(u32, u64)],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut first = first;
        for (n, delay) in delays {
            let range = SeqRange { first, n: *n };
            self.emit(QueueOp::Delay { range, until: now.plus(*delay) }, fx);
            first = range.end();
        }
    }

    /// Parks the ready messages of a delayed message exchange on a new leader. A publish and its
    /// delays are separate ops, and the previous leader may have replicated only the first. The
    /// delays start again; a message that is paged out stays ready until it is loaded.
    pub(in crate::queue) fn park_undelayed(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.settings.delays_for.is_none() || !self.replica.is_leader {
            return;
        }
        let mut delays = Vec::new();
        for level in &mut self.levels {
            for index in Vec::from_iter(level.ready_ranges()).into_iter().flatten() {
                let Some(piece) = level.piece(index..index + 1) else {
                    level.request_chunks(index, 1, &mut fx.loads);
                    continue;
                };
                let record = piece.block.record(piece.first);
                let delay = delay_of(Properties::new(record.properties()).headers());
                delays.push((Seq::new(level.priority, index), delay.unwrap_or(0)));
            }
        }
        for (first, delay) in delays {
            self.park_published(first, &[(1, delay)], now, fx);
        }
    }

    /// Whether `n` more delayed messages would exceed [`DELAYED_MESSAGES_MAX`].
    pub(in crate::queue) fn is_full_of_delayed(&self, n: u32) -> bool {
        let delayed = self.parked.as_ref().map_or(0, |parked| parked.delayed.n);
        self.settings.delays_for.is_some() && delayed + u64::from(n) > DELAYED_MESSAGES_MAX
    }

    /// Returns the delayed messages, soonest first: position, due time, and the record if it is in
    /// memory.
    pub fn delayed(&self) -> impl Iterator<Item = (Seq, Timestamp, Option<Record<'_>>)> {
        let due = self.parked.iter().flat_map(|parked| parked.due.iter());
        due.map(|(at, position)| {
            let index = position.index();
            let level = self.level_index(position.level()).map(|at| &self.levels[at]);
            let piece = level.and_then(|level| level.piece(index..index + 1));
            (*position, *at, piece.map(|piece| piece.block.record(piece.first)))
        })
    }

    /// Removes a delayed message. Returns `false` if there is none at this position, if it was
    /// already handed out, or if this replica is not the leader.
    pub fn cancel_delayed(&mut self, position: Seq, fx: &mut Effects) -> bool {
        if !self.replica.is_leader {
            return false;
        }
        let level = self.level_index(position.level()).and_then(|at| self.levels.get(at));
        let marks = level.and_then(|level| level.marks.as_ref());
        let until = marks.and_then(|marks| marks.due(position.index()));
        let Some(parked) = &mut self.parked else { return false };
        if !until.is_some_and(|until| parked.due.remove(&(until, position))) {
            return false;
        }
        self.report_drop(DropCause::Purged, 1, fx);
        self.emit(QueueOp::Purge(Box::new([SeqRange { first: position, n: 1 }])), fx);
        true
    }

    /// Removes the delayed messages that are not in flight to a target, and returns their number.
    /// That includes due messages that wait for a full or unavailable target.
    pub(in crate::queue) fn cancel_all_delayed(&mut self, fx: &mut Effects) -> u64 {
        let Some(parked) = &mut self.parked else { return 0 };
        parked.due.clear();
        let in_flight = parked.letters.in_flight();
        // In position order the messages form runs, which keeps the op small and quick to apply.
        let mut ranges: Vec<SeqRange> = Vec::new();
        for level in &self.levels {
            let delayed = level.marks.iter().flat_map(|marks| marks.delayed());
            let all = delayed.map(|(index, _)| Seq::new(level.priority, index));
            for first in all.filter(|position| !in_flight.contains(position)) {
                match ranges.last_mut() {
                    Some(last) if last.end() == first => last.n += 1,
                    _ => ranges.push(SeqRange { first, n: 1 }),
                }
            }
        }
        let n = ranges.iter().map(|range| u64::from(range.n)).sum();
        if n > 0 {
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(QueueOp::Purge(ranges.into_boxed_slice()), fx);
        }
        n
    }

    /// Purges the dead letters that cannot be sent, and returns their number: all of them while the
    /// queue has no dead-letter exchange, and the unsent ones while a disk alarm denies them.
    pub(in crate::queue) fn purge_blocked_letters(&mut self, fx: &mut Effects) -> u64 {
        let mut ranges = Vec::new();
        if self.settings.dead_letter.is_none() {
            for level in &self.levels {
                let dead = level.marks.iter().flat_map(|marks| marks.dead());
                dead.for_each(|(_, range)| push_seq_ranges(level.priority, range, &mut ranges));
            }
        } else if self.is_denied_letters() {
            for state in self.parked.iter().flat_map(|parked| &parked.dead_letters) {
                let waiting = state.waiting.iter();
                waiting.for_each(|range| push_seq_ranges(state.priority, range, &mut ranges));
            }
        }
        let n = ranges.iter().map(|range| u64::from(range.n)).sum();
        if n > 0 {
            ranges.sort_unstable_by_key(|range| range.first);
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(QueueOp::Purge(ranges.into_boxed_slice()), fx);
            self.delete_if_abandoned(fx);
        }
        n
    }

    /// Handles due timers: delayed retries become ready at their original positions, due messages
    /// are handed out, and refused dead letters are sent again.
    pub(in crate::queue) fn release_due(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(parked) = self.parked.as_mut().filter(|_| self.replica.delivery_enabled) else {
            return;
        };
        parked.letters.tick(now);
        parked.due_before = now.plus(1);
        self.send_dead_letters(fx);
        let mut n_released = 0;
        while self.settings.delays_for.is_none()
            && n_released < DELAYED_RETRY_STEP_MESSAGES
            && let Some(parked) = &mut self.parked
            && let Some((at, seq)) = parked.due.first().copied()
            && at <= now
        {
            parked.due.pop_first();
            self.unpark(seq);
            n_released += 1;
        }
        if n_released > 0 {
            self.drop_excess(fx);
            self.expire(now, fx);
            self.assign(now, fx);
        }
    }

    /// Ends the delays of messages that a client holds. An earlier leader has delivered them again,
    /// and no op records the end of a delay.
    pub(in crate::queue) fn unpark_held(&mut self, at: usize, held: SeqRange) {
        let range = positions(held);
        self.forget_due(at, &range);
        let marks = self.levels[at].marks.iter();
        for (index, _) in Vec::from_iter(marks.flat_map(|marks| marks.delayed_in(&range))) {
            self.unpark(Seq::new(held.first.level(), index));
        }
    }

    fn unpark(&mut self, seq: Seq) {
        let Some(at) = self.level_index(seq.level()) else { return };
        let range = seq.index()..seq.index() + 1;
        let level = &mut self.levels[at];
        let Some(marks) = level.marks.as_mut().filter(|marks| marks.due(range.start).is_some())
        else {
            return;
        };
        marks.release(range.start);
        marks.redeliver(range.clone());
        let amount = level.amount(range.clone());
        level.give_back(range);
        self.note_requeued(SeqRange { first: seq, n: 1 });
        self.ready += amount;
        if let Some(parked) = &mut self.parked {
            parked.delayed -= amount;
        }
    }

    /// Returns the next time at which [`Self::release_due`] has work.
    pub(super) fn next_parked_deadline(&self) -> Option<Timestamp> {
        let parked = self.parked.as_ref().filter(|_| self.replica.delivery_enabled)?;
        if parked.letters.is_step_full() {
            // Any time in the past makes the next step due.
            return Some(self.last_used);
        }
        // Earlier messages of an exchange are handed out as soon as there is room.
        let from =
            if self.settings.delays_for.is_some() { parked.due_before } else { Timestamp(0) };
        let due = parked.due.range((from, Seq(0))..).next().map(|(at, _)| *at);
        due.into_iter().chain(parked.letters.next_deadline()).min()
    }

    /// Rebuilds the parked state from the marks, after recovery or a step-down.
    pub(in crate::queue) fn rebuild_parked(&mut self) {
        let mut parked = Parked::default();
        for level in &self.levels {
            let Some(marks) = &level.marks else { continue };
            for (_, range) in marks.dead() {
                parked.dead += level.amount(range.clone());
                parked.dead_letters_of(level.priority).waiting.insert(range);
            }
            for (position, until) in marks.delayed() {
                parked.delayed += level.amount(position..position + 1);
                parked.due.insert((until, Seq::new(level.priority, position)));
            }
        }
        let any = !parked.due.is_empty() || !parked.dead_letters.is_empty();
        self.parked = any.then(|| Box::new(parked));
    }
}

/// Returns the expiry of a message, if it has one and is in memory.
fn expiry_of(level: &Level, index: u64) -> Option<Timestamp> {
    let piece = level.piece(index..index + 1)?;
    piece.block.expires_at(piece.first)
}
