//! Zero-copy views of tables and arrays that preserve order, duplicate keys and type tags.
//!
//! Routing reads message headers through these views, so they use the cursor rather than nom.

use crate::cursor::Cursor;
use crate::table::{check_table, skip_value};
use crate::{DecodeError, ValueKind};

/// A view of an encoded table without its length prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableView<'a>(&'a [u8]);

/// A view of an encoded array without its length prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArrayView<'a>(&'a [u8]);

/// One field of a table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Field<'a> {
    /// The key; any bytes, mostly text.
    pub key: &'a [u8],
    /// The value.
    pub value: ValueView<'a>,
    /// The whole encoded field, for copying it verbatim.
    pub raw: &'a [u8],
}

/// A borrowed field value with its wire type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueView<'a> {
    /// `t`.
    Bool(bool),
    /// `b`.
    Byte(i8),
    /// `B`.
    UnsignedByte(u8),
    /// `s`.
    Short(i16),
    /// `u`.
    UnsignedShort(u16),
    /// `I`.
    Int(i32),
    /// `i`.
    UnsignedInt(u32),
    /// `l`.
    Long(i64),
    /// `L`, which differs from `l` only in its tag.
    LongUpper(i64),
    /// `f`.
    Float(f32),
    /// `d`.
    Double(f64),
    /// `D`: `value` divided by ten to the power of `scale`.
    Decimal {
        /// Decimal places.
        scale: u8,
        /// The unscaled value.
        value: u32,
    },
    /// `S`; any bytes, mostly text.
    LongString(&'a [u8]),
    /// `A`.
    Array(ArrayView<'a>),
    /// `T`: seconds since the Unix epoch.
    Timestamp(u64),
    /// `F`.
    Table(TableView<'a>),
    /// `V`.
    Void,
    /// `x`.
    ByteArray(&'a [u8]),
}

impl<'a> TableView<'a> {
    /// Creates a view of `bytes` without validating them. The iterators report malformed fields.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the encoded table without its length prefix.
    #[must_use]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether the table has no fields.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Validates the whole table, including nested tables and arrays.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::BadTableType`] and [`DecodeError::TableTooDeep`].
    pub fn check(self) -> Result<(), DecodeError> {
        check_table(self.0)
    }

    /// Iterates over the fields in order, ending after the first error.
    pub fn fields(self) -> impl Iterator<Item = Result<Field<'a>, DecodeError>> + Clone {
        Items { cursor: Cursor(self.0), read: read_field }
    }

    /// Iterates over keys and values in order, ending after the first error.
    pub fn iter(
        self,
    ) -> impl Iterator<Item = Result<(&'a [u8], ValueView<'a>), DecodeError>> + Clone {
        self.fields().map(|field| field.map(|field| (field.key, field.value)))
    }

    /// Returns the value of the first field with this key, or `None` if the key is absent or the
    /// bytes up to its value are malformed.
    // rabbitmq: field tables
    #[must_use]
    pub fn get(self, key: impl AsRef<[u8]>) -> Option<ValueView<'a>> {
        self.find(key.as_ref()).ok().flatten()
    }

    /// Returns whether a field before the first malformed one has a key that `is_wanted`. It
    /// decodes no value.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn has_key(self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        let mut cursor = Cursor(self.0);
        while let Ok(key) = cursor.short()
            && skip_value(&mut cursor).is_ok()
        {
            if is_wanted(key) {
                return true;
            }
        }
        false
    }

    /// Decodes only the matching value and skips the others.
    fn find(self, key: &[u8]) -> Result<Option<ValueView<'a>>, DecodeError> {
        let mut cursor = Cursor(self.0);
        while !cursor.0.is_empty() {
            if cursor.short()? == key {
                return read_value(&mut cursor).map(Some);
            }
            skip_value(&mut cursor)?;
        }
        Ok(None)
    }
}

impl<'a> ArrayView<'a> {
    /// Creates a view of `bytes` without validating them. The iterator reports malformed values.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the encoded array without its length prefix.
    #[must_use]
    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns whether the array has no values.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the values in order, ending after the first error.
    pub fn iter(self) -> impl Iterator<Item = Result<ValueView<'a>, DecodeError>> + Clone {
        Items { cursor: Cursor(self.0), read: read_value }
    }
}

impl<'a> ValueView<'a> {
    /// Returns the wire type.
    #[must_use]
    pub fn kind(self) -> ValueKind {
        match self {
            Self::Bool(_) => ValueKind::Bool,
            Self::Byte(_) => ValueKind::Byte,
            Self::UnsignedByte(_) => ValueKind::UnsignedByte,
            Self::Short(_) => ValueKind::Short,
            Self::UnsignedShort(_) => ValueKind::UnsignedShort,
            Self::Int(_) => ValueKind::Int,
            Self::UnsignedInt(_) => ValueKind::UnsignedInt,
            Self::Long(_) => ValueKind::Long,
            Self::LongUpper(_) => ValueKind::LongUpper,
            Self::Float(_) => ValueKind::Float,
            Self::Double(_) => ValueKind::Double,
            Self::Decimal { .. } => ValueKind::Decimal,
            Self::LongString(_) => ValueKind::LongString,
            Self::Array(_) => ValueKind::Array,
            Self::Timestamp(_) => ValueKind::Timestamp,
            Self::Table(_) => ValueKind::Table,
            Self::Void => ValueKind::Void,
            Self::ByteArray(_) => ValueKind::ByteArray,
        }
    }

    /// Returns the value of any integer type.
    #[must_use]
    pub fn as_i64(self) -> Option<i64> {
        match self {
            Self::Byte(value) => Some(value.into()),
            Self::UnsignedByte(value) => Some(value.into()),
            Self::Short(value) => Some(value.into()),
            Self::UnsignedShort(value) => Some(value.into()),
            Self::Int(value) => Some(value.into()),
            Self::UnsignedInt(value) => Some(value.into()),
            Self::Long(value) | Self::LongUpper(value) => Some(value),
            _ => None,
        }
    }

    /// Returns the bytes of a long string.
    #[must_use]
    pub fn as_bytes(self) -> Option<&'a [u8]> {
        if let Self::LongString(bytes) = self { Some(bytes) } else { None }
    }

    /// Returns a long string as text if it is valid UTF-8.
    #[must_use]
    pub fn as_str(self) -> Option<&'a str> {
        self.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok())
    }
}

/// An iterator over encoded items that ends after the first error.
#[derive(Clone)]
struct Items<'a, T> {
    cursor: Cursor<'a>,
    read: fn(&mut Cursor<'a>) -> Result<T, DecodeError>,
}

impl<T> Iterator for Items<'_, T> {
    type Item = Result<T, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.cursor.0.is_empty() {
            return None;
        }
        let item = (self.read)(&mut self.cursor);
        if item.is_err() {
            self.cursor = Cursor(&[]);
        }
        Some(item)
    }
}

fn read_field<'a>(cursor: &mut Cursor<'a>) -> Result<Field<'a>, DecodeError> {
    let before = cursor.0;
    let key = cursor.short()?;
    let value = read_value(cursor)?;
    let raw = before.get(..before.len() - cursor.0.len()).unwrap_or_default();
    Ok(Field { key, value, raw })
}

fn read_value<'a>(cursor: &mut Cursor<'a>) -> Result<ValueView<'a>, DecodeError> {
    Ok(match ValueKind::from_letter(cursor.u8()?)? {
        ValueKind::Bool => ValueView::Bool(cursor.u8()? != 0),
        ValueKind::Byte => ValueView::Byte(cursor.array().map(i8::from_be_bytes)?),
        ValueKind::UnsignedByte => ValueView::UnsignedByte(cursor.u8()?),
        ValueKind::Short => ValueView::Short(cursor.array().map(i16::from_be_bytes)?),
        ValueKind::UnsignedShort => ValueView::UnsignedShort(cursor.u16()?),
        ValueKind::Int => ValueView::Int(cursor.array().map(i32::from_be_bytes)?),
        ValueKind::UnsignedInt => ValueView::UnsignedInt(cursor.u32()?),
        ValueKind::Long => ValueView::Long(cursor.array().map(i64::from_be_bytes)?),
        ValueKind::LongUpper => ValueView::LongUpper(cursor.array().map(i64::from_be_bytes)?),
        ValueKind::Float => ValueView::Float(cursor.array().map(f32::from_be_bytes)?),
        ValueKind::Double => ValueView::Double(cursor.array().map(f64::from_be_bytes)?),
        ValueKind::Decimal => ValueView::Decimal { scale: cursor.u8()?, value: cursor.u32()? },
        ValueKind::LongString => ValueView::LongString(cursor.long()?),
        ValueKind::Array => ValueView::Array(ArrayView(cursor.long()?)),
        ValueKind::Timestamp => ValueView::Timestamp(cursor.u64()?),
        ValueKind::Table => ValueView::Table(TableView(cursor.long()?)),
        ValueKind::Void => ValueView::Void,
        ValueKind::ByteArray => ValueView::ByteArray(cursor.long()?),
    })
}
