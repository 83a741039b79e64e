//! A queue's gauges and counters. They are plain numbers, updated once per range of messages.

use super::storage::ops::DropReason;
use std::ops::{Add, AddAssign, Sub, SubAssign};

pub use leveret_model::queue::{QueueCounts, QueueResidence, QueueStats};

/// A message count with the total size of the bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) n: u64,
    pub(super) bytes: u64,
}

impl Add for Amount {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self { n: self.n + other.n, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Amount {
    type Output = Self;
    fn sub(self, other: Self) -> Self {
        Self { n: self.n - other.n, bytes: self.bytes - other.bytes }
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Amount {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}

/// Cumulative counters of messages that left a queue without an ack, or were not accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Discarded {
    /// Messages whose TTL ran out.
    pub expired: u64,
    /// Messages dropped by a length limit.
    pub dropped: u64,
    /// Messages that a consumer rejected without requeue.
    pub rejected: u64,
    /// Messages that exceeded the delivery limit.
    pub over_delivery_limit: u64,
    /// Messages lost with an unreadable chunk.
    pub lost: u64,
    /// Messages purged.
    pub purged: u64,
    /// Delayed messages that their exchange routed when they were due.
    pub passed: u64,
    /// Messages removed by stream retention.
    pub truncated: u64,
    /// Messages dropped as duplicates.
    pub duplicates: u64,
    /// Messages refused because the queue was full.
    pub refused: u64,
}

impl Discarded {
    /// Returns the counter of the messages that are dropped for `reason`.
    pub(super) fn counter(&mut self, reason: DropReason) -> &mut u64 {
        match reason {
            DropReason::DeliveryLimit => &mut self.over_delivery_limit,
            DropReason::Expired => &mut self.expired,
            DropReason::Lost => &mut self.lost,
            DropReason::MaxLength => &mut self.dropped,
            DropReason::Passed => &mut self.passed,
            DropReason::Rejected => &mut self.rejected,
            DropReason::Truncated => &mut self.truncated,
        }
    }
}
