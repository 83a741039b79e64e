//! Reads the AMQP 1.0 form of a stored message, for the workbench's views and searches.

use leveret_amqp10::{
    Additions, Body, BodyKind, ENCODED_TYPE, Head, Map, Message, Outbound, Stored, Value,
};
use leveret_amqp10_records::stored_form;
use leveret_api::{Amqp10Body, Amqp10Message, Amqp10Value};
use leveret_model::record::sections::Sections;
use leveret_model::view::Properties;
use std::collections::BTreeMap;
use std::fmt::{self, Write};

/// The most bytes of text that one body is decoded to.
const TEXT_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The fields of the properties section that AMQP 0-9-1 does not have.
pub(in crate::api) const OWN_FIELDS: [&str; 6] =
    ["absolute_expiry_time", "group_id", "group_sequence", "reply_to_group_id", "subject", "to"];

const SHARED_FIELDS: [&str; 7] = [
    "content_encoding",
    "content_type",
    "correlation_id",
    "creation_time",
    "message_id",
    "reply_to",
    "user_id",
];

/// The annotations that every delivery gets.
const ROUTE: [&str; 2] = ["x-exchange", "x-routing-key"];

/// A stored message.
pub(in crate::api) struct Amqp10Form<'a>(Stored<'a>);

impl<'a> Amqp10Form<'a> {
    pub(in crate::api) fn new(properties: &'a [u8], body: &'a [u8], all: Sections<'a>) -> Self {
        Self(stored_form(properties, body, all))
    }

    /// Returns the message's parts, or `None` if its 0-9-1 form says it all.
    pub(in crate::api) fn to_api(&self, body_bytes_max: usize) -> Option<Amqp10Message> {
        let encoded = decode(self.0.properties, self.0.body);
        if self.0.section.is_none() && encoded.is_none() {
            return None;
        }
        let mut outbound = Outbound::default();
        let footer = if let Some(message) = encoded {
            entries(message.footer)
        } else {
            let section = outbound.convert(&self.0, &Additions::default()).suffix;
            let footer = Value::decode(section).ok().and_then(|it| it.undescribed().as_map());
            entries(footer.unwrap_or_default())
        };
        let head = outbound.head(&self.0);
        let fields = OWN_FIELDS.iter().chain(&SHARED_FIELDS);
        let field = |name: &&str| Some(((*name).to_owned(), typed(field_of(&head, name)?)));
        let mut annotations = entries(head.annotations);
        annotations.retain(|name, _| !ROUTE.contains(&name.as_str()));
        Some(Amqp10Message {
            properties: fields.filter_map(field).collect(),
            application_properties: entries(head.application_properties),
            annotations,
            footer,
            body: encoded.and_then(|message| body_to_api(message.body, body_bytes_max)),
        })
    }

    /// Returns one of [`OWN_FIELDS`] as text, if it is set.
    pub(in crate::api) fn field(&self, name: &str) -> Option<String> {
        field_of(&Outbound::default().head(&self.0), name).map(text)
    }
}

/// Returns a value or sequence body as text.
pub(in crate::api) fn decoded_body(properties: &[u8], body: &[u8]) -> Option<Amqp10Body> {
    body_to_api(decode(properties, body)?.body, usize::MAX)
}

fn decode<'a>(properties: &[u8], body: &'a [u8]) -> Option<Message<'a>> {
    Properties::new(properties).type_().filter(|it| *it == ENCODED_TYPE)?;
    Message::decode(body).ok()
}

fn body_to_api(body: Body<'_>, bytes_max: usize) -> Option<Amqp10Body> {
    let mut out = LimitedText { text: String::new(), bytes_max: bytes_max.min(TEXT_BYTES_MAX) };
    let (kind, written) = match body.kind() {
        BodyKind::Data => return None,
        BodyKind::Value => {
            let value = body.value()?;
            (value.type_name(), write_text(&mut out, value))
        }
        BodyKind::Sequence => {
            let mut sections = body.sections().enumerate();
            let written = sections
                .try_for_each(|(at, it)| write!(out, "{}{it}", if at == 0 { "[" } else { ", " }));
            ("sequence", written.and_then(|()| out.write_char(']')))
        }
    };
    Some(Amqp10Body { kind: kind.to_owned(), text: out.text, truncated: written.is_err() })
}

fn field_of<'a>(head: &Head<'a>, name: &str) -> Option<Value<'a>> {
    head.properties.get(&name.replace('_', "-")).filter(|value| !value.is_null())
}

fn entries(map: Map<'_>) -> BTreeMap<String, Amqp10Value> {
    map.iter().map(|(key, value)| (text(key), typed(value))).collect()
}

fn typed(value: Value<'_>) -> Amqp10Value {
    Amqp10Value { kind: value.type_name().to_owned(), value: text(value) }
}

/// Returns text as it is, another scalar without quotes, and a compound value as JSON.
pub(in crate::api) fn text(value: Value<'_>) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = write_text(&mut text, value);
    text
}

fn write_text(out: &mut impl Write, value: Value<'_>) -> fmt::Result {
    if let Some(text) = value.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok()) {
        return out.write_str(text);
    }
    match value {
        Value::Char(letter) => out.write_char(letter),
        Value::Binary(bytes) => {
            out.write_str("0x")?;
            bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
        }
        Value::List(_) | Value::Map(_) | Value::Array(_) | Value::Described(_) => {
            write!(out, "{value}")
        }
        scalar => out.write_str(scalar.to_string().trim_matches('"')),
    }
}

/// Takes text up to a size, and then fails.
struct LimitedText {
    text: String,
    bytes_max: usize,
}

impl Write for LimitedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = (self.bytes_max - self.text.len()).min(text.len());
        let end = (0..=room).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
        self.text.push_str(&text[..end]);
        if end == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leveret_amqp10::{Inbound, InboundOptions, MapBuf, put_data, put_value};
    use serde_json::json;

    fn with_form<T>(sent: &[u8], read: impl FnOnce(&Amqp10Form<'_>) -> T) -> T {
        let mut inbound = Inbound::default();
        let message = Message::decode(sent).unwrap();
        let it = inbound.convert(&message, &InboundOptions::default()).unwrap();
        read(&Amqp10Form::new(it.properties, it.body, Sections::parse(it.encoded_section).unwrap()))
    }

    fn body_of(sent: &[u8], bytes_max: usize) -> (String, String, bool) {
        let body = with_form(sent, |form| form.to_api(bytes_max)).unwrap().body.unwrap();
        (body.kind, body.text, body.truncated)
    }

    fn value_body(value: Value<'_>) -> Vec<u8> {
        let mut sent = Vec::new();
        put_value(&mut sent, |out| out.value(value));
        sent
    }

    #[test]
    fn parts_that_0_9_1_lacks_are_shown_with_their_types() {
        let application = MapBuf::new(|map| {
            map.string("n");
            map.value(Value::ULong(u64::MAX));
        });
        let annotations = MapBuf::new(|map| map.entry("x-id", Value::Uuid([0x11; 16])));
        let mut head = Head { annotations: annotations.view(), ..Head::default() };
        head.application_properties = application.view();
        head.properties.subject = Some("a \"b\"");
        let mut sent = Vec::new();
        head.encode(&mut sent);
        put_data(&mut sent, b"body");
        sent.extend(b"\x00\x53\x78\xc1\x08\x02\xa3\x01h\xa0\x02\xff\x00");
        with_form(&sent, |form| {
            let uuid = "11111111-1111-1111-1111-111111111111";
            let expected = json!({
                "properties": {"subject": {"type": "string", "value": "a \"b\""}},
                "application_properties": {"n": {"type": "ulong", "value": u64::MAX.to_string()}},
                "annotations": {"x-id": {"type": "uuid", "value": uuid}},
                "footer": {"h": {"type": "binary", "value": "0xff00"}},
                "body": null,
            });
            assert_eq!(leveret_api::to_json(&form.to_api(usize::MAX)), expected);
            assert_eq!([form.field("subject"), form.field("to")], [Some("a \"b\"".into()), None]);
            assert!(leveret_amqp10_records::saved::is_decodable(&form.0));
        });
    }

    #[test]
    fn plain_message_has_no_further_form() {
        assert_eq!(Amqp10Form::new(&[0, 0], b"body", Sections::NONE).to_api(usize::MAX), None);
    }

    #[test]
    fn value_and_sequence_bodies_are_decoded() {
        let map = MapBuf::new(|map| map.entry("id", 7));
        for (sent, kind, text) in [
            (value_body("say \"ü\"".into()), "string", "say \"ü\""),
            (value_body(map.view().into()), "map", r#"{"id": 7}"#),
            (b"\x00\x53\x76\xc0\x02\x01\x41\x00\x53\x76\x45".to_vec(), "sequence", "[[true], []]"),
        ] {
            assert_eq!(body_of(&sent, usize::MAX), (kind.into(), text.into(), false));
        }
    }

    #[test]
    fn text_of_a_body_is_limited() {
        assert_eq!(body_of(&value_body("aü".into()), 2), ("string".into(), "a".into(), true));
        let large = "x".repeat(TEXT_BYTES_MAX + 1);
        let (_, text, is_truncated) = body_of(&value_body((*large).into()), usize::MAX);
        assert_eq!((text.len(), is_truncated), (TEXT_BYTES_MAX, true));
    }
}
