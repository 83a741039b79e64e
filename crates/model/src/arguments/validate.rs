//! Validates the arguments of `queue.declare` against the argument table.
// rabbitmq: queue.declare arguments

use super::row::{Row, kind_bit};
use super::{MESSAGE_ID, QUEUE_TYPE, hundredths, invalid, is_header_name, max_age_ms, table};
use crate::error::{ArgumentError, BrokerError, ResourceName, term};
use crate::limits::{PRIORITY_MAX, STREAM_FILTER_BYTES, STREAM_SEGMENT_BYTES_MAX, TTL_MS_MAX};
use crate::settings::{DeadLetterStrategy, Overflow, QueueKind};
use leveret_codec::{Table, Value};

/// The names of the leader locators.
pub(super) const LOCATORS: &[&str] =
    &["client-local", "balanced", "random", "least-leaders", "min-masters"];

/// The validator of an argument's value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Check {
    Any,
    Boolean,
    /// A string, if the dead-letter exchange is also set.
    DeadLetterRoutingKey,
    DeadLetterStrategy,
    DeduplicationProperty,
    /// An integer from 1 to [`TTL_MS_MAX`].
    Expiry,
    /// A string of 1 to 255 bytes.
    HeaderName,
    LeaderLocator,
    /// An age such as `7D`.
    MaxAge,
    /// An integer or floating-point number of at least 1.
    Multiplier,
    NonNegative,
    Overflow,
    Percentage,
    Positive,
    Priority,
    QueueVersion,
    Text,
    /// An integer from 0 to [`TTL_MS_MAX`].
    Ttl,
}

/// Validates the arguments of a new queue of type `kind`.
///
/// # Errors
/// [`BrokerError::InvalidArgument`].
pub(crate) fn validate(
    arguments: &Table,
    kind: QueueKind,
    queue: &ResourceName,
) -> Result<(), BrokerError> {
    if arguments.is_empty() {
        return Ok(());
    }
    check_values(arguments, kind, queue)?;
    check_applicable(arguments, kind, queue)?;
    // RabbitMQ reports an age of zero only after the checks above.
    let max_age = arguments.get(table::MAX_AGE.name()).and_then(Value::as_bytes);
    if max_age.and_then(max_age_ms) == Some(0) {
        return Err(invalid(table::MAX_AGE.name(), queue, "invalid_max_age"));
    }
    Ok(())
}

/// Checks the values of the arguments that this queue type accepts, in table order.
fn check_values(
    arguments: &Table,
    kind: QueueKind,
    queue: &ResourceName,
) -> Result<(), BrokerError> {
    for argument in table::arguments() {
        if argument.kinds & argument.checked_kinds & kind_bit(kind) != 0
            && let Some(value) = arguments.get(argument.name)
        {
            let result = argument.check.run(value, arguments);
            result.map_err(|reason| invalid(argument.name, queue, reason))?;
        }
    }
    Ok(())
}

/// Rejects arguments that belong to other queue types. Unknown arguments are accepted.
///
/// If there are several, the error names the first in the client's order, or the first in
/// alphabetical order if the client did not send `x-queue-type`.
// rabbitmq: seen with 4.3
fn check_applicable(
    arguments: &Table,
    kind: QueueKind,
    queue: &ResourceName,
) -> Result<(), BrokerError> {
    let mut inapplicable = arguments.iter().map(|(name, _)| name).filter(|name| {
        table::arguments().any(|argument| argument.name == *name && !argument.applies_to(kind))
    });
    let first =
        if arguments.contains_key(QUEUE_TYPE) { inapplicable.next() } else { inapplicable.min() };
    let Some(argument) = first else { return Ok(()) };
    Err(BrokerError::InvalidArgument(Box::new(ArgumentError::NotForType {
        argument: argument.into(),
        resource: queue.clone(),
        kind,
    })))
}

/// Checks the segment and filter sizes of a stream. RabbitMQ does this last, after the queue's
/// flags.
// rabbitmq: streams, declare
pub(crate) fn check_stream_sizes(arguments: &Table) -> Result<(), BrokerError> {
    let size = |row: &Row| arguments.get(row.name()).and_then(Value::as_i64).map(i64::unsigned_abs);
    let error = |text: &str, row: &Row| {
        Err(BrokerError::Validation(format!("{text} for {}", row.name()).into()))
    };
    let segment = &table::STREAM_MAX_SEGMENT_SIZE_BYTES;
    let filter = &table::STREAM_FILTER_SIZE_BYTES;
    if size(segment).is_some_and(|n| n > STREAM_SEGMENT_BYTES_MAX) {
        return error("Exceeded max value", segment);
    }
    if size(filter).is_some_and(|n| !STREAM_FILTER_BYTES.contains(&n)) {
        return error("Invalid value", filter);
    }
    Ok(())
}

impl Check {
    /// Checks `value`, which is one of `arguments`. The error is RabbitMQ's reason, an Erlang term.
    fn run(self, value: &Value, arguments: &Table) -> Result<(), String> {
        match self {
            Self::Any => Ok(()),
            Self::Boolean => value.as_bool().map(drop).ok_or_else(|| unacceptable_type(value)),
            Self::DeadLetterRoutingKey => {
                string(value)?;
                let has_exchange = arguments.contains_key(table::DEAD_LETTER_EXCHANGE.name());
                require(has_exchange, "routing_key_but_no_dlx_defined")
            }
            Self::DeadLetterStrategy => {
                let is_valid = |name: &str| DeadLetterStrategy::parse(name).is_some();
                keyword(value, is_valid, "invalid_dlx_strategy")
            }
            Self::DeduplicationProperty => {
                keyword(value, |name| name == MESSAGE_ID, "unsupported_property")
            }
            Self::Expiry => at_most(positive(value)?, TTL_MS_MAX, "value_too_large"),
            Self::HeaderName => keyword(value, is_header_name, "invalid_header_name"),
            Self::LeaderLocator => {
                keyword(value, |name| LOCATORS.contains(&name), "invalid_queue_locator_arg")
            }
            Self::MaxAge => require(max_age_ms(string(value)?).is_some(), "invalid_max_age"),
            Self::Multiplier => match hundredths(value) {
                Some(100..) => Ok(()),
                _ => Err(format!("{{invalid_multiplier,{}}}", term::plain(value))),
            },
            Self::NonNegative => non_negative(value).map(drop),
            Self::Overflow => {
                keyword(value, |name| Overflow::parse(name).is_some(), "invalid_overflow")
            }
            Self::Percentage => at_most(non_negative(value)?, 100, "value_too_large"),
            Self::Positive => positive(value).map(drop),
            Self::Priority => at_most(non_negative(value)?, PRIORITY_MAX, "max_value_exceeded"),
            Self::QueueVersion => match non_negative(value)? {
                1 | 2 => Ok(()),
                version => Err(format!("\"unsupported queue version '{version}'\"")),
            },
            Self::Text => string(value).map(drop),
            Self::Ttl => at_most(non_negative(value)?, TTL_MS_MAX, "value_too_large"),
        }
    }
}

fn require(condition: bool, reason: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason.into()) }
}

fn unacceptable_type(value: &Value) -> String {
    format!("{{unacceptable_type,{}}}", value.kind().name())
}

fn non_negative(value: &Value) -> Result<u64, String> {
    let not_integer = || format!("\"expected integer, got {}\"", value.kind().name());
    let n = value.as_i64().ok_or_else(not_integer)?;
    u64::try_from(n).map_err(|_| format!("{{value_negative,{n}}}"))
}

fn positive(value: &Value) -> Result<u64, String> {
    let n = non_negative(value)?;
    require(n > 0, "{value_zero,0}").map(|()| n)
}

fn at_most(n: u64, max: u64, tag: &str) -> Result<(), String> {
    if n <= max { Ok(()) } else { Err(format!("{{{tag},{n}}}")) }
}

fn string(value: &Value) -> Result<&[u8], String> {
    value.as_bytes().ok_or_else(|| unacceptable_type(value))
}

fn keyword(value: &Value, is_valid: impl Fn(&str) -> bool, reason: &str) -> Result<(), String> {
    string(value)?;
    require(value.as_str().is_some_and(is_valid), reason)
}
