//! Sets the node's memory limits, and frees what stalled consumers keep in memory.

use leveret_cluster::limits::Limits;
use leveret_engine::Timestamp;
use leveret_frontend::memory::MemoryLimits;

use super::Node;
use crate::state::Turn;

/// The divisor of the budget's total that gives the memory for small incomplete messages.
const UPLOAD_SLOTS_SHARE: usize = 4;

#[doc(hidden)]
impl Node {
    /// Sets the limits of the memory budget, and those that follow from them.
    pub fn set_memory_limits(&self, limits: MemoryLimits) {
        self.state.memory().set_limits(limits);
        let slots = MemoryLimits { total: limits.total / UPLOAD_SLOTS_SHARE, overdraft: 0 };
        self.state.upload_slots().set_limits(slots);
    }

    /// While the queues are short of memory, lets paging evict the messages of consumers that do
    /// not take them. Call it after each [`Self::limit_memory`].
    pub fn review_stalled_consumers(&self, now: Timestamp) {
        if !self.state.shortage().is_review_due(now) {
            return;
        }
        let mut expects_relief = false;
        for cell in self.state.queues().all() {
            let pins_memory = {
                let queue = cell.queue.lock();
                queue.counts().consumers > 0
                    && queue.block_memory() >= Limits::get().paged_bytes_min
            };
            if !pins_memory {
                continue;
            }
            let mut turn = Turn::new(now);
            expects_relief |= self.executor.with_queue(&cell, &mut turn, |queue, fx| {
                queue.set_short_of_memory(true);
                queue.review_stalled_consumers(now, fx)
            });
            self.dispatcher.finish(&mut turn);
        }
        self.state.shortage().note_review(expects_relief, now);
    }
}
