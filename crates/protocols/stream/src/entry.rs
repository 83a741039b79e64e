//! Converts a message of the stream protocol to a record, and back to the same bytes. Hot path.
//!
//! An AMQP 1.0 message is stored as any other protocol would store it. Anything else is *opaque*,
//! and becomes the body. The section [`SectionKind::ENTRY`] has what the body lacks:
//!
//! | content | the message is |
//! |---|---|
//! | nothing | the body in one data section of the shortest form |
//! | 0, the prefix's length as a little-endian `u16`, the prefix, the suffix | the body between these two |
//! | 1, the message | this, because the body joins several data sections |

use std::ops::Range;

use bytes::BytesMut;
use leveret_amqp10::{
    Additions, BodyKind, Inbound, InboundOptions, Message, Outbound, Payload, Stored,
};
use leveret_amqp10_records::stored_form;
use leveret_frontend::reuse;
use leveret_model::Record;
use leveret_model::record::sections::{Section, SectionKind, Sections};
use leveret_model::record::sequence::write_filter_value;

const VERSION: u8 = 1;

/// The first byte of the section's content.
const AROUND_BODY: u8 = 0;
const WHOLE: u8 = 1;

/// The encoding of an empty property list.
pub(crate) const NO_PROPERTIES: &[u8] = &[0, 0];

/// The parts of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordParts<'a> {
    pub(crate) properties: &'a [u8],
    pub(crate) sections: Sections<'a>,
    pub(crate) body: &'a [u8],
}

/// Converts messages to records, and keeps its buffers from one to the next.
#[derive(Debug, Default)]
pub(crate) struct EntryWriter {
    inbound: Inbound,
    content: Vec<u8>,
    sections: Vec<u8>,
}

impl EntryWriter {
    /// Passes the record of a message to `store`, which returns `false` if its publisher may not
    /// set these properties. The record then loses its `user-id`, or else is opaque.
    #[inline]
    pub(crate) fn write(
        &mut self,
        bytes: &[u8],
        filter_value: &[u8],
        mut store: impl FnMut(RecordParts<'_>) -> bool,
    ) {
        self.content.clear();
        let body = match plain_body(bytes) {
            Some(body) => body,
            None if self.write_amqp(bytes, filter_value, &mut store) => return,
            None => {
                describe(bytes, Some(0..bytes.len()), &mut self.content);
                bytes
            }
        };
        let sections = encode_sections(filter_value, &self.content, &[], &mut self.sections);
        let parts =
            sections.map(|sections| RecordParts { properties: NO_PROPERTIES, sections, body });
        assert!(parts.is_some_and(store), "a record without properties is always accepted");
    }

    /// Frees the buffers that a large message has grown.
    pub(crate) fn release(&mut self) {
        self.inbound.release();
        reuse::release(&mut self.content);
        reuse::release(&mut self.sections);
    }

    /// Returns whether `bytes` were stored as an AMQP 1.0 message.
    fn write_amqp(
        &mut self,
        bytes: &[u8],
        filter_value: &[u8],
        store: &mut impl FnMut(RecordParts<'_>) -> bool,
    ) -> bool {
        let Ok(message) = Message::decode(bytes) else { return false };
        let start_of = |part: &[u8]| part.as_ptr().addr() - bytes.as_ptr().addr();
        let tail = start_of(message.body.encoded())..bytes.len();
        let body = match message.body.only_data() {
            Some(data) => Some(start_of(data)..start_of(data) + data.len()),
            None if message.body.kind() == BodyKind::Data => None,
            None => Some(tail.clone()),
        };
        describe(bytes, body, &mut self.content);
        if self.write_converted(&message, filter_value, store) {
            return true;
        }
        // Other protocols promise that the broker has verified this property.
        let mut head = message.head;
        let mut anonymous = Vec::new();
        if head.properties.user_id.take().is_none() {
            return false;
        }
        head.encode(&mut anonymous);
        anonymous.extend_from_slice(&bytes[tail]);
        Message::decode(&anonymous).is_ok_and(|it| self.write_converted(&it, filter_value, store))
    }

    fn write_converted(
        &mut self,
        message: &Message<'_>,
        filter_value: &[u8],
        store: &mut impl FnMut(RecordParts<'_>) -> bool,
    ) -> bool {
        let options = InboundOptions { allow_any_annotation: true, ..InboundOptions::default() };
        let Ok(converted) = self.inbound.convert(message, &options) else { return false };
        let properties = converted.properties;
        let body = converted.body;
        encode_sections(filter_value, &self.content, converted.encoded_section, &mut self.sections)
            .is_some_and(|sections| store(RecordParts { properties, sections, body }))
    }
}

/// Returns the payload of a message that is one data section in its shortest form.
#[inline]
fn plain_body(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [0x00, 0x53, 0x75, 0xa0, len, body @ ..] if usize::from(*len) == body.len() => Some(body),
        [0x00, 0x53, 0x75, 0xb0, a, b, c, d, body @ ..] if body.len() > u8::MAX.into() => {
            (u32::from_be_bytes([*a, *b, *c, *d]) as usize == body.len()).then_some(body)
        }
        _ => None,
    }
}

/// Appends the size of an entry whose message is one such section, and the bytes before its body.
/// It is one copy of a fixed size, where the codec's writer would need two.
#[inline]
pub(crate) fn put_plain_head(body_bytes: usize, out: &mut BytesMut) {
    if let Ok(len) = u8::try_from(body_bytes) {
        let [a, b, c, d] = (u32::from(len) + 5).to_be_bytes();
        out.extend_from_slice(&[a, b, c, d, 0x00, 0x53, 0x75, 0xa0, len]);
    } else {
        let [a, b, c, d] = (body_bytes as u32 + 8).to_be_bytes();
        let [e, f, g, h] = (body_bytes as u32).to_be_bytes();
        out.extend_from_slice(&[a, b, c, d, 0x00, 0x53, 0x75, 0xb0, e, f, g, h]);
    }
}

/// Replaces `content` with that of the section of a message, whose `body` may be a part of it.
fn describe(bytes: &[u8], body: Option<Range<usize>>, content: &mut Vec<u8>) {
    content.clear();
    let Some(body) = body else {
        content.push(WHOLE);
        return content.extend_from_slice(bytes);
    };
    // A prefix that overflows its length also makes the section too large.
    content.push(AROUND_BODY);
    content.extend_from_slice(&(body.start as u16).to_le_bytes());
    content.extend_from_slice(&bytes[..body.start]);
    content.extend_from_slice(&bytes[body.end..]);
}

/// Returns the sections of a record, or `None` if they are too large.
#[inline]
fn encode_sections<'a>(
    filter_value: &[u8],
    content: &[u8],
    carried: &[u8],
    out: &'a mut Vec<u8>,
) -> Option<Sections<'a>> {
    out.clear();
    if !filter_value.is_empty() {
        write_filter_value(filter_value, out).ok()?;
    }
    Section { kind: SectionKind::ENTRY, version: VERSION, content }.write(out).ok()?;
    out.extend_from_slice(carried);
    Sections::parse(out).ok()
}

/// Converts records to messages, and keeps its buffers from one to the next.
#[derive(Debug, Default)]
pub(crate) struct EntryReader {
    outbound: Outbound,
}

impl EntryReader {
    /// Returns whether [`put_plain_head`] and the body are the entry of a record.
    #[inline]
    pub(crate) fn is_plain(record: &Record<'_>) -> bool {
        content(record).is_some_and(<[u8]>::is_empty)
    }

    /// Returns the message of a record that is not plain.
    pub(crate) fn read<'a>(&'a mut self, record: &Record<'a>) -> Payload<'a> {
        let body = record.body().bytes();
        let published = content(record).and_then(|content| match content {
            [AROUND_BODY, low, high, rest @ ..] => {
                let prefix_bytes = u16::from_le_bytes([*low, *high]).into();
                let (prefix, suffix) = rest.split_at_checked(prefix_bytes)?;
                Some(Payload { prefix, body, suffix })
            }
            [WHOLE, prefix @ ..] => Some(Payload { prefix, body: &[], suffix: &[] }),
            _ => None,
        });
        published.unwrap_or_else(|| {
            let stored = Stored {
                exchange: record.exchange(),
                routing_key: record.routing_key(),
                ..stored_form(record.properties(), body, record.sections())
            };
            self.outbound.convert(&stored, &Additions::default())
        })
    }

    /// Frees the buffers that a large message has grown.
    pub(crate) fn release(&mut self) {
        self.outbound.release();
    }
}

#[inline]
fn content<'a>(record: &Record<'a>) -> Option<&'a [u8]> {
    let section = record.sections().get(SectionKind::ENTRY)?;
    (section.version == VERSION).then_some(section.content)
}
