//! Dead letters: a message that left its queue by rejection, expiry or a limit, and the message
//! that is published in its place. Which queues that reaches is decided by whoever routes it.

mod origin;
mod republish;
#[cfg(test)]
mod tests;

use crate::block::Block;
use crate::ids::{QueueId, Seq};
use crate::settings::{DeadLetterStrategy, DeadLetterTarget, QueueKind};
use std::sync::Arc;

pub use crate::renamed::dead_letter::*;
pub use origin::{Death, first_death};
pub use republish::Republished;

/// Messages of one queue that are to be published to its dead-letter exchange.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// Where they are.
    pub block: Arc<Block>,
    /// The first record.
    pub first: u32,
    /// How many records.
    pub n: u32,
    /// Why they left.
    pub reason: DeathReason,
    /// How many deliveries failed, besides those in queues before. If any did, the copies are marked as delivered before.
    pub failures: u16,
    /// The vhost of the queue they left.
    pub vhost: Arc<str>,
    /// The queue they left.
    pub source: QueueId,
    /// Its name.
    pub queue: Arc<str>,
    /// Where they go.
    pub target: DeadLetterTarget,
    /// The position of the first, the others follow, if their queue keeps them until it is told by
    /// [`Queue::confirm_dead_letter`](crate::queue::Queue::confirm_dead_letter) what became of each.
    pub held_at: Option<Seq>,
}

/// Messages that died, or dead letters that have arrived, to be counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeathCount {
    /// The type of the queue they left.
    pub kind: QueueKind,
    /// Why they died; `None` if they are letters that every target has confirmed.
    pub reason: Option<DeathReason>,
    /// How they are published again; `None` if they are not.
    pub strategy: Option<DeadLetterStrategy>,
    /// How many.
    pub n: u64,
}

/// Why a message was dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeathReason {
    /// Returned more often than the delivery limit allows.
    DeliveryLimit,
    /// Its time was up.
    Expired,
    /// The queue was too long.
    MaxLength,
    /// A consumer rejected it without requeue.
    Rejected,
}

impl DeathReason {
    /// Every reason.
    pub const ALL: [Self; 4] =
        [Self::DeliveryLimit, Self::Expired, Self::MaxLength, Self::Rejected];

    /// The word that stands in an `x-death` header.
    // rabbitmq: dead lettering
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DeliveryLimit => "delivery_limit",
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::Rejected => "rejected",
        }
    }
}
