//! Varints and byte strings in the storage formats. Decoding is strict: any input yields a value or
//! [`Corrupt`], never a panic or a large allocation.

use bytes::Bytes;
use std::ops::RangeInclusive;
use thiserror::Error;

/// The error for stored bytes that this build cannot decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("stored data is corrupt at offset {at}: {what}")]
pub struct Corrupt {
    /// A description of the defect.
    pub what: &'static str,
    /// The byte offset at which it was detected.
    pub at: usize,
}

/// Appends an LEB128 varint: seven bits per byte, lowest first, with the top bit clear in the last
/// byte.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// A cursor over stored bytes.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    len: usize,
    /// The underlying buffer, if slices of it can be retained without copying.
    whole: Option<&'a Bytes>,
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, len: bytes.len(), whole: None }
    }

    /// Creates a reader whose [`Self::take_bytes`] returns slices that keep all of `bytes` alive.
    pub fn sharing(bytes: &'a Bytes) -> Self {
        Self { whole: Some(bytes), ..Self::new(bytes) }
    }

    #[inline]
    pub fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the number of bytes read.
    #[inline]
    pub fn position(&self) -> usize {
        self.len - self.rest.len()
    }

    /// Builds an error at the current offset.
    pub fn corrupt(&self, what: &'static str) -> Corrupt {
        Corrupt { what, at: self.position() }
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, Corrupt> {
        let (first, rest) =
            self.rest.split_first().ok_or_else(|| self.corrupt("unexpected end of data"))?;
        self.rest = rest;
        Ok(*first)
    }

    /// Reads a varint written by [`put_varint`]. Rejects over-long encodings.
    pub fn varint(&mut self) -> Result<u64, Corrupt> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if (bits << shift) >> shift != bits || (byte == 0 && shift > 0) {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.corrupt("malformed varint"))
    }

    /// Reads a varint that must fit 32 bits.
    #[inline]
    pub fn varint_u32(&mut self) -> Result<u32, Corrupt> {
        let value = self.varint()?;
        u32::try_from(value).map_err(|_| self.corrupt("varint exceeds 32 bits"))
    }

    /// Reads an item count, and checks that the remaining input can hold that many items of at
    /// least `item` bytes.
    #[inline]
    pub fn count(&mut self, item: usize) -> Result<usize, Corrupt> {
        let n = usize::try_from(self.varint()?).ok();
        n.filter(|n| n.saturating_mul(item) <= self.rest.len())
            .ok_or_else(|| self.corrupt("item count exceeds the remaining data"))
    }

    #[inline]
    pub fn take(&mut self, n: usize) -> Result<&'a [u8], Corrupt> {
        let (front, rest) = self
            .rest
            .split_at_checked(n)
            .ok_or_else(|| self.corrupt("length exceeds the remaining data"))?;
        self.rest = rest;
        Ok(front)
    }

    /// Like [`Self::take`], but returns owned bytes.
    pub(crate) fn take_bytes(&mut self, n: usize) -> Result<Bytes, Corrupt> {
        let whole = self.whole;
        let bytes = self.take(n)?;
        Ok(whole.map_or_else(|| Bytes::copy_from_slice(bytes), |whole| whole.slice_ref(bytes)))
    }

    /// Reads the version byte and checks that it is `known`.
    pub fn version(&mut self, known: u8) -> Result<(), Corrupt> {
        self.version_of(known..=known).map(|_| ())
    }

    /// Reads the version byte and checks that it is within `known`.
    pub fn version_of(&mut self, known: RangeInclusive<u8>) -> Result<u8, Corrupt> {
        let version = self.byte()?;
        let is_known = known.contains(&version);
        is_known.then_some(version).ok_or_else(|| self.corrupt("unknown format version"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_round_trip(values in prop::collection::vec(
            prop_oneof![any::<u64>(), 0u64..300, Just(u64::MAX)], 0..9)
        ) {
            let mut bytes = Vec::new();
            values.iter().for_each(|value| put_varint(&mut bytes, *value));
            let mut reader = Reader::new(&bytes);
            for value in &values {
                prop_assert_eq!(reader.varint(), Ok(*value));
            }
            prop_assert!(reader.is_at_end() && reader.byte().is_err());
        }

        #[test]
        fn only_the_shortest_varint_encoding_is_accepted(bytes in prop::collection::vec(any::<u8>(), 0..12)) {
            let mut reader = Reader::new(&bytes);
            if let Ok(value) = reader.varint() {
                let mut again = Vec::new();
                put_varint(&mut again, value);
                prop_assert_eq!(&again[..], &bytes[..bytes.len() - reader.rest.len()]);
            }
        }
    }
}
