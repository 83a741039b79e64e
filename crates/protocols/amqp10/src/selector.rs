//! Lets a condition read the sections of a message. This is on the hot path of filtered links.

use leveret_amqp10::{Head, Value};
use leveret_expression::{Condition, Context, Field, Message, Value as Operand};
use leveret_model::Timestamp;

pub(crate) fn selects(condition: &Condition, head: Head<'_>, now: Timestamp) -> bool {
    condition.matches(&Fields(head), Context { now_ms: now.0.cast_signed(), random: 0 })
}

struct Fields<'a>(Head<'a>);

impl Message for Fields<'_> {
    fn get(&self, field: &Field<'_>) -> Option<Operand<'_>> {
        let Head { header, properties, application_properties, .. } = &self.0;
        let value = match field {
            Field::Application(name) => {
                let mut entries = application_properties.named();
                return entries
                    .find(|(key, _)| name.matches(key.as_bytes()))
                    .map(|it| to_operand(it.1));
            }
            Field::MessageId => properties.message_id,
            Field::UserId => properties.user_id.into(),
            Field::To => properties.to.into(),
            Field::Subject => properties.subject.into(),
            Field::ReplyTo => properties.reply_to.into(),
            Field::CorrelationId => properties.correlation_id,
            Field::ContentType => properties.content_type.into(),
            Field::ContentEncoding => properties.content_encoding.into(),
            Field::AbsoluteExpiryTime => Value::Timestamp(properties.absolute_expiry_time?),
            Field::CreationTime => Value::Timestamp(properties.creation_time?),
            Field::GroupId => properties.group_id.into(),
            Field::GroupSequence => properties.group_sequence.into(),
            Field::ReplyToGroupId => properties.reply_to_group_id.into(),
            Field::Priority => header.priority.into(),
            // Only the rules of subscriptions name the others.
            _ => return None,
        };
        (!value.is_null()).then(|| to_operand(value))
    }
}

/// Converts a value. A symbol becomes bytes, which equal the same text but have no modifiers.
pub(crate) fn to_operand(value: Value<'_>) -> Operand<'_> {
    match value {
        Value::Null => Operand::Null,
        Value::Bool(value) => Operand::Bool(value),
        Value::ULong(value) => Operand::Uint(value),
        Value::Timestamp(ms) => Operand::Timestamp(ms),
        Value::Uuid(uuid) => Operand::Uuid(uuid),
        Value::String(text) => Operand::Text(text),
        Value::Symbol(text) => Operand::Binary(text.as_bytes()),
        Value::Binary(bytes) => Operand::Binary(bytes),
        _ => {
            let number = value.as_i64().map(Operand::Int);
            number.or_else(|| value.as_f64().map(Operand::Float)).unwrap_or(Operand::Other)
        }
    }
}
