//! A connection's part of the node's memory budget: its incomplete messages, its held input and its
//! unread output. Hot path; a connection without those counts nothing.

mod held;
mod progress;
mod slot;
#[cfg(test)]
mod tests;
mod upload;

use std::sync::Arc;
use std::task::Waker;

use leveret_engine::{ConnectionId, Timestamp};
use leveret_frontend::Output;
use leveret_frontend::memory::{
    Admission, Charge, CloseReason, Holder, IncompleteInput, MemoryBudget, MemoryUse, Reservation,
};

use self::held::HeldInput;
use self::slot::Slot;
use self::upload::Upload;
use crate::state::{ConnectionHandle, NodeState};

pub(super) use self::upload::Reader;

/// The bytes per read, beyond a reservation, while memory or the disk is short. Acks and small
/// messages still pass, many connections together add little, and no message gets so far in one
/// read that an alarm would let it finish.
const SHORT_READ_BYTES: usize = 16 * 1024;

/// The output size at which a connection stops taking deliveries until the socket drains. It is
/// about one loopback write; more would only add latency and memory.
pub(super) const OUTPUT_HIGH: usize = 256 * 1024;

/// The same while the output of all connections takes more than a quarter of the budget.
const SHORT_OUTPUT_HIGH: usize = 8 * 1024;

/// The size up to which an empty output buffer is a fixed part of its connection, and is kept.
const FIXED_BUFFER_BYTES: usize = 4 * 1024;

/// How long a larger output buffer is kept for reuse, in milliseconds.
const BUFFER_KEPT_MS: u64 = 1000;

/// The unread returns and direct replies from which a further one closes the connection, while the
/// output of all connections takes more than half of the budget. Their senders cannot wait.
const UNREAD_BYTES_MAX: usize = 1024 * 1024;

/// The unwritten output from which a connection's send timeout runs although it waits for memory.
/// Its client may be stuck in a write, while its unread deliveries hold that very memory.
const PINNING_OUTPUT_BYTES: usize = 1024 * 1024;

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

/// The node's budgets.
#[derive(Clone, Copy)]
pub(super) struct Budgets<'a> {
    pub(super) memory: &'a Arc<MemoryBudget>,
    /// That of small incomplete messages.
    pub(super) slots: &'a Arc<MemoryBudget>,
}

impl<'a> Budgets<'a> {
    #[inline]
    pub(super) fn of(state: &'a NodeState) -> Self {
        Self { memory: state.memory(), slots: state.upload_slots() }
    }
}

/// The memory that one connection holds in the budget.
#[derive(Default)]
pub(super) struct ConnectionMemory {
    upload: Option<Box<Upload>>,
    /// The incomplete input beyond the reservation of `upload`.
    unreserved: Option<Charge>,
    slot: Option<Box<Slot>>,
    /// All incomplete input, in bytes.
    received: usize,
    /// The part of it that the protocol has left to its caller.
    unparsed: usize,
    held: Option<Box<HeldInput>>,
    output: Option<Box<CountedOutput>>,
    /// The place in line of a huge body that a commit is about to publish.
    commit: Option<Box<Reservation>>,
}

struct CountedOutput {
    charge: Charge,
    /// The bytes of unread returns and direct replies at the last look.
    unread: usize,
    /// When the buffer is freed if it is empty.
    free_at: Timestamp,
}

/// Returns the output size at which a connection takes no further deliveries.
#[inline]
pub(super) fn output_high(budget: &MemoryBudget) -> usize {
    if budget.has_much_unread_output() { SHORT_OUTPUT_HIGH } else { OUTPUT_HIGH }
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
        self.unparsed = unparsed;
        self.received = input.buffered + unparsed;
        if Upload::is_needed(input, unparsed) {
            let new = || Box::new(Upload::new(budget, connection));
            self.upload.get_or_insert_with(new).note_sizes(budget, input, unparsed, now);
        } else {
            self.upload = None;
        }
        if self.received < slot::FREE_BYTES {
            self.slot = None;
        } else if self.upload.is_none() {
            self.slot.get_or_insert_default().note_size(self.received, now);
        }
        self.count_unreserved(budget);
    }

    #[inline]
    fn count_unreserved(&mut self, budget: &Arc<MemoryBudget>) {
        let reserved = self.upload.as_ref().map_or(0, |upload| upload.reserved());
        let new = || budget.charge(MemoryUse::Unreserved, 0);
        self.unreserved.get_or_insert_with(new).resize(self.received.saturating_sub(reserved));
    }

    /// Records the complete input that the protocol keeps until it gets an answer.
    #[inline]
    pub(super) fn note_held(
        &mut self,
        budget: &Arc<MemoryBudget>,
        bytes: usize,
        client: &ConnectionHandle,
        now: Timestamp,
    ) {
        if bytes == 0 {
            self.held = None;
        } else {
            let new = || Box::new(HeldInput::new(budget, client.opened_vhost()));
            self.held.get_or_insert_with(new).note_size(bytes, now);
        }
    }

    /// Records that a message was completed.
    #[inline]
    pub(super) fn note_completed(&mut self) {
        if let Some(slot) = &mut self.slot {
            slot.note_completed();
        }
    }

    /// Returns the bytes of input that are with the protocol's caller.
    #[inline]
    pub(super) fn unparsed(&self) -> usize {
        self.unparsed
    }

    /// Returns whether the input needs [`Self::reserve`].
    #[inline]
    pub(super) fn needs_reservation(&self) -> bool {
        self.upload.is_some() || self.slot.is_some()
    }

    /// Reserves the memory for the next read.
    pub(super) fn reserve(
        &mut self,
        budgets: Budgets<'_>,
        mut reader: Reader<'_>,
    ) -> Result<(), MemoryError> {
        reader.wants_read &= !self.held.as_ref().is_some_and(|held| held.is_waiting());
        let result = match (&mut self.upload, &mut self.slot) {
            (Some(upload), _) => upload.reserve(budgets.memory, reader),
            (None, Some(slot)) => slot.reserve(budgets, reader),
            (None, None) => Ok(()),
        };
        if result.is_err() {
            // The close drops the input.
            self.upload = None;
            self.slot = None;
            self.received = 0;
        }
        if let (Some(upload), Some(slot)) = (&self.upload, &mut self.slot) {
            // What has outgrown its slot keeps that until it has room, or any number could wait.
            if upload.room() > 0 {
                self.slot = None;
            } else {
                slot.pause(reader.now);
            }
        }
        self.count_unreserved(budgets.memory);
        result
    }

    /// Asks for the turn and the room for a huge body that a commit publishes. Returns whether the
    /// commit may go on; otherwise `waker` is woken when to ask again.
    pub(super) fn reserve_commit(
        &mut self,
        budget: &Arc<MemoryBudget>,
        bytes: usize,
        client: &ConnectionHandle,
        waker: &Waker,
    ) -> bool {
        // The connection is not read meanwhile, so its commit must not wait for its own upload.
        if self.upload.as_ref().is_some_and(|upload| upload.has_precedence()) {
            return true;
        }
        let reservation = self.commit.get_or_insert_with(|| {
            let mut reservation = budget.reservation(MemoryUse::Uploads, Some(client.id));
            reservation.assign(Holder::Vhost(client.opened_vhost()));
            Box::new(reservation)
        });
        // A body that can never fit is in memory already, and only its commit frees that.
        reservation.grow_to(bytes, waker) != Admission::Waiting
    }

    /// Gives up that reservation. The body counts by itself once it is published.
    pub(super) fn release_commit(&mut self) {
        self.commit = None;
    }

    /// Returns whether a commit waits for that reservation.
    pub(super) fn is_commit_waiting(&self) -> bool {
        self.commit.is_some()
    }

    /// Returns whether the socket must not be read for lack of memory.
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        self.upload.as_ref().is_some_and(|upload| upload.is_waiting())
            || self.slot.as_ref().is_some_and(|slot| slot.is_waiting())
            || self.held.as_ref().is_some_and(|held| held.is_waiting())
    }

    /// Returns whether it waits for memory that is not just its own output.
    pub(super) fn waits_for_others(&self, out: &Output) -> bool {
        self.is_waiting() && out.len_in_memory() < PINNING_OUTPUT_BYTES
    }

    /// Returns the most bytes of the next read. `is_short` is whether the disk is behind, or the
    /// node has an alarm.
    #[inline]
    pub(super) fn read_limit(&self, budget: &MemoryBudget, is_short: bool) -> usize {
        let room = || self.upload.as_ref().map_or(0, |upload| upload.room());
        if self.is_waiting() {
            0
        } else if slot::is_filling(budget) || self.slot.as_ref().is_some_and(|it| it.is_held()) {
            room().max(slot::FREE_BYTES)
        } else if budget.is_exhausted() || is_short || held::lacks_room(budget) {
            room().max(SHORT_READ_BYTES)
        } else {
            usize::MAX
        }
    }

    /// Counts the output, and frees the memory that it has kept long enough. A fixed buffer counts
    /// only after [`Self::count_output`], because the next write usually empties it.
    #[inline]
    pub(super) fn note_output(
        &mut self,
        budget: &Arc<MemoryBudget>,
        out: &mut Output,
        now: Timestamp,
    ) -> Result<(), MemoryError> {
        if self.output.is_none() && out.memory() <= FIXED_BUFFER_BYTES {
            return Ok(());
        }
        self.count_output(budget, out, now)
    }

    /// Like [`Self::note_output`], but counts output of any size until it is written.
    pub(super) fn count_output(
        &mut self,
        budget: &Arc<MemoryBudget>,
        out: &mut Output,
        now: Timestamp,
    ) -> Result<(), MemoryError> {
        let counted = self.output.get_or_insert_with(|| {
            let charge = budget.charge(MemoryUse::Output, 0);
            Box::new(CountedOutput { charge, unread: 0, free_at: now.plus(BUFFER_KEPT_MS) })
        });
        if now >= counted.free_at || budget.has_much_unread_output() {
            counted.free_at = now.plus(BUFFER_KEPT_MS);
            out.free_buffer();
        }
        let unread = out.unqueued_len();
        let unread_before = std::mem::replace(&mut counted.unread, unread);
        if out.memory() <= FIXED_BUFFER_BYTES && !out.holds_memory() {
            self.output = None;
        } else {
            counted.charge.resize(out.memory());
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
        let output = self.output.as_ref().map(|counted| counted.free_at);
        if self.upload.is_none() && self.slot.is_none() && self.held.is_none() {
            return output;
        }
        let upload = self.upload.as_ref().and_then(|upload| upload.deadline());
        let slot = self.slot.as_ref().and_then(|slot| slot.deadline());
        let held = self.held.as_ref().and_then(|held| held.deadline());
        [output, upload, slot, held].into_iter().flatten().min()
    }
}
