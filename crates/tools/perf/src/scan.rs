//! Hot path. Finds the deliveries in a consumer's read buffer.
//!
//! The codec decodes the first complete delivery, and the scanner remembers its *shape*: the bytes
//! that later deliveries from the same queue share. Each delivery of that shape then costs a few
//! comparisons. All other data goes through the codec, frame by frame.

use leveret_codec::{
    BASIC_CLASS, Deliver, FRAME_END, FRAME_OVERHEAD, Frame, FrameKind, Splitter,
    decode_content_header, decode_deliver,
};

use super::error::PerfError;
use super::options::STAMP_BYTES;
use leveret_client::ClientError;

/// Bytes of a method frame up to the consumer tag: frame head, class, method, and the tag's length.
const DELIVER_PREFIX: usize = 12;
/// Bytes of the delivery tag and the redelivered flag.
const TAG_AND_FLAG: usize = 9;
/// Bytes of the deliver frame's end octet and the content header up to its properties.
const HEADER: usize = 20;
/// Bytes of the content header's end octet and the body frame's header.
const BODY_HEAD: usize = FRAME_OVERHEAD;

/// The layout of a delivery whose body is in one frame.
///
/// ```text
/// | front | consumer tag | delivery tag | redelivered | exchange, key | header | properties | body head | body | end  |
/// | 12 B  | any length   | 8 B          | 1 B         | any length    | 20 B   | any length | 8 B       |      | 0xCE |
/// | same  |              | read         | read        |               | same   |            | same      | read | same |
/// ```
///
/// The length of the exchange name is also compared; with the frame sizes, it fixes every offset.
/// Properties may differ, because each message from a stream carries its own offset header.
#[derive(Debug, Clone)]
pub(super) struct Shape {
    len: usize,
    front: [u8; DELIVER_PREFIX],
    tag_at: usize,
    exchange_len: u8,
    header_at: usize,
    header: [u8; HEADER],
    body_head: [u8; BODY_HEAD],
    body_at: usize,
}

impl Shape {
    /// Returns the shape of the delivery at the start of `bytes`, or `None` unless it is complete
    /// and has a single body frame.
    fn parse(bytes: &[u8], splitter: Splitter) -> Option<Self> {
        let (method, method_len) = splitter.split(bytes).ok()??;
        let deliver = decode_deliver(method.payload).ok()?;
        let (header, header_len) = splitter.split(&bytes[method_len..]).ok()??;
        let (body, body_len) = splitter.split(&bytes[method_len + header_len..]).ok()??;
        let size = decode_content_header(header.payload).ok()?.body_size;
        let same_channel = method.channel == header.channel && method.channel == body.channel;
        let kinds = (header.kind, body.kind) == (FrameKind::HEADER, FrameKind::BODY);
        if !same_channel || !kinds || body.payload.len() as u64 != size {
            return None;
        }
        let len = method_len + header_len + body_len;
        let header_at = method_len - 1;
        let body_at = len - 1 - body.payload.len();
        Some(Self {
            len,
            front: *bytes.first_chunk()?,
            tag_at: DELIVER_PREFIX + deliver.consumer_tag.len(),
            exchange_len: *deliver.address.first()?,
            header_at,
            header: *bytes[header_at..].first_chunk()?,
            body_head: *bytes[..body_at].last_chunk()?,
            body_at,
        })
    }

    #[inline]
    fn matches(&self, message: &[u8]) -> bool {
        message[..DELIVER_PREFIX] == self.front
            && message[self.tag_at + TAG_AND_FLAG] == self.exchange_len
            && self.has_heads(message)
            && message[self.len - 1] == FRAME_END
    }

    #[inline]
    fn has_heads(&self, message: &[u8]) -> bool {
        message[self.header_at..self.header_at + HEADER] == self.header
            && message[self.body_at - BODY_HEAD..self.body_at] == self.body_head
    }

    /// Returns whether `bytes` is a delivery of this shape that lacks only part of its body.
    fn is_incomplete(&self, bytes: &[u8]) -> bool {
        (self.body_at..self.len).contains(&bytes.len())
            && bytes[..DELIVER_PREFIX] == self.front
            && self.has_heads(bytes)
    }

    /// Returns the consecutive deliveries of this shape at the start of `bytes`.
    #[inline]
    fn run<'a>(&'a self, bytes: &'a [u8]) -> Deliveries<'a> {
        let n = bytes.chunks_exact(self.len).take_while(|message| self.matches(message)).count();
        Deliveries { shape: self, bytes: &bytes[..n * self.len] }
    }
}

/// Consecutive complete deliveries of one shape.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deliveries<'a> {
    shape: &'a Shape,
    bytes: &'a [u8],
}

impl<'a> Deliveries<'a> {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() / self.shape.len
    }

    /// Returns the delivery tag of message `i`.
    pub(super) fn tag(&self, i: usize) -> u64 {
        let at = i * self.shape.len + self.shape.tag_at;
        self.bytes[at..].first_chunk().map_or(0, |tag| u64::from_be_bytes(*tag))
    }

    /// Returns the redelivered flag and the body of each message.
    #[inline]
    pub(super) fn bodies(&self) -> impl Iterator<Item = (bool, &'a [u8])> + use<'a> {
        let Self { shape, bytes } = *self;
        bytes.chunks_exact(shape.len).map(|message| {
            (message[shape.tag_at + 8] & 1 != 0, &message[shape.body_at..shape.len - 1])
        })
    }
}

/// Receives the deliveries and methods found by a [`Scanner`].
pub(super) trait FrameHandler {
    /// Handles consecutive deliveries of one shape.
    fn on_run(&mut self, deliveries: Deliveries<'_>);
    /// Handles a single delivery. `head` holds the first [`STAMP_BYTES`] of its body, or all of a
    /// shorter body.
    fn on_delivery(&mut self, tag: u64, redelivered: bool, head: &[u8]);
    /// Handles a method other than `basic.deliver`.
    fn on_method(&mut self, frame: Frame<'_>) -> Result<(), PerfError>;
}

/// A partly received delivery.
#[derive(Debug, Default)]
struct Partial {
    tag: u64,
    redelivered: bool,
    /// Body bytes still expected; `None` before the content header.
    missing: Option<u64>,
    head: Vec<u8>,
}

/// Parses the incoming frames of one consumer channel.
#[derive(Debug)]
pub(super) struct Scanner {
    splitter: Splitter,
    shape: Option<Shape>,
    partial: Option<Partial>,
}

impl Scanner {
    pub(super) fn new(frame_max: u32) -> Self {
        Self { splitter: Splitter::new(frame_max), shape: None, partial: None }
    }

    /// Passes the complete frames in `bytes` to `handler` and returns the number of bytes consumed.
    pub(super) fn scan(
        &mut self,
        bytes: &[u8],
        handler: &mut impl FrameHandler,
    ) -> Result<usize, PerfError> {
        let mut at = 0;
        loop {
            if self.partial.is_none()
                && let Some(shape) = &self.shape
            {
                let run = shape.run(&bytes[at..]);
                if !run.bytes.is_empty() {
                    at += run.bytes.len();
                    handler.on_run(run);
                }
                if shape.is_incomplete(&bytes[at..]) {
                    return Ok(at);
                }
            }
            let Some((frame, len)) = self.splitter.split(&bytes[at..])? else { return Ok(at) };
            if self.partial.is_none() && is_deliver(&frame) {
                self.shape =
                    Shape::parse(&bytes[at..], self.splitter).or_else(|| self.shape.take());
            }
            self.frame(frame, handler)?;
            at += len;
        }
    }

    /// Slow path: handles one frame.
    fn frame(
        &mut self,
        frame: Frame<'_>,
        handler: &mut impl FrameHandler,
    ) -> Result<(), PerfError> {
        match (frame.kind, &mut self.partial) {
            (FrameKind::METHOD, None) if is_deliver(&frame) => {
                let Deliver { delivery_tag: tag, redelivered, .. } = decode_deliver(frame.payload)?;
                self.partial = Some(Partial { tag, redelivered, ..Partial::default() });
            }
            // Methods on channel 0 may be interleaved with the frames of a message.
            (FrameKind::METHOD, partial) if partial.is_none() || frame.channel == 0 => {
                return handler.on_method(frame);
            }
            (FrameKind::HEADER, Some(Partial { missing: missing @ None, .. })) => {
                let header = decode_content_header(frame.payload)?;
                if header.class_id != BASIC_CLASS {
                    return Err(ClientError::Protocol(
                        "content header with the wrong class".into(),
                    )
                    .into());
                }
                *missing = Some(header.body_size);
            }
            (FrameKind::BODY, Some(partial)) => partial.body(frame.payload)?,
            (FrameKind::HEARTBEAT, _) => return Ok(()),
            (kind, _) => {
                return Err(
                    ClientError::Protocol(format!("unexpected frame of type {}", kind.0)).into()
                );
            }
        }
        if let Some(whole) = self.partial.take_if(|partial| partial.missing == Some(0)) {
            handler.on_delivery(whole.tag, whole.redelivered, &whole.head);
        }
        Ok(())
    }
}

impl Partial {
    fn body(&mut self, payload: &[u8]) -> Result<(), PerfError> {
        let left = self.missing.and_then(|missing| missing.checked_sub(payload.len() as u64));
        if left.is_none() {
            return Err(ClientError::Protocol(
                "body exceeds the size in its content header".into(),
            )
            .into());
        }
        self.missing = left;
        let room = STAMP_BYTES - self.head.len();
        self.head.extend_from_slice(&payload[..payload.len().min(room)]);
        Ok(())
    }
}

fn is_deliver(frame: &Frame<'_>) -> bool {
    frame.kind == FrameKind::METHOD && frame.payload.starts_with(&[0, 60, 0, 60])
}

const _: () = assert!(DELIVER_PREFIX == FRAME_OVERHEAD - 1 + 4 + 1);

#[cfg(test)]
mod tests;
