//! Publishing, confirms, deliveries and acknowledgements for the test client.

use std::time::Duration;

use bytes::BytesMut;
use leveret_codec::amqp::basic;
use leveret_codec::amqp::{AMQPClass, queue};
use leveret_codec::amqp_types::FieldTable;
use leveret_codec::{
    PropertiesWriter, put_ack, put_body, put_content_header, put_method, put_nack, put_publish,
};

use super::{Client, Event, Message};
use crate::clock::Deadline;

/// The number of buffered bytes at which batched publishes are flushed.
const WRITE_SIZE: usize = 64 * 1024;

/// A message to be published.
#[derive(Clone, Debug, Default)]
pub struct Outgoing {
    address: Vec<u8>,
    mandatory: bool,
    properties: Vec<u8>,
    body: Vec<u8>,
}

impl Outgoing {
    /// Creates a message without properties.
    #[must_use]
    pub fn new(exchange: &str, routing_key: &str, body: impl Into<Vec<u8>>) -> Self {
        let mut address = Vec::with_capacity(exchange.len() + routing_key.len() + 2);
        for name in [exchange, routing_key] {
            let length = u8::try_from(name.len());
            address.push(length.unwrap_or_else(|_| panic!("longer than 255 bytes: {name}")));
            address.extend_from_slice(name.as_bytes());
        }
        Self { address, mandatory: false, properties: vec![0, 0], body: body.into() }
    }

    /// Creates a message for `queue` whose body is `number` as eight big-endian bytes.
    #[must_use]
    pub fn number(queue: &str, number: u64) -> Self {
        Self::new("", queue, number.to_be_bytes())
    }

    /// Sets the properties.
    ///
    /// # Panics
    /// If a property does not fit into a short string.
    #[must_use]
    pub fn with(mut self, properties: &PropertiesWriter<'_>) -> Self {
        self.properties =
            properties.to_bytes().unwrap_or_else(|error| panic!("{properties:?}: {error}"));
        self
    }

    /// Sets the mandatory flag.
    #[must_use]
    pub fn mandatory(mut self) -> Self {
        self.mandatory = true;
        self
    }

    /// Replaces the body.
    pub fn set_body(&mut self, body: &[u8]) {
        self.body.clear();
        self.body.extend_from_slice(body);
    }

    /// Encodes the message's frames into `out`.
    pub fn put(&self, out: &mut BytesMut, channel: u16, frame_max: u32) {
        put_publish(out, channel, &self.address, self.mandatory);
        put_content_header(out, channel, self.body.len() as u64, &self.properties);
        put_body(out, channel, frame_max, &self.body);
    }
}

impl Client {
    /// Publishes one message.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn publish(&mut self, channel: u16, message: &Outgoing) {
        self.publish_later(channel, message);
        self.flush();
    }

    /// Buffers a publish until [`Client::flush_publishes`] is called or the buffer is full.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn publish_later(&mut self, channel: u16, message: &Outgoing) {
        message.put(&mut self.output, channel, self.frame_max);
        if self.output.len() >= WRITE_SIZE {
            self.flush();
        }
    }

    /// Writes the publishes buffered by [`Client::publish_later`].
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn flush_publishes(&mut self) {
        self.flush();
    }

    /// Publishes on a channel in confirm mode and waits for the next confirm.
    ///
    /// # Panics
    /// If the confirm is a nack or does not arrive.
    #[track_caller]
    pub fn publish_confirmed(&mut self, channel: u16, message: &Outgoing) {
        self.publish(channel, message);
        assert!(self.next_confirm(channel).2, "the broker nacked the message");
    }

    /// Returns the channel's next confirm: the tag, the multiple flag, and whether it is an ack.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn next_confirm(&mut self, channel: u16) -> (u64, bool, bool) {
        let wanted =
            |event: &Event| matches!(event, Event::Confirm { channel: at, .. } if *at == channel);
        match self.find_event(self.timeout, wanted) {
            Some(Event::Confirm { tag, multiple, ack, .. }) => (tag, multiple, ack),
            _ => panic!("no confirm on channel {channel} within {:?}", self.timeout),
        }
    }

    /// Waits until `count` publishes, starting at tag `first`, are each acked exactly once.
    ///
    /// # Panics
    /// If one is nacked, confirmed twice or not confirmed.
    #[track_caller]
    pub fn all_confirmed(&mut self, channel: u16, first: u64, count: u64) {
        let mut open: std::collections::BTreeSet<u64> = (first..first + count).collect();
        while !open.is_empty() {
            let (tag, multiple, ack) = self.next_confirm(channel);
            assert!(ack, "message {tag} was refused");
            assert!(open.remove(&tag), "confirm {tag} is not outstanding");
            if multiple {
                open = open.split_off(&tag);
            }
        }
    }

    /// Returns the channel's next message.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn next_message(&mut self, channel: u16) -> Message {
        let timeout = self.timeout;
        match self.message_within(channel, timeout) {
            Some(message) => message,
            None => panic!("no message on channel {channel} within {timeout:?}"),
        }
    }

    /// Returns the channel's next message, or `None` if none arrives within `limit`.
    #[track_caller]
    pub fn message_within(&mut self, channel: u16, limit: Duration) -> Option<Message> {
        let wanted = |event: &Event| matches!(event, Event::Message(m) if m.channel == channel);
        match self.find_event(limit, wanted) {
            Some(Event::Message(message)) => Some(message),
            _ => None,
        }
    }

    /// Returns the channel's next `basic.return`: the message and the reply text.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn next_returned(&mut self, channel: u16) -> (Message, String) {
        let wanted = |event: &Event| matches!(event, Event::Returned(m, _) if m.channel == channel);
        match self.find_event(self.timeout, wanted) {
            Some(Event::Returned(message, text)) => (message, text),
            _ => panic!("no basic.return on channel {channel} within {:?}", self.timeout),
        }
    }

    /// Returns the channel's next asynchronous method, such as `basic.cancel`.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn next_async_method(&mut self, channel: u16) -> AMQPClass {
        let wanted =
            |event: &Event| matches!(event, Event::Method { channel: at, .. } if *at == channel);
        match self.find_event(self.timeout, wanted) {
            Some(Event::Method { method, .. }) => method,
            _ => panic!("no method on channel {channel} within {:?}", self.timeout),
        }
    }

    /// Fetches a message with `basic.get`.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn get(&mut self, channel: u16, queue: &str, no_ack: bool) -> Option<Message> {
        let get = basic::AMQPMethod::Get(basic::Get { queue: queue.into(), no_ack });
        self.send_method(channel, &AMQPClass::Basic(get));
        let empty = |event: &Event| {
            let Event::Method { channel: at, method: AMQPClass::Basic(method) } = event else {
                return false;
            };
            *at == channel && matches!(method, basic::AMQPMethod::GetEmpty(_))
        };
        // Deliveries carry a consumer tag; `basic.get-ok` does not.
        let got = |event: &Event| matches!(event, Event::Message(m) if m.channel == channel && m.consumer_tag.is_empty());
        match self.find_event(self.timeout, |event| empty(event) || got(event)) {
            Some(Event::Message(message)) => Some(message),
            Some(_) => None,
            None => panic!("basic.get was not answered within {:?}", self.timeout),
        }
    }

    /// Returns a queue's ready message count and consumer count.
    ///
    /// # Panics
    /// If the queue does not exist.
    #[track_caller]
    pub fn counts(&mut self, channel: u16, queue: &str) -> (u32, u32) {
        let passive = queue::Declare { queue: queue.into(), passive: true, ..Default::default() };
        let counts = self.call(channel, passive);
        (counts.message_count, counts.consumer_count)
    }

    /// Declares a durable queue without purging it.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn declare_durable(&mut self, channel: u16, queue: &str, arguments: FieldTable) {
        let queue = queue.into();
        let declare = queue::Declare { queue, durable: true, arguments, ..Default::default() };
        self.call(channel, declare);
    }

    /// Acks a delivery, or all up to it if `multiple` is set.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn ack(&mut self, channel: u16, tag: u64, multiple: bool) {
        put_ack(&mut self.output, channel, tag, multiple);
        self.flush();
    }

    /// Nacks a delivery, or all up to it if `multiple` is set.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn nack(&mut self, channel: u16, tag: u64, multiple: bool, requeue: bool) {
        put_nack(&mut self.output, channel, tag, multiple, requeue);
        self.flush();
    }

    /// Rejects a delivery.
    ///
    /// # Panics
    /// If the write fails.
    #[track_caller]
    pub fn reject(&mut self, channel: u16, tag: u64, requeue: bool) {
        let reject = basic::AMQPMethod::Reject(basic::Reject { delivery_tag: tag, requeue });
        put_method(&mut self.output, channel, &AMQPClass::Basic(reject));
        self.flush();
    }

    /// Receives and discards `count` messages without acking. Returns their total body size.
    ///
    /// # Panics
    /// If they do not arrive within `limit`.
    #[track_caller]
    pub fn drain(&mut self, channel: u16, count: u64, limit: Duration) -> u64 {
        let deadline = Deadline::after(limit);
        let mut bytes = 0;
        for n in 0..count {
            match self.message_within(channel, deadline.left()) {
                Some(message) => bytes += message.body.len() as u64,
                None => panic!("{n} of {count} messages came within {limit:?}"),
            }
        }
        bytes
    }

    /// Declares and purges a durable queue.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn declare(&mut self, channel: u16, queue: &str) {
        self.declare_with(channel, queue, FieldTable::default());
    }

    /// Like [`Client::declare`], with arguments.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn declare_with(&mut self, channel: u16, queue: &str, arguments: FieldTable) {
        self.declare_durable(channel, queue, arguments);
        self.call(channel, queue::Purge { queue: queue.into(), nowait: false });
    }

    /// Declares a server-named exclusive queue and returns its name.
    ///
    /// # Panics
    /// If the broker refuses.
    #[track_caller]
    pub fn declare_exclusive(&mut self, channel: u16) -> String {
        let declare = queue::Declare { exclusive: true, ..Default::default() };
        self.call(channel, declare).queue.into()
    }
}
