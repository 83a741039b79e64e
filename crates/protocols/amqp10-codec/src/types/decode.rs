//! Splits and validates encoded values. Hot path.
//!
//! The `take_` functions advance their input. [`take_value`] validates a value with all that it
//! contains, once; the views of collections then decode one level at a time and cannot fail.

use super::code;
use crate::error::Result;
use crate::{Array, DecodeError, Described, List, Map, Value};

/// The maximum nesting depth of lists, maps, arrays and described values. It bounds the recursion,
/// and leaves room for the deepest field table of AMQP 0-9-1.
pub const DEPTH_MAX: usize = 100;

/// The maximum number of zero-width array elements, such as nulls, in one value with all that it
/// contains. Without it, ten bytes could stand for four billion elements.
pub const EMPTY_ELEMENTS_MAX: u32 = 256;

/// Takes one value and validates all of it.
pub(crate) fn take_value<'a>(input: &mut &'a [u8]) -> Result<Value<'a>> {
    let mut start = *input;
    let value = take_shallow(input)?;
    if matches!(value, Value::List(_) | Value::Map(_) | Value::Array(_) | Value::Described(_)) {
        Validator { n_empty_left: EMPTY_ELEMENTS_MAX }.check_value(&mut start, DEPTH_MAX)?;
    }
    Ok(value)
}

/// Takes one value without looking at the values in it.
pub(crate) fn take_shallow<'a>(input: &mut &'a [u8]) -> Result<Value<'a>> {
    let constructor = take_constructor(input)?;
    take_element(constructor, input)
}

/// Takes the data that belongs to `constructor`.
#[inline]
pub(crate) fn take_element<'a>(constructor: &'a [u8], input: &mut &'a [u8]) -> Result<Value<'a>> {
    let &code = constructor.last().ok_or(DecodeError::Truncated)?;
    assemble(constructor, take_data(code, input)?)
}

/// Makes a value from its constructor and its data, which has no size prefix.
#[inline]
pub(crate) fn assemble<'a>(constructor: &'a [u8], data: &'a [u8]) -> Result<Value<'a>> {
    match constructor {
        [] => Err(DecodeError::Truncated),
        [code] => primitive(*code, data),
        [_, constructor @ ..] => Ok(Value::Described(Described { constructor, data })),
    }
}

/// Takes any descriptors and the format code. A descriptor cannot itself be described.
#[inline]
pub(crate) fn take_constructor<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let start = *input;
    while take_byte(input)? == code::DESCRIBED {
        take_data(take_byte(input)?, input)?;
    }
    Ok(taken(start, input))
}

/// Takes the data of a format code, and returns it without its size prefix.
#[inline]
pub(crate) fn take_data<'a>(code: u8, input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let len = match code::fixed_width(code) {
        Some(width) => width,
        None if code < code::BINARY8 => return Err(DecodeError::UnknownCode(code)),
        None => take_size(code, input)? as usize,
    };
    input.split_off(..len).ok_or(DecodeError::Truncated)
}

/// Takes a size or a count, in the width that `code` implies.
#[inline]
pub(crate) fn take_size(code: u8, input: &mut &[u8]) -> Result<u32> {
    if code & code::WIDE == 0 {
        return take_byte(input).map(u32::from);
    }
    let (bytes, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(u32::from_be_bytes(*bytes))
}

#[inline]
pub(crate) fn take_byte(input: &mut &[u8]) -> Result<u8> {
    input.split_off_first().copied().ok_or(DecodeError::Truncated)
}

/// Returns the part of `start` that precedes `rest`.
#[inline]
pub(crate) fn taken<'a>(start: &'a [u8], rest: &[u8]) -> &'a [u8] {
    &start[..start.len() - rest.len()]
}

#[inline]
pub(crate) fn expect_end(rest: &[u8]) -> Result<()> {
    if rest.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
}

fn primitive(code: u8, mut data: &[u8]) -> Result<Value<'_>> {
    fn fixed<const N: usize>(data: &[u8]) -> Result<[u8; N]> {
        data.try_into().map_err(|_| DecodeError::Truncated)
    }
    let text = |data| str::from_utf8(data).map_err(|_| DecodeError::InvalidUtf8);
    Ok(match code {
        code::NULL => Value::Null,
        code::TRUE => Value::Bool(true),
        code::FALSE => Value::Bool(false),
        code::BOOLEAN => match data {
            [byte @ (0 | 1)] => Value::Bool(*byte == 1),
            _ => return Err(DecodeError::InvalidBoolean),
        },
        code::UBYTE => Value::UByte(u8::from_be_bytes(fixed(data)?)),
        code::USHORT => Value::UShort(u16::from_be_bytes(fixed(data)?)),
        code::UINT0 => Value::UInt(0),
        code::UINT8 => Value::UInt(u8::from_be_bytes(fixed(data)?).into()),
        code::UINT => Value::UInt(u32::from_be_bytes(fixed(data)?)),
        code::ULONG0 => Value::ULong(0),
        code::ULONG8 => Value::ULong(u8::from_be_bytes(fixed(data)?).into()),
        code::ULONG => Value::ULong(u64::from_be_bytes(fixed(data)?)),
        code::BYTE => Value::Byte(i8::from_be_bytes(fixed(data)?)),
        code::SHORT => Value::Short(i16::from_be_bytes(fixed(data)?)),
        code::INT8 => Value::Int(i8::from_be_bytes(fixed(data)?).into()),
        code::INT => Value::Int(i32::from_be_bytes(fixed(data)?)),
        code::LONG8 => Value::Long(i8::from_be_bytes(fixed(data)?).into()),
        code::LONG => Value::Long(i64::from_be_bytes(fixed(data)?)),
        code::FLOAT => Value::Float(f32::from_be_bytes(fixed(data)?)),
        code::DOUBLE => Value::Double(f64::from_be_bytes(fixed(data)?)),
        code::DECIMAL32 => Value::Decimal32(fixed(data)?),
        code::DECIMAL64 => Value::Decimal64(fixed(data)?),
        code::DECIMAL128 => Value::Decimal128(fixed(data)?),
        code::CHAR => {
            let scalar = u32::from_be_bytes(fixed(data)?);
            Value::Char(char::from_u32(scalar).ok_or(DecodeError::InvalidChar)?)
        }
        code::TIMESTAMP => Value::Timestamp(i64::from_be_bytes(fixed(data)?)),
        code::UUID => Value::Uuid(fixed(data)?),
        code::BINARY8 | code::BINARY32 => Value::Binary(data),
        code::STRING8 | code::STRING32 => Value::String(text(data)?),
        code::SYMBOL8 | code::SYMBOL32 => Value::Symbol(text(data)?),
        code::LIST0 => Value::List(List::default()),
        code::LIST8 | code::LIST32 => {
            Value::List(List { count: take_size(code, &mut data)?, items: data })
        }
        code::MAP8 | code::MAP32 => match take_size(code, &mut data)? {
            count if count % 2 == 0 => Value::Map(Map(List { count, items: data })),
            _ => return Err(DecodeError::OddMap),
        },
        code::ARRAY8 | code::ARRAY32 => {
            Value::Array(Array { count: take_size(code, &mut data)?, content: data })
        }
        _ => return Err(DecodeError::UnknownCode(code)),
    })
}

/// Walks through a value in time proportional to its size. `levels` is the nesting that is left.
struct Validator {
    n_empty_left: u32,
}

impl Validator {
    fn check_value(&mut self, input: &mut &[u8], mut levels: usize) -> Result<()> {
        let code = self.check_constructor(input, &mut levels)?;
        self.check_data(code, input, levels)
    }

    fn check_constructor(&mut self, input: &mut &[u8], levels: &mut usize) -> Result<u8> {
        loop {
            let code = take_byte(input)?;
            if code != code::DESCRIBED {
                return Ok(code);
            }
            *levels = descend(*levels)?;
            self.check_data(take_byte(input)?, input, *levels)?;
        }
    }

    fn check_data(&mut self, code: u8, input: &mut &[u8], levels: usize) -> Result<()> {
        match primitive(code, take_data(code, input)?)? {
            Value::List(List { count, mut items }) | Value::Map(Map(List { count, mut items })) => {
                let levels = descend(levels)?;
                (0..count).try_for_each(|_| self.check_value(&mut items, levels))?;
                expect_end(items)
            }
            Value::Array(array) => self.check_array(array, descend(levels)?),
            _ => Ok(()),
        }
    }

    fn check_array(&mut self, array: Array<'_>, mut levels: usize) -> Result<()> {
        let Array { count, mut content } = array;
        // Some clients omit the constructor of an empty array.
        if count == 0 && content.is_empty() {
            return Ok(());
        }
        let code = self.check_constructor(&mut content, &mut levels)?;
        if code::fixed_width(code) == Some(0) {
            let n_left = self.n_empty_left.checked_sub(count);
            self.n_empty_left = n_left.ok_or(DecodeError::TooManyEmptyElements)?;
        }
        (0..count).try_for_each(|_| self.check_data(code, &mut content, levels))?;
        expect_end(content)
    }
}

fn descend(levels: usize) -> Result<usize> {
    levels.checked_sub(1).ok_or(DecodeError::TooDeep)
}
