//! [`Wire`]: the client side of a protocol. It turns operations into bytes, and the node's bytes
//! into [`Event`]s, so that one client and one set of checks serve every protocol.

pub(super) mod amqp091;
mod amqp10;
mod stomp;
mod stream;

use leveret_engine::{Table, Timestamp};

use self::amqp10::Amqp10;
use self::amqp091::{Amqp091, Method};
use self::stomp::Stomp;
use self::stream::Stream;
use super::ledger::{Actor, Outcome, Settled};
use super::plan::Succession;
use crate::node::Node;
use crate::testing::Socket;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protocol {
    #[default]
    Amqp091,
    Amqp10,
    /// AMQP 1.0 in the dialect of Service Bus.
    ServiceBus,
    Stomp,
    Stream,
}

/// The operations that a client makes in transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Transacted {
    #[default]
    Nothing,
    Publishes,
    PublishesAndAcks,
}

/// How a client is set up.
#[derive(Clone, Debug, Default)]
pub(super) struct Style {
    pub(super) protocol: Protocol,
    pub(super) transacted: Transacted,
    pub(super) prefetch: u16,
    /// Whether the prefetch limit applies to the AMQP 0-9-1 channel instead of each consumer.
    pub(super) is_global: bool,
    pub(super) ignores_window: bool,
    /// Whether a client of AMQP 0-9-1 says that it is a link.
    pub(super) is_link: bool,
    /// The frame size that a client of the stream protocol asks for.
    pub(super) frame_bytes_max: u32,
    /// The reference of such a client's publishers.
    pub(super) reference: Option<(String, Succession)>,
}

/// A message to publish.
pub(super) struct Outgoing {
    pub(super) number: usize,
    /// Empty for the default exchange, whose key is a queue's name.
    pub(super) exchange: String,
    pub(super) key: String,
    pub(super) headers: Table,
    pub(super) is_persistent: bool,
    pub(super) ttl_ms: Option<u64>,
    /// Only a client of Service Bus schedules messages.
    pub(super) due_at: Option<u64>,
    pub(super) priority: u8,
    pub(super) body: Vec<u8>,
}

/// A consumer to start.
pub(super) struct Subscription<'a> {
    pub(super) actor: Actor,
    pub(super) queue: &'a str,
    /// A stream is read from its start, unless the group has an offset.
    pub(super) is_stream: bool,
    pub(super) group: Option<&'static str>,
    pub(super) no_ack: bool,
    pub(super) wants_receipts: bool,
}

/// A message from the node. Only AMQP 0-9-1 fills in the routing key and the headers.
#[derive(Default)]
pub(super) struct Delivery {
    /// The number by which the wire settles it.
    pub(super) tag: u64,
    pub(super) is_redelivered: bool,
    /// Its offset in a stream.
    pub(super) offset: Option<u64>,
    pub(super) key: String,
    pub(super) headers: Table,
    pub(super) body: Vec<u8>,
}

pub(super) enum Event {
    /// The answer to the publish of a message. [`Outcome::Open`] says that none will follow.
    Answered(usize, Outcome),
    /// The answer to a commit or rollback, which is one for all its messages.
    TransactionEnded(Outcome),
    /// No earlier publish or commit will be answered, and later publishes may overtake them.
    PublishingFailed,
    ConsumerStarted,
    /// The answer to a cancel.
    ConsumerEnded,
    /// The node has ended the consumer.
    ConsumerCancelled,
    /// The consumer has lost its turn in a group, and must drop its unprocessed messages.
    TurnEnded,
    /// The consumer or get has ended, and all deliveries are requeued.
    ConsumingFailed,
    Delivered(Delivery),
    /// The answer to a `basic.get`.
    Got(Option<Delivery>),
    /// The answer to a declare, bind, delete or purge, or the text of its error.
    Response(Result<Method, String>),
    /// The node has ended the connection, or something without which the client reconnects.
    Closed(Closure, String),
}

/// The kind of reason that the node gives when it ends a connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Closure {
    /// A queue or exchange is missing, deleted or unavailable.
    Missing,
    /// A queue has refused a message.
    Refusal,
    /// The node cannot serve clients.
    Outage,
    Other,
}

pub(super) trait Wire {
    fn publish(&mut self, socket: &mut Socket, message: Outgoing);

    /// Commits or rolls back the operations since the last call.
    fn end_transaction(&mut self, socket: &mut Socket, commits: bool);

    /// Starts the connection's only consumer.
    fn consume(&mut self, socket: &mut Socket, subscription: &Subscription<'_>);

    fn cancel(&mut self, socket: &mut Socket);

    fn settle(&mut self, socket: &mut Socket, tag: u64, how: Settled);

    /// Decodes the node's output, and answers it where the protocol demands that.
    fn receive(&mut self, socket: &mut Socket) -> Vec<Event>;

    /// Returns whether an operation waits in the client, for credit or for a response.
    fn has_backlog(&self) -> bool;
}

impl Protocol {
    pub(super) const ALL: [Self; 5] =
        [Self::Amqp091, Self::Amqp10, Self::ServiceBus, Self::Stomp, Self::Stream];

    pub(super) fn has_transactions(self) -> bool {
        matches!(self, Self::Amqp091 | Self::Amqp10 | Self::Stomp)
    }

    /// Returns whether a consumer's deliveries can still be settled after its cancel.
    pub(super) fn settles_after_cancel(self) -> bool {
        matches!(self, Self::Amqp091 | Self::Stomp)
    }

    /// Returns the group of a stream that this protocol's consumers join. The members of one
    /// acknowledge their messages, and those of the other store offsets.
    pub(super) fn stream_group(self) -> Option<&'static str> {
        match self {
            Self::Amqp091 | Self::Amqp10 => Some("acks"),
            Self::Stream => Some("stores"),
            Self::ServiceBus | Self::Stomp => None,
        }
    }
}

/// Connects to a node, and begins to log in.
pub(super) fn connect(node: &Node, style: &Style, now: Timestamp) -> (Socket, Box<dyn Wire>) {
    fn boxed((socket, wire): (Socket, impl Wire + 'static)) -> (Socket, Box<dyn Wire>) {
        (socket, Box::new(wire))
    }
    match style.protocol {
        Protocol::Amqp091 => boxed(Amqp091::connect(node, style, now)),
        Protocol::Amqp10 | Protocol::ServiceBus => boxed(Amqp10::connect(node, style, now)),
        Protocol::Stomp => boxed(Stomp::connect(node, style, now)),
        Protocol::Stream => boxed(Stream::connect(node, style, now)),
    }
}

/// Reads the big-endian fields of a frame.
pub(super) struct Fields {
    bytes: Vec<u8>,
    n_read: usize,
}

impl Fields {
    fn new(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), n_read: 0 }
    }

    fn bytes(&mut self, n: usize) -> &[u8] {
        self.n_read += n;
        &self.bytes[self.n_read - n..self.n_read]
    }

    /// Reads a number of `n_bytes` bytes.
    pub(super) fn number(&mut self, n_bytes: usize) -> u64 {
        self.bytes(n_bytes).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Reads a string whose length has `n_bytes` bytes.
    fn text(&mut self, n_bytes: usize) -> String {
        let len = self.number(n_bytes) as usize;
        String::from_utf8_lossy(self.bytes(len)).into_owned()
    }
}
