//! Parked messages: stored in the queue, but neither ready nor unacknowledged.
//!
//! - A dead letter is parked until its targets confirm it.
//! - A returned message is parked until its delayed retry.
//! - A message of a delayed message exchange is parked until it is due.
//!
//! *Invariant:* which messages are parked, and why, is durable state in the marks of their level.
//! This module holds only derived state: the timers, and the dead letters in flight.

use crate::block::Block;
use crate::dead_letter::DeadLetter;
use crate::drops::DropCause;
use crate::exchange::delay::{DueMessage, delay_of};
use crate::ids::{Seq, SeqRange};
use crate::limits::{
    DEAD_LETTER_RETRY_MS, DEAD_LETTERS_SENT_BYTES_MAX, DEAD_LETTERS_SENT_MAX, DELAYED_MESSAGES_MAX,
};
use crate::queue::stats::Amount;
use crate::queue::storage::ops::{DropReason, Op};
use crate::queue::{Effects, Queue, positions, push_seq_ranges, seq_range};
use crate::record::Record;
use crate::seq::RangeSet;
use crate::settings::{DeadLetterStrategy, DeadLetterTarget};
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// The derived state of a queue's parked messages.
#[derive(Debug, Default)]
pub(in crate::queue) struct Parked {
    /// Dead letters that their targets have not confirmed.
    pub(in crate::queue) dead: Amount,
    /// Messages that wait for a retry or for their delay to end.
    pub(in crate::queue) delayed: Amount,
    /// The delayed messages, ordered by due time.
    due: BTreeSet<(Timestamp, Seq)>,
    /// The dead letters of each priority.
    dead_letters: Vec<DeadLetterState>,
    /// Due messages of a delayed message exchange that are not yet sent, in due order.
    due_now: VecDeque<Seq>,
    /// The number of dead letters or due messages in flight.
    n_sent: u64,
    /// The body bytes of the messages in flight.
    bytes_sent: u64,
    /// The time of the next attempt after a refusal. Nothing is sent before it.
    retry_at: Option<Timestamp>,
}

/// The send state of the dead letters of one priority.
#[derive(Debug)]
struct DeadLetterState {
    priority: u8,
    /// Positions still to send.
    waiting: RangeSet,
    /// Positions in flight.
    sent: RangeSet,
    /// The position at which sending resumes, so that refused dead letters do not block later ones.
    next: u64,
}

impl Parked {
    /// Whether another dead letter or due message may be sent now.
    fn may_send(&self) -> bool {
        self.retry_at.is_none()
            && self.n_sent < DEAD_LETTERS_SENT_MAX
            && self.bytes_sent < DEAD_LETTERS_SENT_BYTES_MAX
    }

    /// Removes `n` messages from the in-flight totals.
    fn note_answered(&mut self, n: u64, bytes: u64) {
        self.n_sent -= n;
        self.bytes_sent = if self.n_sent == 0 { 0 } else { self.bytes_sent.saturating_sub(bytes) };
    }

    fn dead_letters_of(&mut self, priority: u8) -> &mut DeadLetterState {
        let at =
            self.dead_letters.iter().position(|dead_letters| dead_letters.priority == priority);
        let at = at.unwrap_or_else(|| {
            let (waiting, sent) = (RangeSet::new(), RangeSet::new());
            self.dead_letters.push(DeadLetterState { priority, waiting, sent, next: 0 });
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
}

impl Queue {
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
        self.emit(Op::Die { range, reason }, fx);
        self.send_dead_letters(fx);
    }

    /// Executes [`Op::Die`].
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

    /// Executes [`Op::Delay`].
    pub(in crate::queue) fn execute_delay(&mut self, range: SeqRange, until: Timestamp) {
        let Some(at) = self.level_index(range.first.level()) else { return };
        for (part, amount) in self.remove_for_parking(at, positions(range)) {
            let level = &mut self.levels[at];
            level.marks.get_or_insert_default().park_until(part.clone(), until);
            let parked = self.parked.get_or_insert_default();
            parked.delayed += amount;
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
            parked.due.remove(&(until, Seq::new(level.priority, position)));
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
        let dead_letters = parked.dead_letters_of(range.first.level());
        dead_letters.waiting.remove(positions(range));
        let gone = dead_letters.sent.remove(positions(range));
        parked.note_answered(gone, 0);
    }

    /// Hands out parked dead letters for publishing, up to the in-flight limits.
    pub(in crate::queue) fn send_dead_letters(&mut self, fx: &mut Effects) {
        if !self.replica.delivery_enabled {
            return;
        }
        if self.settings.delays_for.is_some() {
            return self.send_due(fx);
        }
        let Some(mut parked) = self.parked.take() else { return };
        let Some(target) = self.settings.dead_letter.clone() else {
            self.parked = Some(parked);
            return self.drop_parked_dead_letters(fx);
        };
        let mut at = 0;
        while parked.may_send() && at < parked.dead_letters.len() {
            let dead_letters = &mut parked.dead_letters[at];
            let Some(range) = dead_letters.next(DEAD_LETTERS_SENT_MAX - parked.n_sent) else {
                at += 1;
                continue;
            };
            let Some(index) = self.level_index(dead_letters.priority) else { break };
            let level = &mut self.levels[index];
            if level.needs_load(range.start) {
                level.request_chunks(range.start, 1, &mut fx.loads);
                at += 1;
                continue;
            }
            let Some(mut letter) = self.build_dead_letter(index, range.clone(), &target) else {
                dead_letters.waiting.remove(range.start..range.start + 1);
                continue;
            };
            let room = DEAD_LETTERS_SENT_BYTES_MAX - parked.bytes_sent;
            letter.n = letter.block.fill(letter.first..letter.first + letter.n, room);
            parked.bytes_sent += letter.block.body_bytes(letter.first..letter.first + letter.n);
            let sent = range.start..range.start + u64::from(letter.n);
            dead_letters.waiting.remove(sent.clone());
            dead_letters.sent.insert(sent.clone());
            dead_letters.next = sent.end;
            parked.n_sent += u64::from(letter.n);
            fx.dead_letters.push(letter);
        }
        self.parked = Some(parked);
    }

    /// Whether dead letters wait only for their targets to have room or to be reachable.
    /// At-least-once dead letters do not count: they also wait for a route, and are deleted with
    /// their queue as in RabbitMQ.
    pub(super) fn has_pending_dead_letters(&self) -> bool {
        self.settings.dead_letter_strategy == DeadLetterStrategy::AtMostOnce
            && self.parked.as_ref().is_some_and(|parked| parked.dead.n > 0)
    }

    /// Hands out all unsent dead letters that are in memory, because the queue is being deleted.
    /// Returns how many dead letters are now in flight; the others are lost with the queue.
    pub fn flush_dead_letters(&self, fx: &mut Effects) -> u64 {
        let owes = self.replica.is_leader && self.has_pending_dead_letters();
        let Some(target) = self.settings.dead_letter.clone().filter(|_| owes) else { return 0 };
        let mut n_lost = 0;
        for dead_letters in self.parked.iter().flat_map(|parked| &parked.dead_letters) {
            let Some(at) = self.level_index(dead_letters.priority) else { continue };
            for mut range in dead_letters.waiting.iter() {
                while !range.is_empty() {
                    let letter = self.build_dead_letter(
                        at,
                        range.start..range.end.min(range.start + DEAD_LETTERS_SENT_MAX),
                        &target,
                    );
                    range.start += letter.as_ref().map_or(1, |letter| u64::from(letter.n));
                    match letter {
                        Some(letter) => {
                            fx.dead_letters.push(DeadLetter { held_at: None, ..letter })
                        }
                        None => n_lost += 1,
                    }
                }
            }
        }
        self.counts().dead - n_lost
    }

    /// Reports the outcome of a parked dead letter or due message that was handed out. If `taken`,
    /// every target has accepted it and it leaves the queue. Otherwise a target refused it or it
    /// had no route, and it is sent again later.
    pub fn confirm_dead_letter(
        &mut self,
        position: Seq,
        taken: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let index = position.index();
        let level = self.level_index(position.level()).map(|at| &self.levels[at]);
        let Some((parked, level)) = self.parked.as_mut().zip(level) else { return };
        let dead_letters = parked.dead_letters_of(position.level());
        let n = dead_letters.sent.remove(index..index + 1);
        if n == 0 {
            return;
        }
        parked.note_answered(n, level.amount(index..index + 1).bytes);
        match (taken, self.parked_reason(position)) {
            (true, Some(reason)) => {
                self.count_confirmed_dead_letter(reason, fx);
                self.emit(Op::Drop { range: SeqRange { first: position, n: 1 }, reason }, fx);
            }
            (false, Some(_)) => {
                let parked = self.parked.get_or_insert_default();
                if self.settings.delays_for.is_some() {
                    parked.due_now.push_back(position);
                } else {
                    parked.dead_letters_of(position.level()).waiting.insert(index..index + 1);
                }
                parked.retry_at.get_or_insert_with(|| now.plus(DEAD_LETTER_RETRY_MS));
            }
            (_, None) => {}
        }
        self.send_dead_letters(fx);
    }

    /// Returns the reason with which a parked message will leave the queue.
    fn parked_reason(&self, position: Seq) -> Option<DropReason> {
        let level = self.level_index(position.level()).and_then(|at| self.levels.get(at))?;
        let marks = level.marks.as_ref()?;
        let passes = self.settings.delays_for.is_some() && marks.due(position.index()).is_some();
        marks.death(position.index()).or_else(|| passes.then_some(DropReason::Passed))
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
            self.emit(Op::Delay { range, until: now.plus(*delay) }, fx);
            first = range.end();
        }
    }

    /// Whether `n` more delayed messages would exceed [`DELAYED_MESSAGES_MAX`].
    pub(in crate::queue) fn is_full_of_delayed(&self, n: u32) -> bool {
        let delayed = self.parked.as_ref().map_or(0, |parked| parked.delayed.n);
        self.settings.delays_for.is_some() && delayed + u64::from(n) > DELAYED_MESSAGES_MAX
    }

    /// Hands out due messages for routing, up to the in-flight limits.
    fn send_due(&mut self, fx: &mut Effects) {
        let Some(exchange) = self.settings.delays_for.clone() else { return };
        while let Some((position, at)) = self.next_due() {
            let (level, index) = (&mut self.levels[at], position.index());
            if level.needs_load(index) {
                return level.request_chunks(index, 1, &mut fx.loads);
            }
            let parked = self.parked.get_or_insert_default();
            parked.due_now.pop_front();
            // The message may have been cancelled.
            let Some(piece) = level.piece(index..index + 1).filter(|_| level.is_live(index)) else {
                continue;
            };
            let (block, record) = (piece.block.clone(), piece.first);
            parked.dead_letters_of(position.level()).sent.insert(index..index + 1);
            parked.n_sent += 1;
            parked.bytes_sent += piece.amount().bytes;
            fx.due.push(DueMessage {
                block,
                record,
                source: self.id,
                position,
                vhost: self.vhost.clone(),
                exchange: exchange.clone(),
            });
        }
    }

    /// Returns the next due message and its level index, if the in-flight limits allow sending it.
    fn next_due(&self) -> Option<(Seq, usize)> {
        let parked = self.parked.as_ref().filter(|parked| parked.may_send())?;
        let position = *parked.due_now.front()?;
        Some((position, self.level_index(position.level())?))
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

    /// Removes a delayed message. Returns `false` if there is none at this position, if it is
    /// already due, or if this replica is not the leader.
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
        self.emit(Op::Purge(Box::new([SeqRange { first: position, n: 1 }])), fx);
        true
    }

    /// Removes all delayed messages that are not yet due, and returns their number.
    pub(in crate::queue) fn cancel_all_delayed(&mut self, fx: &mut Effects) -> u64 {
        let due =
            self.parked.as_mut().map(|parked| std::mem::take(&mut parked.due)).unwrap_or_default();
        let n = due.len() as u64;
        if n > 0 {
            let ranges = due.into_iter().map(|(_, first)| SeqRange { first, n: 1 });
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(Op::Purge(ranges.collect()), fx);
        }
        n
    }

    /// Drops the parked dead letters, because the queue no longer has a dead-letter exchange.
    // rabbitmq: quorum queues, removal of the dead-letter exchange
    fn drop_parked_dead_letters(&mut self, fx: &mut Effects) {
        let mut gone = Vec::new();
        for level in &self.levels {
            for (reason, range) in level.marks.iter().flat_map(|marks| marks.dead()) {
                let mut ranges = Vec::new();
                push_seq_ranges(level.priority, range, &mut ranges);
                gone.extend(ranges.into_iter().map(|range| (reason, range)));
            }
        }
        for (reason, range) in gone {
            self.report_drop(DropCause::DeadLetterUnroutable, range.n.into(), fx);
            self.emit(Op::Drop { range, reason }, fx);
        }
    }

    /// Handles due timers: delayed retries become ready at their original positions, due messages
    /// are handed out, and refused dead letters are sent again.
    pub(in crate::queue) fn release_due(&mut self, now: Timestamp, fx: &mut Effects) {
        let Some(parked) = self.parked.as_mut().filter(|_| self.replica.delivery_enabled) else {
            return;
        };
        if parked.retry_at.is_some_and(|at| at <= now) {
            parked.retry_at = None;
            self.send_dead_letters(fx);
        }
        let mut released = false;
        while let Some(parked) = &mut self.parked
            && let Some((at, seq)) = parked.due.first().copied()
            && at <= now
        {
            parked.due.pop_first();
            if self.settings.delays_for.is_some() {
                parked.due_now.push_back(seq);
            } else {
                self.unpark(seq);
            }
            released = true;
        }
        if released {
            self.send_due(fx);
            self.drop_excess(fx);
            self.expire(now, fx);
            self.assign(now, fx);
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
        let parked = self.parked.as_ref()?;
        parked.due.first().map(|(at, _)| *at).into_iter().chain(parked.retry_at).min()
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

    /// Builds a [`DeadLetter`] from the leading messages of a range that share a reason, a failure
    /// count and a block. Returns `None` if the first message is no longer there.
    fn build_dead_letter(
        &self,
        at: usize,
        range: Range<u64>,
        target: &DeadLetterTarget,
    ) -> Option<DeadLetter> {
        let level = &self.levels[at];
        let marks = level.marks.as_ref()?;
        let reason = marks.death(range.start)?;
        let (end, failures) = marks.failures(range.clone());
        let alike = (range.start..end).take_while(|at| marks.death(*at) == Some(reason));
        let piece = level.piece(range.start..range.start + alike.count() as u64)?;
        Some(DeadLetter {
            block: piece.block.clone(),
            first: piece.first,
            n: piece.n,
            reason: reason.death()?,
            failures,
            vhost: self.vhost.clone(),
            source: self.id,
            queue: self.name.clone(),
            target: target.clone(),
            held_at: Some(Seq::new(level.priority, piece.start)),
        })
    }
}
