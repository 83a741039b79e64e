//! Encodes a large frame one piece at a time, so that its messages are not copied as a whole for
//! each peer.
//!
//! The frame is serialised again for each piece. That costs time per field, not per byte.

use postcard::ser_flavors::Flavor;

use super::{PeerFrame, WireError, header_fields};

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
        let mut offset = 0;
        visit_payload(self.frame, |part| {
            let within = |position: usize| position.saturating_sub(offset).min(part.len());
            out.extend_from_slice(&part[within(start)..within(end)]);
            offset += part.len();
        })?;
        self.n_encoded = end;
        Ok(())
    }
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

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn finalize(self) -> postcard::Result<()> {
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
