//! Cuts the input into packets, and collects large ones. Hot path.

use leveret_frontend::memory::IncompleteInput;

use crate::codec::{self, Frame};
use crate::fault::{Fault, Reason};
use crate::limits::COLLECTED_BYTES_MIN;

/// The packet type of PUBLISH.
const PUBLISH: u8 = 3;

/// The start of a large packet. It grows only as the bytes arrive.
#[derive(Default)]
pub(super) struct Framer(Option<Box<(Frame, Vec<u8>)>>);

/// The result of looking at the input.
pub(super) enum Cut<'a> {
    /// The first byte and the body of a complete packet, and the bytes of input that it takes.
    Packet(u8, &'a [u8], usize),
    /// This many bytes were collected, and the input has no complete packet.
    Incomplete(usize),
}

impl Framer {
    /// Looks for a packet. It is found again until [`Self::consume`] is called.
    #[inline]
    pub(super) fn cut<'a>(&'a mut self, input: &'a [u8], max: usize) -> Result<Cut<'a>, Fault> {
        if self.0.is_none() {
            let Some(frame) = codec::frame(input)? else { return Ok(Cut::Incomplete(0)) };
            if frame.len > max {
                let text = format!("a packet of {} bytes exceeds the maximum of {max}", frame.len);
                return Err(Fault::new(Reason::PACKET_TOO_LARGE, text));
            }
            if let Some(body) = input.get(frame.header_len..frame.len) {
                return Ok(Cut::Packet(input[0], body, frame.len));
            }
            if frame.len <= COLLECTED_BYTES_MIN {
                return Ok(Cut::Incomplete(0));
            }
            self.0 = Some(Box::new((frame, Vec::new())));
        }
        let Some((frame, bytes)) = self.0.as_deref_mut() else { unreachable!("it was just set") };
        let missing = frame.len - bytes.len();
        let Some(rest) = input.get(..missing) else {
            bytes.extend_from_slice(input);
            return Ok(Cut::Incomplete(input.len()));
        };
        bytes.extend_from_slice(rest);
        Ok(Cut::Packet(bytes[0], &bytes[frame.header_len..], missing))
    }

    /// Returns whether the next packet is a PUBLISH of which little has arrived.
    pub(super) fn begins_publish(&self, input: &[u8]) -> bool {
        let first =
            self.0.as_deref().and_then(|(_, bytes)| bytes.first()).or_else(|| input.first());
        first.is_some_and(|byte| byte >> 4 == PUBLISH) && !self.incomplete().is_under_way()
    }

    #[inline]
    pub(super) fn incomplete(&self) -> IncompleteInput {
        let collected = self.0.as_deref();
        collected
            .map(|(frame, bytes)| IncompleteInput::one(bytes.len(), frame.len))
            .unwrap_or_default()
    }

    #[inline]
    pub(super) fn consume(&mut self) {
        self.0 = None;
    }

    /// Leaves the packet's last `n` bytes in the input, so that the transport offers them again.
    pub(super) fn put_back(&mut self, n: usize) {
        if let Some((_, bytes)) = self.0.as_deref_mut() {
            bytes.truncate(bytes.len() - n);
        }
    }
}
