//! Parses the wire format into owned tables and values, with nom.
//!
//! `levels` is the remaining nesting budget. A table or array spends one level before its content
//! is parsed, so recursion never exceeds [`TABLE_DEPTH_MAX`].

use nom::Parser;
use nom::combinator::{cut, eof, success};
use nom::multi::many_till;
use nom::number::complete::{
    be_f32, be_f64, be_i8, be_i16, be_i32, be_i64, be_u8, be_u16, be_u32, be_u64,
};

use crate::parser::{Error, ParseResult, long_bytes, parse_all, short_bytes};
use crate::string::key_text;
use crate::{DecodeError, TABLE_DEPTH_MAX, Table, TableView, Value, ValueKind};

impl TryFrom<TableView<'_>> for Table {
    type Error = DecodeError;

    /// Validates and copies the table. Keys that are not UTF-8 are escaped;
    /// [`key_bytes`](crate::key_bytes) restores them.
    fn try_from(view: TableView<'_>) -> Result<Self, DecodeError> {
        table(view.as_bytes(), TABLE_DEPTH_MAX)
    }
}

fn table(content: &[u8], levels: usize) -> Result<Table, DecodeError> {
    let levels = descend(levels)?;
    let key = short_bytes.map(|key| key_text(key).into_owned());
    items(content, (key, |input| value(input, levels))).map(Table)
}

fn array(content: &[u8], levels: usize) -> Result<Vec<Value>, DecodeError> {
    let levels = descend(levels)?;
    items(content, |input| value(input, levels))
}

fn descend(levels: usize) -> Result<usize, DecodeError> {
    levels.checked_sub(1).ok_or(DecodeError::TableTooDeep)
}

/// Repeats `item` until `content` ends. The first error is returned.
fn items<'a, T>(
    content: &'a [u8],
    item: impl Parser<&'a [u8], Output = T, Error = Error>,
) -> Result<Vec<T>, DecodeError> {
    parse_all(content, many_till(cut(item), eof)).map(|(items, _)| items)
}

/// Parses a type tag and the value that follows it.
fn value(input: &[u8], levels: usize) -> ParseResult<'_, Value> {
    let (input, kind) = be_u8.map_res(ValueKind::from_letter).parse(input)?;
    let bytes = long_bytes.map(<[u8]>::to_vec);
    match kind {
        ValueKind::Bool => be_u8.map(|byte| Value::Bool(byte != 0)).parse(input),
        ValueKind::Byte => be_i8.map(Value::Byte).parse(input),
        ValueKind::UnsignedByte => be_u8.map(Value::UnsignedByte).parse(input),
        ValueKind::Short => be_i16.map(Value::Short).parse(input),
        ValueKind::UnsignedShort => be_u16.map(Value::UnsignedShort).parse(input),
        ValueKind::Int => be_i32.map(Value::Int).parse(input),
        ValueKind::UnsignedInt => be_u32.map(Value::UnsignedInt).parse(input),
        ValueKind::Long => be_i64.map(Value::Long).parse(input),
        ValueKind::LongUpper => be_i64.map(Value::LongUpper).parse(input),
        ValueKind::Float => be_f32.map(Value::Float).parse(input),
        ValueKind::Double => be_f64.map(Value::Double).parse(input),
        ValueKind::Decimal => {
            (be_u8, be_u32).map(|(scale, value)| Value::Decimal { scale, value }).parse(input)
        }
        ValueKind::LongString => bytes.map(Value::LongString).parse(input),
        ValueKind::Array => {
            long_bytes.map_res(|content| array(content, levels)).map(Value::Array).parse(input)
        }
        ValueKind::Timestamp => be_u64.map(Value::Timestamp).parse(input),
        ValueKind::Table => {
            long_bytes.map_res(|content| table(content, levels)).map(Value::Table).parse(input)
        }
        ValueKind::Void => success(Value::Void).parse(input),
        ValueKind::ByteArray => bytes.map(Value::ByteArray).parse(input),
    }
}
