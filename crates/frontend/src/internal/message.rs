//! The messages that a link exchanges with its [`LocalClient`](super::LocalClient).
//!
//! This is on the hot path. Both directions share their buffers instead of copying them.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use leveret_model::Delivery;

use crate::subscriber::Outgoing;

/// The size above which a body is nearly all of its buffer.
const SHARED_BODY_BYTES_MIN: usize = 1 << 20;

/// A message to publish: its extension sections, encoded address, properties and body in one
/// buffer. A clone shares that buffer.
#[derive(Clone, Debug, Default)]
pub struct PackedMessage {
    bytes: Bytes,
    address_at: u32,
    properties_at: u32,
    body_at: u32,
}

impl PackedMessage {
    /// Takes the lengths of the parts that precede the body.
    #[inline]
    #[must_use]
    pub fn new(bytes: BytesMut, lengths: [usize; 3]) -> Self {
        let [address_at, address_len, properties_len] = lengths.map(|len| len as u32);
        let properties_at = address_at + address_len;
        let body_at = properties_at + properties_len;
        Self { bytes: bytes.freeze(), address_at, properties_at, body_at }
    }

    /// Returns the size of all parts.
    #[inline]
    #[must_use]
    pub fn n_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded extension sections.
    #[inline]
    #[must_use]
    pub fn sections(&self) -> &[u8] {
        &self.bytes[..self.address_at as usize]
    }

    /// Returns the exchange and routing key, each prefixed with a length byte.
    #[inline]
    #[must_use]
    pub fn address(&self) -> &[u8] {
        &self.bytes[self.address_at as usize..self.properties_at as usize]
    }

    /// Returns the encoded property flags and values.
    #[inline]
    #[must_use]
    pub fn properties(&self) -> &[u8] {
        &self.bytes[self.properties_at as usize..self.body_at as usize]
    }

    /// Returns the payload.
    #[inline]
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.bytes[self.body_at as usize..]
    }

    /// Returns the payload for a queue. A small one is copied, or it would keep the buffer alive.
    pub(super) fn owned_body(&self) -> Bytes {
        if self.body().len() > SHARED_BODY_BYTES_MIN {
            self.bytes.slice(self.body_at as usize..)
        } else {
            Bytes::copy_from_slice(self.body())
        }
    }
}

/// Consecutive messages for one consumer. They share the queue's storage.
#[derive(Debug)]
pub struct DeliveredRun {
    /// The consumer's tag.
    pub consumer_tag: Arc<str>,
    delivery: Delivery,
    first_tag: u64,
    /// The properties of all messages, unless they are the stored ones.
    properties: Vec<u8>,
    /// For each such message, the end of its properties and whether it is redelivered.
    changed: Vec<(usize, bool)>,
}

impl DeliveredRun {
    pub(super) fn new(consumer_tag: Arc<str>, delivery: Delivery, first_tag: u64) -> Self {
        Self { consumer_tag, delivery, first_tag, properties: Vec::new(), changed: Vec::new() }
    }

    /// Records that the next message differs from its stored form. That holds for all or none.
    pub(super) fn push_changed(&mut self, message: &Outgoing<'_, '_>) {
        assert_eq!(message.tag, self.first_tag + self.changed.len() as u64);
        self.properties.extend_from_slice(message.properties);
        self.changed.push((self.properties.len(), message.redelivered));
    }

    /// Returns the messages in order.
    pub fn messages(&self) -> impl Iterator<Item = Outgoing<'_, '_>> {
        let delivery = &self.delivery;
        let mut start = 0;
        (0..delivery.n).map(move |index| {
            let record = delivery.block.record(delivery.first + index);
            let (properties, redelivered) = match self.changed.get(index as usize) {
                Some(&(end, redelivered)) => {
                    (&self.properties[std::mem::replace(&mut start, end)..end], redelivered)
                }
                None => (record.properties(), delivery.redelivered || record.redelivered()),
            };
            Outgoing { tag: self.first_tag + u64::from(index), redelivered, record, properties }
        })
    }
}
