//! Hands letters to the node, which routes them. Letters are parked dead letters and due messages.

use super::Log;
use crate::block::Block;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::limits::{DEAD_LETTERS_SENT_BYTES_MAX, UNPARKED_LETTER_BYTES_MAX};
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::features::last_letters::LastLetters;
use crate::queue::features::moves::MoveNumbers;
use crate::queue::features::parked::{LetterSource, LetterTarget};
use crate::queue::features::throttle::LetterFlow;
use crate::queue::storage::ops::DropReason;
use crate::record::send_id::{Moved, SendId};
use crate::settings::DeadLetterStrategy;
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use smallvec::SmallVec;
use std::ops::Range;

/// An epoch that no leader reaches.
const LAST_EPOCH: u64 = u32::MAX as u64;

/// The divisor of the node's memory limit for messages that gives the bytes of unconfirmed letters.
/// Proxies, links and replication logs each have a copy of them.
const UNCONFIRMED_SHARE: u64 = 8;

/// Whether messages become letters, and when.
impl Log {
    /// Parks dead letters until their targets confirm them, whatever the dead-letter strategy.
    /// Needed when targets may be on other nodes.
    pub fn always_park_dead_letters(&mut self) {
        self.limit_unparked_letters(Some(0));
    }

    /// Parks the dead letters of one call beyond this number, so that their routing can wait.
    pub fn limit_unparked_letters(&mut self, max: Option<u8>) {
        self.replica.limit_unparked_letters(max);
    }

    /// Whether messages that leave for this reason are dead-lettered.
    pub(in crate::queue) fn dead_letters(&self, reason: DropReason) -> bool {
        self.settings.dead_letters(reason)
            && !(reason == DropReason::Expired && self.behaviours.has(Behaviour::DropsExpired))
    }

    /// Whether dead letters are parked until their targets confirm them. Besides on request, a
    /// throttled queue parks them, and so does one whose earlier dead letters are not sent yet,
    /// which must not be overtaken.
    pub(in crate::queue) fn parks_dead_letters(&self) -> bool {
        self.replica.parks_dead_letters()
            || self.settings.dead_letter_strategy == DeadLetterStrategy::AtLeastOnce
            || self.letter_flow.is_throttled()
            || self.parked.has_unsent_dead_letters()
    }

    /// Whether these dead letters are parked. Where their number is limited, earlier ones can still
    /// be postponed after their hand-out, and must not be overtaken.
    pub(in crate::queue) fn must_park(&self, range: &Range<u64>, fx: &Effects) -> bool {
        let exceeds = |max: u8| {
            self.parked.dead().n > 0
                || deaths::n_letters(&fx.dead_letters) + (range.end - range.start) > max.into()
        };
        self.parks_dead_letters() || self.replica.unparked_letters_max().is_some_and(exceeds)
    }

    /// Whether one of these records is parked for its size. The number of unparked letters bounds
    /// their copies only if each is small.
    pub(in crate::queue) fn has_large_letter(
        &self,
        block: &Block,
        mut records: Range<u32>,
    ) -> bool {
        let is_large = |at: u32| {
            let record = block.record(at);
            let bytes = record.to_new().stored_len() + record.sections().as_bytes().len();
            bytes > UNPARKED_LETTER_BYTES_MAX
        };
        self.replica.unparked_letters_max().is_some() && records.any(is_large)
    }

    /// Whether this call has emitted a whole step of dead letters.
    pub(in crate::queue) fn is_step_full(&self, fx: &Effects) -> bool {
        !fx.dead_letters.is_empty()
            && !self.parks_dead_letters()
            && deaths::is_whole_step(&fx.dead_letters)
    }

    /// Returns the leading part of a resident range that may expire or overflow now, if any.
    pub(in crate::queue) fn granted_part(
        &mut self,
        at: usize,
        range: Range<u64>,
    ) -> Option<Range<u64>> {
        if !self.letter_flow.is_throttled() || self.settings.dead_letter.is_none() {
            return Some(range);
        }
        let n = self.parked.n_granted(&self.messages[at], range.clone());
        if n == 0 {
            self.letter_flow.block();
        }
        (n > 0).then(|| range.start..range.start + u64::from(n))
    }

    /// Returns the time up to which expired messages are discarded instead of delivered. Only
    /// consumers can free the space of messages that cannot be dead-lettered.
    pub(in crate::queue) fn discards_expired_by(&self, expired_by: Timestamp) -> Timestamp {
        let is_denied = self.is_denied_letters() && self.settings.dead_letter.is_some();
        if is_denied { Timestamp(0) } else { expired_by }
    }

    /// Starts or ends the throttling. A queue that [wants a grant](Self::wants_letter_grant) at the
    /// end continues at [`Queue::grant_letters`].
    #[inline]
    pub fn throttle_letters(&mut self, is_throttled: bool) {
        self.letter_flow.set_throttled(is_throttled);
    }

    /// Whether letters wait for [`Queue::grant_letters`].
    #[inline]
    #[must_use]
    pub fn wants_letter_grant(&self) -> bool {
        self.letter_flow.wants_grant()
    }

    /// Whether the last grant was too small for the next letter.
    #[must_use]
    pub fn is_denied_letters(&self) -> bool {
        self.letter_flow == LetterFlow::Denied
    }

    /// Withdraws the unused part of a grant.
    pub fn revoke_letter_grant(&mut self) {
        self.parked.revoke_grant();
    }
}

/// Routing.
impl Log {
    /// Hands out parked dead letters or due messages for routing, up to the in-flight limits.
    pub(in crate::queue) fn send_dead_letters(&mut self, fx: &mut Effects) {
        if self.replica.is_delivery_enabled() {
            let bytes_max = self.letter_bytes_max;
            let Self { identity, settings, messages, letter_flow, parked, .. } = self;
            parked.send(LetterSource { identity, settings, messages, letter_flow, bytes_max }, fx);
        }
    }

    /// Sets the node's memory limit for messages. A delayed message exchange uses most of it to
    /// read ahead, and yields that memory to [`Queue::page_out`]. The limit also bounds the bytes
    /// of unconfirmed letters.
    pub(crate) fn set_memory_limit(&mut self, bytes: usize) {
        self.set_memory_limits(bytes, crate::limits::DEAD_LETTERS_SENT_BYTES_MIN);
    }

    /// Like [`Queue::set_memory_limit`], with the least that the bound on letters may be.
    pub fn set_memory_limits(&mut self, bytes: usize, letter_bytes_min: u64) {
        self.parked.set_memory_limit(bytes);
        let share = bytes as u64 / UNCONFIRMED_SHARE;
        self.letter_bytes_max = share.max(letter_bytes_min).min(DEAD_LETTERS_SENT_BYTES_MAX);
    }

    /// Whether a letter that was just handed out has been routed before, and is sent again for one
    /// target. Stateful exchanges must then not see it a second time.
    #[must_use]
    pub fn is_letter_resent(&self, position: Seq) -> bool {
        self.parked.is_resend(position)
    }

    /// Returns the id by which targets recognise the repeats of a letter that was just handed out,
    /// or `None` if the hand-out is void. The queue is led in `epoch`.
    pub fn letter_id(&mut self, position: Seq, epoch: u64, now: Timestamp) -> Option<SendId> {
        let number = self.parked.number(position, &self.ops, now)?;
        let level = self.messages.level(position.level());
        let arrived_at = level.and_then(|it| it.arrived_at(position.index())).unwrap_or_default();
        Some(SendId::of_move(self.identity.id, position, number, Moved { epoch, arrived_at }))
    }

    /// Makes the targets of a letter remember its id even after a refusal. That is needed where one
    /// answer covers several copies, of which some may be stored.
    pub fn keep_letter_id(&mut self, position: Seq) {
        self.parked.keep_serial(position);
    }

    /// Tells the numbers of a job that it has removed its messages with a serial below `serial`.
    pub fn note_moved_below(&self, serial: u64, numbers: &mut MoveNumbers) {
        numbers.note_removed_below(serial, &self.ops);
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

    /// Takes back a letter instead of routing it, and pauses all hand-outs for a while.
    pub fn postpone_letter(&mut self, position: Seq, now: Timestamp) {
        self.postpone_letter_for(position, crate::limits::DEAD_LETTER_RETRY_MS, now);
    }

    /// Like [`Self::postpone_letter`], with the length of the pause unless one has begun.
    pub fn postpone_letter_for(&mut self, position: Seq, pause_ms: u64, now: Timestamp) {
        self.parked.postpone(position, pause_ms, &self.messages, &self.settings, now);
    }

    /// Whether a letter is postponed. Those behind it must be too, or they would overtake it.
    #[must_use]
    pub fn has_postponed_letter(&self) -> bool {
        self.parked.is_paused()
    }
}

/// The letters of a deleted queue.
impl Log {
    /// Like [`Self::letter_id`] for a queue that is deleted, so that no epoch follows.
    #[must_use]
    pub fn last_letter_id(&self, position: Seq, now: Timestamp) -> Option<SendId> {
        let arrived_at = self.messages.level(position.level())?.arrived_at(position.index())?;
        let number = MoveNumbers::new(now).of(position.0);
        let moved = Moved { epoch: LAST_EPOCH, arrived_at };
        Some(SendId::of_move(self.identity.id, position, number, moved))
    }

    /// Like [`Self::admit_letter`] for a queue that is deleted. No targets stand for all.
    pub fn take_last_targets(&mut self, position: Seq) -> SmallVec<[QueueId; 2]> {
        self.parked.take_last_targets(position)
    }

    /// Hands out up to `n_max` of a closed queue's letters, without waiting for their answers. Pass
    /// the result to [`Queue::forget_letters`] once they are routed.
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
}
