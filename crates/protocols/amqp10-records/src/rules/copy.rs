//! Builds the copy of a message that a rule's action has changed, in both of its forms.
//!
//! The changes are made to the AMQP 1.0 sections. Only the changed fields are then carried over to
//! the 0-9-1 properties, so that those keep whatever AMQP 1.0 cannot express.

use super::{Fields, PARTITION_KEY};
use leveret_amqp10::{
    Head, Inbound, InboundOptions, Map, MapBuf, Message, SECTION_VERSION, Value, put_data,
};
use leveret_codec::{Properties, PropertiesWriter, TableWriter};
use leveret_expression::{Change, Fault, Field, OwnedValue, Value as Operand};
use leveret_model::exchange::rules::{Expiry, RuleCopy};
use leveret_model::record::sections::{Section, SectionKind, SectionsBuf};
use std::borrow::Cow;

/// The annotations that a delivery gets from the record's address.
const ROUTE_ANNOTATIONS: [&str; 2] = ["x-exchange", "x-routing-key"];

/// Applies the changes of an action.
pub(super) fn of_changes(message: &Fields<'_>, changes: &[Change<'_>]) -> Result<RuleCopy, Fault> {
    let mut encoded = Vec::new();
    let ttl_ms = put_changed_head(&mut encoded, &message.head, changes)?;
    // The body stays in the record. A section that describes another body still has the head.
    put_data(&mut encoded, &[]);
    let changed = Message::decode(&encoded).map_err(|_| Fault::Types)?;
    let options = InboundOptions { allow_any_annotation: true, ..InboundOptions::default() };
    let mut inbound = Inbound::default();
    let converted = inbound.convert(&changed, &options).map_err(|_| Fault::TooLong)?;

    let input = &message.input;
    let carried = (SectionKind::FIRST_CARRIED.0..=u8::MAX).map(SectionKind);
    let sections = Vec::from_iter(carried.filter_map(|kind| match kind {
        SectionKind::AMQP_10 => {
            converted.section.map(|content| Section { kind, version: SECTION_VERSION, content })
        }
        _ => input.sections.get(kind),
    }));
    let expiry = match ttl_ms {
        _ if !sets(changes, &Field::TimeToLive) => Expiry::Kept,
        Some(ms) => Expiry::At(input.now.plus(ms.into())),
        None => Expiry::Never,
    };
    Ok(RuleCopy {
        properties: merge_properties(input.properties, converted.properties, changes)?,
        sections: SectionsBuf::new(&sections).map_err(|_| Fault::TooLong)?,
        expiry,
    })
}

/// Appends the changed sections, and returns their TTL.
fn put_changed_head(
    out: &mut Vec<u8>,
    head: &Head<'_>,
    changes: &[Change<'_>],
) -> Result<Option<u32>, Fault> {
    let mut header = head.header;
    let mut texts = Vec::new();
    for Change { field, value } in changes {
        let value = value.as_ref().map_or(Operand::Null, OwnedValue::as_value);
        match field {
            Field::Application(_) => {}
            Field::TimeToLive => header.ttl = ttl_of(value)?,
            _ => texts.push((*field, text_of(value)?)),
        }
    }
    let mut properties = head.properties;
    let mut partition_key = head.annotations.get(PARTITION_KEY).unwrap_or_default();
    for (field, text) in &texts {
        let text = text.as_deref();
        match field {
            Field::MessageId => properties.message_id = text.into(),
            Field::CorrelationId => properties.correlation_id = text.into(),
            Field::To => properties.to = text,
            Field::ReplyTo => properties.reply_to = text,
            Field::Subject => properties.subject = text,
            Field::ContentType => properties.content_type = text,
            Field::GroupId => properties.group_id = text,
            Field::ReplyToGroupId => properties.reply_to_group_id = text,
            Field::PartitionKey => partition_key = text.into(),
            _ => return Err(Fault::Types),
        }
    }
    let annotations = changed_annotations(head.annotations, partition_key);
    let application = changed_application_properties(head.application_properties, changes);
    let annotations = annotations.view();
    let application_properties = application.view();
    Head { header, annotations, properties, application_properties, ..Head::default() }.encode(out);
    Ok(header.ttl)
}

fn changed_annotations(before: Map<'_>, partition_key: Value<'_>) -> MapBuf {
    let is_left_out = |name: &str| name == PARTITION_KEY || ROUTE_ANNOTATIONS.contains(&name);
    MapBuf::new(|map| {
        for (key, value) in before.iter().filter(|(key, _)| !key.as_text().is_some_and(is_left_out))
        {
            map.value(key);
            map.value(value);
        }
        if !partition_key.is_null() {
            map.entry(PARTITION_KEY, partition_key);
        }
    })
}

fn changed_application_properties(before: Map<'_>, changes: &[Change<'_>]) -> MapBuf {
    MapBuf::new(|map| {
        for (key, value) in before.named().filter(|(key, _)| !sets_named(changes, key.as_bytes())) {
            map.string_entry(key, value);
        }
        for (at, change) in changes.iter().enumerate() {
            if let (Field::Application(name), Some(value)) = (change.field, &change.value)
                && !sets_named(&changes[at + 1..], name.as_str().as_bytes())
            {
                // A property keeps the spelling of its name.
                let old = before.named().find(|(key, _)| name.matches(key.as_bytes()));
                let (key, old) = old.unwrap_or_else(|| (name.as_str(), Value::Null));
                map.string_entry(key, wire_value(value.as_value(), old));
            }
        }
    })
}

/// Returns the `original` properties with the changed ones from `derived`.
fn merge_properties(
    original: &[u8],
    derived: &[u8],
    changes: &[Change<'_>],
) -> Result<Vec<u8>, Fault> {
    let original = Properties::new(original);
    let derived = Properties::new(derived);
    let source = |field| if sets(changes, &field) { derived } else { original };
    let is_changed = |key: &[u8]| match key {
        b"x-message-id" if sets(changes, &Field::MessageId) => true,
        b"x-correlation-id" if sets(changes, &Field::CorrelationId) => true,
        _ if key == PARTITION_KEY.as_bytes() && sets(changes, &Field::PartitionKey) => true,
        _ => sets_named(changes, key),
    };
    let mut headers = Vec::new();
    let mut writer = TableWriter::new(&mut headers);
    for (properties, takes_changed) in [(original, false), (derived, true)] {
        let fields = properties.headers().unwrap_or_default().fields().map_while(Result::ok);
        for field in fields.filter(|field| is_changed(field.key) == takes_changed) {
            writer.copy(&field);
        }
    }
    let merged = PropertiesWriter {
        content_type: source(Field::ContentType).content_type(),
        content_encoding: original.content_encoding(),
        headers: Some(&headers[..]).filter(|headers| !headers.is_empty()),
        delivery_mode: original.delivery_mode(),
        priority: original.priority(),
        correlation_id: source(Field::CorrelationId).correlation_id(),
        reply_to: source(Field::ReplyTo).reply_to(),
        expiration: source(Field::TimeToLive).expiration(),
        message_id: source(Field::MessageId).message_id(),
        timestamp: original.timestamp(),
        type_: original.type_(),
        user_id: original.user_id(),
        app_id: source(Field::GroupId).app_id(),
        cluster_id: original.cluster_id(),
    };
    merged.to_bytes().map_err(|_| Fault::TooLong)
}

fn sets(changes: &[Change<'_>], field: &Field<'static>) -> bool {
    changes.iter().any(|change| change.field == field)
}

/// Whether the application property with this key is set or removed.
fn sets_named(changes: &[Change<'_>], key: &[u8]) -> bool {
    changes.iter().any(|it| matches!(it.field, Field::Application(name) if name.matches(key)))
}

/// Converts a result. An integer keeps the 32 bits of the value that it replaces, if it fits.
fn wire_value<'a>(value: Operand<'a>, old: Value<'_>) -> Value<'a> {
    match value {
        Operand::Null | Operand::Other => Value::Null,
        Operand::Bool(truth) => Value::Bool(truth),
        Operand::Int(n) => match (old, i32::try_from(n)) {
            (Value::Int(_), Ok(n)) => Value::Int(n),
            _ => Value::Long(n),
        },
        Operand::Uint(n) => Value::ULong(n),
        Operand::Float(x) => Value::Double(x),
        Operand::Text(text) => Value::String(text),
        Operand::Binary(bytes) => Value::Binary(bytes),
        Operand::Timestamp(ms) => Value::Timestamp(ms),
        Operand::Uuid(uuid) => Value::Uuid(uuid),
    }
}

/// Converts a result for a system property that is text.
fn text_of(value: Operand<'_>) -> Result<Option<Cow<'_, str>>, Fault> {
    if value == Operand::Null { Ok(None) } else { value.to_text().map(Some).ok_or(Fault::Types) }
}

/// Converts milliseconds, or a text such as `1.02:30:00` with optional days.
fn ttl_of(value: Operand<'_>) -> Result<Option<u32>, Fault> {
    let ms = match value {
        Operand::Null => return Ok(None),
        Operand::Int(ms) => u64::try_from(ms).map_err(|_| Fault::Overflow)?,
        Operand::Uint(ms) => ms,
        Operand::Text(text) => time_span_ms(text).ok_or(Fault::Types)?,
        _ => return Err(Fault::Types),
    };
    u32::try_from(ms).map(Some).map_err(|_| Fault::Overflow)
}

fn time_span_ms(text: &str) -> Option<u64> {
    let (hours, rest) = text.split_once(':')?;
    let (days, hours) = hours.split_once('.').unwrap_or(("0", hours));
    let (minutes, seconds) = rest.split_once(':')?;
    let parts = [(days, 86_400_000), (hours, 3_600_000), (minutes, 60_000), (seconds, 1000)];
    parts.iter().map(|(n, unit_ms)| Some(u64::from(n.parse::<u32>().ok()?) * unit_ms)).sum()
}
