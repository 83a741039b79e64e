//! Keeps a producer's publish numbers increasing when a transient queue disappears from this node
//! and reappears.
//!
//! That happens when the queue's node is fenced and then unfenced. That node still has the
//! producer's state: if numbers restarted at 1, it would mistake new publishes for resends, and
//! confirm and discard them.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_engine::QueueId;

use super::producer::Producer;

/// A number above all those used by dropped producers of transient queues.
#[derive(Default)]
pub(super) struct PublishNumbers(AtomicU64);

impl PublishNumbers {
    /// Records a producer that is dropped without notifying its leader.
    pub(super) fn retire(&self, queue: QueueId, producer: &Producer) {
        if queue.is_transient() {
            self.0.fetch_max(producer.next, Ordering::Relaxed);
        }
    }

    /// Sets the first publish number of a new producer.
    pub(super) fn begin(&self, queue: QueueId, mut producer: Producer) -> Producer {
        if queue.is_transient() {
            producer.next = producer.next.max(self.0.load(Ordering::Relaxed));
        }
        producer
    }
}
