//! The delayed message exchange. A delayed message waits in the exchange's backing queue and is
//! routed when it is due.
//!
//! The backing queue is an ordinary queue, so waiting messages survive a restart and can be paged
//! out. This module reads the header and builds the message that is released.
// rabbitmq: x-delayed-message (community plugin)

mod header;

use super::retained::republish_block;
use crate::block::Block;
use crate::ids::{QueueId, Seq};
use crate::record::Record;
use crate::time::Timestamp;
use leveret_codec::Properties;
use smallvec::SmallVec;
use std::sync::Arc;

pub use crate::renamed::delay::*;

#[doc(hidden)]
pub use header::delay_of;

/// The prefix of a backing queue's name. The exchange name follows it.
pub const PREFIX: &str = crate::names::DELAYED_QUEUE_PREFIX;

/// Returns the name of an exchange's backing queue.
#[must_use]
pub fn queue_name(exchange: &str) -> String {
    format!("{PREFIX}{exchange}")
}

/// A delayed message that is due. The backing queue keeps it until
/// `Queue::confirm_dead_letter` reports that its
/// targets have it.
#[derive(Clone, Debug)]
pub struct DueMessage {
    /// The block that holds the message.
    pub block: Arc<Block>,
    /// The index of its record in the block.
    pub record: u32,
    /// The backing queue.
    pub source: QueueId,
    /// The message's position in the backing queue.
    pub position: Seq,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The exchange that routes the message.
    pub exchange: Arc<str>,
}

impl DueMessage {
    fn record(&self) -> Record<'_> {
        self.block.record(self.record)
    }

    /// Returns the routing key, followed by the keys of the CC and BCC headers.
    #[must_use]
    pub fn routing_keys(&self) -> SmallVec<[&[u8]; 4]> {
        self.record().routing_keys()
    }

    /// Builds the record to publish now. Its `x-delay` header is negated, so that consumers can see
    /// that it was delayed and no exchange delays it again. Its TTL starts now.
    #[must_use]
    pub fn released(&self, now: Timestamp) -> Block {
        let record = self.record();
        let before = Properties::new(record.properties());
        let mut block = republish_block(&record, &header::negated(before), now);
        if record.redelivered() {
            block.mark_redelivered(0, record.failures());
        }
        if record.cc_spent() {
            block.mark_cc_spent(0);
        }
        block
    }
}
