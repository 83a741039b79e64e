//! Numbers and collects a queue's ops, and defers deliveries and publisher confirms until their ops
//! are visible or durable.
//!
//! An op is *visible* once it is replicated far enough for its messages to be delivered, and
//! *durable* once it survives a crash. The node decides both and reports them through
//! [`Queue::mark_visible`] and [`Queue::mark_durable`].
//!
//! Crashes can still lose a visible op, and its [`SendId`]s with it, so that a repeat would pass as
//! a new message. A batch with a client's id is therefore *withheld* until its op is durable, and
//! so are the batches behind it.

use super::messages::Messages;
use super::ops::{EmittedOp, LogMode, OpIndex, Persistence, QueueOp, Visibility};
use crate::block::Block;
use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::queue::effects::{Confirm, ConfirmOutcome, Effects};
use crate::queue::features::expiry::first_expiry;
use crate::queue::replica::Replica;
use crate::record::send_id::SendId;
use crate::time::Timestamp;
use std::collections::VecDeque;
use std::ops::Range;

/// The log of a queue. It is empty unless ops are stored or replicated.
#[derive(Debug, Default)]
pub(in crate::queue) struct OpLog(Option<Box<LogState>>);

/// The state of a queue whose ops are stored or replicated.
#[derive(Debug)]
struct LogState {
    next: OpIndex,
    /// The last op that was marked as visible.
    visible: OpIndex,
    /// The last durable op.
    durable: OpIndex,
    /// The last op that a lookup or the confirm of a duplicate waits for. It can be an ack.
    awaited: OpIndex,
    persistence: Persistence,
    visibility: Visibility,
    /// Whether messages that were published as transient ones may be in no checkpoint yet.
    has_unsaved: bool,
    /// The number of batches with persistent messages.
    writes: u64,
    /// The ops that the node has not taken yet.
    emitted: Vec<EmittedOp>,
    /// Published batches that may not be delivered until their op is visible.
    hidden: VecDeque<HiddenBatch>,
    /// Publisher confirms that wait for an op to be visible.
    until_visible: VecDeque<(OpIndex, Confirm)>,
    /// Publisher confirms that wait for an op to be durable.
    until_durable: VecDeque<(OpIndex, Confirm)>,
}

/// A published batch that is not yet visible, or is withheld.
#[derive(Debug)]
struct HiddenBatch {
    op: OpIndex,
    /// The position after its last message.
    end: Seq,
    /// A running count of hidden messages, continued from the previous batch.
    numbers: Range<u64>,
    /// The earliest expiry in the batch.
    first_expiry: Option<Timestamp>,
    /// Whether all delivery waits until this batch is visible.
    blocks_delivery: bool,
    /// Whether its op must be durable too.
    must_be_durable: bool,
}

/// Ops.
impl OpLog {
    /// Starts a new log, or none, and releases the confirms that waited for the previous one.
    pub(in crate::queue) fn set_mode(&mut self, mode: LogMode, fx: &mut Effects) {
        let log = match mode {
            LogMode::Memory => None,
            LogMode::Kept { next, keep: persistence, shown: visibility } => {
                Some(Box::new(LogState {
                    next,
                    visible: OpIndex(0),
                    durable: OpIndex(next.0.saturating_sub(1)),
                    awaited: OpIndex(0),
                    persistence,
                    visibility,
                    has_unsaved: false,
                    writes: 0,
                    emitted: self.take_emitted(),
                    hidden: VecDeque::new(),
                    until_visible: VecDeque::new(),
                    until_durable: VecDeque::new(),
                }))
            }
        };
        if let Some(mut before) = std::mem::replace(&mut self.0, log) {
            let all = OpIndex(u64::MAX);
            release(&mut before.until_visible, all, fx);
            release(&mut before.until_durable, all, fx);
        }
    }

    /// Notes that a lookup waits until this op is durable.
    pub(in crate::queue) fn note_awaited(&mut self, op: OpIndex) {
        if let Some(log) = &mut self.0 {
            log.awaited = op;
        }
    }

    #[inline]
    pub(in crate::queue) fn awaited_op(&self) -> Option<OpIndex> {
        let log = self.0.as_ref()?;
        (log.awaited > log.durable).then_some(log.awaited)
    }

    /// Whether ops are stored or replicated.
    pub(in crate::queue) fn is_kept(&self) -> bool {
        self.0.is_some()
    }

    /// Numbers an op that the leader is about to execute. Returns `None` without a log.
    #[inline]
    pub(in crate::queue) fn begin(&mut self, op: &QueueOp) -> Option<OpIndex> {
        let log = self.0.as_mut()?;
        let index = log.next;
        log.next = OpIndex(index.0 + 1);
        log.hide(index, op);
        Some(index)
    }

    /// Adds an op from [`Self::begin`] to those that the node has to take.
    #[inline]
    pub(in crate::queue) fn push(&mut self, emitted: EmittedOp) {
        let Some(log) = &mut self.0 else { unreachable!("no op removes the log") };
        log.emitted.push(emitted);
    }

    /// Notes an op that a follower is about to execute.
    pub(in crate::queue) fn follow(&mut self, index: OpIndex, op: &QueueOp) {
        self.skip(index);
        if let Some(log) = &mut self.0 {
            log.hide(index, op);
        }
    }

    /// Advances the op counter past `index`.
    pub(in crate::queue) fn skip(&mut self, index: OpIndex) {
        if let Some(log) = &mut self.0 {
            log.next = log.next.max(OpIndex(index.0 + 1));
        }
    }

    #[inline]
    pub(in crate::queue) fn emitted(&self) -> &[EmittedOp] {
        self.0.as_ref().map_or(&[], |log| &log.emitted)
    }

    #[inline]
    pub(in crate::queue) fn take_emitted(&mut self) -> Vec<EmittedOp> {
        self.0.as_mut().map(|log| std::mem::take(&mut log.emitted)).unwrap_or_default()
    }

    #[inline]
    pub(in crate::queue) fn swap_emitted(&mut self, ops: &mut Vec<EmittedOp>) {
        if let Some(log) = &mut self.0 {
            std::mem::swap(&mut log.emitted, ops);
        }
    }

    /// Returns the index of the last op, or `None` without a log.
    pub(in crate::queue) fn last(&self) -> Option<OpIndex> {
        self.0.as_ref().map(|log| OpIndex(log.next.0 - 1))
    }

    /// Returns the index of the last durable op, or `None` without a log.
    pub(in crate::queue) fn last_durable(&self) -> Option<OpIndex> {
        self.0.as_ref().map(|log| log.durable)
    }

    /// Whether nothing has to wait for an op to be durable.
    pub(in crate::queue) fn is_durable(&self, op: OpIndex) -> bool {
        self.last_durable().is_none_or(|durable| op <= durable)
    }

    /// Whether all messages are persisted regardless of `delivery_mode`. A replicated queue
    /// persists all, because a restarted replica would otherwise count as in sync without its
    /// transient messages.
    pub(in crate::queue) fn persists_all(&self, replica: &Replica) -> bool {
        self.0
            .as_ref()
            .is_some_and(|log| replica.is_replicated() || log.persistence == Persistence::All)
    }

    pub(in crate::queue) fn set_persistence(&mut self, persistence: Persistence) {
        if let Some(log) = &mut self.0 {
            log.persistence = persistence;
        }
    }

    /// Makes all messages persistent, with effect from the next checkpoint.
    pub(in crate::queue) fn make_persistent(&mut self, messages: &mut Messages) {
        for level in messages.iter_mut() {
            let has_transient = level.make_persistent();
            if let Some(log) = &mut self.0 {
                log.has_unsaved |= has_transient;
            }
        }
    }

    /// Returns whether [`Self::make_persistent`] has found transient messages since the last call.
    pub(in crate::queue) fn take_unsaved(&mut self) -> bool {
        self.0.as_mut().is_some_and(|log| std::mem::take(&mut log.has_unsaved))
    }

    /// Counts a batch with persistent messages.
    pub(in crate::queue) fn count_write(&mut self) {
        if let Some(log) = &mut self.0 {
            log.writes += 1;
        }
    }

    pub(in crate::queue) fn n_writes(&self) -> u64 {
        self.0.as_ref().map_or(0, |log| log.writes)
    }
}

/// Publisher confirms.
impl OpLog {
    /// Sends confirms once the last op is durable, or visible if `durable` is false.
    pub(in crate::queue) fn confirm(
        &mut self,
        answers: impl Iterator<Item = Confirm>,
        durable: bool,
        fx: &mut Effects,
    ) {
        let log = self.0.as_mut().filter(|log| durable || log.visibility != Visibility::AtOnce);
        let Some(log) = log else { return fx.settled.extend(answers) };
        let last = OpIndex(log.next.0 - 1);
        let waiting = if durable { &mut log.until_durable } else { &mut log.until_visible };
        waiting.extend(answers.map(|answer| (last, answer)));
    }

    /// Sends confirms once an earlier op is durable.
    pub(in crate::queue) fn confirm_after(
        &mut self,
        op: OpIndex,
        answers: impl Iterator<Item = Confirm>,
        fx: &mut Effects,
    ) {
        match self.0.as_mut().filter(|log| op > log.durable) {
            Some(log) => {
                log.awaited = log.awaited.max(op);
                log.until_durable.extend(answers.map(|answer| (op, answer)));
            }
            None => fx.settled.extend(answers),
        }
    }

    #[inline]
    pub(in crate::queue) fn has_confirms_until_durable(&self) -> bool {
        self.0.as_ref().is_some_and(|log| !log.until_durable.is_empty())
    }

    /// Nacks all pending publishes.
    pub(in crate::queue) fn refuse_all(&mut self, fx: &mut Effects) {
        let Some(log) = &mut self.0 else { return };
        let waiting = log.until_visible.drain(..).chain(log.until_durable.drain(..));
        let refused =
            waiting.map(|(_, settled)| Confirm { outcome: ConfirmOutcome::Rejected, ..settled });
        fx.settled.extend(refused);
    }

    /// Sends the confirms that waited for the ops up to `upto` to be durable.
    pub(in crate::queue) fn mark_durable(&mut self, upto: OpIndex, fx: &mut Effects) {
        if let Some(log) = &mut self.0 {
            log.durable = log.durable.max(upto);
            release(&mut log.until_durable, upto, fx);
        }
    }
}

/// Hidden messages.
impl OpLog {
    /// Sets when later messages become deliverable.
    pub(in crate::queue) fn set_visibility(&mut self, visibility: Visibility) {
        if let Some(log) = &mut self.0 {
            log.visibility = visibility;
        }
    }

    /// Returns when new messages become deliverable.
    pub(in crate::queue) fn visibility(&self) -> Visibility {
        self.0.as_ref().map_or(Visibility::AtOnce, |log| log.visibility)
    }

    /// Returns the number of hidden messages.
    pub(in crate::queue) fn n_hidden(&self) -> u64 {
        let ends = self.0.as_ref().and_then(|log| log.hidden.front().zip(log.hidden.back()));
        ends.map_or(0, |(first, last)| last.numbers.end - first.numbers.start)
    }

    /// Whether messages of ops up to `upto` are still hidden.
    pub(in crate::queue) fn has_hidden(&self, upto: OpIndex) -> bool {
        self.first_hidden().is_some_and(|hidden| hidden.op <= upto)
    }

    /// Whether messages of ops up to `upto` are hidden although their ops are visible.
    #[inline]
    pub(in crate::queue) fn has_withheld(&self, upto: OpIndex) -> bool {
        self.has_hidden(upto.min(self.last_visible()))
    }

    #[inline]
    pub(in crate::queue) fn last_visible(&self) -> OpIndex {
        self.0.as_ref().map_or(OpIndex(0), |log| log.visible)
    }

    /// Holds delivery until all currently hidden messages are visible.
    pub(in crate::queue) fn wait_for_hidden(&mut self) {
        let Some(log) = &mut self.0 else { return };
        log.hidden.iter_mut().for_each(|hidden| hidden.blocks_delivery = true);
    }

    /// Whether delivery is still held by [`Self::wait_for_hidden`].
    pub(in crate::queue) fn waits_for_hidden(&self) -> bool {
        self.first_hidden().is_some_and(|hidden| hidden.blocks_delivery)
    }

    /// Shows the messages of the ops up to `upto`, and sends the confirms that waited for that.
    /// Withheld messages stay hidden. Returns the earliest expiry among the others.
    pub(in crate::queue) fn mark_visible(
        &mut self,
        upto: OpIndex,
        messages: &mut Messages,
        fx: &mut Effects,
    ) -> Option<Timestamp> {
        let log = self.0.as_mut()?;
        release(&mut log.until_visible, upto, fx);
        log.visible = log.visible.max(upto).min(OpIndex(log.next.0.saturating_sub(1)));
        let durable = if log.visibility == Visibility::AtOnce { upto } else { log.durable };
        let is_due = |batch: &mut HiddenBatch| {
            batch.op <= upto && (!batch.must_be_durable || batch.op <= durable)
        };
        let mut first_expiry = None;
        while let Some(batch) = log.hidden.pop_front_if(is_due) {
            messages.make_visible(batch.end);
            first_expiry = first_expiry.into_iter().chain(batch.first_expiry).min();
        }
        first_expiry
    }

    fn first_hidden(&self) -> Option<&HiddenBatch> {
        self.0.as_ref()?.hidden.front()
    }
}

impl LogState {
    /// Hides the messages of a publish op, if they must wait to be visible.
    fn hide(&mut self, index: OpIndex, op: &QueueOp) {
        if let QueueOp::Publish { first, block, .. } | QueueOp::Refuse { first, block, .. } = op
            && self.visibility == Visibility::WhenVisible
        {
            // No consumer will take refused messages, so they make no room under a length limit.
            let is_ready = matches!(op, QueueOp::Publish { .. });
            let n_ready = if is_ready { block.len() } else { 0 };
            let before = self.hidden.back().map_or(0, |last| last.numbers.end);
            self.hidden.push_back(HiddenBatch {
                op: index,
                end: first.plus(block.len().into()),
                numbers: before..before + u64::from(n_ready),
                blocks_delivery: false,
                must_be_durable: has_client_send_id(block),
                first_expiry: if is_ready { first_expiry(block) } else { None },
            });
        }
    }
}

fn has_client_send_id(block: &Block) -> bool {
    let mut ids = (0..block.len()).filter_map(|at| SendId::of(block.record(at).sections()));
    block.may_have_send_ids() && ids.any(|id| id.moved.is_none())
}

fn release(waiting: &mut VecDeque<(OpIndex, Confirm)>, upto: OpIndex, fx: &mut Effects) {
    while let Some((_, settled)) = waiting.pop_front_if(|(index, _)| *index <= upto) {
        fx.settled.push(settled);
    }
}
