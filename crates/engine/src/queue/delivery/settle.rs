//! What consumers say about messages they took: done, again, or not at all. Hot path for acks.

use super::consumers::Consumers;
use crate::dead_letter::{DeadLetter, DeathCount};
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::storage::ops::{AckRanges, ReturnCause, ReturnCounts};
use crate::queue::{DropReason, Effects, Op, Queue, positions, seq_range};
use crate::settings::{DeadLetterStrategy, DelayedRetry, RetryKind};
use crate::time::Timestamp;
use std::ops::Range;

/// What a consumer says about a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settlement {
    /// `basic.ack`: it is done.
    Ack,
    /// `basic.nack` or `basic.recover` with requeue: back in its place.
    Requeue,
    /// `basic.reject` with requeue, or its channel or connection went: back in its place, and it
    /// counts as a failed delivery.
    RequeueFailed,
    /// `basic.nack` without requeue: dead-lettered or dropped.
    Reject,
    /// `basic.reject` without requeue: likewise, and the dead letter is marked as redelivered.
    RejectFailed,
}

/// What became of messages that were taken.
#[derive(Clone, Copy, Debug)]
pub struct Settle {
    /// Who took them; `None` is `basic.get`.
    pub consumer: Option<ConsumerId>,
    /// Which.
    pub range: SeqRange,
    /// What became of them.
    pub how: Settlement,
}

/// The first of some settlements, together with those behind it that continue it; and the rest.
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
    /// Settles messages that were taken. Parts of a range that are not out are ignored.
    pub fn settle(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        if !self.replica.is_leader {
            return;
        }
        if self.is_stream() {
            return self.settle_read(settles, fx);
        }
        if self.replica.was_interrupted && self.are_assigned(settles) {
            // Somebody had them before, and they are about to go to somebody else.
            self.settle_assigned(settles, fx);
        }
        if self.consumers.as_ref().is_some_and(|consumers| consumers.share_channels()) {
            // What a channel settles at once counts consumer by consumer, unless it closes.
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

    /// All of these count before the next message is handed out, so what is given back together comes again
    /// in its order.
    fn settle_together(&mut self, settles: &[Settle], now: Timestamp, fx: &mut Effects) {
        let mut consumers = self.consumers.take();
        let given_back = self.settle_all(settles, consumers.as_deref_mut(), now, fx);
        if let Some(consumers) = consumers {
            self.restore_consumers(consumers);
        }
        if given_back {
            // rabbitmq: a classic queue meets its limit before what came back is handed out again, a quorum queue after.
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

    /// Settles messages that were taken before this queue was here to be led: those that are ready are
    /// done or rejected, as was said; what is to come again is ready already.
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
        let mut acked = AckRanges::new();
        for part in ready {
            match settle.how {
                Settlement::Ack => acked.push(seq_range(self.levels[at].priority, &part)),
                Settlement::Requeue | Settlement::RequeueFailed => {}
                Settlement::Reject | Settlement::RejectFailed => {
                    self.discard(at, part, DropReason::Rejected, fx);
                }
            }
        }
        self.emit_acks(&mut acked, fx);
    }

    /// Settles a message of which nobody knows whether it was taken before this queue was here to be led or since: what is out
    /// is settled as by whoever has it, so that nothing stays out for ever.
    pub fn settle_from_any_leader(&mut self, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        self.settle_assigned(&[*settle], fx);
        self.settle(&[*settle], now, fx);
    }

    /// A consumer was handed `n` messages that it has already. They count once, as it settles them once.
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

    /// Settles what is about to be taken as what was taken before this queue was here to be led.
    fn settle_assigned(&mut self, settles: &[Settle], fx: &mut Effects) {
        // What is assigned and was not taken is ready.
        self.unassign_all();
        settles.iter().for_each(|settle| self.settle_from_earlier_leader(settle, fx));
    }

    /// Says whether anything was given back.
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
            self.settle_one(&settle, &mut acked, now, fx);
            given_back |= matches!(settle.how, Settlement::Requeue | Settlement::RequeueFailed);
            if let (Some(consumers), Some(id)) = (&mut consumers, settle.consumer)
                && let Some(key) = consumers.key(id)
            {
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
            self.emit(Op::Ack(std::mem::take(acked)), fx);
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
        // Not what is held: somebody who had it as well, of an earlier leader, may have rejected it.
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
                    // The dead letter tells of this one too.
                    let range = seq_range(self.levels[at].priority, &part);
                    self.emit(Op::Return { range, from: ReturnCause::Failure }, fx);
                }
                self.discard(at, part, DropReason::Rejected, fx);
            }
        }
    }

    /// Puts messages back in their place, marked as delivered before.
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

    /// Counts that messages came back, if the queue does so, and puts them back, or lets them wait for
    /// their next try, unless their deliveries have failed too often.
    fn return_messages(
        &mut self,
        at: usize,
        range: Range<u64>,
        failed: bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.settings.counts_deliveries {
            return self.requeue(at, range);
        }
        let returned = seq_range(self.levels[at].priority, &range);
        let from = if failed { ReturnCause::Failure } else { ReturnCause::Consumer };
        self.emit(Op::Return { range: returned, from }, fx);
        let limit = self.settings.delivery_limit.filter(|_| failed);
        let retry = self
            .settings
            .delayed_retry
            .as_deref()
            .copied()
            .filter(|retry| retry.applies_to(failed));
        if limit.is_none() && retry.is_none() {
            return self.requeue(at, range);
        }
        for position in range {
            let marks = self.levels[at].marks.as_ref();
            let returns = marks.map(|marks| marks.returns(position)).unwrap_or_default();
            let one = position..position + 1;
            if limit.is_some_and(|limit| returns.failed > limit) {
                self.discard(at, one, DropReason::DeliveryLimit, fx);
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
        let range = seq_range(self.levels[at].priority, &(position..position + 1));
        self.stats.requeued += 1;
        self.emit(Op::Delay { range, until: now.plus(delay) }, fx);
    }

    /// Remembers failed deliveries where somebody may be told: in a dead letter.
    fn mark_failed(&mut self, at: usize, range: Range<u64>) {
        if self.settings.dead_letter.is_some() {
            self.levels[at].marks.get_or_insert_default().failed.insert(range);
        }
    }

    /// Has it counted that messages died.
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

    /// Has it counted that every target has a dead letter, if that was asked for.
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

    /// Emits dead letters for messages that are about to leave, if they have somewhere to go.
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
            fx.dead_letters.extend(level.pieces(start..end).map(|piece| DeadLetter {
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
            }));
            start = end;
        }
    }
}

/// A number that looks like a random one and is the same on every node.
fn jitter_source(queue: u64, position: u64, n: u32) -> u64 {
    let seed = queue ^ position.rotate_left(24) ^ u64::from(n).rotate_left(56);
    // The finaliser of splitmix64.
    let mixed = (seed ^ seed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}
