//! The changes that a shovel makes to the messages for an AMQP 1.0 destination.
// rabbitmq: shovel-dynamic, AMQP 1.0 destination

use std::sync::Arc;

use leveret_amqp10::{Head, Properties, Value, descriptor_code};
use leveret_model::parameter::ParameterValue;

use crate::error::printable;
use crate::{Host, LinkError};

type Entries = Vec<(Arc<str>, ParameterValue)>;

/// The values of `dest-properties`, `dest-application-properties` and `dest-message-annotations`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edits {
    properties: Entries,
    application_properties: Entries,
    annotations: Entries,
}

/// The source of the annotations with which a shovel names itself and the time.
#[derive(Clone)]
pub(crate) struct Forwarder {
    pub(crate) names: Vec<(&'static str, String)>,
    pub(crate) clock: Option<Arc<dyn Host>>,
}

impl Edits {
    /// Reads the three keys from a shovel's definition.
    pub(crate) fn parse(definition: &ParameterValue) -> Result<Self, LinkError> {
        let check_scalar = |value: &ParameterValue| {
            scalar(value).map(drop).ok_or("expected a string, a number, a boolean or null")
        };
        Ok(Self {
            properties: entries(definition, "dest-properties", |key, value| {
                set_property(&mut Properties::default(), key, value)
            })?,
            application_properties: entries(definition, "dest-application-properties", |_, it| {
                check_scalar(it)
            })?,
            annotations: entries(definition, "dest-message-annotations", |key, value| {
                if key.starts_with("x-") { check_scalar(value) } else { Err("must start with x-") }
            })?,
        })
    }

    pub(super) fn annotations(&self) -> impl Iterator<Item = (&str, Value<'_>)> {
        scalars(&self.annotations)
    }

    pub(super) fn application_properties(&self) -> impl Iterator<Item = (&str, Value<'_>)> {
        scalars(&self.application_properties)
    }

    /// Replaces `out` with the start of a valid message, in which it overwrites the properties.
    pub(super) fn copy_with_properties(&self, sections: &[u8], out: &mut Vec<u8>) {
        if self.properties.is_empty() {
            return sections.clone_into(out);
        }
        let mut rest = sections;
        while descriptor_code(rest).is_ok_and(|code| code < Properties::CODE)
            && let Ok((_, after)) = Value::split(rest)
        {
            rest = after;
        }
        sections[..sections.len() - rest.len()].clone_into(out);
        let (mut properties, rest) =
            Properties::decode(rest).unwrap_or_else(|_| (Properties::default(), rest));
        for (key, value) in &self.properties {
            assert_eq!(set_property(&mut properties, key, value), Ok(()), "it was validated");
        }
        Head { properties, ..Head::default() }.encode(out);
        out.extend_from_slice(rest);
    }
}

impl Forwarder {
    pub(super) fn annotations(&self) -> impl Iterator<Item = (&str, Value<'_>)> {
        let now = self.clock.as_ref().map(|host| Value::Long(host.unix_millis().cast_signed()));
        let names = self.names.iter().map(|(key, name)| (*key, Value::String(name)));
        names.chain(now.map(|now| ("x-opt-shovelled-timestamp", now)))
    }
}

/// Returns the checked entries of the object under `key`. An empty list stands for an empty object.
fn entries(
    definition: &ParameterValue,
    key: &str,
    check: impl Fn(&str, &ParameterValue) -> Result<(), &'static str>,
) -> Result<Entries, LinkError> {
    let entries = match definition.get(key) {
        Some(ParameterValue::Object(entries)) => entries.clone(),
        Some(ParameterValue::List(items)) if items.is_empty() => Vec::new(),
        Some(_) => return Err(LinkError::new(format!("{key}: expected an object"))),
        None => Vec::new(),
    };
    for (name, value) in &entries {
        let explain = |reason| LinkError::new(format!("{key}: {}: {reason}", printable(name)));
        check(name, value).map_err(explain)?;
    }
    Ok(entries)
}

fn scalars(entries: &Entries) -> impl Iterator<Item = (&str, Value<'_>)> {
    entries.iter().filter_map(|(key, value)| Some((&**key, scalar(value)?)))
}

fn scalar(value: &ParameterValue) -> Option<Value<'_>> {
    Some(match value {
        ParameterValue::Null => Value::Null,
        ParameterValue::Bool(flag) => Value::Bool(*flag),
        ParameterValue::Integer(number) => Value::Long(*number),
        ParameterValue::Float(number) => Value::Double(*number),
        ParameterValue::String(text) => Value::String(text),
        ParameterValue::List(_) | ParameterValue::Object(_) => return None,
    })
}

fn set_property<'a>(
    properties: &mut Properties<'a>,
    key: &str,
    value: &'a ParameterValue,
) -> Result<(), &'static str> {
    const WHOLE: &str = "expected a whole number in its range";
    let text = value.as_str().ok_or("expected a string");
    let whole = value.as_i64().and_then(|number| u64::try_from(number).ok()).ok_or(WHOLE);
    let id = whole.map(Value::ULong).or_else(|_| text.map(Value::String));
    match key {
        "message_id" => properties.message_id = id?,
        "user_id" => properties.user_id = Some(text?.as_bytes()),
        "to" => properties.to = Some(text?),
        "subject" => properties.subject = Some(text?),
        "reply_to" => properties.reply_to = Some(text?),
        "correlation_id" => properties.correlation_id = id?,
        "content_type" => properties.content_type = Some(text?),
        "content_encoding" => properties.content_encoding = Some(text?),
        "absolute_expiry_time" => properties.absolute_expiry_time = Some(whole?.cast_signed()),
        "creation_time" => properties.creation_time = Some(whole?.cast_signed()),
        "group_id" => properties.group_id = Some(text?),
        "group_sequence" => properties.group_sequence = Some(whole?.try_into().or(Err(WHOLE))?),
        "reply_to_group_id" => properties.reply_to_group_id = Some(text?),
        _ => return Err("not a message property"),
    }
    Ok(())
}
