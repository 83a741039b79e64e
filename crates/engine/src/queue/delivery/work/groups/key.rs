//! Derives a message's group from its header. Hot path.

use crate::ids::Seq;
use crate::record::Record;
use foldhash::quality::FixedState;
use leveret_codec::{Properties, ValueView};
use std::hash::{BuildHasher, Hash};

/// A hash of the header's value. Two values with the same hash form one group, which reduces
/// parallelism and keeps the order of both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct GroupKey(u64);

impl GroupKey {
    /// Returns the group of the message at `position`. Without a value it is a group of its own.
    ///
    /// Client libraries choose the wire type, so a whole number is the same group in every width,
    /// as a floating-point number and as decimal text.
    pub(super) fn of(record: &Record<'_>, header: &str, position: Seq) -> Self {
        let headers = Properties::new(record.properties()).headers();
        let value = headers.and_then(|headers| headers.get(header)).unwrap_or(ValueView::Void);
        match value {
            ValueView::LongString(text) | ValueView::ByteArray(text) => Self::text(text),
            ValueView::Void => Self::hash(b'V', position),
            ValueView::Bool(value) => Self::text(if value { b"true" } else { b"false" }),
            ValueView::Byte(value) => Self::signed(value.into()),
            ValueView::UnsignedByte(value) => Self::signed(value.into()),
            ValueView::Short(value) => Self::signed(value.into()),
            ValueView::UnsignedShort(value) => Self::signed(value.into()),
            ValueView::Int(value) => Self::signed(value.into()),
            ValueView::UnsignedInt(value) => Self::signed(value.into()),
            ValueView::Long(value) | ValueView::LongUpper(value) => Self::signed(value),
            ValueView::Timestamp(value) => Self::whole(false, value),
            ValueView::Float(value) => Self::real(value.into()),
            ValueView::Double(value) => Self::real(value),
            ValueView::Decimal { scale, value } => Self::hash(b'D', (scale, value)),
            ValueView::Array(array) => Self::hash(b'A', array.as_bytes()),
            ValueView::Table(table) => Self::hash(b'F', table.as_bytes()),
        }
    }

    fn real(value: f64) -> Self {
        let whole = value as i64;
        let is_whole = value == 0.0 || (whole as f64).to_bits() == value.to_bits();
        if is_whole { Self::signed(whole) } else { Self::hash(b'd', value.to_bits()) }
    }

    fn signed(value: i64) -> Self {
        Self::whole(value < 0, value.unsigned_abs())
    }

    fn whole(is_negative: bool, magnitude: u64) -> Self {
        // Room for a sign and the 20 digits of the largest magnitude.
        let mut text = [b'-'; 21];
        let mut start = text.len();
        let mut rest = magnitude;
        while rest > 0 || start == text.len() {
            start -= 1;
            text[start] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        Self::text(&text[start - usize::from(is_negative)..])
    }

    fn text(text: &[u8]) -> Self {
        Self::hash(b'S', text)
    }

    fn hash(kind: u8, value: impl Hash) -> Self {
        Self(FixedState::default().hash_one((kind, value)))
    }
}
