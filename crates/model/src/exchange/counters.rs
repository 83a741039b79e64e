//! Per-exchange counters of published and routed messages. They are updated once per batch and read
//! on demand.

use crate::ids::QueueId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The monotonic counters of one exchange on one node.
#[derive(Debug, Default)]
pub struct ExchangeCounters {
    name: Arc<str>,
    published: AtomicU64,
    confirmed: AtomicU64,
    routed: AtomicU64,
    returned: AtomicU64,
    dropped: AtomicU64,
    queues: Mutex<ByQueue>,
}

/// The number of messages routed to each queue.
#[derive(Debug, Default)]
struct ByQueue {
    counts: BTreeMap<QueueId, u64>,
    /// The number of entries at which deleted queues are pruned next.
    prune_at: usize,
}

/// The minimum number of entries before deleted queues are pruned.
const PRUNE_THRESHOLD_MIN: usize = 1000;

impl ExchangeCounters {
    /// Creates zeroed counters for an exchange.
    #[must_use]
    pub fn new(name: Arc<str>) -> Self {
        Self { name, ..Self::default() }
    }

    /// Returns the name of the exchange.
    #[must_use]
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Counts published messages, and routed messages once per destination queue.
    pub fn add(&self, published: u64, routed: u64) {
        self.published.fetch_add(published, Ordering::Relaxed);
        self.routed.fetch_add(routed, Ordering::Relaxed);
    }

    /// Counts published messages that reached no queue and were returned or dropped.
    pub fn add_unroutable(&self, returned: u64, dropped: u64) {
        self.returned.fetch_add(returned, Ordering::Relaxed);
        self.dropped.fetch_add(dropped, Ordering::Relaxed);
    }

    /// Counts published messages that were confirmed.
    pub fn add_confirmed(&self, n: u64) {
        self.confirmed.fetch_add(n, Ordering::Relaxed);
    }

    /// Counts routed messages per destination queue.
    pub fn add_by_queue(&self, given: impl Iterator<Item = (QueueId, u64)>) {
        let mut queues = self.by_queue();
        given.for_each(|(queue, n)| *queues.counts.entry(queue).or_default() += n);
    }

    /// Returns the number of published messages.
    #[must_use]
    pub fn published(&self) -> u64 {
        self.published.load(Ordering::Relaxed)
    }

    /// Returns the number of confirmed messages.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Relaxed)
    }

    /// Returns the number of routed messages, counted once per destination queue.
    #[must_use]
    pub fn routed(&self) -> u64 {
        self.routed.load(Ordering::Relaxed)
    }

    /// Returns the number of unroutable messages that were returned.
    #[must_use]
    pub fn returned(&self) -> u64 {
        self.returned.load(Ordering::Relaxed)
    }

    /// Returns the number of unroutable messages that were dropped.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the routed messages per queue. The list may include deleted queues.
    #[must_use]
    pub fn routed_by_queue(&self) -> Vec<(QueueId, u64)> {
        self.by_queue().counts.iter().map(|(queue, n)| (*queue, *n)).collect()
    }

    /// Returns the messages routed to one queue, if there are any.
    #[doc(hidden)]
    #[must_use]
    pub fn routed_to(&self, queue: QueueId) -> Option<u64> {
        self.by_queue().counts.get(&queue).copied()
    }

    /// Prunes deleted queues once the map has grown large. Call this periodically, because RPC
    /// replies can go to a new queue each time.
    pub fn forget_queues(&self, is_there: impl Fn(QueueId) -> bool) {
        let mut queues = self.by_queue();
        if queues.counts.len() >= queues.prune_at.max(PRUNE_THRESHOLD_MIN) {
            queues.counts.retain(|queue, _| is_there(*queue));
            queues.prune_at = 2 * queues.counts.len();
        }
    }

    fn by_queue(&self) -> MutexGuard<'_, ByQueue> {
        // A panic cannot leave the map inconsistent, so poisoning is ignored.
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_queues_are_pruned_at_the_threshold() {
        let counters = ExchangeCounters::default();
        let n = PRUNE_THRESHOLD_MIN as u64;
        let give = |queues: std::ops::Range<u64>| {
            counters.add_by_queue(queues.map(|queue| (QueueId(queue), 1)));
        };
        give(0..n - 1);
        counters.forget_queues(|_| false);
        assert_eq!(counters.routed_by_queue().len() as u64, n - 1, "below the pruning threshold");
        give(1..n);
        counters.forget_queues(|queue| queue.0 < 2);
        assert_eq!(counters.routed_by_queue(), [(QueueId(0), 1), (QueueId(1), 2)]);
    }
}
