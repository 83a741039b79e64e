//! Converts an AMQP 1.0 message to the parts of a record. Hot path.

use leveret_codec::SHORT_STRING_MAX;

use super::keys::Keys;
use super::section::{self, FRAMING_BYTES};
use super::to_basic::ToBasic;
use super::values::digits;
use super::{
    ANNOTATION_PREFIX, Basic, CC_ANNOTATION, EMPTY_GROUP_ID, ENCODED_TYPE, PERSISTENT, from_basic,
    release,
};
use crate::message::{EncodedHead, data_head_bytes};
use crate::{
    BodyKind, Header, List, Map, Message, Outline, SECTION_BYTES_MAX, Value, Writer, condition,
};

/// The maximum size of a message's annotations and properties, as sent and as 0-9-1 properties. The
/// latter cannot be split, and this much fits a content header in the usual frame of 128 KiB.
pub const PROPERTIES_BYTES_MAX: usize = (128 << 10) - 20;

/// The encoded 0-9-1 properties of a durable and a transient message that have no others.
const ONLY_PERSISTENT: &[u8] = &[0x10, 0, PERSISTENT];
const NO_PROPERTIES: &[u8] = &[0, 0];

/// The choices of a dialect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InboundOptions {
    /// Stores every message as persistent.
    pub force_durable: bool,
    /// Accepts annotation keys without `x-`. They do not become headers.
    pub allow_any_annotation: bool,
    /// The maximum size of the section's content; [`SECTION_BYTES_MAX`] by default.
    pub section_bytes_max: usize,
    /// Replaces the header's `ttl`, which ends at 49 days, if the message has one.
    pub ttl_ms: Option<u64>,
    /// Stores an empty `group-id` as [`EMPTY_GROUP_ID`].
    pub marks_empty_group: bool,
}

impl Default for InboundOptions {
    fn default() -> Self {
        Self {
            force_durable: false,
            allow_any_annotation: false,
            section_bytes_max: SECTION_BYTES_MAX,
            ttl_ms: None,
            marks_empty_group: false,
        }
    }
}

/// Why a well-formed message cannot be stored. The publisher is at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InboundError {
    /// A key of the message annotations is reserved.
    #[error("the keys of message annotations must start with 'x-'")]
    ReservedAnnotation,
    /// `x-cc` is not a list of routing keys.
    #[error("the annotation 'x-cc' must be a list of strings of at most 255 bytes")]
    InvalidCc,
    /// `user-id` is too long to name a user, so it cannot be verified.
    #[error("the property 'user-id' is longer than 255 bytes")]
    UserIdTooLong,
    /// The message exceeds [`PROPERTIES_BYTES_MAX`] or the maximum size of the section.
    #[error("the message takes {size} bytes apart from its body, which exceeds the limit of {max}")]
    TooLarge {
        /// The size in bytes.
        size: usize,
        /// The limit that it exceeds.
        max: usize,
    },
}

impl InboundError {
    /// Returns the error condition to report to the publisher.
    #[must_use]
    pub fn condition(self) -> &'static str {
        match self {
            Self::ReservedAnnotation => condition::DECODE_ERROR,
            Self::InvalidCc => condition::INVALID_FIELD,
            Self::UserIdTooLong => condition::UNAUTHORIZED_ACCESS,
            Self::TooLarge { .. } => condition::MESSAGE_SIZE_EXCEEDED,
        }
    }
}

/// The parts of a record, and the fields that routing needs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Converted<'a> {
    /// The encoded 0-9-1 properties.
    pub properties: &'a [u8],
    /// The body. It is borrowed from the message unless that has several data sections.
    pub body: &'a [u8],
    /// The content of the extension section, if the properties and the body lose anything.
    pub section: Option<&'a [u8]>,
    /// That content after its kind, version and length, as a record's sections are encoded; empty
    /// without a section.
    pub encoded_section: &'a [u8],
    /// The property `to`.
    pub to: Option<&'a str>,
    /// The property `subject`.
    pub subject: Option<&'a str>,
    /// The strings of `x-cc`, which the properties also have in the header `CC`.
    pub cc: List<'a>,
}

/// Converts messages to records, and keeps its buffers from one to the next.
#[derive(Debug, Default)]
pub struct Inbound {
    to_basic: ToBasic,
    properties: Vec<u8>,
    body: Vec<u8>,
    /// The section, and before that the trial conversion that shows whether one is needed.
    section: Vec<u8>,
    address: String,
}

impl Inbound {
    /// Converts a message. Its delivery annotations and its header's counts are dropped.
    ///
    /// # Errors
    /// See [`InboundError`].
    #[inline]
    pub fn convert<'a>(
        &'a mut self,
        message: &Message<'a>,
        options: &InboundOptions,
    ) -> Result<Converted<'a>, InboundError> {
        let body = if head_bytes(&message.encoded) == 0 { plain_data(message) } else { None };
        match body.and_then(|body| convert_data(&message.head.header, body, options)) {
            Some(converted) => Ok(converted),
            None => self.convert_any(message, options),
        }
    }

    /// Like [`Self::convert`] after [`Message::decode`], for a message that is only data and
    /// perhaps durable. Returns `None` for any other payload.
    #[inline]
    #[must_use]
    pub fn convert_plain<'a>(payload: &'a [u8], options: &InboundOptions) -> Option<Converted<'a>> {
        let outline = Outline::decode(payload).filter(|it| it.skipped.is_empty())?;
        convert_data(&outline.header, outline.data, options)
    }

    /// Frees the buffers that a large message has grown. Call it after a batch of messages.
    pub fn release(&mut self) {
        self.to_basic.release();
        [&mut self.properties, &mut self.body, &mut self.section].into_iter().for_each(release);
    }

    pub(crate) fn convert_any<'a>(
        &'a mut self,
        message: &Message<'a>,
        options: &InboundOptions,
    ) -> Result<Converted<'a>, InboundError> {
        self.convert_joined(message, None, options)
    }

    /// Like [`Self::convert`]. `joined` has the payloads of all data sections, if the caller keeps
    /// those in a buffer of its own.
    ///
    /// # Errors
    /// See [`InboundError`].
    #[doc(hidden)]
    pub fn convert_joined<'a>(
        &'a mut self,
        message: &Message<'a>,
        joined: Option<&'a [u8]>,
        options: &InboundOptions,
    ) -> Result<Converted<'a>, InboundError> {
        let head = &message.head;
        check_size(head_bytes(&message.encoded))?;
        let cc = check_annotations(head.annotations, options)?;
        if head.properties.user_id.is_some_and(|user| user.len() > SHORT_STRING_MAX) {
            return Err(InboundError::UserIdTooLong);
        }

        let is_data = message.body.kind() == BodyKind::Data;
        let derived = self.to_basic.convert(head);
        let mut ttl = [0; 20];
        let ttl_ms = head.header.ttl.map(|ms| options.ttl_ms.unwrap_or_else(|| ms.into()));
        let is_group_marked = options.marks_empty_group && head.properties.group_id == Some("");
        let basic = Basic {
            delivery_mode: (head.header.durable || options.force_durable).then_some(PERSISTENT),
            priority: head.header.priority,
            expiration: ttl_ms.map(|ms| digits(ms, &mut ttl)),
            app_id: if is_group_marked { Some(EMPTY_GROUP_ID.as_bytes()) } else { derived.app_id },
            type_: if is_data { derived.type_ } else { Some(ENCODED_TYPE) },
            ..derived
        };
        self.properties.clear();
        let written = basic.write(&mut self.properties);
        assert!(written.is_ok(), "strings beyond 255 bytes were left out");
        check_size(self.properties.len())?;

        let body = match message.body.only_data().or(joined) {
            Some(payload) => payload,
            None if is_data => {
                self.body.clear();
                self.body.reserve(message.body.encoded().len());
                message.body.data().for_each(|payload| self.body.extend_from_slice(payload));
                &self.body
            }
            None => message.tail,
        };

        let is_body_restored = if is_data {
            plain_data(message).is_some() && derived.type_ != Some(ENCODED_TYPE)
        } else {
            derived.type_.is_none()
        };
        if is_body_restored
            && !is_group_marked
            && is_head_restored(message, &derived, &mut self.section, &mut self.address)
        {
            self.section.clear();
        } else {
            let max = options.section_bytes_max;
            section::encode(&mut self.section, message, (&self.properties, body), max)
                .map_err(|size| InboundError::TooLarge { size, max })?;
        }
        Ok(Converted {
            properties: &self.properties,
            body,
            section: self.section.get(FRAMING_BYTES..),
            encoded_section: &self.section,
            to: head.properties.to,
            subject: head.properties.subject,
            cc,
        })
    }
}

/// Converts a message of a header and plain data, unless it has a priority or a time to live.
#[inline]
fn convert_data<'a>(
    header: &Header,
    body: &'a [u8],
    options: &InboundOptions,
) -> Option<Converted<'a>> {
    let is_durable = header.durable || options.force_durable;
    (header.priority.is_none() && header.ttl.is_none()).then_some(Converted {
        properties: if is_durable { ONLY_PERSISTENT } else { NO_PROPERTIES },
        body,
        section: None,
        encoded_section: &[],
        to: None,
        subject: None,
        cc: List::default(),
    })
}

/// Returns the payload of a body that is one data section in its shortest form, without a footer.
#[inline]
fn plain_data<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    let payload = message.body.only_data()?;
    (message.tail.len() == data_head_bytes(payload.len()) + payload.len()).then_some(payload)
}

#[inline]
fn head_bytes(encoded: &EncodedHead<'_>) -> usize {
    encoded.annotations.len() + encoded.properties.len() + encoded.application_properties.len()
}

fn check_size(size: usize) -> Result<(), InboundError> {
    let max = PROPERTIES_BYTES_MAX;
    if size <= max { Ok(()) } else { Err(InboundError::TooLarge { size, max }) }
}

/// Returns the routing keys in `x-cc`.
fn check_annotations<'a>(
    annotations: Map<'a>,
    options: &InboundOptions,
) -> Result<List<'a>, InboundError> {
    let is_key = |key| matches!(key, Value::String(key) if key.len() <= SHORT_STRING_MAX);
    let mut cc = None;
    for (key, value) in annotations.iter() {
        match (key.as_text(), value) {
            (Some(CC_ANNOTATION), Value::List(keys)) if keys.iter().all(is_key) => {
                cc = cc.or(Some(keys));
            }
            (Some(CC_ANNOTATION), _) => return Err(InboundError::InvalidCc),
            (Some(name), _) if name.starts_with(ANNOTATION_PREFIX) => {}
            _ if options.allow_any_annotation => {}
            _ => return Err(InboundError::ReservedAnnotation),
        }
    }
    Ok(cc.unwrap_or_default())
}

/// Whether `basic` converts back to the bytes of the bare message's head, and to equal annotations.
fn is_head_restored(
    message: &Message<'_>,
    basic: &Basic<'_>,
    trial: &mut Vec<u8>,
    address: &mut String,
) -> bool {
    let head = &message.head;
    let encoded = &message.encoded;
    // The commonest losses need no trial.
    if head.properties.to.is_some() || head.properties.subject.is_some() {
        return false;
    }
    trial.clear();
    from_basic::put_bare_head(trial, basic, &[], address, false);
    if trial.strip_prefix(encoded.properties) != Some(encoded.application_properties) {
        return false;
    }
    // Any other source of an annotation would have changed the bare message.
    if head.annotations.is_empty() {
        return true;
    }
    trial.clear();
    let mut entries = Writer::new(trial);
    from_basic::write_annotations(&mut entries, &mut Keys::default(), basic, |_| true);
    let count = entries.n_values();
    Map(List { count, items: trial }) == head.annotations
}
