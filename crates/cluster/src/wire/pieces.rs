//! Encodes a large frame one piece at a time, so that its messages are not copied as a whole for
//! each peer. From feature level 4 on, each piece can travel as a [`Fragment`], so that the frames
//! of other queues pass between them.
//!
//! The frame is serialised again for each piece. That costs time per field, not per byte.

use postcard::ser_flavors::Flavor;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;

use super::{Frame, OpaqueBytes, PAYLOAD_BYTES_MAX, PeerFrame, WireError, header_fields};

/// A part of the payload of a [`Frame`]. A connection carries the fragments of one frame at a time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fragment {
    offset: usize,
    /// The size of the whole payload.
    total_bytes: usize,
    pub(super) bytes: OpaqueBytes,
}

impl Fragment {
    /// Encodes at most `bytes_max` bytes of a basic frame, from `offset` on.
    ///
    /// # Panics
    /// If the frame is not basic.
    #[must_use]
    pub fn of(frame: &PeerFrame, offset: usize, bytes_max: usize) -> Self {
        assert!(matches!(frame, PeerFrame::Basic(_)), "only basic frames are reassembled");
        let mut bytes = Vec::with_capacity(bytes_max);
        match put_range(frame, offset, offset + bytes_max, &mut bytes) {
            Ok(total_bytes) => Self { offset, total_bytes, bytes: bytes.into() },
            Err(error) => unreachable!("every frame can be serialised: {error}"),
        }
    }

    /// Returns the offset of the next fragment, unless this is the last.
    #[must_use]
    pub fn next_offset(&self) -> Option<usize> {
        let end = self.offset.saturating_add(self.bytes.len());
        (end < self.total_bytes).then_some(end)
    }
}

/// The fragments of a frame that have arrived.
#[derive(Debug, Default)]
pub struct Reassembly {
    payload: Vec<u8>,
}

/// Why fragments do not make a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFragments {
    /// They announce this many bytes.
    #[error("{0} bytes exceed the maximum size of a frame")]
    TooLarge(usize),
    /// The decoder has rejected their bytes with this text.
    #[error("{0}")]
    Malformed(String),
}

impl Reassembly {
    /// Adds a fragment, and returns the frame that it completes. The rest of a frame that began on
    /// an earlier connection is ignored: its sender repeats it like any frame that a reset loses.
    ///
    /// # Errors
    /// The fragments do not make a frame.
    pub fn add(&mut self, fragment: &Fragment) -> Result<Option<Frame>, InvalidFragments> {
        if fragment.total_bytes > PAYLOAD_BYTES_MAX {
            return Err(InvalidFragments::TooLarge(fragment.total_bytes));
        }
        if fragment.offset == 0 {
            self.payload = Vec::with_capacity(fragment.total_bytes);
        }
        if fragment.offset != self.payload.len() {
            return Ok(None);
        }
        self.payload.extend_from_slice(&fragment.bytes);
        if fragment.next_offset().is_some() {
            return Ok(None);
        }
        postcard::from_bytes(&std::mem::take(&mut self.payload))
            .map(Some)
            .map_err(|error| InvalidFragments::Malformed(error.to_string()))
    }
}

/// The part of a frame that has not been encoded yet.
pub(crate) struct FramePieces<'a> {
    frame: &'a PeerFrame,
    payload_bytes: usize,
    n_encoded: usize,
}

impl<'a> FramePieces<'a> {
    /// Appends the frame's header to `out`. It fails like [`PeerFrame::encode_as`].
    pub(crate) fn begin(
        frame: &'a PeerFrame,
        version: u16,
        stream: u32,
        out: &mut Vec<u8>,
    ) -> Result<Self, WireError> {
        frame.fits(version)?;
        let mut payload_bytes = 0;
        visit_payload(frame, |part| payload_bytes += part.len())?;
        let fields = header_fields(frame.kind(), payload_bytes, version, stream)?;
        let mut crc = crc32c::crc32c(&fields);
        visit_payload(frame, |part| crc = crc32c::crc32c_append(crc, part))?;
        out.extend_from_slice(&fields);
        out.extend_from_slice(&crc.to_be_bytes());
        Ok(Self { frame, payload_bytes, n_encoded: 0 })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.n_encoded == self.payload_bytes
    }

    /// Appends at most `bytes_max` further bytes of the payload to `out`.
    pub(crate) fn put(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> Result<(), WireError> {
        let start = self.n_encoded;
        let end = self.payload_bytes.min(start + bytes_max);
        put_range(self.frame, start, end, out)?;
        self.n_encoded = end;
        Ok(())
    }
}

/// Appends a range of a frame's encoded payload to `out`, and returns the size of the whole.
fn put_range(
    frame: &PeerFrame,
    start: usize,
    end: usize,
    out: &mut Vec<u8>,
) -> Result<usize, WireError> {
    let mut offset = 0;
    visit_payload(frame, |part| {
        let within = |position: usize| position.saturating_sub(offset).min(part.len());
        out.extend_from_slice(&part[within(start)..within(end)]);
        offset += part.len();
    })?;
    Ok(offset)
}

/// Passes the parts of a frame's encoded payload to `visit`, in order.
fn visit_payload(frame: &PeerFrame, visit: impl FnMut(&[u8])) -> Result<(), WireError> {
    let visited = match frame {
        PeerFrame::Basic(basic) => postcard::serialize_with_flavor(basic, Visitor(visit)),
        _ => postcard::serialize_with_flavor(frame, Visitor(visit)),
    };
    visited.map_err(|_| WireError::Malformed(frame.kind()))
}

struct Visitor<F>(F);

impl<F: FnMut(&[u8])> Flavor for Visitor<F> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.try_extend(&[byte])
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::samples::{frames, transfers};
    use super::super::{VERSION, VERSION_MAX};
    use super::*;

    fn in_pieces(frame: &PeerFrame, version: u16, size: usize) -> Result<Vec<u8>, WireError> {
        let mut out = Vec::new();
        let mut pieces = FramePieces::begin(frame, version, 7, &mut out)?;
        while !pieces.is_done() {
            let before = out.len();
            pieces.put(size, &mut out)?;
            assert!(out.len() - before <= size);
        }
        Ok(out)
    }

    #[test]
    fn fragments_give_their_frame_unless_the_first_is_lost() {
        let mut reassembly = Reassembly::default();
        for frame in frames() {
            let whole = PeerFrame::from(frame.clone());
            let next = |last: &Fragment| Some(Fragment::of(&whole, last.next_offset()?, 3));
            let all = Vec::from_iter(std::iter::successors(Some(Fragment::of(&whole, 0, 3)), next));
            let arriving = all[1..].iter().chain(&all[..all.len() - 1]).chain(&all);
            let complete = Vec::from_iter(arriving.filter_map(|it| reassembly.add(it).unwrap()));
            assert_eq!(complete, [frame]);
        }
        let huge = Fragment { offset: 0, total_bytes: PAYLOAD_BYTES_MAX + 1, bytes: vec![].into() };
        assert!(reassembly.add(&huge).is_err());
    }

    #[test]
    fn pieces_of_any_size_give_the_bytes_or_the_error_of_the_whole_frame() {
        let basic = frames().into_iter().map(PeerFrame::from);
        for frame in basic.chain(transfers().into_iter().map(PeerFrame::from)) {
            for version in [VERSION, VERSION_MAX] {
                let mut whole = Vec::new();
                let expected = frame.encode_as(version, 7, &mut whole).map(|()| whole);
                for size in [1, 3, 64, 1 << 20] {
                    assert_eq!(in_pieces(&frame, version, size), expected, "{frame:?}");
                }
            }
        }
    }
}
