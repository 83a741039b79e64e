//! The event messages that the broker publishes to the event exchange. This module builds them; the
//! node decides whether and when to publish them.

pub mod changes;
pub mod clients;
pub mod cluster;
mod definitions;

use crate::block::Block;
use crate::ids::ConnectionId;
use crate::record::{Body, NewRecord};
use crate::time::Timestamp;
use leveret_codec::{PropertiesWriter, TableWriter};

pub use crate::renamed::event::*;

/// The exchange to which events are published.
// rabbitmq: event exchange plugin
pub const EVENT_EXCHANGE: &str = "amq.rabbitmq.event";

/// The vhost of the event exchange.
pub const EVENT_VHOST: &str = "/";

/// An event, encoded as a message.
#[derive(Debug)]
pub struct EventMessage {
    /// The exchange.
    pub exchange: &'static str,
    /// The routing key.
    pub key: Vec<u8>,
    /// A block with the message's record.
    pub block: Block,
}

impl EventMessage {
    /// Encodes a message. Returns `None` if the routing key is too long.
    fn new(
        exchange: &'static str,
        key: Vec<u8>,
        properties: &PropertiesWriter<'_>,
        body: &[u8],
    ) -> Option<Self> {
        let mut address = vec![u8::try_from(exchange.len()).ok()?];
        address.extend_from_slice(exchange.as_bytes());
        address.push(u8::try_from(key.len()).ok()?);
        address.extend_from_slice(&key);
        let mut block = Block::new();
        block.push(&NewRecord {
            address: &address,
            properties: &properties.to_bytes().ok()?,
            persistent: properties.delivery_mode == Some(2),
            priority: 0,
            expires_at: None,
            body: Body::Inline(body),
        });
        Some(Self { exchange, key, block })
    }
}

/// A broker event.
#[derive(Debug)]
pub struct Event {
    /// The routing key, such as `queue.created`.
    key: &'static str,
    /// The encoded headers.
    headers: Vec<u8>,
}

impl Event {
    fn new(key: &'static str, fill: impl FnOnce(&mut TableWriter<'_>)) -> Self {
        let mut headers = Vec::new();
        fill(&mut TableWriter::new(&mut headers));
        Self { key, headers }
    }

    /// Adds the timestamp and encodes the event as a message.
    #[must_use]
    pub fn into_message(mut self, now: Timestamp) -> Option<EventMessage> {
        let ms = i64::try_from(now.0).unwrap_or(i64::MAX);
        TableWriter::new(&mut self.headers).long("timestamp_in_ms", ms);
        let properties = PropertiesWriter {
            headers: Some(&self.headers),
            delivery_mode: Some(2),
            timestamp: Some(now.seconds()),
            ..PropertiesWriter::default()
        };
        EventMessage::new(EVENT_EXCHANGE, self.key.as_bytes().to_vec(), &properties, &[])
    }
}

/// Formats a connection (channel 0) or a channel as an Erlang-style pid. The pid is unique, so it
/// correlates events.
fn erlang_pid(node: &str, connection: ConnectionId, channel: u16) -> String {
    let ConnectionId(id) = connection;
    format!("<{node}.{}.{}.{channel}>", id >> 32, id & u64::from(u32::MAX))
}

#[cfg(test)]
mod tests;
