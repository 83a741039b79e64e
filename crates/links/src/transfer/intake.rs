//! Assembles the frames of deliveries into messages.
//!
//! A broker closes a connection that is not read for 30 s, which counts against the delivery limit
//! of all its unacknowledged messages and deletes its exclusive queues. Before that happens the
//! intake starts *shedding*: it reads on, keeps only the delivery tags, and requeues those messages
//! once the window has drained.
//!
//! Hot path: small messages share an allocation.

use bytes::BytesMut;
use leveret_codec::{
    Frame, FrameKind, Properties, decode_content_header, decode_deliver, put_nack,
};
use leveret_engine::link::Landmark;

use super::progress::STREAM_OFFSET;
use super::stream::digest;
use super::window::{Message, WINDOW_MESSAGES_MAX, Window};
use super::{Delivery, Outgoing, Rewrite, Verdict};
use crate::LinkError;
use crate::amqp::{DATA_CHANNEL, violation};

/// The maximum size of a message body, which is also RabbitMQ's. A larger one fails the attempt.
pub const MESSAGE_BYTES_MAX: u64 = 512 << 20;

/// The size of an allocation that small messages share.
const CHUNK_BYTES: usize = 64 << 10;

/// The size of a content header frame without its properties.
const HEADER_FRAME_BYTES: usize = 20;

/// The next frame of a delivery.
#[derive(Clone, Copy)]
enum Expected {
    Deliver,
    Header,
    Body { n_bytes_left: usize },
}

/// The fate of the message that is arriving.
#[derive(Clone, Copy)]
enum Fate {
    /// It is forwarded, with sections, an address and properties of these lengths.
    Stored([usize; 3]),
    Skipped,
    /// It stays unacknowledged and is not added to the window.
    Left,
}

pub(super) struct Intake<'a> {
    hook: &'a mut dyn Rewrite,
    destination_frame_max: usize,
    /// The number of messages to accept. Later ones stay unacknowledged.
    quota: u64,
    expected: Expected,
    tag: u64,
    is_redelivered: bool,
    /// The extension sections of the message, which only the local broker sends.
    sections: Vec<u8>,
    address: Vec<u8>,
    outgoing: Outgoing,
    fate: Fate,
    chunk: BytesMut,
    /// Whether the source is a stream. Unless that is ruled out, the first message decides.
    is_stream: Option<bool>,
    stream_offset: Option<i64>,
    /// The last message of a stream that was added to the window.
    landmark: Option<Landmark>,
    /// While shedding, the tags of the discarded messages.
    shed: Option<Vec<u64>>,
}

impl<'a> Intake<'a> {
    pub(super) fn new(
        hook: &'a mut dyn Rewrite,
        destination_frame_max: u32,
        quota: u64,
        may_be_stream: bool,
    ) -> Self {
        Self {
            hook,
            destination_frame_max: destination_frame_max as usize,
            quota,
            expected: Expected::Deliver,
            tag: 0,
            is_redelivered: false,
            sections: Vec::new(),
            address: Vec::new(),
            outgoing: Outgoing::default(),
            fate: Fate::Left,
            chunk: BytesMut::new(),
            is_stream: (!may_be_stream).then_some(false),
            stream_offset: None,
            landmark: None,
            shed: None,
        }
    }

    /// Returns whether a message has partly arrived.
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self.expected, Expected::Deliver) || !self.sections.is_empty()
    }

    pub(super) fn is_stream(&self) -> bool {
        self.is_stream == Some(true)
    }

    pub(super) fn landmark(&self) -> Option<Landmark> {
        self.landmark
    }

    /// Returns whether all properties that were accepted so far fit this frame size too.
    pub(super) fn fits(&self, destination_frame_max: u32) -> bool {
        self.destination_frame_max <= destination_frame_max as usize
    }

    /// Returns whether the source may be read.
    pub(super) fn has_room(&self, window: &Window) -> bool {
        self.shed
            .as_ref()
            .map_or_else(|| !window.is_full(), |tags| tags.len() < WINDOW_MESSAGES_MAX)
    }

    /// Starts shedding, except for a stream, which does not deliver a requeued message again.
    pub(super) fn start_shedding(&mut self) {
        if !self.is_stream() {
            self.shed.get_or_insert_default();
        }
    }

    pub(super) fn is_shedding(&self) -> bool {
        self.shed.is_some()
    }

    /// Requeues the discarded messages. Their nacks must precede the window's acks, or the source
    /// would use that credit for newer messages.
    pub(super) fn stop_shedding(&mut self, out: &mut BytesMut) {
        for tag in self.shed.take().unwrap_or_default() {
            put_nack(out, DATA_CHANNEL, tag, false, true);
        }
    }

    /// Handles a basic.deliver or a content frame, and adds a complete message to the window.
    pub(super) fn accept(
        &mut self,
        frame: Frame<'_>,
        window: &mut Window,
    ) -> Result<(), LinkError> {
        let n_bytes_left = match (self.expected, frame.kind) {
            (Expected::Deliver, FrameKind::METHOD) => return self.on_deliver(frame.payload),
            (Expected::Deliver, FrameKind::SECTIONS) => {
                self.sections.extend_from_slice(frame.payload);
                return Ok(());
            }
            (Expected::Header, FrameKind::HEADER) => {
                let body_bytes = self.on_header(frame.payload, window)?;
                self.sections.clear();
                body_bytes
            }
            (Expected::Body { n_bytes_left }, FrameKind::BODY) => {
                let rest = n_bytes_left.checked_sub(frame.payload.len());
                let rest = rest.ok_or_else(|| violation("a body exceeds its announced size"))?;
                if matches!(self.fate, Fate::Stored(_)) {
                    self.chunk.extend_from_slice(frame.payload);
                }
                rest
            }
            _ => return Err(violation("content frames are out of order")),
        };
        self.expected = Expected::Body { n_bytes_left };
        if n_bytes_left == 0 {
            self.expected = Expected::Deliver;
            match self.fate {
                Fate::Stored(layout) => {
                    let message = Message::new(self.chunk.split(), layout);
                    self.landmark = self.stream_offset.map(|offset| {
                        let body = message.body();
                        Landmark { offset, digest: digest(body.len() as u64, body) }
                    });
                    window.push(self.tag, self.stream_offset, Some(message));
                }
                Fate::Skipped => window.push(self.tag, self.stream_offset, None),
                Fate::Left => {}
            }
            if self.chunk.capacity() == 0 {
                // Even an empty remainder would keep a large allocation alive.
                self.chunk = BytesMut::new();
            }
        }
        Ok(())
    }

    fn on_deliver(&mut self, payload: &[u8]) -> Result<(), LinkError> {
        let deliver = decode_deliver(payload).map_err(violation)?;
        // An ack of multiple messages relies on this order.
        if deliver.delivery_tag <= self.tag {
            return Err(violation("delivery tags do not increase"));
        }
        (self.tag, self.is_redelivered) = (deliver.delivery_tag, deliver.redelivered);
        self.address.clear();
        self.address.extend_from_slice(deliver.address);
        self.expected = Expected::Header;
        Ok(())
    }

    /// Applies the hook and stores the address and the properties. Returns the size of the body.
    fn on_header(&mut self, payload: &[u8], window: &Window) -> Result<usize, LinkError> {
        let header = decode_content_header(payload).map_err(violation)?;
        if header.body_size > MESSAGE_BYTES_MAX {
            let size = header.body_size;
            let text = format!("a message of {size} bytes exceeds {MESSAGE_BYTES_MAX} bytes");
            return Err(LinkError::new(text));
        }
        let body_bytes = header.body_size as usize;
        let (exchange, rest) = self.address[1..].split_at(self.address[0].into());
        let delivery = Delivery {
            exchange,
            routing_key: &rest[1..],
            redelivered: self.is_redelivered,
            properties: Properties::new(header.properties),
        };
        self.outgoing.clear();
        if self.is_stream != Some(false) {
            let headers = delivery.properties.headers().unwrap_or_default();
            self.stream_offset = headers.get(STREAM_OFFSET).and_then(|offset| offset.as_i64());
            self.is_stream.get_or_insert_with(|| self.stream_offset.is_some());
        }
        self.fate = Fate::Left;
        if let Some(tags) = &mut self.shed {
            tags.push(self.tag);
            return Ok(body_bytes);
        }
        if window.n_received() >= self.quota {
            return Ok(body_bytes);
        }
        if self.hook.rewrite(&delivery, &mut self.outgoing)? == Verdict::Skip {
            self.fate = Fate::Skipped;
            return Ok(body_bytes);
        }
        let [address, properties] = self.outgoing.or(&self.address, header.properties);
        if properties.len() + HEADER_FRAME_BYTES > self.destination_frame_max {
            return Err(LinkError::new(format!(
                "a message has {} bytes of properties, too many for the destination's frame_max {}",
                properties.len(),
                self.destination_frame_max
            )));
        }
        let n_bytes = self.sections.len() + address.len() + properties.len() + body_bytes;
        if self.chunk.capacity() < n_bytes {
            let is_small = n_bytes <= CHUNK_BYTES / 4;
            self.chunk = BytesMut::with_capacity(if is_small { CHUNK_BYTES } else { n_bytes });
        }
        self.chunk.extend_from_slice(&self.sections);
        self.chunk.extend_from_slice(address);
        self.chunk.extend_from_slice(properties);
        self.fate = Fate::Stored([self.sections.len(), address.len(), properties.len()]);
        Ok(body_bytes)
    }
}
