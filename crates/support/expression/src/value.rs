//! The scalar values of fields, constants and results.

use std::borrow::Cow;
use std::hash::Hasher;

/// A borrowed scalar. All numbers and timestamps compare by value, and text, binary and UUIDs
/// compare by their bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// Null, which is also the unknown result of three-valued logic.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed integer of any width, or a duration in milliseconds.
    Int(i64),
    /// An unsigned integer of any width.
    Uint(u64),
    /// A floating-point number of any width.
    Float(f64),
    /// A string or a symbol.
    Text(&'a str),
    /// Bytes. A string that has not been validated as UTF-8 may be passed as this.
    Binary(&'a [u8]),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A UUID in network byte order.
    Uuid([u8; 16]),
    /// Any other type, such as a list. It is not null, and equals nothing.
    Other,
}

impl<'a> Value<'a> {
    /// Returns the text that a rule sees where it needs one, spelled as in .NET.
    pub fn to_text(self) -> Option<Cow<'a, str>> {
        Some(match self {
            Self::Text(_) | Self::Binary(_) => self.text()?.into(),
            Self::Bool(true) => "True".into(),
            Self::Bool(false) => "False".into(),
            Self::Int(n) => n.to_string().into(),
            Self::Uint(n) => n.to_string().into(),
            Self::Float(x) => x.to_string().into(),
            Self::Uuid(uuid) => {
                let hex = format!("{:032x}", u128::from_be_bytes(uuid));
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-").into()
            }
            Self::Null | Self::Timestamp(_) | Self::Other => return None,
        })
    }

    /// Feeds a hasher so that values which are equal in a correlation filter have the same hash.
    pub fn hash_for_equality(self, hasher: &mut impl Hasher) {
        if let Some(bytes) = self.bytes() {
            hasher.write(bytes);
        } else if let Some(number) = self.float() {
            // The addition turns -0 into 0.
            hasher.write_u64((number + 0.0).to_bits());
        } else if let Self::Bool(truth) = self {
            hasher.write_u8(truth.into());
        }
    }

    /// Returns the UUID that a text spells in any case, with or without hyphens and brackets.
    pub(crate) fn parse_uuid(self) -> Option<Self> {
        let text = self.text()?.trim();
        let inside = |open, close| text.strip_prefix(open)?.strip_suffix(close);
        let text = inside('{', '}').or_else(|| inside('(', ')')).unwrap_or(text);
        let group_lengths = || text.split('-').map(str::len);
        if !group_lengths().eq([8, 4, 4, 4, 12]) && !group_lengths().eq([32]) {
            return None;
        }
        let mut bits = 0_u128;
        for digit in text.chars().filter(|c| *c != '-') {
            bits = bits << 4 | u128::from(digit.to_digit(16)?);
        }
        Some(Self::Uuid(bits.to_be_bytes()))
    }

    pub(crate) fn integer(self) -> Option<i128> {
        match self {
            Self::Int(n) | Self::Timestamp(n) => Some(n.into()),
            Self::Uint(n) => Some(n.into()),
            _ => None,
        }
    }

    pub(crate) fn float(self) -> Option<f64> {
        match self {
            Self::Float(x) => Some(x),
            _ => self.integer().map(|n| n as f64),
        }
    }

    pub(crate) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Text(text) => Some(text.as_bytes()),
            Self::Binary(bytes) => Some(bytes),
            Self::Uuid(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(crate) fn text(self) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text),
            Self::Binary(bytes) => str::from_utf8(bytes).ok(),
            _ => None,
        }
    }

    /// Returns the bytes that an owned copy holds on the heap.
    pub(crate) fn heap_bytes(self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Binary(bytes) => bytes.len(),
            _ => 0,
        }
    }
}

/// An owned copy of a [`Value`]. Two are equal if they have the same type and bits.
#[derive(Clone, Debug)]
pub struct OwnedValue(Stored);

#[derive(Clone, Debug)]
enum Stored {
    Inline(Value<'static>),
    Text(Box<str>),
    Binary(Box<[u8]>),
}

impl OwnedValue {
    /// Borrows the value.
    pub fn as_value(&self) -> Value<'_> {
        match &self.0 {
            Stored::Inline(value) => *value,
            Stored::Text(text) => Value::Text(text),
            Stored::Binary(bytes) => Value::Binary(bytes),
        }
    }
}

impl From<Value<'_>> for OwnedValue {
    fn from(value: Value<'_>) -> Self {
        Self(match value {
            Value::Text(text) => Stored::Text(text.into()),
            Value::Binary(bytes) => Stored::Binary(bytes.into()),
            Value::Null => Stored::Inline(Value::Null),
            Value::Bool(truth) => Stored::Inline(Value::Bool(truth)),
            Value::Int(n) => Stored::Inline(Value::Int(n)),
            Value::Uint(n) => Stored::Inline(Value::Uint(n)),
            Value::Float(x) => Stored::Inline(Value::Float(x)),
            Value::Timestamp(ms) => Stored::Inline(Value::Timestamp(ms)),
            Value::Uuid(bytes) => Stored::Inline(Value::Uuid(bytes)),
            Value::Other => Stored::Inline(Value::Other),
        })
    }
}

impl PartialEq for OwnedValue {
    fn eq(&self, other: &Self) -> bool {
        match (self.as_value(), other.as_value()) {
            // An expression that contains NAN must equal its own copy.
            (Value::Float(left), Value::Float(right)) => left.to_bits() == right.to_bits(),
            (left, right) => left == right,
        }
    }
}

impl Eq for OwnedValue {}
