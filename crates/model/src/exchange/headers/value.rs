//! Compares and hashes header values for the headers exchange. Hot path.
//!
//! A header's own type tag is ignored where RabbitMQ decodes two types alike: integers of any
//! width, floats of any width, strings and byte arrays, and an empty array and an empty table. A
//! timestamp in a binding matches that timestamp or the same integer. Inside an array or table,
//! types and order must match exactly.
// rabbitmq: 4.3 compares decoded values exactly; 3.x also took an integer for a float or a
// timestamp

use leveret_codec::{ArrayView, Table, TableView, Value, ValueKind, ValueView};
use std::hash::{BuildHasher, Hasher};

/// A value that a binding requires.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum MatchValue {
    Bool(bool),
    Integer(i64),
    Real(f64),
    Decimal { scale: u8, value: u32 },
    Text(Box<[u8]>),
    Timestamp(u64),
    Array(Vec<Element>),
    Table(Vec<(String, Element)>),
}

/// An element of an array or table, where void is an ordinary value.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Element {
    kind: ValueKind,
    /// `None` for void.
    value: Option<MatchValue>,
}

// Type tags that separate the hashes of different types.
const PRESENCE: u8 = 0;
const BOOL: u8 = 1;
const INTEGER: u8 = 2;
const REAL: u8 = 3;
const DECIMAL: u8 = 4;
const TEXT: u8 = 5;
const NESTED: u8 = 6;

impl MatchValue {
    /// Converts a binding argument. Returns `None` for void, which only requires the header to be
    /// present.
    pub(super) fn new(value: &Value) -> Option<Self> {
        Some(match value {
            Value::Void => return None,
            Value::Bool(value) => Self::Bool(*value),
            Value::Float(value) => Self::Real((*value).into()),
            Value::Double(value) => Self::Real(*value),
            Value::Decimal { scale, value } => Self::Decimal { scale: *scale, value: *value },
            Value::LongString(text) | Value::ByteArray(text) => Self::Text(text.as_slice().into()),
            Value::Timestamp(value) => Self::Timestamp(*value),
            Value::Array(values) => Self::Array(values.iter().map(Element::new).collect()),
            Value::Table(table) => Self::Table(elements(table)),
            integer => Self::Integer(integer.as_i64()?),
        })
    }

    /// Returns the same hash as [`hash`] does for an equal value.
    pub(super) fn hash(&self, hasher: &impl BuildHasher, name: &[u8]) -> u64 {
        match self {
            Self::Bool(value) => finish(hasher, name, BOOL, &[(*value).into()]),
            Self::Integer(value) => finish(hasher, name, INTEGER, &value.to_be_bytes()),
            Self::Real(value) => finish(hasher, name, REAL, &real_bits(*value).to_be_bytes()),
            Self::Decimal { value, .. } => finish(hasher, name, DECIMAL, &value.to_be_bytes()),
            Self::Text(text) => finish(hasher, name, TEXT, text),
            Self::Timestamp(value) => finish(hasher, name, INTEGER, &value.to_be_bytes()),
            Self::Array(_) | Self::Table(_) => finish(hasher, name, NESTED, &[]),
        }
    }

    #[inline]
    pub(super) fn equals(&self, found: ValueView<'_>) -> bool {
        match (self, found) {
            (Self::Bool(a), ValueView::Bool(b)) => *a == b,
            (Self::Real(a), ValueView::Double(b)) => real_bits(*a) == real_bits(b),
            (Self::Real(a), ValueView::Float(b)) => real_bits(*a) == real_bits(b.into()),
            (Self::Decimal { scale, value }, ValueView::Decimal { scale: s, value: v }) => {
                (*scale, *value) == (s, v)
            }
            (Self::Text(a), ValueView::LongString(b) | ValueView::ByteArray(b)) => **a == *b,
            (Self::Timestamp(a), ValueView::Timestamp(b)) => *a == b,
            (Self::Array(a), ValueView::Array(b)) => same_array(a, b),
            (Self::Table(a), ValueView::Table(b)) => same_table(a, b),
            (Self::Array(a), ValueView::Table(b)) => a.is_empty() && b.iter().next().is_none(),
            (Self::Table(a), ValueView::Array(b)) => a.is_empty() && b.iter().next().is_none(),
            (Self::Timestamp(a), found) => {
                found.as_i64().is_some_and(|b| u64::try_from(b) == Ok(*a))
            }
            (Self::Integer(a), found) => found.as_i64() == Some(*a),
            _ => false,
        }
    }
}

impl Element {
    fn new(value: &Value) -> Self {
        Self { kind: decoded_kind(value.kind()), value: MatchValue::new(value) }
    }

    fn equals(&self, found: ValueView<'_>) -> bool {
        self.kind == decoded_kind(found.kind())
            && self.value.as_ref().is_none_or(|value| value.equals(found))
    }
}

/// Returns the type as RabbitMQ decodes it, for which `L` and `l` are the same.
fn decoded_kind(kind: ValueKind) -> ValueKind {
    if kind == ValueKind::LongUpper { ValueKind::Long } else { kind }
}

/// Returns the bucket of a header with this value.
#[inline]
pub(super) fn hash(hasher: &impl BuildHasher, name: &[u8], value: ValueView<'_>) -> u64 {
    match value {
        ValueView::Bool(value) => finish(hasher, name, BOOL, &[value.into()]),
        ValueView::Float(value) => {
            finish(hasher, name, REAL, &real_bits(value.into()).to_be_bytes())
        }
        ValueView::Double(value) => finish(hasher, name, REAL, &real_bits(value).to_be_bytes()),
        ValueView::Decimal { value, .. } => finish(hasher, name, DECIMAL, &value.to_be_bytes()),
        ValueView::LongString(text) | ValueView::ByteArray(text) => {
            finish(hasher, name, TEXT, text)
        }
        ValueView::Timestamp(value) => finish(hasher, name, INTEGER, &value.to_be_bytes()),
        ValueView::Array(_) | ValueView::Table(_) => finish(hasher, name, NESTED, &[]),
        ValueView::Void => finish(hasher, name, PRESENCE, &[]),
        integer => finish(hasher, name, INTEGER, &integer.as_i64().unwrap_or(0).to_be_bytes()),
    }
}

/// Returns the bucket of the bindings that only require this header to be present.
#[inline]
pub(super) fn hash_presence(hasher: &impl BuildHasher, name: &[u8]) -> u64 {
    finish(hasher, name, PRESENCE, &[])
}

fn finish(hasher: &impl BuildHasher, name: &[u8], class: u8, value: &[u8]) -> u64 {
    let mut state = hasher.build_hasher();
    state.write(name);
    state.write_u8(class);
    state.write(value);
    state.finish()
}

/// Returns canonical bits: both zeros are equal, and NaN equals itself.
fn real_bits(value: f64) -> u64 {
    if value == 0.0 {
        0
    } else if value.is_nan() {
        f64::NAN.to_bits()
    } else {
        value.to_bits()
    }
}

fn elements(table: &Table) -> Vec<(String, Element)> {
    table.iter().map(|(key, value)| (key.to_owned(), Element::new(value))).collect()
}

fn same_array(wanted: &[Element], found: ArrayView<'_>) -> bool {
    let mut found = found.iter();
    wanted.iter().all(|wanted| matches!(found.next(), Some(Ok(found)) if wanted.equals(found)))
        && found.next().is_none()
}

fn same_table(wanted: &[(String, Element)], found: TableView<'_>) -> bool {
    let mut found = found.iter();
    wanted.iter().all(|(key, wanted)| {
        matches!(found.next(), Some(Ok((name, value)))
            if name == key.as_bytes() && wanted.equals(value))
    }) && found.next().is_none()
}
