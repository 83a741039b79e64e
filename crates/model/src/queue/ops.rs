//! The parts of a queue's ops that also appear in deliveries, statistics and peer frames.

use crate::dead_letter::DeathReason;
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

/// Why a message left its queue without an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// It exceeded the delivery limit.
    DeliveryLimit,
    /// Its TTL ran out.
    Expired,
    /// Its chunk is corrupt or missing.
    Lost,
    /// The queue exceeded a length limit.
    MaxLength,
    /// Its delay ended and the delayed message exchange routed it.
    Passed,
    /// A consumer rejected it.
    Rejected,
    /// The stream's size or age retention removed it.
    Truncated,
}

impl DropReason {
    /// Returns the dead-letter reason, or `None` if such a message is never dead-lettered.
    #[must_use]
    pub fn death(self) -> Option<DeathReason> {
        match self {
            Self::DeliveryLimit => Some(DeathReason::DeliveryLimit),
            Self::Expired => Some(DeathReason::Expired),
            Self::Lost | Self::Passed | Self::Truncated => None,
            Self::MaxLength => Some(DeathReason::MaxLength),
            Self::Rejected => Some(DeathReason::Rejected),
        }
    }
}
