//! Settles the deliveries of consumers: ack, requeue or reject. Hot path for acks.

use super::WorkDelivery;
use crate::amendment::{AmendError, Amendment};
use crate::annotation::Annotation;
use crate::ids::{ConsumerId, Seq};
use crate::queue::delivery::consumers::{Consumers, sample_requeue};
use crate::queue::delivery::work::annotations;
use crate::queue::delivery::work::returns::next_run;
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::log::Log;
use crate::queue::ranges::positions;
use crate::queue::storage::ops::{AckRanges, DropReason, QueueOp, ReturnCause};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;
use std::ops::Range;

impl WorkDelivery {
    pub(in crate::queue) fn settle(
        &mut self,
        log: &mut Log,
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !log.replica.is_leader() {
            return;
        }
        let are_assigned = |all: &Consumers| settles.iter().any(|it| all.is_assigned_any(it.range));
        if log.replica.was_interrupted() && self.consumers.as_deref().is_some_and(are_assigned) {
            // The client received them before an interruption, and they are assigned again.
            self.settle_assigned(log, settles, fx);
        }
        if self.consumers.as_ref().is_some_and(|consumers| consumers.share_channels()) {
            // A channel's settlements take effect consumer by consumer, unless it is closing.
            // rabbitmq: seen with 4.3 and 3.10
            let together = |one: &Settle, next: &Settle| {
                one.consumer == next.consumer || next.how == Settlement::RequeueFailed
            };
            settles.chunk_by(together).for_each(|some| self.settle_together(log, some, now, fx));
        } else {
            self.settle_together(log, settles, now, fx);
        }
        if log.settings.quorum_consumers {
            self.drop_excess(log, fx);
        }
    }

    pub(in crate::queue) fn settle_from_earlier_leader(
        &mut self,
        log: &mut Log,
        settle: &Settle,
        fx: &mut Effects,
    ) {
        let Some(at) = log.messages.index_of(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if !log.replica.is_leader() {
            return;
        }
        let level = &log.messages[at];
        let overlap = |part: Range<u64>| part.start.max(range.start)..part.end.min(range.end);
        let ready: Vec<_> =
            level.ready_ranges().map(overlap).filter(|part| !part.is_empty()).collect();
        let mut acked = AckRanges::new();
        let n_ready = log.messages.ready().n;
        for part in ready {
            match settle.how {
                Settlement::Ack => acked.push(log.messages.seq_range(at, &part)),
                Settlement::Requeue | Settlement::RequeueFailed => {
                    // A leader change has requeued them before their consumer did.
                    for (index, until) in annotations::take_delays(&mut log.messages[at], part) {
                        let op = delays::retry(&mut log.messages[at], index, until, fx);
                        log.emit(op, fx, &mut self.backlog);
                    }
                }
                Settlement::Reject | Settlement::RejectFailed => {
                    self.backlog.discard(log, at, part, DropReason::Rejected, fx);
                }
            }
        }
        self.backlog.emit_acks(log, &mut acked, fx);
        if log.messages.ready().n < n_ready {
            self.backlog.groups.block_until_durable();
        }
    }

    pub(in crate::queue) fn discount_duplicates(
        &mut self,
        log: &mut Log,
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
        self.assign(log, now, fx);
    }

    pub(in crate::queue) fn annotate(
        &mut self,
        log: &mut Log,
        position: Seq,
        annotation: &Annotation,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if log.replica.is_leader() {
            let op =
                annotations::apply(&mut log.messages, position, annotation, &log.settings, now);
            log.emit_all(op, fx, &mut self.backlog);
        }
    }

    pub(in crate::queue) fn amend(
        &mut self,
        log: &mut Log,
        position: Seq,
        amendment: &Amendment,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), AmendError> {
        if !log.replica.is_leader() {
            return Ok(());
        }
        match annotations::amend(&log.messages, position, amendment, &log.settings) {
            Ok(op) => {
                log.emit_all(op, fx, &mut self.backlog);
                self.annotate(log, position, &amendment.annotation, now, fx);
                Ok(())
            }
            Err(error) => {
                let delay_ms = amendment.annotation.delay_ms;
                self.annotate(log, position, &Annotation { reason: None, delay_ms }, now, fx);
                Err(error)
            }
        }
    }

    /// Settles assigned but untaken messages as deliveries of an earlier leader.
    pub(in crate::queue) fn settle_assigned(
        &mut self,
        log: &mut Log,
        settles: &[Settle],
        fx: &mut Effects,
    ) {
        // Unassigning makes them ready.
        self.unassign_all(log);
        settles.iter().for_each(|settle| self.settle_from_earlier_leader(log, settle, fx));
    }

    /// Applies all settlements before the next assignment, so that messages requeued together are
    /// redelivered in order.
    fn settle_together(
        &mut self,
        log: &mut Log,
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let given_back = self.settle_all(log, settles, now, fx);
        self.consumers.take_if(|consumers| consumers.is_vacant());
        if given_back {
            // rabbitmq: a classic queue enforces its limit before redelivering, a quorum queue
            // after.
            if !log.settings.quorum_consumers {
                self.drop_excess(log, fx);
            }
            self.backlog.expire(log, now, fx);
        }
        self.assign(log, now, fx);
    }

    /// Applies the settlements, and returns whether any was a requeue.
    fn settle_all(
        &mut self,
        log: &mut Log,
        settles: &[Settle],
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let mut given_back = false;
        let mut rest = settles;
        let mut acked = AckRanges::new();
        while let Some((settle, after)) = next_run(rest) {
            rest = after;
            if settle.how == Settlement::Ack {
                self.backlog.latency.on_acked(settle.range, now, fx);
            } else {
                self.backlog.latency.on_left(settle.range);
                self.backlog.emit_acks(log, &mut acked, fx);
                self.count_failure_with_credit(log, &settle, fx);
            }
            let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            let holder = self.consumers.as_deref().zip(settle.consumer);
            if is_requeue && holder.is_some_and(|(all, id)| all.is_link(id)) {
                self.backlog.requeue_uncounted(log, settle.range);
            } else {
                if is_requeue {
                    sample_requeue(log, self.consumers.as_deref(), &settle, now);
                }
                self.backlog.settle_one(log, &settle, &mut acked, now, fx);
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
        self.backlog.emit_acks(log, &mut acked, fx);
        given_back
    }

    /// Counts the failure of a consumer in credit mode, in a queue that counts no other deliveries.
    fn count_failure_with_credit(&mut self, log: &mut Log, settle: &Settle, fx: &mut Effects) {
        let is_shown = settle.how == Settlement::RequeueFailed
            || settle.how == Settlement::RejectFailed && log.settings.dead_letter.is_some();
        let has_grant = |(all, id): (&Consumers, ConsumerId)| {
            all.find(id).is_some_and(|consumer| consumer.grant().is_some())
        };
        if is_shown
            && !log.settings.counts_deliveries
            && self.consumers.as_deref().zip(settle.consumer).is_some_and(has_grant)
        {
            for range in log.messages.unacked_in(settle.range) {
                log.emit(
                    QueueOp::Return { range, from: ReturnCause::Failure },
                    fx,
                    &mut self.backlog,
                );
            }
        }
    }
}
