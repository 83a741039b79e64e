//! Redelivery order in quorum queues: requeued messages go first, in the order of their requeueing
//! and regardless of priority.
//!
//! Positions do not record that order, so the leader tracks it here. It is not replicated: a new
//! leader delivers by position. So does a queue with message groups.
// rabbitmq: seen with 4.3

use crate::ids::SeqRange;
use crate::queue::ranges::positions;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::Messages;
use std::collections::VecDeque;
use std::ops::Range;

/// The requeued messages of a quorum queue, in the order of their requeueing.
#[derive(Debug, Default)]
#[expect(clippy::box_collection, reason = "usually absent, and a node may hold very many queues")]
pub(in crate::queue) struct RequeueOrder(Option<Box<VecDeque<SeqRange>>>);

impl RequeueOrder {
    /// Records that these messages were requeued and are ready.
    pub(in crate::queue) fn push(&mut self, range: SeqRange) {
        let order = self.0.get_or_insert_default();
        match order.back_mut() {
            Some(last) if last.end() == range.first => last.n += range.n,
            _ => order.push_back(range),
        }
    }

    /// Records that messages are no longer ready. If they are requeued again, they go behind the
    /// other requeued messages.
    #[inline]
    pub(in crate::queue) fn note_assigned(&mut self, range: SeqRange) {
        let Some(order) = &mut self.0 else { return };
        let Some(front) = order.front_mut().filter(|it| it.contains(range.first)) else { return };
        front.n = (front.end().index() - range.end().index()) as u32;
        front.first = range.end();
        if front.n == 0 {
            order.pop_front();
        }
    }

    pub(in crate::queue) fn clear(&mut self) {
        self.0 = None;
    }

    /// Returns the level index and positions of the messages to deliver next. `head` selects the
    /// first range of a level.
    #[inline]
    pub(in crate::queue) fn next(
        &mut self,
        messages: &Messages,
        head: fn(&Level) -> Option<Range<u64>>,
    ) -> Option<(usize, Range<u64>)> {
        self.first_ready(messages).or_else(|| {
            messages.iter().enumerate().find_map(|(at, level)| Some((at, head(level)?)))
        })
    }

    /// Returns the level index and positions of the earliest requeued messages that are still
    /// ready.
    fn first_ready(&mut self, messages: &Messages) -> Option<(usize, Range<u64>)> {
        while let Some(first) = self.0.as_ref()?.front().copied() {
            let at = messages.index_of(first.first.level());
            let ready = at.and_then(|at| messages[at].first_ready(positions(first)));
            if let Some((at, ready)) = at.zip(ready) {
                return Some((at, ready));
            }
            self.0.as_mut()?.pop_front();
        }
        None
    }
}
