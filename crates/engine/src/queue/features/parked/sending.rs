//! Hands out letters, which are parked dead letters and due messages, and takes their answers.
//!
//! A caller that knows the targets of each letter calls, in the order of the hand-outs:
//!
//! 1. [`Queue::admit_letter`], and publishes the letter to the queues that it returns;
//! 2. [`Queue::answer_letter`] for each target that refuses at once;
//! 3. [`Queue::end_letter_routing`];
//! 4. [`Queue::answer_letter`] for the other targets, whenever they answer.
//!
//! A letter with one outcome for all its targets skips step 1, and ends with
//! [`Queue::confirm_dead_letter`].

use super::read_ahead::DueKey;
use super::{LetterAnswer, LetterTarget, Parked};
use crate::dead_letter::DeadLetter;
use crate::exchange::delay::DueMessage;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::limits::DEAD_LETTERS_SENT_MAX;
use crate::queue::stats::Amount;
use crate::queue::storage::ops::{DropReason, QueueOp};
use crate::queue::{Effects, Queue};
use crate::settings::{DeadLetterStrategy, DeadLetterTarget};
use crate::time::Timestamp;
use bytes::Bytes;
use smallvec::SmallVec;
use std::ops::Range;
use std::sync::Arc;

/// The number of due messages, or of lanes, whose chunks are requested together.
const LOADS_MAX: usize = 16;

/// The body bytes of those chunks beyond which no further one is requested.
const LOAD_BYTES_MAX: u64 = 4 << 20;

/// A chunk whose due times differ by at most this many milliseconds is loaded as a whole.
const DUE_TOGETHER_MS: u64 = 100;

/// The limit for messages read ahead until [`Queue::set_memory_limit`] is called, in bytes.
const READ_AHEAD_BYTES_DEFAULT: usize = 4 << 20;

impl Queue {
    /// Whether a letter that was just handed out has been routed before, and is sent again for one
    /// target. Stateful exchanges must then not see it a second time.
    #[must_use]
    pub fn is_letter_resent(&self, position: Seq) -> bool {
        self.parked.as_ref().is_some_and(|parked| parked.letters.is_resend(position))
    }

    /// Returns those of a letter's targets to which it is published now. For the others it waits
    /// behind their earlier letters, and is handed out again.
    pub fn admit_letter(
        &mut self,
        position: Seq,
        targets: &[LetterTarget],
    ) -> SmallVec<[QueueId; 2]> {
        let parked = self.parked.as_mut();
        parked.map(|parked| parked.letters.admit(position, targets)).unwrap_or_default()
    }

    /// Reports that a letter is routed. Further letters are handed out once all earlier ones are.
    pub fn end_letter_routing(&mut self, position: Seq, now: Timestamp, fx: &mut Effects) {
        if self.parked.as_mut().is_some_and(|parked| parked.letters.end_routing(position, now)) {
            self.finish_letter(position, fx);
        }
        self.send_dead_letters(fx);
    }

    /// Takes back a letter instead of routing it, and pauses all hand-outs for a while.
    pub fn postpone_letter(&mut self, position: Seq, now: Timestamp) {
        let due = self.due_key(position).filter(|_| self.settings.delays_for.is_some());
        let Some(parked) = &mut self.parked else { return };
        if !parked.letters.postpone(position, now) {
            return;
        }
        let index = position.index();
        match due {
            Some(key) => _ = parked.due.insert(key),
            None => parked.dead_letters_of(position.level()).put_back(index),
        }
    }

    /// Reports the answer of one target that [`Self::admit_letter`] returned. The letter leaves the
    /// queue once every target has accepted or dropped it.
    pub fn answer_letter(
        &mut self,
        position: Seq,
        target: QueueId,
        answer: LetterAnswer,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(parked) = &mut self.parked else { return };
        if answer == LetterAnswer::Refused {
            parked.held_ahead.shrink_by(usize::MAX);
        }
        if parked.letters.answer(position, target, answer, now) {
            self.finish_letter(position, fx);
        }
        self.send_dead_letters(fx);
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
        let parked = self.parked.as_mut();
        let Some(parked) = parked.filter(|it| it.letters.awaits_whole_answer(position)) else {
            return;
        };
        if taken {
            self.finish_letter(position, fx);
        } else {
            parked.letters.retry(position, now);
        }
        self.send_dead_letters(fx);
    }

    /// Removes a letter that its targets have answered.
    fn finish_letter(&mut self, position: Seq, fx: &mut Effects) {
        let Some(reason) = self.parked_reason(position) else { return };
        if let Some(cause) = self.parked.as_ref().and_then(|it| it.letters.drop_cause(position)) {
            self.report_drop(cause, 1, fx);
        }
        self.count_confirmed_dead_letter(reason, fx);
        self.emit(QueueOp::Drop { range: SeqRange { first: position, n: 1 }, reason }, fx);
        self.delete_if_abandoned(fx);
    }

    /// Returns the reason with which a parked message will leave the queue.
    fn parked_reason(&self, position: Seq) -> Option<DropReason> {
        let marks = self.levels[self.level_index(position.level())?].marks.as_ref()?;
        let passes = self.settings.delays_for.is_some() && marks.due(position.index()).is_some();
        marks.death(position.index()).or_else(|| passes.then_some(DropReason::Passed))
    }

    fn due_key(&self, position: Seq) -> Option<DueKey> {
        let marks = self.levels[self.level_index(position.level())?].marks.as_ref()?;
        Some((marks.due(position.index())?, position))
    }

    /// Hands out parked dead letters or due messages for routing, up to the in-flight limits.
    pub(in crate::queue) fn send_dead_letters(&mut self, fx: &mut Effects) {
        // Without a dead-letter exchange they wait for one; RabbitMQ drops them.
        let has_exchange =
            self.settings.delays_for.is_some() || self.settings.dead_letter.is_some();
        if !self.replica.delivery_enabled || !has_exchange {
            return;
        }
        let continues_batch = !fx.dead_letters.is_empty() || !fx.due.is_empty();
        let Some(mut parked) = self.parked.take_if(|it| it.letters.is_open(continues_batch)) else {
            return;
        };
        self.send_again(&mut parked, fx);
        if self.settings.delays_for.is_some() {
            self.send_due(&mut parked, fx);
        } else if let Some(target) = self.settings.dead_letter.clone() {
            self.send_new_dead_letters(&mut parked, &target, fx);
        }
        self.parked = Some(parked);
    }

    /// Hands out the letters that were held for a target, and those that are due for a retry.
    fn send_again(&mut self, parked: &mut Parked, fx: &mut Effects) {
        let (mut from, mut n_loading) = (QueueId(0), 0);
        while n_loading < LOADS_MAX
            && let Some((lane, position)) = parked.letters.next_held(from)
        {
            if self.hand_out(parked, position, Some(lane), fx).is_some() {
                parked.letters.hand_out_held(lane);
            } else {
                (from, n_loading) = (QueueId(lane.0 + 1), n_loading + 1);
            }
        }
        while let Some(position) = parked.letters.next_retry()
            && self.hand_out(parked, position, None, fx).is_some()
        {
            parked.letters.hand_out_retry(position);
        }
    }

    fn send_new_dead_letters(
        &mut self,
        parked: &mut Parked,
        target: &DeadLetterTarget,
        fx: &mut Effects,
    ) {
        let mut at = 0;
        while let Some(room) = parked.letters.room()
            && let Some(dead_letters) = parked.dead_letters.get_mut(at)
        {
            let Some(range) = dead_letters.next(room.n) else {
                at += 1;
                continue;
            };
            let priority = dead_letters.priority;
            let Some(index) = self.level_index(priority) else { break };
            let level = &mut self.levels[index];
            if level.needs_load(range.start) {
                level.request_chunks(range.start, 1, &mut fx.loads);
                at += 1;
                continue;
            }
            let Some(mut letter) = self.build_dead_letter(index, range.clone(), target) else {
                dead_letters.waiting.remove(range.start..range.start + 1);
                continue;
            };
            letter.n = letter.block.fill(letter.first..letter.first + letter.n, room.bytes);
            if self.is_throttled() {
                letter.n = parked.n_granted(&letter.block, letter.first..letter.first + letter.n);
                if letter.n == 0 {
                    return self.replica.letter_flow.block();
                }
                let bytes = letter.block.body_bytes(letter.first..letter.first + letter.n);
                parked.use_grant(Amount { n: letter.n.into(), bytes });
            }
            let dead_letters = &mut parked.dead_letters[at];
            let sent = range.start..range.start + u64::from(letter.n);
            dead_letters.waiting.remove(sent.clone());
            dead_letters.next = sent.end;
            for (position, record) in sent.zip(letter.first..) {
                let bytes = letter.block.body_bytes(record..record + 1);
                parked.letters.hand_out_new(Seq::new(priority, position), bytes);
            }
            fx.dead_letters.push(letter);
        }
    }

    fn send_due(&mut self, parked: &mut Parked, fx: &mut Effects) {
        while parked.letters.room().is_some()
            && let Some(&(_, position)) = parked.due.first().filter(|it| it.0 < parked.due_before)
        {
            let n_loads = fx.loads.len();
            let Some(bytes) = self.hand_out(parked, position, None, fx) else {
                if fx.loads.len() > n_loads {
                    self.load_next_due(parked, fx);
                }
                return;
            };
            parked.due.pop_first();
            parked.letters.hand_out_new(position, bytes);
        }
    }

    /// Requests the chunks of the next due messages, so that they are read concurrently.
    fn load_next_due(&mut self, parked: &mut Parked, fx: &mut Effects) {
        let mut bytes = 0;
        let due = parked.due.iter().take_while(|(at, _)| *at < parked.due_before);
        for &(until, position) in due.take(LOADS_MAX) {
            let Some(at) = self.level_index(position.level()) else { continue };
            let (level, index) = (&mut self.levels[at], position.index());
            if !level.needs_load(index) || parked.due_ahead.contains((until, position)) {
                continue;
            }
            bytes += level.slot(index).map_or(0, |slot| slot.amount(&slot.positions()).bytes);
            if bytes > LOAD_BYTES_MAX {
                return;
            }
            level.request_chunks(index, 1, &mut fx.loads);
            parked.loading.entry(position).or_insert(None);
        }
    }

    /// Adds one letter to the effects and returns its body bytes, or else requests its chunk or a
    /// grant.
    fn hand_out(
        &mut self,
        parked: &mut Parked,
        position: Seq,
        lane: Option<QueueId>,
        fx: &mut Effects,
    ) -> Option<u64> {
        let (at, index) = (self.level_index(position.level())?, position.index());
        if self.wants_letter_grant() {
            return None;
        }
        let key = self.due_key(position);
        let copy =
            key.and_then(|key| parked.due_ahead.take(key).or_else(|| parked.held_ahead.take(key)));
        if copy.is_none() && self.levels[at].needs_load(index) {
            self.levels[at].request_chunks(index, 1, &mut fx.loads);
            parked.loading.insert(position, lane);
            return None;
        }
        let piece = self.levels[at].piece(index..index + 1);
        let (block, record) = match copy {
            Some(copy) => (Arc::new(copy), 0),
            None => piece.map(|piece| (Arc::clone(piece.block), piece.first))?,
        };
        let bytes = block.body_bytes(record..record + 1);
        if self.is_throttled() {
            if parked.n_granted(&block, record..record + 1) == 0 {
                self.replica.letter_flow.block();
                return None;
            }
            parked.use_grant(Amount { n: 1, bytes });
        }
        if let Some(exchange) = self.settings.delays_for.clone() {
            let (source, vhost) = (self.id, Arc::clone(&self.vhost));
            fx.due.push(DueMessage { block, record, source, position, vhost, exchange });
        } else {
            let target = self.settings.dead_letter.as_ref()?;
            fx.dead_letters.push(self.build_dead_letter(at, index..index + 1, target)?);
        }
        Some(bytes)
    }

    /// Copies the messages that are needed soonest out of a chunk that was read for due messages.
    /// Returns `false` if the chunk must be loaded as a whole.
    pub(in crate::queue) fn read_due_ahead(
        &mut self,
        at: usize,
        range: &Range<u64>,
        data: &Bytes,
    ) -> bool {
        let (level, Some(parked)) = (&mut self.levels[at], &mut self.parked) else { return false };
        let priority = level.priority;
        let positions = Seq::new(priority, range.start)..Seq::new(priority, range.end);
        let wanted: SmallVec<[_; 4]> = parked.loading.extract_if(positions, |_, _| true).collect();
        let (Some(marks), Some(slot)) = (&level.marks, level.slot(range.start)) else {
            return false;
        };
        // A chunk whose messages are due together is used up before it would be paged out again.
        let times = || marks.delayed_in(range).map(|(_, until)| until.0);
        let first = times().next().unwrap_or_default();
        let is_dense = times().all(|until| until.abs_diff(first) <= DUE_TOGETHER_MS);
        if wanted.is_empty() || self.settings.delays_for.is_none() || is_dense {
            return false;
        }
        let Ok(block) = slot.decode(priority, data) else { return false };
        let limit = parked.memory_limit.unwrap_or(READ_AHEAD_BYTES_DEFAULT);
        let lane = wanted.iter().find_map(|(_, lane)| *lane);
        for (index, until) in marks.delayed_in(range) {
            let (position, record) = (Seq::new(priority, index), (index - slot.first()) as u32);
            if !parked.letters.contains(position) {
                parked.due_ahead.offer((until, position), &block, record, limit / 4 * 3);
            } else if lane.is_some_and(|lane| parked.letters.holds(lane, position)) {
                parked.held_ahead.offer((until, position), &block, record, limit / 8);
            }
        }
        // The next new message is the earliest, and so always stays. A letter may be crowded out.
        let is_served = wanted.iter().all(|(position, _)| {
            let key = marks.due(position.index()).map(|until| (until, *position));
            !parked.letters.contains(*position)
                || key.is_some_and(|it| parked.held_ahead.contains(it))
        });
        if is_served {
            level.end_load(range.start);
        }
        is_served
    }

    /// Hands out the unsent at-most-once dead letters that are in memory, because the queue is
    /// being deleted. Returns how many letters are now in flight; the others are lost with the
    /// queue.
    pub fn flush_dead_letters(&self, fx: &mut Effects) -> u64 {
        let n_in_flight = self.parked.as_ref().map_or(0, |parked| {
            let in_flight = parked.letters.in_flight();
            in_flight.iter().filter(|position| parked.letters.contains(**position)).count()
        });
        n_in_flight as u64 + self.flush_waiting(fx) + self.flush_parked(fx)
    }

    fn flush_parked(&self, fx: &mut Effects) -> u64 {
        let is_at_most_once = self.settings.dead_letter_strategy == DeadLetterStrategy::AtMostOnce;
        let is_flushed = self.replica.is_leader && is_at_most_once;
        let target = self.settings.dead_letter.as_ref().filter(|_| is_flushed);
        let Some((target, parked)) = target.zip(self.parked.as_ref()) else { return 0 };
        let held = parked.letters.unsent().map(|it| (it.level(), it.index()..it.index() + 1));
        let waiting = parked.dead_letters.iter().flat_map(|dead_letters| {
            dead_letters.waiting.iter().map(|range| (dead_letters.priority, range))
        });
        let mut n_flushed = 0;
        for (priority, mut range) in held.chain(waiting) {
            let Some(at) = self.level_index(priority) else { continue };
            while !range.is_empty() {
                let part = range.start..range.end.min(range.start + DEAD_LETTERS_SENT_MAX);
                let letter = self.build_dead_letter(at, part, target);
                range.start += letter.as_ref().map_or(1, |letter| u64::from(letter.n));
                if let Some(letter) = letter {
                    n_flushed += u64::from(letter.n);
                    fx.dead_letters.push(DeadLetter { held_at: None, ..letter });
                }
            }
        }
        n_flushed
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
        let (end, annotated) = marks.annotations.leading_run(range.start..end);
        let alike = (range.start..end).take_while(|at| marks.death(*at) == Some(reason));
        let piece = level.piece(range.start..range.start + alike.count() as u64)?;
        let letter = DeadLetter {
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
        };
        Some(letter.with_reason(annotated))
    }
}
