//! Changes selected properties and preserves all other bytes.

use crate::cursor::Cursor;
use crate::properties::{flag, skip};
use crate::{DecodeError, SHORT_STRING_MAX};

/// The flags of the properties in [`PropertyChanges`].
const CHANGEABLE: u16 = flag::HEADERS | flag::DELIVERY_MODE | flag::EXPIRATION | flag::REPLY_TO;

/// The change to one property.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Change<'a> {
    /// Leaves the property unchanged, present or absent.
    #[default]
    Keep,
    /// Removes the property if present.
    Remove,
    /// Sets the property to this value, without a length prefix: a short string, an encoded table
    /// or an octet.
    Set(&'a [u8]),
}

/// The properties that a broker changes: headers (BCC, dead-lettering), delivery mode (streams),
/// expiration (dead-lettering), reply-to (direct replies).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PropertyChanges<'a> {
    /// The headers table.
    pub headers: Change<'a>,
    /// The delivery mode.
    pub delivery_mode: Change<'a>,
    /// The per-message TTL.
    pub expiration: Change<'a>,
    /// The address for replies.
    pub reply_to: Change<'a>,
}

impl<'a> PropertyChanges<'a> {
    fn of(&self, property: u16) -> Change<'a> {
        match property {
            flag::HEADERS => self.headers,
            flag::DELIVERY_MODE => self.delivery_mode,
            flag::EXPIRATION => self.expiration,
            flag::REPLY_TO => self.reply_to,
            _ => Change::Keep,
        }
    }
}

/// Appends `original` to `out` with `changes` applied. All other bytes, including unused flag bits,
/// are preserved. On error `out` is unchanged.
///
/// # Errors
/// [`DecodeError::Truncated`] or [`DecodeError::TrailingBytes`] if `original` is malformed, and
/// [`DecodeError::StringTooLong`] if a new string exceeds 255 bytes.
pub fn rewrite(
    original: &[u8],
    changes: &PropertyChanges<'_>,
    out: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let start = out.len();
    out.reserve(original.len());
    let result = append(original, changes, out);
    if result.is_err() {
        out.truncate(start);
    }
    result
}

fn append(
    original: &[u8],
    changes: &PropertyChanges<'_>,
    out: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let mut cursor = Cursor(original);
    let before = cursor.u16()?;
    let mut after = before;
    let start = out.len();
    out.extend_from_slice(&[0; 2]);
    // The properties are in the order of their flags, highest first.
    let mut left = before | CHANGEABLE;
    while left >= flag::CLUSTER_ID {
        let bit = 1_u16 << left.ilog2();
        let from = cursor.0;
        if before & bit != 0 {
            skip(&mut cursor, bit)?;
        }
        match changes.of(bit) {
            Change::Keep => {
                let used = from.len() - cursor.0.len();
                out.extend_from_slice(from.get(..used).unwrap_or_default());
            }
            Change::Remove => after &= !bit,
            Change::Set(value) => {
                after |= bit;
                put_value(bit, value, out)?;
            }
        }
        left &= !bit;
    }
    if let Some(target) = out.get_mut(start..start + 2) {
        target.copy_from_slice(&after.to_be_bytes());
    }
    cursor.finish()
}

/// Appends an octet, or a table or short string with its length prefix.
pub(super) fn put_value(property: u16, value: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
    match property {
        flag::DELIVERY_MODE => {}
        flag::HEADERS => out.extend_from_slice(&(value.len() as u32).to_be_bytes()),
        _ if value.len() > SHORT_STRING_MAX => return Err(DecodeError::StringTooLong),
        _ => out.push(value.len() as u8),
    }
    out.extend_from_slice(value);
    Ok(())
}
