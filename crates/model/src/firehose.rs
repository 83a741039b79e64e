//! The firehose tracer: builds a message for `amq.rabbitmq.trace` for each publish and delivery in
//! a vhost with tracing enabled. The caller supplies the context and routes the result.
// rabbitmq: rabbit_trace

use leveret_codec::{
    ArrayWriter, Properties, PropertiesWriter, SHORT_STRING_MAX, TableWriter, ValueView,
};

use crate::block::Block;
use crate::record::{NewRecord, Record};

pub use crate::renamed::firehose::*;

/// The exchange that trace messages are published to. Its own messages are not traced.
pub const EXCHANGE: &str = "amq.rabbitmq.trace";

/// The context in which a message is traced.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The name of the tracing node.
    pub node: &'a str,
    /// The vhost.
    pub vhost: &'a str,
    /// The name of the client's connection, `peer -> broker`.
    pub connection: &'a str,
    /// The channel number.
    pub channel: u16,
    /// The client's user.
    pub user: &'a str,
    /// The traced event.
    pub event: Event<'a>,
}

/// A traced event.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// The message was published and routed to these queues.
    Published(&'a [&'a str]),
    /// The message was delivered to a client.
    Delivered {
        /// The source queue.
        queue: &'a str,
        /// Whether the message was delivered before.
        redelivered: bool,
    },
}

/// A trace message and its routing key.
#[derive(Debug)]
pub struct TraceMessage {
    /// `publish.<exchange>` or `deliver.<queue>`.
    pub routing_key: Vec<u8>,
    /// One record, with the original body and the context in its headers.
    pub block: Block,
}

impl TraceMessage {
    /// Builds the trace message for a record. Returns `None` if the record is itself a trace
    /// message, or if the routing key would exceed 255 bytes.
    #[must_use]
    pub fn new(record: &Record<'_>, observed: &Observation<'_>) -> Option<Self> {
        let (prefix, name) = match observed.event {
            Event::Published(_) => (&b"publish."[..], record.exchange()),
            Event::Delivered { queue, .. } => (&b"deliver."[..], queue.as_bytes()),
        };
        let routing_key = [prefix, name].concat();
        if record.exchange() == EXCHANGE.as_bytes() || routing_key.len() > SHORT_STRING_MAX {
            return None;
        }
        let mut address = Vec::with_capacity(EXCHANGE.len() + routing_key.len() + 2);
        for name in [EXCHANGE.as_bytes(), &routing_key] {
            address.push(name.len() as u8);
            address.extend_from_slice(name);
        }
        let mut headers = Vec::new();
        write_headers(&mut TableWriter::new(&mut headers), record, observed);
        let properties = PropertiesWriter { headers: Some(&headers), ..Default::default() };
        let traced = NewRecord {
            address: &address,
            properties: &properties.to_bytes().ok()?,
            persistent: false,
            priority: 0,
            expires_at: None,
            body: record.body(),
        };
        let mut block = Block::with_capacity(traced.stored_len(), 1);
        block.push(&traced);
        Some(Self { routing_key, block })
    }
}

/// Writes the headers sorted by name, as RabbitMQ does.
fn write_headers(table: &mut TableWriter<'_>, record: &Record<'_>, observed: &Observation<'_>) {
    table.value("channel", ValueView::Int(observed.channel.into()));
    table.string("connection", observed.connection);
    table.string("exchange_name", record.exchange());
    table.string("node", observed.node);
    table.table("properties", |table| write_properties(table, record.properties()));
    if let Event::Delivered { redelivered, .. } = observed.event {
        table.value("redelivered", ValueView::Int(redelivered.into()));
    }
    if let Event::Published(queues) = observed.event {
        table.array("routed_queues", |array| write_strings(array, queues.iter().copied()));
    }
    table.array("routing_keys", |array| write_strings(array, record.routing_keys()));
    table.string("user", observed.user);
    table.string("vhost", observed.vhost);
}

fn write_strings(array: &mut ArrayWriter<'_>, texts: impl IntoIterator<Item = impl AsRef<[u8]>>) {
    texts.into_iter().for_each(|text| array.string(text));
}

/// Writes the properties that are present, in reverse order and with 32-bit numbers, as RabbitMQ
/// does.
fn write_properties(table: &mut TableWriter<'_>, properties: &[u8]) {
    let all = Properties::new(properties);
    let text = |table: &mut TableWriter<'_>, key: &str, value: Option<&[u8]>| {
        if let Some(value) = value {
            table.string(key, value);
        }
    };
    let number = |table: &mut TableWriter<'_>, key: &str, value: Option<u64>| {
        if let Some(value) = value {
            table.value(key, ValueView::Int(value as u32 as i32));
        }
    };
    text(table, "cluster_id", all.cluster_id());
    text(table, "app_id", all.app_id());
    text(table, "user_id", all.user_id());
    text(table, "type", all.type_());
    number(table, "timestamp", all.timestamp());
    text(table, "message_id", all.message_id());
    text(table, "expiration", all.expiration());
    text(table, "reply_to", all.reply_to());
    text(table, "correlation_id", all.correlation_id());
    number(table, "priority", all.priority().map(u64::from));
    number(table, "delivery_mode", all.delivery_mode().map(u64::from));
    if let Some(headers) = all.headers() {
        table.value("headers", ValueView::Table(headers));
    }
    text(table, "content_encoding", all.content_encoding());
    text(table, "content_type", all.content_type());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Body;

    fn trace(exchange: &str, event: Event<'_>) -> Option<TraceMessage> {
        let address = [&[exchange.len() as u8], exchange.as_bytes(), b"\x03key"].concat();
        let mut block = Block::new();
        block.push(&NewRecord {
            address: &address,
            properties: &[0, 0],
            persistent: true,
            priority: 3,
            expires_at: None,
            body: Body::Inline(b"body"),
        });
        let (node, vhost, connection, user) = ("n@h", "/", "a -> b", "guest");
        TraceMessage::new(
            &block.record(0),
            &Observation { node, vhost, connection, channel: 7, user, event },
        )
    }

    #[test]
    fn trace_message_is_transient_and_carries_its_context() {
        let traced = trace("x", Event::Published(&["q", "r"])).expect("a trace message");
        assert_eq!(traced.routing_key, b"publish.x");
        let record = traced.block.record(0);
        assert_eq!(
            (record.exchange(), record.routing_key()),
            (EXCHANGE.as_bytes(), &b"publish.x"[..])
        );
        assert_eq!(
            (record.body().bytes(), record.persistent(), record.priority()),
            (&b"body"[..], false, 0)
        );
        let headers = Properties::new(record.properties()).headers().expect("headers");
        assert_eq!(headers.get("exchange_name").and_then(ValueView::as_bytes), Some(&b"x"[..]));
        assert_eq!(headers.get("channel"), Some(ValueView::Int(7)));
        assert!(headers.get("redelivered").is_none());
    }

    #[test]
    fn trace_messages_and_overlong_keys_are_not_traced() {
        assert!(trace(EXCHANGE, Event::Published(&[])).is_none());
        assert!(trace(&"x".repeat(255), Event::Published(&[])).is_none());
        let delivered = Event::Delivered { queue: "q", redelivered: true };
        assert_eq!(trace("", delivered).expect("a trace message").routing_key, b"deliver.q");
    }
}
