//! Reads the data types of a packet. Hot path.

use super::encode::varint_len;
use crate::fault::Fault;

/// The unread part of a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a>(pub(crate) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn take(&mut self, n: usize) -> Result<&'a [u8], Fault> {
        let (head, rest) = self.0.split_at_checked(n).ok_or_else(truncated)?;
        self.0 = rest;
        Ok(head)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8, Fault> {
        self.array().map(u8::from_be_bytes)
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16, Fault> {
        self.array().map(u16::from_be_bytes)
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u32, Fault> {
        let (value, len) = padded_varint(self.0)?.ok_or_else(truncated)?;
        if len > varint_len(value as usize) {
            return Err(Fault::malformed("invalid variable byte integer"));
        }
        self.take(len).map(|_| value)
    }

    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8], Fault> {
        let len = self.u16()?;
        self.take(len.into())
    }

    /// Reads a string, which may contain control characters other than U+0000.
    // spec: 1.5.4
    pub(crate) fn text(&mut self) -> Result<&'a str, Fault> {
        let text = str::from_utf8(self.binary()?).ok().filter(|text| !text.contains('\0'));
        text.ok_or_else(|| Fault::malformed("a string is not UTF-8, or contains U+0000"))
    }

    /// Reads a string that names something.
    #[inline]
    pub(crate) fn name(&mut self) -> Result<&'a str, Fault> {
        printable(self.binary()?)
            .ok_or_else(|| Fault::malformed("a name is not UTF-8, or contains a control character"))
    }

    #[inline]
    pub(crate) fn packet_id(&mut self) -> Result<u16, Fault> {
        Some(self.u16()?).filter(|id| *id != 0).ok_or_else(|| Fault::malformed("packet id 0"))
    }
}

/// Returns the value and the length of the variable byte integer at the start of `bytes`, or `None`
/// if it is incomplete. It may be longer than its value needs, as MQTT 3.1.1 allows.
#[inline]
pub(super) fn padded_varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, Fault> {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate() {
        value |= u32::from(byte & 0x7F) << (7 * at);
        match (at, byte) {
            (3, 0x80..) => {
                return Err(Fault::malformed("invalid variable byte integer"));
            }
            (_, ..0x80) => return Ok(Some((value, at + 1))),
            _ => {}
        }
    }
    Ok(None)
}

/// Returns the bytes as text if they are UTF-8 without control characters and non-characters, for
/// which a receiver may close the connection.
#[inline]
pub(crate) fn printable(bytes: &[u8]) -> Option<&str> {
    let text = str::from_utf8(bytes).ok()?;
    let is_ascii = bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~'));
    let is_excluded = |c: char| {
        c.is_control() || matches!(c, '\u{FDD0}'..='\u{FDEF}') || u32::from(c) & 0xFFFE == 0xFFFE
    };
    (is_ascii || !text.chars().any(is_excluded)).then_some(text)
}

fn truncated() -> Fault {
    Fault::malformed("the packet ends within a field")
}
