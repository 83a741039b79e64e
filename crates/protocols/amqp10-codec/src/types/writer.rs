//! Encodes values in their shortest form. Hot path, except for arrays.

use std::iter::repeat_n;
use std::ops::DerefMut;

use bytes::BytesMut;

use super::code;
use super::decode::{take_constructor, take_data};
use crate::{List, Map, Value};

/// A growable buffer whose bytes can be changed, so that a size can follow its content.
pub trait Buffer: DerefMut<Target = [u8]> {
    /// Appends bytes.
    fn extend_from_slice(&mut self, bytes: &[u8]);
    /// Keeps the first `len` bytes.
    fn truncate(&mut self, len: usize);
}

macro_rules! buffer {
    ($($buffer:ty),*) => {$(
        impl Buffer for $buffer {
            #[inline]
            fn extend_from_slice(&mut self, bytes: &[u8]) {
                Self::extend_from_slice(self, bytes);
            }

            #[inline]
            fn truncate(&mut self, len: usize) {
                Self::truncate(self, len);
            }
        }
    )*};
}

buffer!(Vec<u8>, BytesMut);

/// Appends values to a buffer. Each method writes one value, except those for a map's entries.
#[derive(Debug)]
pub struct Writer<'w, B = Vec<u8>> {
    out: &'w mut B,
    n_values: u32,
    n_trailing_nulls: u32,
}

impl<'w, B: Buffer> Writer<'w, B> {
    /// Creates a writer that appends to `out`.
    #[inline]
    pub fn new(out: &'w mut B) -> Self {
        Self { out, n_values: 0, n_trailing_nulls: 0 }
    }

    /// Returns the number of values written at this level.
    #[must_use]
    pub fn n_values(&self) -> u32 {
        self.n_values
    }

    /// Writes a value of any type. The contents of a decoded collection are copied verbatim.
    pub fn value<'v>(&mut self, value: impl Into<Value<'v>>) {
        self.any(value.into());
    }

    /// Copies one value that is already encoded, without validating it.
    #[inline]
    pub fn encoded(&mut self, bytes: &[u8]) {
        self.n_values += 1;
        self.n_trailing_nulls = 0;
        self.out.extend_from_slice(bytes);
    }

    /// Writes a map's entry with a symbol as its key.
    pub fn entry<'v>(&mut self, key: &str, value: impl Into<Value<'v>>) {
        self.symbol(key);
        self.value(value);
    }

    /// Writes a map's entry with a string as its key.
    pub fn string_entry<'v>(&mut self, key: &str, value: impl Into<Value<'v>>) {
        self.string(key);
        self.value(value);
    }

    /// Writes null.
    #[inline]
    pub fn null(&mut self) {
        self.n_values += 1;
        self.n_trailing_nulls += 1;
        self.out.extend_from_slice(&[code::NULL]);
    }

    /// Writes a boolean.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.encoded(&[if value { code::TRUE } else { code::FALSE }]);
    }

    /// Writes a ubyte.
    #[inline]
    pub fn ubyte(&mut self, value: u8) {
        self.encoded(&[code::UBYTE, value]);
    }

    /// Writes a ushort.
    pub fn ushort(&mut self, value: u16) {
        self.fixed(code::USHORT, value.to_be_bytes());
    }

    /// Writes a uint.
    #[inline]
    pub fn uint(&mut self, value: u32) {
        match value.to_be_bytes() {
            [0, 0, 0, 0] => self.encoded(&[code::UINT0]),
            [0, 0, 0, small] => self.encoded(&[code::UINT8, small]),
            [a, b, c, d] => self.encoded(&[code::UINT, a, b, c, d]),
        }
    }

    /// Writes a ulong.
    #[inline]
    pub fn ulong(&mut self, value: u64) {
        match u8::try_from(value) {
            Ok(0) => self.encoded(&[code::ULONG0]),
            Ok(small) => self.encoded(&[code::ULONG8, small]),
            Err(_) => self.fixed(code::ULONG, value.to_be_bytes()),
        }
    }

    /// Writes an int.
    pub fn int(&mut self, value: i32) {
        match i8::try_from(value) {
            Ok(small) => self.fixed(code::INT8, small.to_be_bytes()),
            Err(_) => self.fixed(code::INT, value.to_be_bytes()),
        }
    }

    /// Writes a long.
    pub fn long(&mut self, value: i64) {
        match i8::try_from(value) {
            Ok(small) => self.fixed(code::LONG8, small.to_be_bytes()),
            Err(_) => self.fixed(code::LONG, value.to_be_bytes()),
        }
    }

    /// Writes a timestamp, in milliseconds since the Unix epoch.
    pub fn timestamp(&mut self, ms: i64) {
        self.fixed(code::TIMESTAMP, ms.to_be_bytes());
    }

    /// Writes a UUID.
    pub fn uuid(&mut self, uuid: [u8; 16]) {
        self.fixed(code::UUID, uuid);
    }

    /// Writes a binary.
    #[inline]
    pub fn binary(&mut self, bytes: &[u8]) {
        self.sized(code::BINARY8, bytes);
    }

    /// Writes a string.
    #[inline]
    pub fn string(&mut self, text: &str) {
        self.sized(code::STRING8, text.as_bytes());
    }

    /// Writes a symbol.
    #[inline]
    pub fn symbol(&mut self, text: &str) {
        self.sized(code::SYMBOL8, text.as_bytes());
    }

    /// Writes a list of the values that `fill` writes.
    #[inline]
    pub fn list(&mut self, fill: impl FnOnce(&mut Writer<'_, B>)) {
        self.compound(code::LIST8, fill);
    }

    /// Writes a map of the keys and values that `fill` writes in turn.
    ///
    /// # Panics
    /// `fill` writes a key without a value.
    #[inline]
    pub fn map(&mut self, fill: impl FnOnce(&mut Writer<'_, B>)) {
        self.compound(code::MAP8, |entries| {
            fill(entries);
            assert!(entries.n_values.is_multiple_of(2), "a map has a value for every key");
        });
    }

    /// Writes an array of the values that `fill` writes, or a list if their types differ. An empty
    /// array has the element type null. Allocates.
    pub fn array(&mut self, fill: impl FnOnce(&mut Writer<'_>)) {
        let mut items = Vec::new();
        let mut elements = Writer::new(&mut items);
        fill(&mut elements);
        let count = elements.n_values;
        match pack(&items) {
            Some(content) => self.counted(code::ARRAY8, count, &content),
            None => self.counted(code::LIST8, count, &items),
        }
    }

    /// Writes the one value that `fill` writes, with a numeric descriptor.
    #[inline]
    pub fn described(&mut self, descriptor: u64, fill: impl FnOnce(&mut Writer<'_, B>)) {
        match u8::try_from(descriptor) {
            Ok(small) => self.encoded(&[code::DESCRIBED, code::ULONG8, small]),
            Err(_) => {
                self.encoded(&[code::DESCRIBED]);
                Writer::new(self.out).ulong(descriptor);
            }
        }
        self.described_value(fill);
    }

    /// Writes the one value that `fill` writes, with any descriptor, such as a symbol.
    pub fn described_by(&mut self, descriptor: Value<'_>, fill: impl FnOnce(&mut Writer<'_, B>)) {
        self.encoded(&[code::DESCRIBED]);
        Writer::new(self.out).any(descriptor);
        self.described_value(fill);
    }

    /// Removes the nulls that end a composite's list of fields.
    pub(crate) fn trim_nulls(&mut self) {
        let len = self.out.len() - self.n_trailing_nulls as usize;
        self.out.truncate(len);
        self.n_values -= std::mem::take(&mut self.n_trailing_nulls);
    }

    #[inline]
    fn described_value(&mut self, fill: impl FnOnce(&mut Writer<'_, B>)) {
        let mut inner = Writer::new(self.out);
        fill(&mut inner);
        assert_eq!(inner.n_values, 1, "a descriptor describes one value");
    }

    fn any(&mut self, value: Value<'_>) {
        match value {
            Value::Null => self.null(),
            Value::Bool(value) => self.bool(value),
            Value::UByte(value) => self.ubyte(value),
            Value::UShort(value) => self.ushort(value),
            Value::UInt(value) => self.uint(value),
            Value::ULong(value) => self.ulong(value),
            Value::Byte(value) => self.fixed(code::BYTE, value.to_be_bytes()),
            Value::Short(value) => self.fixed(code::SHORT, value.to_be_bytes()),
            Value::Int(value) => self.int(value),
            Value::Long(value) => self.long(value),
            Value::Float(value) => self.fixed(code::FLOAT, value.to_be_bytes()),
            Value::Double(value) => self.fixed(code::DOUBLE, value.to_be_bytes()),
            Value::Decimal32(bytes) => self.fixed(code::DECIMAL32, bytes),
            Value::Decimal64(bytes) => self.fixed(code::DECIMAL64, bytes),
            Value::Decimal128(bytes) => self.fixed(code::DECIMAL128, bytes),
            Value::Char(value) => self.fixed(code::CHAR, u32::from(value).to_be_bytes()),
            Value::Timestamp(ms) => self.timestamp(ms),
            Value::Uuid(uuid) => self.uuid(uuid),
            Value::Binary(bytes) => self.binary(bytes),
            Value::String(text) => self.string(text),
            Value::Symbol(text) => self.symbol(text),
            Value::List(List { count, items }) => self.counted(code::LIST8, count, items),
            Value::Map(Map(List { count, items })) => self.counted(code::MAP8, count, items),
            Value::Array(array) => self.counted(code::ARRAY8, array.count, array.content),
            Value::Described(it) => self.described_by(it.descriptor(), |out| out.any(it.value())),
        }
    }

    #[inline]
    fn fixed<const N: usize>(&mut self, code: u8, data: [u8; N]) {
        self.encoded(&[code]);
        self.out.extend_from_slice(&data);
    }

    #[inline]
    fn sized(&mut self, code: u8, data: &[u8]) {
        match u8::try_from(data.len()) {
            Ok(len) => self.encoded(&[code, len]),
            Err(_) => self.fixed(code | code::WIDE, wide(data.len())),
        }
        self.out.extend_from_slice(data);
    }

    fn counted(&mut self, code: u8, count: u32, content: &[u8]) {
        self.compound(code, |inner| {
            inner.out.extend_from_slice(content);
            inner.n_values = count;
        });
    }

    #[inline]
    fn compound(&mut self, code: u8, fill: impl FnOnce(&mut Writer<'_, B>)) {
        let at = self.out.len();
        self.encoded(&[code, 0, 0]);
        let mut inner = Writer::new(self.out);
        fill(&mut inner);
        let count = inner.n_values;
        self.close(at, count);
    }

    /// Fills in the three-byte head at `at`, and moves the content if it needs a longer one.
    fn close(&mut self, at: usize, count: u32) {
        let code = self.out[at];
        let end = self.out.len();
        let len = end - at - 3;
        match (u8::try_from(len + 1), u8::try_from(count)) {
            (_, Ok(0)) if code == code::LIST8 => {
                self.out.truncate(at + 1);
                self.out[at] = code::LIST0;
            }
            (Ok(size), Ok(count)) => self.out[at + 1..at + 3].copy_from_slice(&[size, count]),
            _ => {
                self.out.extend_from_slice(&[0; 6]);
                self.out.copy_within(at + 3..end, at + 9);
                self.out[at] = code | code::WIDE;
                self.out[at + 1..at + 5].copy_from_slice(&wide(len + 4));
                self.out[at + 5..at + 9].copy_from_slice(&count.to_be_bytes());
            }
        }
    }
}

/// Encodes a four-byte size.
#[inline]
pub(crate) fn wide(len: usize) -> [u8; 4] {
    assert!(u32::try_from(len).is_ok(), "messages are far smaller than 4 GiB");
    (len as u32).to_be_bytes()
}

/// Turns encoded values into an array's constructor and data, unless their types differ.
fn pack(mut items: &[u8]) -> Option<Vec<u8>> {
    let mut elements = Vec::new();
    while !items.is_empty() {
        let (&code, descriptors) = take_constructor(&mut items).ok()?.split_last()?;
        elements.push((descriptors, code, take_data(code, &mut items).ok()?));
    }
    let Some(&(descriptors, first, _)) = elements.first() else { return Some(vec![code::NULL]) };
    if elements.iter().any(|it| it.0 != descriptors || widest(it.1) != widest(first)) {
        return None;
    }
    let is_uniform = elements.iter().all(|it| it.1 == first) && code::fixed_width(first) != Some(0);
    let common = if is_uniform { first } else { widest(first) };
    let mut out = [descriptors, &[common]].concat();
    for (_, own, data) in elements {
        put_element(&mut out, common, own, data);
    }
    Some(out)
}

/// Returns the format code that can encode every value of the same type as `code`.
fn widest(code: u8) -> u8 {
    match code {
        code::TRUE | code::FALSE => code::BOOLEAN,
        code::UINT0 | code::UINT8 => code::UINT,
        code::ULONG0 | code::ULONG8 => code::ULONG,
        code::INT8 => code::INT,
        code::LONG8 => code::LONG,
        code::LIST0 => code::LIST32,
        code::BINARY8.. => code | code::WIDE,
        _ => code,
    }
}

/// Appends the data of the format code `own` in the encoding of `common`.
fn put_element(out: &mut Vec<u8>, common: u8, own: u8, mut data: &[u8]) {
    match code::fixed_width(common) {
        Some(_) if own == code::TRUE => out.push(1),
        Some(width) => {
            let is_negative = matches!((own, data), (code::INT8 | code::LONG8, [0x80..=0xFF]));
            out.extend(repeat_n(if is_negative { 0xFF } else { 0 }, width - data.len()));
        }
        None if common & code::WIDE == 0 => out.push(data.len() as u8),
        None if common == own || common < code::LIST8 => out.extend(wide(data.len())),
        None => {
            let count = data.split_off_first().copied().unwrap_or(0);
            out.extend(wide(data.len() + 4));
            out.extend(wide(count.into()));
        }
    }
    out.extend_from_slice(data);
}
