//! Appends or refuses published messages, and issues their publisher confirms. Hot path.

use super::{Log, Observer};
use crate::block::Block;
use crate::drops::DropCause;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::limits::SCHEDULED_MESSAGES_MAX;
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::{
    ConfirmOutcome, ConfirmRun, Effects, PublishBatch, confirms_for, n_unconfirmed,
};
use crate::queue::features::{delays, priorities, schedules};
use crate::queue::storage::ops::{DropReason, OpIndex, QueueOp, ReturnCause};
use crate::settings::Overflow;
use crate::time::Timestamp;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of failed deliveries carried over from other queues, each as one op. It
/// exceeds the default delivery limit of 20.
const FAILURES_COUNTED_MAX: u16 = 32;

/// The level in which refused messages are parked. A single one keeps them in publish order.
const REFUSED_LEVEL: u8 = 0;

/// Whether the sender of a batch keeps a message that the queue refuses.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The refusal is final, so `reject-publish-dlx` dead-letters the message.
    Final,
    /// The sender tries again, so a dead letter would be a duplicate.
    Retried,
}

impl Log {
    /// Appends a block, split by priority if needed. Confirms it, as `records` of its batch, at
    /// once or when its op is visible or durable.
    pub(in crate::queue) fn accept(
        &mut self,
        block: Block,
        confirms: &[ConfirmRun],
        records: Range<u32>,
        now: Timestamp,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        let any_persistent = block.any_persistent();
        let classic = self.carryover.level_settings();
        let settings = classic.as_ref().unwrap_or(&self.settings);
        if let Some(priority) = priorities::common_level(&block, settings) {
            self.append(priority, block, now, fx, observer);
        } else {
            for (priority, part) in priorities::split(&block, settings) {
                self.append(priority, part, now, fx, observer);
            }
        }
        if !confirms.is_empty() {
            let is_durable = any_persistent && self.replica.confirms_when_durable(&self.settings);
            self.ops.confirm(
                confirms_for(confirms, records, ConfirmOutcome::Accepted),
                is_durable,
                fx,
            );
        }
    }

    fn append(
        &mut self,
        priority: u8,
        mut block: Block,
        now: Timestamp,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        let failures = if self.settings.counts_deliveries { block.take_failures() } else { 0 };
        let next = self.messages.next_position(priority);
        let first = Seq::new(priority, next.max(self.replica.min_position()));
        observer.on_append(first, now);
        let keys = self
            .tables
            .window()
            .and_then(|seen| seen.keys_op(&self.identity.name, first, &block, now));
        let delays = if self.schedules_messages() && self.format >= QueueFormat::V2 {
            block = schedules::stamped(&block, now);
            Some(schedules::delays(first, &block, 0..block.len(), now))
        } else {
            self.settings.delays_for.as_ref().map(|_| delays::published(first, &block, now))
        };
        self.emit(QueueOp::Publish { first, at: now, block: Arc::new(block) }, fx, observer);
        if let Some(keys) = keys {
            self.emit(keys, fx, observer);
        }
        for _ in 0..failures.min(FAILURES_COUNTED_MAX) {
            let from = ReturnCause::OtherQueue;
            self.emit(QueueOp::Return { range: SeqRange { first, n: 1 }, from }, fx, observer);
        }
        if let Some(delays) = delays {
            self.emit_all(delays, fx, observer);
        }
    }

    /// Drops and confirms a batch that has raced with the queue's deletion.
    pub(in crate::queue) fn drop_batch(&mut self, batch: &PublishBatch, fx: &mut Effects) {
        let n = batch.block.len();
        self.report_drop(DropCause::QueueDeleted, n.into(), fx);
        self.copy_dropped(DropCause::QueueDeleted, &batch.block, 0..n, |_| true);
        fx.settled.extend(confirms_for(&batch.confirms, 0..n, ConfirmOutcome::Accepted));
    }

    /// Refuses a batch for which the node has no room.
    pub fn refuse_batch(&mut self, batch: &PublishBatch, fx: &mut Effects) {
        self.refuse_records(&batch.block, 0..batch.block.len(), &batch.confirms, fx);
        self.discards.counts_mut().refused += u64::from(batch.block.len());
    }

    /// Whether records that exceed a length limit go to [`Self::park_refused`].
    pub(in crate::queue) fn parks_refused(
        &self,
        block: &Block,
        records: Range<u32>,
        attempt: Attempt,
        fx: &Effects,
    ) -> bool {
        attempt == Attempt::Final
            && self.settings.dead_letters_refused()
            && (self.must_park(&(0..records.len() as u64), fx)
                || self.has_large_letter(block, records))
            // The released ops cannot express it, and a stream's readers would see the records.
            && !self.has_released_ops
            && self.tables.stream().is_none()
    }

    /// Refuses records that exceed a length limit, and parks them as dead letters.
    pub(in crate::queue) fn park_refused(
        &mut self,
        batch: &PublishBatch,
        records: Range<u32>,
        now: Timestamp,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        let mut block = Block::new();
        block.append_without_send_ids(&batch.block, records.clone());
        let n = u64::from(block.len());
        self.discards.counts_mut().refused += n;
        deaths::count(&self.settings, n, DropReason::MaxLength, fx);
        let next = self.messages.next_position(REFUSED_LEVEL);
        let first = Seq::new(REFUSED_LEVEL, next.max(self.replica.min_position()));
        self.emit(QueueOp::Refuse { first, at: now, block: Arc::new(block) }, fx, observer);
        let nacks = confirms_for(&batch.confirms, records, ConfirmOutcome::Rejected);
        if self.replica.is_replicated() {
            // The sender must keep its copy until the next leader would have the letter.
            self.ops.confirm(nacks, false, fx);
        } else {
            // The node stores them with the producer's position, before it unlocks the queue.
            fx.settled.extend(nacks);
        }
        self.send_dead_letters(fx);
    }

    /// Refuses the record `at`, which exceeds a length limit, without parking it.
    pub(in crate::queue) fn refuse(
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
    pub(in crate::queue) fn refuse_records(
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

    /// Confirms the dropped record `at` once the op `original` has made its first copy durable.
    pub(super) fn confirm_copy(
        &mut self,
        at: u32,
        confirms: &[ConfirmRun],
        original: OpIndex,
        fx: &mut Effects,
    ) {
        let is_durable = self.replica.confirms_when_durable(&self.settings);
        let original = if is_durable { original } else { OpIndex::default() };
        let answers = confirms_for(confirms, at..at + 1, ConfirmOutcome::Accepted);
        self.ops.confirm_after(original, answers, fx);
    }

    pub(super) fn report_duplicate(&mut self, block: &Block, at: u32, fx: &mut Effects) {
        self.discards.counts_mut().duplicates += 1;
        self.report_drop(DropCause::Duplicate, 1, fx);
        self.copy_dropped(DropCause::Duplicate, block, at..at + 1, |_| true);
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

    pub(in crate::queue) fn is_full_of_scheduled(&self, n_more: u64) -> bool {
        n_more > 0
            && self.schedules_messages()
            && self.n_scheduled() + n_more > SCHEDULED_MESSAGES_MAX
    }
}
