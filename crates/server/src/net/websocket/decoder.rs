//! Turns a client's WebSocket frames into the stream of their payloads, in place.
//!
//! Text is not checked for UTF-8: the protocols judge their own bytes, and some STOMP clients send
//! binary bodies as text.

use std::io::Cursor;

use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// The longest payload of a control frame.
// spec: RFC 6455, 5.5
const CONTROL_PAYLOAD_MAX: usize = 125;

/// The longest header with such a payload, which is the most that the decoder keeps.
const HEAD_BYTES_MAX: usize = 14 + CONTROL_PAYLOAD_MAX;

/// The reason why no further input is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The client has sent a closing frame.
    Closed,
    Fault(Fault),
}

/// A client's violation of the protocol or of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("invalid WebSocket frame: {0}")]
    Invalid(&'static str),
    #[error("a WebSocket frame exceeds the listener's max_frame_size")]
    TooLarge,
}

impl Fault {
    /// Returns the status code of the closing frame.
    // spec: RFC 6455, 7.4.1
    pub(super) fn code(self) -> u16 {
        match self {
            Self::Invalid(_) => 1002,
            Self::TooLarge => 1009,
        }
    }
}

/// The position within the client's frames.
pub(super) struct Decoder {
    frame_max: u64,
    /// An incomplete header or control frame.
    partial: Vec<u8>,
    /// The bytes that the current data frame still has.
    n_left: u64,
    /// The masking key, rotated to the next payload byte.
    mask: [u8; 4],
    /// Whether the next data frame must be a continuation.
    is_within_message: bool,
    /// The payload of the latest unanswered ping.
    ping: Option<Vec<u8>>,
    end: Option<End>,
}

impl Decoder {
    pub(super) fn new(frame_max: Option<u64>) -> Self {
        Self {
            frame_max: frame_max.unwrap_or(i64::MAX.unsigned_abs()),
            partial: Vec::new(),
            n_left: 0,
            mask: [0; 4],
            is_within_message: false,
            ping: None,
            end: None,
        }
    }

    /// Moves the unmasked payloads of data frames to the start of `bytes`, and returns their
    /// length.
    pub(super) fn decode(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        let mut n_kept = 0;
        while at < bytes.len() && self.end.is_none() {
            if self.n_left == 0 {
                at += self.take_head(&bytes[at..]);
                continue;
            }
            let n = usize::try_from(self.n_left).unwrap_or(usize::MAX).min(bytes.len() - at);
            unmask(&mut bytes[at..at + n], self.mask);
            bytes.copy_within(at..at + n, n_kept);
            self.mask.rotate_left(n % 4);
            (at, n_kept, self.n_left) = (at + n, n_kept + n, self.n_left - n as u64);
        }
        n_kept
    }

    pub(super) fn end(&self) -> Option<End> {
        self.end
    }

    pub(super) fn has_ping(&self) -> bool {
        self.ping.is_some()
    }

    pub(super) fn take_ping(&mut self) -> Option<Vec<u8>> {
        self.ping.take()
    }

    /// Reads on in a header or a control frame, and returns the number of bytes used.
    fn take_head(&mut self, input: &[u8]) -> usize {
        let mut partial = std::mem::take(&mut self.partial);
        let n_earlier = partial.len();
        let input = &input[..input.len().min(HEAD_BYTES_MAX - n_earlier)];
        let head = if n_earlier == 0 {
            input
        } else {
            partial.extend_from_slice(input);
            &partial
        };
        match self.parse_head(head) {
            Ok(Some(len)) => return len - n_earlier,
            Ok(None) => self.partial = head.to_vec(),
            Err(fault) => self.end = Some(End::Fault(fault)),
        }
        input.len()
    }

    /// Handles a header or a whole control frame. Returns its length, or `None` if it is
    /// incomplete.
    fn parse_head(&mut self, head: &[u8]) -> Result<Option<usize>, Fault> {
        let mut cursor = Cursor::new(head);
        let parsed =
            FrameHeader::parse(&mut cursor).map_err(|_| Fault::Invalid("unknown opcode"))?;
        let Some((header, len)) = parsed else { return Ok(None) };
        let header_len = cursor.position() as usize;
        let mask = header.mask.ok_or(Fault::Invalid("not masked"))?;
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(Fault::Invalid("a reserved bit is set"));
        }
        match header.opcode {
            OpCode::Data(kind) if (kind == Data::Continue) != self.is_within_message => {
                Err(Fault::Invalid("fragments are out of order"))
            }
            OpCode::Data(_) if len > self.frame_max => Err(Fault::TooLarge),
            OpCode::Data(_) => {
                (self.n_left, self.mask, self.is_within_message) = (len, mask, !header.is_final);
                Ok(Some(header_len))
            }
            OpCode::Control(_) if len > CONTROL_PAYLOAD_MAX as u64 || !header.is_final => {
                Err(Fault::Invalid("a control frame is too long or fragmented"))
            }
            OpCode::Control(kind) => {
                let end = header_len + len as usize;
                let Some(payload) = head.get(header_len..end) else { return Ok(None) };
                match kind {
                    Control::Ping => unmask(self.ping.insert(payload.to_vec()), mask),
                    Control::Close => self.end = Some(End::Closed),
                    Control::Pong | Control::Reserved(_) => {}
                }
                Ok(Some(end))
            }
        }
    }
}

fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(mask).for_each(|(byte, key)| *byte ^= key);
}
