//! The publishers, flows and live tail of a queue or exchange.

use crate::{ChannelDetails, Message, MessageStats, QueueName};
use serde::{Deserialize, Serialize};

/// The [top publishers](publishers.md#top-publishers) of a queue or exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TopPublishers {
    /// The highest rate comes first.
    pub publishers: Vec<TopPublisher>,
    /// The publishers that `count` leaves out.
    pub omitted: u64,
    /// The nodes whose publishers are missing.
    pub missing_nodes: Vec<String>,
}

/// All connections with one name and user, or another source of messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TopPublisher {
    #[serde(flatten)]
    pub source: MessageSource,
    /// Messages per second over the last minute.
    pub rate: f64,
    /// Messages since it was last silent for an hour.
    pub messages: u64,
    /// The time of its last message, in Unix milliseconds.
    pub last_seen: u64,
    /// The open and closed channels that published the messages.
    pub channels: u64,
    /// Its connections that are open now.
    pub open_connections: u64,
    /// The names of up to 10 of them.
    pub connections: Vec<String>,
    /// Whether one of its connections waits for the [memory budget](sizing.md#the-memory-budget).
    pub waits_for_memory: bool,
    /// Up to 10 exchanges to which it publishes the messages.
    pub exchanges: Vec<String>,
    /// The IP addresses of up to 10 of its clients.
    pub peer_hosts: Vec<String>,
    /// Up to 10 nodes through which it publishes.
    pub nodes: Vec<String>,
}

/// The identity of a publisher.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MessageSource {
    /// The [kind of publisher](publishers.md#kinds-of-publisher), such as `connection`.
    pub kind: String,
    /// A connection name, IP address, queue or exchange, according to `kind`.
    pub name: String,
    /// Empty for the broker's own messages.
    pub user: String,
}

/// The messages that were published since the last poll of a [live tail](publishers.md#live-tail).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TailPage {
    /// The oldest comes first.
    pub messages: Vec<TailedMessage>,
    /// The messages for which the tail had no room. They reached their queues as usual.
    pub skipped: u64,
    /// Whether a node's tail had ended since the last poll, and missed an unknown number.
    pub interrupted: bool,
    /// The `cursor` of the next poll.
    pub cursor: String,
    /// The nodes whose messages are missing.
    pub missing_nodes: Vec<String>,
}

/// A copy of a published message, with at most 4 KiB of its body.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TailedMessage {
    /// When it was published, in Unix milliseconds.
    pub time: u64,
    /// That time in RFC 3339.
    pub published_at: String,
    /// The node through which it was published.
    pub node: String,
    pub publisher: MessageSource,
    /// Whether `properties` is empty because they exceed 4 KiB.
    pub properties_omitted: bool,
    #[serde(flatten)]
    pub message: Message,
}

/// The [flows](publishers.md#rabbitmqs-fields) into and out of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueFlows {
    pub incoming: Vec<ExchangeFlow>,
    pub deliveries: Vec<ChannelFlow>,
}

/// The messages that were published to an exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExchangeFlow {
    pub exchange: ExchangeName,
    pub stats: MessageStats,
}

/// The messages that were routed to a queue, or delivered from it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueFlow {
    pub queue: QueueName,
    pub stats: MessageStats,
}

/// The messages that a channel has published or received.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChannelFlow {
    pub channel_details: ChannelDetails,
    pub stats: MessageStats,
}

/// The name of an exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ExchangeName {
    pub name: String,
    pub vhost: String,
}
