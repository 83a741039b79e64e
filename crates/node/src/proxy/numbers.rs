//! Keeps the publish numbers of a session growing when a non-durable queue disappears from this node and comes back.
//!
//! That happens when the queue's node is fenced and taken back. That node still has the session: if the numbers began at 1
//! again, it would take new publishes for resends, and confirm and discard them.

use std::sync::atomic::{AtomicU64, Ordering};

use leveret_engine::QueueId;

use super::producer::Producer;

/// A number above all that dropped sessions with non-durable queues have used.
#[derive(Default)]
pub(super) struct PublishNumbers(AtomicU64);

impl PublishNumbers {
    /// A session is dropped without its leader being told.
    pub(super) fn retire(&self, queue: QueueId, publisher: &Producer) {
        if queue.is_transient() {
            self.0.fetch_max(publisher.next, Ordering::Relaxed);
        }
    }

    /// Sets the first number of a new session.
    pub(super) fn begin(&self, queue: QueueId, mut publisher: Producer) -> Producer {
        if queue.is_transient() {
            publisher.next = publisher.next.max(self.0.load(Ordering::Relaxed));
        }
        publisher
    }
}
