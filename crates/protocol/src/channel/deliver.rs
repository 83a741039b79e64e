//! Encodes messages for the client: basic.deliver, basic.get-ok and basic.return.
//!
//! This is on the hot path. A record is copied once, from its block into the output. Large bodies
//! are passed by reference.

use std::borrow::Cow;

use bytes::Bytes;
use leveret_codec::{
    DeliveryFrames, FRAME_END, FRAME_OVERHEAD, ReplyCode, body_frame_head, put_body,
    put_content_header, put_deliver, put_delivery, put_get_ok, put_return,
};
use leveret_engine::{
    Block, Body, Delivery, NewRecord, QueueId, Record, ReturnCounts, with_returns,
};
use leveret_frontend::{Delivered, MessageCounters, Output, Run};

use crate::channel::stream_offset::OffsetProperties;
use crate::channel::{Channel, Consumer, bcc, sections};
use crate::connection::shared::Shared;

/// The channel and consumer that a delivery is encoded for.
struct DeliveryTarget<'a> {
    channel: u16,
    frame_max: u32,
    consumer_tag: &'a [u8],
}

impl Channel {
    /// Encodes a run of messages for one consumer and records those that need an ack. Returns the
    /// counts to add to the connection's counters.
    pub(crate) fn deliver(
        &mut self,
        consumer: &Consumer,
        delivery: &Delivery,
        deadline: u32,
        frame_max: u32,
        out: &mut Output,
    ) -> MessageCounters {
        let first_tag = self.next_delivery_tag;
        let consumer_tag = consumer.tag.as_bytes();
        let target = DeliveryTarget { channel: self.key.number, frame_max, consumer_tag };
        let mut counted = if self.sections.is_some() {
            self.put_with_sections(&target, consumer, delivery, out)
        } else {
            self.put_run(&target, consumer, delivery, out)
        };
        if consumer.no_ack {
            counted.deliver_no_ack = u64::from(delivery.n);
        } else {
            counted.deliver = u64::from(delivery.n);
            let value = Delivered {
                queue: consumer.queue,
                consumer: Some(consumer.id),
                seq: delivery.first_seq,
                deadline,
                timeout_ms: u32::try_from(consumer.ack_timeout_ms()).unwrap_or(u32::MAX),
            };
            self.unacked.push(Run { first: first_tag, n: delivery.n, value });
        }
        self.stats.totals.add(&counted);
        self.stats.record_queue(consumer.queue, |stats| {
            stats.deliver += counted.deliver;
            stats.deliver_no_ack += counted.deliver_no_ack;
            stats.redeliver += counted.redeliver;
        });
        counted
    }

    /// Encodes messages, each after its extension sections.
    fn put_with_sections(
        &mut self,
        target: &DeliveryTarget<'_>,
        consumer: &Consumer,
        delivery: &Delivery,
        out: &mut Output,
    ) -> MessageCounters {
        let (mut rest, mut counted) = (delivery.clone(), MessageCounters::default());
        while let Some(run) = sections::next_run(&mut rest, target.channel, target.frame_max, out) {
            counted.add(&self.put_run(target, consumer, &run, out));
        }
        counted
    }

    #[inline]
    fn put_run(
        &mut self,
        target: &DeliveryTarget<'_>,
        consumer: &Consumer,
        delivery: &Delivery,
        out: &mut Output,
    ) -> MessageCounters {
        if consumer.has_receipts {
            self.put_with_receipts(target, delivery, consumer.no_ack, out)
        } else if consumer.gets_bcc && bcc::is_in(delivery) {
            self.put_with_headers(target, delivery, bcc::restore, out)
        } else {
            self.put_records(target, delivery, out)
        }
    }

    fn put_records(
        &mut self,
        target: &DeliveryTarget<'_>,
        delivery: &Delivery,
        out: &mut Output,
    ) -> MessageCounters {
        if delivery.returns != ReturnCounts::default() {
            return self.put_with_headers(target, delivery, |_, properties| properties, out);
        }
        if delivery.from_stream {
            return self.put_with_stream_offsets(target, delivery, out);
        }
        let mut counted = MessageCounters::default();
        let mut cache = FrameCache::default();
        for at in delivery.first..delivery.first + delivery.n {
            let record = delivery.block.record(at);
            let redelivered = delivery.redelivered || record.redelivered();
            counted.redeliver += u64::from(redelivered);
            counted.deliver_bytes += record.body_len() as u64;
            let tag = self.next_delivery_tag;
            let put = cache
                .frames(target, &record, record.properties())
                .is_some_and(|(frames, body)| frames.put(out.buf(), tag, redelivered, body));
            if !put {
                put_record(target, tag, redelivered, &record, record.properties(), out);
            }
            self.next_delivery_tag += 1;
        }
        counted
    }

    /// Encodes messages with any delivery count headers, and with those that `extend` adds.
    fn put_with_headers(
        &mut self,
        target: &DeliveryTarget<'_>,
        delivery: &Delivery,
        extend: impl for<'p> Fn(&Record<'_>, Cow<'p, [u8]>) -> Cow<'p, [u8]>,
        out: &mut Output,
    ) -> MessageCounters {
        let mut counted = MessageCounters::default();
        for at in delivery.first..delivery.first + delivery.n {
            let record = delivery.block.record(at);
            let redelivered = delivery.redelivered || record.redelivered();
            counted.redeliver += u64::from(redelivered);
            counted.deliver_bytes += record.body_len() as u64;
            let properties = extend(&record, with_returns(record.properties(), delivery.returns));
            put_record(target, self.next_delivery_tag, redelivered, &record, &properties, out);
            self.next_delivery_tag += 1;
        }
        counted
    }

    /// Encodes messages with their receipts, and with any delivery count headers.
    fn put_with_receipts(
        &mut self,
        target: &DeliveryTarget<'_>,
        delivery: &Delivery,
        no_ack: bool,
        out: &mut Output,
    ) -> MessageCounters {
        let Some(receipts) = &mut self.receipts else { unreachable!("basic.consume enables them") };
        let mut counted = MessageCounters::default();
        for at in delivery.first..delivery.first + delivery.n {
            let (record, tag) = (delivery.block.record(at), self.next_delivery_tag);
            let redelivered = delivery.redelivered || record.redelivered();
            counted.redeliver += u64::from(redelivered);
            counted.deliver_bytes += record.body_len() as u64;
            let properties = with_returns(record.properties(), delivery.returns);
            let properties = receipts.issue(tag, &properties, no_ack);
            put_record(target, tag, redelivered, &record, &properties, out);
            self.next_delivery_tag += 1;
        }
        counted
    }

    /// Encodes stream messages with their `x-stream-offset` header.
    fn put_with_stream_offsets(
        &mut self,
        target: &DeliveryTarget<'_>,
        delivery: &Delivery,
        out: &mut Output,
    ) -> MessageCounters {
        let mut counted = MessageCounters::default();
        let (mut cache, mut with_offset) = (FrameCache::default(), OffsetProperties::default());
        let offsets = delivery.first_seq.index()..;
        for (at, offset) in (delivery.first..delivery.first + delivery.n).zip(offsets) {
            let record = delivery.block.record(at);
            counted.deliver_bytes += record.body_len() as u64;
            let tag = self.next_delivery_tag;
            let properties = with_offset.put(record.properties(), offset);
            let put = cache.frames(target, &record, properties).is_some_and(|(frames, body)| {
                frames.set_properties(properties);
                frames.put(out.buf(), tag, false, body)
            });
            if !put {
                put_record(target, tag, false, &record, properties, out);
            }
            self.next_delivery_tag += 1;
        }
        counted
    }

    /// Encodes messages for the direct reply-to consumer. They come from no queue and need no ack.
    // rabbitmq: direct reply-to
    pub(crate) fn deliver_replies(&mut self, block: &Block, shared: &mut Shared, out: &mut Output) {
        let Some(reply) = &self.reply else { return };
        let (number, frame_max) = (self.key.number, shared.frame_max);
        let target =
            DeliveryTarget { channel: number, frame_max, consumer_tag: reply.tag.as_bytes() };
        for at in 0..block.len() {
            let record = block.record(at);
            put_record(&target, self.next_delivery_tag, false, &record, record.properties(), out);
            self.next_delivery_tag += 1;
        }
        let n = u64::from(block.len());
        self.stats.count(&mut shared.client, |counters| counters.deliver_no_ack += n);
        shared.client.counters.replies += n;
    }

    /// Encodes basic.get-ok with its content.
    pub(crate) fn put_get_result(
        &mut self,
        result: &GetResult<'_>,
        shared: &Shared,
        out: &mut Output,
    ) {
        let record = result.delivery.block.record(result.delivery.first);
        let redelivered = result.delivery.redelivered || record.redelivered();
        let (number, tag) = (self.key.number, self.next_delivery_tag);
        self.next_delivery_tag += 1;
        let remaining = u32::try_from(result.remaining).unwrap_or(u32::MAX);
        put_get_ok(out.buf(), number, tag, redelivered, record.address(), remaining);
        let properties = with_returns(record.properties(), result.delivery.returns);
        put_content(number, shared.frame_max, &properties, record.body(), out);
        if !result.no_ack {
            let seq = result.delivery.first_seq;
            let value =
                Delivered { queue: result.queue, consumer: None, seq, deadline: 0, timeout_ms: 0 };
            self.unacked.push(Run { first: tag, n: 1, value });
        }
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

/// A message fetched by basic.get.
pub(crate) struct GetResult<'a> {
    pub(crate) queue: QueueId,
    pub(crate) delivery: &'a Delivery,
    /// The number of ready messages left in the queue.
    pub(crate) remaining: u64,
    pub(crate) no_ack: bool,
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
    let (code, start) = (ReplyCode::NO_ROUTE, out.total());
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
        out.push_shared(body.slice(at..end));
        out.buf().extend_from_slice(&[FRAME_END]);
        at = end;
    }
}
