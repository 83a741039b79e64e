//! Cuts the input into packets, and collects large ones. Hot path.

use bytes::Bytes;
use leveret_frontend::assembly;
use leveret_frontend::memory::IncompleteInput;

use crate::codec::{self, Frame, Version};
use crate::fault::{Fault, Reason};
use crate::limits::COLLECTED_BYTES_MIN;

/// The packet type of PUBLISH.
const PUBLISH: u8 = 3;

/// The start of a large packet. It grows only as the bytes arrive.
#[derive(Default)]
pub(super) struct Framer(Option<Box<(Frame, Vec<u8>)>>);

/// The result of looking at the input.
pub(super) enum Cut<'a> {
    Packet(WholePacket<'a>),
    /// This many bytes were collected, and the input has no complete packet.
    Incomplete(usize),
}

/// A complete packet.
pub(super) struct WholePacket<'a> {
    frame: Frame,
    /// The bytes of input that it takes: its end, or all of it.
    pub(super) input: &'a [u8],
    /// All of its bytes, if they were collected.
    pub(super) assembled: Option<Bytes>,
}

impl WholePacket<'_> {
    /// Returns the first byte, which has the type and the flags.
    #[inline]
    pub(super) fn first(&self) -> u8 {
        self.bytes()[0]
    }

    /// Returns the bytes after the fixed header.
    #[inline]
    pub(super) fn body(&self) -> &[u8] {
        &self.bytes()[self.frame.header_len..]
    }

    /// Fails if the remaining length has more bytes than it needs, which MQTT 5 forbids.
    #[inline]
    pub(super) fn check_length(&self, version: Version) -> Result<(), Fault> {
        let header_len = self.frame.header_len;
        if version == Version::V5 && header_len > 2 && self.bytes()[header_len - 1] == 0 {
            return Err(Fault::malformed("invalid variable byte integer"));
        }
        Ok(())
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        self.assembled.as_deref().unwrap_or(self.input)
    }
}

impl Framer {
    /// Takes the next packet.
    #[inline]
    pub(super) fn cut<'a>(&mut self, input: &'a [u8], max: usize) -> Result<Cut<'a>, Fault> {
        if self.0.is_none() {
            let Some(frame) = codec::frame(input)? else { return Ok(Cut::Incomplete(0)) };
            if frame.len > max {
                let text = format!("a packet of {} bytes exceeds the maximum of {max}", frame.len);
                return Err(Fault::new(Reason::PACKET_TOO_LARGE, text));
            }
            if let Some(input) = input.get(..frame.len) {
                return Ok(Cut::Packet(WholePacket { frame, input, assembled: None }));
            }
            if frame.len <= COLLECTED_BYTES_MIN {
                return Ok(Cut::Incomplete(0));
            }
            self.0 = Some(Box::new((frame, Vec::new())));
        }
        let Some(mut collected) = self.0.take() else { unreachable!("it was just set") };
        let (frame, bytes) = &mut *collected;
        let input = &input[..input.len().min(frame.len - bytes.len())];
        assembly::append(bytes, input, frame.len);
        if bytes.len() < frame.len {
            self.0 = Some(collected);
            return Ok(Cut::Incomplete(input.len()));
        }
        let (frame, bytes) = *collected;
        Ok(Cut::Packet(WholePacket { frame, input, assembled: Some(bytes.into()) }))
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

    /// Makes a packet the next one again, once the transport offers the same input.
    pub(super) fn put_back(&mut self, packet: WholePacket<'_>) {
        if let Some(assembled) = packet.assembled {
            let mut bytes = Vec::from(assembled);
            bytes.truncate(bytes.len() - packet.input.len());
            self.0 = Some(Box::new((packet.frame, bytes)));
        }
    }
}
