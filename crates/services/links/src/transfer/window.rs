//! The messages between their delivery and their settlement at both brokers.
//!
//! A message's position counts deliveries from 0. Its sequence number counts publishes from 1, as
//! confirms do, and changes when it is published again.
//!
//! Hot path.

use std::collections::VecDeque;

use super::AckMode;
use crate::LinkError;
use crate::amqp::{Connection, violation};
use crate::limits::WINDOW_MESSAGES_MAX;
use crate::message::Message;

/// The size of the unconfirmed messages at which a link stops reading from its source. The last
/// message may exceed it.
pub const WINDOW_BYTES_MAX: usize = 16 << 20;

/// The result of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    /// Refused, and to be published again.
    Retried,
    /// Refused and given up.
    Dropped,
}

/// The changes to the link's counters since they were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) n_forwarded: u64,
    pub(super) forwarded_bytes: u64,
    pub(super) n_refused: u64,
    pub(super) n_acked: u64,
    /// The messages that the destination has returned, and that are not retried.
    pub(super) n_unroutable: u64,
    /// The body bytes of all returned messages.
    pub(super) returned_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    InFlight,
    Done,
}

struct Entry {
    tag: u64,
    stream_offset: Option<i64>,
    message: Message,
    stage: Stage,
    is_acked: bool,
}

#[derive(Default)]
pub(super) struct Window {
    mode: AckMode,
    entries: VecDeque<Entry>,
    /// The position of the first entry.
    first: u64,
    /// No message before this position is waiting, unless it was refused since the last rewind.
    publish_cursor: u64,
    /// All messages before this position have been written to the destination's stream.
    written: u64,
    /// All messages before this position are acknowledged.
    ack_cursor: u64,
    /// The positions of published messages, or `None` once settled, in order of sequence number.
    flight: VecDeque<Option<u64>>,
    /// The number of publishes before those in `flight`.
    n_landed: u64,
    n_in_flight: u64,
    n_pending: u64,
    pending_bytes: usize,
    /// The part of those bytes that is in files.
    file_bytes: usize,
    /// The limit of a node with little memory, if that is known.
    bytes_max: Option<usize>,
    last_stream_offset: Option<i64>,
    pub(super) tally: Tally,
}

impl Window {
    pub(super) fn new(mode: AckMode) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Lowers the size at which the window is full.
    pub(super) fn with_bytes_max(self, bytes: Option<usize>) -> Self {
        Self { bytes_max: bytes.filter(|bytes| (1..WINDOW_BYTES_MAX).contains(bytes)), ..self }
    }

    /// Adds a delivery. `None` is a skipped message.
    pub(super) fn push(&mut self, tag: u64, stream_offset: Option<i64>, message: Option<Message>) {
        self.last_stream_offset = stream_offset;
        let stage = if message.is_some() { Stage::Waiting } else { Stage::Done };
        self.n_pending += u64::from(message.is_some());
        let message = message.unwrap_or_default();
        self.pending_bytes += message.n_bytes();
        self.file_bytes += message.file_bytes();
        self.entries.push_back(Entry { tag, stream_offset, message, stage, is_acked: false });
    }

    /// Returns the next message to publish. It stays the same until [`Self::mark_published`].
    pub(super) fn next_waiting(&mut self) -> Option<&Message> {
        self.publish_cursor = self.publish_cursor.max(self.first);
        loop {
            let entry = self.entries.get((self.publish_cursor - self.first) as usize)?;
            if entry.stage == Stage::Waiting {
                return Some(&entry.message);
            }
            self.publish_cursor += 1;
        }
    }

    /// Gives the message of [`Self::next_waiting`] the next sequence number.
    pub(super) fn mark_published(&mut self) {
        let entry = &mut self.entries[(self.publish_cursor - self.first) as usize];
        assert_eq!(entry.stage, Stage::Waiting);
        entry.stage = Stage::InFlight;
        self.flight.push_back(Some(self.publish_cursor));
        self.n_in_flight += 1;
        self.publish_cursor += 1;
    }

    /// Records that the destination's stream has accepted all published messages.
    pub(super) fn mark_written(&mut self) {
        self.written = self.written.max(self.publish_cursor);
    }

    /// Makes the refused messages the next to publish.
    pub(super) fn rewind(&mut self) {
        assert_eq!(self.n_in_flight, 0, "a retry would overtake unconfirmed messages");
        self.publish_cursor = self.first;
    }

    /// Makes the unconfirmed messages the next to publish, on a new channel.
    pub(super) fn forget_destination(&mut self) {
        for position in self.flight.drain(..).flatten() {
            self.entries[(position - self.first) as usize].stage = Stage::Waiting;
        }
        (self.n_landed, self.n_in_flight) = (0, 0);
        self.rewind();
    }

    /// Applies a basic.ack or basic.nack. `outcome` is called with the sequence number and the
    /// address of each message that was still unsettled.
    pub(super) fn settle(
        &mut self,
        sequence: u64,
        is_multiple: bool,
        mut outcome: impl FnMut(u64, &[u8]) -> Outcome,
    ) -> Result<(), LinkError> {
        if sequence > self.n_published() {
            return Err(violation("a confirm for a message that was not published"));
        }
        let oldest = self.n_landed + 1;
        for sequence in if is_multiple { oldest } else { sequence.max(oldest) }..=sequence {
            if let Some(position) = self.flight[(sequence - oldest) as usize].take() {
                let outcome = outcome(sequence, self.address_at(position));
                self.land(position, outcome);
            }
        }
        while self.flight.front() == Some(&None) {
            self.flight.pop_front();
            self.n_landed += 1;
        }
        Ok(())
    }

    /// Returns whether an unconfirmed message was published to this encoded address.
    pub(super) fn has_in_flight_to(&self, address: &[u8]) -> bool {
        self.flight.iter().flatten().any(|position| self.address_at(*position) == address)
    }

    fn address_at(&self, position: u64) -> &[u8] {
        self.entries[(position - self.first) as usize].message.packed.address()
    }

    fn land(&mut self, position: u64, outcome: Outcome) {
        let entry = &mut self.entries[(position - self.first) as usize];
        assert_eq!(entry.stage, Stage::InFlight);
        self.n_in_flight -= 1;
        if outcome == Outcome::Accepted {
            self.tally.n_forwarded += 1;
            self.tally.forwarded_bytes += entry.message.body_bytes() as u64;
        } else {
            self.tally.n_refused += 1;
        }
        if outcome == Outcome::Retried {
            entry.stage = Stage::Waiting;
        } else {
            entry.stage = Stage::Done;
            self.n_pending -= 1;
            self.file_bytes -= entry.message.file_bytes();
            self.pending_bytes -= std::mem::take(&mut entry.message).n_bytes();
        }
    }

    /// Buffers one ack for the oldest messages, as far as the mode allows and up to position `end`.
    pub(super) fn ack_prefix(&mut self, end: u64, source: &mut Connection) {
        if let Some(tag) = self.take_prefix(end) {
            source.ack(tag, true);
        }
    }

    /// Like [`Self::ack_prefix`], but returns the tag of the ack for the caller to send.
    pub(super) fn take_prefix(&mut self, end: u64) -> Option<u64> {
        // The messages before this position need no confirm.
        let unconfirmed_end = match self.mode {
            AckMode::OnConfirm => 0,
            AckMode::OnPublish => self.written,
            AckMode::NoAck => u64::MAX,
        };
        let mut last_tag = None;
        for entry in self.entries.range_mut((self.ack_cursor - self.first) as usize..) {
            if !entry.is_acked {
                let is_due = entry.stage == Stage::Done || self.ack_cursor < unconfirmed_end;
                if !is_due || self.ack_cursor >= end {
                    break;
                }
                (entry.is_acked, last_tag) = (true, Some(entry.tag));
                self.tally.n_acked += 1;
            }
            self.ack_cursor += 1;
        }
        while self.first < self.ack_cursor
            && self.entries.front().is_some_and(|entry| entry.stage == Stage::Done)
        {
            self.entries.pop_front();
            self.first += 1;
        }
        last_tag
    }

    /// Buffers an ack for each message before position `end` that has overtaken an unconfirmed one,
    /// so that it is not forwarded again after a failure. Takes time linear in the window.
    pub(super) fn ack_overtakers(&mut self, end: u64, source: &mut Connection) {
        if self.last_stream_offset.is_some() {
            // The next transfer reads these again, and counts them then.
            return;
        }
        for (entry, _) in self.entries.iter_mut().zip(self.first..end) {
            if entry.stage == Stage::Done && !entry.is_acked {
                entry.is_acked = true;
                self.tally.n_acked += 1;
                source.ack(entry.tag, false);
            }
        }
    }

    pub(super) fn has_unacked(&self) -> bool {
        self.entries.iter().any(|entry| !entry.is_acked)
    }

    /// Returns the offset from which the source, if it is a stream, has yet to be forwarded.
    pub(super) fn next_stream_offset(&self) -> Option<i64> {
        let after_last = self.last_stream_offset?.saturating_add(1);
        self.entries.front().map_or(Some(after_last), |entry| entry.stream_offset)
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pending_bytes - self.file_bytes
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending_bytes >= self.bytes_max.unwrap_or(WINDOW_BYTES_MAX)
            || self.is_full_of_entries()
    }

    pub(super) fn is_full_of_entries(&self) -> bool {
        self.entries.len() >= WINDOW_MESSAGES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn n_received(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(super) fn n_published(&self) -> u64 {
        self.n_landed + self.flight.len() as u64
    }

    pub(super) fn n_in_flight(&self) -> u64 {
        self.n_in_flight
    }

    /// Returns the number of messages that the destination has yet to accept.
    pub(super) fn n_pending(&self) -> u64 {
        self.n_pending
    }
}
