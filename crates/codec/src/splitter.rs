//! Extracts complete frames from a byte stream. The caller owns the buffer and advances it by the
//! length returned with each frame.
//!
//! Hot path.

use crate::{DecodeError, FRAME_END, FRAME_OVERHEAD, Frame, FrameKind};

/// The payload limit when frame_max is 0 (unlimited) or larger. 128 MiB is the largest default
/// message size of any RabbitMQ version, and such a peer may send a whole body in one frame.
pub const FRAME_PAYLOAD_CAP: u32 = 128 * 1024 * 1024;

/// RabbitMQ accepts payloads that exceed the frame_max limit by this many bytes.
// rabbitmq: framing errors
const PAYLOAD_TOLERANCE: u32 = 8;

/// The bytes that precede a frame's payload.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHead {
    /// The frame's type.
    pub kind: FrameKind,
    /// The channel number.
    pub channel: u16,
    /// The announced size of the payload.
    pub size: u32,
}

impl FrameHead {
    /// Returns the head of the first frame and the input after it, unless the head is incomplete.
    #[inline]
    #[must_use]
    pub fn split(input: &[u8]) -> Option<(Self, &[u8])> {
        let [kind, c0, c1, s0, s1, s2, s3, rest @ ..] = input else { return None };
        let channel = u16::from_be_bytes([*c0, *c1]);
        let size = u32::from_be_bytes([*s0, *s1, *s2, *s3]);
        Some((Self { kind: FrameKind(*kind), channel, size }, rest))
    }
}

/// Splits a byte stream into frames and rejects oversized frames before they are buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Splitter {
    frame_max: u32,
    /// The largest accepted payload, derived from `frame_max`.
    payload_max: u32,
}

impl Splitter {
    /// Creates a splitter for frames of at most `frame_max` bytes, including header and end octet.
    /// With 0, only [`FRAME_PAYLOAD_CAP`] applies.
    #[must_use]
    pub fn new(frame_max: u32) -> Self {
        let payload_max = match frame_max {
            0 => FRAME_PAYLOAD_CAP,
            _ => frame_max
                .saturating_sub(FRAME_OVERHEAD as u32)
                .saturating_add(PAYLOAD_TOLERANCE)
                .min(FRAME_PAYLOAD_CAP),
        };
        Self { frame_max, payload_max }
    }

    /// Applies a newly negotiated limit to the frames that follow.
    pub fn set_frame_max(&mut self, frame_max: u32) {
        *self = Self::new(frame_max);
    }

    /// Returns the configured frame_max; 0 means unlimited.
    #[must_use]
    pub fn frame_max(&self) -> u32 {
        self.frame_max
    }

    /// Returns the first frame of `input` and its encoded length, or `None` if more bytes are
    /// needed.
    ///
    /// # Errors
    /// [`DecodeError::FrameTooLarge`] as soon as the frame header is complete, and
    /// [`DecodeError::BadFrameEnd`]. After either, the rest of the stream cannot be decoded.
    #[inline]
    pub fn split<'b>(&self, input: &'b [u8]) -> Result<Option<(Frame<'b>, usize)>, DecodeError> {
        let Some((FrameHead { kind, channel, size }, rest)) = FrameHead::split(input) else {
            return Ok(None);
        };
        if size > self.payload_max {
            return Err(self.too_large(size));
        }
        let size = size as usize;
        let Some((payload, [end, ..])) = rest.split_at_checked(size) else { return Ok(None) };
        if *end != FRAME_END {
            return Err(DecodeError::BadFrameEnd(*end));
        }
        Ok(Some((Frame { kind, channel, payload }, size + FRAME_OVERHEAD)))
    }

    #[cold]
    fn too_large(&self, size: u32) -> DecodeError {
        let max = match self.frame_max {
            0 => FRAME_PAYLOAD_CAP,
            max => max.saturating_sub(FRAME_OVERHEAD as u32).min(FRAME_PAYLOAD_CAP),
        };
        DecodeError::FrameTooLarge { size, max }
    }
}

#[cfg(test)]
mod tests;
