//! The content of a record's extension section for AMQP 1.0. Hot path.
//!
//! ```text
//! | 2 checksums u32 | 3 lengths u16 | annotations | bare head | footer | data heads |
//! ```
//!
//! A message is stored with the properties and body that an AMQP 0-9-1 consumer gets. This section
//! is added only if those would not convert back to the same bare message and footer, and to equal
//! annotations. Its numbers are little-endian.
//!
//! - checksum: CRC-32C of the record's properties at the publish, followed by the rest of this
//!   content.
//! - body checksum: CRC-32C of the record's body if there is a footer, or else 0.
//! - lengths: the sizes of the next three fields.
//! - annotations: the message-annotations section.
//! - bare head: the properties and application-properties sections.
//! - footer: the footer section after data sections.
//! - data heads: the descriptor, constructor and size of each data section; the record's body is
//!   their payloads.
//!
//! A value or sequence body is stored encoded, with its footer and the type `amqp-1.0`, so the last
//! two fields are empty. While the checksum matches, a delivery copies these sections. A body that
//! no longer matches the data heads or its checksum is sent as one data section without the footer.

use crc32c::{crc32c, crc32c_append};

use crate::composite::{Field, take_descriptor};
use crate::message::{DATA, EncodedHead, FOOTER};
use crate::types::code;
use crate::types::decode::{take_byte, take_size, taken};
use crate::{BodyKind, Head, Map, Message};

/// The kind of the extension section.
pub const SECTION_KIND: u8 = 18;

/// The version of its content.
pub const SECTION_VERSION: u8 = 1;

/// The largest content that fits a record without other sections.
pub const SECTION_BYTES_MAX: usize = (64 << 10) - FRAMING_BYTES;

/// The size of a section's kind, version and length, which precede its content.
pub(super) const FRAMING_BYTES: usize = 4;

/// The size of the checksums and lengths.
const FIXED_BYTES: usize = 14;

/// Replaces `out` with the section of a message that is stored with these properties and this body.
/// The error is the content's size, if it exceeds `bytes_max`.
pub(super) fn encode(
    out: &mut Vec<u8>,
    message: &Message<'_>,
    (properties, body): (&[u8], &[u8]),
    bytes_max: usize,
) -> Result<(), usize> {
    let EncodedHead { annotations, properties: standard, application_properties } = message.encoded;
    // The footer of another kind of body is part of the record's body.
    let footer = if message.body.kind() == BodyKind::Data { message.encoded_footer() } else { &[] };
    let heads = message.body.data_with_heads().map(|(head, _)| head);
    let lengths = [annotations.len(), standard.len() + application_properties.len(), footer.len()];
    let len =
        FIXED_BYTES + lengths.into_iter().chain(heads.clone().map(<[u8]>::len)).sum::<usize>();
    if len > bytes_max {
        return Err(len);
    }
    let size = u16::try_from(len).map_err(|_| len)?;

    out.clear();
    out.extend_from_slice(&[SECTION_KIND, SECTION_VERSION]);
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&body_checksum(footer, body).to_le_bytes());
    for length in lengths {
        out.extend_from_slice(&(length as u16).to_le_bytes());
    }
    for part in [annotations, standard, application_properties, footer].into_iter().chain(heads) {
        out.extend_from_slice(part);
    }
    let (slot, checked) = out[FRAMING_BYTES..].split_at_mut(4);
    slot.copy_from_slice(&checksum(properties, checked).to_le_bytes());
    Ok(())
}

/// The parts of a section's content.
#[derive(Clone, Copy)]
pub(super) struct Section<'a> {
    /// Whether the properties are those of the publish, so that the parts need no validation.
    pub(super) is_current: bool,
    /// The annotations, properties and application properties.
    head: &'a [u8],
    annotations_bytes: usize,
    pub(super) footer: &'a [u8],
    data_heads: &'a [u8],
    body_checksum: u32,
}

impl<'a> Section<'a> {
    /// Returns `None` if the content is malformed.
    #[inline]
    pub(super) fn decode(content: &'a [u8], properties: &[u8]) -> Option<Self> {
        let (expected, checked) = content.split_first_chunk()?;
        let (body_checksum, rest) = checked.split_first_chunk()?;
        let (&[a0, a1, b0, b1, f0, f1], mut rest) = rest.split_first_chunk()?;
        let [annotations_bytes, bare_bytes, footer_bytes] =
            [[a0, a1], [b0, b1], [f0, f1]].map(|length| usize::from(u16::from_le_bytes(length)));
        Some(Self {
            is_current: u32::from_le_bytes(*expected) == checksum(properties, checked),
            head: rest.split_off(..annotations_bytes + bare_bytes)?,
            annotations_bytes,
            footer: rest.split_off(..footer_bytes)?,
            data_heads: rest,
            body_checksum: u32::from_le_bytes(*body_checksum),
        })
    }

    /// Returns the encoded properties and application properties.
    #[inline]
    pub(super) fn bare_head(&self) -> &'a [u8] {
        &self.head[self.annotations_bytes..]
    }

    #[inline]
    pub(super) fn annotations(&self) -> Map<'a> {
        let mut rest = &self.head[..self.annotations_bytes];
        if rest.is_empty() {
            return Map::default();
        }
        take_descriptor(&mut rest).and_then(|_| Map::take(&mut rest)).unwrap_or_default()
    }

    /// Validates the sections before the body.
    pub(super) fn head(&self) -> Option<(Head<'a>, EncodedHead<'a>)> {
        let mut head = Head::default();
        let mut encoded = EncodedHead::default();
        let mut rest = self.head;
        head.take(&mut rest, &mut encoded).ok().filter(|()| rest.is_empty())?;
        Some((head, encoded))
    }

    /// Iterates over the data sections: the bytes before each payload, and the payload's size.
    #[inline]
    pub(super) fn data_heads(&self) -> impl Iterator<Item = (&'a [u8], usize)> + use<'a> {
        let mut rest = self.data_heads;
        std::iter::from_fn(move || {
            let start = Some(rest).filter(|rest| !rest.is_empty())?;
            take_descriptor(&mut rest).ok().filter(|section| *section == DATA)?;
            let code = take_byte(&mut rest).ok().filter(|it| it | code::WIDE == code::BINARY32)?;
            let len = take_size(code, &mut rest).ok()?;
            Some((taken(start, rest), len as usize))
        })
    }

    /// Whether the message had data sections, and they and its footer describe `body`.
    #[inline]
    pub(super) fn fits(&self, body: &[u8]) -> bool {
        self.data_heads().map(|(_, len)| len).reduce(usize::saturating_add) == Some(body.len())
            && self.body_checksum == body_checksum(self.footer, body)
            && (self.footer.is_empty() || is_footer(self.footer))
    }
}

#[inline]
fn checksum(properties: &[u8], content: &[u8]) -> u32 {
    crc32c_append(crc32c(properties), content)
}

/// A footer may hold a hash or signature of the body, and so must not outlive it.
#[inline]
fn body_checksum(footer: &[u8], body: &[u8]) -> u32 {
    if footer.is_empty() { 0 } else { crc32c(body) }
}

fn is_footer(mut bytes: &[u8]) -> bool {
    take_descriptor(&mut bytes) == Ok(FOOTER) && Map::take(&mut bytes).is_ok() && bytes.is_empty()
}
