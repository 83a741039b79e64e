//! Converts values between AMQP 1.0 and field tables. No value fails.
//!
//! | 1.0 | to 0-9-1 | from 0-9-1 |
//! |---|---|---|
//! | string, symbol, binary | long string | string or binary, by [`Style`] |
//! | integer, float, boolean, null | the same width; ulong as a signed long | the same width |
//! | timestamp | seconds, at least 0 | milliseconds |
//! | list, array, map | array, array, table | list, map |
//! | uuid, char | long string: `urn:uuid:…`, the character | |
//! | decimal | decimal if it fits, or else its text | double, which every client can decode |
//! | described | the value without its descriptor | |
//! | nested too deeply | void | null |
//! | key | its text; dropped beyond 255 bytes | invalid UTF-8 as `\xNN`; repeats are dropped |

use std::borrow::Cow;

use leveret_codec::{
    ArrayWriter, SHORT_STRING_MAX, TABLE_DEPTH_MAX, Table, TableView, TableWriter, ValueView,
};

use super::UUID_PREFIX;
use super::keys::Keys;
use crate::types::decimal::Decimal;
use crate::types::display::{Plain, uuid_text};
use crate::{Buffer, Map, Value, Writer};

/// The nesting that is left for a value of the outermost table.
pub(super) const FIELD_LEVELS: usize = TABLE_DEPTH_MAX - 1;

/// The types that a field table's keys and long strings get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Keys are symbols if they are ASCII. A long string is a string if it is UTF-8 of at most 255
    /// bytes without NUL.
    Message,
    /// Keys are strings, and so is every long string that is UTF-8.
    Arguments,
}

/// Converts a map to a field table.
///
/// # Panics
/// Never: the conversion keeps within the limits of a table.
#[must_use]
#[expect(clippy::expect_used, reason = "`put_fields` limits the depth")]
pub fn to_table(map: Map<'_>) -> Table {
    let mut bytes = Vec::new();
    put_fields(&mut TableWriter::new(&mut bytes), map, FIELD_LEVELS);
    Table::try_from(TableView::new(&bytes)).expect("a converted table is valid")
}

/// Converts a value to that of a table's field.
///
/// # Panics
/// Never: the conversion keeps within the limits of a table.
#[must_use]
#[expect(clippy::expect_used, reason = "`put_value` writes one field and limits its depth")]
pub fn to_field_value(value: Value<'_>) -> leveret_codec::Value {
    let mut bytes = Vec::new();
    put_value(Slot::Field(&mut TableWriter::new(&mut bytes), b""), value, FIELD_LEVELS);
    let field = Table::try_from(TableView::new(&bytes)).ok().and_then(|mut table| table.0.pop());
    field.expect("a converted field is valid").1
}

/// Writes a field table as a map.
pub fn write_table<B: Buffer>(out: &mut Writer<'_, B>, table: &Table, style: Style) {
    write_view(out, ValueView::Table(TableView::new(&table.to_bytes())), style, TABLE_DEPTH_MAX);
}

/// Writes the value of a table's field.
pub fn write_field_value<B: Buffer>(
    out: &mut Writer<'_, B>,
    value: &leveret_codec::Value,
    style: Style,
) {
    let bytes = Table(vec![(String::new(), value.clone())]).to_bytes();
    write_view(out, TableView::new(&bytes).get("").unwrap_or(ValueView::Void), style, FIELD_LEVELS);
}

/// The place of a value in a table or an array.
pub(super) enum Slot<'s, 'w> {
    Field(&'s mut TableWriter<'w>, &'s [u8]),
    Element(&'s mut ArrayWriter<'w>),
}

impl Slot<'_, '_> {
    fn value(self, value: ValueView<'_>) {
        match self {
            Self::Field(table, key) => table.value(key, value),
            Self::Element(array) => array.value(value),
        }
    }

    fn table(self, fill: impl FnOnce(&mut TableWriter<'_>)) {
        match self {
            Self::Field(table, key) => table.table(key, fill),
            Self::Element(array) => array.table(fill),
        }
    }

    fn array(self, fill: impl FnOnce(&mut ArrayWriter<'_>)) {
        match self {
            Self::Field(table, key) => table.array(key, fill),
            Self::Element(array) => array.array(fill),
        }
    }
}

/// Writes a value in its 0-9-1 form, with at most `levels` of tables and arrays.
pub(super) fn put_value(slot: Slot<'_, '_>, value: Value<'_>, levels: usize) {
    let plain = match value {
        Value::Null => ValueView::Void,
        Value::Bool(value) => ValueView::Bool(value),
        Value::UByte(value) => ValueView::UnsignedByte(value),
        Value::UShort(value) => ValueView::UnsignedShort(value),
        Value::UInt(value) => ValueView::UnsignedInt(value),
        Value::ULong(value) => ValueView::Long(value.cast_signed()),
        Value::Byte(value) => ValueView::Byte(value),
        Value::Short(value) => ValueView::Short(value),
        Value::Int(value) => ValueView::Int(value),
        Value::Long(value) => ValueView::Long(value),
        Value::Float(value) => ValueView::Float(value),
        Value::Double(value) => ValueView::Double(value),
        Value::Timestamp(ms) => ValueView::Timestamp(seconds(ms)),
        Value::Binary(bytes) => ValueView::LongString(bytes),
        Value::String(text) | Value::Symbol(text) => ValueView::LongString(text.as_bytes()),
        Value::Uuid(uuid) => return slot.value(ValueView::LongString(&urn(uuid))),
        Value::Char(_) | Value::Decimal32(_) | Value::Decimal64(_) | Value::Decimal128(_) => {
            match Decimal::of(value).and_then(Decimal::scaled) {
                Some((scale, value)) => ValueView::Decimal { scale, value: value.cast_unsigned() },
                None => {
                    return slot.value(ValueView::LongString(Plain(value).to_string().as_ref()));
                }
            }
        }
        Value::Described(_) => return put_value(slot, value.undescribed(), levels),
        Value::List(_) | Value::Array(_) | Value::Map(_) if levels == 0 => ValueView::Void,
        Value::Map(map) => return slot.table(|table| put_fields(table, map, levels - 1)),
        Value::List(_) | Value::Array(_) => {
            return slot.array(|array| {
                for item in value.as_items().unwrap_or_default() {
                    put_value(Slot::Element(array), item, levels - 1);
                }
            });
        }
    };
    slot.value(plain);
}

fn put_fields(table: &mut TableWriter<'_>, map: Map<'_>, levels: usize) {
    for (key, value) in map.iter() {
        let key = key.as_text().map_or_else(|| Plain(key).to_string().into(), Cow::Borrowed);
        if key.len() <= SHORT_STRING_MAX {
            put_value(Slot::Field(table, key.as_bytes()), value, levels);
        }
    }
}

/// Writes a field's value in its 1.0 form, with at most `levels` of maps and lists.
pub(super) fn write_view<B: Buffer>(
    out: &mut Writer<'_, B>,
    view: ValueView<'_>,
    style: Style,
    levels: usize,
) {
    match view {
        ValueView::Void => out.null(),
        ValueView::Bool(value) => out.bool(value),
        ValueView::UnsignedByte(value) => out.ubyte(value),
        ValueView::UnsignedShort(value) => out.ushort(value),
        ValueView::UnsignedInt(value) => out.uint(value),
        ValueView::Byte(value) => out.value(Value::Byte(value)),
        ValueView::Short(value) => out.value(Value::Short(value)),
        ValueView::Int(value) => out.int(value),
        ValueView::Long(value) | ValueView::LongUpper(value) => out.long(value),
        ValueView::Float(value) => out.value(Value::Float(value)),
        ValueView::Double(value) => out.value(value),
        // The Java client and pika treat the unscaled value as signed.
        ValueView::Decimal { scale, value } => {
            out.value(f64::from(value.cast_signed()) / 10f64.powi(scale.into()));
        }
        ValueView::Timestamp(seconds) => out.timestamp(milliseconds(seconds)),
        ValueView::LongString(bytes) => {
            let is_short = || bytes.len() <= SHORT_STRING_MAX && !bytes.contains(&0);
            if style == Style::Arguments || is_short() {
                out.value(string_or_binary(bytes));
            } else {
                out.binary(bytes);
            }
        }
        ValueView::ByteArray(bytes) => out.binary(bytes),
        ValueView::Array(_) | ValueView::Table(_) if levels == 0 => out.null(),
        ValueView::Array(array) => out.list(|list| {
            for item in array.iter().map_while(Result::ok) {
                write_view(list, item, style, levels - 1);
            }
        }),
        ValueView::Table(table) => out.map(|map| write_entries(map, table, style, levels - 1)),
    }
}

fn write_entries<B: Buffer>(
    map: &mut Writer<'_, B>,
    table: TableView<'_>,
    style: Style,
    levels: usize,
) {
    let mut seen = Keys::default();
    for (key, value) in table.iter().map_while(Result::ok).filter(|(key, _)| seen.add(*key)) {
        let key = text(key);
        if style == Style::Message && key.is_ascii() {
            map.symbol(&key);
        } else {
            map.string(&key);
        }
        write_view(map, value, style, levels);
    }
}

#[inline]
pub(super) fn string_or_binary(bytes: &[u8]) -> Value<'_> {
    str::from_utf8(bytes).map_or(Value::Binary(bytes), Value::String)
}

/// Returns bytes for a place that only text can take, escaped if they are not UTF-8.
pub(super) fn text(bytes: &[u8]) -> Cow<'_, str> {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string().into(), Cow::Borrowed)
}

/// Returns bytes for a place that only a symbol can take, escaped if they are not ASCII.
// spec: 1.6.21 symbol
pub(super) fn symbol(bytes: &[u8]) -> Cow<'_, str> {
    if bytes.is_ascii() { text(bytes) } else { bytes.escape_ascii().to_string().into() }
}

pub(super) fn seconds(ms: i64) -> u64 {
    u64::try_from(ms / 1000).unwrap_or(0)
}

pub(super) fn milliseconds(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX)
}

/// Returns the time to live of an `expiration`, limited to the 49 days that a uint can hold.
pub(super) fn ttl(expiration: &[u8]) -> Option<u32> {
    let ms: i64 = str::from_utf8(expiration).ok()?.parse().ok()?;
    (ms >= 0).then(|| u32::try_from(ms).unwrap_or(u32::MAX))
}

/// Writes a number in decimal at the end of `buffer`, and returns its digits.
pub(super) fn digits(mut number: u64, buffer: &mut [u8; 20]) -> &[u8] {
    let mut start = buffer.len();
    loop {
        start -= 1;
        buffer[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &buffer[start..];
        }
    }
}

pub(super) fn urn(uuid: [u8; 16]) -> [u8; 45] {
    let mut urn = [0; 45];
    let (prefix, rest) = urn.split_at_mut(UUID_PREFIX.len());
    prefix.copy_from_slice(UUID_PREFIX);
    rest.copy_from_slice(&uuid_text(uuid));
    urn
}

pub(super) fn parse_urn(urn: &[u8]) -> Option<[u8; 16]> {
    let text: &[u8; 36] = urn.strip_prefix(UUID_PREFIX)?.try_into().ok()?;
    let mut number = 0u128;
    for (at, byte) in text.iter().enumerate() {
        match (at, byte) {
            (8 | 13 | 18 | 23, b'-') => {}
            (8 | 13 | 18 | 23, _) => return None,
            _ => number = (number << 4) | u128::from(char::from(*byte).to_digit(16)?),
        }
    }
    Some(number.to_be_bytes())
}
