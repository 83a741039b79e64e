//! Publishing: applies TTL, length limits and priorities, and issues publisher confirms. Hot path.

use super::effects::{ConfirmRun, PublishBatch, confirms_for};
use super::features::expiry::{expired_by, first_expiry};
use super::storage::ops::ReturnCause;
use super::{ConfirmOutcome, DropReason, Effects, Queue, QueueOp};
use crate::block::Block;
use crate::dead_letter::{DeadLetter, DeathReason};
use crate::drops::DropCause;
use crate::ids::{Seq, SeqRange};
use crate::settings::Overflow;
use crate::time::Timestamp;
use leveret_codec::Properties;
use std::ops::Range;
use std::sync::Arc;

/// The priority of a message without a `priority` property in a quorum queue.
const QUORUM_PRIORITY: u8 = 4;

/// The largest mixed-priority batch that is delivered one message at a time. Each such message
/// costs about as much as a whole batch.
const ONE_BY_ONE_MAX: u32 = 32;

/// The maximum number of failed deliveries carried over from other queues, each as one op. It
/// exceeds the default delivery limit of 20.
const FAILURES_COUNTED_MAX: u16 = 32;

/// Returns a record's priority, or `default` if it has no `priority` property.
fn level_of(block: &Block, at: u32, default: u8) -> u8 {
    match block.priority(at) {
        0 if default > 0 => {
            Properties::new(block.record(at).properties()).priority().unwrap_or(default)
        }
        given => given,
    }
}

/// Whether the sender of a batch keeps a message that the queue refuses.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The refusal is final, so `reject-publish-dlx` dead-letters the message.
    Final,
    /// The sender tries again, so a dead letter would be a duplicate.
    Retried,
}

impl Queue {
    /// Publishes a batch. Messages that are assigned to a consumer at once never count as ready.
    #[inline]
    pub fn publish(&mut self, batch: PublishBatch, now: Timestamp, fx: &mut Effects) {
        self.publish_as(batch, Attempt::Final, now, fx);
    }

    /// Like [`Self::publish`], for any kind of attempt.
    #[doc(hidden)]
    pub fn publish_as(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.replica.is_leader {
            return self.refuse_records(&batch.confirms, 0..batch.block.len(), fx);
        }
        if self.closed {
            let n = batch.block.len();
            self.report_drop(DropCause::QueueDeleted, n.into(), fx);
            return fx.settled.extend(confirms_for(
                &batch.confirms,
                0..n,
                ConfirmOutcome::Accepted,
            ));
        }
        if self.dedup.is_some() {
            let PublishBatch { block, confirms } = batch;
            return self.publish_deduplicated(&block, &confirms, attempt, now, fx);
        }
        self.publish_unique(batch, attempt, now, fx);
    }

    /// Publishes a batch that contains no duplicates.
    pub(super) fn publish_unique(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let PublishBatch { mut block, confirms } = batch;
        if block.is_empty() {
            return;
        }
        if let Some(ttl) = self.settings.message_ttl {
            block.limit_expiry(now.plus(ttl));
        }
        if self.persists_all() {
            block.make_persistent();
        }
        if self.settings.quorum_consumers {
            // rabbitmq: seen with 4.3; earlier versions count bodies only
            block.count_properties();
        }
        if self.is_stream() {
            block.stamp(now);
        }
        if block.is_redelivered() && self.has_waiting_classic_consumer() {
            block.hide_redelivered();
        }
        if self.is_full_of_delayed(block.len()) {
            self.refuse_records(&confirms, 0..block.len(), fx);
            self.discarded.get_or_insert_default().refused += u64::from(block.len());
            return;
        }
        let before = self.drops_undelivered().then(|| self.next_positions());
        let one_by_one = self.delivers_one_by_one(&block);
        if one_by_one || self.n_accepted(&block, 0).is_some() {
            self.publish_within_limits(&block, one_by_one, &confirms, attempt, now, fx);
        } else {
            let (all, fresh) = (0..block.len(), expired_by(first_expiry(&block), now));
            let any_persistent = block.any_persistent();
            self.append(block, now, fx);
            self.confirm(&confirms, all, any_persistent, fx);
            self.assign(fresh, fx);
        }
        if let Some(before) = before {
            self.drop_undelivered(&before, fx);
        }
        self.truncate(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Whether a message is dropped unless it is delivered at once, even behind unexpired messages.
    /// Messages that will be dead-lettered, or that must be replicated first, instead expire at the
    /// head.
    // rabbitmq: seen with 4.3 and 3.10
    fn drops_undelivered(&self) -> bool {
        self.settings.message_ttl == Some(0)
            && self.settings.dead_letter.is_none()
            && !self.settings.quorum_consumers
            && self.replica.delivery_enabled
            && !self.hides_new()
    }

    /// Drops the messages that are still ready and were appended after the positions in `before`.
    fn drop_undelivered(&mut self, before: &[(u8, u64)], fx: &mut Effects) {
        for at in 0..self.levels.len() {
            let (priority, end) = (self.levels[at].priority, self.levels[at].next());
            let known = before.iter().find(|(own, _)| *own == priority);
            let first = known.map_or(0, |(_, next)| *next);
            while let Some(range) = self.levels[at].first_ready(first..end) {
                self.discard(at, range, DropReason::Expired, fx);
            }
        }
    }

    /// Whether a consumer of a classic queue is waiting for the next message. A dead letter
    /// delivered to it is not flagged as redelivered for failures in other queues.
    // rabbitmq: seen with 4.3
    fn has_waiting_classic_consumer(&self) -> bool {
        !self.settings.quorum_consumers && self.has_waiting_consumer()
    }

    /// Whether the next message would go straight to a consumer.
    fn has_waiting_consumer(&self) -> bool {
        self.ready.n == 0 && self.has_ready_consumer()
    }

    /// Whether a small mixed-priority batch meets waiting consumers, which then receive it in
    /// publish order. A large batch is delivered in priority order.
    fn delivers_one_by_one(&self, block: &Block) -> bool {
        let (low, high) = block.priorities();
        self.settings.max_priority.is_some()
            && (2..=ONE_BY_ONE_MAX).contains(&block.len())
            && low != high
            && self.has_waiting_consumer()
    }

    /// Accepts the messages that fit and refuses the others. Accepted messages are assigned before
    /// the next is checked, so the limit behaves exactly as if they had arrived one by one.
    // rabbitmq: maxlength, reject-publish
    fn publish_within_limits(
        &mut self,
        block: &Block,
        one_by_one: bool,
        confirms: &[ConfirmRun],
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let (mut first, fresh) = (0, expired_by(first_expiry(block), now));
        while first < block.len() {
            let n = self.n_accepted(block, first).unwrap_or(block.len() - first);
            let n = if one_by_one { n.min(1) } else { n };
            if n == 0 {
                self.refuse(block, first, confirms, attempt, fx);
                first += 1;
                continue;
            }
            let mut part = Block::new();
            part.append_from(block, first..first + n);
            let any_persistent = part.any_persistent();
            self.append(part, now, fx);
            self.confirm(confirms, first..first + n, any_persistent, fx);
            self.assign(fresh, fx);
            first += n;
        }
    }

    fn refuse(
        &mut self,
        block: &Block,
        at: u32,
        confirms: &[ConfirmRun],
        attempt: Attempt,
        fx: &mut Effects,
    ) {
        self.discarded.get_or_insert_default().refused += 1;
        if attempt == Attempt::Retried {
            return self.refuse_records(confirms, at..at + 1, fx);
        }
        if self.settings.dead_letters_refused() {
            fx.settled.extend(confirms_for(confirms, at..at + 1, ConfirmOutcome::Rejected));
        } else {
            self.refuse_records(confirms, at..at + 1, fx);
        }
        if self.settings.overflow != Overflow::RejectPublishDlx {
            return;
        }
        self.count_deaths(1, DropReason::MaxLength, fx);
        let Some(target) = self.settings.dead_letter.clone() else { return };
        let mut single = Block::new();
        single.append_from(block, at..at + 1);
        fx.dead_letters.push(DeadLetter {
            block: Arc::new(single),
            first: 0,
            n: 1,
            reason: DeathReason::MaxLength,
            failures: 0,
            vhost: self.vhost.clone(),
            source: self.id,
            queue: self.name.clone(),
            target,
            held_at: None,
        });
    }

    /// Appends a whole block to the log, split by priority if the queue has priorities.
    fn append(&mut self, block: Block, now: Timestamp, fx: &mut Effects) {
        let Some(max) = self.settings.max_priority else {
            return self.append_to(0, block, now, fx);
        };
        let default = if self.settings.quorum_consumers { QUORUM_PRIORITY } else { 0 };
        let level = |at| level_of(&block, at, default).min(max);
        let first = level(0);
        let (low, high) = block.priorities();
        let alike = low.min(max) == high.min(max) && (default == 0 || low > 0);
        if alike || (1..block.len()).all(|at| level(at) == first) {
            return self.append_to(first, block, now, fx);
        }
        let mut parts: Vec<(u8, Block)> = Vec::new();
        for at in 0..block.len() {
            let priority = level_of(&block, at, default).min(max);
            let part = match parts.iter().position(|(own, _)| *own == priority) {
                Some(part) => part,
                None => {
                    parts.push((priority, Block::new()));
                    parts.len() - 1
                }
            };
            parts[part].1.append_from(&block, at..at + 1);
        }
        for (priority, part) in parts {
            self.append_to(priority, part, now, fx);
        }
    }

    fn append_to(&mut self, priority: u8, mut block: Block, now: Timestamp, fx: &mut Effects) {
        let failures = if self.settings.counts_deliveries { block.take_failures() } else { 0 };
        let next = self.level_for(priority).next();
        let first = Seq::new(priority, next.max(self.min_position()));
        if !self.is_stream() {
            self.latency.on_published(first, now);
        }
        let (keys, delays) = (self.keys_in(&block), self.delays_in(&block));
        self.emit(QueueOp::Publish { first, at: now, block: Arc::new(block) }, fx);
        if !keys.is_empty() {
            self.remember(first, keys, now, fx);
        }
        for _ in 0..failures.min(FAILURES_COUNTED_MAX) {
            let from = ReturnCause::OtherQueue;
            self.emit(QueueOp::Return { range: SeqRange { first, n: 1 }, from }, fx);
        }
        self.park_published(first, &delays, now, fx);
    }

    /// Confirms accepted records, immediately or once their op is visible or durable.
    fn confirm(
        &mut self,
        confirms: &[ConfirmRun],
        records: Range<u32>,
        any_persistent: bool,
        fx: &mut Effects,
    ) {
        if confirms.is_empty() {
            return;
        }
        let answers = confirms_for(confirms, records, ConfirmOutcome::Accepted);
        let is_durable = self.confirms_when_durable() && any_persistent;
        match &mut self.log {
            None => fx.settled.extend(answers),
            Some(log) => log.wait(answers, is_durable, fx),
        }
    }
}
