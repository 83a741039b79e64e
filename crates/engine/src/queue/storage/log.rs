//! How a queue emits and applies ops, and what waits until its ops are visible or durable.

use super::level::Level;
use super::ops::{
    DiskFootprint, DropReason, LogMode, LoggedOp, Op, OpIndex, Persistence, Visibility,
};
use crate::block::Block;
use crate::ids::{Seq, SeqRange};
use crate::queue::effects::{Confirm, ConfirmOutcome};
use crate::queue::features::expiry::{expired_by, first_expiry};
use crate::queue::{Effects, Queue, positions};
use crate::time::Timestamp;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// What a queue remembers while somebody keeps its ops.
#[derive(Debug)]
pub(in crate::queue) struct LogState {
    pub(in crate::queue) next: OpIndex,
    /// The ops up to this one survive.
    pub(in crate::queue) durable: OpIndex,
    persistence: Persistence,
    visibility: Visibility,
    /// How many batches of messages went to the disk.
    pub(in crate::queue) writes: u64,
    /// What may be handed out once an op is visible.
    hidden: VecDeque<HiddenBatch>,
    /// Answers to publishers that wait for an op to be visible.
    until_visible: VecDeque<(OpIndex, Confirm)>,
    /// Answers to publishers that wait for an op to be durable.
    until_durable: VecDeque<(OpIndex, Confirm)>,
}

/// Messages that are not to be seen yet.
#[derive(Debug)]
struct HiddenBatch {
    op: OpIndex,
    /// Up to which position of which priority.
    priority: u8,
    end: u64,
    /// Their numbers, which go on from those of the hidden ones before them.
    numbers: Range<u64>,
    /// When the first of them expires.
    first_expiry: Option<Timestamp>,
    /// Whether nothing is handed out before they may be.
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
            hidden: VecDeque::new(),
            until_visible: VecDeque::new(),
            until_durable: VecDeque::new(),
        }
    }

    /// Keeps answers until the last op is durable or visible.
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

    /// Keeps answers until an op is durable that was emitted before.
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

    /// When messages may be delivered from now on.
    pub(in crate::queue) fn set_visibility(&mut self, visibility: Visibility) {
        self.visibility = visibility;
    }

    /// Tells whoever still waits no.
    pub(in crate::queue) fn refuse_all(&mut self, fx: &mut Effects) {
        let waiting = self.until_visible.drain(..).chain(self.until_durable.drain(..));
        let refused =
            waiting.map(|(_, settled)| Confirm { outcome: ConfirmOutcome::Rejected, ..settled });
        fx.settled.extend(refused);
    }

    /// Notes what an op publishes that is not to be seen yet.
    fn hide(&mut self, index: OpIndex, op: &Op) {
        if let Op::Publish { first, block, .. } = op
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

    /// Gives every answer that waits.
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
    /// Says whether somebody keeps the ops from now on. Whatever waited for the log is released.
    pub fn set_log(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let before = match log {
            LogMode::Memory => self.log.take(),
            LogMode::Kept { next, keep: persistence, shown: visibility } => {
                let visibility =
                    if self.is_stream() { Visibility::WhenVisible } else { visibility };
                self.log.replace(Box::new(LogState::new(next, persistence, visibility)))
            }
        };
        if let Some(before) = before {
            before.settle_all(fx);
        }
        for level in &mut self.levels {
            level.make_visible(level.next());
        }
        self.assign(now, fx);
    }

    /// The number of the last op that was emitted; `None` without a log.
    #[must_use]
    pub fn last_op(&self) -> Option<OpIndex> {
        self.log.as_ref().map(|log| OpIndex(log.next.0 - 1))
    }

    /// Whether messages that come may not be handed out before [`Self::mark_visible`] says so.
    pub(in crate::queue) fn hides_new(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.visibility == Visibility::WhenVisible)
    }

    /// How many messages have come that may not be handed out yet.
    pub(in crate::queue) fn n_hidden(&self) -> u64 {
        let ends = self.log.as_ref().and_then(|log| log.hidden.front().zip(log.hidden.back()));
        ends.map_or(0, |(first, last)| last.numbers.end - first.numbers.start)
    }

    /// Whether there are messages of ops up to `upto` that may not be handed out yet, because other copies might not have them.
    #[must_use]
    pub fn has_hidden_messages(&self, upto: OpIndex) -> bool {
        let first = self.log.as_ref().and_then(|log| log.hidden.front());
        first.is_some_and(|hidden| hidden.op <= upto)
    }

    /// Whether some of those may be more urgent than what can be handed out.
    #[must_use]
    pub fn may_hide_higher_priority(&self, upto: OpIndex) -> bool {
        self.levels.len() > 1 && self.has_hidden_messages(upto)
    }

    /// The first consumer has come. It is to have all that was published before it by priority, so it waits until all is visible.
    pub(in crate::queue) fn wait_for_hidden(&mut self) {
        if let (Some(log), Some(_)) = (&mut self.log, self.settings.max_priority) {
            log.hidden.iter_mut().for_each(|hidden| hidden.blocks_delivery = true);
        }
    }

    /// Whether it still does.
    pub(in crate::queue) fn waits_for_hidden(&self) -> bool {
        self.log
            .as_ref()
            .and_then(|log| log.hidden.front())
            .is_some_and(|hidden| hidden.blocks_delivery)
    }

    /// The ops up to `upto` may be acted upon: their messages may be delivered, and publishers of
    /// transient messages are answered.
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
        // What was awaited, and was not taken after all.
        self.drop_excess(fx);
    }

    /// The ops up to `upto` survive: publishers of persistent messages are answered, and readers of
    /// a stream are shown what they published.
    pub fn mark_durable(&mut self, upto: OpIndex, now: Timestamp, fx: &mut Effects) {
        if let Some(log) = &mut self.log {
            log.durable = log.durable.max(upto);
            release(&mut log.until_durable, upto, fx);
        }
        if self.is_stream() {
            self.mark_visible(upto, now, fx);
        }
    }

    /// The one door through which what the queue holds changes.
    pub(in crate::queue) fn emit(&mut self, op: Op, fx: &mut Effects) {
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
        fx.ops.push(LoggedOp { index, op, trace: footprint });
    }

    /// Whether messages are kept whatever their `delivery_mode`. With other copies they are, or one that has started again
    /// would be in sync without them.
    pub(in crate::queue) fn persists_all(&self) -> bool {
        self.log
            .as_ref()
            .is_some_and(|log| self.replica.is_replicated || log.persistence == Persistence::All)
    }

    /// Applies an op that another copy of this queue emitted: for mirrors. Changes what the queue
    /// holds and its counters, and nothing else. What it publishes is hidden until it is visible.
    pub fn apply(&mut self, index: OpIndex, op: Op) {
        if let Some(log) = &mut self.log {
            log.next = log.next.max(OpIndex(index.0 + 1));
            log.hide(index, &op);
        }
        if let Some(seen) = &mut self.dedup {
            seen.note_replicated(&op);
        }
        self.execute(index, op);
    }

    /// The ops up to this number are taken: by what stands in the log of a replicated queue and is none of its own.
    pub fn skip_op(&mut self, index: OpIndex) {
        if let Some(log) = &mut self.log {
            log.next = log.next.max(OpIndex(index.0 + 1));
        }
    }

    /// Lets the next message of a priority have this position: for a queue that is made again from
    /// what was stored of it. Positions that no op fills are those of messages long done.
    pub fn skip_to(&mut self, next: Seq) {
        self.level_for(next.level()).skip_to(next.index());
    }

    /// Takes all that the queue holds for delivered before: after a restart or when another node
    /// begins to lead it, nobody knows what was.
    pub fn mark_all_redelivered(&mut self) {
        self.levels.iter_mut().for_each(Level::mark_all_redelivered);
    }

    /// Carries an op out; gives a block back that was copied, and says what the disk is to know.
    fn execute(&mut self, index: OpIndex, op: Op) -> (Option<Arc<Block>>, DiskFootprint) {
        let mut footprint = DiskFootprint::None;
        match op {
            Op::Publish { first, at, block } => {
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
                let hidden = self.hides_new();
                let level = self.level_for(first.level());
                debug_assert!(first.index() >= level.next(), "ops applied out of order");
                let bytes = block.total_bytes() as u64;
                level.skip_to(first.index());
                let copied = level.append(block, at, index.0);
                if !hidden {
                    level.make_visible(level.next());
                }
                if let (Some(segments), Some(settings)) = (&mut self.stream, &self.settings.stream)
                {
                    segments.appended(first.index(), bytes, at, settings.segment_bytes);
                }
                return (copied, footprint);
            }
            Op::Ack(ranges) => {
                for range in ranges {
                    self.stats.finished += self.finish(range, &mut footprint);
                }
            }
            Op::Drop { range, reason } => {
                let n = self.finish(range, &mut footprint);
                *self.dropped_counter(reason) += n;
                if let Some(segments) =
                    self.stream.as_mut().filter(|_| reason == DropReason::Truncated)
                {
                    segments.truncated(range.end().index());
                }
            }
            Op::Return { range, from } => {
                if let Some(at) = self.level_index(range.first.level()) {
                    let level = &mut self.levels[at];
                    let marks = level.marks.get_or_insert_default();
                    marks.count_return(positions(range), from);
                    footprint = level.footprint(positions(range));
                }
            }
            Op::Die { range, reason } => {
                footprint = self.footprint(range);
                self.execute_die(range, reason);
            }
            Op::Delay { range, until } => {
                footprint = self.footprint(range);
                self.execute_delay(range, until);
            }
            Op::Remember(keys) => {
                footprint = DiskFootprint::Log;
                if let Some(seen) = &mut self.dedup {
                    seen.remember_all(index, &keys);
                }
            }
            Op::Purge(ranges) => {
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

    /// Marks messages as done, wherever they were, and says how many were not done before.
    fn finish(&mut self, range: SeqRange, footprint: &mut DiskFootprint) -> u64 {
        let Some(at) = self.level_index(range.first.level()) else { return 0 };
        self.forget_due(at, &positions(range));
        let done = self.levels[at].finish(positions(range));
        self.latency.on_left(range);
        *footprint = (*footprint).max(done.footprint);
        self.ready -= done.ready;
        self.unacked -= done.outstanding;
        self.note_parked_finished(range, done.dead, done.delayed);
        if let Some(seen) = &mut self.dedup {
            seen.finished(range);
        }
        done.ready.n + done.outstanding.n + done.dead.n + done.delayed.n
    }

    /// What the disk holds of some messages.
    fn footprint(&self, range: SeqRange) -> DiskFootprint {
        let at = self.level_index(range.first.level());
        at.map(|at| self.levels[at].footprint(positions(range))).unwrap_or_default()
    }
}
