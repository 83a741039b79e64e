//! Publishes the window's messages, reads their confirms and retries refused ones.
//!
//! Hot path.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use super::Transfer;
use super::window::{Outcome, Window};
use crate::LinkError;
use crate::amqp::{Connection, Event, Request, violation};

/// The size of one write to the destination.
const BATCH_BYTES: usize = 256 << 10;

/// The delay before a refused message is published again. It doubles with each refusal in a row.
pub(super) const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);

/// The longest delay between two retries.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The number of messages that are published one at a time after a refusal. In a batch, a nearly
/// full queue could accept a message after refusing an earlier one, and the messages before one
/// that closes the channel would arrive again with every attempt.
pub(super) const SINGLE_STEPS: u64 = 100;

/// The ways in which a destination refuses a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Nack,
    Return,
}

/// The steps from a refusal to the retry.
enum Retry {
    None,
    /// Waiting for the confirms of the other messages in flight.
    Settling,
    Sleeping(Pin<Box<Sleep>>),
    Redeclaring,
}

pub(super) struct Publisher {
    is_mandatory: bool,
    /// Whether a returned message is retried. Otherwise it is counted.
    retries_returns: bool,
    retries_nacks: bool,
    redeclare: Option<Request>,
    /// The number of body bytes already buffered of a message that is larger than a batch.
    body_offset: Option<usize>,
    /// The memory for which the next batch waits at the local broker.
    wanted_bytes: Option<usize>,
    /// A return identifies only the address of its message, so for each such address the confirms
    /// up to a sequence number are distrusted.
    returned: BTreeMap<Box<[u8]>, u64>,
    /// The same for all addresses, after a return that matches no message.
    returned_upto: u64,
    retry: Retry,
    delay: Duration,
    /// The number of messages accepted since the last refusal.
    streak: u64,
    refusal: Option<Refusal>,
    surplus: Surplus,
}

impl Publisher {
    pub(super) fn new(transfer: &Transfer, counts_returns: bool) -> Self {
        Self {
            is_mandatory: transfer.mandatory || counts_returns,
            retries_returns: transfer.mandatory,
            retries_nacks: transfer.ack_mode.retries_nacks(transfer.mandatory),
            redeclare: transfer.redeclare.clone(),
            body_offset: None,
            wanted_bytes: None,
            returned: BTreeMap::new(),
            returned_upto: 0,
            retry: Retry::None,
            delay: RETRY_DELAY_MIN,
            streak: if transfer.progress.was_rejected() { 0 } else { u64::MAX },
            refusal: None,
            surplus: Surplus::new(transfer.surplus_bytes_max),
        }
    }

    /// Buffers the next batch, once the stream has taken the previous one.
    pub(super) fn publish(
        &mut self,
        window: &mut Window,
        destination: &mut Connection,
    ) -> Result<(), LinkError> {
        self.wanted_bytes = None;
        if !destination.is_flushed() {
            return Ok(());
        }
        window.mark_written();
        if destination.blocked_reason().is_some() {
            return Ok(());
        }
        let in_flight_max = match self.retry {
            Retry::None => self.streak.saturating_sub(SINGLE_STEPS).max(1),
            _ => 0,
        };
        while destination.unsent_bytes() < BATCH_BYTES
            && destination.has_credit()
            && (self.body_offset.is_some() || window.n_in_flight() < in_flight_max)
            && let Some(message) = window.next_waiting()
        {
            if self.body_offset.is_none() {
                let bytes = message.packed.properties().len() + message.body_bytes();
                if !self.surplus.fits(bytes) {
                    break;
                }
                if !destination.has_memory_for(message) {
                    self.wanted_bytes = Some(message.n_bytes().max(BATCH_BYTES));
                    break;
                }
                self.surplus.add(bytes);
            }
            self.body_offset = destination.publish(message, self.is_mandatory, self.body_offset)?;
            if self.body_offset.is_none() {
                window.mark_published();
            }
        }
        Ok(())
    }

    /// Returns the memory that the local broker must have for the next batch.
    pub(super) fn wanted_bytes(&self) -> Option<usize> {
        self.wanted_bytes
    }

    /// Records that the destination has demand, and so has used up all confirmed messages.
    pub(super) fn note_demand(&mut self, window: &Window) {
        if window.n_in_flight() == 0 && !self.is_inside_message() {
            self.surplus.clear();
        }
    }

    /// Returns whether the remaining messages only wait for demand.
    pub(super) fn awaits_demand(&self, window: &Window) -> bool {
        self.surplus.is_full() && window.n_in_flight() == 0
    }

    /// Handles an event from the destination.
    pub(super) fn accept(
        &mut self,
        event: Event<'_>,
        window: &mut Window,
    ) -> Result<(), LinkError> {
        match event {
            Event::Ack { sequence, is_multiple } => {
                window.settle(sequence, is_multiple, |sequence, to| self.on_ack(sequence, to))?;
            }
            Event::Nack { sequence, is_multiple } => {
                window.settle(sequence, is_multiple, |_, _| self.refuse(Refusal::Nack))?;
            }
            Event::Released { sequence } => {
                window.settle(sequence, false, |_, _| self.refuse(Refusal::Return))?;
            }
            Event::Returned { address, omitted_bytes } => {
                window.tally.returned_bytes += omitted_bytes as u64;
                self.on_return(address, window);
            }
            // The content of a returned message, of which the window has a copy.
            Event::Header { .. } => {}
            Event::Body(piece) => window.tally.returned_bytes += piece.len() as u64,
            _ => return Err(violation("unexpected method on a publishing channel")),
        }
        Ok(())
    }

    fn on_return(&mut self, address: &[u8], window: &mut Window) {
        if !self.retries_returns {
            window.tally.n_unroutable += 1;
        } else if window.has_in_flight_to(address) {
            self.returned.insert(address.into(), window.n_published());
        } else {
            self.returned_upto = window.n_published();
        }
    }

    fn on_ack(&mut self, sequence: u64, address: &[u8]) -> Outcome {
        if sequence <= self.returned_upto
            || self.returned.get(address).is_some_and(|upto| sequence <= *upto)
        {
            return self.refuse(Refusal::Return);
        }
        self.delay = RETRY_DELAY_MIN;
        if matches!(self.retry, Retry::None) {
            self.streak = self.streak.saturating_add(1);
        }
        Outcome::Accepted
    }

    fn refuse(&mut self, refusal: Refusal) -> Outcome {
        if refusal == Refusal::Nack && !self.retries_nacks {
            return Outcome::Dropped;
        }
        (self.retry, self.streak, self.refusal) = (Retry::Settling, 0, Some(refusal));
        Outcome::Retried
    }

    /// Advances a retry. Returns whether it has taken a step.
    pub(super) fn poll_retry(
        &mut self,
        cx: &mut Context<'_>,
        window: &mut Window,
        destination: &mut Connection,
    ) -> bool {
        match &mut self.retry {
            Retry::Settling if window.n_in_flight() == 0 && self.body_offset.is_none() => {
                window.rewind();
                self.returned.clear();
                self.retry = Retry::Sleeping(Box::pin(sleep(self.delay)));
                self.delay = (self.delay * 2).min(RETRY_DELAY_MAX);
            }
            Retry::Sleeping(timer) => {
                if timer.as_mut().poll(cx).is_pending() {
                    return false;
                }
                self.retry = Retry::None;
                if let (Some(Refusal::Return), Some(request)) = (self.refusal, &self.redeclare) {
                    destination.start_call(std::slice::from_ref(request));
                    self.retry = Retry::Redeclaring;
                }
            }
            // If the declaration has failed, the message is returned again.
            Retry::Redeclaring if destination.take_reply().is_some() => self.retry = Retry::None,
            _ => return false,
        }
        true
    }

    /// Returns the last refusal, until a message has been accepted after it.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        if self.streak == 0 { self.refusal } else { None }
    }

    /// Returns whether the buffered frames end inside a message.
    pub(super) fn is_inside_message(&self) -> bool {
        self.body_offset.is_some()
    }
}

/// Limits the bytes that a transfer publishes ahead of the demand. A prefetch count cannot do that,
/// and a queue at its byte limit would drop messages.
///
/// It counts the bytes published since the destination last had demand and nothing was in flight.
struct Surplus {
    bytes: u64,
    bytes_max: u64,
    is_full: bool,
}

impl Surplus {
    fn new(bytes_max: Option<u64>) -> Self {
        Self { bytes: 0, bytes_max: bytes_max.unwrap_or(u64::MAX), is_full: false }
    }

    /// Returns whether a message fits. The first one does, because it goes straight to a consumer.
    fn fits(&mut self, message_bytes: usize) -> bool {
        let bytes = self.bytes.saturating_add(message_bytes as u64);
        self.is_full = self.bytes > 0 && bytes > self.bytes_max;
        !self.is_full
    }

    fn add(&mut self, message_bytes: usize) {
        self.bytes = self.bytes.saturating_add(message_bytes as u64);
    }

    /// Records that consumers have taken all published messages.
    fn clear(&mut self) {
        self.bytes = 0;
        self.is_full = false;
    }

    /// Returns whether a message waits for [`Self::clear`].
    fn is_full(&self) -> bool {
        self.is_full
    }
}
