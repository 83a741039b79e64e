//! Decoders for only the commonest forms of a transfer and a message. Hot path.
//!
//! They return `None` for any other input, valid or not, and the caller then uses the general
//! decoder. Without errors to build and large values to move, they take a fraction of its time.

use crate::message::{APPLICATION_PROPERTIES, DATA, DELIVERY_ANNOTATIONS, data_head_bytes};
use crate::types::code::{self, DESCRIBED, ULONG8};
use crate::types::decode::{take_byte, take_data, take_size, taken};
use crate::{Header, Transfer};

impl<'a> Transfer<'a> {
    /// Like [`Self::decode`], for a transfer without a state or a settle mode.
    #[inline]
    #[must_use]
    pub fn decode_plain(mut body: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut fields = PlainFields::open(Self::CODE, &mut body)?;
        let transfer = Self {
            handle: fields.next(uint)??,
            delivery_id: fields.next(uint)?,
            delivery_tag: fields.next(binary)?,
            message_format: fields.next(uint)?,
            settled: fields.next(boolean)?,
            more: fields.flag()?,
            rcv_settle_mode: fields.next(|_, _| None)?,
            state: fields.next(|_, _| None)?,
            resume: fields.flag()?,
            aborted: fields.flag()?,
            batchable: fields.flag()?,
        };
        fields.is_complete().then_some((transfer, body))
    }
}

/// A message that ends with its only data section, which has the shortest encoding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Outline<'a> {
    /// The header.
    pub header: Header,
    /// The sections between the header and the body. They are not validated.
    pub skipped: &'a [u8],
    /// The payload of the data section.
    pub data: &'a [u8],
}

impl<'a> Outline<'a> {
    /// Finds the header and the body in the payload of a delivery.
    #[inline]
    #[must_use]
    pub fn decode(mut payload: &'a [u8]) -> Option<Self> {
        let has_header = section_at(payload)? == Header::CODE;
        let header = if has_header { take_header(&mut payload)? } else { Header::default() };
        let after_header = payload;
        while let DELIVERY_ANNOTATIONS..=APPLICATION_PROPERTIES = section_at(payload)? {
            payload = &payload[DESCRIPTOR_BYTES..];
            take_data(take_byte(&mut payload).ok()?, &mut payload).ok()?;
        }
        let mut rest = after_descriptor(DATA, payload)?;
        let data = binary(take_byte(&mut rest).ok()?, &mut rest)?;
        let is_plain = rest.is_empty() && payload.len() == data_head_bytes(data.len()) + data.len();
        is_plain.then(|| Self { header, skipped: taken(after_header, payload), data })
    }
}

#[inline]
fn take_header(input: &mut &[u8]) -> Option<Header> {
    let mut fields = PlainFields::open(Header::CODE, input)?;
    let header = Header {
        durable: fields.flag()?,
        priority: fields.next(ubyte)?,
        ttl: fields.next(uint)?,
        first_acquirer: fields.flag()?,
        delivery_count: fields.next(uint)?.unwrap_or(0),
    };
    fields.is_complete().then_some(header)
}

/// The size of a numeric descriptor in its shortest form.
const DESCRIPTOR_BYTES: usize = 3;

#[inline]
fn section_at(bytes: &[u8]) -> Option<u64> {
    if let [DESCRIBED, ULONG8, small, ..] = *bytes { Some(small.into()) } else { None }
}

#[inline]
fn after_descriptor(descriptor: u64, bytes: &[u8]) -> Option<&[u8]> {
    (section_at(bytes)? == descriptor).then(|| &bytes[DESCRIPTOR_BYTES..])
}

/// The fields of a composite that have not been read.
struct PlainFields<'a> {
    n_announced: u32,
    n_read: u32,
    rest: &'a [u8],
}

// As calls, these methods would cost more than their work.
impl<'a> PlainFields<'a> {
    #[inline(always)]
    fn open(descriptor: u64, input: &mut &'a [u8]) -> Option<Self> {
        *input = after_descriptor(descriptor, input)?;
        let (n_announced, rest) = match take_byte(input).ok()? {
            code::LIST0 => (0, &[][..]),
            code @ (code::LIST8 | code::LIST32) => {
                let mut rest = take_sized(code, input)?;
                (take_size(code, &mut rest).ok()?, rest)
            }
            _ => return None,
        };
        Some(Self { n_announced, n_read: 0, rest })
    }

    /// Reads a field with `take`, which gets its format code. The inner `None` is an absent field.
    #[inline(always)]
    fn next<T>(&mut self, take: impl FnOnce(u8, &mut &'a [u8]) -> Option<T>) -> Option<Option<T>> {
        let Some(&code) = self.rest.split_off_first() else { return Some(None) };
        self.n_read += 1;
        if code == code::NULL { Some(None) } else { take(code, &mut self.rest).map(Some) }
    }

    /// Reads a boolean that is false by default.
    #[inline(always)]
    fn flag(&mut self) -> Option<bool> {
        Some(self.next(boolean)? == Some(true))
    }

    #[inline(always)]
    fn is_complete(&self) -> bool {
        self.rest.is_empty() && self.n_read == self.n_announced
    }
}

#[inline(always)]
fn boolean(code: u8, _: &mut &[u8]) -> Option<bool> {
    matches!(code, code::TRUE | code::FALSE).then_some(code == code::TRUE)
}

#[inline(always)]
fn ubyte(code: u8, input: &mut &[u8]) -> Option<u8> {
    if code == code::UBYTE { take_byte(input).ok() } else { None }
}

#[inline(always)]
fn uint(code: u8, input: &mut &[u8]) -> Option<u32> {
    match code {
        code::UINT0 => Some(0),
        code::UINT8 => take_byte(input).ok().map(u32::from),
        code::UINT => Some(u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?)),
        _ => None,
    }
}

#[inline(always)]
fn binary<'a>(code: u8, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    if matches!(code, code::BINARY8 | code::BINARY32) { take_sized(code, input) } else { None }
}

#[inline(always)]
fn take_sized<'a>(code: u8, input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_size(code, input).ok()?;
    input.split_off(..len as usize)
}
