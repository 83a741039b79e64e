//! What a queue gives up while the node's queues together hold too much memory: its read-ahead, and
//! the messages that it keeps in memory for consumers that do not take them.

use super::Queue;
use crate::queue::delivery::consumers::{Consumer, Consumers};
use crate::queue::effects::Effects;
use crate::time::Timestamp;

#[doc(hidden)]
impl Queue {
    /// Sets whether the node is short of memory. The queue then loads one block at a time, and
    /// paging evicts its head unless a consumer waits for it.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        self.disk.set_short_of_memory(is_short);
    }

    /// Takes the assigned messages back from the consumers that have asked for none since the
    /// previous call, so that paging can evict them. Such a consumer is served again when it asks.
    ///
    /// Returns whether this call or the next may leave more for paging.
    pub fn review_stalled_consumers(&mut self, now: Timestamp, fx: &mut Effects) -> bool {
        let Some(consumers) = &mut self.consumers else { return false };
        let stalled = consumers.review_paces();
        if stalled.is_empty() {
            return consumers.any_watched();
        }
        if !self.is_stream() {
            self.unassign(&stalled);
            if let Some(consumers) = &mut self.consumers {
                // A single active consumer that was yielding may now have nothing left.
                stalled.into_iter().for_each(|key| consumers.add_to_ring(key));
            }
            self.assign(now, fx);
            self.drop_excess(fx);
            self.expire(now, fx);
        }
        true
    }
}

impl Queue {
    /// Whether the paged-out head stays on disk until a consumer has taken what it is assigned.
    #[inline]
    pub(super) fn defers_load(&self, consumers: &Consumers) -> bool {
        self.disk.is_short_of_memory()
            && self.is_loading()
            && consumers.eligible().all(Consumer::has_assigned)
    }
}
