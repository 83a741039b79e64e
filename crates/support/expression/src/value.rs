//! The scalar values of fields, constants and results.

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
