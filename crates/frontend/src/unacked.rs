//! Unacknowledged deliveries, stored as runs of delivery tags.

use leveret_model::{ConsumerId, QueueId, Seq, SeqRange};

use crate::tag_runs::{Run, RunValue, TagRuns};

/// The value of a run of deliveries. Their sequence numbers in the queue are consecutive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The source queue.
    pub queue: QueueId,
    /// The consumer, or `None` for basic.get.
    pub consumer: Option<ConsumerId>,
    /// The sequence number of the first message in its queue.
    pub seq: Seq,
    /// When the acknowledgement times out, in seconds since the Unix epoch; 0 means never.
    pub deadline: u32,
    /// The acknowledgement timeout in milliseconds, for the error text.
    pub timeout_ms: u32,
}

impl RunValue for Delivered {
    #[inline]
    fn advanced(self, n: u32) -> Self {
        Self { seq: self.seq.plus(u64::from(n)), ..self }
    }

    #[inline]
    fn continued_by(self, n: u32, next: Self) -> bool {
        self.advanced(n) == next
    }
}

/// The unacknowledged deliveries of a channel, by delivery tag.
pub type Unacked = TagRuns<Delivered>;

impl Run<Delivered> {
    /// Returns the run's sequence numbers in its queue.
    #[inline]
    #[must_use]
    pub fn range(&self) -> SeqRange {
        SeqRange { first: self.value.seq, n: self.n }
    }
}
