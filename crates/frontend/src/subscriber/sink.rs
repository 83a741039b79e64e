//! Hands messages to a protocol, with the headers that a delivery adds to the stored properties.
//!
//! This is on the hot path. A message whose properties need no change is borrowed from its block.

use std::borrow::Cow;

use leveret_model::{Delivery, Record, ReturnCounts, with_returns};

use super::bcc;
use super::consumers::Consumer;
use super::receipts::Receipts;
use super::stream_offset::OffsetProperties;
use crate::info::MessageCounters;

/// A message on its way to a consumer.
#[derive(Clone, Copy, Debug)]
pub struct Outgoing<'b, 'p> {
    /// The delivery tag.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The stored message, for its address, extension sections and body.
    pub record: Record<'b>,
    /// The properties as the consumer sees them, in AMQP 0-9-1 encoding.
    pub properties: &'p [u8],
}

/// The protocol's part of a delivery, which encodes messages from blocks that live for `'b`.
///
/// All messages of a run go to the same one of the three methods. Two of them only offer a shortcut
/// to a protocol that reuses the encoding of the previous message.
pub trait DeliverySink<'b> {
    /// Announces the run whose messages follow. Their tags count from `first_tag`.
    fn begin_run(&mut self, consumer: &Consumer, delivery: &'b Delivery, first_tag: u64);

    /// Sends one message.
    fn send(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>);

    /// Sends a message whose properties are the stored ones.
    #[inline]
    fn send_unchanged(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        self.send(consumer, message);
    }

    /// Sends a message of a stream. Equal stored properties give properties of equal length.
    #[inline]
    fn send_with_offset(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        self.send(consumer, message);
    }
}

/// A message that was fetched without a consumer. It shares the queue's storage; nothing is copied.
#[derive(Debug)]
pub struct FetchedMessage {
    /// The delivery tag, counted from 1.
    pub tag: u64,
    /// The number of ready messages left in the queue.
    pub remaining: u64,
    pub(super) delivery: Delivery,
}

impl FetchedMessage {
    /// Returns the stored message, with its exchange, routing key and body.
    #[must_use]
    pub fn record(&self) -> Record<'_> {
        self.delivery.block.record(self.delivery.first)
    }

    /// Returns the properties as a consumer sees them, including the delivery count headers.
    #[must_use]
    pub fn properties(&self) -> Cow<'_, [u8]> {
        with_returns(self.record().properties(), self.delivery.returns)
    }

    /// Returns the message as its queue has delivered it.
    #[doc(hidden)]
    #[must_use]
    pub fn into_delivery(self) -> Delivery {
        self.delivery
    }

    /// Returns whether the message was delivered before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.delivery.redelivered || self.record().redelivered()
    }
}

/// Sends a run to `sink`, and returns its counts of redeliveries and body bytes. `receipts` is set
/// if the consumer has asked for them.
#[inline]
pub(super) fn send_run<'b>(
    consumer: &Consumer,
    delivery: &'b Delivery,
    first_tag: u64,
    mut receipts: Option<&mut Receipts>,
    sink: &mut impl DeliverySink<'b>,
) -> MessageCounters {
    sink.begin_run(consumer, delivery, first_tag);
    let restores_bcc = consumer.gets_bcc && bcc::is_in(delivery);
    let has_returns = delivery.returns != ReturnCounts::default() && !delivery.from_stream;
    if receipts.is_some() || restores_bcc || has_returns {
        let returns =
            if consumer.hides_returns { ReturnCounts::default() } else { delivery.returns };
        return for_each(delivery, first_tag, |message| {
            let mut properties = with_returns(message.properties, returns);
            if let Some(receipts) = &mut receipts {
                properties = receipts.issue(message.tag, &properties, consumer.no_ack).into();
            } else if restores_bcc {
                properties = bcc::restore(&message.record, properties);
            }
            sink.send(consumer, Outgoing { properties: &properties, ..message });
        });
    }
    if delivery.from_stream {
        return send_with_offsets(consumer, delivery, first_tag, sink);
    }
    for_each(delivery, first_tag, |message| sink.send_unchanged(consumer, message))
}

/// Sends stream messages with their `x-stream-offset` header. Only a group has redeliveries.
fn send_with_offsets<'b>(
    consumer: &Consumer,
    delivery: &'b Delivery,
    first_tag: u64,
    sink: &mut impl DeliverySink<'b>,
) -> MessageCounters {
    let mut with_offset = OffsetProperties::default();
    let mut offset = delivery.first_seq.index();
    let counted = for_each(delivery, first_tag, |message| {
        let message = Outgoing { redelivered: delivery.redelivered, ..message };
        let properties = with_offset.put(message.properties, offset);
        if delivery.redelivered {
            let properties = &with_returns(properties, delivery.returns);
            sink.send(consumer, Outgoing { properties, ..message });
        } else {
            sink.send_with_offset(consumer, Outgoing { properties, ..message });
        }
        offset += 1;
    });
    let redeliver = if delivery.redelivered { delivery.n.into() } else { 0 };
    MessageCounters { redeliver, ..counted }
}

/// Passes each message of a run to `send`, with its stored properties.
#[inline]
fn for_each<'b>(
    delivery: &'b Delivery,
    first_tag: u64,
    mut send: impl FnMut(Outgoing<'b, 'b>),
) -> MessageCounters {
    let mut counted = MessageCounters::default();
    for (at, tag) in (delivery.first..delivery.first + delivery.n).zip(first_tag..) {
        let record = delivery.block.record(at);
        let redelivered = delivery.redelivered || record.redelivered();
        counted.redeliver += u64::from(redelivered);
        counted.deliver_bytes += record.body_len() as u64;
        send(Outgoing { tag, redelivered, record, properties: record.properties() });
    }
    counted
}
