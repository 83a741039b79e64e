//! Dead-lettering: builds the message that is published when one is rejected, expires or exceeds a
//! limit. The caller routes it.

mod fate;
#[doc(hidden)]
pub mod forward;
mod hops;
mod origin;
mod republish;
#[cfg(test)]
mod tests;

use crate::amendment;
use crate::annotation::Reason;
use crate::block::Block;
use crate::ids::{QueueId, Seq};
use crate::settings::{DeadLetterStrategy, DeadLetterTarget, QueueKind};
use std::sync::Arc;

pub use crate::death::DeathReason;
#[doc(hidden)]
pub use crate::death::count_deaths;
pub use crate::renamed::dead_letter::*;
#[doc(hidden)]
pub use fate::LetterFate;
pub use origin::{Death, first_death, may_come_from};
pub use republish::Republished;

/// A run of one queue's messages to publish to its dead-letter exchange.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// The block that holds the records.
    pub block: Arc<Block>,
    /// The index of the first record in the block.
    pub first: u32,
    /// The number of records.
    pub n: u32,
    /// Why the messages are dead-lettered.
    pub reason: DeathReason,
    /// The number of failed deliveries not yet recorded in the records. If it is non-zero, the
    /// republished messages are marked as redelivered.
    pub failures: u16,
    /// The vhost of the source queue.
    pub vhost: Arc<str>,
    /// The id of the source queue.
    pub source: QueueId,
    /// The name of the source queue.
    pub queue: Arc<str>,
    /// The dead-letter exchange and routing key.
    pub target: DeadLetterTarget,
    /// The position of the first message, if the source queue has parked the run. The caller must
    /// then report each message's outcome to
    /// `Queue::confirm_dead_letter`.
    pub held_at: Option<Seq>,
}

impl DeadLetter {
    /// Adds the headers of a consumer's reason, if there is one, to a run of one message.
    #[doc(hidden)]
    pub fn with_reason(self, reason: Option<&Reason>) -> Self {
        let Some(reason) = reason else { return self };
        debug_assert_eq!(self.n, 1, "a reason belongs to one message");
        let record = self.block.record(self.first);
        let block = amendment::with_properties(&record, &reason.write_into(record.properties()));
        Self { block: Arc::new(block), first: 0, ..self }
    }

    /// Merges the headers of amendments, if there are any, into a run of one message.
    #[doc(hidden)]
    pub fn with_headers(self, headers: Option<&[u8]>) -> Self {
        let Some(headers) = headers else { return self };
        debug_assert_eq!(self.n, 1, "amended headers belong to one message");
        let block = amendment::with_headers(&self.block.record(self.first), headers);
        Self { block: Arc::new(block), first: 0, ..self }
    }
}

/// A count of dead messages, or of confirmed dead letters, for the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeathCount {
    /// The type of the source queue.
    pub kind: QueueKind,
    /// Why the messages died; `None` counts dead letters that every target has confirmed.
    pub reason: Option<DeathReason>,
    /// The dead-letter strategy; `None` if the queue has no dead-letter exchange.
    pub strategy: Option<DeadLetterStrategy>,
    /// The number of messages.
    pub n: u64,
}
