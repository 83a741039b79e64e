//! Protocol headers and the frame header. Hot path.
//!
//! ```text
//! frame | size u32 | data offset u8, in words | type u8 | channel u16 | extension | body |
//! ```

// spec: 2.2 version negotiation, 2.3 framing

use crate::error::Result;
use crate::types::writer::wide;
use crate::{Buffer, DecodeError, Writer};

/// The size of a frame header without an extension.
pub const FRAME_HEADER_BYTES: usize = 8;

/// The frame size that every peer accepts, and the lowest limit that it may announce.
pub const FRAME_BYTES_MIN: u32 = 512;

/// The data offset of a frame without an extension.
pub(crate) const DATA_OFFSET: u8 = 2;

/// The eight bytes that start a layer of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolHeader {
    /// AMQP frames follow.
    Amqp = 0,
    /// A TLS handshake follows.
    Tls = 2,
    /// SASL frames follow.
    Sasl = 3,
}

impl ProtocolHeader {
    /// Returns `None` for the header of another protocol or version.
    #[must_use]
    pub fn decode(bytes: &[u8; 8]) -> Option<Self> {
        [Self::Amqp, Self::Tls, Self::Sasl].into_iter().find(|header| header.bytes() == *bytes)
    }

    /// Returns the encoded header.
    #[must_use]
    pub const fn bytes(self) -> [u8; 8] {
        [b'A', b'M', b'Q', b'P', self as u8, 1, 0, 0]
    }
}

/// The layer that a frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// The body is a [`Performative`](crate::Performative) and its payload, or empty.
    Amqp = 0,
    /// The body is a [`Sasl`](crate::Sasl).
    Sasl = 1,
}

/// One frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The layer.
    pub kind: FrameKind,
    /// The sender's channel; meaningless in a SASL frame.
    pub channel: u16,
    /// The body, which is empty in a heartbeat.
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the first frame of `input` and its size, or `None` while it is incomplete.
    ///
    /// # Errors
    /// The header is invalid or announces more than `frame_bytes_max`. Eight bytes suffice to tell,
    /// so an oversized frame is never buffered.
    #[inline]
    pub fn split(input: &'a [u8], frame_bytes_max: u32) -> Result<Option<(Self, usize)>> {
        let start = Self::split_start(input, frame_bytes_max)?;
        Ok(start.filter(|(_, size)| *size <= input.len()))
    }

    /// Like [`Self::split`], but returns the frame as soon as its body begins, with as much of that
    /// as has arrived.
    ///
    /// # Errors
    /// The same as those of [`Self::split`].
    #[inline]
    pub fn split_start(input: &'a [u8], frame_bytes_max: u32) -> Result<Option<(Self, usize)>> {
        let Some(&[s0, s1, s2, s3, offset, kind, c0, c1]) = input.first_chunk() else {
            return Ok(None);
        };
        let size = u32::from_be_bytes([s0, s1, s2, s3]);
        if size > frame_bytes_max {
            return Err(DecodeError::FrameTooLarge { size, max: frame_bytes_max });
        }
        let start = usize::from(offset) * 4;
        let end = size as usize;
        if start < FRAME_HEADER_BYTES || start > end {
            return Err(DecodeError::BadFrameHeader);
        }
        let kind = match kind {
            0 => FrameKind::Amqp,
            1 => FrameKind::Sasl,
            other => return Err(DecodeError::UnknownFrameType(other)),
        };
        let channel = u16::from_be_bytes([c0, c1]);
        let body = input.get(start..end.min(input.len()));
        Ok(body.map(|body| (Self { kind, channel, body }, end)))
    }
}

/// Appends an empty frame.
pub fn put_heartbeat(out: &mut impl Buffer) {
    put_frame(out, FrameKind::Amqp, 0, &[], |_| ());
}

/// Appends a frame with the value that `fill` writes, followed by `payload`.
#[inline]
pub(crate) fn put_frame<B: Buffer>(
    out: &mut B,
    kind: FrameKind,
    channel: u16,
    payload: &[u8],
    fill: impl FnOnce(&mut Writer<'_, B>),
) {
    let start = out.len();
    let [c0, c1] = channel.to_be_bytes();
    out.extend_from_slice(&[0, 0, 0, 0, DATA_OFFSET, kind as u8, c0, c1]);
    fill(&mut Writer::new(out));
    out.extend_from_slice(payload);
    let size = wide(out.len() - start);
    out[start..start + 4].copy_from_slice(&size);
}
