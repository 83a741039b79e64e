//! Removes chosen messages from anywhere in a queue, and leaves the others as they are.
//!
//! A message that is being copied to another queue is *held*, so that no consumer, expiry or second
//! copier takes it meanwhile. It counts as unacknowledged, but no client can settle it. A hold is
//! not replicated, and ends with the leader's term.
//!
//! ```text
//!  ready ──hold──▶ held ──remove_held──▶ done
//!    ▲              │
//!    └─release_held─┘
//! ```

use super::failover::ConsumerWait;
use crate::drops::DropCause;
use crate::ids::{Seq, SeqRange};
use crate::queue::storage::level::Level;
use crate::queue::{Effects, Queue, QueueOp, seq_range};
use crate::seq::RangeSet;
use crate::time::Timestamp;
use std::ops::Range;

impl Queue {
    /// Whether [`Self::hold`] and [`Self::delete_chosen`] take effect. They do not in a stream, nor
    /// while the messages of a missing consumer may count as ready.
    #[must_use]
    pub fn can_remove_chosen(&self) -> bool {
        self.replica.delivery_enabled
            && self.consumer_wait != ConsumerWait::HoldDeliveries
            && !self.is_stream()
    }

    /// Holds those of the `chosen` messages that are ready, and returns their positions in
    /// ascending order.
    pub fn hold(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> Vec<Seq> {
        if !self.can_remove_chosen() {
            return Vec::new();
        }
        let mut held = Vec::new();
        for (at, range) in self.parts(chosen, first_deliverable) {
            let level = &mut self.levels[at];
            let amount = level.amount(range.clone());
            level.assign(range.clone());
            level.marks.get_or_insert_default().held.insert(range.clone());
            let range = seq_range(level.priority, &range);
            held.extend((0..range.n).map(|n| range.first.plus(n.into())));
            self.withhold_in_groups(range);
            self.count_assigned(amount, false);
        }
        self.serve_new_head(now, fx);
        held
    }

    /// Returns held messages to their positions. That counts as neither a delivery nor a requeue.
    pub fn release_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) {
        let parts = self.parts(chosen, first_held);
        if parts.is_empty() {
            return;
        }
        for (at, range) in parts {
            let level = &mut self.levels[at];
            let amount = level.amount(range.clone());
            level.marks.get_or_insert_default().held.remove(range.clone());
            let released = seq_range(level.priority, &range);
            level.give_back(range);
            self.release_in_groups(released);
            self.unacked -= amount;
            self.ready += amount;
        }
        self.drop_excess(fx);
        self.serve_new_head(now, fx);
    }

    /// Acknowledges held messages, and those whose hold has ended with a pause and that are still
    /// ready. Returns their number.
    pub fn remove_held(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        if !self.replica.is_leader || self.closed || self.is_stream() {
            return 0;
        }
        let parts = [self.parts(chosen, first_held), self.parts(chosen, first_deliverable)];
        let (ranges, n) = self.seq_ranges(&parts.concat());
        if n > 0 {
            self.stats.acked += n;
            self.expire_keys(&ranges, now, fx);
            self.emit(QueueOp::Ack(ranges.into()), fx);
            // The look-ahead may not have reached these messages.
            self.block_groups_until_durable();
            self.serve_new_head(now, fx);
        }
        n
    }

    /// Purges those of the `chosen` messages that are ready or wait for a delayed retry, and
    /// returns their number.
    pub fn delete_chosen(&mut self, chosen: &[Seq], now: Timestamp, fx: &mut Effects) -> u64 {
        if !self.can_remove_chosen() {
            return 0;
        }
        let mut parts = self.parts(chosen, first_deliverable);
        if self.n_delayed_retries() > 0 {
            parts.extend(self.parts(chosen, first_delayed));
        }
        let (ranges, n) = self.seq_ranges(&parts);
        if n > 0 {
            self.report_drop(DropCause::Purged, n, fx);
            self.emit(QueueOp::Purge(ranges.into()), fx);
            self.serve_new_head(now, fx);
        }
        n
    }

    fn serve_new_head(&mut self, now: Timestamp, fx: &mut Effects) {
        self.expire(now, fx);
        self.assign(now, fx);
    }

    /// Returns the level index and positions of each part of `chosen` that `first` finds.
    fn parts(
        &self,
        chosen: &[Seq],
        first: fn(&Level, Range<u64>) -> Option<Range<u64>>,
    ) -> Vec<(usize, Range<u64>)> {
        let mut runs = RangeSet::new();
        for run in chosen.chunk_by(|one, next| one.0.checked_add(1) == Some(next.0)) {
            runs.insert(run[0].0..run[0].0.saturating_add(run.len() as u64));
        }
        let mut parts = Vec::new();
        for run in runs.iter() {
            let start = Seq(run.start);
            let Some(at) = self.level_index(start.level()) else { continue };
            let mut left = start.index()..start.index() + (run.end - run.start);
            while let Some(part) = first(&self.levels[at], left.clone()) {
                left.start = part.end;
                parts.push((at, part));
            }
        }
        parts
    }

    /// Converts parts to the ranges of an op, and counts their messages.
    fn seq_ranges(&self, parts: &[(usize, Range<u64>)]) -> (Vec<SeqRange>, u64) {
        let ranges = parts.iter().map(|(at, range)| seq_range(self.levels[*at].priority, range));
        (ranges.collect(), parts.iter().map(|(_, range)| range.end - range.start).sum())
    }
}

fn first_deliverable(level: &Level, range: Range<u64>) -> Option<Range<u64>> {
    level.first_ready(range.start..range.end.min(level.visible()))
}

fn first_delayed(level: &Level, range: Range<u64>) -> Option<Range<u64>> {
    level.first_delayed(&range).map(|(at, _)| at..at + 1)
}

fn first_held(level: &Level, mut range: Range<u64>) -> Option<Range<u64>> {
    let held = &level.marks.as_ref()?.held;
    while !range.is_empty() {
        match held.leading_run(range.clone()) {
            (end, true) => return Some(range.start..end),
            (end, false) => range.start = end,
        }
    }
    None
}
