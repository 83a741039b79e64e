//! Parked messages: the end of their delays, and the exchange of letters with the node, which
//! routes them. Letters are parked dead letters and due messages.

use super::Queue;
use crate::drops::DropCause;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::limits::DELAYED_RETRY_STEP_MESSAGES;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::features::last_letters::LastLetters;
use crate::queue::features::moves::MoveNumbers;
use crate::queue::features::parked::{LetterAnswer, LetterSource, LetterTarget, drop_reason};
use crate::queue::features::throttle::{LetterFlow, grant_of};
use crate::queue::lookup::DEFERRED;
use crate::queue::ranges::positions;
use crate::queue::storage::disk::waiting_parts;
use crate::queue::storage::messages::transition::{Return, Transition};
use crate::queue::storage::ops::QueueOp;
use crate::record::send_id::{Moved, SendId};
use crate::settings::DeadLetterStrategy;
use crate::time::Timestamp;
use smallvec::SmallVec;

/// An epoch that no leader reaches.
const LAST_EPOCH: u64 = u32::MAX as u64;

impl Queue {
    /// Parks dead letters until their targets confirm them, whatever the dead-letter strategy.
    /// Needed when targets may be on other nodes.
    pub fn always_park_dead_letters(&mut self) {
        self.limit_unparked_letters(Some(0));
    }

    /// Parks the dead letters of one call beyond this number, so that their routing can wait.
    #[doc(hidden)]
    pub fn limit_unparked_letters(&mut self, max: Option<u8>) {
        self.replica.limit_unparked_letters(max);
    }

    /// Sets the node's memory limit for messages. A delayed message exchange uses most of it to
    /// read ahead, and yields that memory to [`Self::page_out`]. The limit also bounds the bytes of
    /// unconfirmed letters.
    pub fn set_memory_limit(&mut self, bytes: usize) {
        self.set_memory_limits(bytes, crate::limits::DEAD_LETTERS_SENT_BYTES_MIN);
    }

    /// Like [`Self::set_memory_limit`], with the least that the bound on letters may be.
    pub fn set_memory_limits(&mut self, bytes: usize, letter_bytes_min: u64) {
        self.parked.set_memory_limits(bytes, letter_bytes_min);
    }

    /// Whether a letter that was just handed out has been routed before, and is sent again for one
    /// target. Stateful exchanges must then not see it a second time.
    #[must_use]
    pub fn is_letter_resent(&self, position: Seq) -> bool {
        self.parked.is_resend(position)
    }

    /// Returns whether the queue's log, and so a later leader, has its transient messages too.
    #[doc(hidden)]
    #[must_use]
    pub fn logs_transient_messages(&self) -> bool {
        self.replica.is_replicated()
    }

    /// Returns the id by which targets recognise the repeats of a letter that was just handed out,
    /// or `None` if the hand-out is void. The queue is led in `epoch`.
    #[doc(hidden)]
    pub fn letter_id(&mut self, position: Seq, epoch: u64, now: Timestamp) -> Option<SendId> {
        let number = self.parked.number(position, &self.log, now)?;
        let level = self.messages.level(position.level());
        let arrived_at = level.and_then(|it| it.arrived_at(position.index())).unwrap_or_default();
        Some(SendId::of_move(self.identity.id, position, number, Moved { epoch, arrived_at }))
    }

    /// Like [`Self::letter_id`] for a queue that is deleted, so that no epoch follows.
    #[doc(hidden)]
    #[must_use]
    pub fn last_letter_id(&self, position: Seq, now: Timestamp) -> Option<SendId> {
        let arrived_at = self.messages.level(position.level())?.arrived_at(position.index())?;
        let number = MoveNumbers::new(now).of(position.0);
        let moved = Moved { epoch: LAST_EPOCH, arrived_at };
        Some(SendId::of_move(self.identity.id, position, number, moved))
    }

    /// Like [`Self::admit_letter`] for a queue that is deleted. No targets stand for all.
    #[doc(hidden)]
    pub fn take_last_targets(&mut self, position: Seq) -> SmallVec<[QueueId; 2]> {
        self.parked.take_last_targets(position)
    }

    /// Makes the targets of a letter remember its id even after a refusal. That is needed where one
    /// answer covers several copies, of which some may be stored.
    #[doc(hidden)]
    pub fn keep_letter_id(&mut self, position: Seq) {
        self.parked.keep_serial(position);
    }

    /// Tells the numbers of a job that it has removed its messages with a serial below `serial`.
    #[doc(hidden)]
    pub fn note_moved_below(&self, serial: u64, numbers: &mut MoveNumbers) {
        numbers.note_removed_below(serial, &self.log);
    }

    /// Returns those of a letter's targets to which it is published now. For the others it waits
    /// behind their earlier letters, and is handed out again.
    pub fn admit_letter(
        &mut self,
        position: Seq,
        targets: &[LetterTarget],
    ) -> SmallVec<[QueueId; 2]> {
        self.parked.admit(position, targets)
    }

    /// Reports that a letter is routed. Further letters are handed out once all earlier ones are.
    pub fn end_letter_routing(&mut self, position: Seq, now: Timestamp, fx: &mut Effects) {
        if self.parked.end_routing(position, now) {
            self.finish_letter(position, fx);
        }
        self.send_dead_letters(fx);
    }

    /// Takes back a letter instead of routing it, and pauses all hand-outs for a while.
    pub fn postpone_letter(&mut self, position: Seq, now: Timestamp) {
        self.postpone_letter_for(position, crate::limits::DEAD_LETTER_RETRY_MS, now);
    }

    /// Like [`Self::postpone_letter`], with the length of the pause unless one has begun.
    #[doc(hidden)]
    pub fn postpone_letter_for(&mut self, position: Seq, pause_ms: u64, now: Timestamp) {
        self.parked.postpone(position, pause_ms, &self.messages, &self.settings, now);
    }

    /// Whether a letter is postponed. Those behind it must be too, or they would overtake it.
    #[doc(hidden)]
    #[must_use]
    pub fn has_postponed_letter(&self) -> bool {
        self.parked.is_paused()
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
        if self.parked.answer(position, target, answer, now) {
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
        if !self.parked.awaits_whole_answer(position) {
            return;
        }
        if taken {
            self.finish_letter(position, fx);
        } else {
            self.parked.retry(position, now);
        }
        self.send_dead_letters(fx);
    }

    /// Closes a leader that has unsent at-most-once dead letters, and drops its other messages with
    /// this cause. Any other queue is left as it is, and the result is `None`.
    #[doc(hidden)]
    pub fn close_with_letters(
        &mut self,
        cause: DropCause,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<LastLetters> {
        if !self.replica.is_leader()
            || self.settings.dead_letter.is_none()
            || self.settings.dead_letter_strategy != DeadLetterStrategy::AtMostOnce
        {
            return None;
        }
        let mut unsent = self.parked.unsent();
        let rejected = Vec::from_iter(std::iter::from_fn(|| self.disk.pop_waiting()));
        if unsent.is_empty() && rejected.is_empty() {
            return None;
        }
        self.unassign_all();
        self.close(now, fx);
        for (range, reason) in rejected {
            let Some(at) = self.messages.index_of(range.first.level()) else { continue };
            for (part, _) in waiting_parts(&self.messages[at], range) {
                deaths::count(&self.settings, part.end - part.start, reason, fx);
                self.emit(QueueOp::Die { range: self.messages.seq_range(at, &part), reason }, fx);
                unsent.push_back((range.first.level(), part));
            }
        }
        self.report_deleted(cause, self.n_messages() - self.parked.dead().n, fx);
        self.emit(QueueOp::Purge(self.ranges_without_letters().into()), fx);
        Some(LastLetters::new(unsent, &mut self.messages))
    }

    /// Hands out up to `n_max` of a closed queue's letters, without waiting for their answers. Pass
    /// the result to [`Self::forget_letters`] once they are routed.
    #[doc(hidden)]
    pub fn send_last_letters(
        &mut self,
        letters: &mut LastLetters,
        n_max: u64,
        fx: &mut Effects,
    ) -> Vec<SeqRange> {
        match DeadLetterRoute::of(&self.identity, &self.settings) {
            Some(route) => letters.send(n_max, route, &mut self.messages, fx),
            // A policy change has raced the deletion.
            None => Vec::new(),
        }
    }

    /// Frees letters that a closed queue has sent.
    #[doc(hidden)]
    pub fn forget_letters(&mut self, sent: Vec<SeqRange>, fx: &mut Effects) {
        debug_assert!(self.closed, "an open queue keeps its letters until they are confirmed");
        self.emit(QueueOp::Purge(sent.into()), fx);
    }

    /// Hands out the unsent at-most-once dead letters that are in memory, because the queue is
    /// being deleted. Returns how many letters are now in flight; the others are lost with the
    /// queue.
    pub fn flush_dead_letters(&self, fx: &mut Effects) -> u64 {
        let mut n = self.parked.n_in_flight();
        if let Some(route) = DeadLetterRoute::of(&self.identity, &self.settings) {
            n += self.disk.flush_waiting(&self.messages, &self.settings, route, fx);
            let is_at_most_once =
                self.settings.dead_letter_strategy == DeadLetterStrategy::AtMostOnce;
            if self.replica.is_leader() && is_at_most_once {
                n += self.parked.flush(&self.messages, route, fx);
            }
        }
        n
    }

    /// Starts or ends the throttling. A queue that [wants a grant](Self::wants_letter_grant) at the
    /// end continues at [`Self::grant_letters`].
    #[doc(hidden)]
    #[inline]
    pub fn throttle_letters(&mut self, is_throttled: bool) {
        self.letter_flow.set_throttled(is_throttled);
    }

    /// Whether letters wait for [`Self::grant_letters`].
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn wants_letter_grant(&self) -> bool {
        self.letter_flow.wants_grant()
    }

    /// Whether the last grant was too small for the next letter.
    #[doc(hidden)]
    #[must_use]
    pub fn is_denied_letters(&self) -> bool {
        self.letter_flow == LetterFlow::Denied
    }

    /// Lets a throttled queue send letters of up to `bytes` in all, and sends them. A grant that is
    /// too small for the next letter denies it.
    #[doc(hidden)]
    pub fn grant_letters(&mut self, bytes: u64, now: Timestamp, fx: &mut Effects) {
        let grant = grant_of(bytes);
        if self.letter_flow.is_throttled() {
            self.letter_flow = LetterFlow::Throttled;
            self.parked.set_grant(grant);
        }
        self.send_dead_letters(fx);
        self.drop_excess(fx);
        self.expire(now, fx);
        if self.head_waits {
            self.resume_head(now, fx);
        }
        if self.wants_letter_grant() && self.parked.is_unused(grant) {
            self.letter_flow = LetterFlow::Denied;
            self.resume_head(now, fx);
        }
        self.delete_if_abandoned(fx);
    }

    /// Withdraws the unused part of a grant.
    #[doc(hidden)]
    pub fn revoke_letter_grant(&mut self) {
        self.parked.revoke_grant();
    }

    /// Hands out parked dead letters or due messages for routing, up to the in-flight limits.
    pub(super) fn send_dead_letters(&mut self, fx: &mut Effects) {
        if self.replica.is_delivery_enabled() {
            let Self { identity, settings, messages, letter_flow, parked, .. } = self;
            parked.send(LetterSource { identity, settings, messages, letter_flow }, fx);
        }
    }

    /// Removes a letter that its targets have answered.
    fn finish_letter(&mut self, position: Seq, fx: &mut Effects) {
        let Some(reason) = drop_reason(&self.messages, position, &self.settings) else { return };
        if let Some(cause) = self.parked.drop_cause(position) {
            self.report_dropped_letter(position, cause, fx);
        }
        deaths::count_confirmed(&self.settings, reason, fx);
        self.emit(QueueOp::Drop { range: SeqRange { first: position, n: 1 }, reason }, fx);
        self.delete_if_abandoned(fx);
    }

    /// Handles due timers: delayed retries become ready at their original positions, due messages
    /// are handed out, and refused dead letters are sent again.
    pub(super) fn release_due(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.replica.is_delivery_enabled() {
            return;
        }
        self.parked.tick(now);
        self.send_dead_letters(fx);
        let mut n_released = 0;
        while self.settings.delays_for.is_none()
            && n_released < DELAYED_RETRY_STEP_MESSAGES
            && self.release_next(now)
        {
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
    pub(super) fn unpark_held(&mut self, held: SeqRange) {
        let Some(level) = self.messages.level(held.first.level()) else { return };
        let range = positions(held);
        let delayed = level.marks.iter().flat_map(|marks| marks.delayed_in(&range));
        let delayed = delayed.filter(|(_, until)| *until != DEFERRED);
        for first in Vec::from_iter(delayed.map(|(index, _)| Seq::new(level.priority, index))) {
            self.transition(SeqRange { first, n: 1 }, Transition::Ready(Return::Due));
        }
    }

    /// Parks the ready messages of a delayed message exchange, or the scheduled ones of a Service
    /// Bus queue, if this replica leads the queue.
    pub(super) fn park_undelayed(&mut self, now: Timestamp, fx: &mut Effects) {
        self.park_scheduled(now, fx);
        if self.settings.delays_for.is_some() && self.replica.is_leader() {
            let ops = delays::undelayed(&mut self.messages, now, fx);
            self.emit_all(ops, fx);
        }
    }
}
