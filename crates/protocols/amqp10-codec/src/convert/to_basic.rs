//! Derives 0-9-1 properties from a message's annotations, properties and application properties.
//! Hot path.
//!
//! A field that has no 0-9-1 form is left out. The result depends on nothing but those sections,
//! because `edits` derives it again to learn what has changed since the publish.

use leveret_codec::{SHORT_STRING_MAX, TableWriter};
use percent_encoding::percent_decode_str;

use super::keys::Keys;
use super::values::{FIELD_LEVELS, Slot, digits, put_value, seconds, urn};
use super::{
    Basic, CC_ANNOTATION, CC_HEADER, CORRELATION_ID_HEADER, DEATHS_ANNOTATION, DEATHS_HEADER,
    EXCHANGE_ANNOTATION, MESSAGE_ID_HEADER, QUEUE_PREFIX, ROUTING_KEY_ANNOTATION, TYPE_ANNOTATION,
    deaths, is_annotation, is_routing_header, release,
};
use crate::{Head, Value};

/// The buffers for the properties that cannot be borrowed from the message.
#[derive(Debug, Default)]
pub(super) struct ToBasic {
    headers: Vec<u8>,
    message_id: Vec<u8>,
    correlation_id: Vec<u8>,
    reply_to: Vec<u8>,
}

impl ToBasic {
    /// Returns the properties, without those that come from the header section.
    pub(super) fn convert<'a>(&'a mut self, head: &Head<'a>) -> Basic<'a> {
        let properties = &head.properties;
        let text = |text: Option<&'a str>| text.map(str::as_bytes).filter(|it| is_short(it));
        self.headers.clear();
        put_headers(&mut TableWriter::new(&mut self.headers), head);
        Basic {
            content_type: text(properties.content_type),
            content_encoding: text(properties.content_encoding),
            headers: Some(&self.headers[..]).filter(|headers| !headers.is_empty()),
            correlation_id: id(properties.correlation_id, &mut self.correlation_id),
            reply_to: properties.reply_to.and_then(|it| reply_to(it, &mut self.reply_to)),
            message_id: id(properties.message_id, &mut self.message_id),
            timestamp: properties.creation_time.map(seconds),
            type_: text(head.annotations.get(TYPE_ANNOTATION).and_then(Value::as_text)),
            // Some clients send an empty user id for none.
            user_id: properties.user_id.filter(|user| !user.is_empty() && is_short(user)),
            app_id: text(properties.group_id),
            ..Basic::default()
        }
    }

    pub(super) fn release(&mut self) {
        release(&mut self.headers);
        release(&mut self.reply_to);
    }
}

/// Returns the header that stands for an annotation, if one does.
pub(super) fn header_of<'a>(annotation: &'a str, value: Value<'_>) -> Option<&'a str> {
    match annotation {
        CC_ANNOTATION => Some(CC_HEADER),
        DEATHS_ANNOTATION if deaths::are_deaths(value) => Some(DEATHS_HEADER),
        // A delivery has its own route; one that the publisher names is stale or forged.
        TYPE_ANNOTATION | EXCHANGE_ANNOTATION | ROUTING_KEY_ANNOTATION => None,
        _ => Some(annotation).filter(|it| is_annotation(it.as_bytes()) && is_short(it.as_bytes())),
    }
}

/// Whether a message id or correlation id becomes a header instead of a property.
pub(super) fn needs_header(id: Value<'_>) -> bool {
    matches!(id, Value::Binary(_)) || id.as_bytes().is_some_and(|bytes| !is_short(bytes))
}

/// Writes ids, annotations and application properties. The first of them with a key gets it.
fn put_headers(headers: &mut TableWriter<'_>, head: &Head<'_>) {
    let mut seen = Keys::default();
    let ids = [
        (MESSAGE_ID_HEADER, head.properties.message_id),
        (CORRELATION_ID_HEADER, head.properties.correlation_id),
    ];
    for (key, id) in ids {
        if needs_header(id) && seen.add(key) {
            put_value(Slot::Field(headers, key.as_bytes()), id, FIELD_LEVELS);
        }
    }
    for (name, value) in head.annotations.named() {
        match header_of(name, value).filter(|key| seen.add(*key)) {
            Some(DEATHS_HEADER) if name == DEATHS_ANNOTATION => deaths::put_header(headers, value),
            Some(key) => put_value(Slot::Field(headers, key.as_bytes()), value, FIELD_LEVELS),
            None => {}
        }
    }
    for (name, value) in head.application_properties.named() {
        let key = name.as_bytes();
        if is_short(key) && !is_routing_header(key) && seen.add(key) {
            put_value(Slot::Field(headers, key), value, FIELD_LEVELS);
        }
    }
}

fn id<'a>(id: Value<'a>, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    buffer.clear();
    match id {
        Value::ULong(number) => buffer.extend_from_slice(digits(number, &mut [0; 20])),
        Value::Uuid(uuid) => buffer.extend_from_slice(&urn(uuid)),
        _ => return id.as_bytes().filter(|_| !needs_header(id)),
    }
    Some(buffer)
}

/// Returns the name of the queue in `/queues/NAME`, and any other address unchanged.
fn reply_to<'a>(address: &'a str, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let name = address.strip_prefix(QUEUE_PREFIX).and_then(|encoded| {
        buffer.clear();
        buffer.extend(percent_decode_str(encoded));
        str::from_utf8(buffer).ok()
    });
    Some(name.unwrap_or(address).as_bytes()).filter(|it| is_short(it))
}

fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= SHORT_STRING_MAX
}
