//! Emits and executes ops, and follows their replication. Hot path.

use super::Queue;
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::Effects;
use crate::queue::features::expiry::expired_by;
use crate::queue::storage::level::Level;
use crate::queue::storage::marks::Parking;
use crate::queue::storage::messages::transition::Transition;
use crate::queue::storage::ops::{
    DiskFootprint, DropReason, EmittedOp, LogMode, OpIndex, QueueOp, Visibility,
};
use crate::renamed::queue_ops::LoggedOp;
use crate::time::Timestamp;
use leveret_model::behaviour::Behaviour;
use std::sync::Arc;

impl Queue {
    /// Sets the log mode. Releases all confirms and messages that were waiting for the previous
    /// log.
    pub fn set_log(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let log = match log {
            LogMode::Kept { next, keep, .. } if self.delivers_when_durable() => {
                LogMode::Kept { next, keep, shown: Visibility::WhenVisible }
            }
            _ => log,
        };
        self.log.set_mode(log, fx);
        self.groups.restart();
        self.messages.make_all_visible();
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
        self.log.emitted()
    }

    /// Takes the ops to store and to replicate. The caller logs them before it unlocks the queue.
    #[doc(hidden)]
    #[inline]
    pub fn take_ops(&mut self) -> Vec<EmittedOp> {
        self.log.take_emitted()
    }

    /// Exchanges the buffer of emitted ops with `ops`. The node lends its buffer for a visit and
    /// takes it back with the ops, so that neither a visit allocates nor an idle queue has one.
    #[doc(hidden)]
    #[inline]
    pub fn swap_ops(&mut self, ops: &mut Vec<EmittedOp>) {
        self.log.swap_emitted(ops);
    }

    /// Returns the index of the last emitted op, or `None` without a log.
    #[must_use]
    pub fn last_op(&self) -> Option<OpIndex> {
        self.log.last()
    }

    /// Returns the last op that is durable, or `None` if the queue emits no ops.
    #[must_use]
    pub fn last_durable_op(&self) -> Option<OpIndex> {
        self.log.last_durable()
    }

    /// Returns whether [`Self::mark_durable`] may release a confirm or a delivery.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_durability(&self) -> bool {
        self.log.has_confirms_until_durable()
            || self.log.has_awaited_op()
            || self.has_groups()
            || self.is_stream()
            || self.lookups.awaits_durability(&self.log)
    }

    /// Whether clients see positions, as offsets or sequence numbers. A crash must then not give
    /// the position of a delivered message to another.
    pub(super) fn delivers_when_durable(&self) -> bool {
        self.is_stream() || self.behaviours.has(Behaviour::NumbersMessages)
    }

    /// Returns a lower bound for the ops that published the live messages; 0 if unknown.
    #[must_use]
    pub fn oldest_op(&self) -> OpIndex {
        let oldest = self.messages.iter().filter_map(Level::oldest_op).min();
        OpIndex(oldest.unwrap_or_else(|| self.last_op().unwrap_or_default().0 + 1))
    }

    /// Whether messages of ops up to `upto` are still hidden because other replicas may lack them.
    #[must_use]
    pub fn has_hidden_messages(&self, upto: OpIndex) -> bool {
        self.log.has_hidden(upto)
    }

    /// Whether hidden messages of ops up to `upto` may have a higher priority than the deliverable
    /// ones.
    #[must_use]
    pub fn may_hide_higher_priority(&self, upto: OpIndex) -> bool {
        self.messages.len() > 1 && self.has_hidden_messages(upto)
    }

    /// Marks the ops up to `upto` as visible: their messages may be delivered, and transient
    /// messages are confirmed.
    pub fn mark_visible(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        if !self.log.is_kept() {
            return;
        }
        let first_expiry = self.log.mark_visible(upto, &mut self.messages, fx);
        self.assign(expired_by(first_expiry, now), fx);
        // Messages that were expected to go to a consumer but did not now count against the limits.
        self.drop_excess(fx);
        self.send_dead_letters(fx);
    }

    /// Marks the ops up to `upto` as durable: persistent messages are confirmed, the groups of
    /// settled messages are free, and in a stream the messages become visible to readers.
    pub fn mark_durable(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.log.mark_durable(upto, fx);
        if self.delivers_when_durable() {
            self.mark_visible(upto, now, fx);
        }
        if self.groups.mark_durable(upto) {
            self.assign(now, fx);
        }
    }

    /// Returns the op from which the log contains the whole deduplication window, or `None` if no
    /// key outlives its message.
    #[must_use]
    pub fn window_complete_from(&self) -> Option<OpIndex> {
        self.seen.window()?.complete_from()
    }

    /// Writes the deduplication window to the log again, for a follower that has only the ops after
    /// `after`. Each call emits at most one op, and none until the previous one is durable. The
    /// window is complete when [`Self::window_complete_from`] exceeds `after`.
    pub fn repeat_window(&mut self, after: OpIndex, fx: &mut Effects) {
        if self.replica.is_leader() {
            let op = self.seen.window_mut().and_then(|seen| seen.repeat_op(after, &self.log));
            self.emit_all(op, fx);
        }
    }

    /// Applies an op from the leader on a follower. Changes only the stored messages and their
    /// counters. Published messages are hidden until the op is visible.
    #[doc(hidden)]
    pub fn apply_op(&mut self, index: OpIndex, op: QueueOp) {
        self.log.follow(index, &op);
        if let Some(seen) = self.seen.window_mut() {
            seen.note_replicated(&op);
        }
        self.execute(index, op);
    }

    /// Advances the op counter past `index`, for an entry of the replication log that is not a
    /// queue op.
    pub fn skip_op(&mut self, index: OpIndex) {
        self.log.skip(index);
    }

    /// Sets the position of the next message of a priority, when a queue is rebuilt from storage.
    /// Positions that no op fills belong to messages that are done.
    pub fn skip_to(&mut self, next: Seq) {
        self.messages.skip_to(next);
    }

    /// Marks all stored messages as delivered before. After a restart or failover it is unknown
    /// which of them were.
    pub fn mark_all_redelivered(&mut self) {
        self.messages.iter_mut().for_each(Level::mark_all_redelivered);
    }

    /// Executes an op and logs it. Every change to the leader's stored messages goes through here.
    pub(super) fn emit(&mut self, op: QueueOp, fx: &mut Effects) {
        let Some(index) = self.log.begin(&op) else {
            if let Some(block) = self.execute(OpIndex::default(), op).0
                && let Some(mut block) = Arc::into_inner(block)
            {
                block.clear();
                fx.spare = Some(block);
            }
            return;
        };

        let (_, footprint) = self.execute(index, op.clone());
        let emitted = EmittedOp { index, op, footprint, format: self.format };
        if self.has_released_ops {
            fx.ops.push(LoggedOp::released(emitted));
        } else {
            self.log.push(emitted);
        }
    }

    pub(super) fn emit_all(&mut self, ops: impl IntoIterator<Item = QueueOp>, fx: &mut Effects) {
        ops.into_iter().for_each(|op| self.emit(op, fx));
    }

    /// Executes an op. Returns the published block if it was copied and can be reused, and the op's
    /// disk footprint.
    fn execute(&mut self, index: OpIndex, op: QueueOp) -> (Option<Arc<Block>>, DiskFootprint) {
        let mut footprint = DiskFootprint::None;
        match op {
            QueueOp::Publish { first, at, block } => {
                self.stats.published += u64::from(block.len() - block.holes());
                if block.may_have_send_ids() {
                    // They prove the feature level, and an older checkpoint would lose them.
                    self.raise_format(QueueFormat::V2);
                    self.seen.repeats_mut().remember(index, &block, at);
                }
                if block.any_persistent() {
                    footprint = DiskFootprint::Log;
                    self.log.count_write();
                }
                if let (Some(stream), Some(settings)) = (&mut self.stream, &self.settings.stream) {
                    let bytes = block.total_bytes() as u64;
                    stream.segments.appended(first.index(), bytes, at, settings, self.format);
                    stream.references.note_published(&block);
                }
                let (format, shown) = (self.format, self.log.visibility());
                return (self.messages.append(first, block, at, index, format, shown), footprint);
            }
            QueueOp::Ack(ranges) => self.stats.finished += self.finish(&ranges, &mut footprint),
            QueueOp::Purge(ranges) => {
                let n = self.finish(&ranges, &mut footprint);
                self.discards.counts_mut().purged += n;
            }
            QueueOp::Drop { range, reason } => {
                let n = self.finish(&[range], &mut footprint);
                *self.discards.counts_mut().counter(reason) += n;
                if reason == DropReason::Truncated {
                    self.note_truncated(range.end().index());
                }
            }
            QueueOp::Die { range, reason } => {
                footprint =
                    self.transition(range, Transition::Parked(Parking::Dead(reason))).footprint;
            }
            QueueOp::Delay { range, until } => {
                footprint =
                    self.transition(range, Transition::Parked(Parking::Until(until))).footprint;
            }
            QueueOp::Return { range, from } => footprint = self.messages.count_return(range, from),
            QueueOp::Reason { at, reason } => {
                footprint = self.messages.annotate(at, |all, at| all.set_reason(at, *reason));
            }
            QueueOp::Amend { at, headers } => {
                // The op proves the feature level, of which this node may not have learned yet.
                self.raise_format(QueueFormat::V2);
                footprint = self.messages.annotate(at, |all, at| all.set_headers(at, headers));
            }
            QueueOp::SessionState(change) => {
                self.raise_format(QueueFormat::V2);
                footprint = DiskFootprint::Log;
                if let Some(sessions) = self.groups.sessions_mut() {
                    sessions.states.apply(*change);
                }
            }
            QueueOp::Track(change) => {
                self.raise_format(QueueFormat::V3);
                footprint = DiskFootprint::Log;
                if let Some(stream) = &mut self.stream {
                    stream.references.apply(*change);
                }
            }
            QueueOp::Remember(keys) => {
                footprint = DiskFootprint::Log;
                if let Some(seen) = self.seen.window_mut() {
                    seen.remember_all(index, &keys);
                }
            }
        }
        (None, footprint)
    }

    /// Marks messages as done, whatever their state, and returns how many were live.
    fn finish(&mut self, ranges: &[SeqRange], footprint: &mut DiskFootprint) -> u64 {
        let mut n = 0;
        for range in ranges {
            let moved = self.transition(*range, Transition::Gone);
            *footprint = (*footprint).max(moved.footprint);
            n += moved.n_gone;
        }
        n
    }
}
