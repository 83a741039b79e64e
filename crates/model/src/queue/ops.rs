//! The parts of a queue's ops that also appear in deliveries, statistics and peer frames.

use serde::{Deserialize, Serialize};

/// The index of an op in its queue's log, starting at 1.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct OpIndex(pub u64);

/// Why a delivery was returned to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnCause {
    /// The consumer requeued it without a failure.
    Consumer,
    /// The delivery failed: it was rejected, or its channel closed.
    Failure,
    /// A delivery failed in the queue from which the message was dead-lettered.
    OtherQueue,
}

/// How often a message was returned, in a queue that counts deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReturnCounts {
    /// All returns to this queue.
    pub all: u32,
    /// Failed deliveries, here or in the queues it was dead-lettered from. The delivery limit
    /// applies only to the former.
    pub failed: u32,
}

impl ReturnCounts {
    /// Counts one more return.
    #[doc(hidden)]
    #[inline]
    pub fn count(&mut self, from: ReturnCause) {
        self.all = self.all.saturating_add(u32::from(from != ReturnCause::OtherQueue));
        self.failed = self.failed.saturating_add(u32::from(from != ReturnCause::Consumer));
    }
}
