//! Buffers the frames that arrive on a channel while a call is pending. The connection limits their
//! total size.

use leveret_codec::{FRAME_OVERHEAD, Frame, FrameKind};

/// The buffered frames of one channel, in arrival order.
#[derive(Debug, Default)]
pub(crate) struct BufferedFrames {
    bytes: Vec<u8>,
}

/// The size of the prefix of each payload: the frame type and the length.
const HEAD: usize = 5;

impl BufferedFrames {
    /// Appends a frame, and returns its size for the connection's limit.
    pub(crate) fn push(&mut self, frame: &Frame<'_>) -> usize {
        self.bytes.push(frame.kind.0);
        self.bytes.extend_from_slice(&(frame.payload.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(frame.payload);
        frame.payload.len() + FRAME_OVERHEAD
    }

    /// Takes all frames; read them with [`first_frame`].
    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }
}

/// Splits the result of [`BufferedFrames::take`] into its first frame and the remainder.
pub(crate) fn first_frame(bytes: &[u8], channel: u16) -> Option<(Frame<'_>, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<HEAD>()?;
    let [kind, l0, l1, l2, l3] = *head;
    let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    let (payload, rest) = rest.split_at_checked(len)?;
    Some((Frame { kind: FrameKind(kind), channel, payload }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_round_trip_in_order() {
        let mut buffered = BufferedFrames::default();
        let frames = [(1, &b"abc"[..]), (3, b""), (2, b"xy")];
        for (kind, payload) in frames {
            buffered.push(&Frame { kind: FrameKind(kind), channel: 9, payload });
        }
        let bytes = buffered.take();
        assert!(buffered.take().is_empty());
        let mut rest = bytes.as_slice();
        for (kind, payload) in frames {
            let (frame, after) = first_frame(rest, 9).unwrap();
            assert_eq!(frame, Frame { kind: FrameKind(kind), channel: 9, payload });
            rest = after;
        }
        assert!(first_frame(rest, 9).is_none());
    }
}
