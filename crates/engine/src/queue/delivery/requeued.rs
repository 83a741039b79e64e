//! What came back to a quorum queue goes out before everything else, whatever its priority, in the order in which it
//! came back. Positions say where messages belong, not when they came back, so that is remembered here; a copy of the
//! queue that begins to lead does not know it and hands out by position.
// rabbitmq: seen with 4.3

use crate::ids::{Seq, SeqRange};
use crate::queue::storage::level::Level;
use crate::queue::{Queue, positions};
use std::ops::Range;

impl Queue {
    /// Notes that messages came back and are ready.
    pub(in crate::queue) fn note_requeued(&mut self, range: SeqRange) {
        if !self.settings.quorum_consumers {
            return;
        }
        let requeue_order = self.requeue_order.get_or_insert_default();
        match requeue_order.back_mut() {
            Some(last) if last.end() == range.first => last.n += range.n,
            _ => requeue_order.push_back(range),
        }
    }

    /// What goes out before all else: the index of its level and its positions. `head` is what is first in a level.
    pub(in crate::queue) fn next_to_deliver(
        &mut self,
        head: fn(&Level) -> Option<Range<u64>>,
    ) -> Option<(usize, Range<u64>)> {
        self.first_requeued().or_else(|| {
            let mut levels = self.levels.iter().enumerate();
            levels.find_map(|(at, level)| Some((at, head(level)?)))
        })
    }

    /// The index of their level and the positions of those that came back first and are still ready.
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

    /// Notes that `n` messages from `first` on are no longer ready: they may come back once more, behind the others.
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
