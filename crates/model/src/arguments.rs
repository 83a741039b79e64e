//! Queue and consumer arguments: the argument table, validation and redeclare equivalence. The
//! error texts are RabbitMQ's.

mod consume;
mod equivalence;
mod row;
pub(crate) mod table;
mod validate;

use crate::error::{ArgumentError, BrokerError, ResourceName};
use crate::limits::NAME_BYTES_MAX;
use crate::settings::{DeadLetterStrategy, Overflow, QueueKind};
use leveret_codec::{Table, Value};
use std::sync::Arc;

pub(crate) use equivalence::{
    compare_flag, compare_name, compare_queue_arguments, compare_table_value, same_value,
};
pub(crate) use row::{ALL_KINDS, Allowed, Merge, PolicyKey, Row, kind_bit};
pub(crate) use validate::{check_stream_sizes, validate};

/// The argument that names the type of a queue.
pub(crate) const QUEUE_TYPE: &str = table::QUEUE_TYPE.name();

/// The property by which a queue or an exchange can deduplicate.
pub(crate) const MESSAGE_ID: &str = "message_id";

/// Returns the queue type that a declare asks for, or `default`.
///
/// # Errors
/// [`BrokerError::InvalidArgument`] for an unknown type.
pub(crate) fn queue_kind(
    arguments: &Table,
    default: QueueKind,
    queue: &ResourceName,
) -> Result<QueueKind, BrokerError> {
    let Some(value) = arguments.get(QUEUE_TYPE) else { return Ok(default) };
    let reason = match value {
        Value::LongString(name) => {
            let name = String::from_utf8_lossy(name);
            match QueueKind::parse(&name) {
                Some(kind) => return Ok(kind),
                None => format!("\"unsupported queue type '{name}'\""),
            }
        }
        other => format!("{{unacceptable_type,{}}}", other.kind().name()),
    };
    Err(invalid(QUEUE_TYPE, queue, reason))
}

/// Converts an integer or floating-point value to hundredths.
pub(crate) fn hundredths(value: &Value) -> Option<u64> {
    let hundredths = match value {
        Value::Float(value) => f64::from(*value) * 100.0,
        Value::Double(value) => *value * 100.0,
        other => return u64::try_from(other.as_i64()?).ok()?.checked_mul(100),
    };
    (0.0..=1e9).contains(&hundredths).then_some(hundredths as u64)
}

/// Returns whether a message header can have this name, which is a short string.
pub(crate) fn is_header_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Parses an age such as `7D` into milliseconds, saturating on overflow. The units are years,
/// months of 30 days, days, hours, minutes and seconds.
// rabbitmq: x-max-age
#[must_use]
pub(crate) fn max_age_ms(text: &[u8]) -> Option<u64> {
    let (unit, digits) = text.split_last()?;
    let seconds: u64 = match unit {
        b'Y' => 365 * 24 * 60 * 60,
        b'M' => 30 * 24 * 60 * 60,
        b'D' => 24 * 60 * 60,
        b'h' => 60 * 60,
        b'm' => 60,
        b's' => 1,
        _ => return None,
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let n = digits
        .iter()
        .fold(0_u64, |n, digit| n.saturating_mul(10).saturating_add(u64::from(digit - b'0')));
    Some(n.saturating_mul(seconds * 1000))
}

pub(crate) fn invalid(
    argument: &str,
    resource: &ResourceName,
    reason: impl Into<Arc<str>>,
) -> BrokerError {
    BrokerError::InvalidArgument(Box::new(ArgumentError::Invalid {
        argument: argument.into(),
        resource: resource.clone(),
        reason: reason.into(),
    }))
}

impl Overflow {
    /// Returns RabbitMQ's name for the value.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::DropHead => "drop-head",
            Self::RejectPublish => "reject-publish",
            Self::RejectPublishDlx => "reject-publish-dlx",
        }
    }

    /// Parses RabbitMQ's name for a value.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::DropHead, Self::RejectPublish, Self::RejectPublishDlx]
            .into_iter()
            .find(|value| value.name() == name)
    }
}

impl DeadLetterStrategy {
    /// Returns RabbitMQ's name for the value.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AtMostOnce => "at-most-once",
            Self::AtLeastOnce => "at-least-once",
        }
    }

    /// Parses RabbitMQ's name for a value.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::AtMostOnce, Self::AtLeastOnce].into_iter().find(|value| value.name() == name)
    }
}

#[cfg(test)]
mod docs;
#[cfg(test)]
mod tests;
