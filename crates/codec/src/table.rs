//! Field tables: `view` reads them in place, `writer` encodes them and `value` owns them. This file
//! holds the shared type tags, depth limit and validation.
//!
//! ```text
//! table    | key length u8 | key | type tag | value |  ...
//! array    | type tag | value |  ...
//! ```

pub(crate) mod value;
pub(crate) mod view;
pub(crate) mod writer;

use crate::DecodeError;
use crate::cursor::Cursor;

/// The maximum nesting depth of tables and arrays, counting the outermost table.
///
/// amq-protocol's parser uses about 1.1 KiB of stack per level in a release build and 2.1 KiB in a
/// debug build. 64 levels need 140 KiB of a thread's 2 MiB, while a 128 KiB frame could hold 21,000
/// levels. RabbitMQ itself writes at most four levels; JSON parsers commonly stop at 128.
pub const TABLE_DEPTH_MAX: usize = 64;

/// The type of a field value. The tags are RabbitMQ's, which differ from the specification's.
// rabbitmq: field tables
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum ValueKind {
    /// `t`.
    Bool = b't',
    /// `b`, 8 bits.
    Byte = b'b',
    /// `B`, 8 bits.
    UnsignedByte = b'B',
    /// `s`, 16 bits.
    Short = b's',
    /// `u`, 16 bits.
    UnsignedShort = b'u',
    /// `I`, 32 bits.
    Int = b'I',
    /// `i`, 32 bits.
    UnsignedInt = b'i',
    /// `l`, 64 bits.
    Long = b'l',
    /// `L`, 64 bits. RabbitMQ reads it as signed, so only the tag differs from `l`.
    LongUpper = b'L',
    /// `f`, 32 bits.
    Float = b'f',
    /// `d`, 64 bits.
    Double = b'd',
    /// `D`, a scale and 32 bits.
    Decimal = b'D',
    /// `S`, bytes, mostly text.
    LongString = b'S',
    /// `A`.
    Array = b'A',
    /// `T`, seconds since the Unix epoch.
    Timestamp = b'T',
    /// `F`.
    Table = b'F',
    /// `V`.
    Void = b'V',
    /// `x`, bytes.
    ByteArray = b'x',
}

impl ValueKind {
    /// Returns the kind with this type tag.
    #[inline]
    pub(crate) fn from_letter(letter: u8) -> Result<Self, DecodeError> {
        Ok(match letter {
            b't' => Self::Bool,
            b'b' => Self::Byte,
            b'B' => Self::UnsignedByte,
            b's' => Self::Short,
            b'u' => Self::UnsignedShort,
            b'I' => Self::Int,
            b'i' => Self::UnsignedInt,
            b'l' => Self::Long,
            b'L' => Self::LongUpper,
            b'f' => Self::Float,
            b'd' => Self::Double,
            b'D' => Self::Decimal,
            b'S' => Self::LongString,
            b'A' => Self::Array,
            b'T' => Self::Timestamp,
            b'F' => Self::Table,
            b'V' => Self::Void,
            b'x' => Self::ByteArray,
            other => return Err(DecodeError::BadTableType(other)),
        })
    }

    /// Returns the type tag used on the wire.
    #[must_use]
    pub fn letter(self) -> u8 {
        self as u8
    }

    /// Returns the type name that RabbitMQ uses in error texts and in its HTTP API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Byte => "byte",
            Self::UnsignedByte => "unsignedbyte",
            Self::Short => "short",
            Self::UnsignedShort => "unsignedshort",
            Self::Int => "signedint",
            Self::UnsignedInt => "unsignedint",
            Self::Long | Self::LongUpper => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Decimal => "decimal",
            Self::LongString => "longstr",
            Self::Array => "array",
            Self::Timestamp => "timestamp",
            Self::Table => "table",
            Self::Void => "void",
            Self::ByteArray => "binary",
        }
    }
}

/// Marks an invalid type tag in [`LENGTHS`].
const UNKNOWN: u8 = 255;
/// Marks a value with a 32-bit length prefix in [`LENGTHS`].
const LENGTH_PREFIXED: u8 = 254;

/// The encoded size of a value, indexed by type tag.
static LENGTHS: [u8; 256] = lengths();

const fn lengths() -> [u8; 256] {
    const KNOWN: [(&[u8], u8); 7] = [
        (b"V", 0),
        (b"tbB", 1),
        (b"su", 2),
        (b"Iif", 4),
        (b"D", 5),
        (b"lLdT", 8),
        (b"SAFx", LENGTH_PREFIXED),
    ];
    let mut lengths = [UNKNOWN; 256];
    let mut group = 0;
    while group < KNOWN.len() {
        let (letters, length) = KNOWN[group];
        let mut index = 0;
        while index < letters.len() {
            lengths[letters[index] as usize] = length;
            index += 1;
        }
        group += 1;
    }
    lengths
}

/// Skips a value and returns its type tag and its bytes without the length prefix.
#[inline]
pub(crate) fn skip_value<'a>(cursor: &mut Cursor<'a>) -> Result<(u8, &'a [u8]), DecodeError> {
    let letter = cursor.u8()?;
    let content = match LENGTHS[usize::from(letter)] {
        UNKNOWN => return Err(DecodeError::BadTableType(letter)),
        LENGTH_PREFIXED => cursor.long()?,
        length => cursor.bytes(usize::from(length))?,
    };
    Ok((letter, content))
}

/// Validates the lengths, type tags and depth of a table. Keys may be any bytes.
pub(crate) fn check_table(bytes: &[u8]) -> Result<(), DecodeError> {
    check_fields(bytes, true, TABLE_DEPTH_MAX)
}

/// `levels` is the remaining nesting budget, which bounds the recursion.
fn check_fields(bytes: &[u8], keyed: bool, levels: usize) -> Result<(), DecodeError> {
    let levels = levels.checked_sub(1).ok_or(DecodeError::TableTooDeep)?;
    let mut cursor = Cursor(bytes);
    while !cursor.0.is_empty() {
        if keyed {
            cursor.short()?;
        }
        match skip_value(&mut cursor)? {
            (b'F', table) => check_fields(table, true, levels)?,
            (b'A', array) => check_fields(array, false, levels)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_table_covers_exactly_the_value_kinds() {
        for letter in 0..=u8::MAX {
            let known = ValueKind::from_letter(letter);
            assert_eq!(known.is_ok(), LENGTHS[usize::from(letter)] != UNKNOWN, "{letter}");
            assert_eq!(known.map_or(letter, ValueKind::letter), letter);
        }
    }
}
