//! Removes messages without an ack, and reports those that are lost.

use super::{Log, Observer};
use crate::drops::{DropCause, DropDetail, DroppedRuns};
use crate::ids::{Seq, SeqRange};
use crate::queue::deaths;
use crate::queue::deaths::DeadLetterRoute;
use crate::queue::effects::Effects;
use crate::queue::stats::Discarded;
use crate::queue::storage::ops::{DropReason, QueueOp};
use crate::time::Timestamp;
use std::ops::Range;

impl Log {
    /// Purges the `n` messages in `ranges`, and returns `n`.
    pub(in crate::queue) fn emit_purge(
        &mut self,
        n: u64,
        ranges: Vec<SeqRange>,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) -> u64 {
        if n > 0 {
            self.report_dropped(DropCause::Purged, n, &ranges, fx);
            self.emit(QueueOp::Purge(ranges.into()), fx, observer);
        }
        n
    }

    /// Removes messages, and dead-letters them if configured. Those must be in memory.
    pub(in crate::queue) fn discard_now(
        &mut self,
        at: usize,
        range: Range<u64>,
        reason: DropReason,
        fx: &mut Effects,
        observer: &mut impl Observer,
    ) {
        if !self.dead_letters(reason) {
            deaths::count_dropped(&self.settings, range.end - range.start, reason, fx);
            self.report_drop_op(reason, self.messages.seq_range(at, &range), fx);
        } else if let Some(route) = DeadLetterRoute::of(&self.identity, &self.settings) {
            deaths::count(&self.settings, range.end - range.start, reason, fx);
            route.send(&self.messages[at], range.clone(), reason, fx);
        }
        let range = self.messages.seq_range(at, &range);
        self.emit(QueueOp::Drop { range, reason }, fx, observer);
    }

    /// Reports `n` messages as dropped. The queue of a recent-history exchange reports nothing: it
    /// holds copies of messages that were routed.
    pub(crate) fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        self.identity.report_drop(cause, n, fx);
    }

    /// Reports that the parked letter at `position` is dropped. Call it before the letter leaves.
    pub fn report_dropped_letter(&mut self, position: Seq, cause: DropCause, fx: &mut Effects) {
        self.report_dropped(cause, 1, &[SeqRange { first: position, n: 1 }], fx);
    }

    /// Reports that `n` messages are lost with the queue. Parked dead letters may be among them,
    /// but are not collected, because others of them are still being routed.
    pub fn report_deleted(&mut self, cause: DropCause, n: u64, fx: &mut Effects) {
        if n > 0 {
            self.report_dropped(cause, n, &self.ranges_without_letters(), fx);
        }
    }

    /// Returns all messages but the parked dead letters.
    pub(in crate::queue) fn ranges_without_letters(&self) -> Vec<SeqRange> {
        self.messages.ranges(|level| {
            let mut live = level.live_ranges();
            for (_, range) in level.marks.iter().flat_map(|marks| marks.dead()) {
                live.remove(range);
            }
            Vec::from_iter(live.iter())
        })
    }

    /// Sets how many dropped messages are collected. Unless that is none, the caller must call
    /// [`Self::take_dropped`] before it releases the queue.
    #[inline]
    pub fn set_drop_detail(&mut self, detail: DropDetail) {
        self.drop_detail = detail;
    }

    /// Takes the dropped messages that were collected since the last call, if there are any.
    #[inline]
    pub fn take_dropped(&mut self) -> Option<DroppedRuns> {
        self.discards.take_runs()
    }

    /// Reports the `n` messages in `ranges` as dropped, and collects those that are in memory.
    fn report_dropped(&mut self, cause: DropCause, n: u64, ranges: &[SeqRange], fx: &mut Effects) {
        self.report_drop(cause, n, fx);
        if self.identity.reports_drops() {
            self.discards.share(self.drop_detail, cause, &self.messages, ranges);
        }
    }

    /// Reports messages that leave by a drop op and are not dead-lettered.
    pub(in crate::queue) fn report_drop_op(
        &mut self,
        reason: DropReason,
        range: SeqRange,
        fx: &mut Effects,
    ) {
        // The deletion of a queue has reported all its messages, unacknowledged ones included.
        if let Some(cause) = DropCause::of_op(reason)
            && !self.is_closed
        {
            self.report_dropped(cause, range.n.into(), &[range], fx);
        }
    }

    /// Returns the counters of messages that were dropped, purged or refused.
    #[must_use]
    pub(crate) fn discarded(&self) -> Discarded {
        self.discards.counts()
    }

    /// Records that `n` of the queue's dead letters have reached no target.
    pub fn note_lost_letters(&mut self, cause: DropCause, n: u64, now: Timestamp) {
        self.discards.troubles_mut().note_lost_letters(cause, n, now);
    }

    /// Records that a dead letter stays because it has no target. Returns whether that is news.
    pub fn note_held_letter(&mut self, cause: DropCause, now: Timestamp) -> bool {
        self.discards.troubles_mut().note_held_letter(cause, now)
    }
}
