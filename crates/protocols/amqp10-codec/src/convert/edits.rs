//! Applies changes of a record's properties to the sections that its publisher sent.
//!
//! The broker and operators change only the 0-9-1 properties. Comparing them with those that the
//! sent sections give shows the changed fields. These take their current values; all others keep
//! their AMQP 1.0 types, and a section without a change keeps its bytes.

use super::from_basic::{self, Texts, headers, is_application_header, is_simple};
use super::keys::Keys;
use super::to_basic::{header_of, needs_header};
use super::{Basic, CORRELATION_ID_HEADER, MESSAGE_ID_HEADER, TYPE_ANNOTATION, is_annotation};
use crate::message::{APPLICATION_PROPERTIES, EncodedHead, put_entries};
use crate::{Head, Properties, Value, Writer};

/// The headers that the broker writes, and the prefixes of further ones. They are annotations even
/// if an application property has the same name, which then stays as it was sent.
const BROKER_HEADERS: [&str; 7] = [
    "x-acquired-count",
    "x-death",
    "x-delay",
    "x-delivery-count",
    "x-received-from",
    "x-routed-by",
    "x-stream-offset",
];
const BROKER_PREFIXES: [&str; 4] =
    ["x-dead-letter-", "x-first-death-", "x-last-death-", "x-shovelled"];

pub(super) struct Edits<'a> {
    sent: &'a Head<'a>,
    /// The properties that `sent` gives.
    before: &'a Basic<'a>,
    now: &'a Basic<'a>,
    /// The encoded fields of both tables of headers, by key.
    headers_before: Keys<'a, &'a [u8]>,
    headers_now: Keys<'a, &'a [u8]>,
    /// The headers with the prefix of annotations that stand for application properties.
    prefixed: Keys<'a>,
}

impl<'a> Edits<'a> {
    pub(super) fn new(sent: &'a Head<'a>, before: &'a Basic<'a>, now: &'a Basic<'a>) -> Self {
        let index = |basic: &Basic<'a>| {
            let mut index = Keys::default();
            for field in headers(basic) {
                index.insert(field.key, field.raw);
            }
            index
        };
        let headers_before = index(before);
        let headers_now = index(now);
        Self { sent, before, now, headers_before, headers_now, prefixed: prefixed_keys(sent) }
    }

    /// Writes the current annotations, unless they are `seen`.
    pub(super) fn write_annotations(&self, map: &mut Writer<'_>, seen: &mut Keys<'a>) {
        let is_same_type = self.before.type_ == self.now.type_;
        write_sent(map, seen, self.sent.annotations.iter(), |name, value| match name {
            TYPE_ANNOTATION => is_same_type,
            _ => header_of(name, value).is_none_or(|key| !self.is_changed(key.as_bytes())),
        });
        let type_ = if is_same_type { None } else { self.now.type_ };
        let now = Basic { type_, ..*self.now };
        from_basic::write_annotations(map, seen, &now, |key| {
            self.is_changed(key) && !self.prefixed.contains(key)
        });
    }

    /// Appends the current properties and application properties, of which `extra` take precedence.
    pub(super) fn put_bare_head(
        &self,
        out: &mut Vec<u8>,
        encoded: &EncodedHead<'_>,
        extra: &[(&'a str, Value<'_>)],
        texts: &Texts<'_>,
    ) {
        match self.edit_properties(&texts.properties(self.now)) {
            Some(edited) => edited.put_section(out),
            None => out.extend_from_slice(encoded.properties),
        }

        let is_edited = |key: &[u8]| {
            (is_application_header(key) || self.prefixed.contains(key)) && self.is_changed(key)
        };
        let sent = self.sent.application_properties;
        if extra.is_empty()
            && !sent.named().any(|(key, _)| is_edited(key.as_bytes()))
            && !headers(self.now).any(|field| is_simple(field.value) && is_edited(field.key))
        {
            out.extend_from_slice(encoded.application_properties);
            return;
        }
        put_entries(out, APPLICATION_PROPERTIES, |map| {
            let mut seen = Keys::default();
            from_basic::write_extra_properties(map, &mut seen, extra);
            write_sent(map, &mut seen, sent.iter(), |key, _| !is_edited(key.as_bytes()));
            from_basic::write_application_properties(map, &mut seen, self.now, is_edited);
        });
    }

    /// Returns the sent properties with the changed ones from `current`, if any has changed.
    fn edit_properties<'p>(&'p self, current: &Properties<'p>) -> Option<Properties<'p>> {
        let mut edited: Properties<'p> = self.sent.properties;
        let mut is_edited = false;
        macro_rules! follow {
            ($($field:ident from $basic:ident $(or $header:ident)?),*) => {$(
                if self.before.$basic != self.now.$basic
                    $(|| (needs_header(edited.$field) && self.is_changed($header.as_bytes())))?
                {
                    (edited.$field, is_edited) = (current.$field, true);
                }
            )*};
        }
        follow! {
            message_id from message_id or MESSAGE_ID_HEADER,
            user_id from user_id,
            reply_to from reply_to,
            correlation_id from correlation_id or CORRELATION_ID_HEADER,
            content_type from content_type,
            content_encoding from content_encoding,
            creation_time from timestamp,
            group_id from app_id
        }
        is_edited.then_some(edited)
    }

    fn is_changed(&self, key: &[u8]) -> bool {
        self.headers_before.get(key) != self.headers_now.get(key)
    }
}

/// Writes the sent entries that `is_current`, unless they are `seen`. Only text keys can change.
pub(super) fn write_sent<'a>(
    map: &mut Writer<'_>,
    seen: &mut Keys<'a>,
    entries: impl Iterator<Item = (Value<'a>, Value<'a>)>,
    is_current: impl Fn(&str, Value<'_>) -> bool,
) {
    for (key, value) in entries {
        if key.as_text().is_none_or(|name| is_current(name, value) && seen.add(name)) {
            map.value(key);
            map.value(value);
        }
    }
}

fn prefixed_keys<'a>(sent: &Head<'a>) -> Keys<'a> {
    let mut annotated = Keys::default();
    let mut prefixed = Keys::default();
    for key in sent.annotations.named().filter_map(|(name, value)| header_of(name, value)) {
        annotated.add(key);
    }
    for (key, _) in sent.application_properties.named() {
        if is_annotation(key.as_bytes()) && !annotated.contains(key.as_bytes()) && !is_brokers(key)
        {
            prefixed.add(key);
        }
    }
    prefixed
}

fn is_brokers(key: &str) -> bool {
    BROKER_HEADERS.contains(&key) || BROKER_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}
