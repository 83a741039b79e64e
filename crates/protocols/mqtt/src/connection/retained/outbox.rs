//! The retained messages between the store and the client's answer.
//!
//! Their packet ids come from the range of shared subscriptions, so they cannot collide with those
//! that follow from a position in the session's queue.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BufMut;
use leveret_frontend::{MessageCounters, Output};
use leveret_model::{BODY_BY_REFERENCE, Seq, Timestamp};
use tracing::warn;

use super::Found;
use crate::codec::Version;
use crate::codec::encode::{self, REMAINING_MAX, put_binary, put_varint, varint_len};
use crate::codec::properties::{self, Ids, Properties, Value};
use crate::connection::in_flight::{InFlight, Place, SPARE_IDS};
use crate::message::CLIENT_ID;
use crate::store::journal::Ticket;
use crate::store::payload::Payload;
use crate::store::replay::RetainedDelivery;

/// The delivery tag of a retained message, which no queue has delivered.
pub(in crate::connection) const NO_TAG: u64 = 0;

/// The client's window, which retained and live messages share.
pub(in crate::connection) struct Window<'a> {
    pub(in crate::connection) in_flight: &'a mut InFlight,
    pub(in crate::connection) size: usize,
    /// Whether live messages wait for room.
    pub(in crate::connection) is_contended: bool,
    pub(in crate::connection) packet_bytes_max: usize,
}

impl Window<'_> {
    /// Returns how many retained messages fit beside `n_retained`. They leave half of the window to
    /// live messages that wait.
    pub(super) fn n_free(&self, n_retained: usize) -> usize {
        let share = if self.is_contended { self.size.div_ceil(2) } else { self.size };
        let n_free = self.size.min(SPARE_IDS).saturating_sub(self.in_flight.len());
        n_free.min(share.saturating_sub(n_retained))
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_contended || self.in_flight.len() >= self.size
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    /// The messages with QoS 1 or 2 that await their PUBACK or their PUBREL.
    sent: VecDeque<RetainedDelivery>,
    unsent: VecDeque<Packet>,
    /// The number of those that have their place in the window.
    n_unsent_with_id: usize,
    /// The write that stores their packet ids.
    pub(super) awaited: Option<Ticket>,
    /// Whether a user property that claims the publisher's client id is removed.
    reserves_client_id: bool,
    has_warned: bool,
}

/// An encoded PUBLISH.
pub(super) struct Packet {
    delivery: RetainedDelivery,
    /// The bytes before the payload.
    head: Vec<u8>,
    /// It is read only when the socket has room.
    payload: Payload,
}

impl Outbox {
    pub(super) fn new(reserves_client_id: bool) -> Self {
        Self { reserves_client_id, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.unsent.is_empty()
    }

    pub(super) fn n_with_id(&self) -> usize {
        self.sent.len() + self.n_unsent_with_id
    }

    pub(super) fn has_any_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn has_unsent(&self, topic: &str) -> bool {
        self.unsent.iter().any(|packet| *packet.delivery.topic == *topic)
    }

    pub(super) fn unanswered(&self) -> Vec<RetainedDelivery> {
        let unsent = self.unsent.iter().map(|packet| &packet.delivery);
        self.sent.iter().chain(unsent).cloned().collect()
    }

    /// Adds a message. The window must have room for it, unless it has QoS 0.
    pub(super) fn push(
        &mut self,
        found: &Found,
        window: &mut Window<'_>,
        version: Version,
        now: Timestamp,
    ) {
        let qos = found.qos();
        let Some(id) = (if qos == 0 { Some(0) } else { window.in_flight.shared_id() }) else {
            unreachable!("the window has room");
        };
        let packet = self.encode(delivery_of(found, id, qos), found, window, version, now);
        if let Some(packet) = packet {
            self.enqueue(packet, window);
        }
    }

    /// Adds a delivery of an earlier connection. Returns `false` if it no longer fits the client.
    pub(super) fn push_again(
        &mut self,
        delivery: RetainedDelivery,
        found: &Found,
        window: &mut Window<'_>,
        version: Version,
        now: Timestamp,
    ) -> bool {
        let Some(mut packet) = self.encode(delivery, found, window, version, now) else {
            return false;
        };
        if packet.delivery.qos > 0 {
            packet.head[0] |= encode::DUP;
        }
        self.enqueue(packet, window);
        true
    }

    /// Encodes a message with QoS 0, which needs no place in the outbox.
    pub(super) fn encode_at_most_once(
        &mut self,
        found: &Found,
        window: &Window<'_>,
        version: Version,
        now: Timestamp,
    ) -> Option<Packet> {
        self.encode(delivery_of(found, 0, 0), found, window, version, now)
    }

    /// Returns whether the next message waits for nothing but the socket. A resumed session can
    /// have more ids than its new window allows.
    pub(super) fn can_send(&self, window: &Window<'_>) -> bool {
        let n_in_flight = window.in_flight.len().saturating_sub(self.n_unsent_with_id);
        let fits = |next: &Packet| next.delivery.qos == 0 || n_in_flight < window.size;
        self.awaited.is_none() && self.unsent.front().is_some_and(fits)
    }

    /// Writes the messages that can be sent, up to about `step_bytes`.
    pub(super) fn send(
        &mut self,
        step_bytes: u64,
        window: &Window<'_>,
        out: &mut Output,
        counters: &mut MessageCounters,
    ) {
        // A step's messages go out together, but a resumed session can have many more.
        let end = out.total() + step_bytes;
        while out.total() < end
            && self.can_send(window)
            && let Some(packet) = self.unsent.pop_front()
        {
            packet.write(out, counters);
            if packet.delivery.qos > 0 {
                self.n_unsent_with_id -= 1;
                self.sent.push_back(packet.delivery);
            }
        }
    }

    /// Skips the resending of a message that the client has got on its previous connection.
    pub(super) fn count_as_sent(&mut self, id: u16) {
        let at = self.unsent.iter().position(|packet| packet.delivery.id == id && id != 0);
        if let Some(packet) = at.and_then(|at| self.unsent.remove(at)) {
            self.n_unsent_with_id -= 1;
            self.sent.push_back(packet.delivery);
        }
    }

    /// Removes the message with this packet id, and returns its QoS.
    pub(super) fn remove(&mut self, id: u16) -> Option<u8> {
        self.count_as_sent(id);
        let at = self.sent.iter().position(|delivery| delivery.id == id)?;
        self.sent.remove(at).map(|delivery| delivery.qos)
    }

    fn enqueue(&mut self, packet: Packet, window: &mut Window<'_>) {
        let RetainedDelivery { id, qos, .. } = packet.delivery;
        if qos > 0 {
            // No message of a queue has that position.
            window.in_flight.insert(id, qos, Place { tag: NO_TAG, position: Seq(u64::MAX) }, 0);
            self.n_unsent_with_id += 1;
        }
        self.unsent.push_back(packet);
    }

    /// Returns `None` for a message that exceeds the client's Maximum Packet Size.
    fn encode(
        &mut self,
        delivery: RetainedDelivery,
        found: &Found,
        window: &Window<'_>,
        version: Version,
        now: Timestamp,
    ) -> Option<Packet> {
        let payload = found.message().payload.clone();
        let mut fields = Vec::with_capacity(delivery.topic.len() + 8);
        put_binary(&mut fields, delivery.topic.as_bytes());
        if delivery.qos > 0 {
            fields.put_u16(delivery.id);
        }
        if version == Version::V5 {
            let properties = encode_properties(&delivery, found, self.reserves_client_id, now);
            put_varint(&mut fields, properties.len());
            fields.extend_from_slice(&properties);
        }
        let remaining = fields.len() + payload.len();
        let header_len = 1 + varint_len(remaining);
        if remaining > REMAINING_MAX || header_len + remaining > window.packet_bytes_max {
            if !std::mem::replace(&mut self.has_warned, true) {
                warn!(
                    topic = &*delivery.topic,
                    payload_bytes = payload.len(),
                    "a retained message exceeds the client's Maximum Packet Size, and is not sent"
                );
            }
            return None;
        }
        let mut head = Vec::with_capacity(header_len + fields.len());
        head.push(encode::PUBLISH | delivery.qos << 1 | encode::RETAIN);
        put_varint(&mut head, remaining);
        head.extend_from_slice(&fields);
        Some(Packet { delivery, head, payload })
    }
}

impl Packet {
    pub(super) fn write(&self, out: &mut Output, counters: &mut MessageCounters) {
        out.buf().extend_from_slice(&self.head);
        if self.payload.len() >= BODY_BY_REFERENCE {
            out.push_shared(self.payload.read());
        } else {
            out.buf().extend_from_slice(&self.payload.read());
        }
        counters.deliver_bytes += self.payload.len() as u64;
        counters.deliver += u64::from(self.delivery.qos > 0);
        counters.deliver_no_ack += u64::from(self.delivery.qos == 0);
        counters.redeliver += u64::from(self.head[0] & encode::DUP != 0);
    }
}

fn delivery_of(found: &Found, id: u16, qos: u8) -> RetainedDelivery {
    RetainedDelivery { id, qos, topic: Arc::clone(&found.topic), subscription_id: found.options.id }
}

fn encode_properties(
    delivery: &RetainedDelivery,
    found: &Found,
    reserves_client_id: bool,
    now: Timestamp,
) -> Vec<u8> {
    let message = found.message();
    let mut out = Vec::new();
    if delivery.subscription_id > 0 {
        out.push(properties::SUBSCRIPTION_ID);
        put_varint(&mut out, delivery.subscription_id as usize);
    }
    if let Some(at) = message.expires_at {
        out.push(properties::MESSAGE_EXPIRY);
        out.put_u32(at.since(now).div_ceil(1000) as u32);
    }
    for property in Properties(&message.properties).iter() {
        let is_reserved = reserves_client_id && matches!(property.value, Value::Pair(CLIENT_ID, _));
        if Ids::FORWARDED.contains(property.id) && !is_reserved {
            out.extend_from_slice(property.encoded);
        }
    }
    out
}
