//! Settles delivered messages: ack, requeue or reject. Hot path for acks.

use super::Queue;
use crate::amendment::{AmendError, Amendment};
use crate::annotation::Annotation;
use crate::ids::{ConsumerId, Seq, SeqRange};
use crate::queue::delivery::consumers::Consumers;
use crate::queue::delivery::work::annotations;
use crate::queue::delivery::work::returns::{Fate, ReturnRules, next_run};
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::ranges::positions;
use crate::queue::storage::messages::transition::{Return, Transition};
use crate::queue::storage::ops::{AckRanges, DropReason, QueueOp, ReturnCause};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;
use std::ops::Range;

impl Queue {
    /// Settles delivered messages. Positions that are not outstanding are ignored.
    pub fn settle(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        if self.is_stream() {
            return self.settle_reads(settles, now, fx);
        }
        if !self.replica.is_leader() {
            return;
        }
        let are_assigned = |all: &Consumers| settles.iter().any(|it| all.is_assigned_any(it.range));
        if self.replica.was_interrupted() && self.consumers.as_deref().is_some_and(are_assigned) {
            // The client received them before an interruption, and they are assigned again.
            self.settle_assigned(settles, fx);
        }
        if self.consumers.as_ref().is_some_and(|consumers| consumers.share_channels()) {
            // A channel's settlements take effect consumer by consumer, unless it is closing.
            // rabbitmq: seen with 4.3 and 3.10
            let together = |one: &Settle, next: &Settle| {
                one.consumer == next.consumer || next.how == Settlement::RequeueFailed
            };
            settles.chunk_by(together).for_each(|some| self.settle_together(some, now, fx));
        } else {
            self.settle_together(settles, now, fx);
        }
        if self.settings.quorum_consumers {
            self.drop_excess(fx);
        }
    }

    /// Settles messages that an earlier leader delivered. Those that are ready here are
    /// acknowledged or rejected as requested; a requeue needs action only if it has a delay.
    pub fn settle_from_earlier_leader(&mut self, settle: &Settle, fx: &mut Effects) {
        if self.is_stream() {
            return self.settle_adopted_reads(settle);
        }
        let Some(at) = self.messages.index_of(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if !self.replica.is_leader() {
            return;
        }
        let level = &self.messages[at];
        let overlap = |part: Range<u64>| part.start.max(range.start)..part.end.min(range.end);
        let ready: Vec<_> =
            level.ready_ranges().map(overlap).filter(|part| !part.is_empty()).collect();
        let (mut acked, n_ready) = (AckRanges::new(), self.messages.ready().n);
        for part in ready {
            match settle.how {
                Settlement::Ack => acked.push(self.messages.seq_range(at, &part)),
                Settlement::Requeue | Settlement::RequeueFailed => {
                    // A leader change has requeued them before their consumer did.
                    for (index, until) in annotations::take_delays(&mut self.messages[at], part) {
                        let op = delays::retry(&mut self.messages[at], index, until, fx);
                        self.emit(op, fx);
                    }
                }
                Settlement::Reject | Settlement::RejectFailed => {
                    self.discard(at, part, DropReason::Rejected, fx);
                }
            }
        }
        self.emit_acks(&mut acked, fx);
        if self.messages.ready().n < n_ready {
            self.groups.block_until_durable();
        }
    }

    /// Settles messages that either this leader or an earlier one may have delivered. Outstanding
    /// messages are settled whichever consumer holds them, so that none stays outstanding forever.
    pub fn settle_from_any_leader(&mut self, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        if !self.is_stream() {
            self.settle_assigned(&[*settle], fx);
        }
        self.settle(&[*settle], now, fx);
    }

    /// Frees the prefetch used by `n` deliveries of messages that the consumer already held,
    /// because it will settle them only once.
    pub fn discount_duplicates(
        &mut self,
        consumer: ConsumerId,
        n: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.note_settled(key, n);
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.assign(now, fx);
    }

    /// Annotates a message. Call it directly before the message's settlement. A position that is
    /// done or already dead is ignored.
    ///
    /// The reason is dropped if the queue has no dead-letter exchange, or if its reasons would
    /// exceed [`QUEUE_REASON_BYTES_MAX`](crate::limits::QUEUE_REASON_BYTES_MAX).
    pub fn annotate(
        &mut self,
        position: Seq,
        annotation: &Annotation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.replica.is_leader() && !self.is_stream() {
            let op =
                annotations::apply(&mut self.messages, position, annotation, &self.settings, now);
            self.emit_all(op, fx);
        }
    }

    /// Like [`Self::annotate`], and also merges headers into the message's later deliveries and its
    /// dead letter.
    ///
    /// # Errors
    ///
    /// The amendment is invalid or exceeds a limit. Only its delay is applied then.
    #[doc(hidden)]
    pub fn amend(
        &mut self,
        position: Seq,
        amendment: &Amendment,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), AmendError> {
        if !self.replica.is_leader() || self.is_stream() {
            return Ok(());
        }
        match annotations::amend(&self.messages, position, amendment, &self.settings) {
            Ok(op) => {
                self.emit_all(op, fx);
                self.annotate(position, &amendment.annotation, now, fx);
                Ok(())
            }
            Err(error) => {
                let delay_ms = amendment.annotation.delay_ms;
                self.annotate(position, &Annotation { reason: None, delay_ms }, now, fx);
                Err(error)
            }
        }
    }

    /// Settles assigned but untaken messages as deliveries of an earlier leader.
    fn settle_assigned(&mut self, settles: &[Settle], fx: &mut Effects) {
        // Unassigning makes them ready.
        self.unassign_all();
        settles.iter().for_each(|settle| self.settle_from_earlier_leader(settle, fx));
    }

    /// Applies all settlements before the next assignment, so that messages requeued together are
    /// redelivered in order.
    fn settle_together(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        let given_back = self.settle_all(settles, now, fx);
        self.consumers.take_if(|consumers| consumers.is_vacant());
        if given_back {
            // rabbitmq: a classic queue enforces its limit before redelivering, a quorum queue
            // after.
            if !self.settings.quorum_consumers {
                self.drop_excess(fx);
            }
            self.expire(now, fx);
        }
        self.assign(now, fx);
    }

    /// Applies the settlements, and returns whether any was a requeue.
    fn settle_all(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) -> bool {
        let mut given_back = false;
        let mut rest = settles;
        let mut acked = AckRanges::new();
        while let Some((settle, after)) = next_run(rest) {
            rest = after;
            if settle.how == Settlement::Ack {
                self.latency.on_acked(settle.range, now, fx);
            } else {
                self.latency.on_left(settle.range);
                self.emit_acks(&mut acked, fx);
                self.count_failure_with_credit(&settle, fx);
            }
            let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            let holder = self.consumers.as_deref().zip(settle.consumer);
            if is_requeue && holder.is_some_and(|(all, id)| all.is_link(id)) {
                self.requeue_uncounted(settle.range);
            } else {
                if is_requeue {
                    self.sample_requeue(&settle, now);
                }
                self.settle_one(&settle, &mut acked, now, fx);
            }
            given_back |= is_requeue;
            if let (Some(consumers), Some(id)) = (&mut self.consumers, settle.consumer)
                && let Some(key) = consumers.key(id)
            {
                consumers.readmit_longer_waiting(key);
                consumers.note_settled(key, settle.range.n);
            } else if settle.consumer.is_none() {
                self.unsettled_gets = self.unsettled_gets.saturating_sub(settle.range.n);
            }
        }
        self.emit_acks(&mut acked, fx);
        given_back
    }

    /// Counts the failure of a consumer in credit mode, in a queue that counts no other deliveries.
    fn count_failure_with_credit(&mut self, settle: &Settle, fx: &mut Effects) {
        let is_shown = settle.how == Settlement::RequeueFailed
            || settle.how == Settlement::RejectFailed && self.settings.dead_letter.is_some();
        let has_grant = |(all, id): (&Consumers, ConsumerId)| {
            all.find(id).is_some_and(|consumer| consumer.grant().is_some())
        };
        if is_shown
            && !self.settings.counts_deliveries
            && self.consumers.as_deref().zip(settle.consumer).is_some_and(has_grant)
        {
            for range in self.messages.unacked_in(settle.range) {
                self.emit(QueueOp::Return { range, from: ReturnCause::Failure }, fx);
            }
        }
    }

    fn emit_acks(&mut self, acked: &mut AckRanges, fx: &mut Effects) {
        if !acked.is_empty() {
            self.stats.acked += acked.iter().map(|range| u64::from(range.n)).sum::<u64>();
            self.emit(QueueOp::Ack(std::mem::take(acked)), fx);
        }
    }

    fn settle_one(
        &mut self,
        settle: &Settle,
        acked: &mut AckRanges,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(at) = self.messages.index_of(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if self.messages[at].is_contiguous_unacked(&range) {
            return self.settle_part(at, range, settle.how, acked, now, fx);
        }
        // Skip parked messages: a client that received them from an earlier leader may have
        // rejected them.
        for part in self.messages[at].unacked_parts(range) {
            self.settle_part(at, part, settle.how, acked, now, fx);
        }
    }

    fn settle_part(
        &mut self,
        at: usize,
        part: Range<u64>,
        how: Settlement,
        acked: &mut AckRanges,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let is_failure = matches!(how, Settlement::RequeueFailed | Settlement::RejectFailed);
        // Only dead letters report failed deliveries.
        if is_failure && self.settings.dead_letter.is_some() {
            self.messages[at].mark_failed(part.clone());
        }
        match how {
            Settlement::Ack => acked.push(self.messages.seq_range(at, &part)),
            Settlement::Requeue | Settlement::RequeueFailed => {
                self.return_messages(at, part, is_failure, now, fx)
            }
            Settlement::Reject => self.discard(at, part, DropReason::Rejected, fx),
            Settlement::RejectFailed => {
                if self.settings.counts_deliveries && self.settings.dead_letter.is_some() {
                    // The dead letter's failure count includes this delivery.
                    let range = self.messages.seq_range(at, &part);
                    self.emit(QueueOp::Return { range, from: ReturnCause::Failure }, fx);
                }
                self.discard(at, part, DropReason::Rejected, fx);
            }
        }
    }

    /// Handles a requeue request. Counts the return if the queue counts deliveries, then requeues
    /// each message, parks it for a delayed retry, or discards it if it exceeds the delivery limit.
    fn return_messages(
        &mut self,
        at: usize,
        range: Range<u64>,
        failed: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.settings.counts_deliveries {
            let from = if failed { ReturnCause::Failure } else { ReturnCause::Consumer };
            self.emit(QueueOp::Return { range: self.messages.seq_range(at, &range), from }, fx);
        }
        let rules = ReturnRules::new(self.identity.id, &self.settings, failed);
        if rules.requeues_all(&self.messages[at], &range) {
            return self.requeue(self.messages.seq_range(at, &range));
        }
        for position in range {
            let one = position..position + 1;
            match rules.fate(&mut self.messages[at], position, now) {
                Fate::Requeue => self.requeue(self.messages.seq_range(at, &one)),
                Fate::Delay(until) => {
                    self.stats.requeued += 1;
                    let op = delays::retry(&mut self.messages[at], position, until, fx);
                    self.emit(op, fx);
                }
                Fate::Discard => self.discard(at, one, DropReason::DeliveryLimit, fx),
            }
        }
    }

    /// Requeues the outstanding messages of a range, without counting or delaying them.
    pub(super) fn requeue_uncounted(&mut self, range: SeqRange) {
        self.messages.unacked_in(range).for_each(|part| self.requeue(part));
    }

    /// Returns messages to their positions and marks them as redelivered.
    fn requeue(&mut self, range: SeqRange) {
        self.transition(range, Transition::Ready(Return::Requeued));
        self.stats.requeued += u64::from(range.n);
    }
}
