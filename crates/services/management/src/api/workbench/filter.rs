//! [`Filter`]: the conditions that select messages, parsed from a JSON object.

use super::json_path::JsonPath;
use super::{REASON_HEADER, header_text};
use crate::api::exchange_name;
use crate::api::messages::amqp10::{Amqp10Form, OWN_FIELDS};
use crate::api::messages::compressed::Content;
use crate::error::ApiError;
use crate::sort;
use leveret_model::browse::BrowsedMessage;
use leveret_model::view::{MessageFilter, Properties, ValueView};
use leveret_model::{DeathReason, Timestamp};
use memchr::memmem::Finder;
use serde_json::Value;
use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::atomic::{AtomicU64, Ordering};

/// The maximum number of conditions. Each may read the whole message.
const CONDITIONS_MAX: usize = 32;

/// The maximum length of a filter's JSON text, in bytes.
const TEXT_BYTES_MAX: usize = 8192;

const KEYS: &str = "headers, properties, routing_key, exchange, died_in, reason, \
                    dead_letter_reason, older_than, newer_than, delayed, has_sections, body, json";

/// Returns the value of a property as text, if it is set.
type Property = for<'a> fn(Properties<'a>) -> Option<Cow<'a, [u8]>>;

const PROPERTIES: [(&str, Property); 13] = [
    ("app_id", |it| it.app_id().map(Cow::from)),
    ("cluster_id", |it| it.cluster_id().map(Cow::from)),
    ("content_encoding", |it| it.content_encoding().map(Cow::from)),
    ("content_type", |it| it.content_type().map(Cow::from)),
    ("correlation_id", |it| it.correlation_id().map(Cow::from)),
    ("delivery_mode", |it| it.delivery_mode().map(number)),
    ("expiration", |it| it.expiration().map(Cow::from)),
    ("message_id", |it| it.message_id().map(Cow::from)),
    ("priority", |it| it.priority().map(number)),
    ("reply_to", |it| it.reply_to().map(Cow::from)),
    ("timestamp", |it| it.timestamp().map(number)),
    ("type", |it| it.type_().map(Cow::from)),
    ("user_id", |it| it.user_id().map(Cow::from)),
];

/// Conditions that a message must all meet.
#[derive(Debug)]
pub(in crate::api) struct Filter {
    /// Those on the body come last, because they cost the most.
    conditions: Vec<Condition>,
    text: String,
    n_unsearched: AtomicU64,
}

/// One condition. An expected value of `None` asks only for presence.
#[derive(Debug)]
enum Condition {
    Header(String, Option<String>),
    Property(Property, Option<String>),
    Amqp10Property(String, Option<String>),
    HasSections(bool),
    RoutingKey(String),
    Exchange(String),
    DiedIn(String),
    Reason(String),
    DeadLetterReason(String),
    NotAfter(Timestamp),
    After(Timestamp),
    Delayed(bool),
    Body(Box<Finder<'static>>),
    Json(JsonPath, Option<String>),
}

impl Filter {
    pub(super) fn parse_text(text: &str, now: Timestamp) -> Result<Self, ApiError> {
        let value = serde_json::from_str(text).map_err(|error| invalid(&format!("{error}")))?;
        Self::parse(&value, now)
    }

    /// Parses a filter whose ages count from `now`.
    pub(in crate::api) fn parse(value: &Value, now: Timestamp) -> Result<Self, ApiError> {
        let fields = value.as_object().ok_or_else(|| invalid("it is not a JSON object"))?;
        let text = value.to_string();
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid(&format!("it is longer than {TEXT_BYTES_MAX} bytes")));
        }
        let mut conditions = Vec::new();
        for (key, value) in fields {
            match (key.as_str(), value) {
                ("headers" | "properties" | "json", Value::Object(entries)) => {
                    for (name, value) in entries {
                        conditions.push(Condition::of_entry(key, name, value)?);
                    }
                }
                _ => conditions.push(Condition::of_field(key, value, now)?),
            }
        }
        if conditions.len() > CONDITIONS_MAX {
            return Err(invalid(&format!("it has more than {CONDITIONS_MAX} conditions")));
        }
        sort::by_key(&mut conditions, |condition| match condition {
            Condition::Json(..) => 2,
            Condition::Body(_) => 1,
            _ => 0,
        });
        Ok(Self { conditions, text, n_unsearched: AtomicU64::new(0) })
    }

    /// The messages that were passed over although their body could not be read to its end.
    pub(super) fn n_unsearched(&self) -> u64 {
        self.n_unsearched.load(Ordering::Relaxed)
    }
}

impl MessageFilter for Filter {
    fn matches(&self, message: &BrowsedMessage<'_>) -> bool {
        let record = message.record;
        let content = OnceCell::new();
        let read = || Content::of(record.properties(), record.body().bytes());
        let body = || &*content.get_or_init(read).bytes;
        let is_match = self.conditions.iter().all(|condition| condition.matches(message, body));
        if !is_match && content.get().is_some_and(|content| !content.is_complete) {
            self.n_unsearched.fetch_add(1, Ordering::Relaxed);
        }
        is_match
    }

    fn text(&self) -> &str {
        &self.text
    }
}

impl Condition {
    fn of_field(key: &str, value: &Value, now: Timestamp) -> Result<Self, ApiError> {
        let text = || value.as_str().ok_or_else(|| invalid(&format!("{key} is not a string")));
        let ago = || match value.as_u64() {
            Some(seconds) => Ok(Timestamp(now.0.saturating_sub(seconds.saturating_mul(1000)))),
            None => Err(invalid(&format!("{key} is not a whole number of seconds"))),
        };
        Ok(match key {
            "routing_key" => Self::RoutingKey(text()?.to_owned()),
            "exchange" => Self::Exchange(exchange_name(text()?).to_owned()),
            "died_in" => Self::DiedIn(text()?.to_owned()),
            "reason" => Self::Reason(check_reason(text()?)?.to_owned()),
            "dead_letter_reason" => Self::DeadLetterReason(text()?.to_owned()),
            "older_than" => Self::NotAfter(ago()?),
            "newer_than" => Self::After(ago()?),
            "delayed" => {
                Self::Delayed(value.as_bool().ok_or_else(|| invalid("delayed is not a boolean"))?)
            }
            "has_sections" => Self::HasSections(
                value.as_bool().ok_or_else(|| invalid("has_sections is not a boolean"))?,
            ),
            "body" => Self::Body(Box::new(Finder::new(text()?).into_owned())),
            "headers" | "properties" | "json" => {
                return Err(invalid(&format!("{key} is not an object")));
            }
            _ => return Err(invalid(&format!("unknown key {key}; valid keys are {KEYS}"))),
        })
    }

    fn of_entry(key: &str, name: &str, value: &Value) -> Result<Self, ApiError> {
        let expected = match value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            Value::Array(_) | Value::Object(_) => {
                return Err(invalid(&format!("{name} must be a string, number, boolean or null")));
            }
        };
        match (key, PROPERTIES.iter().find(|(known, _)| *known == name)) {
            ("headers", _) => Ok(Self::Header(name.to_owned(), expected)),
            ("json", _) => Ok(Self::Json(JsonPath::parse(name), expected)),
            (_, Some((_, property))) => Ok(Self::Property(*property, expected)),
            _ if OWN_FIELDS.contains(&name) => Ok(Self::Amqp10Property(name.to_owned(), expected)),
            (_, None) => {
                let known =
                    [&PROPERTIES.map(|(name, _)| name)[..], &OWN_FIELDS].concat().join(", ");
                Err(invalid(&format!("unknown property {name}; valid properties are {known}")))
            }
        }
    }

    fn matches<'a>(&self, message: &BrowsedMessage<'_>, body: impl Fn() -> &'a [u8]) -> bool {
        let record = message.record;
        match self {
            Self::Header(name, expected) => {
                let properties = message.properties();
                let found = Properties::new(&properties).headers().and_then(|all| all.get(name));
                found.is_some_and(|found| expected.as_ref().is_none_or(|it| has_text(found, it)))
            }
            Self::Property(property, expected) => property(Properties::new(record.properties()))
                .is_some_and(|found| expected.as_ref().is_none_or(|it| *found == *it.as_bytes())),
            Self::Amqp10Property(name, expected) => {
                // The body does not decide these fields.
                let found =
                    Amqp10Form::new(record.properties(), &[], record.sections()).field(name);
                found.is_some_and(|found| expected.as_ref().is_none_or(|it| found == *it))
            }
            Self::HasSections(has_some) => record.sections().carried().is_empty() != *has_some,
            Self::RoutingKey(key) => {
                record.routing_key() == key.as_bytes()
                    || message.death().is_some_and(|death| death.routing_key == key.as_bytes())
            }
            Self::Exchange(name) => {
                record.exchange() == name.as_bytes()
                    || message.death().is_some_and(|death| death.exchange == name.as_bytes())
            }
            Self::Delayed(is_delayed) => message.delayed_until.is_some() == *is_delayed,
            Self::DiedIn(queue) => message.death().is_some_and(|death| death.queue == queue),
            Self::Reason(reason) => message.death().is_some_and(|death| death.reason == reason),
            Self::DeadLetterReason(reason) => {
                header_text(message, REASON_HEADER) == Some(reason.as_bytes())
            }
            // A message whose time is not exact matches only if all of its bounds do.
            Self::NotAfter(limit) => message.time().end() <= limit,
            Self::After(limit) => message.time().start() > limit,
            Self::Body(finder) => finder.find(body()).is_some(),
            Self::Json(path, expected) => path.find(body()).is_some_and(|found| {
                expected.as_ref().is_none_or(|expected| has_json_text(found, expected))
            }),
        }
    }
}

/// Fails unless `reason` is one that `x-death` can have.
pub(in crate::api) fn check_reason(reason: &str) -> Result<&str, ApiError> {
    let known = DeathReason::ALL.map(DeathReason::as_str);
    if known.contains(&reason) {
        return Ok(reason);
    }
    let known = known.join(", ");
    Err(ApiError::bad_request(format!("unknown reason {reason}; valid reasons are {known}")))
}

/// Whether a header's value, or an item of an array, reads as `text`.
fn has_text(value: ValueView<'_>, text: &str) -> bool {
    match value {
        ValueView::LongString(bytes) | ValueView::ByteArray(bytes) => bytes == text.as_bytes(),
        ValueView::Array(items) => {
            items.iter().map_while(Result::ok).any(|item| has_text(item, text))
        }
        ValueView::Bool(value) => text.parse() == Ok(value),
        ValueView::Float(value) => text.parse() == Ok(value),
        ValueView::Double(value) => text.parse() == Ok(value),
        ValueView::Timestamp(value) => text.parse() == Ok(value),
        ValueView::Decimal { scale, value } => {
            text.parse() == Ok(f64::from(value) / 10f64.powi(scale.into()))
        }
        _ => value.as_i64().is_some_and(|value| text.parse() == Ok(value)),
    }
}

fn has_json_text(json: &str, text: &str) -> bool {
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(plain) if !plain.contains('\\') => plain == text,
        Some(_) => serde_json::from_str::<String>(json).is_ok_and(|found| found == text),
        None => json == text,
    }
}

fn number<'a>(value: impl ToString) -> Cow<'a, [u8]> {
    value.to_string().into_bytes().into()
}

fn invalid(problem: &str) -> ApiError {
    ApiError::bad_request(format!("invalid filter: {problem}"))
}

#[cfg(test)]
pub(in crate::api) mod tests {
    use super::*;
    use leveret_model::browse::{Cursor, Era, START};
    use leveret_model::view::{PropertiesWriter, Table, Value as Field};
    use leveret_model::{Block, Body, NewRecord, ReturnCounts};
    use serde_json::json;

    const NOW: Timestamp = Timestamp(1_000_000);

    /// Passes a message with these headers to `read`. It arrived between 900 s and 950 s.
    pub(in crate::api) fn with_message<T>(
        headers: &Table,
        read: impl FnOnce(&BrowsedMessage<'_>) -> T,
    ) -> T {
        let headers = headers.to_bytes();
        let properties = PropertiesWriter {
            headers: Some(&headers),
            message_id: Some(b"m1"),
            priority: Some(3),
            ..PropertiesWriter::default()
        };
        let mut block = Block::new();
        block.push(&NewRecord {
            address: b"\x03dlx\x04dead",
            properties: &properties.to_bytes().unwrap(),
            persistent: false,
            priority: 3,
            expires_at: None,
            body: Body::Inline(br#"{"order": {"id": 42, "city": "K\u00f6ln"}}"#),
        });
        read(&BrowsedMessage {
            cursor: Cursor { era: Era::default(), seq: START },
            record: block.record(0),
            redelivered: false,
            returns: ReturnCounts::default(),
            arrived: Timestamp(900_000)..=Timestamp(950_000),
            from_stream: false,
            delayed_until: None,
        })
    }

    /// Returns the headers of a message that was rejected from `queue` at 400 s.
    pub(in crate::api::workbench) fn dead_in(queue: &str) -> Table {
        let (mut death, mut headers) = (Table::new(), Table::new());
        death.insert("queue", queue);
        death.insert("reason", "rejected");
        death.insert("exchange", "shop");
        death.insert("routing-keys", vec![Field::from("new")]);
        death.insert("time", Field::Timestamp(400));
        headers.insert("x-death", vec![Field::from(death)]);
        headers.insert(REASON_HEADER, "BadAddress");
        headers
    }

    fn matches(filter: &Value, headers: &Table) -> bool {
        with_message(headers, |message| Filter::parse(filter, NOW).unwrap().matches(message))
    }

    #[test]
    fn each_condition_selects_and_excludes() {
        let mut headers = dead_in("orders");
        headers.insert("n", Field::Short(7));
        headers.insert("tags", vec![Field::from("a"), Field::from(true)]);
        for (selects, excludes) in [
            (
                json!({"headers": {"n": "7", "tags": true}}),
                json!({"headers": {"n": 7, "tags": "b"}}),
            ),
            (json!({"headers": {"n": null}}), json!({"headers": {"m": null}})),
            (json!({"properties": {"priority": 3}}), json!({"properties": {"message_id": "m"}})),
            (json!({"properties": {"message_id": null}}), json!({"properties": {"type": null}})),
            (json!({"routing_key": "dead", "exchange": "dlx"}), json!({"routing_key": "old"})),
            (json!({"routing_key": "new", "exchange": "shop"}), json!({"exchange": ""})),
            (json!({"died_in": "orders"}), json!({"died_in": "order"})),
            (json!({"reason": "rejected"}), json!({"reason": "expired"})),
            (json!({"dead_letter_reason": "BadAddress"}), json!({"dead_letter_reason": "Bad"})),
            (json!({"older_than": 600}), json!({"older_than": 601})),
            (json!({"newer_than": 601}), json!({"newer_than": 600})),
            (json!({"body": "\"id\": 4"}), json!({"body": "ORDER"})),
            (json!({"json": {"order.id": "42"}}), json!({"json": {"order.id": 4}})),
            (json!({"json": {"order.city": "Köln", "order": null}}), json!({"json": {"id": null}})),
        ] {
            assert!(matches(&selects, &headers), "{selects}");
            assert!(!matches(&excludes, &headers), "{excludes}");
        }
    }

    #[test]
    fn inexact_age_matches_only_if_it_is_certain() {
        let is = |key: &str, seconds: u64| matches(&json!({key: seconds}), &Table::new());
        assert_eq!([is("older_than", 50), is("older_than", 75)], [true, false]);
        assert_eq!([is("newer_than", 101), is("newer_than", 75)], [true, false]);
    }

    #[test]
    fn invalid_filter_is_explained() {
        let many = |n| Value::Object((0..n).map(|n: usize| (n.to_string(), json!(1))).collect());
        assert!(Filter::parse(&json!({"headers": many(CONDITIONS_MAX)}), NOW).is_ok());
        for (filter, reason) in [
            (json!([]), "not a JSON object"),
            (json!({"bdy": "x"}), "unknown key bdy"),
            (json!({"body": null}), "body is not a string"),
            (json!({"reason": "rejectd"}), "unknown reason rejectd"),
            (json!({"older_than": -1}), "whole number of seconds"),
            (json!({"headers": "x"}), "headers is not an object"),
            (json!({"json": {"a": []}}), "a must be a string"),
            (json!({"properties": {"id": 1}}), "unknown property id"),
            (json!({"headers": many(CONDITIONS_MAX + 1)}), "more than 32 conditions"),
            (json!({"body": "x".repeat(TEXT_BYTES_MAX)}), "longer than 8192 bytes"),
        ] {
            let error = Filter::parse(&filter, NOW).unwrap_err().reason();
            assert!(error.contains(reason), "{error}");
        }
    }
}
