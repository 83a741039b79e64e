//! Checks that a redeclare is equivalent to the existing queue or exchange, with RabbitMQ's error
//! texts.
// rabbitmq: rabbit_misc assert_args_equivalence

use super::{QUEUE_TYPE, table};
use crate::error::{BrokerError, Compared, Inequivalent, ResourceName};
use crate::settings::QueueKind;
use leveret_codec::{Table, Value};
use std::sync::LazyLock;

/// The names of the arguments that a redeclare compares, in order, indexed by [`QueueKind`].
static COMPARISON_ORDER: LazyLock<[Vec<&str>; 3]> = LazyLock::new(|| {
    QueueKind::ALL.map(|kind| {
        let mut compared: Vec<_> = table::arguments()
            .filter_map(|argument| Some((argument.redeclare_position(kind)?, argument.name)))
            .collect();
        compared.sort_unstable();
        compared.into_iter().map(|(_, name)| name).collect()
    })
});

/// Compares the arguments of an existing queue with those of a redeclare, and reports the first
/// difference. `received_kind` is the type that the redeclare asks for, which may be invalid.
pub(crate) fn compare_queue_arguments(
    resource: &ResourceName,
    (kind, current): (QueueKind, &Table),
    (received_kind, received): (&str, &Table),
) -> Result<(), BrokerError> {
    for &argument in &COMPARISON_ORDER[kind as usize] {
        if argument == QUEUE_TYPE {
            compare_name(QUEUE_TYPE, resource, kind.name(), received_kind)?;
        } else {
            compare_table_value(argument, resource, current, received)?;
        }
    }
    Ok(())
}

/// Returns whether two values are equivalent in a redeclare. Integers are compared regardless of
/// width, and strings and byte arrays by their bytes.
pub(crate) fn same_value(a: &Value, b: &Value) -> bool {
    match (whole_number(a), whole_number(b)) {
        (Some(a), Some(b)) => return a == b,
        (Some(_), None) | (None, Some(_)) => return false,
        (None, None) => {}
    }
    match (a, b) {
        (
            Value::LongString(a) | Value::ByteArray(a),
            Value::LongString(b) | Value::ByteArray(b),
        ) => a == b,
        (Value::Float(_) | Value::Double(_), Value::Float(_) | Value::Double(_)) => {
            real(a) == real(b)
        }
        (a, b) => a == b,
    }
}

fn whole_number(value: &Value) -> Option<i128> {
    match value {
        Value::Timestamp(value) => Some((*value).into()),
        other => other.as_i64().map(Into::into),
    }
}

fn real(value: &Value) -> Option<f64> {
    match value {
        Value::Float(value) => Some((*value).into()),
        Value::Double(value) => Some(*value),
        _ => None,
    }
}

/// Compares one argument of an existing resource with that of a redeclare.
pub(crate) fn compare_table_value(
    argument: &str,
    resource: &ResourceName,
    current: &Table,
    received: &Table,
) -> Result<(), BrokerError> {
    let current = current.get(argument);
    let received = received.get(argument);
    match (current, received) {
        (None, None) => Ok(()),
        (Some(current), Some(received)) if same_value(current, received) => Ok(()),
        _ => {
            differs(argument, resource, received.map(Compared::value), current.map(Compared::value))
        }
    }
}

/// Compares a flag.
pub(crate) fn compare_flag(
    argument: &str,
    resource: &ResourceName,
    current: bool,
    received: bool,
) -> Result<(), BrokerError> {
    if current == received {
        return Ok(());
    }
    let received = Compared::flag(received);
    let current = Compared::flag(current);
    differs(argument, resource, Some(received), Some(current))
}

/// Compares a name, such as an exchange type.
pub(crate) fn compare_name(
    argument: &str,
    resource: &ResourceName,
    current: &str,
    received: &str,
) -> Result<(), BrokerError> {
    if current == received {
        return Ok(());
    }
    let received = Compared::word(received);
    let current = Compared::word(current);
    differs(argument, resource, Some(received), Some(current))
}

fn differs(
    argument: &str,
    resource: &ResourceName,
    received: Option<Compared>,
    current: Option<Compared>,
) -> Result<(), BrokerError> {
    Err(BrokerError::Inequivalent(Box::new(Inequivalent {
        argument: argument.into(),
        resource: resource.clone(),
        received,
        current,
    })))
}
