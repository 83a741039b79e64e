//! Publishing: applies TTL, length limits and priorities, and issues publisher confirms. Hot path.

use super::Queue;
use crate::block::Block;
use crate::drops::DropCause;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::limits::SCHEDULED_MESSAGES_MAX;
use crate::queue::backpressure::is_long;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::{
    ConfirmOutcome, ConfirmRun, Effects, PublishBatch, confirms_for, n_unconfirmed,
};
use crate::queue::features::deduplication::part_of;
use crate::queue::features::expiry::{expired_by, first_expiry};
use crate::queue::features::repeats::Verdict;
use crate::queue::features::{delays, priorities, schedules};
use crate::queue::lookup::Demand;
use crate::queue::stats::Amount;
use crate::queue::storage::ops::{DropReason, OpIndex, QueueOp, ReturnCause, Visibility};
use crate::record::send_id::SendId;
use crate::settings::Overflow;
use crate::time::Timestamp;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of failed deliveries carried over from other queues, each as one op. It
/// exceeds the default delivery limit of 20.
const FAILURES_COUNTED_MAX: u16 = 32;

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
        if !self.replica.is_leader() {
            return self.refuse_records(&batch.block, 0..batch.block.len(), &batch.confirms, fx);
        }
        if self.closed {
            let n = batch.block.len();
            self.report_drop(DropCause::QueueDeleted, n.into(), fx);
            self.copy_dropped(DropCause::QueueDeleted, &batch.block, 0..n, |_| true);
            return fx.settled.extend(confirms_for(
                &batch.confirms,
                0..n,
                ConfirmOutcome::Accepted,
            ));
        }
        if self.requires_session() {
            return self.publish_to_sessions(batch, attempt, now, fx);
        }
        if self.stream.as_ref().is_some_and(|stream| stream.references.has_had_publishers()) {
            return self.publish_in_sequence(batch, attempt, now, fx);
        }
        self.publish_admitted(batch, attempt, now, fx);
    }

    /// Publishes the messages of a batch that continue the sequences of their publishers, or have
    /// none.
    fn publish_in_sequence(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let (block, confirms) = (&batch.block, &batch.confirms);
        let mut at = 0;
        while at < block.len() {
            let stream = self.expect_stream();
            let verdict = stream.references.judge(block, at, now);
            if let Verdict::New(n) = verdict {
                stream.queries.note_stored(block, at..at + n, now);
            }
            match verdict {
                Verdict::New(n) if n == block.len() => {
                    return self.publish_admitted(batch, attempt, now, fx);
                }
                Verdict::New(n) => {
                    let part = part_of_batch(block, confirms, at..at + n);
                    self.publish_admitted(part, attempt, now, fx);
                    at += n;
                }
                Verdict::Repeat => {
                    let original = self.log.last().unwrap_or_default();
                    self.confirm_copy(at, confirms, original, fx);
                    self.report_duplicate(block, at, fx);
                    at += 1;
                }
                Verdict::Outdated => {
                    self.refuse_records(block, at..at + 1, confirms, fx);
                    at += 1;
                }
            }
        }
    }

    /// Refuses a batch for which the node has no room.
    #[doc(hidden)]
    pub fn refuse_batch(&mut self, batch: &PublishBatch, fx: &mut Effects) {
        self.refuse_records(&batch.block, 0..batch.block.len(), &batch.confirms, fx);
        self.discards.counts_mut().refused += u64::from(batch.block.len());
    }

    /// Publishes a batch of which the queue can deliver every message.
    #[inline(always)]
    pub(super) fn publish_admitted(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if batch.block.may_have_send_ids() {
            return self.publish_without_repeats(batch, attempt, now, fx);
        }
        self.publish_new(batch, attempt, now, fx);
    }

    /// Publishes the messages of a batch that their senders have not sent before.
    fn publish_without_repeats(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let (block, confirms) = (&batch.block, &batch.confirms);
        let mut at = 0;
        while at < block.len() {
            let repeats = self.seen.repeats_mut();
            match repeats.judge(block, at, now) {
                Verdict::New(n) if n == block.len() => {
                    return self.publish_new(batch, attempt, now, fx);
                }
                Verdict::New(n) => {
                    self.publish_new(part_of_batch(block, confirms, at..at + n), attempt, now, fx);
                    at += n;
                }
                Verdict::Repeat => {
                    // A recovered replica does not know which op that was, nor if it is committed.
                    let last = self.log.last().filter(|_| self.replica.is_replicated());
                    let original = last.unwrap_or_else(|| repeats.last_op());
                    self.confirm_copy(at, confirms, original, fx);
                    // A move that the broker repeats is no publisher's duplicate.
                    if SendId::of(block.record(at).sections()).is_none_or(|id| id.moved.is_none()) {
                        self.report_duplicate(block, at, fx);
                    }
                    at += 1;
                }
                Verdict::Outdated => {
                    self.refuse_records(block, at..at + 1, confirms, fx);
                    at += 1;
                }
            }
        }
    }

    #[inline(always)]
    fn publish_new(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.seen.window().is_some() {
            let PublishBatch { block, confirms } = batch;
            return self.publish_deduplicated(&block, &confirms, attempt, now, fx);
        }
        self.publish_unique(batch, attempt, now, fx);
    }

    /// Whether the backlog is long although consumers are making progress. A queue without active
    /// consumption never asks for backpressure, because its job is to buffer. Nor does a stream.
    #[must_use]
    pub fn needs_backpressure(&mut self, now: Timestamp) -> bool {
        let is_long = !self.is_stream() && is_long(self.messages.ready(), self.groups.waiting());
        // The backlog of sessions may have no owner that could catch up.
        is_long && !self.requires_session() && self.progress.observe(self.stats.finished, now)
    }

    /// Returns whether a block should be published only once deliveries are no longer held: the
    /// queue would refuse it, perhaps only because messages that consumers hold count as ready.
    #[doc(hidden)]
    pub fn should_postpone(&mut self, block: &Block) -> bool {
        self.replica.holds_deliveries() && self.n_accepted(block, 0).is_some()
    }

    /// Returns whether the queue would accept all the messages of a commit.
    pub(super) fn has_room_for(&self, demand: Demand) -> bool {
        let n_delayed = u32::try_from(demand.n).unwrap_or(u32::MAX);
        self.backlog().has_room_for(Amount { n: demand.n, bytes: demand.bytes })
            && !self.is_full_of_scheduled(demand.n_scheduled)
            && !self.parked.is_full_of_delayed(n_delayed, &self.settings)
    }

    fn is_full_of_scheduled(&self, n_more: u64) -> bool {
        n_more > 0
            && self.schedules_messages()
            && self.n_scheduled() + n_more > SCHEDULED_MESSAGES_MAX
    }

    /// Publishes the messages of a batch that are not duplicates. Duplicates are dropped but still
    /// confirmed.
    fn publish_deduplicated(
        &mut self,
        block: &Block,
        confirms: &[ConfirmRun],
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let mut at = 0;
        while let Some(seen) = self.seen.window_mut().filter(|_| at < block.len()) {
            let n = seen.n_unseen(&self.identity.name, block, at, &self.messages, now);
            if n == 0 {
                let original = seen.last_op();
                self.confirm_copy(at, confirms, original, fx);
                self.report_duplicate(block, at, fx);
                at += 1;
                continue;
            }
            self.publish_unique(part_of_batch(block, confirms, at..at + n), attempt, now, fx);
            at += n;
        }
    }

    /// Confirms the dropped record `at` once the op `original` has made its first copy durable.
    fn confirm_copy(
        &mut self,
        at: u32,
        confirms: &[ConfirmRun],
        original: OpIndex,
        fx: &mut Effects,
    ) {
        let is_durable = self.replica.confirms_when_durable(&self.settings);
        let original = if is_durable { original } else { OpIndex::default() };
        let answers = confirms_for(confirms, at..at + 1, ConfirmOutcome::Accepted);
        self.log.confirm_after(original, answers, fx);
    }

    fn report_duplicate(&mut self, block: &Block, at: u32, fx: &mut Effects) {
        self.discards.counts_mut().duplicates += 1;
        self.report_drop(DropCause::Duplicate, 1, fx);
        self.copy_dropped(DropCause::Duplicate, block, at..at + 1, |_| true);
    }

    /// Publishes a batch that contains no duplicates.
    fn publish_unique(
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
        let mut is_full_of_scheduled = false;
        if self.schedules_messages() {
            let n = schedules::start_ttls(&mut block, self.settings.message_ttl, now);
            is_full_of_scheduled = self.is_full_of_scheduled(n);
        } else if let Some(ttl) = self.settings.message_ttl {
            block.limit_expiry(now.plus(ttl));
        }
        if self.log.persists_all(&self.replica) {
            block.make_persistent();
        }
        if self.settings.quorum_consumers {
            // rabbitmq: seen with 4.3; earlier versions count bodies only
            block.count_properties();
        }
        if self.is_stream() {
            block.stamp(now);
            self.drop_compacted(&block, fx);
        }
        // A dead letter that goes straight to a consumer of a classic queue is not flagged as
        // redelivered for failures in other queues.
        // rabbitmq: seen with 4.3
        if block.is_redelivered() && !self.settings.quorum_consumers && self.has_waiting_consumer()
        {
            block.hide_redelivered();
        }
        let is_full =
            is_full_of_scheduled || self.parked.is_full_of_delayed(block.len(), &self.settings);
        if is_full && !block.any_admitted() {
            self.refuse_records(&block, 0..block.len(), &confirms, fx);
            self.discards.counts_mut().refused += u64::from(block.len());
            return;
        }
        let before = self.drops_undelivered().then(|| self.next_positions());
        let one_by_one =
            priorities::is_small_and_mixed(&block, &self.settings) && self.has_waiting_consumer();
        if one_by_one || self.n_accepted(&block, 0).is_some() {
            self.publish_within_limits(&block, one_by_one, &confirms, attempt, now, fx);
        } else {
            let (all, fresh) = (0..block.len(), expired_by(first_expiry(&block), now));
            self.accept(block, &confirms, all, now, fx);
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
            && self.replica.is_delivery_enabled()
            && self.log.visibility() == Visibility::AtOnce
    }

    /// Drops the messages that are still ready and were appended after the positions in `before`.
    fn drop_undelivered(&mut self, before: &[(u8, u64)], fx: &mut Effects) {
        for at in 0..self.messages.len() {
            let (priority, end) = (self.messages[at].priority, self.messages[at].next());
            let known = before.iter().find(|(own, _)| *own == priority);
            let first = known.map_or(0, |(_, next)| *next);
            while let Some(range) = self.messages[at].first_ready(first..end) {
                self.discard(at, range, DropReason::Expired, fx);
            }
        }
    }

    /// Whether the next message would go straight to a consumer.
    fn has_waiting_consumer(&self) -> bool {
        self.messages.ready().n == 0 && self.has_ready_consumer()
    }

    /// Returns how many records of a block, starting at `first`, fit within the limits, or `None`
    /// if all of them do.
    #[inline]
    fn n_accepted(&mut self, block: &Block, first: u32) -> Option<u32> {
        if self.settings.overflow == Overflow::DropHead {
            return None;
        }
        if !self.settings.quorum_consumers {
            return self.backlog().n_fitting(block, first);
        }
        let rejects = self.backlog().should_reject();
        if !self.replica.awaits_holders() {
            self.is_rejecting = rejects;
        }
        rejects.then_some(0)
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
            let n = if n == 0 && block.record(first).sections().is_admitted() { 1 } else { n };
            if n == 0 {
                self.refuse(block, first, confirms, attempt, fx);
                first += 1;
                continue;
            }
            let mut part = Block::new();
            part.append_from(block, first..first + n);
            self.accept(part, confirms, first..first + n, now, fx);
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
        self.discards.counts_mut().refused += 1;
        if attempt == Attempt::Retried {
            return self.refuse_records(block, at..at + 1, confirms, fx);
        }
        if self.settings.dead_letters_refused() {
            fx.settled.extend(confirms_for(confirms, at..at + 1, ConfirmOutcome::Rejected));
        } else {
            self.refuse_records(block, at..at + 1, confirms, fx);
        }
        if self.settings.overflow != Overflow::RejectPublishDlx {
            return;
        }
        deaths::count(&self.settings, 1, DropReason::MaxLength, fx);
        let route = DeadLetterRoute::of(&self.identity, &self.settings);
        fx.dead_letters.extend(route.map(|route| route.refused(block, at)));
    }

    /// Refuses records. Those without a publisher confirm are reported as dropped, because their
    /// publisher is not notified.
    pub(super) fn refuse_records(
        &mut self,
        block: &Block,
        records: Range<u32>,
        confirms: &[ConfirmRun],
        fx: &mut Effects,
    ) {
        let n_dropped = n_unconfirmed(confirms, records.clone());
        if n_dropped > 0 {
            self.report_drop(DropCause::Refused, n_dropped, fx);
            let is_dropped = |at| n_unconfirmed(confirms, at..at + 1) > 0;
            self.copy_dropped(DropCause::Refused, block, records.clone(), is_dropped);
        }
        fx.settled.extend(confirms_for(confirms, records, ConfirmOutcome::Rejected));
    }

    /// Collects the dropped ones among `records` of a publish for [`Self::take_dropped`].
    fn copy_dropped(
        &mut self,
        cause: DropCause,
        block: &Block,
        records: Range<u32>,
        is_dropped: impl Fn(u32) -> bool,
    ) {
        if self.identity.reports_drops() {
            self.discards.copy(self.drop_detail, cause, (block, records), is_dropped);
        }
    }

    /// Appends a block, split by priority if needed. Confirms it, as `records` of its batch, at
    /// once or when its op is visible or durable.
    fn accept(
        &mut self,
        block: Block,
        confirms: &[ConfirmRun],
        records: Range<u32>,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let any_persistent = block.any_persistent();
        let classic = self.carryover.level_settings(&self.messages);
        let settings = classic.as_ref().unwrap_or(&self.settings);
        if let Some(priority) = priorities::common_level(&block, settings) {
            self.append(priority, block, now, fx);
        } else {
            for (priority, part) in priorities::split(&block, settings) {
                self.append(priority, part, now, fx);
            }
        }
        if !confirms.is_empty() {
            let is_durable = any_persistent && self.replica.confirms_when_durable(&self.settings);
            self.log.confirm(
                confirms_for(confirms, records, ConfirmOutcome::Accepted),
                is_durable,
                fx,
            );
        }
    }

    fn append(&mut self, priority: u8, mut block: Block, now: Timestamp, fx: &mut Effects) {
        let failures = if self.settings.counts_deliveries { block.take_failures() } else { 0 };
        let next = self.messages.next_position(priority);
        let first = Seq::new(priority, next.max(self.replica.min_position()));
        if !self.is_stream() {
            self.latency.on_published(first, now);
        }
        let keys = self
            .seen
            .window()
            .and_then(|seen| seen.keys_op(&self.identity.name, first, &block, now));
        let delays = if self.schedules_messages() && self.format >= QueueFormat::V2 {
            block = schedules::stamped(&block, now);
            Some(schedules::delays(first, &block, 0..block.len(), now))
        } else {
            self.settings.delays_for.as_ref().map(|_| delays::published(first, &block, now))
        };
        self.emit(QueueOp::Publish { first, at: now, block: Arc::new(block) }, fx);
        if let Some(keys) = keys {
            self.emit(keys, fx);
        }
        for _ in 0..failures.min(FAILURES_COUNTED_MAX) {
            let from = ReturnCause::OtherQueue;
            self.emit(QueueOp::Return { range: SeqRange { first, n: 1 }, from }, fx);
        }
        if let Some(delays) = delays {
            self.emit_all(delays, fx);
        }
    }
}

fn part_of_batch(block: &Block, confirms: &[ConfirmRun], records: Range<u32>) -> PublishBatch {
    let mut part = Block::new();
    part.append_from(block, records.clone());
    PublishBatch { block: part, confirms: part_of(confirms, records) }
}
