//! Splits a message into transfer frames. Hot path.
//!
//! Every frame of a delivery repeats the same fields in a fixed layout, so a frame's head is a few
//! stores and its size is known beforehand.

use crate::frame::DATA_OFFSET;
use crate::types::code::{BINARY8, DESCRIBED, FALSE, LIST8, NULL, TRUE, UINT, ULONG8};
use crate::types::writer::wide;
use crate::{Buffer, FRAME_BYTES_MIN, FrameKind, Transfer};

/// The longest delivery tag that the specification allows.
pub const DELIVERY_TAG_BYTES_MAX: usize = 32;

/// The bytes of a frame before the tag, and between the tag and the payload.
const BEFORE_TAG: usize = 26;
const AFTER_TAG: usize = 12;

/// The bytes of a frame up to and including the size of the list of fields.
const BEFORE_FIELDS: usize = 13;
const N_FIELDS: u8 = 11;

/// The fields that the transfers of one outgoing message share.
///
/// The methods take the peer's maximum frame size, which counts as at least [`FRAME_BYTES_MIN`].
/// A payload is given in parts, which are sent as if they were concatenated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivery<'a> {
    /// The session's channel.
    pub channel: u16,
    /// The link.
    pub handle: u32,
    /// The delivery's number in the session.
    pub id: u32,
    /// The delivery's name on the link, of at most [`DELIVERY_TAG_BYTES_MAX`] bytes.
    pub tag: &'a [u8],
    /// 0 for an ordinary message.
    pub message_format: u32,
    /// Whether the sender expects no outcome.
    pub settled: bool,
}

impl Delivery<'_> {
    /// Returns the number of frames that a payload needs, which is at least 1.
    #[inline]
    #[must_use]
    pub fn n_frames(&self, payload_bytes: usize, frame_bytes_max: u32) -> usize {
        let room = self.room(frame_bytes_max);
        if payload_bytes <= room { 1 } else { payload_bytes.div_ceil(room) }
    }

    /// Appends all frames of a payload, and returns their number.
    #[inline]
    pub fn put_frames(&self, out: &mut impl Buffer, parts: &[&[u8]], frame_bytes_max: u32) -> u32 {
        let mut offset = Some(0);
        let mut n_frames = 0;
        while let Some(at) = offset {
            offset = self.put_frame(out, parts, at, frame_bytes_max);
            n_frames += 1;
        }
        n_frames
    }

    /// Appends the frame that starts at `offset` of a payload, so that a session window can stop a
    /// message halfway. Returns the offset of the next frame, or `None` after the last.
    ///
    /// # Panics
    /// `offset` lies beyond the payload, or the tag is too long.
    #[inline]
    pub fn put_frame(
        &self,
        out: &mut impl Buffer,
        parts: &[&[u8]],
        offset: usize,
        frame_bytes_max: u32,
    ) -> Option<usize> {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        assert!(offset <= total, "the offset lies within the payload");
        let len = self.put_head(out, total - offset, frame_bytes_max);
        let mut to_skip = offset;
        let mut to_copy = len;
        for part in parts {
            let rest = part.get(to_skip..).unwrap_or_default();
            let piece = rest.get(..to_copy).unwrap_or(rest);
            if !piece.is_empty() {
                out.extend_from_slice(piece);
            }
            to_skip = to_skip.saturating_sub(part.len());
            to_copy -= piece.len();
        }
        Some(offset + len).filter(|next| *next < total)
    }

    /// Appends the next frame without its payload, given the bytes that are still to be sent.
    /// Returns how many of them the caller must append, which it can do without copying them.
    ///
    /// # Panics
    /// The tag is too long.
    #[inline]
    pub fn put_head(
        &self,
        out: &mut impl Buffer,
        bytes_left: usize,
        frame_bytes_max: u32,
    ) -> usize {
        assert!(self.tag.len() <= DELIVERY_TAG_BYTES_MAX, "the delivery tag is too long");
        let len = bytes_left.min(self.room(frame_bytes_max));
        let flag = |is_set: bool| if is_set { TRUE } else { FALSE };
        let fields_bytes = (self.head_bytes() - BEFORE_FIELDS) as u8;

        let mut before = [0; BEFORE_TAG];
        before[..4].copy_from_slice(&wide(self.head_bytes() + len));
        before[4..6].copy_from_slice(&[DATA_OFFSET, FrameKind::Amqp as u8]);
        before[6..8].copy_from_slice(&self.channel.to_be_bytes());
        before[8..11].copy_from_slice(&[DESCRIBED, ULONG8, Transfer::CODE as u8]);
        before[11..14].copy_from_slice(&[LIST8, fields_bytes, N_FIELDS]);
        before[14..19].copy_from_slice(&uint(self.handle));
        before[19..24].copy_from_slice(&uint(self.id));
        before[24..].copy_from_slice(&[BINARY8, self.tag.len() as u8]);
        let mut after = [NULL; AFTER_TAG];
        after[..5].copy_from_slice(&uint(self.message_format));
        after[5..7].copy_from_slice(&[flag(self.settled), flag(len < bytes_left)]);

        out.extend_from_slice(&before);
        out.extend_from_slice(self.tag);
        out.extend_from_slice(&after);
        len
    }

    #[inline]
    fn head_bytes(&self) -> usize {
        BEFORE_TAG + self.tag.len() + AFTER_TAG
    }

    #[inline]
    fn room(&self, frame_bytes_max: u32) -> usize {
        frame_bytes_max.max(FRAME_BYTES_MIN) as usize - self.head_bytes()
    }
}

#[inline]
fn uint(value: u32) -> [u8; 5] {
    let [a, b, c, d] = value.to_be_bytes();
    [UINT, a, b, c, d]
}
