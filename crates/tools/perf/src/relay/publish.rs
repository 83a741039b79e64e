//! Hot path. Forwards messages from a publisher's read buffer to the consumers' sockets.
//!
//! Consecutive messages whose frames are identical up to the body form a run. Each message of a run
//! costs one comparison, a delivery tag and one copy. Bodies that span several frames are
//! reassembled first.

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::BytesMut;
use leveret_codec::{
    BASIC_CLASS, FRAME_END, Frame, FrameKind, Method, Publish, Splitter, body_frame_head,
    decode_content_header, decode_method, put_content_header, put_deliver, put_delivery,
};

use super::State;
use super::connection::FRAME_MAX;
use super::routes::{Consumer, Target};
use super::sink::{Pending, Sink};
use crate::error::PerfError;
use leveret_client::{ClientError, decode_method_frame};

/// Bodies of at least this many bytes are written directly from the read buffer.
const BY_REFERENCE: usize = 4 * 1024;
/// The largest body that is reassembled from frames.
const BODY_MAX: u64 = 512 * 1024 * 1024;
/// Bytes of a deliver frame before the consumer tag.
const DELIVER_PREFIX: usize = 12;

/// The forwarding state of one publishing connection.
pub(super) struct Publisher {
    state: Arc<State>,
    shape: Option<Shape>,
    partial: Option<Partial>,
    /// Sinks that received deliveries during the current read.
    unflushed: Vec<Arc<Sink>>,
}

/// The layout shared by the messages of a run: identical bytes up to a single-frame body.
struct Shape {
    channel: u16,
    prefix: Vec<u8>,
    len: usize,
    exchange: String,
    routing_key: String,
    address: Vec<u8>,
    properties: Vec<u8>,
    route: Vec<Target>,
    /// The [`Routes::version`](super::routes::Routes::version) at which `route` was computed.
    version: Option<u64>,
}

/// A partly received message.
struct Partial {
    channel: u16,
    address: Vec<u8>,
    exchange: String,
    routing_key: String,
    /// Body size and properties, once the content header has arrived.
    header: Option<(u64, Vec<u8>)>,
    body: Vec<u8>,
}

impl Publisher {
    pub(super) fn new(state: Arc<State>) -> Self {
        Self { state, shape: None, partial: None, unflushed: Vec::new() }
    }

    /// Forwards the run of complete messages at the start of `bytes`. Returns the channel, the
    /// message count and the bytes consumed.
    pub(super) fn run(&mut self, bytes: &[u8], splitter: Splitter) -> Option<(u16, usize, usize)> {
        if self.partial.is_some() {
            return None;
        }
        let known = self.shape.as_ref().is_some_and(|shape| shape.matches(bytes));
        if !known {
            self.shape = Some(Shape::parse(bytes, splitter)?);
        }
        let shape = self.shape.as_mut()?;
        shape.refresh(&self.state);
        let n = bytes.chunks_exact(shape.len).take_while(|message| shape.matches(message)).count();
        let taken = n * shape.len;
        for target in &shape.route {
            let first_cursor = target.cursor.fetch_add(n, Relaxed);
            let step = target.consumers.len();
            for (i, consumer) in target.consumers.iter().enumerate() {
                let first = (i + step - first_cursor % step) % step;
                if first < n {
                    shape.deliver(&bytes[first * shape.len..taken], step, consumer);
                    self.unflushed.push(Arc::clone(&consumer.sink));
                }
            }
        }
        Some((shape.channel, n, taken))
    }

    /// Returns whether `bytes` is the prefix of a message that [`Self::run`] will handle once it is
    /// complete.
    pub(super) fn is_incomplete(&self, bytes: &[u8]) -> bool {
        let fits = |shape: &Shape| bytes.len() < shape.len && bytes.starts_with(&shape.prefix);
        self.partial.is_none() && self.shape.as_ref().is_some_and(fits)
    }

    /// Slow path: handles one frame of a message that is not part of a run. Returns the channel if
    /// the frame completes the message.
    pub(super) fn frame(&mut self, frame: &Frame<'_>) -> Result<Option<u16>, PerfError> {
        match (frame.kind, &mut self.partial) {
            (FrameKind::METHOD, None) => {
                let Method::Publish(publish) = decode_method_frame(frame)? else { return Ok(None) };
                self.partial = Some(Partial::new(frame.channel, &publish));
            }
            (FrameKind::HEADER, Some(partial @ Partial { header: None, .. })) => {
                let header = decode_content_header(frame.payload)?;
                if header.class_id != BASIC_CLASS || header.body_size > BODY_MAX {
                    return Err(ClientError::Protocol("invalid content header".into()).into());
                }
                partial.header = Some((header.body_size, header.properties.to_vec()));
            }
            (FrameKind::BODY, Some(partial @ Partial { header: Some(_), .. })) => {
                partial.body.extend_from_slice(frame.payload);
            }
            (FrameKind::HEADER | FrameKind::BODY, _) => {
                return Err(ClientError::Protocol("unexpected content frame".into()).into());
            }
            _ => return Ok(None),
        }
        let whole = |partial: &mut Partial| {
            partial.header.as_ref().is_some_and(|(size, _)| partial.body.len() as u64 >= *size)
        };
        Ok(self.partial.take_if(whole).map(|partial| {
            self.deliver_reassembled(&partial);
            partial.channel
        }))
    }

    fn deliver_reassembled(&mut self, partial: &Partial) {
        let Some((_, properties)) = &partial.header else { return };
        for target in self.state.routes.route(&partial.exchange, &partial.routing_key) {
            let cursor = target.cursor.fetch_add(1, Relaxed);
            let consumer = &target.consumers[cursor % target.consumers.len()];
            let mut bytes = BytesMut::new();
            let mut pending = consumer.sink.lock();
            put_delivery(
                &mut bytes,
                consumer.channel,
                consumer.tag.as_bytes(),
                consumer.delivered.fetch_add(1, Relaxed) + 1,
                false,
                &partial.address,
                properties,
                FRAME_MAX,
                &partial.body,
            );
            consumer.sink.write_after(&mut pending, &mut [IoSlice::new(&bytes)]);
        }
    }

    /// Writes the buffered deliveries; called at the end of a read.
    pub(super) fn flush(&mut self) {
        for sink in self.unflushed.drain(..) {
            sink.flush(&mut sink.lock());
        }
    }
}

impl Shape {
    /// Returns the shape of the message at the start of `bytes`, or `None` unless it is a complete
    /// publish with a single body frame.
    fn parse(bytes: &[u8], splitter: Splitter) -> Option<Self> {
        let (method, method_len) = splitter.split(bytes).ok()??;
        let Ok(Method::Publish(publish)) = decode_method(method.payload) else { return None };
        let (header, header_len) = splitter.split(&bytes[method_len..]).ok()??;
        let (body, body_len) = splitter.split(&bytes[method_len + header_len..]).ok()??;
        let content = decode_content_header(header.payload).ok()?;
        let same_channel = method.channel == header.channel && method.channel == body.channel;
        let kinds = (method.kind, header.kind, body.kind)
            == (FrameKind::METHOD, FrameKind::HEADER, FrameKind::BODY);
        let whole = body.payload.len() as u64 == content.body_size;
        if !same_channel || !kinds || !whole || content.class_id != BASIC_CLASS {
            return None;
        }
        let len = method_len + header_len + body_len;
        Some(Self {
            channel: method.channel,
            prefix: bytes[..len - body.payload.len() - 1].to_vec(),
            len,
            exchange: text(publish.exchange),
            routing_key: text(publish.routing_key),
            address: publish.address.to_vec(),
            properties: content.properties.to_vec(),
            route: Vec::new(),
            version: None,
        })
    }

    /// Returns whether `bytes` starts with a complete message of this shape.
    #[inline]
    fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() >= self.len
            && bytes[..self.prefix.len()] == self.prefix[..]
            && bytes[self.len - 1] == FRAME_END
    }

    /// Recomputes the route if the routing tables have changed.
    fn refresh(&mut self, state: &State) {
        let version = state.routes.version();
        if self.version != Some(version) {
            self.route = state.routes.route(&self.exchange, &self.routing_key);
            self.version = Some(version);
        }
    }

    /// Encodes the bytes that precede the body in a delivery, with delivery tag 0.
    fn head(&self, consumer: &Consumer) -> BytesMut {
        let size = self.len - 1 - self.prefix.len();
        let mut head = BytesMut::new();
        put_deliver(&mut head, consumer.channel, consumer.tag.as_bytes(), 0, false, &self.address);
        put_content_header(&mut head, consumer.channel, size as u64, &self.properties);
        head.extend_from_slice(&body_frame_head(consumer.channel, size));
        head
    }

    /// Delivers every `step`th message in `bytes` to a consumer, starting with the first.
    fn deliver(&self, bytes: &[u8], step: usize, consumer: &Consumer) {
        let head = self.head(consumer);
        let stride = self.len * step;
        let n = bytes.len().div_ceil(stride);
        let mut pending = consumer.sink.lock();
        let first_tag = consumer.delivered.fetch_add(n as u64, Relaxed) + 1;
        let run = Run { head: &head, tag_at: DELIVER_PREFIX + consumer.tag.len(), first_tag };
        let bodies = bytes.chunks(stride).map(|message| &message[self.prefix.len()..self.len]);
        if self.len - self.prefix.len() >= BY_REFERENCE {
            run.write_by_reference(n, bodies, &consumer.sink, &mut pending);
        } else {
            run.copy(n, bodies, &consumer.sink, &mut pending);
        }
    }
}

/// Deliveries of one shape to one consumer.
struct Run<'a> {
    head: &'a [u8],
    tag_at: usize,
    first_tag: u64,
}

impl<'a> Run<'a> {
    /// Copies heads and small bodies into the sink's buffer.
    fn copy(
        &self,
        n: usize,
        bodies: impl Iterator<Item = &'a [u8]>,
        sink: &Sink,
        pending: &mut Pending,
    ) {
        let mut bodies = bodies.peekable();
        let mut tag = self.first_tag;
        let mut left = n;
        while let Some(body) = bodies.peek() {
            let len = self.head.len() + body.len();
            let space = pending.reserve(left, len);
            left -= space.len() / len;
            if space.is_empty() {
                sink.flush(pending);
                continue;
            }
            for (out, body) in space.chunks_exact_mut(len).zip(bodies.by_ref()) {
                let (head, rest) = out.split_at_mut(self.head.len());
                self.put_head(head, tag);
                rest.copy_from_slice(body);
                tag += 1;
            }
        }
    }

    /// Writes large bodies with vectored IO, without copying them.
    fn write_by_reference(
        &self,
        n: usize,
        bodies: impl Iterator<Item = &'a [u8]>,
        sink: &Sink,
        pending: &mut Pending,
    ) {
        let mut heads = vec![0; n * self.head.len()];
        for (head, tag) in heads.chunks_exact_mut(self.head.len()).zip(self.first_tag..) {
            self.put_head(head, tag);
        }
        let pairs = heads.chunks_exact(self.head.len()).zip(bodies);
        let mut slices: Vec<_> =
            pairs.flat_map(|(head, body)| [IoSlice::new(head), IoSlice::new(body)]).collect();
        sink.write_after(pending, &mut slices);
    }

    #[inline]
    fn put_head(&self, out: &mut [u8], tag: u64) {
        out.copy_from_slice(self.head);
        out[self.tag_at..self.tag_at + 8].copy_from_slice(&tag.to_be_bytes());
    }
}

impl Partial {
    fn new(channel: u16, publish: &Publish<'_>) -> Self {
        Self {
            channel,
            address: publish.address.to_vec(),
            exchange: text(publish.exchange),
            routing_key: text(publish.routing_key),
            header: None,
            body: Vec::new(),
        }
    }
}

/// Converts a name into a key of the routing tables.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
