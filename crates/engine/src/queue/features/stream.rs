//! Streams: non-destructive reads from a queue's log. Hot path.
//!
//! Each consumer reads from its own offset, and an ack only frees prefetch. Retention removes whole
//! segments, oldest first. No reader slows a publisher down.
//!
//! *Invariant:* a reader sees only messages that survive a crash of this node, so an offset that a
//! client has seen is never reused for another message.
// rabbitmq: streams

pub(in crate::queue) mod extent;
mod queries;
pub(crate) mod references;
mod retention;

use crate::queue::delivery::stream::groups::ConsumerGroups;
use crate::queue::storage::messages::Messages;
use crate::queue::tracking::StreamError;
use crate::record::sequence::PublisherNumber;
use queries::SequenceQueries;
use references::References;

pub use leveret_model::queue::{StreamFilter, StreamOffset, StreamRead};
pub(in crate::queue) use retention::{Batch, Segments};

/// The priority level of all messages in a stream.
pub(in crate::queue) const LEVEL: u8 = 0;

/// The state of a stream besides its messages and consumers.
#[derive(Debug, Default)]
pub(in crate::queue) struct Stream {
    pub(in crate::queue) segments: Segments,
    pub(in crate::queue) references: References,
    pub(in crate::queue) queries: SequenceQueries,
    pub(in crate::queue) groups: ConsumerGroups,
    /// Whether the node has no memory for new references.
    pub(in crate::queue) lacks_room: bool,
}

impl Stream {
    /// Checks that an offset may be stored. A group's members have paid for its memory.
    pub(in crate::queue) fn admit_offset(&self, reference: &str) -> Result<(), StreamError> {
        self.references.admit_offset(reference)?;
        let is_known =
            self.references.offset(reference).is_some() || self.groups.has_members(reference);
        if self.lacks_room && !is_known { Err(StreamError::NoRoom) } else { Ok(()) }
    }

    /// Returns the number for a new publisher.
    pub(in crate::queue) fn admit_publisher(&self) -> Result<PublisherNumber, StreamError> {
        if self.lacks_room { Err(StreamError::NoRoom) } else { self.references.admit_publisher() }
    }
}

/// Returns the offsets of the oldest message and of the next message to be published.
pub(in crate::queue) fn offsets(messages: &Messages) -> (u64, u64) {
    let Some(level) = messages.level(LEVEL) else { return (0, 0) };
    let next = level.next();
    (level.ready_head().map_or(next, |head| head.start), next)
}
