//! The sections of a message. Hot path.
//!
//! ```text
//! message       | header | delivery annotations | annotations | bare message | footer |
//! bare message  | properties | application properties | body |
//! ```
//!
//! Only the body is mandatory: data sections, sequence sections, or one value section.

// spec: 3.2 message format

use crate::composite::{Field, Symbol, composite, take_descriptor};
use crate::error::Result;
use crate::types::code;
use crate::types::decode::{take_byte, take_data, take_shallow, take_value, taken};
use crate::types::writer::wide;
use crate::{Buffer, DecodeError, Map, Value, Writer};

/// The message format of a transfer whose data sections are each a whole encoded message.
pub const BATCH_FORMAT: u32 = 0x8001_3700;

pub(crate) const DELIVERY_ANNOTATIONS: u64 = 0x71;
pub(crate) const ANNOTATIONS: u64 = 0x72;
pub(crate) const APPLICATION_PROPERTIES: u64 = 0x74;
pub(crate) const DATA: u64 = 0x75;
const SEQUENCE: u64 = 0x76;
const VALUE: u64 = 0x77;
pub(crate) const FOOTER: u64 = 0x78;

/// A validated message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    /// The sections before the body.
    pub head: Head<'a>,
    /// The body.
    pub body: Body<'a>,
    /// The footer.
    pub footer: Map<'a>,
    pub(crate) encoded: EncodedHead<'a>,
    /// The encoded body and footer.
    pub(crate) tail: &'a [u8],
}

/// The sections before the body. An absent section has its default value.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Head<'a> {
    /// The header.
    pub header: Header,
    /// Annotations for the next hop only.
    pub delivery_annotations: Map<'a>,
    /// The message annotations.
    pub annotations: Map<'a>,
    /// The standard properties.
    pub properties: Properties<'a>,
    /// The application's properties, with strings as keys.
    pub application_properties: Map<'a>,
}

/// The bytes of those sections of a [`Head`] that are forwarded; empty if a section is absent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EncodedHead<'a> {
    pub(crate) annotations: &'a [u8],
    pub(crate) properties: &'a [u8],
    pub(crate) application_properties: &'a [u8],
}

/// The body sections of a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Body<'a> {
    kind: BodyKind,
    encoded: &'a [u8],
    /// The payload of the only section, if that is a data section.
    only_data: Option<&'a [u8]>,
}

/// The kind of a body's sections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BodyKind {
    /// One or more binaries.
    #[default]
    Data,
    /// One or more lists.
    Sequence,
    /// One value of any type.
    Value,
}

composite! {
    /// The section with the details of a message's transfer.
    Header = 0x70 {
        /// Whether the message must survive a restart.
        durable: bool,
        /// The priority; the specification's default is 4.
        priority: Option<u8>,
        /// The time to live, in milliseconds.
        ttl: Option<u32>,
        /// Whether no other link has acquired the message.
        first_acquirer: bool,
        /// The number of failed deliveries.
        delivery_count: u32 = 0,
    }

    /// The section with the standard properties.
    Properties<'a> = 0x73 {
        /// A ulong, UUID, binary or string; null if absent.
        message_id: Value<'a>,
        /// The user that the publisher claims to be.
        user_id: Option<&'a [u8]>,
        /// The destination's address.
        to: Option<&'a str>,
        /// A summary.
        subject: Option<&'a str>,
        /// The address for replies.
        reply_to: Option<&'a str>,
        /// An id that relates messages, with the types of `message_id`.
        correlation_id: Value<'a>,
        /// The MIME type of the data sections.
        content_type: Option<&'a str> as Symbol,
        /// The MIME encoding of the data sections.
        content_encoding: Option<&'a str> as Symbol,
        /// The expiry, in milliseconds since the Unix epoch.
        absolute_expiry_time: Option<i64>,
        /// The creation, in milliseconds since the Unix epoch.
        creation_time: Option<i64>,
        /// The message's group.
        group_id: Option<&'a str>,
        /// The message's position in its group.
        group_sequence: Option<u32>,
        /// The group for replies.
        reply_to_group_id: Option<&'a str>,
    }
}

impl<'a> Message<'a> {
    /// Validates the payload of a delivery, in time proportional to its size without its binaries.
    ///
    /// # Errors
    /// A section is malformed, unknown or out of order, or the body is missing or mixed.
    #[inline]
    pub fn decode(mut payload: &'a [u8]) -> Result<Self> {
        let mut message = Self::default();
        message.head.take(&mut payload, &mut message.encoded)?;
        message.tail = payload;
        (message.body, message.footer) = decode_tail(payload)?;
        Ok(message)
    }

    /// Returns the encoded footer section, or nothing.
    #[inline]
    pub(crate) fn encoded_footer(&self) -> &'a [u8] {
        &self.tail[self.body.encoded.len()..]
    }
}

/// Returns the encoded messages in the payload of a delivery with [`BATCH_FORMAT`]. They are not
/// validated yet.
///
/// # Errors
/// The payload is not a message with data sections.
pub fn split_batch(payload: &[u8]) -> Result<impl Iterator<Item = &[u8]> + Clone> {
    let body = Message::decode(payload)?.body;
    if body.kind == BodyKind::Data { Ok(body.data()) } else { Err(DecodeError::UnexpectedType) }
}

impl<'a> Head<'a> {
    /// Appends the sections that differ from their defaults.
    pub fn encode(&self, out: &mut impl Buffer) {
        if self.header != Header::default() {
            self.header.write(&mut Writer::new(out));
        }
        put_map(out, DELIVERY_ANNOTATIONS, self.delivery_annotations);
        put_map(out, ANNOTATIONS, self.annotations);
        self.properties.put_section(out);
        put_map(out, APPLICATION_PROPERTIES, self.application_properties);
    }

    /// Takes sections up to the first that is no part of a head.
    #[inline]
    pub(crate) fn take(
        &mut self,
        input: &mut &'a [u8],
        encoded: &mut EncodedHead<'a>,
    ) -> Result<()> {
        let mut previous = 0;
        while !input.is_empty() {
            let mut rest = *input;
            let section = take_descriptor(&mut rest)?;
            match section {
                Header::CODE => self.header = Header::take_fields(&mut rest)?,
                DELIVERY_ANNOTATIONS => self.delivery_annotations = Map::take(&mut rest)?,
                ANNOTATIONS => {
                    self.annotations = Map::take(&mut rest)?;
                    encoded.annotations = taken(input, rest);
                }
                Properties::CODE => {
                    self.properties = Properties::take_fields(&mut rest)?;
                    encoded.properties = taken(input, rest);
                }
                APPLICATION_PROPERTIES => {
                    self.application_properties = Map::take(&mut rest)?;
                    encoded.application_properties = taken(input, rest);
                }
                _ => break,
            }
            if section <= previous {
                return Err(DecodeError::SectionOrder);
            }
            (previous, *input) = (section, rest);
        }
        Ok(())
    }
}

impl<'a> Properties<'a> {
    /// Returns the properties of an encoded message, even if a later section is malformed or
    /// missing. They are empty if they cannot be read.
    #[doc(hidden)]
    #[must_use]
    pub fn of_payload(mut payload: &'a [u8]) -> Self {
        let mut head = Head::default();
        let _ = head.take(&mut payload, &mut EncodedHead::default());
        head.properties
    }

    /// Returns a field by the specification's name, such as `message-id`: null if it is absent, and
    /// `None` if there is no such field.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Value<'a>> {
        Some(match name {
            "message-id" => self.message_id,
            "user-id" => self.user_id.into(),
            "to" => self.to.into(),
            "subject" => self.subject.into(),
            "reply-to" => self.reply_to.into(),
            "correlation-id" => self.correlation_id,
            "content-type" => self.content_type.map(Value::Symbol).into(),
            "content-encoding" => self.content_encoding.map(Value::Symbol).into(),
            "absolute-expiry-time" => self.absolute_expiry_time.map(Value::Timestamp).into(),
            "creation-time" => self.creation_time.map(Value::Timestamp).into(),
            "group-id" => self.group_id.into(),
            "group-sequence" => self.group_sequence.into(),
            "reply-to-group-id" => self.reply_to_group_id.into(),
            _ => return None,
        })
    }

    /// Appends the section without its trailing nulls, as most clients do, unless it is empty.
    pub(crate) fn put_section(&self, out: &mut impl Buffer) {
        let start = out.len();
        let mut n_fields = 0;
        Writer::new(out).described(Self::CODE, |out| {
            out.list(|fields| {
                self.write_fields(fields);
                fields.trim_nulls();
                n_fields = fields.n_values();
            });
        });
        if n_fields == 0 {
            out.truncate(start);
        }
    }
}

impl<'a> Body<'a> {
    /// Returns the kind of the sections.
    #[must_use]
    pub fn kind(self) -> BodyKind {
        self.kind
    }

    /// Returns the encoded sections.
    #[must_use]
    pub fn encoded(self) -> &'a [u8] {
        self.encoded
    }

    /// Returns the payload of a body that is exactly one data section.
    #[inline]
    #[must_use]
    pub fn only_data(self) -> Option<&'a [u8]> {
        self.only_data
    }

    /// Iterates over the payloads of the data sections; there are none in another kind of body.
    pub fn data(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        self.data_with_heads().map(|(_, payload)| payload)
    }

    /// Returns the content of a value section.
    #[must_use]
    pub fn value(self) -> Option<Value<'a>> {
        if self.kind == BodyKind::Value { self.sections().next() } else { None }
    }

    /// Iterates over the contents of the sections: binaries, lists or one value.
    pub fn sections(self) -> impl Iterator<Item = Value<'a>> + Clone {
        let mut rest = self.encoded;
        std::iter::from_fn(move || {
            take_descriptor(&mut rest).and_then(|_| take_shallow(&mut rest)).ok()
        })
    }

    /// Iterates over the data sections, split into the bytes before the payload and the payload.
    pub(crate) fn data_with_heads(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone {
        let mut rest = self.encoded;
        std::iter::from_fn(move || {
            let start = rest;
            take_descriptor(&mut rest).ok().filter(|section| *section == DATA)?;
            let payload = take_binary(&mut rest).ok()?;
            Some((&start[..start.len() - rest.len() - payload.len()], payload))
        })
    }
}

/// Validates a body and the footer that may follow it.
#[inline]
pub(crate) fn decode_tail(tail: &[u8]) -> Result<(Body<'_>, Map<'_>)> {
    let mut body = Body::default();
    let mut rest = tail;
    let mut footer = Map::default();
    while !rest.is_empty() {
        let is_first = body.encoded.is_empty();
        let kind = match take_descriptor(&mut rest)? {
            DATA => {
                let data = take_binary(&mut rest)?;
                body.only_data = is_first.then_some(data);
                BodyKind::Data
            }
            SEQUENCE => match take_value(&mut rest)? {
                Value::List(_) => BodyKind::Sequence,
                _ => return Err(DecodeError::UnexpectedType),
            },
            VALUE => take_value(&mut rest).map(|_| BodyKind::Value)?,
            FOOTER => {
                footer = Map::take(&mut rest)?;
                if rest.is_empty() {
                    break;
                }
                return Err(DecodeError::SectionOrder);
            }
            Header::CODE..=APPLICATION_PROPERTIES => return Err(DecodeError::SectionOrder),
            _ => return Err(DecodeError::UnexpectedDescriptor),
        };
        if !is_first && (kind != body.kind || kind == BodyKind::Value) {
            return Err(DecodeError::MixedBody);
        }
        (body.kind, body.encoded) = (kind, taken(tail, rest));
    }
    if body.encoded.is_empty() { Err(DecodeError::MissingBody) } else { Ok((body, footer)) }
}

#[inline]
fn take_binary<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    match take_byte(input)? {
        code @ (code::BINARY8 | code::BINARY32) => take_data(code, input),
        _ => Err(DecodeError::UnexpectedType),
    }
}

/// Appends a data section.
#[inline]
pub fn put_data(out: &mut impl Buffer, payload: &[u8]) {
    put_data_head(out, payload.len());
    out.extend_from_slice(payload);
}

/// Appends a data section without its payload, which must follow.
#[inline]
pub fn put_data_head(out: &mut impl Buffer, payload_bytes: usize) {
    use code::{BINARY8, BINARY32, DESCRIBED, ULONG8};
    match wide(payload_bytes) {
        [0, 0, 0, len] => out.extend_from_slice(&[DESCRIBED, ULONG8, DATA as u8, BINARY8, len]),
        [a, b, c, d] => {
            out.extend_from_slice(&[DESCRIBED, ULONG8, DATA as u8, BINARY32, a, b, c, d])
        }
    }
}

/// Returns the number of bytes that [`put_data_head`] appends. No other encoding has that size.
#[inline]
pub(crate) fn data_head_bytes(payload_bytes: usize) -> usize {
    if u8::try_from(payload_bytes).is_ok() { 5 } else { 8 }
}

/// Appends a value section with the one value that `fill` writes.
pub fn put_value<B: Buffer>(out: &mut B, fill: impl FnOnce(&mut Writer<'_, B>)) {
    Writer::new(out).described(VALUE, fill);
}

fn put_map(out: &mut impl Buffer, section: u64, map: Map<'_>) {
    if !map.is_empty() {
        Writer::new(out).described(section, |out| out.value(map));
    }
}

/// Appends a section with the entries that `fill` writes, unless there are none.
#[inline]
pub(crate) fn put_entries(out: &mut Vec<u8>, section: u64, fill: impl FnOnce(&mut Writer<'_>)) {
    let start = out.len();
    let mut n_values = 0;
    Writer::new(out).described(section, |out| {
        out.map(|entries| {
            fill(entries);
            n_values = entries.n_values();
        });
    });
    if n_values == 0 {
        out.truncate(start);
    }
}
