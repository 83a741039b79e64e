//! Removes messages without a client's ack: for an operator, or as letters that were answered.

use super::Queue;
use crate::drops::DropCause;
use crate::ids::{QueueId, Seq, SeqRange};
use crate::queue::deaths;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::effects::Effects;
use crate::queue::features::last_letters::LastLetters;
use crate::queue::features::parked::{LetterAnswer, drop_reason};
use crate::queue::storage::disk::waiting_parts;
use crate::queue::storage::ops::QueueOp;
use crate::settings::DeadLetterStrategy;
use crate::time::Timestamp;

/// Removals by an operator.
impl Queue {
    /// Removes all ready messages and delayed retries, including scheduled and deferred messages,
    /// and returns their number. Unacknowledged messages stay.
    // rabbitmq: queue.purge; delayed retries seen with 4.3
    pub fn purge(&mut self, fx: &mut Effects) -> u64 {
        if !self.log.replica.is_leader() {
            return 0;
        }
        match &mut self.delivery {
            Work(work) => work.purge(&mut self.log, fx),
            Stream(stream) => stream.purge(&mut self.log, fx),
        }
    }

    /// Removes a delayed message. Returns `false` if there is none at this position, if it was
    /// already handed out, or if this replica is not the leader.
    pub fn cancel_delayed(&mut self, position: Seq, fx: &mut Effects) -> bool {
        let is_cancelled =
            self.log.replica.is_leader() && self.log.parked.cancel(position, &self.log.messages);
        if is_cancelled {
            self.log.emit_purge(
                1,
                vec![SeqRange { first: position, n: 1 }],
                fx,
                &mut self.delivery,
            );
        }
        is_cancelled
    }

    /// Whether [`Self::hold`] and [`Self::delete_chosen`] take effect. They do not in a stream, nor
    /// while the messages of a missing consumer may count as ready.
    #[must_use]
    pub fn can_remove_chosen(&self) -> bool {
        self.log.replica.is_serving() && !self.is_stream()
    }

    /// Holds those of the `chosen` messages that are ready, and returns their positions in
    /// ascending order.
    pub fn hold(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> Vec<Seq> {
        match &mut self.delivery {
            Work(work) => work.hold(&mut self.log, chosen, now, fx),
            Stream(_) => Vec::new(),
        }
    }

    /// Returns held messages to their positions. That counts as neither a delivery nor a requeue.
    pub fn release_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) {
        if let Work(work) = &mut self.delivery {
            work.release_held(&mut self.log, chosen, now, fx);
        }
    }

    /// Acknowledges held messages, and those whose hold has ended with a pause and that are still
    /// ready. Returns their number.
    pub fn remove_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        match &mut self.delivery {
            Work(work) => work.remove_held(&mut self.log, chosen, now, fx),
            Stream(_) => 0,
        }
    }

    /// Purges those of the `chosen` messages that are ready or wait for a delayed retry, and
    /// returns their number.
    pub fn delete_chosen(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        match &mut self.delivery {
            Work(work) => work.delete_chosen(&mut self.log, chosen, now, fx),
            Stream(_) => 0,
        }
    }
}

/// Letters, which are parked dead letters and due messages.
impl Queue {
    /// Reports that a letter is routed. Further letters are handed out once all earlier ones are.
    pub fn end_letter_routing(&mut self, position: Seq, now: Timestamp, fx: &mut Effects) {
        if self.log.parked.end_routing(position, now) {
            self.finish_letter(position, fx);
        }
        self.log.send_dead_letters(fx);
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
        if self.log.parked.answer(position, target, answer, now) {
            self.finish_letter(position, fx);
        }
        self.log.send_dead_letters(fx);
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
        if !self.log.parked.awaits_whole_answer(position) {
            return;
        }
        if taken {
            self.finish_letter(position, fx);
        } else {
            self.log.parked.retry(position, now);
        }
        self.log.send_dead_letters(fx);
    }

    /// Lets a throttled queue send letters of up to `bytes` in all, and sends them. A grant that is
    /// too small for the next letter denies it.
    #[doc(hidden)]
    pub fn grant_letters(&mut self, bytes: u64, now: Timestamp, fx: &mut Effects) {
        self.delivery.with_work(|work| work.grant_letters(&mut self.log, bytes, now, fx));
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
        if !self.log.replica.is_leader()
            || self.log.settings.dead_letter.is_none()
            || self.log.settings.dead_letter_strategy != DeadLetterStrategy::AtMostOnce
        {
            return None;
        }
        let mut unsent = self.log.parked.unsent();
        let rejected = Vec::from_iter(std::iter::from_fn(|| self.log.disk.pop_waiting()));
        if unsent.is_empty() && rejected.is_empty() {
            return None;
        }
        self.unassign_all();
        self.close(now, fx);
        for (range, reason) in rejected {
            let Some(at) = self.log.messages.index_of(range.first.level()) else { continue };
            for (part, _) in waiting_parts(&self.log.messages[at], range) {
                deaths::count(&self.log.settings, part.end - part.start, reason, fx);
                self.log.emit(
                    QueueOp::Die { range: self.log.messages.seq_range(at, &part), reason },
                    fx,
                    &mut self.delivery,
                );
                unsent.push_back((range.first.level(), part));
            }
        }
        self.log.report_deleted(cause, self.log.n_messages() - self.log.parked.dead().n, fx);
        self.log.emit(
            QueueOp::Purge(self.log.ranges_without_letters().into()),
            fx,
            &mut self.delivery,
        );
        Some(LastLetters::new(unsent, &mut self.log.messages))
    }

    /// Frees letters that a closed queue has sent.
    #[doc(hidden)]
    pub fn forget_letters(&mut self, sent: Vec<SeqRange>, fx: &mut Effects) {
        debug_assert!(
            self.log.is_closed(),
            "an open queue keeps its letters until they are confirmed"
        );
        self.log.emit(QueueOp::Purge(sent.into()), fx, &mut self.delivery);
    }

    /// Removes a letter that its targets have answered.
    fn finish_letter(&mut self, position: Seq, fx: &mut Effects) {
        let Some(reason) = drop_reason(&self.log.messages, position, &self.log.settings) else {
            return;
        };
        if let Some(cause) = self.log.parked.drop_cause(position) {
            self.log.report_dropped_letter(position, cause, fx);
        }
        deaths::count_confirmed(&self.log.settings, reason, fx);
        self.log.emit(
            QueueOp::Drop { range: SeqRange { first: position, n: 1 }, reason },
            fx,
            &mut self.delivery,
        );
        self.delivery.with_work(|work| work.delete_if_abandoned(&mut self.log, fx));
    }
}
