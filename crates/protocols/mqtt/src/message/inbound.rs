//! Converts MQTT messages to records and publishes them. Hot path: the buffers are reused.
// rabbitmq: conversion of MQTT 5 to AMQP 0-9-1

use std::io::Write as _;

use bytes::Bytes;
use leveret_amqp10::mqtt::{DEFAULT_EXCHANGE, REPLY_TO_EXCHANGE, REPLY_TO_TOPIC};
use leveret_codec::{PropertiesWriter, SHORT_STRING_MAX, TableWriter, ValueView};
use leveret_frontend::assembly;
use leveret_frontend::contract::Broker;
use leveret_frontend::reuse::KEPT_BYTES_MAX;
use leveret_frontend::{
    ChannelStats, ClientState, Confirmation, FlowsInfo, PublishContext, PublishHooks, Publisher,
    TopicKeys,
};
use leveret_model::limits::TTL_MS_MAX;
use leveret_model::record::sections::Sections;
use leveret_model::record::send_id::SendId;
use leveret_model::{BODY_BY_REFERENCE, Body, ChannelKey, Confirm, NewRecord, Timestamp};
use smallvec::SmallVec;

use super::{CLIENT_ID, CORRELATION_ID, Marks, Section};
use crate::Settings;
use crate::codec::Message;
use crate::codec::cursor::printable;
use crate::codec::properties::{self, Value};
use crate::fault::{Fault, Reason};
use crate::topic;

/// The encoded properties of a message that has only a delivery mode.
const TRANSIENT: [u8; 3] = [0x10, 0, 1];
const PERSISTENT: [u8; 3] = [0x10, 0, 2];

/// Publishes MQTT messages to an exchange. Those with QoS 1 or 2 are confirmed.
pub(crate) struct Producer {
    plain: Publisher,
    confirming: Publisher,
    stats: ChannelStats,
    composer: Composer,
}

/// The environment of a publish.
pub(crate) struct Origin<'a, B> {
    pub(crate) settings: &'a Settings,
    pub(crate) client: &'a mut ClientState,
    pub(crate) broker: &'a mut B,
    pub(crate) now: Timestamp,
    /// The buffer in which the current packet was collected, if it is large.
    pub(crate) assembled: Option<&'a Bytes>,
}

impl Producer {
    pub(crate) fn new(key: ChannelKey) -> Self {
        let plain = Publisher::new(key);
        let mut confirming = Publisher::new(key);
        confirming.enable_confirms();
        Self { plain, confirming, stats: ChannelStats::default(), composer: Composer::default() }
    }

    /// Publishes a message, and returns the reason code for its acknowledgement. With QoS 1 or 2 it
    /// takes the next confirm tag, unless it fails.
    #[inline]
    pub(crate) fn publish<B: Broker>(
        &mut self,
        message: &Message<'_>,
        client_id: &str,
        marks: Marks<'_>,
        send_id: Option<SendId>,
        Origin { settings, client, broker, now, assembled }: Origin<'_, B>,
    ) -> Result<Reason, Fault> {
        let client_id = settings.set_client_id_annotation.then_some(client_id);
        let added = Added { client_id, expiry_ms: expiry_ms(message), send_id, now };
        let mut temporary = None;
        let composer = if message.topic.len() + message.properties.0.len() > KEPT_BYTES_MAX {
            temporary.insert(Composer::default())
        } else {
            &mut self.composer
        };
        let record = composer.compose(settings, message, added, marks)?;
        let shared = (message.payload.len() >= BODY_BY_REFERENCE)
            .then(|| assembly::share(message.payload, assembled));
        let body = shared.as_ref().map_or(Body::Inline(message.payload), Body::Shared);
        let Composed { address, properties, sections, keys } = record;
        let converted = leveret_frontend::Message { address, mandatory: false, properties, body };
        let n_unroutable = client.counters.messages.drop_unroutable;
        broker.set_sections(sections);
        let hooks = Hooks { keys, is_retained: marks.version.is_some(), is_unrouted: false };
        let stats = &mut self.stats;
        let mut context = PublishContext { client, stats, broker, hooks, now };
        let publisher = if message.qos == 0 { &mut self.plain } else { &mut self.confirming };
        publisher.publish(&converted, &mut context)?;
        let is_dropped = context.client.counters.messages.drop_unroutable > n_unroutable;
        let is_routed = !is_dropped && !context.hooks.is_unrouted;
        Ok(if is_routed { Reason::SUCCESS } else { Reason::NO_MATCHING_SUBSCRIBERS })
    }

    /// Takes and confirms the next tag, for a message that is not routed.
    pub(crate) fn skip_tag(&mut self) {
        self.confirming.confirm_at_once();
    }

    #[inline]
    pub(crate) fn on_confirm(&mut self, confirm: &Confirm, client: &mut ClientState) {
        self.confirming.on_confirm(confirm, client, &mut self.stats);
    }

    #[inline]
    pub(crate) fn take_confirms(&mut self, client: &mut ClientState, f: impl FnMut(Confirmation)) {
        if self.confirming.has_confirms_to_send() {
            self.confirming.flush_confirms(client, &mut self.stats, f);
        }
    }

    pub(crate) fn clear_routes(&mut self) {
        self.plain.clear_routes();
        self.confirming.clear_routes();
    }

    /// Adds the counts so far to the exchange's counters.
    pub(crate) fn flush_stats(&mut self) {
        self.stats.flush();
    }

    /// Like [`Self::flush_stats`], and returns the counts.
    pub(crate) fn flows(&mut self) -> FlowsInfo {
        self.stats.flush();
        self.stats.info()
    }

    /// Hands the final counts to the node.
    pub(crate) fn close(&mut self, client: &ClientState, broker: &mut impl Broker) {
        self.stats.close(client.key(), client, broker);
    }
}

/// Returns a message's expiry interval in milliseconds.
#[inline]
pub(crate) fn expiry_ms(message: &Message<'_>) -> Option<u64> {
    let seconds = message.properties.number(properties::MESSAGE_EXPIRY)?;
    Some((u64::from(seconds) * 1000).min(TTL_MS_MAX))
}

struct Hooks<'a> {
    keys: Option<TopicKeys<'a>>,
    /// Whether the message changes the retained message of its topic.
    is_retained: bool,
    /// Whether it has reached no queue.
    is_unrouted: bool,
}

impl PublishHooks for Hooks<'_> {
    fn return_message(&mut self, _address: &[u8], _record: &NewRecord<'_>) {
        unreachable!("no MQTT message is mandatory");
    }

    /// The conversion replaces the header that a client claims.
    fn is_trusted(&self) -> bool {
        true
    }

    #[inline]
    fn topic_keys(&self) -> Option<TopicKeys<'_>> {
        self.keys
    }

    fn keeps_unrouted(&mut self) -> bool {
        self.is_unrouted = true;
        self.is_retained
    }
}

/// The buffers in which a record is built.
#[derive(Default)]
pub(crate) struct Composer {
    address: Vec<u8>,
    keys: Vec<u8>,
    properties: Vec<u8>,
    headers: Vec<u8>,
    section: Vec<u8>,
}

/// The values that the broker adds to a message.
#[derive(Clone, Copy)]
struct Added<'a> {
    /// The publisher's client id, if it becomes a header.
    client_id: Option<&'a str>,
    expiry_ms: Option<u64>,
    send_id: Option<SendId>,
    now: Timestamp,
}

struct Composed<'a> {
    address: &'a [u8],
    properties: &'a [u8],
    sections: Sections<'a>,
    keys: Option<TopicKeys<'a>>,
}

impl Composer {
    #[inline]
    fn compose(
        &mut self,
        settings: &Settings,
        message: &Message<'_>,
        added: Added<'_>,
        marks: Marks<'_>,
    ) -> Result<Composed<'_>, Fault> {
        let exchange = &*settings.exchange;
        let topic = message.topic.as_bytes();
        let stored_len = message.topic.floor_char_boundary(SHORT_STRING_MAX);
        self.address.clear();
        self.address.push(exchange.len() as u8);
        self.address.extend_from_slice(exchange.as_bytes());
        self.address.push(stored_len as u8);
        self.address.extend(topic::key(&topic[..stored_len]));
        let is_lossy = stored_len < topic.len() || topic.contains(&b'.');
        let section = Section {
            qos: message.qos,
            expires: added.expiry_ms.is_some(),
            marks,
            topic: is_lossy.then_some(topic),
            properties: message.properties,
        };
        let reserved = settings.set_client_id_annotation.then_some(CLIENT_ID);
        let sections = section.encode(reserved, added.send_id, &mut self.section)?;
        let properties: &[u8] = match (message.properties.0, added.client_id) {
            ([], None) if message.qos == 0 => &TRANSIENT,
            ([], None) => &PERSISTENT,
            _ => convert(message, settings, added, &mut self.headers, &mut self.properties),
        };
        let mut keys = None;
        if is_lossy {
            self.keys.clear();
            self.keys.extend(topic::key(topic).chain(topic::level_key(topic)));
            let (whole, levels) = self.keys.split_at(topic.len());
            keys = Some(TopicKeys { whole, levels });
        }
        Ok(Composed { address: &self.address, properties, sections, keys })
    }
}

/// Returns a payload in the form that a block stores.
pub(crate) fn body_of(payload: &Bytes) -> Body<'_> {
    if payload.len() >= BODY_BY_REFERENCE { Body::Shared(payload) } else { Body::Inline(payload) }
}

/// Encodes the AMQP 0-9-1 properties of a message into `out`. `headers` is a temporary buffer.
fn convert<'o>(
    message: &Message<'_>,
    settings: &Settings,
    Added { client_id, expiry_ms, now, .. }: Added<'_>,
    headers: &mut Vec<u8>,
    out: &'o mut Vec<u8>,
) -> &'o [u8] {
    let mut writer = PropertiesWriter::default();
    let mut pairs = SmallVec::<[(&str, &str); 16]>::new();
    let is_short = |bytes: &[u8]| bytes.len() <= SHORT_STRING_MAX;
    headers.clear();
    let mut table = TableWriter::new(headers);
    if let Some(client_id) = client_id {
        table.string(CLIENT_ID, client_id);
    }
    for property in message.properties.iter() {
        match (property.id, property.value) {
            (properties::CONTENT_TYPE, Value::Bytes(text)) if is_short(text) && text.is_ascii() => {
                writer.content_type = Some(text);
            }
            (properties::CORRELATION_DATA, Value::Bytes(data)) => match printable(data) {
                Some(_) if is_short(data) => writer.correlation_id = Some(data),
                _ => table.value(CORRELATION_ID, ValueView::ByteArray(data)),
            },
            (properties::RESPONSE_TOPIC, Value::Bytes(name)) => {
                table.string(REPLY_TO_TOPIC, topic::key(name).collect::<SmallVec<[u8; 256]>>());
                if *settings.exchange != *DEFAULT_EXCHANGE {
                    table.string(REPLY_TO_EXCHANGE, &*settings.exchange);
                }
            }
            // As headers, the first two would be invalid, and the others could be repeated.
            (
                _,
                Value::Pair("CC" | "BCC" | REPLY_TO_TOPIC | REPLY_TO_EXCHANGE | CORRELATION_ID, _),
            ) => {}
            (_, Value::Pair(CLIENT_ID, _)) if settings.set_client_id_annotation => {}
            (_, Value::Pair(name, value)) if is_short(name.as_bytes()) => pairs.push((name, value)),
            _ => {}
        }
    }
    pairs.sort_by_key(|(name, _)| *name);
    pairs.dedup_by_key(|(name, _)| *name);
    pairs.iter().for_each(|(name, value)| table.string(name, value));
    let mut digits = std::io::Cursor::new([0; 20]);
    if let Some(ms) = expiry_ms
        && write!(digits, "{ms}").is_ok()
    {
        writer.expiration = Some(&digits.get_ref()[..digits.position() as usize]);
        writer.timestamp = Some(now.seconds());
    }
    writer.headers = (!headers.is_empty()).then_some(&headers[..]);
    writer.delivery_mode = Some(if message.qos == 0 { 1 } else { 2 });
    out.clear();
    let written = writer.write(out);
    assert!(written.is_ok(), "only short strings were given");
    out
}

#[cfg(test)]
mod tests;
