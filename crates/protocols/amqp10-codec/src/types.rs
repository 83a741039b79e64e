//! The type system. This file has the format codes.
//!
//! ```text
//! value        | constructor | data |
//! constructor  | format code |  or  | 0x00 | descriptor | constructor |
//! ```
//!
//! The high four bits of a format code give the width of the data, or of its size prefix.

// spec: 1.2 type encodings

pub(crate) mod compound;
pub(crate) mod decimal;
pub(crate) mod decode;
pub(crate) mod display;
pub(crate) mod value;
pub(crate) mod writer;

pub(crate) mod code {
    pub(crate) const DESCRIBED: u8 = 0x00;
    pub(crate) const NULL: u8 = 0x40;
    pub(crate) const TRUE: u8 = 0x41;
    pub(crate) const FALSE: u8 = 0x42;
    pub(crate) const UINT0: u8 = 0x43;
    pub(crate) const ULONG0: u8 = 0x44;
    pub(crate) const LIST0: u8 = 0x45;
    pub(crate) const UBYTE: u8 = 0x50;
    pub(crate) const BYTE: u8 = 0x51;
    pub(crate) const UINT8: u8 = 0x52;
    pub(crate) const ULONG8: u8 = 0x53;
    pub(crate) const INT8: u8 = 0x54;
    pub(crate) const LONG8: u8 = 0x55;
    pub(crate) const BOOLEAN: u8 = 0x56;
    pub(crate) const USHORT: u8 = 0x60;
    pub(crate) const SHORT: u8 = 0x61;
    pub(crate) const UINT: u8 = 0x70;
    pub(crate) const INT: u8 = 0x71;
    pub(crate) const FLOAT: u8 = 0x72;
    pub(crate) const CHAR: u8 = 0x73;
    pub(crate) const DECIMAL32: u8 = 0x74;
    pub(crate) const ULONG: u8 = 0x80;
    pub(crate) const LONG: u8 = 0x81;
    pub(crate) const DOUBLE: u8 = 0x82;
    pub(crate) const TIMESTAMP: u8 = 0x83;
    pub(crate) const DECIMAL64: u8 = 0x84;
    pub(crate) const DECIMAL128: u8 = 0x94;
    pub(crate) const UUID: u8 = 0x98;
    pub(crate) const BINARY8: u8 = 0xA0;
    pub(crate) const STRING8: u8 = 0xA1;
    pub(crate) const SYMBOL8: u8 = 0xA3;
    pub(crate) const BINARY32: u8 = 0xB0;
    pub(crate) const STRING32: u8 = 0xB1;
    pub(crate) const SYMBOL32: u8 = 0xB3;
    pub(crate) const LIST8: u8 = 0xC0;
    pub(crate) const MAP8: u8 = 0xC1;
    pub(crate) const LIST32: u8 = 0xD0;
    pub(crate) const MAP32: u8 = 0xD1;
    pub(crate) const ARRAY8: u8 = 0xE0;
    pub(crate) const ARRAY32: u8 = 0xF0;

    /// Turns the code of a type with a one-byte size into that with a four-byte size.
    pub(crate) const WIDE: u8 = 0x10;

    /// Returns the width of the data, or `None` if it has a size prefix.
    #[inline]
    pub(crate) const fn fixed_width(code: u8) -> Option<usize> {
        match code >> 4 {
            0x4 => Some(0),
            class @ 0x5..=0x9 => Some(1 << (class - 5)),
            _ => None,
        }
    }
}
