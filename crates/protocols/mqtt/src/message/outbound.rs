//! Converts records to PUBLISH packets. Hot path.
// rabbitmq: conversion of AMQP 0-9-1 to MQTT 5

use std::io::Write as _;

use bytes::BufMut;
use leveret_amqp10::ENCODED_TYPE;
use leveret_amqp10::mqtt::{ENCODED_CONTENT_TYPE, REPLY_TO_TOPIC, parse_exchange_address};
use leveret_amqp10_records::exact_texts;
use leveret_codec::{SHORT_STRING_MAX, ValueView};
use leveret_frontend::Output;
use leveret_model::{Body, Record, Timestamp};
use smallvec::SmallVec;

use super::{CORRELATION_ID, Marks, Section};
use crate::codec::cursor::printable;
use crate::codec::encode::{self, REMAINING_MAX, put_binary, put_varint, varint_len};
use crate::codec::properties;
use crate::topic;

/// The buffer for a topic that is derived from a routing key.
pub(crate) type TopicBuffer = [u8; SHORT_STRING_MAX];

/// A stored message as an MQTT client sees it.
pub(crate) struct Stored<'a> {
    pub(crate) record: Record<'a>,
    pub(crate) topic: &'a [u8],
    pub(crate) qos: u8,
    pub(crate) marks: Marks<'a>,
    pub(crate) route: Route,
    section: Option<Section<'a>>,
    /// The exchange of MQTT.
    exchange: &'a str,
}

/// The way in which a message reached a session's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// An MQTT client published it to its topic.
    Topic,
    /// Another client published it to the MQTT exchange.
    Key,
    /// It comes from another exchange.
    Other,
}

/// The parts of a PUBLISH that depend on the subscriber.
pub(crate) struct Header<'a> {
    pub(crate) qos: u8,
    pub(crate) id: u16,
    pub(crate) is_dup: bool,
    pub(crate) retain: bool,
    /// The encoded properties; `None` before MQTT 5.
    pub(crate) properties: Option<&'a [u8]>,
}

impl<'a> Stored<'a> {
    #[inline]
    pub(crate) fn new(record: Record<'a>, exchange: &'a str, buffer: &'a mut TopicBuffer) -> Self {
        let key = record.routing_key();
        let section = Section::decode(record.sections());
        // Dead-lettering keeps the section, but may replace the key.
        let is_unchanged = |topic: &&[u8]| {
            let stored_len = topic.len().min(SHORT_STRING_MAX - 3);
            key.len() >= stored_len && topic::key(topic).take(key.len()).eq(key.iter().copied())
        };
        let topic = match section.and_then(|it| it.topic).filter(is_unchanged) {
            Some(topic) => topic,
            None => topic_of_key(key, buffer),
        };
        let route = match section {
            _ if record.exchange() != exchange.as_bytes() => Route::Other,
            Some(_) => Route::Topic,
            None => Route::Key,
        };
        let is_persistent = || leveret_codec::Properties::new(record.properties()).delivery_mode();
        let qos = section.map_or_else(|| u8::from(is_persistent() == Some(2)), |it| it.qos);
        let marks = section.map(|it| it.marks).unwrap_or_default();
        Self { record, topic, qos, marks, route, section, exchange }
    }

    /// Returns when the message's expiry interval ends.
    #[inline]
    pub(crate) fn expires_at(&self) -> Option<Timestamp> {
        self.section.filter(|it| it.expires).and_then(|_| self.record.expires_at())
    }

    /// Encodes the MQTT 5 properties into `out`.
    #[inline]
    pub(crate) fn properties<'o>(
        &self,
        subscription_ids: &[u32],
        now: Timestamp,
        out: &'o mut Vec<u8>,
    ) -> &'o [u8] {
        out.clear();
        for id in subscription_ids {
            out.push(properties::SUBSCRIPTION_ID);
            put_varint(out, *id as usize);
        }
        if let Some(at) = self.expires_at() {
            out.push(properties::MESSAGE_EXPIRY);
            out.put_u32(at.since(now).div_ceil(1000) as u32);
        }
        match &self.section {
            Some(section) => out.extend_from_slice(section.properties.0),
            None => convert(&self.record, self.exchange, out),
        }
        out
    }

    /// Appends the PUBLISH, unless it exceeds `bytes_max`. Returns whether it did.
    #[inline]
    pub(crate) fn put(&self, header: &Header<'_>, bytes_max: usize, out: &mut Output) -> bool {
        let Header { qos, id, is_dup, retain, properties } = *header;
        let properties_len = properties.map_or(0, |it| varint_len(it.len()) + it.len());
        let id_len = if qos > 0 { 2 } else { 0 };
        let remaining = 2 + self.topic.len() + id_len + properties_len + self.record.body_len();
        if remaining > REMAINING_MAX || 1 + varint_len(remaining) + remaining > bytes_max {
            return false;
        }
        let buffer = out.buf();
        buffer.put_u8(encode::PUBLISH | u8::from(is_dup) << 3 | qos << 1 | u8::from(retain));
        put_varint(buffer, remaining);
        put_binary(buffer, self.topic);
        if qos > 0 {
            buffer.put_u16(id);
        }
        if let Some(properties) = properties {
            put_varint(buffer, properties.len());
            buffer.extend_from_slice(properties);
        }
        match self.record.body() {
            Body::Inline(payload) => buffer.extend_from_slice(payload),
            Body::Shared(payload) => out.push_shared(payload.clone()),
        }
        true
    }
}

/// Returns the topic of a routing key. A client may disconnect for an invalid topic, and would then
/// get the message again, so `_` stands for an empty key and for each byte that is not allowed.
#[inline]
fn topic_of_key<'a>(key: &[u8], buffer: &'a mut TopicBuffer) -> &'a [u8] {
    let is_text = key.is_ascii() || printable(key).is_some();
    for (to, from) in buffer.iter_mut().zip(key) {
        *to = match from {
            b'.' => b'/',
            b'+' | b'#' | ..b' ' | 0x7F => b'_',
            0x80.. if !is_text => b'_',
            other => *other,
        };
    }
    if key.is_empty() { b"_" } else { &buffer[..key.len().min(SHORT_STRING_MAX)] }
}

/// Appends the MQTT 5 properties of a message from another protocol. `exchange` is that of MQTT.
fn convert(record: &Record<'_>, exchange: &str, out: &mut Vec<u8>) {
    let given = leveret_codec::Properties::new(record.properties());
    let fits = |bytes: &&[u8]| u16::try_from(bytes.len()).is_ok();
    let is_text = |bytes: &&[u8]| fits(bytes) && printable(bytes).is_some();
    let headers = given.headers().unwrap_or_default();
    let header = |name| match headers.get(name)? {
        ValueView::LongString(bytes) | ValueView::ByteArray(bytes) => Some(bytes),
        _ => None,
    };
    let address = given.reply_to().and_then(parse_exchange_address);
    let address_key = match &address {
        Some([name, key]) if name == exchange.as_bytes() && !key.is_empty() => Some(&key[..]),
        _ => None,
    };
    let reply_key = header(REPLY_TO_TOPIC).filter(|key| key.len() <= SHORT_STRING_MAX);
    let reply_key = address_key.or(reply_key);
    let encoded_type = (given.type_() == Some(ENCODED_TYPE)).then_some(ENCODED_CONTENT_TYPE);
    let correlation = header(CORRELATION_ID).or_else(|| given.correlation_id());
    let mut buffer = [0; SHORT_STRING_MAX];
    for (id, value) in [
        (properties::CONTENT_TYPE, given.content_type().filter(is_text).or(encoded_type)),
        (properties::RESPONSE_TOPIC, reply_key.map(|key| topic_of_key(key, &mut buffer))),
        (properties::CORRELATION_DATA, correlation),
    ] {
        if let Some(value) = value.filter(fits) {
            out.push(id);
            put_binary(out, value);
        }
    }
    let is_converted =
        |name: &[u8]| [REPLY_TO_TOPIC, CORRELATION_ID].iter().any(|it| it.as_bytes() == name);
    let exact = exact_texts(record.properties(), record.sections());
    for (name, value) in headers.iter().map_while(Result::ok) {
        let value = exact.get(name).map_or(value, |text| ValueView::LongString(text.as_bytes()));
        let mut scalar = std::io::Cursor::new([0; 32]);
        let written = match value {
            ValueView::LongString(_) | ValueView::Void => Ok(()),
            ValueView::Bool(flag) => write!(scalar, "{flag}"),
            ValueView::Float(number) => write!(scalar, "{number:?}"),
            ValueView::Double(number) => write!(scalar, "{number:?}"),
            ValueView::Timestamp(seconds) => write!(scalar, "{seconds}"),
            other => match other.as_i64() {
                Some(number) => write!(scalar, "{number}"),
                None => continue,
            },
        };
        let text =
            value.as_bytes().unwrap_or_else(|| &scalar.get_ref()[..scalar.position() as usize]);
        if written.is_ok() && is_text(&name) && is_text(&text) && !is_converted(name) {
            out.push(properties::USER_PROPERTY);
            put_binary(out, name);
            put_binary(out, text);
        }
    }
}

/// The identifiers of the subscriptions that a message matches.
pub(crate) type SubscriptionIds = SmallVec<[u32; 4]>;
