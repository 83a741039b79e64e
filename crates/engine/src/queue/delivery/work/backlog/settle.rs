//! Applies a settlement to its messages. Hot path for acks.

use super::Backlog;
use crate::ids::SeqRange;
use crate::queue::delivery::work::returns::{Fate, ReturnRules};
use crate::queue::effects::Effects;
use crate::queue::features::delays;
use crate::queue::log::Log;
use crate::queue::ranges::positions;
use crate::queue::storage::messages::transition::{Return, Transition};
use crate::queue::storage::ops::{AckRanges, DropReason, QueueOp, ReturnCause};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;
use std::ops::Range;

impl Backlog {
    pub(in crate::queue) fn emit_acks(
        &mut self,
        log: &mut Log,
        acked: &mut AckRanges,
        fx: &mut Effects,
    ) {
        if !acked.is_empty() {
            log.stats.acked += acked.iter().map(|range| u64::from(range.n)).sum::<u64>();
            log.emit(QueueOp::Ack(std::mem::take(acked)), fx, self);
        }
    }

    pub(in crate::queue) fn settle_one(
        &mut self,
        log: &mut Log,
        settle: &Settle,
        acked: &mut AckRanges,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(at) = log.messages.index_of(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if log.messages[at].is_contiguous_unacked(&range) {
            return self.settle_part(log, (at, range), settle.how, acked, now, fx);
        }
        // Skip parked messages: a client that received them from an earlier leader may have
        // rejected them.
        for part in log.messages[at].unacked_parts(range) {
            self.settle_part(log, (at, part), settle.how, acked, now, fx);
        }
    }

    fn settle_part(
        &mut self,
        log: &mut Log,
        (at, part): (usize, Range<u64>),
        how: Settlement,
        acked: &mut AckRanges,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let is_failure = matches!(how, Settlement::RequeueFailed | Settlement::RejectFailed);
        // Only dead letters report failed deliveries.
        if is_failure && log.settings.dead_letter.is_some() {
            log.messages[at].mark_failed(part.clone());
        }
        match how {
            Settlement::Ack => acked.push(log.messages.seq_range(at, &part)),
            Settlement::Requeue | Settlement::RequeueFailed => {
                self.return_messages(log, at, part, is_failure, now, fx)
            }
            Settlement::Reject => self.discard(log, at, part, DropReason::Rejected, fx),
            Settlement::RejectFailed => {
                if log.settings.counts_deliveries && log.settings.dead_letter.is_some() {
                    // The dead letter's failure count includes this delivery.
                    let range = log.messages.seq_range(at, &part);
                    log.emit(QueueOp::Return { range, from: ReturnCause::Failure }, fx, self);
                }
                self.discard(log, at, part, DropReason::Rejected, fx);
            }
        }
    }

    /// Handles a requeue request. Counts the return if the queue counts deliveries, then requeues
    /// each message, parks it for a delayed retry, or discards it if it exceeds the delivery limit.
    fn return_messages(
        &mut self,
        log: &mut Log,
        at: usize,
        mut range: Range<u64>,
        failed: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if log.settings.counts_deliveries {
            let from = if failed { ReturnCause::Failure } else { ReturnCause::Consumer };
            log.emit(QueueOp::Return { range: log.messages.seq_range(at, &range), from }, fx, self);
        }
        let rules = ReturnRules::new(log.identity.id, &log.settings, failed);
        while !range.is_empty() {
            let run = rules.leading_run(&log.messages[at], range.clone());
            let position = run.start;
            range.start = run.end;
            match rules.fate(&mut log.messages[at], position, now) {
                Fate::Requeue => self.requeue(log, log.messages.seq_range(at, &run)),
                Fate::Delay(until) => {
                    debug_assert_eq!(run.end, position + 1, "a delay is for one message");
                    log.stats.requeued += 1;
                    let op = delays::retry(&mut log.messages[at], position, until, fx);
                    log.emit(op, fx, self);
                }
                Fate::Discard => self.discard(log, at, run, DropReason::DeliveryLimit, fx),
            }
        }
    }

    /// Requeues the outstanding messages of a range, without counting or delaying them.
    pub(in crate::queue) fn requeue_uncounted(&mut self, log: &mut Log, range: SeqRange) {
        log.messages.unacked_in(range).for_each(|part| self.requeue(log, part));
    }

    /// Returns messages to their positions and marks them as redelivered.
    fn requeue(&mut self, log: &mut Log, range: SeqRange) {
        log.transition(range, Transition::Ready(Return::Requeued), self);
        log.stats.requeued += u64::from(range.n);
    }
}
