//! Publishes the entries of a frame, within the limits of a turn and of the node's memory. Hot
//! path.

use leveret_frontend::contract::Broker;
use leveret_frontend::limits::ROUTED_PER_TURN_MAX;
use leveret_frontend::memory::{Admission, Holder, MemoryUse, Reservation, UNCOUNTED_BYTES_MAX};
use leveret_frontend::stream::{StreamMessage, StreamPublisher};
use leveret_frontend::{ErrorReply, check_body_size};

use crate::batch::Batch;
use crate::command::{BatchHeader, Entry, Publish};
use crate::context::{Context, Progress, Refusal};
use crate::entry::{EntryWriter, NO_PROPERTIES, RecordParts};
use crate::limits::{DECODER_BYTES, EXPANDED_BYTES_PER_TURN, INPUT_WEIGHT};

/// The path from a connection's entries to its publishers.
#[derive(Debug)]
pub(crate) struct Intake {
    message_bytes_max: u64,
    batch_bytes_max: u32,
    writer: EntryWriter,
    /// The work of this turn, in the terms of [`EXPANDED_BYTES_PER_TURN`].
    expanded_bytes: usize,
    /// The memory for the next batch.
    reservation: Option<Reservation>,
}

/// Why an entry is not published.
#[derive(Debug)]
pub(crate) enum Stop {
    Malformed,
    Refused(Refusal),
    /// It is attempted again later.
    Paused(Progress),
}

impl Intake {
    pub(crate) fn new(message_bytes_max: u64, batch_bytes_max: u32) -> Self {
        let writer = EntryWriter::default();
        Self { message_bytes_max, batch_bytes_max, writer, expanded_bytes: 0, reservation: None }
    }

    pub(crate) fn end_turn(&mut self) {
        self.expanded_bytes = 0;
        self.writer.release();
    }

    /// Returns whether it waits for memory, and counts the unfinished frame meanwhile.
    pub(crate) fn waits_for_memory(&self) -> bool {
        self.reservation.is_some()
    }

    /// Gives up its place in the line for memory.
    pub(crate) fn stop_waiting(&mut self) {
        self.reservation = None;
    }

    /// Publishes entries, and leaves the others in `frame`.
    pub(crate) fn publish<B: Broker>(
        &mut self,
        frame: &mut Publish<'_>,
        publisher: &mut StreamPublisher,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Stop> {
        // A frame of the usual size is not split, so that it becomes one batch of its stream.
        for _ in 0..ROUTED_PER_TURN_MAX {
            if frame.n_entries == 0 {
                return Ok(());
            }
            let mut rest = *frame;
            let entry = rest.take_entry().ok_or(Stop::Malformed)?;
            match entry.batch {
                None => {
                    self.check_size(entry.bytes)?;
                    self.publish_message(&entry, entry.bytes, 0, publisher, cx);
                }
                Some(header) => {
                    self.admit_batch(&entry, header, frame.entries.0.len(), publisher, cx)?;
                    let _reserved = self.reservation.take();
                    self.publish_batch(&entry, header, publisher, cx)?;
                }
            }
            *frame = rest;
        }
        if frame.n_entries == 0 { Ok(()) } else { Err(Stop::Paused(Progress::Yielded)) }
    }

    /// Checks a batch's header, and reserves its memory. The `unread_bytes` of its frame exist.
    fn admit_batch<B: Broker>(
        &mut self,
        entry: &Entry<'_>,
        header: BatchHeader,
        unread_bytes: usize,
        publisher: &StreamPublisher,
        cx: &Context<'_, B>,
    ) -> Result<(), Stop> {
        if !header.is_acceptable(self.batch_bytes_max) {
            return Err(refused("a sub-entry batch is too large, or has an invalid header"));
        }
        if self.expanded_bytes >= EXPANDED_BYTES_PER_TURN {
            return Err(Stop::Paused(Progress::Yielded));
        }
        let needed = header.memory(publisher.stream().name.len() + entry.filter_value.len());
        if needed > UNCOUNTED_BYTES_MAX {
            let budget = &cx.broker.environment().memory;
            let new = || {
                let mut reservation = budget.reservation(MemoryUse::Uploads, Some(cx.client.id));
                reservation.assign(Holder::Vhost(&cx.client.vhost));
                reservation
            };
            let reservation = self.reservation.get_or_insert_with(new);
            let admission = if needed > budget.limits().overdraft {
                Admission::TooLarge
            } else {
                reservation.cover(unread_bytes);
                reservation.grow_to(unread_bytes + needed, &cx.broker.waker(cx.client.key()))
            };
            match admission {
                Admission::Granted => {}
                Admission::Waiting => return Err(Stop::Paused(Progress::Waiting)),
                Admission::TooLarge => {
                    self.reservation = None;
                    return Err(refused("a sub-entry batch exceeds the node's memory budget"));
                }
            }
        }
        self.expanded_bytes += DECODER_BYTES + INPUT_WEIGHT * entry.bytes.len() + needed;
        Ok(())
    }

    /// Publishes all messages of a batch, or none.
    fn publish_batch<B: Broker>(
        &mut self,
        entry: &Entry<'_>,
        header: BatchHeader,
        publisher: &mut StreamPublisher,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Stop> {
        let batch = Batch::expand(header, entry.bytes).ok_or_else(|| {
            refused("a sub-entry batch does not have the content that it declares")
        })?;
        batch.messages().try_for_each(|message| self.check_size(message))?;
        for (message, index) in batch.messages().zip(0..header.n_messages) {
            self.publish_message(entry, message, index, publisher, cx);
        }
        Ok(())
    }

    #[inline]
    fn check_size(&self, message: &[u8]) -> Result<(), Stop> {
        check_body_size(message.len() as u64, self.message_bytes_max)
            .map_err(|error| Stop::Refused(ErrorReply::from(error).into()))
    }

    #[inline]
    fn publish_message<B: Broker>(
        &mut self,
        entry: &Entry<'_>,
        message: &[u8],
        index: u16,
        publisher: &mut StreamPublisher,
        cx: &mut Context<'_, B>,
    ) {
        let id = entry.id;
        let count = entry.batch.map_or(1, |header| header.n_messages);
        self.writer.write(message, entry.filter_value, |parts| {
            let RecordParts { properties, sections, body } = parts;
            let permitted = match properties {
                NO_PROPERTIES => Some(properties.into()),
                _ => StreamPublisher::permitted(properties, cx.client, cx.broker),
            };
            let Some(properties) = permitted.as_deref() else { return false };
            let message = StreamMessage { id, index, count, properties, sections, body };
            publisher.publish(&message, cx.client, cx.stats, cx.broker);
            true
        });
    }
}

#[cold]
fn refused(reason: &str) -> Stop {
    Stop::Refused(Refusal::precondition(reason))
}
