//! Lets the rules of a topic read and change a message as AMQP 1.0 sees it.

mod copy;
#[cfg(test)]
mod tests;

use crate::stored_form;
use leveret_amqp10::{Described, Head, Outbound, Value};
use leveret_expression::{Change, Fault, Field, Message, Value as Operand};
use leveret_model::exchange::rules::{RuleCopy, RuleInput, RuleMessage, RuleReader};

const PARTITION_KEY: &str = "x-opt-partition-key";
const SCHEDULED_TIME: &str = "x-opt-scheduled-enqueue-time";
const DEAD_LETTER_SOURCE: &str = "x-last-death-queue";

/// .NET counts time in ticks of 100 ns, from the year 1.
const TICKS_PER_MS: i64 = 10_000;
const UNIX_EPOCH_IN_DOTNET_MS: i64 = 62_135_596_800_000;

/// Shows rules the AMQP 1.0 form of each message.
#[derive(Debug)]
pub struct Amqp10Reader;

impl RuleReader for Amqp10Reader {
    fn read(&self, input: &RuleInput<'_>, evaluate: &mut dyn FnMut(&dyn RuleMessage)) {
        let mut outbound = Outbound::default();
        let head = outbound.head(&stored_form(input.properties, input.body, input.sections));
        evaluate(&Fields { head, input: *input });
    }
}

/// A message in both of its forms.
struct Fields<'a> {
    head: Head<'a>,
    input: RuleInput<'a>,
}

impl RuleMessage for Fields<'_> {
    fn copy_with(&self, changes: &[Change<'_>]) -> Result<RuleCopy, Fault> {
        copy::of_changes(self, changes)
    }
}

impl Message for Fields<'_> {
    fn get(&self, field: &Field<'_>) -> Option<Operand<'_>> {
        let Head { header, annotations, properties, application_properties, .. } = &self.head;
        let value = match field {
            Field::Application(name) => {
                let mut entries = application_properties.named();
                let found = entries.find(|(key, _)| name.matches(key.as_bytes()));
                return found.map(|(_, value)| operand(value));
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
            Field::TimeToLive => header.ttl.into(),
            Field::DeliveryCount => Value::Long(0),
            Field::EnqueuedTime => Value::Timestamp(self.input.now.0.cast_signed()),
            Field::ScheduledEnqueueTime => annotations.get(SCHEDULED_TIME)?,
            Field::PartitionKey => annotations.get(PARTITION_KEY)?,
            Field::DeadLetterSource => annotations.get(DEAD_LETTER_SOURCE)?,
            Field::Size => Value::ULong(self.input.body.len() as u64),
            // The subscription's queue assigns it later.
            Field::SequenceNumber => Value::Null,
        };
        (!value.is_null()).then(|| operand(value))
    }
}

fn operand(value: Value<'_>) -> Operand<'_> {
    match value {
        Value::Null => Operand::Null,
        Value::Bool(truth) => Operand::Bool(truth),
        Value::Timestamp(ms) => Operand::Timestamp(ms),
        Value::Uuid(uuid) => Operand::Uuid(uuid),
        Value::String(text) | Value::Symbol(text) => Operand::Text(text),
        Value::Binary(bytes) => Operand::Binary(bytes),
        Value::Described(described) => dotnet_operand(described).unwrap_or(Operand::Other),
        _ => (value.as_i64().map(Operand::Int))
            .or_else(|| value.as_u64().map(Operand::Uint))
            .or_else(|| value.as_f64().map(Operand::Float))
            .unwrap_or(Operand::Other),
    }
}

/// Reads a `TimeSpan`, a `DateTimeOffset` or a `Uri` as the Service Bus SDKs encode them.
fn dotnet_operand(described: Described<'_>) -> Option<Operand<'_>> {
    let value = described.value();
    let ms = || value.as_i64().map(|ticks| ticks / TICKS_PER_MS);
    match described.descriptor().as_text()? {
        "com.microsoft:timespan" => ms().map(Operand::Int),
        "com.microsoft:datetime-offset" => {
            Some(Operand::Timestamp(ms()? - UNIX_EPOCH_IN_DOTNET_MS))
        }
        "com.microsoft:uri" => value.as_text().map(Operand::Text),
        _ => None,
    }
}
