//! The index of a stream: its segments, stored offsets and publisher sequences.

pub(in crate::queue) mod extent;
mod queries;
pub(crate) mod references;
mod retention;

use crate::block::Block;
use crate::queue::features::repeats::Screening;
use crate::queue::storage::messages::Messages;
use crate::queue::tracking::StreamError;
use crate::record::sequence::PublisherNumber;
use crate::time::Timestamp;
use queries::SequenceQueries;
use references::References;
use std::ops::Range;

pub use leveret_model::queue::{StreamFilter, StreamOffset, StreamRead};
pub(in crate::queue) use retention::{Batch, Segments};

/// The priority level of all messages in a stream.
pub(in crate::queue) const LEVEL: u8 = 0;

/// The state of a stream besides its messages and consumers.
#[derive(Debug, Default)]
pub(in crate::queue) struct StreamIndex {
    pub(in crate::queue) segments: Segments,
    pub(in crate::queue) references: References,
    pub(in crate::queue) queries: SequenceQueries,
    /// Whether the node has no memory for new references.
    pub(in crate::queue) lacks_room: bool,
}

impl StreamIndex {
    /// Decides about the leading ones of `records` by the sequences of their publishers.
    pub(in crate::queue) fn judge(
        &mut self,
        block: &Block,
        records: Range<u32>,
        now: Timestamp,
    ) -> Screening {
        let first = records.start;
        let screening = self.references.judge(block, records, now);
        if let Screening::Admit(n) = screening {
            self.queries.note_stored(block, first..first + n, now);
        }
        screening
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
