//! The receiving link of an AMQP 1.0 source: turns messages into records, and a consumer's prefetch
//! count into credit. Hot path.
//!
//! The link is unsettled in every ack mode, so the source keeps the messages that are still under
//! way when the shovel leaves.

use std::collections::VecDeque;
use std::io;
use std::ops::RangeInclusive;

use bytes::BytesMut;
use leveret_amqp10::{DeliveryState, Inbound, InboundOptions, Map, MapBuf, Message, Value, Writer};
use leveret_client::amqp10::Session;
use leveret_codec::amqp::basic;
use leveret_codec::amqp_types::ShortString;
use leveret_codec::{SHORT_STRING_MAX, Table, Value as FieldValue, short_string};

use super::LINK;
use crate::amqp::STREAM_OFFSET;
use crate::amqp::event::{Envelope, Event};
use crate::message::BodyFile;
use crate::{Host, LinkError};

/// The credit of a consumer that sets no prefetch count, as one with `no-ack` does.
const CREDIT_DEFAULT: u16 = 1000;

/// The annotations with a message's exchange and routing key.
const ROUTE: [&str; 2] = ["x-exchange", "x-routing-key"];

/// The consumer arguments that are filters, and the names of those.
// rabbitmq: AMQP 1.0 stream filters
const FILTERS: [(&str, &str); 3] = [
    (STREAM_OFFSET, "rabbitmq:stream-offset-spec"),
    ("x-stream-filter", "rabbitmq:stream-filter"),
    ("x-stream-match-unfiltered", "rabbitmq:stream-match-unfiltered"),
];

struct Consumer {
    tag: ShortString,
    prefetch: u16,
    /// The last delivery of earlier consumers, which do not count against the prefetch count.
    after_tag: u64,
}

#[derive(Default)]
pub(super) struct Receiver {
    next_prefetch: Option<u16>,
    n_consumers: u64,
    consumer: Option<Consumer>,
    /// The tags of the unsettled deliveries, in ascending order.
    unsettled: VecDeque<u64>,
    /// The deliveries of this batch that have no consumer.
    unwanted: Vec<u64>,
    /// The tag and the start of an incomplete message that is too large for the memory.
    started: Option<(u64, BodyFile)>,
    inbound: Inbound,
    address: Vec<u8>,
}

impl Receiver {
    pub(super) fn set_prefetch(&mut self, count: u16) {
        self.next_prefetch = Some(count);
    }

    pub(super) fn has_consumed(&self) -> bool {
        self.n_consumers > 0
    }

    /// Replaces the consumer, and returns the tag of the new one.
    pub(super) fn start(&mut self, consume: &basic::Consume) -> ShortString {
        self.n_consumers += 1;
        let tag = match consume.consumer_tag.as_str() {
            "" => short_string(&format!("receiver-{}", self.n_consumers)),
            _ => consume.consumer_tag.clone(),
        };
        self.consumer = Some(Consumer {
            tag: tag.clone(),
            prefetch: self.next_prefetch.unwrap_or(CREDIT_DEFAULT),
            after_tag: self.unsettled.back().copied().unwrap_or(0),
        });
        tag
    }

    /// Withdraws the credit, unless another consumer has replaced this one.
    pub(super) fn cancel(&mut self, tag: &ShortString, session: &mut Session, out: &mut BytesMut) {
        if self.consumer.take_if(|it| it.tag == *tag).is_some() {
            session.set_credit(LINK, 0, out);
        }
    }

    /// Releases all deliveries. A broker may count a detach against them, but not that outcome.
    pub(super) fn close(&mut self, session: &mut Session, out: &mut BytesMut) {
        if self.consumer.take().is_some() {
            session.set_credit(LINK, 0, out);
        }
        self.settle(0..=u64::MAX, DeliveryState::Released, session, out);
    }

    /// Keeps the sum of the credit and the consumer's unsettled deliveries at its prefetch count.
    pub(super) fn renew_credit(&self, session: &mut Session, out: &mut BytesMut) {
        let Some(consumer) = &self.consumer else { return };
        let n_earlier = self.unsettled.partition_point(|tag| *tag <= consumer.after_tag);
        let n_held = self.unsettled.len() - n_earlier + usize::from(session.is_receiving(LINK));
        let credit = usize::from(consumer.prefetch).saturating_sub(n_held) as u32;
        if credit != session.credit(LINK) {
            session.set_credit(LINK, credit, out);
        }
    }

    /// Keeps further bytes of an incomplete message in a file.
    pub(super) fn store_start(
        &mut self,
        tag: u64,
        bytes: &[u8],
        host: &dyn Host,
    ) -> io::Result<()> {
        // The source may have aborted another message.
        self.started.take_if(|(started, _)| *started != tag);
        let (_, file) = match &mut self.started {
            Some(started) => started,
            none => none.insert((tag, BodyFile::create(host, bytes.len())?)),
        };
        file.append(bytes)
    }

    /// Passes a message to `handle` as a delivery. `rest` is all of it that is not in a file.
    #[inline]
    pub(super) fn on_message(
        &mut self,
        tag: u64,
        rest: &[u8],
        handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        match self.started.take() {
            Some((started, file)) if started == tag => {
                file.convert(rest, |payload| self.deliver(tag, payload, handle))?
            }
            _ => self.deliver(tag, rest, handle),
        }
    }

    /// Converts a message. One that cannot be converted stays unsettled.
    fn deliver(
        &mut self,
        tag: u64,
        payload: &[u8],
        handle: &mut impl FnMut(Event<'_>) -> Result<(), LinkError>,
    ) -> Result<(), LinkError> {
        let Some(consumer) = &self.consumer else {
            self.unwanted.push(tag);
            return Ok(());
        };
        self.unsettled.push_back(tag);
        let mut message = Message::decode(payload).map_err(unconvertible)?;
        let others = split_route(message.head.annotations, &mut self.address);
        message.head.annotations = others.as_ref().map(MapBuf::view).unwrap_or_default();
        let options = InboundOptions { allow_any_annotation: true, ..InboundOptions::default() };
        let record = self.inbound.convert(&message, &options).map_err(unconvertible)?;
        handle(Event::Deliver(Envelope {
            consumer_tag: consumer.tag.as_str().as_bytes(),
            tag,
            is_redelivered: message.head.header.delivery_count > 0,
            address: &self.address,
            sections: record.encoded_section,
        }))?;
        let body_bytes = record.body.len() as u64;
        handle(Event::Header { body_bytes, properties: record.properties })?;
        if body_bytes > 0 {
            handle(Event::Body(record.body))?;
        }
        Ok(())
    }

    /// Settles the deliveries of one read that the transfer does not settle.
    pub(super) fn end_batch(&mut self, session: &Session, out: &mut BytesMut) {
        settle_runs(self.unwanted.drain(..), DeliveryState::Released, session, out);
        self.inbound.release();
    }

    /// Settles the unsettled deliveries among `tags`.
    pub(super) fn settle(
        &mut self,
        tags: RangeInclusive<u64>,
        state: DeliveryState<'_>,
        session: &Session,
        out: &mut BytesMut,
    ) {
        let start = self.unsettled.partition_point(|tag| tag < tags.start());
        let end = self.unsettled.partition_point(|tag| tag <= tags.end());
        settle_runs(self.unsettled.drain(start..end), state, session, out);
    }
}

/// Returns the filters and the link properties that stand for a consumer's arguments.
pub(super) fn link_maps(arguments: &Table) -> (MapBuf, MapBuf) {
    let filter = MapBuf::new(|map| {
        for (argument, name) in FILTERS {
            if let Some(value) = arguments.get(argument) {
                map.symbol(name);
                map.described_by(Value::Symbol(name), |out| write_filter(out, value));
            }
        }
    });
    let priority = arguments.get("x-priority").and_then(FieldValue::as_i64);
    let properties = MapBuf::new(|map| {
        if let Some(priority) = priority.and_then(|it| i32::try_from(it).ok()) {
            map.entry("rabbitmq:priority", priority);
        }
    });
    (filter, properties)
}

fn write_filter(out: &mut Writer<'_>, value: &FieldValue) {
    match (value, value.as_str()) {
        (FieldValue::Array(items), _) => {
            out.list(|list| items.iter().for_each(|item| write_filter(list, item)));
        }
        (FieldValue::Bool(flag), _) => out.bool(*flag),
        (_, Some(text)) => out.string(text),
        _ => out.value(value.as_i64().and_then(|offset| u64::try_from(offset).ok())),
    }
}

/// Encodes a message's exchange and routing key into `address`, and returns its other annotations.
/// As headers, the two would name a route that the message has left.
fn split_route(annotations: Map<'_>, address: &mut Vec<u8>) -> Option<MapBuf> {
    address.clear();
    for key in ROUTE {
        let name = annotations.get(key).and_then(Value::as_bytes);
        let name = name.filter(|name| name.len() <= SHORT_STRING_MAX).unwrap_or_default();
        address.push(name.len() as u8);
        address.extend_from_slice(name);
    }
    let is_route = |key: Value<'_>| key.as_text().is_some_and(|key| ROUTE.contains(&key));
    let others = annotations.iter().filter(move |(key, _)| !is_route(*key));
    others.clone().next()?;
    Some(MapBuf::new(|map| others.flat_map(<[_; 2]>::from).for_each(|value| map.value(value))))
}

/// Sends one disposition per run of consecutive tags.
fn settle_runs(
    tags: impl Iterator<Item = u64>,
    state: DeliveryState<'_>,
    session: &Session,
    out: &mut BytesMut,
) {
    let mut run = 0..0;
    for tag in tags {
        if tag != run.end {
            session.settle(std::mem::replace(&mut run, tag..tag), state, out);
        }
        run.end += 1;
    }
    session.settle(run, state, out);
}

fn unconvertible(reason: impl std::fmt::Display) -> LinkError {
    LinkError::new(format!("a message cannot be converted and stays at the source: {reason}"))
}
