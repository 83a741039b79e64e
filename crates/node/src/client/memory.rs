//! A connection's part of the node's memory budget: its incomplete messages and its unread output.
//! Hot path; a connection with little of both holds nothing.

#[cfg(test)]
mod tests;
mod upload;

use std::sync::Arc;

use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::Output;
use leveret_frontend::memory::{
    Charge, CloseReason, IncompleteInput, MemoryBudget, MemoryUse, UNCOUNTED_BYTES_MAX,
};

use self::upload::Upload;

pub(super) use self::upload::Reader;

/// The bytes per read, beyond a reservation, while memory or the disk is short. Acks and small
/// messages still pass, and many connections together add little.
const SHORT_READ_BYTES: usize = 16 * 1024;

/// The output size at which a connection stops taking deliveries until the socket drains. It is
/// about one loopback write; more would only add latency and memory.
pub(super) const OUTPUT_HIGH: usize = 256 * 1024;

/// The same while the output of all connections takes more than a quarter of the budget.
const SHORT_OUTPUT_HIGH: usize = 8 * 1024;

/// How long a large output buffer is kept for reuse, in milliseconds.
const BUFFER_KEPT_MS: u64 = 1000;

/// The unread returns and direct replies from which a further one closes the connection, while the
/// output of all connections takes more than half of the budget. Their senders cannot wait.
const UNREAD_BYTES_MAX: usize = 1024 * 1024;

/// The reason why the memory budget closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum MemoryError {
    #[error(
        "message size {size} is larger than the {max} bytes that the node's memory limit allows"
    )]
    MessageTooLarge { size: usize, max: usize },
    #[error("incomplete messages of {0} bytes exceed the node's memory budget")]
    UploadsTooLarge(usize),
    #[error("a message arrives too slowly, and holds memory that other publishers wait for")]
    UploadStalled,
    #[error("{0} bytes of unread returns and direct replies exceed the node's memory budget")]
    UnreadOutput(usize),
}

impl MemoryError {
    pub(super) fn reason(self) -> CloseReason {
        match self {
            Self::MessageTooLarge { .. } => CloseReason::MessageTooLarge,
            Self::UploadsTooLarge(_) => CloseReason::UploadsTooLarge,
            Self::UploadStalled => CloseReason::UploadStalled,
            Self::UnreadOutput(_) => CloseReason::UnreadOutput,
        }
    }
}

/// The memory that one connection holds in the budget.
#[derive(Default)]
pub(super) struct ConnectionMemory {
    upload: Option<Box<Upload>>,
    output: Option<Box<LargeOutput>>,
}

struct LargeOutput {
    charge: Charge,
    /// The bytes of unread returns and direct replies at the last look.
    unread: usize,
    /// When the buffer is freed if it is empty.
    free_at: Timestamp,
}

/// Returns the output size at which a connection takes no further deliveries.
#[inline]
pub(super) fn output_high(budget: &MemoryBudget) -> usize {
    if budget.exceeds_share(MemoryUse::Output, 4) { SHORT_OUTPUT_HIGH } else { OUTPUT_HIGH }
}

impl ConnectionMemory {
    /// Records the incomplete messages, and the bytes that the protocol has left to its caller.
    #[inline]
    pub(super) fn note_input(
        &mut self,
        budget: &Arc<MemoryBudget>,
        connection: ConnectionId,
        input: IncompleteInput,
        unparsed: usize,
        now: Timestamp,
    ) {
        if Upload::is_needed(input, unparsed) {
            let upload =
                self.upload.get_or_insert_with(|| Box::new(Upload::new(budget, connection)));
            upload.note_sizes(input, unparsed, now);
        } else {
            self.upload = None;
        }
    }

    /// Returns the last `unparsed` of [`Self::note_input`], if the connection has an upload.
    #[inline]
    pub(super) fn unparsed(&self) -> Option<usize> {
        self.upload.as_ref().map(|upload| upload.unparsed())
    }

    /// Reserves the memory for the next read.
    pub(super) fn reserve(
        &mut self,
        budget: &MemoryBudget,
        reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        let Some(upload) = &mut self.upload else { return Ok(()) };
        upload.reserve(budget, reader).inspect_err(|_| self.upload = None)
    }

    /// Returns whether the socket must not be read for lack of memory.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.is_waiting())
    }

    /// Returns the most bytes of the next read while memory or the disk is short.
    pub(super) fn short_read_bytes(&self) -> usize {
        self.upload.as_ref().map_or(0, |upload| upload.room()).max(SHORT_READ_BYTES)
    }

    /// Counts the output, and frees a buffer that has been kept long enough.
    #[inline]
    pub(super) fn note_output(
        &mut self,
        budget: &Arc<MemoryBudget>,
        out: &mut Output,
        now: Timestamp,
    ) -> Result<(), MemoryError> {
        if self.output.is_none() && out.memory() <= UNCOUNTED_BYTES_MAX {
            return Ok(());
        }
        self.note_large_output(budget, out, now)
    }

    fn note_large_output(
        &mut self,
        budget: &Arc<MemoryBudget>,
        out: &mut Output,
        now: Timestamp,
    ) -> Result<(), MemoryError> {
        let free_at = now.plus(BUFFER_KEPT_MS);
        let large = self.output.get_or_insert_with(|| {
            Box::new(LargeOutput {
                charge: budget.charge(MemoryUse::Output, 0),
                unread: 0,
                free_at,
            })
        });
        if now >= large.free_at {
            large.free_at = free_at;
            out.free_buffer();
        }
        let unread = out.returns_len() + out.direct_replies_len();
        let unread_before = std::mem::replace(&mut large.unread, unread);
        if out.memory() <= UNCOUNTED_BYTES_MAX {
            self.output = None;
        } else {
            large.charge.resize(out.memory());
        }
        let grows = unread_before > UNREAD_BYTES_MAX && unread > unread_before;
        if grows && budget.exceeds_share(MemoryUse::Output, 2) {
            return Err(MemoryError::UnreadOutput(unread));
        }
        Ok(())
    }

    /// Returns when [`Self::reserve`] or [`Self::note_output`] is due.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        let output = self.output.as_ref().map(|large| large.free_at);
        let Some(upload) = &self.upload else { return output };
        upload.deadline().into_iter().chain(output).min()
    }
}
