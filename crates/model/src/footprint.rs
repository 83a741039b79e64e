//! Estimates the memory of definitions and objects from their commands, before it is spent.

use crate::parameter::ParameterValue;
use leveret_codec::{Table, Value};
use std::sync::Arc;

/// The fixed cost of a policy or a parameter, with the state of its link.
const DEFINITION_BYTES: u64 = 2048;

/// The fixed cost of a queue or an exchange.
const OBJECT_BYTES: u64 = 1024;

/// The fixed cost of a binding.
const BINDING_BYTES: u64 = 160;

/// The cost of a key or a value, without its text.
const FIELD_BYTES: u64 = 32;

/// Returns the cost of a policy without its pattern.
pub(crate) fn policy(name: &str, definition: &[(Arc<str>, ParameterValue)]) -> u64 {
    let fields = definition.iter().map(|(key, value)| text(key) + json(value)).sum::<u64>();
    DEFINITION_BYTES + text(name) + fields
}

pub(crate) fn parameter(name: &str, value: &ParameterValue) -> u64 {
    DEFINITION_BYTES + text(name) + json(value)
}

/// Returns the estimated memory of a JSON value, in bytes.
#[must_use]
pub fn json(value: &ParameterValue) -> u64 {
    match value {
        ParameterValue::String(value) => text(value),
        ParameterValue::List(all) => FIELD_BYTES + all.iter().map(json).sum::<u64>(),
        ParameterValue::Object(all) => {
            FIELD_BYTES + all.iter().map(|(key, it)| text(key) + json(it)).sum::<u64>()
        }
        _ => FIELD_BYTES,
    }
}

/// Returns the cost of a queue or an exchange, without messages.
pub(crate) fn object(arguments: &Table) -> u64 {
    OBJECT_BYTES + table(arguments)
}

/// Returns the cost of a binding with encoded arguments. Its routing index holds both parts again.
pub(crate) fn binding(key: &[u8], arguments: Option<&[u8]>) -> u64 {
    BINDING_BYTES + 4 * (key.len() + arguments.map_or(0, <[u8]>::len)) as u64
}

/// Returns the estimated memory of a field table, in bytes.
#[must_use]
pub fn table(table: &Table) -> u64 {
    table.0.iter().map(|(key, value)| text(key) + field(value)).sum()
}

fn field(value: &Value) -> u64 {
    FIELD_BYTES
        + match value {
            Value::LongString(bytes) | Value::ByteArray(bytes) => bytes.len() as u64,
            Value::Array(all) => all.iter().map(field).sum(),
            Value::Table(inner) => table(inner),
            _ => 0,
        }
}

fn text(text: &str) -> u64 {
    FIELD_BYTES + text.len() as u64
}
