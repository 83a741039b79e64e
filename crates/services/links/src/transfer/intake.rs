//! Assembles the parts of deliveries into messages.
//!
//! A broker closes a connection that is not read for 30 s, which counts against the delivery limit
//! of all its unacknowledged messages and deletes its exclusive queues. Before that happens the
//! intake starts *shedding*: it reads on, keeps only the delivery tags, and requeues those messages
//! once the link has room again.
//!
//! Hot path: small messages share an allocation.

use bytes::BytesMut;
use leveret_codec::Properties;
use leveret_frontend::internal::PackedMessage;
use leveret_model::link::Landmark;

use super::share::Share;
use super::stream::{DIGEST_BYTES, digest};
use super::window::Window;
use super::{Delivery, MessageAction, Outgoing, Rewrite};
use crate::amqp::{Connection, Envelope, STREAM_OFFSET, violation};
use crate::limits::{MESSAGE_BYTES_MAX, WINDOW_MESSAGES_MAX};
use crate::message::{BodyFile, Message};
use crate::{Host, LinkError};

/// The size of an allocation that small messages share.
const CHUNK_BYTES: usize = 64 << 10;

/// The size of a content header frame without its properties.
const HEADER_FRAME_BYTES: usize = 20;

/// The next part of a delivery.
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
    host: &'a dyn Host,
    hook: &'a mut dyn Rewrite,
    destination_frame_max: usize,
    body_bytes_max: usize,
    /// The number of messages to accept. Later ones stay unacknowledged.
    quota: u64,
    expected: Expected,
    tag: u64,
    is_redelivered: bool,
    /// The extension sections of the message, which a remote 0-9-1 broker does not hand over.
    sections: Vec<u8>,
    address: Vec<u8>,
    outgoing: Outgoing,
    fate: Fate,
    body_bytes: usize,
    chunk: BytesMut,
    /// The body so far, unless it is in `chunk`.
    file: Option<Box<BodyFile>>,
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
        host: &'a dyn Host,
        hook: &'a mut dyn Rewrite,
        destination_frame_max: u32,
        body_bytes_max: usize,
        quota: u64,
        may_be_stream: bool,
    ) -> Self {
        Self {
            host,
            hook,
            destination_frame_max: destination_frame_max as usize,
            body_bytes_max,
            quota,
            expected: Expected::Deliver,
            tag: 0,
            is_redelivered: false,
            sections: Vec::new(),
            address: Vec::new(),
            outgoing: Outgoing::default(),
            fate: Fate::Left,
            body_bytes: 0,
            chunk: BytesMut::new(),
            file: None,
            is_stream: (!may_be_stream).then_some(false),
            stream_offset: None,
            landmark: None,
            shed: None,
        }
    }

    /// Returns whether a message has partly arrived.
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self.expected, Expected::Deliver)
    }

    /// Returns the memory for the body that has partly arrived.
    pub(super) fn arriving_bytes(&self) -> usize {
        match (self.expected, self.fate, &self.file) {
            (Expected::Body { .. }, Fate::Stored(_), None) => self.body_bytes,
            _ => 0,
        }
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
    pub(super) fn stop_shedding(&mut self, source: &mut Connection) {
        for tag in self.shed.take().unwrap_or_default() {
            source.requeue(tag, false);
        }
    }

    /// Handles the start of a delivery.
    pub(super) fn on_deliver(&mut self, envelope: &Envelope<'_>) -> Result<(), LinkError> {
        let Expected::Deliver = self.expected else { return Err(out_of_order()) };
        // An ack of multiple messages relies on this order.
        if envelope.tag <= self.tag {
            return Err(violation("delivery tags do not increase"));
        }
        (self.tag, self.is_redelivered) = (envelope.tag, envelope.is_redelivered);
        envelope.sections.clone_into(&mut self.sections);
        envelope.address.clone_into(&mut self.address);
        self.expected = Expected::Header;
        Ok(())
    }

    /// Handles the properties of a delivery.
    pub(super) fn on_header(
        &mut self,
        body_bytes: u64,
        properties: &[u8],
        window: &mut Window,
        share: &Share,
    ) -> Result<(), LinkError> {
        let Expected::Header = self.expected else { return Err(out_of_order()) };
        let bytes_max = self.body_bytes_max as u64;
        if body_bytes > bytes_max {
            let reason = if bytes_max < MESSAGE_BYTES_MAX {
                ", the largest that this node's memory allows"
            } else {
                ""
            };
            let text = format!("a message of {body_bytes} bytes exceeds {bytes_max} bytes{reason}");
            return Err(LinkError::new(text));
        }
        self.body_bytes = body_bytes as usize;
        self.fate = self.decide(properties, window, share)?;
        self.expect_body(self.body_bytes, window)
    }

    /// Handles a piece of a body.
    pub(super) fn on_body(&mut self, piece: &[u8], window: &mut Window) -> Result<(), LinkError> {
        let Expected::Body { n_bytes_left } = self.expected else { return Err(out_of_order()) };
        let rest = n_bytes_left.checked_sub(piece.len());
        let rest = rest.ok_or_else(|| violation("a body exceeds its announced size"))?;
        if let Some(file) = &mut self.file {
            file.append(piece).map_err(|error| {
                LinkError::new(format!("cannot write a message to its temporary file: {error}"))
            })?;
        } else if matches!(self.fate, Fate::Stored(_)) {
            self.chunk.extend_from_slice(piece);
        }
        self.expect_body(rest, window)
    }

    /// Adds the message to the window if no bytes are left.
    fn expect_body(&mut self, n_bytes_left: usize, window: &mut Window) -> Result<(), LinkError> {
        self.expected = Expected::Body { n_bytes_left };
        if n_bytes_left > 0 {
            return Ok(());
        }
        match self.fate {
            Fate::Stored(layout) => {
                let packed = PackedMessage::new(self.chunk.split(), layout);
                let message = Message { packed, file: self.file.take() };
                self.landmark = self.stream_offset.map(|at| landmark(at, &message)).transpose()?;
                window.push(self.tag, self.stream_offset, Some(message));
            }
            Fate::Skipped => window.push(self.tag, self.stream_offset, None),
            Fate::Left => {}
        }
        self.expected = Expected::Deliver;
        if self.chunk.capacity() == 0 {
            // Even an empty remainder would keep a large allocation alive.
            self.chunk = BytesMut::new();
        }
        Ok(())
    }

    /// Applies the hook, and stores all but the body of a message that is forwarded.
    fn decide(
        &mut self,
        properties: &[u8],
        window: &Window,
        share: &Share,
    ) -> Result<Fate, LinkError> {
        let (exchange, rest) = self.address[1..].split_at(self.address[0].into());
        let delivery = Delivery {
            exchange,
            routing_key: &rest[1..],
            redelivered: self.is_redelivered,
            properties: Properties::new(properties),
        };
        self.outgoing.clear();
        if self.is_stream != Some(false) {
            let headers = delivery.properties.headers().unwrap_or_default();
            self.stream_offset = headers.get(STREAM_OFFSET).and_then(|offset| offset.as_i64());
            self.is_stream.get_or_insert_with(|| self.stream_offset.is_some());
        }
        if self.is_shedding() && self.is_stream() {
            // Only this first message has shown it.
            return Err(LinkError::new(
                "the link has had no room to read the stream, and reconnects",
            ));
        }
        if let Some(tags) = &mut self.shed {
            tags.push(self.tag);
            return Ok(Fate::Left);
        }
        if window.n_received() >= self.quota {
            return Ok(Fate::Left);
        }
        if self.hook.rewrite(&delivery, &mut self.outgoing)? == MessageAction::Skip {
            return Ok(Fate::Skipped);
        }
        let [address, properties] = self.outgoing.or(&self.address, properties);
        if properties.len() + HEADER_FRAME_BYTES > self.destination_frame_max {
            return Err(LinkError::new(format!(
                "a message has {} bytes of properties, too many for the destination's frame_max {}",
                properties.len(),
                self.destination_frame_max
            )));
        }
        if share.needs_file(window.pending_bytes(), self.body_bytes) {
            // Without a file, the body stays in memory, and counts towards the overflow.
            self.file = BodyFile::create(self.host, self.body_bytes).ok().map(Box::new);
        }
        let body_bytes = if self.file.is_some() { 0 } else { self.body_bytes };
        let n_bytes = self.sections.len() + address.len() + properties.len() + body_bytes;
        if self.chunk.capacity() < n_bytes {
            let is_small = n_bytes <= CHUNK_BYTES / 4;
            self.chunk = BytesMut::with_capacity(if is_small { CHUNK_BYTES } else { n_bytes });
        }
        self.chunk.extend_from_slice(&self.sections);
        self.chunk.extend_from_slice(address);
        self.chunk.extend_from_slice(properties);
        Ok(Fate::Stored([self.sections.len(), address.len(), properties.len()]))
    }
}

fn landmark(offset: i64, message: &Message) -> Result<Landmark, LinkError> {
    let size = message.body_bytes();
    let digest =
        message.with_body(0..size.min(DIGEST_BYTES), |start| digest(size as u64, start))?;
    Ok(Landmark { offset, digest })
}

fn out_of_order() -> LinkError {
    violation("content frames are out of order")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leveret_model::view::LinkKind;

    use super::*;
    use crate::testing::Harness;
    use crate::transfer::tests::at_offset;

    #[test]
    fn first_message_of_a_stream_is_not_shed() {
        let mut hook =
            |_: &Delivery<'_>, _: &mut Outgoing| Ok::<_, LinkError>(MessageAction::Forward);
        let harness = Harness::new(LinkKind::DynamicShovel);
        let share = Share::new(Arc::default(), usize::MAX);
        let mut intake = Intake::new(&*harness.cx.host, &mut hook, 4096, 100, u64::MAX, true);
        intake.expected = Expected::Header;
        intake.address = vec![0, 0];
        intake.start_shedding();
        let error = intake.on_header(1, &at_offset(7), &mut Window::default(), &share).unwrap_err();
        assert!(error.to_string().contains("no room to read the stream"), "{error}");
    }

    #[test]
    fn body_beyond_the_memory_of_the_node_is_refused_at_its_announced_size() {
        let mut hook =
            |_: &Delivery<'_>, _: &mut Outgoing| Ok::<_, LinkError>(MessageAction::Forward);
        let harness = Harness::new(LinkKind::DynamicShovel);
        let share = Share::new(Arc::default(), usize::MAX);
        let mut intake = Intake::new(&*harness.cx.host, &mut hook, 4096, 100, u64::MAX, false);
        intake.expected = Expected::Header;
        intake.address = vec![0, 0];
        let mut window = Window::default();
        let error = intake.on_header(101, &[0, 0], &mut window, &share).unwrap_err().to_string();
        assert!(
            error.contains("exceeds 100 bytes, the largest that this node's memory"),
            "{error}"
        );
        assert_eq!(intake.chunk.capacity(), 0);
        intake.on_header(100, &[0, 0], &mut window, &share).unwrap();
    }
}
