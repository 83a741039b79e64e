//! Estimates the memory of definitions and objects from their commands, before it is spent.

use crate::auth::{Dialect, Pattern, PatternText};
use crate::command::PolicySpec;
use crate::parameter::ParameterValue;
use leveret_codec::{Table, Value};
use std::ops::{AddAssign, SubAssign};

/// The fixed cost of a policy or a parameter, with the state of its link.
const DEFINITION_BYTES: u64 = 2048;

/// The fixed cost of a queue or an exchange.
const OBJECT_BYTES: u64 = 1024;

/// The fixed cost of a binding.
const BINDING_BYTES: u64 = 160;

/// The cost of a key or a value, without its text.
const FIELD_BYTES: u64 = 32;

/// The cost of one or more patterns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    /// The estimated memory.
    pub(crate) bytes: u64,
    /// The most automaton states that a search visits per character, or [`Self::BACKTRACKS`].
    pub(crate) states: u64,
}

impl Weight {
    /// The `states` of a pattern whose search is not known to take linear time.
    pub(crate) const BACKTRACKS: u64 = 1 << 32;
}

impl AddAssign for Weight {
    fn add_assign(&mut self, other: Self) {
        (self.bytes, self.states) = (self.bytes + other.bytes, self.states + other.states);
    }
}

impl SubAssign for Weight {
    fn sub_assign(&mut self, other: Self) {
        (self.bytes, self.states) = (self.bytes - other.bytes, self.states - other.states);
    }
}

pub(crate) fn policy(spec: &PolicySpec, dialect: Dialect) -> Weight {
    let pattern = Pattern::weigh(&PatternText::new(&spec.pattern, dialect));
    let fields = spec.definition.iter().map(|(key, it)| text(key) + json(it)).sum::<u64>();
    Weight { bytes: DEFINITION_BYTES + text(&spec.name) + fields + pattern.bytes, ..pattern }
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
