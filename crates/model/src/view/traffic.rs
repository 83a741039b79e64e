//! The publishers of a queue or exchange, its flows per channel and route, and its live tail, as
//! one node knows them.

use super::{AdminMessage, MessageStats};
use crate::ids::{ChannelKey, QueueId};
use crate::time::Timestamp;
use std::sync::Arc;

/// A queue or an exchange, with its vhost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue or exchange.
    pub object: Object,
}

/// A queue or an exchange of a known vhost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Object {
    /// A queue.
    Queue(QueueId),
    /// An exchange.
    Exchange(Arc<str>),
}

/// The identity of a publisher. All connections with the same identity count as one publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source<S = Arc<str>> {
    /// The kind, which gives `name` its meaning.
    pub kind: SourceKind,
    /// The name, or empty.
    pub name: S,
    /// The user; empty for the broker's own messages.
    pub user: S,
}

/// The ways in which a message is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceKind {
    /// By a client or link with this connection name.
    Connection,
    /// By a client without a connection name, from this IP address.
    Address,
    /// Over the HTTP API.
    Http,
    /// By an import, move, redrive or replay.
    Move,
    /// As a dead letter of this queue.
    DeadLetter,
    /// By this delayed message exchange, when it is due.
    Delayed,
    /// By the broker: firehose traces, events and the replays of a recent history exchange.
    Broker,
}

impl<'a> Source<&'a str> {
    /// Returns a source of the broker's own messages.
    #[must_use]
    pub const fn internal(kind: SourceKind, name: &'a str) -> Self {
        Self { kind, name, user: "" }
    }

    /// Copies the names.
    #[must_use]
    pub fn into_owned(self) -> Source {
        Source { kind: self.kind, name: self.name.into(), user: self.user.into() }
    }
}

impl SourceKind {
    /// Returns the name in the HTTP API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Address => "address",
            Self::Http => "http",
            Self::Move => "move",
            Self::DeadLetter => "dead_letter",
            Self::Delayed => "delayed",
            Self::Broker => "broker",
        }
    }

    /// Returns whether a user publishes, rather than the broker.
    #[must_use]
    pub fn is_user(self) -> bool {
        matches!(self, Self::Connection | Self::Address | Self::Http | Self::Move)
    }
}

/// One publisher of a queue or exchange.
#[derive(Clone, Debug, PartialEq)]
pub struct PublisherView {
    /// Its identity.
    pub source: Source,
    /// The IP address of one of its clients, or empty.
    pub host: Arc<str>,
    /// The exchanges to which it publishes those messages.
    pub exchanges: Vec<Arc<str>>,
    /// Messages per second over the last minute.
    pub rate: f64,
    /// Messages since the node began to track it.
    pub n_messages: u64,
    /// The open and closed channels that published them.
    pub n_channels: u64,
    /// The time of its last message, to within a second.
    pub last_seen: Timestamp,
    /// The names of its open connections.
    pub connections: Vec<String>,
}

/// The messages that clients published to an exchange and that reached a queue.
#[derive(Clone, Debug, PartialEq)]
pub struct RouteView {
    /// The exchange.
    pub exchange: Arc<str>,
    /// The queue, which may have been deleted.
    pub queue: QueueId,
    /// The number of messages.
    pub n_messages: u64,
    /// Messages per second.
    pub rate: f64,
}

/// A channel's publishes to one exchange, or its deliveries from one queue.
#[derive(Clone, Debug)]
pub struct FlowView {
    /// The channel.
    pub channel: ChannelKey,
    /// The client's address and port.
    pub peer: Arc<str>,
    /// The broker's address and port.
    pub local: Arc<str>,
    /// The connection's user.
    pub user: Arc<str>,
    /// The connection's name.
    pub user_provided_name: Option<String>,
    /// The exchange or queue, which may have been deleted.
    pub object: Object,
    /// The counters.
    pub stats: MessageStats,
    /// The counters `window_ms` earlier.
    pub earlier: MessageStats,
    /// The time between the two in milliseconds; never 0.
    pub window_ms: u64,
}

/// A place in the tail on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailPosition {
    /// Tells this tail from earlier ones of the same object.
    pub tail: u64,
    /// The number of messages that the tail had seen.
    pub n_seen: u64,
}

/// The messages of a tail between two positions.
#[derive(Clone, Debug)]
pub struct TailPage {
    /// The position from which the next poll continues.
    pub next: TailPosition,
    /// The messages that were kept, oldest first.
    pub messages: Vec<Arc<TailedMessage>>,
    /// The messages that were not kept.
    pub n_skipped: u64,
    /// Whether the tail had ended since the requested position, and missed an unknown number.
    pub is_interrupted: bool,
}

/// A copy of a published message.
#[derive(Clone, Debug)]
pub struct TailedMessage {
    /// When it was published.
    pub at: Timestamp,
    /// Its publisher.
    pub source: Source,
    /// The message, with a truncated body.
    pub message: AdminMessage,
    /// Whether its properties were too large to keep.
    pub lacks_properties: bool,
}

/// A limit on tails is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this {scope} already has {max} live tails; one ends when it is no longer polled")]
pub struct TooManyTails {
    /// `vhost` or `node`.
    pub scope: &'static str,
    /// The limit.
    pub max: usize,
}
