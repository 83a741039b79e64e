//! Emits and executes ops, and tells how far they are replicated. Hot path.

use super::{Log, Observer};
use crate::block::Block;
use crate::format::QueueFormat;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::Effects;
use crate::queue::lookup::{Found, Progress};
use crate::queue::storage::level::Level;
use crate::queue::storage::marks::Parking;
use crate::queue::storage::messages::transition::Transition;
use crate::queue::storage::ops::{
    DiskFootprint, DropReason, EmittedOp, LogMode, OpIndex, QueueOp, Visibility,
};
use crate::renamed::queue_ops::LoggedOp;
use leveret_model::behaviour::Behaviour;
use std::sync::Arc;

impl Log {
    /// Sets the log mode, and releases all confirms and messages that waited for the previous one.
    pub(in crate::queue) fn set_mode(&mut self, mut mode: LogMode, fx: &mut Effects) {
        if let LogMode::Kept { shown, .. } = &mut mode
            && self.delivers_when_durable()
        {
            *shown = Visibility::WhenVisible;
        }
        self.ops.set_mode(mode, fx);
        self.messages.make_all_visible();
    }

    /// Lets the queue write a newer format. It never returns to an older one.
    #[inline]
    pub fn raise_format(&mut self, format: QueueFormat) {
        self.format = self.format.max(format);
    }

    /// Returns the ops that were emitted since [`Self::take_ops`], oldest first.
    #[inline]
    #[must_use]
    pub fn emitted_ops(&self) -> &[EmittedOp] {
        self.ops.emitted()
    }

    /// Takes the ops to store and to replicate. The caller logs them before it unlocks the queue.
    #[inline]
    pub fn take_ops(&mut self) -> Vec<EmittedOp> {
        self.ops.take_emitted()
    }

    /// Exchanges the buffer of emitted ops with `ops`. The node lends its buffer for a visit and
    /// takes it back with the ops, so that neither a visit allocates nor an idle queue has one.
    #[inline]
    pub fn swap_ops(&mut self, ops: &mut Vec<EmittedOp>) {
        self.ops.swap_emitted(ops);
    }

    /// Returns the index of the last emitted op, or `None` without a log.
    #[must_use]
    pub fn last_op(&self) -> Option<OpIndex> {
        self.ops.last()
    }

    /// Returns the last op that a request waits for, unless it is durable. It can be an ack.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn awaited_op(&self) -> Option<OpIndex> {
        self.ops.awaited_op()
    }

    /// Returns whether a confirm waits for an op to be durable.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn has_confirms_until_durable(&self) -> bool {
        self.ops.has_confirms_until_durable()
    }

    /// Returns the last op that is durable, or `None` if the queue emits no ops.
    #[must_use]
    pub fn last_durable_op(&self) -> Option<OpIndex> {
        self.ops.last_durable()
    }

    /// Whether clients see positions, as offsets or sequence numbers. A crash must then not give
    /// the position of a delivered message to another.
    pub(in crate::queue) fn delivers_when_durable(&self) -> bool {
        self.tables.stream().is_some() || self.behaviours.has(Behaviour::NumbersMessages)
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
        self.ops.has_hidden(upto)
    }

    /// Whether messages of visible ops up to `upto` wait for a client's send id to be durable.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn has_withheld_messages(&self, upto: OpIndex) -> bool {
        self.ops.has_withheld(upto)
    }

    /// Whether hidden messages of ops up to `upto` may have a higher priority than the deliverable
    /// ones.
    #[must_use]
    pub fn may_hide_higher_priority(&self, upto: OpIndex) -> bool {
        self.messages.len() > 1 && self.has_hidden_messages(upto)
    }

    /// Returns the op from which the log contains the whole deduplication window, or `None` if no
    /// key outlives its message.
    #[must_use]
    pub fn window_complete_from(&self) -> Option<OpIndex> {
        self.tables.window()?.complete_from()
    }

    pub(in crate::queue) fn apply_op(
        &mut self,
        index: OpIndex,
        op: QueueOp,
        observer: &mut impl Observer,
    ) {
        self.ops.follow(index, &op);
        if let Some(seen) = self.tables.window_mut() {
            seen.note_replicated(&op);
        }
        self.execute(index, op, observer);
    }

    /// Advances the op counter past `index`, for an entry of the replication log that is not a
    /// queue op.
    pub fn skip_op(&mut self, index: OpIndex) {
        self.ops.skip(index);
    }

    /// Sets the position of the next message of a priority, when a queue is rebuilt from storage.
    /// Positions that no op fills belong to messages that are done.
    pub(crate) fn skip_to(&mut self, next: Seq) {
        self.messages.skip_to(next);
    }

    /// Marks all stored messages as delivered before. After a restart or failover it is unknown
    /// which of them were.
    pub(crate) fn mark_all_redelivered(&mut self) {
        self.messages.iter_mut().for_each(Level::mark_all_redelivered);
    }

    pub(in crate::queue) fn confirm_removal(&mut self, positions: &[u64]) -> Progress {
        let is_live = |seq: Seq| {
            self.messages.level(seq.level()).is_some_and(|level| level.is_live(seq.index()))
        };
        let live = Vec::from_iter(positions.iter().copied().filter(|at| is_live(Seq(*at))));
        if live.is_empty() {
            self.done_when_durable()
        } else {
            Progress::Answered(Ok(Found::Numbers(live)))
        }
    }

    /// Waits for the last op, which covers an earlier attempt of the same lookup too.
    pub(in crate::queue) fn done_when_durable(&mut self) -> Progress {
        let Some(op) = self.last_op().filter(|op| !self.ops.is_durable(*op)) else {
            return Progress::Answered(Ok(Found::Done));
        };
        self.ops.note_awaited(op);
        Progress::Changed(op)
    }

    /// Executes an op and logs it. Every change to the leader's stored messages goes through here.
    pub(in crate::queue) fn emit(
        &mut self,
        op: QueueOp,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        let Some(index) = self.ops.begin(&op) else {
            if let Some(block) = self.execute(OpIndex::default(), op, observer).0
                && let Some(mut block) = Arc::into_inner(block)
            {
                block.clear();
                fx.spare = Some(block);
            }
            return;
        };

        let (_, footprint) = self.execute(index, op.clone(), observer);
        let emitted = EmittedOp { index, op, footprint, format: self.format };
        if self.has_released_ops {
            fx.ops.push(LoggedOp::released(emitted));
        } else {
            self.ops.push(emitted);
        }
    }

    pub(in crate::queue) fn emit_all(
        &mut self,
        ops: impl IntoIterator<Item = QueueOp>,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        for op in ops {
            self.emit(op, fx, observer);
        }
    }

    /// Executes an op. Returns the published block if it was copied and can be reused, and the op's
    /// disk footprint.
    fn execute(
        &mut self,
        index: OpIndex,
        op: QueueOp,
        observer: &mut impl Observer,
    ) -> (Option<Arc<Block>>, DiskFootprint) {
        let mut footprint = DiskFootprint::None;
        match op {
            QueueOp::Publish { first, at, block } => {
                self.stats.published += u64::from(block.len() - block.holes());
                if block.may_have_send_ids() {
                    // They prove the feature level, and an older checkpoint would lose them.
                    self.raise_format(QueueFormat::V2);
                    self.tables.repeats_mut().remember(index, &block, at);
                }
                if block.any_persistent() {
                    footprint = DiskFootprint::Log;
                    self.ops.count_write();
                }
                if let Some(stream) = self.tables.stream_mut()
                    && let Some(settings) = &self.settings.stream
                {
                    let bytes = block.total_bytes() as u64;
                    stream.segments.appended(first.index(), bytes, at, settings, self.format);
                    stream.references.note_published(&block);
                }
                let format = self.format;
                let shown = self.ops.visibility();
                return (self.messages.append(first, block, at, index, format, shown), footprint);
            }
            QueueOp::Refuse { first, at, block } => {
                if block.any_persistent() {
                    footprint = DiskFootprint::Log;
                    self.ops.count_write();
                }
                let range = SeqRange { first, n: block.len() };
                self.messages.append(first, block, at, index, self.format, self.ops.visibility());
                let dead = Parking::Dead(DropReason::MaxLength);
                self.transition(range, Transition::Parked(dead), observer);
            }
            QueueOp::Ack(ranges) => {
                self.stats.finished += self.finish(&ranges, &mut footprint, observer)
            }
            QueueOp::Purge(ranges) => {
                let n = self.finish(&ranges, &mut footprint, observer);
                self.discards.counts_mut().purged += n;
            }
            QueueOp::Drop { range, reason } => {
                let n = self.finish(&[range], &mut footprint, observer);
                *self.discards.counts_mut().counter(reason) += n;
                if reason == DropReason::Truncated {
                    self.note_truncated(range.end().index());
                }
            }
            QueueOp::Die { range, reason } => {
                footprint = self
                    .transition(range, Transition::Parked(Parking::Dead(reason)), observer)
                    .footprint;
            }
            QueueOp::Delay { range, until } => {
                footprint = self
                    .transition(range, Transition::Parked(Parking::Until(until)), observer)
                    .footprint;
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
                if let Some(states) = self.tables.session_states_mut() {
                    states.apply(*change);
                }
            }
            QueueOp::Track(change) => {
                self.raise_format(QueueFormat::V3);
                footprint = DiskFootprint::Log;
                if let Some(stream) = self.tables.stream_mut() {
                    stream.references.apply(*change);
                }
            }
            QueueOp::Remember(keys) => {
                footprint = DiskFootprint::Log;
                if let Some(seen) = self.tables.window_mut() {
                    seen.remember_all(index, &keys);
                }
            }
        }
        (None, footprint)
    }

    /// Marks messages as done, whatever their state, and returns how many were live.
    fn finish(
        &mut self,
        ranges: &[SeqRange],
        footprint: &mut DiskFootprint,
        observer: &mut impl Observer,
    ) -> u64 {
        let mut n = 0;
        for range in ranges {
            let moved = self.transition(*range, Transition::Gone, observer);
            *footprint = (*footprint).max(moved.footprint);
            n += moved.n_gone;
        }
        n
    }

    /// Updates the segments of a stream that has no messages before `end` any more.
    pub(in crate::queue) fn note_truncated(&mut self, end: u64) {
        let (_, next) = self.offsets();
        if let Some(index) = self.tables.stream_mut() {
            index.segments.truncated(end, next);
        }
    }
}
