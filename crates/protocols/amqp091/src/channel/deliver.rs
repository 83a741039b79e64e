//! Encodes messages for the client: basic.deliver, basic.get-ok and basic.return.
//!
//! This is on the hot path. A record is copied once, from its block into the output. Large bodies
//! are passed by reference.

use bytes::Bytes;
use leveret_codec::{
    DeliveryFrames, FRAME_END, FRAME_OVERHEAD, ReplyCode, body_frame_head, put_body,
    put_content_header, put_deliver, put_delivery, put_get_ok, put_return,
};
use leveret_frontend::subscriber::{Consumer, DeliverySink, FetchedMessage, Outgoing, Recipient};
use leveret_frontend::{ClientState, Output};
use leveret_model::{Block, Body, Delivery, NewRecord, Record};

use crate::channel::Channel;
use crate::connection::shared::Shared;

/// The channel and consumer that a delivery is encoded for.
struct DeliveryTarget<'a> {
    channel: u16,
    frame_max: u32,
    consumer_tag: &'a [u8],
}

impl<'a> DeliveryTarget<'a> {
    #[inline]
    fn new(consumer: &'a Consumer, frame_max: u32) -> Self {
        Self { channel: consumer.channel, frame_max, consumer_tag: consumer.tag.as_bytes() }
    }
}

/// Encodes the messages of consumers as basic.deliver.
pub(crate) struct DeliveryEncoder<'o, 'b> {
    frame_max: u32,
    cache: FrameCache<'b>,
    out: &'o mut Output,
}

impl<'o> DeliveryEncoder<'o, '_> {
    #[inline]
    pub(crate) fn new(frame_max: u32, out: &'o mut Output) -> Self {
        Self { frame_max, cache: FrameCache::default(), out }
    }
}

impl<'b> DeliverySink<'b> for DeliveryEncoder<'_, 'b> {
    #[inline]
    fn begin_run(&mut self, _: &Consumer, _: &'b Delivery, _first_tag: u64) {
        self.cache = FrameCache::default();
    }

    #[inline]
    fn send(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, redelivered, record, properties } = message;
        let target = DeliveryTarget::new(consumer, self.frame_max);
        put_record(&target, tag, redelivered, &record, properties, self.out);
    }

    #[inline]
    fn send_unchanged(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, redelivered, record, properties } = message;
        let target = DeliveryTarget::new(consumer, self.frame_max);
        let cached = self.cache.frames(&target, &record, properties);
        if !cached.is_some_and(|(frames, body)| frames.put(self.out.buf(), tag, redelivered, body))
        {
            self.send(consumer, message);
        }
    }

    #[inline]
    fn send_with_offset(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, redelivered, record, properties } = message;
        let target = DeliveryTarget::new(consumer, self.frame_max);
        let cached = self.cache.frames(&target, &record, properties);
        let is_sent = cached.is_some_and(|(frames, body)| {
            frames.set_properties(properties);
            frames.put(self.out.buf(), tag, redelivered, body)
        });
        if !is_sent {
            self.send(consumer, message);
        }
    }
}

impl Channel {
    /// Encodes a run of messages for one consumer.
    #[inline]
    pub(crate) fn deliver<'b>(
        &mut self,
        recipient: Recipient<'_, 'b>,
        client: &mut ClientState,
        encoder: &mut DeliveryEncoder<'_, 'b>,
    ) {
        self.subscriber.deliver(recipient, client, &mut self.stats, encoder);
    }

    /// Encodes messages for the direct reply-to consumer. They come from no queue and need no ack.
    // rabbitmq: direct reply-to
    pub(crate) fn deliver_replies(&mut self, block: &Block, shared: &mut Shared, out: &mut Output) {
        let Some(reply) = &self.reply else { return };
        let number = self.key.number;
        let frame_max = shared.frame_max;
        let target =
            DeliveryTarget { channel: number, frame_max, consumer_tag: reply.tag.as_bytes() };
        for (at, tag) in (0..block.len()).zip(self.subscriber.take_tags(block.len())..) {
            let record = block.record(at);
            put_record(&target, tag, false, &record, record.properties(), out);
        }
        let n = u64::from(block.len());
        self.stats.count(&mut shared.client, |counters| counters.deliver_no_ack += n);
        shared.client.counters.replies += n;
    }
}

/// Caches the encoded frames of consecutive messages that differ only in delivery tag and body.
#[derive(Default)]
struct FrameCache<'b> {
    /// The previous message.
    previous: Option<Record<'b>>,
    /// The frame template, built once a second message has the same metadata.
    frames: Option<DeliveryFrames>,
}

impl<'b> FrameCache<'b> {
    /// Returns the frame template and the body, if the message is small and has the same metadata
    /// as the previous one. `properties` are the properties as delivered, including added headers.
    #[inline]
    fn frames(
        &mut self,
        target: &DeliveryTarget<'_>,
        record: &Record<'b>,
        properties: &[u8],
    ) -> Option<(&mut DeliveryFrames, &'b [u8])> {
        if !self.previous.is_some_and(|previous| record.has_same_metadata(&previous)) {
            *self = Self { previous: Some(*record), frames: None };
            return None;
        }
        let Body::Inline(body) = record.body() else { return None };
        let frames = self.frames.get_or_insert_with(|| {
            let DeliveryTarget { channel, frame_max, consumer_tag } = *target;
            DeliveryFrames::new(channel, consumer_tag, record.address(), properties, frame_max)
        });
        Some((frames, body))
    }
}

/// Encodes basic.get-ok with its content.
pub(super) fn put_fetched(
    channel: u16,
    frame_max: u32,
    message: &FetchedMessage,
    out: &mut Output,
) {
    let record = message.record();
    let redelivered = message.is_redelivered();
    let remaining = u32::try_from(message.remaining).unwrap_or(u32::MAX);
    put_get_ok(out.buf(), channel, message.tag, redelivered, record.address(), remaining);
    put_content(channel, frame_max, &message.properties(), record.body(), out);
}

#[inline]
fn put_record(
    target: &DeliveryTarget<'_>,
    tag: u64,
    redelivered: bool,
    record: &Record<'_>,
    properties: &[u8],
    out: &mut Output,
) {
    let address = record.address();
    match record.body() {
        Body::Inline(body) => put_delivery(
            out.buf(),
            target.channel,
            target.consumer_tag,
            tag,
            redelivered,
            address,
            properties,
            target.frame_max,
            body,
        ),
        Body::Shared(body) => {
            put_deliver(out.buf(), target.channel, target.consumer_tag, tag, redelivered, address);
            put_content_header(out.buf(), target.channel, body.len() as u64, properties);
            put_shared_body(target.channel, target.frame_max, body, out);
        }
    }
}

/// Encodes basic.return with its content for a mandatory message that reached no queue.
// rabbitmq: mandatory
pub(crate) fn put_unroutable(
    channel: u16,
    frame_max: u32,
    address: &[u8],
    record: &NewRecord<'_>,
    out: &mut Output,
) {
    let code = ReplyCode::NO_ROUTE;
    let start = out.total();
    put_return(out.buf(), channel, code.0, code.name(), address);
    put_content(channel, frame_max, record.properties, record.body, out);
    out.mark_returns(start);
}

/// Encodes a content header and its body frames.
fn put_content(channel: u16, frame_max: u32, properties: &[u8], body: Body<'_>, out: &mut Output) {
    put_content_header(out.buf(), channel, body.len() as u64, properties);
    match body {
        Body::Inline(body) => put_body(out.buf(), channel, frame_max, body),
        Body::Shared(body) => put_shared_body(channel, frame_max, body, out),
    }
}

/// Encodes the frames of a large body without copying it.
fn put_shared_body(channel: u16, frame_max: u32, body: &Bytes, out: &mut Output) {
    let max = match frame_max {
        0 => u32::MAX as usize,
        max => (max as usize).saturating_sub(FRAME_OVERHEAD).max(1),
    };
    let mut at = 0;
    while at < body.len() {
        let end = body.len().min(at + max);
        out.buf().extend_from_slice(&body_frame_head(channel, end - at));
        out.push_part(body, at..end);
        out.buf().extend_from_slice(&[FRAME_END]);
        at = end;
    }
}
