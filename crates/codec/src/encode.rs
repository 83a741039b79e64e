//! Encodes frames into an output buffer. Per-message frames have dedicated encoders that reserve
//! space once; all other methods go through amq-protocol.
//!
//! Hot path.

use amq_protocol::protocol::{AMQPClass, gen_class};
use bytes::BytesMut;

use crate::string::clamp;
use crate::{FRAME_END, FRAME_OVERHEAD, FrameKind, short_string};

/// The class and method ids of the per-message methods.
mod id {
    pub(super) const PUBLISH: [u8; 4] = [0, 60, 0, 40];
    pub(super) const RETURN: [u8; 4] = [0, 60, 0, 50];
    pub(super) const DELIVER: [u8; 4] = [0, 60, 0, 60];
    pub(super) const GET_OK: [u8; 4] = [0, 60, 0, 71];
    pub(super) const ACK: [u8; 4] = [0, 60, 0, 80];
    pub(super) const NACK: [u8; 4] = [0, 60, 0, 120];
}

/// Size of a content header payload without its properties.
const HEADER_FIXED: usize = 12;
/// Size of a basic.deliver payload without its consumer tag and address.
const DELIVER_FIXED: usize = 14;

/// Size of a frame header.
const BODY_HEAD: usize = FRAME_OVERHEAD - 1;

/// Returns a frame header: kind, channel and payload size.
#[inline]
fn frame_head(kind: FrameKind, channel: u16, len: usize) -> [u8; 7] {
    let [c0, c1] = channel.to_be_bytes();
    let [s0, s1, s2, s3] = (len as u32).to_be_bytes();
    [kind.0, c0, c1, s0, s1, s2, s3]
}

/// Returns a method frame's header and ids. `len` is the size of the whole payload.
#[inline]
fn method_head(channel: u16, len: usize, id: [u8; 4]) -> [u8; 11] {
    let [kind, c0, c1, s0, s1, s2, s3] = frame_head(FrameKind::METHOD, channel, len);
    let [i0, i1, i2, i3] = id;
    [kind, c0, c1, s0, s1, s2, s3, i0, i1, i2, i3]
}

/// Encodes a delivery tag followed by an octet of flags.
#[inline]
fn tag_and_bits(delivery_tag: u64, bits: u8) -> [u8; 9] {
    let [t0, t1, t2, t3, t4, t5, t6, t7] = delivery_tag.to_be_bytes();
    [t0, t1, t2, t3, t4, t5, t6, t7, bits]
}

/// Appends a method frame whose payload is `id`, `front`, `address` and `back`.
#[inline]
fn put_addressed(
    out: &mut BytesMut,
    channel: u16,
    id: [u8; 4],
    (front, address, back): (&[u8], &[u8], &[u8]),
) {
    let len = id.len() + front.len() + address.len() + back.len();
    out.reserve(len + FRAME_OVERHEAD);
    out.extend_from_slice(&method_head(channel, len, id));
    out.extend_from_slice(front);
    out.extend_from_slice(address);
    out.extend_from_slice(back);
    out.extend_from_slice(&[FRAME_END]);
}

/// Appends any method, encoded by amq-protocol, whose types limit short strings to 255 bytes.
pub fn put_method(out: &mut BytesMut, channel: u16, method: &AMQPClass) {
    #[expect(clippy::expect_used, reason = "amq-protocol's generators fail only if the sink fails")]
    let (payload, _) = gen_class::<Vec<u8>>(method)(Vec::new().into())
        .map(|context| context.into_inner())
        .expect("writing to a Vec cannot fail");
    out.reserve(payload.len() + FRAME_OVERHEAD);
    out.extend_from_slice(&frame_head(FrameKind::METHOD, channel, payload.len()));
    out.extend_from_slice(&payload);
    out.extend_from_slice(&[FRAME_END]);
}

/// Appends a basic.deliver method frame. `address` is the exchange and routing key, each with its
/// length byte. The consumer tag is truncated to 255 bytes.
// spec: basic.deliver
#[inline]
pub fn put_deliver(
    out: &mut BytesMut,
    channel: u16,
    consumer_tag: &[u8],
    delivery_tag: u64,
    redelivered: bool,
    address: &[u8],
) {
    let consumer_tag = clamp(consumer_tag);
    out.reserve(DELIVER_FIXED + consumer_tag.len() + address.len() + FRAME_OVERHEAD);
    push_deliver(
        out,
        channel,
        consumer_tag,
        tag_and_bits(delivery_tag, redelivered.into()),
        address,
    );
    out.extend_from_slice(&[FRAME_END]);
}

/// Appends a basic.deliver frame without its end octet.
#[inline]
fn push_deliver(
    out: &mut BytesMut,
    channel: u16,
    consumer_tag: &[u8],
    tag_and_bits: [u8; 9],
    address: &[u8],
) {
    let len = DELIVER_FIXED + consumer_tag.len() + address.len();
    let [a, b, c, d, e, f, g, h, i, j, k] = method_head(channel, len, id::DELIVER);
    out.extend_from_slice(&[a, b, c, d, e, f, g, h, i, j, k, consumer_tag.len() as u8]);
    out.extend_from_slice(consumer_tag);
    out.extend_from_slice(&tag_and_bits);
    out.extend_from_slice(address);
}

/// Appends a whole delivery: basic.deliver, content header and body. Writes the same bytes as
/// [`put_deliver`], [`put_content_header`] and [`put_body`], but reserves space once.
#[expect(clippy::too_many_arguments, reason = "the fields of three frames, once per message")]
#[inline]
pub fn put_delivery(
    out: &mut BytesMut,
    channel: u16,
    consumer_tag: &[u8],
    delivery_tag: u64,
    redelivered: bool,
    address: &[u8],
    properties: &[u8],
    frame_max: u32,
    body: &[u8],
) {
    let consumer_tag = clamp(consumer_tag);
    let fixed = DELIVER_FIXED + HEADER_FIXED + 3 * FRAME_OVERHEAD;
    let variable = consumer_tag.len() + address.len() + properties.len() + body.len();
    out.reserve(fixed + variable);
    push_deliver(
        out,
        channel,
        consumer_tag,
        tag_and_bits(delivery_tag, redelivered.into()),
        address,
    );
    push_header_after_end(out, channel, body.len() as u64, properties);
    if body.is_empty() || body.len() > body_frame_max(frame_max) {
        out.extend_from_slice(&[FRAME_END]);
        put_body(out, channel, frame_max, body);
        return;
    }
    let [a, b, c, d, e, f, g] = body_frame_head(channel, body.len());
    out.extend_from_slice(&[FRAME_END, a, b, c, d, e, f, g]);
    out.extend_from_slice(body);
    out.extend_from_slice(&[FRAME_END]);
}

/// A reusable frame template for deliveries with the same consumer, address and properties. Only
/// the fields that differ are patched per message. Writes the same bytes as [`put_delivery`].
#[derive(Debug)]
pub struct DeliveryFrames {
    /// The basic.deliver frame, the content header frame and the header of the body frame.
    bytes: Vec<u8>,
    /// Offset of the delivery tag.
    tag_at: usize,
    /// Offset of the body size in the content header.
    size_at: usize,
    /// The largest body that fits in one frame.
    body_max: usize,
}

impl DeliveryFrames {
    /// Builds the template for one consumer on `channel`.
    #[must_use]
    pub fn new(
        channel: u16,
        consumer_tag: &[u8],
        address: &[u8],
        properties: &[u8],
        frame_max: u32,
    ) -> Self {
        let mut bytes = BytesMut::new();
        put_delivery(&mut bytes, channel, consumer_tag, 0, false, address, properties, 0, &[0]);
        // Remove the placeholder body and its end octet.
        bytes.truncate(bytes.len() - 2);
        let tag_at = FRAME_OVERHEAD + 4 + clamp(consumer_tag).len();
        let size_at = bytes.len() - BODY_HEAD - 1 - properties.len() - 8;
        Self { bytes: bytes.to_vec(), tag_at, size_at, body_max: body_frame_max(frame_max) }
    }

    /// Appends the frames of one message. Returns `false` and appends nothing if the body is empty
    /// or does not fit in one frame.
    #[inline]
    pub fn put(
        &mut self,
        out: &mut BytesMut,
        delivery_tag: u64,
        redelivered: bool,
        body: &[u8],
    ) -> bool {
        if body.is_empty() || body.len() > self.body_max {
            return false;
        }
        let size = body.len() as u64;
        let end = self.bytes.len();
        self.set(self.tag_at, tag_and_bits(delivery_tag, redelivered.into()));
        self.set(self.size_at, size.to_be_bytes());
        self.set(end - 4, (size as u32).to_be_bytes());
        out.reserve(end + body.len() + 1);
        out.extend_from_slice(&self.bytes);
        out.extend_from_slice(body);
        out.extend_from_slice(&[FRAME_END]);
        true
    }

    /// Replaces the properties for subsequent messages. The length must not change.
    #[inline]
    pub fn set_properties(&mut self, properties: &[u8]) {
        // The properties directly follow the body size.
        let start = self.size_at + 8;
        if let Some(target) = self.bytes.get_mut(start..start + properties.len()) {
            target.copy_from_slice(properties);
        }
    }

    #[inline]
    fn set<const N: usize>(&mut self, at: usize, value: [u8; N]) {
        if let Some(target) = self.bytes.get_mut(at..at + N) {
            target.copy_from_slice(&value);
        }
    }
}

/// Appends the previous frame's end octet, then a content header frame without its own.
#[inline]
fn push_header_after_end(out: &mut BytesMut, channel: u16, body_size: u64, properties: &[u8]) {
    let [k, c0, c1, s0, s1, s2, s3] =
        frame_head(FrameKind::HEADER, channel, HEADER_FIXED + properties.len());
    let [b0, b1, b2, b3, b4, b5, b6, b7] = body_size.to_be_bytes();
    #[rustfmt::skip]
    let head = [
        FRAME_END, k, c0, c1, s0, s1, s2, s3, 0, 60, 0, 0, b0, b1, b2, b3, b4, b5, b6, b7,
    ];
    out.extend_from_slice(&head);
    out.extend_from_slice(properties);
}

/// Appends a basic.get-ok method frame.
// spec: basic.get-ok
#[inline]
pub fn put_get_ok(
    out: &mut BytesMut,
    channel: u16,
    delivery_tag: u64,
    redelivered: bool,
    address: &[u8],
    message_count: u32,
) {
    let front = tag_and_bits(delivery_tag, redelivered.into());
    let back = message_count.to_be_bytes();
    put_addressed(out, channel, id::GET_OK, (&front, address, &back));
}

/// Appends a basic.return method frame. The reply text is truncated to 255 bytes.
// spec: basic.return
pub fn put_return(
    out: &mut BytesMut,
    channel: u16,
    reply_code: u16,
    reply_text: &str,
    address: &[u8],
) {
    let text = short_string(reply_text);
    let text = text.as_str().as_bytes();
    let [c0, c1] = reply_code.to_be_bytes();
    let front = [&[c0, c1, text.len() as u8], text].concat();
    put_addressed(out, channel, id::RETURN, (&front, address, &[]));
}

/// Appends a basic.publish method frame, as a client sends it.
// spec: basic.publish
#[inline]
pub fn put_publish(out: &mut BytesMut, channel: u16, address: &[u8], mandatory: bool) {
    put_addressed(out, channel, id::PUBLISH, (&[0, 0], address, &[mandatory.into()]));
}

/// Appends a content header of class basic. `properties` holds the flags and values.
#[inline]
pub fn put_content_header(out: &mut BytesMut, channel: u16, body_size: u64, properties: &[u8]) {
    let len = HEADER_FIXED + properties.len();
    out.reserve(len + FRAME_OVERHEAD);
    let [k, c0, c1, s0, s1, s2, s3] = frame_head(FrameKind::HEADER, channel, len);
    let [b0, b1, b2, b3, b4, b5, b6, b7] = body_size.to_be_bytes();
    let head = [k, c0, c1, s0, s1, s2, s3, 0, 60, 0, 0, b0, b1, b2, b3, b4, b5, b6, b7];
    out.extend_from_slice(&head);
    out.extend_from_slice(properties);
    out.extend_from_slice(&[FRAME_END]);
}

/// Returns the largest body payload that `frame_max` allows; 0 means no limit. A `frame_max` too
/// small for any payload, which the handshake rejects, allows one byte.
#[inline]
fn body_frame_max(frame_max: u32) -> usize {
    match frame_max {
        0 => u32::MAX as usize,
        _ => (frame_max as usize).saturating_sub(FRAME_OVERHEAD).max(1),
    }
}

/// Appends a body in frames of at most `frame_max` bytes. An empty body has no frames.
#[inline]
pub fn put_body(out: &mut BytesMut, channel: u16, frame_max: u32, body: &[u8]) {
    let max = body_frame_max(frame_max);
    out.reserve(body.len() + body.len().div_ceil(max) * FRAME_OVERHEAD);
    for piece in body.chunks(max) {
        out.extend_from_slice(&body_frame_head(channel, piece.len()));
        out.extend_from_slice(piece);
        out.extend_from_slice(&[FRAME_END]);
    }
}

/// Appends a frame of type [`FrameKind::DESCRIPTION`] with the encoded fields of a small table.
pub fn put_description(out: &mut BytesMut, channel: u16, fields: &[u8]) {
    out.extend_from_slice(&frame_head(FrameKind::DESCRIPTION, channel, fields.len()));
    out.extend_from_slice(fields);
    out.extend_from_slice(&[FRAME_END]);
}

/// Returns the header of a body frame with `len` payload bytes, for bodies written by reference.
/// The caller writes the payload and [`FRAME_END`] after it.
#[inline]
#[must_use]
pub fn body_frame_head(channel: u16, len: usize) -> [u8; 7] {
    frame_head(FrameKind::BODY, channel, len)
}

/// Appends a basic.ack: a consumer acknowledgement or a publisher confirm.
// spec: basic.ack
#[inline]
pub fn put_ack(out: &mut BytesMut, channel: u16, delivery_tag: u64, multiple: bool) {
    put_settlement(out, channel, id::ACK, delivery_tag, multiple.into());
}

/// Appends a basic.nack: a consumer rejection or a negative publisher confirm.
// rabbitmq: basic.nack
#[inline]
pub fn put_nack(
    out: &mut BytesMut,
    channel: u16,
    delivery_tag: u64,
    multiple: bool,
    requeue: bool,
) {
    let bits = u8::from(multiple) | u8::from(requeue) << 1;
    put_settlement(out, channel, id::NACK, delivery_tag, bits);
}

#[inline]
fn put_settlement(out: &mut BytesMut, channel: u16, id: [u8; 4], delivery_tag: u64, bits: u8) {
    let [a, b, c, d, e, f, g, h, i, j, k] = method_head(channel, 13, id);
    let [t0, t1, t2, t3, t4, t5, t6, t7, bits] = tag_and_bits(delivery_tag, bits);
    out.extend_from_slice(&[
        a, b, c, d, e, f, g, h, i, j, k, t0, t1, t2, t3, t4, t5, t6, t7, bits, FRAME_END,
    ]);
}

/// Appends a heartbeat frame.
#[inline]
pub fn put_heartbeat(out: &mut BytesMut) {
    out.extend_from_slice(&[FrameKind::HEARTBEAT.0, 0, 0, 0, 0, 0, 0, FRAME_END]);
}

#[cfg(test)]
mod tests;
