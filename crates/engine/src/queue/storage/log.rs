//! Emits and applies ops, and defers deliveries and publisher confirms until their ops are visible
//! or durable.
//!
//! An op is *visible* once it is replicated far enough for its messages to be delivered, and
//! *durable* once it survives a crash. The node decides both and reports them through
//! [`Queue::mark_visible`] and [`Queue::mark_durable`].

use super::level::Level;
use super::ops::{
    DiskFootprint, DropReason, EmittedOp, LogMode, OpIndex, Persistence, QueueOp, Visibility,
};
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::{Confirm, ConfirmOutcome};
use crate::queue::features::expiry::{expired_by, first_expiry};
use crate::queue::{Effects, Queue, positions};
use crate::renamed::queue_ops::LoggedOp;
use crate::time::Timestamp;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The state of a queue whose ops are stored or replicated.
#[derive(Debug)]
pub(in crate::queue) struct LogState {
    pub(in crate::queue) next: OpIndex,
    /// The last durable op.
    pub(in crate::queue) durable: OpIndex,
    persistence: Persistence,
    visibility: Visibility,
    /// The number of batches with persistent messages.
    pub(in crate::queue) writes: u64,
    /// The ops that the node has not taken yet.
    emitted: Vec<EmittedOp>,
    /// Published batches that may not be delivered until their op is visible.
    hidden: VecDeque<HiddenBatch>,
    /// Publisher confirms that wait for an op to be visible.
    until_visible: VecDeque<(OpIndex, Confirm)>,
    /// Publisher confirms that wait for an op to be durable.
    until_durable: VecDeque<(OpIndex, Confirm)>,
}

/// A published batch that is not yet visible.
#[derive(Debug)]
struct HiddenBatch {
    op: OpIndex,
    /// The batch's priority; `end` is the position after its last message.
    priority: u8,
    end: u64,
    /// A running count of hidden messages, continued from the previous batch.
    numbers: Range<u64>,
    /// The earliest expiry in the batch.
    first_expiry: Option<Timestamp>,
    /// Whether all delivery waits until this batch is visible.
    blocks_delivery: bool,
}

impl LogState {
    fn new(next: OpIndex, persistence: Persistence, visibility: Visibility) -> Self {
        Self {
            next,
            durable: OpIndex(next.0.saturating_sub(1)),
            persistence,
            visibility,
            writes: 0,
            emitted: Vec::new(),
            hidden: VecDeque::new(),
            until_visible: VecDeque::new(),
            until_durable: VecDeque::new(),
        }
    }

    /// Defers confirms until the last emitted op is durable, or visible if `durable` is false.
    pub(in crate::queue) fn wait(
        &mut self,
        answers: impl Iterator<Item = Confirm>,
        durable: bool,
        fx: &mut Effects,
    ) {
        if !durable && self.visibility == Visibility::AtOnce {
            return fx.settled.extend(answers);
        }
        let last = OpIndex(self.next.0 - 1);
        let waiting = if durable { &mut self.until_durable } else { &mut self.until_visible };
        waiting.extend(answers.map(|answer| (last, answer)));
    }

    /// Defers confirms until an earlier op is durable.
    pub(in crate::queue) fn wait_for(
        &mut self,
        op: OpIndex,
        answers: impl Iterator<Item = Confirm>,
        fx: &mut Effects,
    ) {
        if op <= self.durable {
            return fx.settled.extend(answers);
        }
        self.until_durable.extend(answers.map(|answer| (op, answer)));
    }

    /// Sets when later messages become deliverable.
    pub(in crate::queue) fn set_visibility(&mut self, visibility: Visibility) {
        self.visibility = visibility;
    }

    /// Nacks all pending publishes.
    pub(in crate::queue) fn refuse_all(&mut self, fx: &mut Effects) {
        let waiting = self.until_visible.drain(..).chain(self.until_durable.drain(..));
        let refused =
            waiting.map(|(_, settled)| Confirm { outcome: ConfirmOutcome::Rejected, ..settled });
        fx.settled.extend(refused);
    }

    /// Hides the messages of a publish op, if they must wait to be visible.
    fn hide(&mut self, index: OpIndex, op: &QueueOp) {
        if let QueueOp::Publish { first, block, .. } = op
            && self.visibility == Visibility::WhenVisible
        {
            let (priority, end) = (first.level(), first.index() + u64::from(block.len()));
            let first_expiry = first_expiry(block);
            let before = self.hidden.back().map_or(0, |last| last.numbers.end);
            self.hidden.push_back(HiddenBatch {
                op: index,
                priority,
                end,
                numbers: before..before + u64::from(block.len()),
                blocks_delivery: false,
                first_expiry,
            });
        }
    }

    /// Releases all pending confirms.
    pub(in crate::queue) fn settle_all(mut self, fx: &mut Effects) {
        let all = OpIndex(u64::MAX);
        release(&mut self.until_visible, all, fx);
        release(&mut self.until_durable, all, fx);
    }
}

fn release(waiting: &mut VecDeque<(OpIndex, Confirm)>, upto: OpIndex, fx: &mut Effects) {
    while let Some((_, settled)) = waiting.pop_front_if(|(index, _)| *index <= upto) {
        fx.settled.push(settled);
    }
}

impl Queue {
    /// Sets the log mode. Releases all confirms and messages that were waiting for the previous
    /// log.
    pub fn set_log(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let before = match log {
            LogMode::Memory => self.log.take(),
            LogMode::Kept { next, keep: persistence, shown: visibility } => {
                let visibility =
                    if self.is_stream() { Visibility::WhenVisible } else { visibility };
                let emitted = self.take_ops();
                let log = LogState { emitted, ..LogState::new(next, persistence, visibility) };
                self.log.replace(Box::new(log))
            }
        };
        if let Some(before) = before {
            before.settle_all(fx);
        }
        self.restart_groups();
        for level in &mut self.levels {
            level.make_visible(level.next());
        }
        self.assign(now, fx);
    }

    /// Lets the queue write a newer format. It never returns to an older one.
    #[doc(hidden)]
    #[inline]
    pub fn raise_format(&mut self, format: QueueFormat) {
        self.format = self.format.max(format);
    }

    /// Returns the ops that were emitted since [`Self::take_ops`], oldest first.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn emitted_ops(&self) -> &[EmittedOp] {
        self.log.as_ref().map_or(&[], |log| &log.emitted)
    }

    /// Takes the ops to store and to replicate. The caller logs them before it unlocks the queue.
    #[doc(hidden)]
    #[inline]
    pub fn take_ops(&mut self) -> Vec<EmittedOp> {
        self.log.as_mut().map(|log| std::mem::take(&mut log.emitted)).unwrap_or_default()
    }

    /// Exchanges the buffer of emitted ops with `ops`. The node lends its buffer for a visit and
    /// takes it back with the ops, so that neither a visit allocates nor an idle queue has one.
    #[doc(hidden)]
    #[inline]
    pub fn swap_ops(&mut self, ops: &mut Vec<EmittedOp>) {
        if let Some(log) = &mut self.log {
            std::mem::swap(&mut log.emitted, ops);
        }
    }

    /// Returns the index of the last emitted op, or `None` without a log.
    #[must_use]
    pub fn last_op(&self) -> Option<OpIndex> {
        self.log.as_ref().map(|log| OpIndex(log.next.0 - 1))
    }

    /// Whether new messages stay hidden until [`Self::mark_visible`].
    pub(in crate::queue) fn hides_new(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.visibility == Visibility::WhenVisible)
    }

    /// Returns the number of hidden messages.
    pub(in crate::queue) fn n_hidden(&self) -> u64 {
        let ends = self.log.as_ref().and_then(|log| log.hidden.front().zip(log.hidden.back()));
        ends.map_or(0, |(first, last)| last.numbers.end - first.numbers.start)
    }

    /// Whether messages of ops up to `upto` are still hidden because other replicas may lack them.
    #[must_use]
    pub fn has_hidden_messages(&self, upto: OpIndex) -> bool {
        let first = self.log.as_ref().and_then(|log| log.hidden.front());
        first.is_some_and(|hidden| hidden.op <= upto)
    }

    /// Whether hidden messages of ops up to `upto` may have a higher priority than the deliverable
    /// ones.
    #[must_use]
    pub fn may_hide_higher_priority(&self, upto: OpIndex) -> bool {
        self.levels.len() > 1 && self.has_hidden_messages(upto)
    }

    /// Holds delivery until all currently hidden messages are visible. Called for the first
    /// consumer of a priority queue, which must receive everything published before it in priority
    /// order.
    pub(in crate::queue) fn wait_for_hidden(&mut self) {
        if let (Some(log), Some(_)) = (&mut self.log, self.settings.max_priority) {
            log.hidden.iter_mut().for_each(|hidden| hidden.blocks_delivery = true);
        }
    }

    /// Whether delivery is still held by [`Self::wait_for_hidden`].
    pub(in crate::queue) fn waits_for_hidden(&self) -> bool {
        self.log
            .as_ref()
            .and_then(|log| log.hidden.front())
            .is_some_and(|hidden| hidden.blocks_delivery)
    }

    /// Marks the ops up to `upto` as visible: their messages may be delivered, and transient
    /// messages are confirmed.
    pub fn mark_visible(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        let Some(log) = &mut self.log else { return };
        release(&mut log.until_visible, upto, fx);
        let mut first_expiry = None;
        while let Some(batch) = log.hidden.pop_front_if(|hidden| hidden.op <= upto) {
            let mut levels = self.levels.iter_mut();
            if let Some(level) = levels.find(|level| level.priority == batch.priority) {
                level.make_visible(batch.end);
            }
            first_expiry = first_expiry.into_iter().chain(batch.first_expiry).min();
        }
        self.assign(expired_by(first_expiry, now), fx);
        // Messages that were expected to go to a consumer but did not now count against the limits.
        self.drop_excess(fx);
    }

    /// Marks the ops up to `upto` as durable: persistent messages are confirmed, the groups of
    /// settled messages are free, and in a stream the messages become visible to readers.
    pub fn mark_durable(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        if let Some(log) = &mut self.log {
            log.durable = log.durable.max(upto);
            release(&mut log.until_durable, upto, fx);
        }
        if self.is_stream() {
            self.mark_visible(upto, now, fx);
        }
        self.free_settled_groups(upto, now, fx);
    }

    /// Executes an op and logs it. Every change to the leader's stored messages goes through here.
    pub(in crate::queue) fn emit(&mut self, op: QueueOp, fx: &mut Effects) {
        let Some(log) = &mut self.log else {
            if let Some(block) = self.execute(OpIndex::default(), op).0
                && let Some(mut block) = Arc::into_inner(block)
            {
                block.clear();
                fx.spare = Some(block);
            }
            return;
        };
        let index = log.next;
        log.next = OpIndex(index.0 + 1);
        log.hide(index, &op);
        let (_, footprint) = self.execute(index, op.clone());
        let emitted = EmittedOp { index, op, footprint, format: self.format };
        match &mut self.log {
            Some(_) if self.has_released_ops => fx.ops.push(LoggedOp::released(emitted)),
            Some(log) => log.emitted.push(emitted),
            None => unreachable!("no op removes the log"),
        }
    }

    /// Whether all messages are persisted regardless of `delivery_mode`. A replicated queue
    /// persists all, because a restarted replica would otherwise count as in sync without its
    /// transient messages.
    pub(in crate::queue) fn persists_all(&self) -> bool {
        self.log
            .as_ref()
            .is_some_and(|log| self.replica.is_replicated || log.persistence == Persistence::All)
    }

    /// Whether the confirms of persistent messages wait until their op is durable. They do in a
    /// replicated non-durable queue too, because a failover preserves only durable ops.
    pub(in crate::queue) fn confirms_when_durable(&self) -> bool {
        self.settings.durable || self.replica.is_replicated
    }

    /// Applies an op from the leader on a follower. Changes only the stored messages and their
    /// counters. Published messages are hidden until the op is visible.
    #[doc(hidden)]
    pub fn apply_op(&mut self, index: OpIndex, op: QueueOp) {
        if let Some(log) = &mut self.log {
            log.next = log.next.max(OpIndex(index.0 + 1));
            log.hide(index, &op);
        }
        if let Some(seen) = &mut self.dedup {
            seen.note_replicated(&op);
        }
        self.execute(index, op);
    }

    /// Advances the op counter past `index`, for an entry of the replication log that is not a
    /// queue op.
    pub fn skip_op(&mut self, index: OpIndex) {
        if let Some(log) = &mut self.log {
            log.next = log.next.max(OpIndex(index.0 + 1));
        }
    }

    /// Sets the position of the next message of a priority, when a queue is rebuilt from storage.
    /// Positions that no op fills belong to messages that are done.
    pub fn skip_to(&mut self, next: Seq) {
        self.level_for(next.level()).skip_to(next.index());
    }

    /// Marks all stored messages as delivered before. After a restart or failover it is unknown
    /// which of them were.
    pub fn mark_all_redelivered(&mut self) {
        self.levels.iter_mut().for_each(Level::mark_all_redelivered);
    }

    /// Executes an op. Returns the published block if it was copied and can be reused, and the op's
    /// disk footprint.
    fn execute(&mut self, index: OpIndex, op: QueueOp) -> (Option<Arc<Block>>, DiskFootprint) {
        let mut footprint = DiskFootprint::None;
        match op {
            QueueOp::Publish { first, at, block } => {
                let n = u64::from(block.len() - block.holes());
                self.stats.published += n;
                self.ready.n += n;
                self.ready.bytes += block.body_bytes(0..block.len());
                if block.any_persistent() {
                    footprint = DiskFootprint::Log;
                    if let Some(log) = &mut self.log {
                        log.writes += 1;
                    }
                }
                let (hidden, format) = (self.hides_new(), self.format);
                let level = self.level_for(first.level());
                debug_assert!(first.index() >= level.next(), "ops applied out of order");
                let bytes = block.total_bytes() as u64;
                level.skip_to(first.index());
                let copied = level.append(block, at, index.0, format);
                if !hidden {
                    level.make_visible(level.next());
                }
                if let (Some(segments), Some(settings)) = (&mut self.stream, &self.settings.stream)
                {
                    segments.appended(first.index(), bytes, at, settings.segment_bytes);
                }
                return (copied, footprint);
            }
            QueueOp::Ack(ranges) => {
                for range in ranges {
                    self.stats.finished += self.finish(range, &mut footprint);
                }
            }
            QueueOp::Drop { range, reason } => {
                let n = self.finish(range, &mut footprint);
                *self.dropped_counter(reason) += n;
                if let Some(segments) =
                    self.stream.as_mut().filter(|_| reason == DropReason::Truncated)
                {
                    segments.truncated(range.end().index());
                }
            }
            QueueOp::Return { range, from } => {
                if let Some(at) = self.level_index(range.first.level()) {
                    let level = &mut self.levels[at];
                    let marks = level.marks.get_or_insert_default();
                    marks.count_return(positions(range), from);
                    footprint = level.footprint(positions(range));
                }
            }
            QueueOp::Die { range, reason } => {
                footprint = self.footprint(range);
                self.execute_die(range, reason);
                self.remove_from_groups(range, footprint);
            }
            QueueOp::Delay { range, until } => {
                footprint = self.footprint(range);
                self.execute_delay(range, until);
            }
            QueueOp::Reason { at, reason } => footprint = self.execute_reason(at, *reason),
            QueueOp::Remember(keys) => {
                footprint = DiskFootprint::Log;
                if let Some(seen) = &mut self.dedup {
                    seen.remember_all(index, &keys);
                }
            }
            QueueOp::Purge(ranges) => {
                for range in ranges {
                    let n = self.finish(range, &mut footprint);
                    self.discarded.get_or_insert_default().purged += n;
                }
            }
        }
        (None, footprint)
    }

    fn dropped_counter(&mut self, reason: DropReason) -> &mut u64 {
        let discarded = self.discarded.get_or_insert_default();
        match reason {
            DropReason::DeliveryLimit => &mut discarded.over_delivery_limit,
            DropReason::Expired => &mut discarded.expired,
            DropReason::Lost => &mut discarded.lost,
            DropReason::MaxLength => &mut discarded.dropped,
            DropReason::Passed => &mut discarded.passed,
            DropReason::Rejected => &mut discarded.rejected,
            DropReason::Truncated => &mut discarded.truncated,
        }
    }

    /// Marks messages as done, whatever their state, and returns how many were live.
    fn finish(&mut self, range: SeqRange, footprint: &mut DiskFootprint) -> u64 {
        let Some(at) = self.level_index(range.first.level()) else { return 0 };
        self.forget_due(at, &positions(range));
        let done = self.levels[at].finish(positions(range));
        self.latency.on_left(range);
        *footprint = (*footprint).max(done.footprint);
        self.ready -= done.ready;
        self.unacked -= done.outstanding;
        self.note_parked_finished(range, done.dead, done.delayed);
        self.remove_from_groups(range, done.footprint);
        if let Some(seen) = &mut self.dedup {
            seen.finished(range);
        }
        done.ready.n + done.outstanding.n + done.dead.n + done.delayed.n
    }

    /// Returns the on-disk footprint of a range.
    fn footprint(&self, range: SeqRange) -> DiskFootprint {
        let at = self.level_index(range.first.level());
        at.map(|at| self.levels[at].footprint(positions(range))).unwrap_or_default()
    }
}
