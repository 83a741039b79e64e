//! Derives annotations, properties and application properties from 0-9-1 properties. Hot path.

use std::borrow::Cow;

use leveret_codec::{Field, RECEIVED_ANNOTATION, RECEIVED_HEADER, TableView, ValueView};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::keys::Keys;
use super::values::{
    FIELD_LEVELS, Style, milliseconds, parse_urn, string_or_binary, symbol, text, write_view,
};
use super::{
    Basic, CC_ANNOTATION, CC_HEADER, DEATHS_ANNOTATION, DEATHS_HEADER, QUEUE_PREFIX,
    TYPE_ANNOTATION, deaths, is_annotation, is_routing_header, mqtt,
};
use crate::message::{APPLICATION_PROPERTIES, put_entries};
use crate::{Properties, Value, Writer};

/// All but the unreserved characters of a URI.
pub(super) const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Reads encoded properties in one pass. Those from a malformed one on are absent.
#[inline]
pub(super) fn parse(properties: &[u8]) -> Basic<'_> {
    let Some((flags, rest)) = properties.split_first_chunk() else { return Basic::default() };
    let mut reader = Reader { flags: u16::from_be_bytes(*flags), rest };
    Basic {
        content_type: reader.short(),
        content_encoding: reader.short(),
        headers: reader.fixed().and_then(|len| reader.bytes(u32::from_be_bytes(len) as usize)),
        delivery_mode: reader.fixed().map(u8::from_be_bytes),
        priority: reader.fixed().map(u8::from_be_bytes),
        correlation_id: reader.short(),
        reply_to: reader.short(),
        expiration: reader.short(),
        message_id: reader.short(),
        timestamp: reader.fixed().map(u64::from_be_bytes),
        type_: reader.short(),
        user_id: reader.short(),
        app_id: reader.short(),
        cluster_id: None,
    }
}

struct Reader<'a> {
    /// The flags of the remaining properties, from the highest bit.
    flags: u16,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Moves to the next property, and takes its first bytes if it is present.
    #[inline]
    fn fixed<const N: usize>(&mut self) -> Option<[u8; N]> {
        let is_present = self.flags & 0x8000 != 0;
        self.flags <<= 1;
        if is_present { self.bytes(N)?.try_into().ok() } else { None }
    }

    #[inline]
    fn short(&mut self) -> Option<&'a [u8]> {
        let [len] = self.fixed()?;
        self.bytes(len.into())
    }

    #[inline]
    fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let bytes = self.rest.split_off(..len);
        if bytes.is_none() {
            self.flags = 0;
        }
        bytes
    }
}

pub(super) fn headers<'a>(basic: &Basic<'a>) -> impl Iterator<Item = Field<'a>> + use<'a> {
    TableView::new(basic.headers.unwrap_or_default()).fields().map_while(Result::ok)
}

/// Writes the annotations for `type` and for the headers that `is_wanted`, unless they are `seen`.
pub(super) fn write_annotations<'a>(
    map: &mut Writer<'_>,
    seen: &mut Keys<'a>,
    basic: &Basic<'a>,
    is_wanted: impl Fn(&[u8]) -> bool,
) {
    if let Some(type_) = basic.type_
        && seen.add(TYPE_ANNOTATION)
    {
        map.entry(TYPE_ANNOTATION, &*text(type_));
    }
    for Field { key, value, .. } in headers(basic) {
        let name = match value {
            ValueView::Array(_) if key == CC_HEADER.as_bytes() => CC_ANNOTATION.as_bytes(),
            ValueView::Array(_) if key == DEATHS_HEADER.as_bytes() => DEATHS_ANNOTATION.as_bytes(),
            _ => key,
        };
        if is_annotation(name) && is_wanted(key) && seen.add(name) {
            map.symbol(&symbol(name));
            match value {
                ValueView::Array(array) if key == DEATHS_HEADER.as_bytes() => {
                    deaths::write_annotation(map, array);
                }
                _ => write_view(map, value, Style::Message, FIELD_LEVELS),
            }
        } else if key == RECEIVED_HEADER
            && let ValueView::Long(ms) = value
            && is_wanted(key)
            && seen.add(RECEIVED_ANNOTATION)
        {
            map.symbol(RECEIVED_ANNOTATION);
            map.value(Value::Timestamp(ms));
        }
    }
}

/// Appends the properties and the application properties, of which `extra` take precedence.
#[inline]
pub(super) fn put_bare_head(
    out: &mut Vec<u8>,
    basic: &Basic<'_>,
    extra: &[(&str, Value<'_>)],
    address: &mut String,
    is_from_mqtt: bool,
) {
    if has_properties(basic) || is_from_mqtt && basic.headers.is_some() {
        Texts::new(basic, address, is_from_mqtt).properties(basic).put_section(out);
    }
    if basic.headers.is_some() || !extra.is_empty() {
        put_entries(out, APPLICATION_PROPERTIES, |map| {
            let mut seen = Keys::default();
            write_extra_properties(map, &mut seen, extra);
            write_application_properties(map, &mut seen, basic, is_application_header);
        });
    }
}

#[inline]
fn has_properties(basic: &Basic<'_>) -> bool {
    let ids = basic.message_id.or(basic.correlation_id).or(basic.user_id).or(basic.app_id);
    let content = basic.content_type.or(basic.content_encoding);
    ids.or(content).or(basic.reply_to).is_some() || basic.timestamp.is_some()
}

/// Whether a header with a simple value becomes an application property.
pub(super) fn is_application_header(key: &[u8]) -> bool {
    !is_annotation(key) && !is_routing_header(key)
}

/// Whether an application property may have this value.
pub(super) fn is_simple(value: ValueView<'_>) -> bool {
    !matches!(value, ValueView::Array(_) | ValueView::Table(_))
}

pub(super) fn write_extra_properties<'a>(
    map: &mut Writer<'_>,
    seen: &mut Keys<'a>,
    extra: &[(&'a str, Value<'_>)],
) {
    for (key, value) in extra.iter().filter(|(key, _)| seen.add(*key)) {
        map.string_entry(key, *value);
    }
}

/// Writes the simple headers that `is_wanted`, unless they are `seen`.
pub(super) fn write_application_properties<'a>(
    map: &mut Writer<'_>,
    seen: &mut Keys<'a>,
    basic: &Basic<'a>,
    is_wanted: impl Fn(&[u8]) -> bool,
) {
    for Field { key, value, .. } in headers(basic) {
        if is_wanted(key) && seen.add(key) && is_simple(value) {
            map.string(&text(key));
            write_view(map, value, Style::Message, 0);
        }
    }
}

/// The properties that must be text in AMQP 1.0.
pub(super) struct Texts<'a> {
    reply_to: Option<&'a str>,
    /// The correlation id of a message from MQTT, which is always binary.
    correlation_data: Option<&'a [u8]>,
    content_type: Option<Cow<'a, str>>,
    content_encoding: Option<Cow<'a, str>>,
    group_id: Option<Cow<'a, str>>,
}

impl<'a> Texts<'a> {
    /// `address` is the buffer for `reply-to`.
    pub(super) fn new(basic: &Basic<'a>, address: &'a mut String, is_from_mqtt: bool) -> Self {
        let has_reply_to = if let Some(queue) = basic.reply_to {
            address.clear();
            address.push_str(QUEUE_PREFIX);
            address.extend(percent_encode(queue, ESCAPED));
            true
        } else {
            is_from_mqtt && mqtt::put_reply_address(basic, address)
        };
        Self {
            reply_to: has_reply_to.then_some(address.as_str()),
            correlation_data: if is_from_mqtt { mqtt::correlation_data(basic) } else { None },
            content_type: basic.content_type.map(symbol),
            content_encoding: basic.content_encoding.map(symbol),
            group_id: basic.app_id.map(text),
        }
    }

    pub(super) fn properties<'p>(&'p self, basic: &Basic<'p>) -> Properties<'p> {
        let id = |id: &'p [u8]| parse_urn(id).map_or_else(|| string_or_binary(id), Value::Uuid);
        let correlation_id = self.correlation_data.map(Value::Binary);
        Properties {
            message_id: basic.message_id.map(id).into(),
            user_id: basic.user_id,
            reply_to: self.reply_to,
            correlation_id: correlation_id.or_else(|| basic.correlation_id.map(id)).into(),
            content_type: self.content_type.as_deref(),
            content_encoding: self.content_encoding.as_deref(),
            creation_time: basic.timestamp.map(milliseconds),
            group_id: self.group_id.as_deref(),
            ..Properties::default()
        }
    }
}
