//! Redelivery order in quorum queues: requeued messages go first, in the order of their requeueing
//! and regardless of priority.
//!
//! Positions do not record that order, so the leader tracks it here. It is not replicated: a new
//! leader delivers by position. So does a queue with message groups.
// rabbitmq: seen with 4.3

use crate::ids::{Seq, SeqRange};
use crate::queue::storage::level::Level;
use crate::queue::{Queue, positions};
use std::ops::Range;

impl Queue {
    /// Records that these messages were requeued and are ready.
    pub(in crate::queue) fn note_requeued(&mut self, range: SeqRange) {
        if self.has_groups() {
            return self.release_in_groups(range);
        }
        if !self.settings.quorum_consumers {
            return;
        }
        let requeue_order = self.requeue_order.get_or_insert_default();
        match requeue_order.back_mut() {
            Some(last) if last.end() == range.first => last.n += range.n,
            _ => requeue_order.push_back(range),
        }
    }

    /// Returns the level index and positions of the messages to deliver next. `head` selects the
    /// first range of a level.
    pub(in crate::queue) fn next_to_deliver(
        &mut self,
        head: fn(&Level) -> Option<Range<u64>>,
    ) -> Option<(usize, Range<u64>)> {
        self.first_requeued().or_else(|| {
            let mut levels = self.levels.iter().enumerate();
            levels.find_map(|(at, level)| Some((at, head(level)?)))
        })
    }

    /// Returns the level index and positions of the earliest requeued messages that are still
    /// ready.
    fn first_requeued(&mut self) -> Option<(usize, Range<u64>)> {
        while let Some(first) = self.requeue_order.as_ref()?.front().copied() {
            let at = self.level_index(first.first.level());
            let ready = at.and_then(|at| self.levels[at].first_ready(positions(first)));
            if let Some((at, ready)) = at.zip(ready) {
                return Some((at, ready));
            }
            self.requeue_order.as_mut()?.pop_front();
        }
        None
    }

    /// Records that `n` messages starting at `first` are no longer ready. If they are requeued
    /// again, they go behind the other requeued messages.
    pub(super) fn note_reassigned(&mut self, first: Seq, n: u32) {
        let Some(requeue_order) = &mut self.requeue_order else { return };
        let Some(front) = requeue_order.front_mut() else { return };
        let end = first.plus(n.into());
        if !(front.first..front.end()).contains(&first) {
            return;
        }
        front.n = (front.end().index() - end.index()) as u32;
        front.first = end;
        if front.n == 0 {
            requeue_order.pop_front();
        }
    }
}
