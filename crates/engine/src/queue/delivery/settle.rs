//! Settles delivered messages: ack, requeue or reject. Hot path for acks.

use super::consumers::Consumers;
use crate::dead_letter::{DeadLetter, DeathCount};
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::storage::ops::{AckRanges, ReturnCause, ReturnCounts};
use crate::queue::{DropReason, Effects, Queue, QueueOp, positions, seq_range};
use crate::settings::{DeadLetterStrategy, DelayedRetry, RetryKind};
use crate::time::Timestamp;
use std::ops::Range;

/// How a client settles a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// `basic.ack`: the message is done.
    Ack,
    /// `basic.nack` or `basic.recover` with requeue: the message returns to its position.
    Requeue,
    /// `basic.reject` with requeue, or a closed channel or connection: the message returns to its
    /// position and the delivery counts as failed.
    RequeueFailed,
    /// `basic.nack` without requeue: the message is dead-lettered or dropped.
    Reject,
    /// `basic.reject` without requeue: as `Reject`, and the dead letter is marked as redelivered.
    RejectFailed,
}

/// A request to settle a range of delivered messages.
#[derive(Clone, Copy, Debug)]
pub struct Settle {
    /// The consumer that took them; `None` for `basic.get`.
    pub consumer: Option<ConsumerId>,
    /// The messages.
    pub range: SeqRange,
    /// How they are settled.
    pub how: Settlement,
}

/// Merges the first settlement with those that directly continue it. Returns the merged run and the
/// remainder.
fn next_run(settles: &[Settle]) -> Option<(Settle, &[Settle])> {
    let (first, mut rest) = settles.split_first()?;
    let mut run = *first;
    while let Some((next, after)) = rest.split_first()
        && next.range.first == run.range.end()
        && (next.consumer, next.how) == (run.consumer, run.how)
    {
        run.range.n += next.range.n;
        rest = after;
    }
    Some((run, rest))
}

impl Queue {
    /// Settles delivered messages. Positions that are not outstanding are ignored.
    pub fn settle(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        if !self.replica.is_leader {
            return;
        }
        if self.is_stream() {
            return self.settle_read(settles, fx);
        }
        if self.replica.was_interrupted && self.are_assigned(settles) {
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

    /// Applies all settlements before the next assignment, so that messages requeued together are
    /// redelivered in order.
    fn settle_together(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        let mut consumers = self.consumers.take();
        let given_back = self.settle_all(settles, consumers.as_deref_mut(), now, fx);
        if let Some(consumers) = consumers {
            self.restore_consumers(consumers);
        }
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

    fn are_assigned(&self, settles: &[Settle]) -> bool {
        let consumers = self.consumers.as_deref();
        consumers.is_some_and(|all| settles.iter().any(|settle| all.is_assigned_any(settle.range)))
    }

    /// Settles messages that an earlier leader delivered. Those that are ready here are
    /// acknowledged or rejected as requested; a requeue needs action only if it has a delay.
    pub fn settle_from_earlier_leader(&mut self, settle: &Settle, fx: &mut Effects) {
        let Some(at) = self.level_index(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if self.is_stream() || !self.replica.is_leader {
            return;
        }
        let level = &self.levels[at];
        let overlap = |part: Range<u64>| part.start.max(range.start)..part.end.min(range.end);
        let ready: Vec<_> =
            level.ready_ranges().map(overlap).filter(|part| !part.is_empty()).collect();
        let (mut acked, n_ready) = (AckRanges::new(), self.ready.n);
        for part in ready {
            match settle.how {
                Settlement::Ack => acked.push(seq_range(self.levels[at].priority, &part)),
                Settlement::Requeue | Settlement::RequeueFailed => self.delay_ready(at, part, fx),
                Settlement::Reject | Settlement::RejectFailed => {
                    self.discard(at, part, DropReason::Rejected, fx);
                }
            }
        }
        self.emit_acks(&mut acked, fx);
        if self.ready.n < n_ready {
            self.block_groups_until_durable();
        }
    }

    /// Settles messages that either this leader or an earlier one may have delivered. Outstanding
    /// messages are settled whichever consumer holds them, so that none stays outstanding forever.
    pub fn settle_from_any_leader(&mut self, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        self.settle_assigned(&[*settle], fx);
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
        let Some(mut consumers) = self.consumers.take() else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.note_settled(key, n);
        }
        self.restore_consumers(consumers);
        self.assign(now, fx);
    }

    /// Settles assigned but untaken messages as deliveries of an earlier leader.
    fn settle_assigned(&mut self, settles: &[Settle], fx: &mut Effects) {
        // Unassigning makes them ready.
        self.unassign_all();
        settles.iter().for_each(|settle| self.settle_from_earlier_leader(settle, fx));
    }

    /// Applies the settlements, and returns whether any was a requeue.
    fn settle_all(
        &mut self,
        settles: &[Settle],
        mut consumers: Option<&mut Consumers>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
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
            }
            let is_requeue = matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            let holder = consumers.as_deref().zip(settle.consumer);
            if is_requeue && holder.is_some_and(|(all, id)| all.is_link(id)) {
                self.requeue_uncounted(settle.range);
            } else {
                self.settle_one(&settle, &mut acked, now, fx);
            }
            given_back |= is_requeue;
            if let (Some(consumers), Some(id)) = (&mut consumers, settle.consumer)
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
        let Some(at) = self.level_index(settle.range.first.level()) else { return };
        let range = positions(settle.range);
        if self.levels[at].is_contiguous_unacked(&range) {
            return self.settle_part(at, range, settle.how, acked, now, fx);
        }
        // Skip parked messages: a client that received them from an earlier leader may have
        // rejected them.
        for part in self.levels[at].unacked_parts(range) {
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
        match how {
            Settlement::Ack => acked.push(seq_range(self.levels[at].priority, &part)),
            Settlement::Requeue => self.return_messages(at, part, false, now, fx),
            Settlement::RequeueFailed => {
                self.mark_failed(at, part.clone());
                self.return_messages(at, part, true, now, fx);
            }
            Settlement::Reject => self.discard(at, part, DropReason::Rejected, fx),
            Settlement::RejectFailed => {
                self.mark_failed(at, part.clone());
                if self.settings.counts_deliveries && self.settings.dead_letter.is_some() {
                    // The dead letter's failure count includes this delivery.
                    let range = seq_range(self.levels[at].priority, &part);
                    self.emit(QueueOp::Return { range, from: ReturnCause::Failure }, fx);
                }
                self.discard(at, part, DropReason::Rejected, fx);
            }
        }
    }

    /// Requeues the outstanding messages of a range, without counting or delaying them.
    fn requeue_uncounted(&mut self, range: SeqRange) {
        let Some(at) = self.level_index(range.first.level()) else { return };
        for part in self.levels[at].unacked_parts(positions(range)) {
            self.requeue(at, part);
        }
    }

    /// Returns messages to their positions and marks them as redelivered.
    pub(super) fn requeue(&mut self, at: usize, range: Range<u64>) {
        let level = &mut self.levels[at];
        let amount = level.amount(range.clone());
        level.marks.get_or_insert_default().redeliver(range.clone());
        let returned = seq_range(level.priority, &range);
        level.give_back(range);
        self.note_requeued(returned);
        self.unacked -= amount;
        self.ready += amount;
        self.stats.requeued += amount.n;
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
        let counts = self.settings.counts_deliveries;
        if counts {
            let returned = seq_range(self.levels[at].priority, &range);
            let from = if failed { ReturnCause::Failure } else { ReturnCause::Consumer };
            self.emit(QueueOp::Return { range: returned, from }, fx);
        }
        let limit = self.settings.delivery_limit.filter(|_| counts && failed);
        let retry = self
            .settings
            .delayed_retry
            .as_deref()
            .copied()
            .filter(|retry| counts && retry.applies_to(failed));
        if limit.is_none() && retry.is_none() && !self.has_annotated_delays(at, &range) {
            return self.requeue(at, range);
        }
        for position in range {
            let marks = self.levels[at].marks.as_ref();
            let returns = marks.map(|marks| marks.returns(position)).unwrap_or_default();
            let one = position..position + 1;
            if limit.zip(marks).is_some_and(|(limit, it)| it.own_failures(position) > limit) {
                self.discard(at, one, DropReason::DeliveryLimit, fx);
            } else if let Some(until) = self.take_annotated_delay(at, position) {
                if until > now {
                    self.delay(at, position, until, fx)
                } else {
                    self.requeue(at, one)
                }
            } else if let Some(retry) = retry {
                self.retry_later(at, position, &retry, returns, now, fx);
            } else {
                self.requeue(at, one);
            }
        }
    }

    fn retry_later(
        &mut self,
        at: usize,
        position: u64,
        retry: &DelayedRetry,
        returns: ReturnCounts,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let n = if retry.kind == RetryKind::Failed { returns.failed } else { returns.all };
        let delay = retry.delay(n, jitter_source(self.id.0, position, n));
        self.delay(at, position, now.plus(delay), fx);
    }

    /// Requeues a message at a later time.
    fn delay(&mut self, at: usize, position: u64, until: Timestamp, fx: &mut Effects) {
        self.stats.requeued += 1;
        self.park_retry(at, position, until, fx);
    }

    /// Records failed deliveries if the queue has a dead-letter exchange, since only dead letters
    /// report them.
    fn mark_failed(&mut self, at: usize, range: Range<u64>) {
        if self.settings.dead_letter.is_some() {
            self.levels[at].marks.get_or_insert_default().failed.insert(range);
        }
    }

    /// Reports dead messages for the metrics.
    pub(in crate::queue) fn count_deaths(&self, n: u64, reason: DropReason, fx: &mut Effects) {
        let Some(reason) = reason.death() else { return };
        let strategy =
            self.settings.dead_letter.as_ref().map(|_| self.settings.dead_letter_strategy);
        fx.deaths.push(DeathCount {
            kind: self.settings.kind(),
            reason: Some(reason),
            strategy,
            n,
        });
    }

    /// Reports, for the metrics, an at-least-once dead letter that all targets have confirmed.
    pub(in crate::queue) fn count_confirmed_dead_letter(
        &self,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        let strategy = self.settings.dead_letter_strategy;
        if reason.death().is_some() && strategy == DeadLetterStrategy::AtLeastOnce {
            let (kind, strategy) = (self.settings.kind(), Some(strategy));
            fx.deaths.push(DeathCount { kind, reason: None, strategy, n: 1 });
        }
    }

    /// Emits dead letters for messages that are about to leave, if the queue has a dead-letter
    /// exchange.
    pub(in crate::queue) fn dead_letter(
        &self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
    ) {
        let (Some(target), Some(death)) = (&self.settings.dead_letter, reason.death()) else {
            return;
        };
        let level = &self.levels[at];
        let mut start = range.start;
        while start < range.end {
            let marks = level.marks.as_ref();
            let (end, failures) =
                marks.map_or((range.end, 0), |marks| marks.failures(start..range.end));
            let (end, annotated) =
                marks.map_or((end, None), |marks| marks.annotations.leading_run(start..end));
            let letters = level.pieces(start..end).map(|piece| DeadLetter {
                block: piece.block.clone(),
                first: piece.first,
                n: piece.n,
                reason: death,
                failures,
                vhost: self.vhost.clone(),
                source: self.id,
                queue: self.name.clone(),
                target: target.clone(),
                held_at: None,
            });
            fx.dead_letters.extend(letters.map(|letter| letter.with_reason(annotated)));
            start = end;
        }
    }
}

/// Returns a pseudo-random number that is the same on every node.
fn jitter_source(queue: u64, position: u64, n: u32) -> u64 {
    let seed = queue ^ position.rotate_left(24) ^ u64::from(n).rotate_left(56);
    // The finaliser of splitmix64.
    let mixed = (seed ^ seed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
