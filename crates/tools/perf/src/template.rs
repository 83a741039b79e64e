//! Hot path. Pre-encoded publish frames: a buffer of complete messages from which a producer writes
//! ranges. Only the stamp in each body changes.

use std::iter;
use std::ops::Range;

use bytes::BytesMut;
use leveret_codec::{
    PropertiesWriter, TableWriter, body_frame_head, put_body, put_content_header, put_publish,
};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::error::PerfError;
use super::latency::Stamp;
use super::options::{GROUP_HEADER, RunPlan, STAMP_BYTES};

/// Maximum messages per batch, whatever their size; bounds the offset tables.
pub(super) const MESSAGES_MAX: usize = 8_192;

/// The parameters shared by all messages of a producer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Publish<'a> {
    pub(super) channel: u16,
    pub(super) exchange: &'a str,
    /// Used round-robin. Each is at most 255 bytes long, as is the exchange name.
    pub(super) routing_keys: &'a [String],
    pub(super) size: usize,
    pub(super) persistent: bool,
    /// Whether messages carry a content type, a message id and four headers.
    pub(super) properties: bool,
    /// The number of values of [`GROUP_HEADER`], if messages have it.
    pub(super) groups: Option<u32>,
    /// The reply address. A message that has one also gets a correlation id.
    pub(super) reply_to: Option<&'a str>,
    /// Seeds the bodies and ids, so that they differ between producers.
    pub(super) seed: u64,
    /// The negotiated maximum frame size, including the frame header and end octet.
    pub(super) frame_max: u32,
}

impl<'a> Publish<'a> {
    /// Returns the parameters of producer `index`, which publishes on channel 1.
    pub(super) fn new(
        plan: &'a RunPlan,
        index: usize,
        routing_keys: &'a [String],
        frame_max: u32,
    ) -> Self {
        Self {
            channel: 1,
            exchange: &plan.exchange,
            routing_keys,
            size: plan.size,
            persistent: plan.persistent,
            properties: plan.properties,
            groups: plan.groups,
            reply_to: None,
            seed: index as u64,
            frame_max,
        }
    }

    /// Encodes the properties of one message. Their length is the same for all messages.
    fn encode_properties(&self, group: u32, random: &mut StdRng) -> Result<Vec<u8>, PerfError> {
        let mut new_id = || format!("{:016x}{:016x}", random.next_u64(), random.next_u64());
        let id = new_id();
        let mut headers = Vec::new();
        let mut writer = PropertiesWriter {
            delivery_mode: self.persistent.then_some(2),
            reply_to: self.reply_to.map(str::as_bytes),
            correlation_id: self.reply_to.map(|_| id.as_bytes()),
            ..Default::default()
        };
        if self.properties {
            let mut table = TableWriter::new(&mut headers);
            table.string("trace-id", new_id());
            table.string("tenant", "example");
            table.string("event", "order.created");
            table.long("attempt", 1);
            writer.content_type = Some(b"application/octet-stream");
            writer.message_id = Some(id.as_bytes());
        }
        if self.groups.is_some() {
            TableWriter::new(&mut headers).string(GROUP_HEADER, format!("{group:08x}"));
        }
        writer.headers = (!headers.is_empty()).then_some(&headers[..]);
        Ok(writer.to_bytes()?)
    }
}

/// A sequence of encoded messages.
#[derive(Debug)]
pub(super) struct Batch {
    bytes: BytesMut,
    /// The start offset of each message, followed by the end of the last one.
    starts: Vec<usize>,
    /// The start offset of each body; empty if bodies are too small for a stamp.
    bodies: Vec<usize>,
}

impl Batch {
    /// Encodes as many complete rounds over the routing keys as fit into `target` bytes, and at
    /// least one.
    pub(super) fn new(publish: &Publish<'_>, target: usize) -> Result<Self, PerfError> {
        let mut bodies = Bodies::new(publish.size, publish.seed);
        let mut batch = Self { bytes: BytesMut::new(), starts: vec![0], bodies: Vec::new() };
        batch.push_round(publish, &mut bodies)?;
        let round = (batch.bytes.len(), batch.len());
        let rounds = (target / round.0).min(MESSAGES_MAX / round.1).max(1);
        batch.bytes.reserve(round.0 * (rounds - 1));
        for _ in 1..rounds {
            batch.push_round(publish, &mut bodies)?;
        }
        Ok(batch)
    }

    /// Appends one message per group and routing key.
    fn push_round(&mut self, publish: &Publish<'_>, bodies: &mut Bodies) -> Result<(), PerfError> {
        let with_keys = |group| publish.routing_keys.iter().map(move |key| (group, key));
        for (group, key) in (0..publish.groups.unwrap_or(1)).flat_map(with_keys) {
            let properties = publish.encode_properties(group, &mut bodies.random)?;
            let body = bodies.next();
            put_publish(&mut self.bytes, publish.channel, &address(publish.exchange, key), false);
            put_content_header(&mut self.bytes, publish.channel, body.len() as u64, &properties);
            if body.len() >= STAMP_BYTES {
                self.bodies.push(self.bytes.len() + body_frame_head(publish.channel, 0).len());
            }
            put_body(&mut self.bytes, publish.channel, publish.frame_max, body);
            self.starts.push(self.bytes.len());
        }
        Ok(())
    }

    /// Returns the number of messages.
    pub(super) fn len(&self) -> usize {
        self.starts.len() - 1
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the byte range of messages `first..first + n`.
    pub(super) fn range(&self, first: usize, n: usize) -> Range<usize> {
        self.starts[first]..self.starts[first + n]
    }

    /// Returns the number of messages that end at or before `offset`, and the first message
    /// boundary at or after it.
    pub(super) fn boundary_at(&self, offset: usize) -> (usize, usize) {
        let after = self.starts.partition_point(|&start| start <= offset);
        if self.starts[after - 1] == offset {
            return (after - 1, offset);
        }
        (after - 1, self.starts[after])
    }

    /// Writes a stamp into a message, unless bodies are too small.
    #[inline]
    pub(super) fn stamp(&mut self, message: usize, stamp: Stamp) {
        if let Some(&at) = self.bodies.get(message) {
            self.bytes[at..at + STAMP_BYTES].copy_from_slice(&stamp.to_bytes());
        }
    }

    /// Marks a message as untimed again.
    pub(super) fn clear_stamp(&mut self, message: usize) {
        if let Some(&at) = self.bodies.get(message) {
            self.bytes[at..at + 8].fill(0);
        }
    }
}

/// Encodes the exchange and routing key as two short strings.
pub(super) fn address(exchange: &str, routing_key: &str) -> Vec<u8> {
    let parts = [exchange, routing_key];
    parts.iter().flat_map(|part| iter::once(part.len() as u8).chain(part.bytes())).collect()
}

/// Generates unstamped bodies of distinct pseudo-random bytes, so that a broker gains nothing from
/// compression.
pub(super) struct Bodies {
    random: StdRng,
    body: Vec<u8>,
}

impl Bodies {
    pub(super) fn new(size: usize, seed: u64) -> Self {
        Self { random: StdRng::seed_from_u64(seed), body: vec![0; size] }
    }

    pub(super) fn next(&mut self) -> &[u8] {
        let from = if self.body.len() >= STAMP_BYTES { STAMP_BYTES } else { 0 };
        self.random.fill_bytes(&mut self.body[from..]);
        &self.body
    }
}

#[cfg(test)]
mod tests {
    use leveret_codec::{
        FrameKind, Method, Properties, Splitter, decode_content_header, decode_method,
    };

    use super::*;

    fn keys(n: usize) -> Vec<String> {
        (0..n).map(|i| format!("key-{i}")).collect()
    }

    fn publish(keys: &[String], size: usize) -> Publish<'_> {
        Publish {
            channel: 3,
            exchange: "x",
            routing_keys: keys,
            size,
            persistent: true,
            properties: false,
            groups: None,
            reply_to: None,
            seed: 0,
            frame_max: 4_096,
        }
    }

    /// Decodes a batch with the codec into the routing key and body of each message.
    fn read_back(batch: &Batch) -> Vec<(String, Vec<u8>)> {
        let splitter = Splitter::new(4_096 - 8);
        let (mut rest, mut out) = (batch.bytes(), Vec::<(String, Vec<u8>)>::new());
        while let Some((frame, len)) = splitter.split(rest).unwrap() {
            assert_eq!(frame.channel, 3);
            match frame.kind {
                FrameKind::METHOD => match decode_method(frame.payload).unwrap() {
                    Method::Publish(publish) => {
                        assert_eq!(publish.exchange, b"x");
                        out.push((
                            String::from_utf8(publish.routing_key.to_vec()).unwrap(),
                            Vec::new(),
                        ));
                    }
                    other => panic!("{other:?}"),
                },
                FrameKind::HEADER => {
                    let header = decode_content_header(frame.payload).unwrap();
                    assert_eq!(header.properties, [0x10, 0, 2]);
                }
                _ => out.last_mut().unwrap().1.extend_from_slice(frame.payload),
            }
            rest = &rest[len..];
        }
        assert!(rest.is_empty());
        out
    }

    #[test]
    fn messages_decode_and_cycle_through_routing_keys() {
        for size in [0, 1, 16, 100, 4_088, 4_089, 20_000] {
            let keys = keys(3);
            let batch = Batch::new(&publish(&keys, size), 50_000).unwrap();
            let got = read_back(&batch);
            assert_eq!(got.len(), batch.len());
            assert_eq!(got.len() % 3, 0);
            if size > STAMP_BYTES {
                assert_ne!(got[0].1, got[1].1, "bodies must differ");
            }
            for (i, (key, body)) in got.iter().enumerate() {
                assert_eq!((key.as_str(), body.len()), (keys[i % 3].as_str(), size));
            }
        }
    }

    #[test]
    fn properties_have_one_length_and_distinct_ids() {
        let keys = keys(1);
        let publish = Publish { properties: true, reply_to: Some("r"), ..publish(&keys, 64) };
        let mut random = StdRng::seed_from_u64(0);
        let encoded = [(); 2].map(|()| publish.encode_properties(0, &mut random).unwrap());
        assert_eq!(encoded[0].len(), encoded[1].len());
        let [first, second] = encoded.each_ref().map(|bytes| Properties::new(bytes));
        assert_ne!(first.message_id(), second.message_id());
        assert_eq!(first.headers().unwrap().fields().count(), 4);
        assert!(first.content_type().is_some() && first.correlation_id().is_some());
        assert_eq!((first.reply_to(), first.delivery_mode()), (Some(&b"r"[..]), Some(2)));
    }

    #[test]
    fn batch_has_every_group_for_every_key() {
        let keys = keys(2);
        let publish = Publish { groups: Some(300), ..publish(&keys, 16) };
        let batch = Batch::new(&publish, 1_000).unwrap();
        assert_eq!(batch.len(), 600);
        let has = |message, text: &[u8]| {
            batch.bytes()[batch.range(message, 1)].windows(text.len()).any(|part| part == text)
        };
        assert!(has(598, b"key-0") && has(598, b"groupS\0\0\0\x080000012b"));
        assert!(has(599, b"key-1") && has(599, b"0000012b"));
    }

    #[test]
    fn stamp_changes_only_its_own_message() {
        let keys = keys(1);
        let mut batch = Batch::new(&publish(&keys, 64), 1_000).unwrap();
        let stamp = Stamp { due_ns: 5, run: 1, producer: 2, sequence: 3 };
        batch.stamp(2, stamp);
        let stamps: Vec<_> = read_back(&batch).iter().map(|(_, body)| Stamp::read(body)).collect();
        assert_eq!(stamps[2], Some(stamp));
        assert_eq!(stamps.iter().flatten().count(), 1);
        batch.clear_stamp(2);
        assert!(read_back(&batch).iter().all(|(_, body)| Stamp::read(body).is_none()));
    }

    #[test]
    fn short_bodies_are_not_stamped() {
        let keys = keys(1);
        let mut batch = Batch::new(&publish(&keys, 15), 1_000).unwrap();
        let before = batch.bytes().to_vec();
        batch.stamp(0, Stamp { due_ns: 5, run: 1, producer: 2, sequence: 3 });
        assert_eq!(batch.bytes(), before);
    }

    #[test]
    fn offsets_map_to_messages() {
        let keys = keys(1);
        let batch = Batch::new(&publish(&keys, 64), 1_000).unwrap();
        let one = batch.range(0, 1).end;
        assert_eq!(batch.boundary_at(0), (0, 0));
        assert_eq!(batch.boundary_at(1), (0, one));
        assert_eq!(batch.boundary_at(one), (1, one));
        assert_eq!(batch.boundary_at(2 * one + 5), (2, 3 * one));
        let all = batch.bytes().len();
        assert_eq!(batch.boundary_at(all), (batch.len(), all));
    }
}
