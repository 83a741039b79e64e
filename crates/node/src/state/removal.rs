//! The requests that remove a queue's messages, and when a new leader has to postpone them.

use leveret_engine::view::DeleteConditions;
use leveret_engine::{ConsumerWait, Queue};

/// A request whose outcome depends on all of a queue's messages or consumers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Removal {
    Purge,
    Delete(DeleteConditions),
}

impl Removal {
    /// Returns whether the queue may not know all of its consumers yet, in a way that affects this
    /// request. The messages that such consumers hold count as ready until they resume.
    pub(crate) fn awaits_consumers(self, queue: &Queue) -> bool {
        match (queue.consumer_wait(), self) {
            (ConsumerWait::None, _) | (ConsumerWait::KeepQueue, Self::Purge) => false,
            (ConsumerWait::HoldDeliveries, Self::Purge) => true,
            (wait, Self::Delete(only)) => {
                only.if_unused && queue.counts().consumers == 0
                    || only.if_empty && wait == ConsumerWait::HoldDeliveries
            }
        }
    }
}
