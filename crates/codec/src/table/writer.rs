//! Encodes tables and arrays. Keys are truncated to 255 bytes, so validate untrusted keys with
//! [`Table::check`](crate::Table::check) first.

use crate::string::clamp;
use crate::{Field, ValueKind, ValueView};

/// Appends fields to an encoded table. The caller writes any length prefix.
#[derive(Debug)]
pub struct TableWriter<'a> {
    out: &'a mut Vec<u8>,
}

/// Appends values to an encoded array. The caller writes any length prefix.
#[derive(Debug)]
pub struct ArrayWriter<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> TableWriter<'a> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    fn key(&mut self, key: &[u8]) {
        let key = clamp(key);
        self.out.push(key.len() as u8);
        self.out.extend_from_slice(key);
    }

    /// Appends a field of any type. Nested tables and arrays are copied verbatim.
    pub fn value(&mut self, key: impl AsRef<[u8]>, value: ValueView<'_>) {
        self.key(key.as_ref());
        put_value(self.out, value);
    }

    /// Copies a field of another table verbatim.
    pub fn copy(&mut self, field: &Field<'_>) {
        self.out.extend_from_slice(field.raw);
    }

    /// Appends a long string.
    pub fn string(&mut self, key: impl AsRef<[u8]>, text: impl AsRef<[u8]>) {
        self.value(key, ValueView::LongString(text.as_ref()));
    }

    /// Appends a 64-bit integer, the type that RabbitMQ uses for its own numbers.
    pub fn long(&mut self, key: impl AsRef<[u8]>, number: i64) {
        self.value(key, ValueView::Long(number));
    }

    /// Appends a boolean.
    pub fn bool(&mut self, key: impl AsRef<[u8]>, value: bool) {
        self.value(key, ValueView::Bool(value));
    }

    /// Appends a nested table written by `fill`.
    pub fn table<T>(
        &mut self,
        key: impl AsRef<[u8]>,
        fill: impl FnOnce(&mut TableWriter<'_>) -> T,
    ) -> T {
        self.key(key.as_ref());
        self.out.push(ValueKind::Table.letter());
        with_length(self.out, |out| fill(&mut TableWriter { out }))
    }

    /// Appends a nested array written by `fill`.
    pub fn array<T>(
        &mut self,
        key: impl AsRef<[u8]>,
        fill: impl FnOnce(&mut ArrayWriter<'_>) -> T,
    ) -> T {
        self.key(key.as_ref());
        self.out.push(ValueKind::Array.letter());
        with_length(self.out, |out| fill(&mut ArrayWriter { out }))
    }
}

impl<'a> ArrayWriter<'a> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    /// Appends a value of any type. Nested tables and arrays are copied verbatim.
    pub fn value(&mut self, value: ValueView<'_>) {
        put_value(self.out, value);
    }

    /// Appends a long string.
    pub fn string(&mut self, text: impl AsRef<[u8]>) {
        self.value(ValueView::LongString(text.as_ref()));
    }

    /// Appends a nested table written by `fill`.
    pub fn table<T>(&mut self, fill: impl FnOnce(&mut TableWriter<'_>) -> T) -> T {
        self.out.push(ValueKind::Table.letter());
        with_length(self.out, |out| fill(&mut TableWriter { out }))
    }

    /// Appends a nested array written by `fill`.
    pub fn array<T>(&mut self, fill: impl FnOnce(&mut ArrayWriter<'_>) -> T) -> T {
        self.out.push(ValueKind::Array.letter());
        with_length(self.out, |out| fill(&mut ArrayWriter { out }))
    }
}

/// Prefixes the bytes that `fill` appends with their 32-bit length.
fn with_length<T>(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    let result = fill(out);
    let len = (out.len() - at - 4) as u32;
    if let Some(target) = out.get_mut(at..at + 4) {
        target.copy_from_slice(&len.to_be_bytes());
    }
    result
}

fn put_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Appends a type tag and a value.
fn put_value(out: &mut Vec<u8>, value: ValueView<'_>) {
    out.push(value.kind().letter());
    match value {
        ValueView::Bool(value) => out.push(value.into()),
        ValueView::Byte(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::UnsignedByte(value) => out.push(value),
        ValueView::Short(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::UnsignedShort(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::Int(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::UnsignedInt(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::Long(value) | ValueView::LongUpper(value) => {
            out.extend_from_slice(&value.to_be_bytes());
        }
        ValueView::Float(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::Double(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::Decimal { scale, value } => {
            out.push(scale);
            out.extend_from_slice(&value.to_be_bytes());
        }
        ValueView::LongString(bytes) | ValueView::ByteArray(bytes) => {
            put_length_prefixed(out, bytes)
        }
        ValueView::Array(array) => put_length_prefixed(out, array.as_bytes()),
        ValueView::Timestamp(value) => out.extend_from_slice(&value.to_be_bytes()),
        ValueView::Table(table) => put_length_prefixed(out, table.as_bytes()),
        ValueView::Void => {}
    }
}
