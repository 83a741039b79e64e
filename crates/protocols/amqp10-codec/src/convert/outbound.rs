//! Converts the parts of a record to an AMQP 1.0 message. It cannot fail. Hot path.

use super::edits::{Edits, write_sent};
use super::from_basic::Texts;
use super::keys::Keys;
use super::section::Section;
use super::to_basic::ToBasic;
use super::values::{string_or_binary, ttl};
use super::{
    Basic, EMPTY_GROUP_ID, ENCODED_TYPE, EXCHANGE_ANNOTATION, KEPT_BYTES_MAX, MESSAGE_ID_HEADER,
    PERSISTENT, ROUTING_KEY_ANNOTATION, from_basic, mqtt, release,
};
use crate::composite::{Field, take_descriptor};
use crate::message::{ANNOTATIONS, DELIVERY_ANNOTATIONS, EncodedHead, decode_tail, put_entries};
use crate::repair::{CARRIED_ANNOTATION, write_entries};
use crate::types::code;
use crate::{Head, Header, Map, MapBuf, Value, Writer, put_data_head};

/// The parts of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored<'a> {
    /// The encoded 0-9-1 properties, as a consumer would get them.
    pub properties: &'a [u8],
    /// The body.
    pub body: &'a [u8],
    /// The content of the section with [`SECTION_KIND`](crate::SECTION_KIND), if it has
    /// [`SECTION_VERSION`](crate::SECTION_VERSION).
    pub section: Option<&'a [u8]>,
    /// The exchange that the message was published to.
    pub exchange: &'a [u8],
    /// The routing key that it was published with.
    pub routing_key: &'a [u8],
    /// Whether an MQTT client published it, so that some headers stand for [its fields](mqtt).
    pub is_from_mqtt: bool,
}

/// The facts of one delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Additions<'a> {
    /// The header's `delivery-count`.
    pub delivery_count: u32,
    /// The header's `first-acquirer`.
    pub first_acquirer: bool,
    /// Leaves out the annotations `x-exchange` and `x-routing-key`.
    pub omit_route: bool,
    /// Leaves out the annotations `x-opt-deaths` and `x-death`.
    pub omit_deaths: bool,
    /// Leaves out the annotations whose names start with this.
    pub omit_prefix: Option<&'a str>,
    /// Adds the sender's delivery annotations, which [`repair_message`](crate::repair_message) has
    /// moved into a message annotation, and leaves that out.
    pub restore_delivery_annotations: bool,
    /// The delivery annotations.
    pub delivery_annotations: &'a [(&'a str, Value<'a>)],
    /// Message annotations to add or replace.
    pub annotations: &'a [(&'a str, Value<'a>)],
    /// Application properties to add or replace, which changes the bare message.
    pub application_properties: &'a [(&'a str, Value<'a>)],
    /// The `message-id` of a message that has none, which also changes the bare message.
    pub default_message_id: Option<&'a [u8]>,
    /// The start and the end of a time to live that replaces the message's own, in milliseconds.
    pub lifetime: Option<(i64, i64)>,
}

/// An encoded message in three parts, so that its body need not be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Payload<'a> {
    /// The bytes before `body`.
    pub prefix: &'a [u8],
    /// All of the record's body; or nothing, if several data sections have put it into `prefix`.
    pub body: &'a [u8],
    /// The bytes after `body`.
    pub suffix: &'a [u8],
}

impl<'a> Payload<'a> {
    /// Returns the parts in order.
    #[inline]
    #[must_use]
    pub fn parts(&self) -> [&'a [u8]; 3] {
        [self.prefix, self.body, self.suffix]
    }

    /// Returns the size of the message.
    #[inline]
    #[must_use]
    pub fn n_bytes(&self) -> usize {
        self.prefix.len() + self.body.len() + self.suffix.len()
    }
}

/// An encoded message that borrows its body even if that has several data sections.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Interleaved<'a> {
    /// The sections before the body, and the heads of all data sections.
    pub prefix: &'a [u8],
    /// All of the record's body.
    pub body: &'a [u8],
    /// The end of each data section but the last. The message has `prefix` and then `body` up to
    /// each cut in turn, and then the rest of both.
    pub cuts: &'a [Cut],
    /// The bytes after the last data section.
    pub suffix: &'a [u8],
}

/// A position between two data sections of an [`Interleaved`] message.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Cut {
    /// The bytes of the prefix before it.
    pub prefix: usize,
    /// The bytes of the body before it.
    pub body: usize,
}

impl Interleaved<'_> {
    /// Returns a copy of the message.
    #[must_use]
    pub fn concat(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.prefix.len() + self.body.len() + self.suffix.len());
        let last = Cut { prefix: self.prefix.len(), body: self.body.len() };
        let mut from = Cut::default();
        for to in self.cuts.iter().copied().chain([last]) {
            out.extend_from_slice(&self.prefix[from.prefix..to.prefix]);
            out.extend_from_slice(&self.body[from.body..to.body]);
            from = to;
        }
        out.extend_from_slice(self.suffix);
        out
    }
}

impl<'a> From<Payload<'a>> for Interleaved<'a> {
    #[inline]
    fn from(Payload { prefix, body, suffix }: Payload<'a>) -> Self {
        Self { prefix, body, cuts: &[], suffix }
    }
}

/// Converts records to messages, and keeps its buffers from one to the next.
#[derive(Debug, Default)]
pub struct Outbound {
    prefix: Vec<u8>,
    cuts: Vec<Cut>,
    /// The size of the sections before the body in `prefix`, if they would precede any body.
    repeatable_bytes: Option<usize>,
    to_basic: ToBasic,
    address: String,
    /// The properties section with a replaced lifetime.
    properties: Vec<u8>,
}

/// The sections that a record's body becomes.
enum Shape<'a> {
    /// One data section.
    Data,
    /// The body is encoded sections already.
    Encoded,
    /// The data sections and footer that the publisher sent.
    Sent(Section<'a>),
}

impl Outbound {
    /// Converts a record.
    ///
    /// The header and the annotations follow the record's current properties. The bare message and
    /// the footer are those that an AMQP 1.0 publisher sent, except for fields that were edited
    /// since. A malformed section is ignored.
    #[inline]
    pub fn convert<'a>(
        &'a mut self,
        stored: &Stored<'a>,
        additions: &Additions<'_>,
    ) -> Payload<'a> {
        let mut body = stored.body;
        let suffix = self.put_prefix(stored, additions);
        if !self.cuts.is_empty() {
            let sections =
                Interleaved { prefix: &self.prefix, body, cuts: &self.cuts, suffix: &[] };
            self.prefix = sections.concat();
            body = &[];
        }
        Payload { prefix: &self.prefix, body, suffix }
    }

    /// Like [`Self::convert`], but never copies the body.
    #[doc(hidden)]
    #[inline]
    pub fn interleave<'a>(
        &'a mut self,
        stored: &Stored<'a>,
        additions: &Additions<'_>,
    ) -> Interleaved<'a> {
        let suffix = self.put_prefix(stored, additions);
        Interleaved { prefix: &self.prefix, body: stored.body, cuts: &self.cuts, suffix }
    }

    /// Replaces `prefix` and `cuts` with those of an [`Interleaved`], and returns its suffix.
    #[inline]
    fn put_prefix<'a>(&mut self, stored: &Stored<'a>, additions: &Additions<'_>) -> &'a [u8] {
        self.cuts.clear();
        match self.put_head(stored, additions) {
            Shape::Data => put_data_head(&mut self.prefix, stored.body.len()),
            Shape::Encoded => {}
            Shape::Sent(section) => {
                let mut body = 0;
                for (index, (head, len)) in section.data_heads().enumerate() {
                    if index > 0 {
                        self.cuts.push(Cut { prefix: self.prefix.len(), body });
                    }
                    self.prefix.extend_from_slice(head);
                    body += len;
                }
                return section.footer;
            }
        }
        &[]
    }

    /// Converts a record that differs only in its body from that of the last [`Self::convert`],
    /// with the same additions. Returns `None` if the other sections may depend on the body.
    #[inline]
    pub fn repeat<'a>(&'a mut self, body: &'a [u8]) -> Option<Payload<'a>> {
        self.prefix.truncate(self.repeatable_bytes?);
        put_data_head(&mut self.prefix, body.len());
        Some(Payload { prefix: &self.prefix, body, suffix: &[] })
    }

    /// Returns the fields of a record as a consumer would see them, for filters and rules.
    pub fn head(&mut self, stored: &Stored<'_>) -> Head<'_> {
        self.put_head(stored, &Additions::default());
        self.repeatable_bytes = None;
        let mut head = Head::default();
        let decoded = head.take(&mut &self.prefix[..], &mut EncodedHead::default());
        debug_assert_eq!(decoded, Ok(()), "converted sections are valid");
        head
    }

    /// Frees the buffers that a large message has grown. Call it after a batch of messages.
    pub fn release(&mut self) {
        release(&mut self.prefix);
        release(&mut self.properties);
        self.cuts = Vec::new();
        self.address.clear();
        self.address.shrink_to(KEPT_BYTES_MAX);
        self.repeatable_bytes = None;
        self.to_basic.release();
    }

    /// Replaces `prefix` with the sections before the body.
    fn put_head<'a>(&mut self, stored: &Stored<'a>, additions: &Additions<'_>) -> Shape<'a> {
        let mut basic = from_basic::parse(stored.properties);
        let section = stored.section.and_then(|it| Section::decode(it, stored.properties));
        let is_always_data =
            section.is_none() && basic.type_ != Some(ENCODED_TYPE) && !stored.is_from_mqtt;
        let shape = match section {
            Some(section) if section.fits(stored.body) => Shape::Sent(section),
            _ if basic.type_ == Some(ENCODED_TYPE) && decode_tail(stored.body).is_ok() => {
                basic.type_ = None;
                Shape::Encoded
            }
            _ if stored.is_from_mqtt
                && basic.content_type == Some(mqtt::ENCODED_CONTENT_TYPE)
                && decode_tail(stored.body).is_ok() =>
            {
                basic.content_type = None;
                Shape::Encoded
            }
            _ => Shape::Data,
        };

        let adds_id = additions.default_message_id.is_some()
            && basic.message_id.is_none()
            && !from_basic::headers(&basic).any(|it| it.key == MESSAGE_ID_HEADER.as_bytes());
        if adds_id {
            basic.message_id = additions.default_message_id;
        }

        let out = &mut self.prefix;
        out.clear();
        put_header(out, &basic, additions);

        let extra = additions.application_properties;
        if let Some(section) = section.filter(|it| it.is_current && extra.is_empty() && !adds_id) {
            let sent = section.annotations();
            put_annotations(out, stored, additions, sent.is_empty(), |map, seen| {
                write_sent(map, seen, sent.iter(), |_, _| true);
            });
            out.extend_from_slice(section.bare_head());
        } else if let Some((sent, encoded)) = section.and_then(|section| section.head()) {
            let before = self.to_basic.convert(&sent);
            // The type of an encoded body hides that of the annotations.
            let type_ = if matches!(shape, Shape::Encoded) { before.type_ } else { basic.type_ };
            let is_group_marked = sent.properties.group_id == Some("")
                && basic.app_id == Some(EMPTY_GROUP_ID.as_bytes());
            let app_id = if is_group_marked { before.app_id } else { basic.app_id };
            let now = Basic { type_, app_id, ..basic };
            let edits = Edits::new(&sent, &before, &now);
            put_annotations(out, stored, additions, false, |map, seen| {
                edits.write_annotations(map, seen);
            });
            let texts = Texts::new(&now, &mut self.address, stored.is_from_mqtt);
            edits.put_bare_head(out, &encoded, extra, &texts);
        } else {
            let has_none = basic.headers.is_none() && basic.type_.is_none();
            put_annotations(out, stored, additions, has_none, |map, seen| {
                from_basic::write_annotations(map, seen, &basic, |_| true);
            });
            from_basic::put_bare_head(out, &basic, extra, &mut self.address, stored.is_from_mqtt);
        }
        if let Some(lifetime) = additions.lifetime {
            replace_lifetime(out, lifetime, &mut self.properties);
        }
        self.repeatable_bytes = is_always_data.then_some(out.len());
        shape
    }
}

/// Sets the expiry in the properties of `out`, which has the sections before a body.
fn replace_lifetime(out: &mut Vec<u8>, (start, end): (i64, i64), section: &mut Vec<u8>) {
    let mut head = Head::default();
    let mut encoded = EncodedHead::default();
    let decoded = head.take(&mut &out[..], &mut encoded);
    debug_assert_eq!(decoded, Ok(()), "converted sections are valid");
    if decoded.is_err() {
        // A panic would close every consumer that gets the message. Its header has the TTL.
        return;
    }
    let mut properties = head.properties;
    // Clients that send both times read their distance as the time to live.
    if properties.absolute_expiry_time.is_some() || properties.creation_time.is_none() {
        properties.creation_time = Some(start);
    }
    properties.absolute_expiry_time = Some(end);
    section.clear();
    properties.put_section(section);
    let old_end = out.len() - encoded.application_properties.len();
    let old_start = old_end - encoded.properties.len();
    out.splice(old_start..old_end, section.iter().copied());
}

#[inline]
fn put_header(out: &mut Vec<u8>, basic: &Basic<'_>, additions: &Additions<'_>) {
    use code::{DESCRIBED, FALSE, LIST8, NULL, TRUE, UINT0, ULONG8};
    let header = Header {
        durable: basic.delivery_mode == Some(PERSISTENT),
        priority: basic.priority,
        ttl: match additions.lifetime {
            Some((start, end)) => Some(u32::try_from(end.abs_diff(start)).unwrap_or(u32::MAX)),
            None => basic.expiration.and_then(ttl),
        },
        first_acquirer: additions.first_acquirer,
        delivery_count: additions.delivery_count,
    };
    if let Header { priority: None, ttl: None, delivery_count: 0, .. } = header {
        let [durable, first] =
            [header.durable, header.first_acquirer].map(|it| if it { TRUE } else { FALSE });
        let code = Header::CODE as u8;
        let bytes = [DESCRIBED, ULONG8, code, LIST8, 6, 5, durable, NULL, NULL, first, UINT0];
        out.extend_from_slice(&bytes);
    } else {
        header.write(&mut Writer::new(out));
    }
}

/// Appends the delivery annotations, and then the message annotations: the caller's, the route, and
/// those of the message that `fill` writes if they are new. `has_none` says that it writes nothing.
#[inline]
fn put_annotations<'a>(
    out: &mut Vec<u8>,
    stored: &Stored<'_>,
    additions: &Additions<'a>,
    has_none: bool,
    fill: impl FnOnce(&mut Writer<'_>, &mut Keys<'a>),
) {
    let route =
        [(EXCHANGE_ANNOTATION, stored.exchange), (ROUTING_KEY_ANNOTATION, stored.routing_key)];
    let write_name = |map: &mut Writer<'_>, key: &str, name: &[u8]| {
        map.symbol(key);
        match string_or_binary(name) {
            Value::String(name) => map.string(name),
            _ => map.binary(name),
        }
    };
    let header_end = out.len();
    put_delivery_annotations(out, additions.delivery_annotations, Map::default());
    let start = out.len();
    put_entries(out, ANNOTATIONS, |map| {
        if has_none && additions.annotations.is_empty() {
            if !additions.omit_route {
                route.into_iter().for_each(|(key, name)| write_name(map, key, name));
            }
            return;
        }
        let mut seen = Keys::default();
        for (key, value) in additions.annotations.iter().filter(|(key, _)| seen.add(*key)) {
            map.entry(key, *value);
        }
        for (key, name) in route {
            if !additions.omit_route && seen.add(key) {
                write_name(map, key, name);
            }
        }
        fill(map, &mut seen);
    });
    let takes_some = additions.omit_deaths
        || additions.omit_prefix.is_some()
        || additions.restore_delivery_annotations;
    if takes_some && !has_none {
        take_out_annotations(out, header_end, start, additions);
    }
}

/// Appends the caller's delivery annotations, and those of the sender with other names.
#[inline]
fn put_delivery_annotations(out: &mut Vec<u8>, own: &[(&str, Value<'_>)], sent: Map<'_>) {
    if own.is_empty() && sent.is_empty() {
        return;
    }
    put_entries(out, DELIVERY_ANNOTATIONS, |map| {
        own.iter().for_each(|(key, value)| map.entry(key, *value));
        write_entries(map, sent, |key| own.iter().all(|(name, _)| key.as_text() != Some(name)));
    });
}

/// Removes the annotations that the receiver is not to get, and restores the delivery annotations
/// among them. In `out`, those begin at `header_end`, and the message annotations at `start`.
fn take_out_annotations(
    out: &mut Vec<u8>,
    header_end: usize,
    start: usize,
    additions: &Additions<'_>,
) {
    let is_taken = |key: Value<'_>| match key.as_text() {
        Some("x-opt-deaths" | "x-death") => additions.omit_deaths,
        Some(CARRIED_ANNOTATION) => additions.restore_delivery_annotations,
        Some(name) => additions.omit_prefix.is_some_and(|prefix| name.starts_with(prefix)),
        None => false,
    };
    let mut rest = &out[start..];
    let written = take_descriptor(&mut rest).and_then(|_| Map::take(&mut rest)).unwrap_or_default();
    if !written.iter().any(|(key, _)| is_taken(key)) {
        return;
    }
    let written = MapBuf::from(written);
    let carried = written.view().get(CARRIED_ANNOTATION);
    let carried = if additions.restore_delivery_annotations { carried } else { None };
    let sent = carried.and_then(|encoded| Value::decode(encoded.as_bytes()?).ok()?.as_map());
    out.truncate(header_end);
    put_delivery_annotations(out, additions.delivery_annotations, sent.unwrap_or_default());
    put_entries(out, ANNOTATIONS, |map| write_entries(map, written.view(), |key| !is_taken(key)));
}
