//! A borrowed value of any type, and its accessors.

use super::decode::{expect_end, take_value};
use crate::error::Result;
use crate::{Array, Described, Items, List, Map};

/// A value that borrows from its encoding. Equality compares types and contents, not encodings.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Value<'a> {
    /// No value.
    #[default]
    Null,
    /// `boolean`.
    Bool(bool),
    /// `ubyte`.
    UByte(u8),
    /// `ushort`.
    UShort(u16),
    /// `uint`.
    UInt(u32),
    /// `ulong`.
    ULong(u64),
    /// `byte`.
    Byte(i8),
    /// `short`.
    Short(i16),
    /// `int`.
    Int(i32),
    /// `long`.
    Long(i64),
    /// `float`.
    Float(f32),
    /// `double`.
    Double(f64),
    /// An IEEE 754 decimal32 with a binary coefficient.
    Decimal32([u8; 4]),
    /// An IEEE 754 decimal64 with a binary coefficient.
    Decimal64([u8; 8]),
    /// An IEEE 754 decimal128 with a binary coefficient.
    Decimal128([u8; 16]),
    /// `char`.
    Char(char),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A UUID in network order.
    Uuid([u8; 16]),
    /// `binary`.
    Binary(&'a [u8]),
    /// `string`.
    String(&'a str),
    /// `symbol`. The specification allows only ASCII; any UTF-8 is accepted.
    Symbol(&'a str),
    /// `list`.
    List(List<'a>),
    /// `map`.
    Map(Map<'a>),
    /// `array`.
    Array(Array<'a>),
    /// A value with a descriptor.
    Described(Described<'a>),
}

impl<'a> Value<'a> {
    /// Validates `bytes` as exactly one value, in time proportional to their size.
    ///
    /// # Errors
    /// The value or one in it is malformed, or bytes follow it.
    pub fn decode(bytes: &'a [u8]) -> Result<Self> {
        let (value, rest) = Self::split(bytes)?;
        expect_end(rest).map(|()| value)
    }

    /// Validates the first value of `bytes`, and returns it with the bytes after it.
    ///
    /// # Errors
    /// The value or one in it is malformed.
    pub fn split(mut bytes: &'a [u8]) -> Result<(Self, &'a [u8])> {
        Ok((take_value(&mut bytes)?, bytes))
    }

    /// Whether the value is null.
    #[must_use]
    pub fn is_null(self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns a boolean.
    #[must_use]
    pub fn as_bool(self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(value) } else { None }
    }

    /// Returns an integer of any type, unless it is negative.
    #[must_use]
    pub fn as_u64(self) -> Option<u64> {
        match self {
            Self::ULong(value) => Some(value),
            other => other.as_i64()?.try_into().ok(),
        }
    }

    /// Returns an integer of any type, if it fits.
    #[must_use]
    pub fn as_i64(self) -> Option<i64> {
        match self {
            Self::UByte(value) => Some(value.into()),
            Self::UShort(value) => Some(value.into()),
            Self::UInt(value) => Some(value.into()),
            Self::ULong(value) => value.try_into().ok(),
            Self::Byte(value) => Some(value.into()),
            Self::Short(value) => Some(value.into()),
            Self::Int(value) => Some(value.into()),
            Self::Long(value) => Some(value),
            _ => None,
        }
    }

    /// Returns a float or a double.
    #[must_use]
    pub fn as_f64(self) -> Option<f64> {
        match self {
            Self::Float(value) => Some(value.into()),
            Self::Double(value) => Some(value),
            _ => None,
        }
    }

    /// Returns a timestamp, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn as_timestamp(self) -> Option<i64> {
        if let Self::Timestamp(ms) = self { Some(ms) } else { None }
    }

    /// Returns a UUID.
    #[must_use]
    pub fn as_uuid(self) -> Option<[u8; 16]> {
        if let Self::Uuid(uuid) = self { Some(uuid) } else { None }
    }

    /// Returns a string or a symbol.
    #[must_use]
    pub fn as_text(self) -> Option<&'a str> {
        if let Self::String(text) | Self::Symbol(text) = self { Some(text) } else { None }
    }

    /// Returns the bytes of a binary, a string or a symbol.
    #[must_use]
    pub fn as_bytes(self) -> Option<&'a [u8]> {
        if let Self::Binary(bytes) = self { Some(bytes) } else { self.as_text().map(str::as_bytes) }
    }

    /// Returns a map.
    #[must_use]
    pub fn as_map(self) -> Option<Map<'a>> {
        if let Self::Map(map) = self { Some(map) } else { None }
    }

    /// Returns the elements of a list or an array.
    #[must_use]
    pub fn as_items(self) -> Option<Items<'a>> {
        match self {
            Self::List(list) => Some(list.iter()),
            Self::Array(array) => Some(array.iter()),
            _ => None,
        }
    }

    /// Returns a described value.
    #[must_use]
    pub fn as_described(self) -> Option<Described<'a>> {
        if let Self::Described(described) = self { Some(described) } else { None }
    }

    /// Returns the value without any descriptors.
    #[must_use]
    pub fn undescribed(mut self) -> Self {
        while let Self::Described(described) = self {
            self = described.value();
        }
        self
    }

    /// Returns the specification's name of the type.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::UByte(_) => "ubyte",
            Self::UShort(_) => "ushort",
            Self::UInt(_) => "uint",
            Self::ULong(_) => "ulong",
            Self::Byte(_) => "byte",
            Self::Short(_) => "short",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float(_) => "float",
            Self::Double(_) => "double",
            Self::Decimal32(_) => "decimal32",
            Self::Decimal64(_) => "decimal64",
            Self::Decimal128(_) => "decimal128",
            Self::Char(_) => "char",
            Self::Timestamp(_) => "timestamp",
            Self::Uuid(_) => "uuid",
            Self::Binary(_) => "binary",
            Self::String(_) => "string",
            Self::Symbol(_) => "symbol",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Array(_) => "array",
            Self::Described(_) => "described",
        }
    }
}

macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {$(
        impl<'a> From<$source> for Value<'a> {
            #[inline]
            fn from(value: $source) -> Self {
                Self::$variant(value)
            }
        }
    )*};
}

value_from! {
    bool => Bool, u8 => UByte, u16 => UShort, u32 => UInt, u64 => ULong, i32 => Int, i64 => Long,
    f64 => Double, &'a [u8] => Binary, &'a str => String, List<'a> => List, Map<'a> => Map
}

impl<T: Into<Self>> From<Option<T>> for Value<'_> {
    #[inline]
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
