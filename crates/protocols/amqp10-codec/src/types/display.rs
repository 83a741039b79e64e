//! Shows values as JSON, with control characters escaped.
//!
//! Types that JSON lacks become strings: binaries in hexadecimal after `0x`, UUIDs, decimals and
//! floats that are not finite. A timestamp is its milliseconds, and a described value is an object
//! with `descriptor` and `value`. The output's size is proportional to that of the encoding.

use std::fmt::{self, Display, Formatter, Write};

use super::decimal::Decimal;
use crate::{Array, Map, Value};

impl Display for Value<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match *self {
            Self::List(list) => write_items(f, list.iter()),
            Self::Map(map) => map.fmt(f),
            Self::Array(array) => write_array(f, array),
            Self::Described(it) => {
                write!(f, r#"{{"descriptor": {}, "value": {}}}"#, it.descriptor(), it.value())
            }
            Self::Null | Self::Bool(_) | Self::ULong(_) | Self::Timestamp(_) => Plain(*self).fmt(f),
            number if number.as_i64().is_some() || number.as_f64().is_some_and(f64::is_finite) => {
                Plain(number).fmt(f)
            }
            other => write_quoted(f, other),
        }
    }
}

impl Display for Map<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_char('{')?;
        for (at, (key, value)) in self.iter().enumerate() {
            f.write_str(if at == 0 { "" } else { ", " })?;
            write_quoted(f, key)?;
            write!(f, ": {value}")?;
        }
        f.write_char('}')
    }
}

/// Shows a scalar without quotes, and any other value as the name of its type.
pub(crate) struct Plain<'a>(pub(crate) Value<'a>);

impl Display for Plain<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.0 {
            Value::Bool(value) => write!(f, "{value}"),
            Value::ULong(value) => write!(f, "{value}"),
            Value::Timestamp(ms) => write!(f, "{ms}"),
            Value::Float(value) => write!(f, "{value:?}"),
            Value::Double(value) => write!(f, "{value:?}"),
            Value::Char(value) => f.write_char(value),
            Value::String(text) | Value::Symbol(text) => f.write_str(text),
            Value::Uuid(uuid) => {
                uuid_text(uuid).iter().try_for_each(|it| f.write_char(*it as char))
            }
            Value::Binary(bytes) => {
                f.write_str("0x")?;
                bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
            other => match (other.as_i64(), Decimal::of(other)) {
                (Some(integer), _) => write!(f, "{integer}"),
                (_, Some(decimal)) => write!(f, "{decimal}"),
                _ => f.write_str(other.type_name()),
            },
        }
    }
}

/// Returns a UUID in lower-case hexadecimal with hyphens.
pub(crate) fn uuid_text(uuid: [u8; 16]) -> [u8; 36] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    const OFFSETS: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
    let mut text = [b'-'; 36];
    for (byte, at) in uuid.into_iter().zip(OFFSETS) {
        text[at] = DIGITS[usize::from(byte >> 4)];
        text[at + 1] = DIGITS[usize::from(byte & 0xF)];
    }
    text
}

/// Shows the descriptor of an array's elements once, as it is encoded.
fn write_array(f: &mut Formatter<'_>, array: Array<'_>) -> fmt::Result {
    let Some(Value::Described(first)) = array.iter().next() else {
        return write_items(f, array.iter());
    };
    write!(f, r#"{{"descriptor": {}, "value": "#, first.descriptor())?;
    write_items(f, array.iter().map(Value::undescribed))?;
    f.write_char('}')
}

fn write_items<'a>(f: &mut Formatter<'_>, items: impl Iterator<Item = Value<'a>>) -> fmt::Result {
    f.write_char('[')?;
    for (at, item) in items.enumerate() {
        write!(f, "{}{item}", if at == 0 { "" } else { ", " })?;
    }
    f.write_char(']')
}

fn write_quoted(f: &mut Formatter<'_>, value: Value<'_>) -> fmt::Result {
    f.write_char('"')?;
    write!(Escaper(f), "{}", Plain(value))?;
    f.write_char('"')
}

struct Escaper<'a, 'f>(&'a mut Formatter<'f>);

impl Write for Escaper<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match character {
            '"' | '\\' => write!(self.0, "\\{character}"),
            _ if character.is_control() => write!(self.0, "\\u{:04x}", u32::from(character)),
            _ => self.0.write_char(character),
        })
    }
}
