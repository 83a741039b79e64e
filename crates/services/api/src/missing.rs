//! Looking for a missing message: recent drops, the search of a vhost, and the route test.

use crate::{Death, Object};
use serde::{Deserialize, Serialize};

/// The drops that the nodes remember.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RecentDrops {
    /// The latest comes first.
    pub groups: Vec<DropGroup>,
    /// Whether older groups are left out.
    pub more: bool,
}

/// The drops of one queue or exchange for one reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DropGroup {
    pub vhost: String,
    /// `queue` or `exchange`.
    pub kind: String,
    /// The queue or exchange, which may have been deleted since.
    pub name: String,
    /// A [drop reason](metrics.md#drop-reasons).
    pub reason: String,
    /// The reason as a sentence.
    pub explanation: String,
    /// Messages dropped since `first`; 0 if only a lost node knew their number.
    pub count: u64,
    /// How many of them were only counted, or have been displaced by newer ones.
    pub not_kept: u64,
    /// Unix milliseconds.
    pub first: u64,
    /// Unix milliseconds.
    pub last: u64,
    /// Whether the caller may read the queue or exchange. If not, `messages` is empty.
    pub readable: bool,
    /// The latest comes first.
    pub messages: Vec<DroppedMessage>,
}

/// A message that was dropped. Its body is not kept.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DroppedMessage {
    /// The time of the drop, in Unix milliseconds.
    pub time: u64,
    /// The node that dropped it.
    pub node: String,
    /// The exchange that it was published to.
    pub exchange: String,
    pub routing_key: String,
    pub message_id: Option<String>,
    pub correlation_id: Option<String>,
    /// The `user_id` property.
    pub user_id: Option<String>,
    /// The `app_id` property.
    pub app_id: Option<String>,
    /// The headers of an unroutable message, if they take at most 1 KiB.
    pub headers: Option<Object>,
    pub payload_bytes: u64,
    /// The connection that published it, if it was dropped on arrival.
    pub publisher: Option<DropPublisher>,
}

/// The connection that published a dropped message. It may have closed since.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DropPublisher {
    /// Its name in `/api/connections`, or `null` if the caller may not see it there.
    pub connection: Option<String>,
    /// The name that the client gave it, likewise.
    pub client_name: Option<String>,
    pub user: String,
}

/// One step of the search for a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MessageSearch {
    /// The stored messages that have the id.
    pub found: Vec<FoundMessage>,
    /// The recent drops that have the id. Only the first step reports them.
    pub dropped: Vec<DropGroup>,
    /// Queues that this step searched to their end.
    pub queues_searched: u64,
    /// Messages that this step examined.
    pub messages_searched: u64,
    /// The queues and nodes that are left out.
    pub unsearched: Vec<Unsearched>,
    /// The `from` of the next step, or `null` at the end.
    pub next: Option<String>,
}

/// A stored message with the id that was searched for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FoundMessage {
    /// Its queue; `amq.delayed.NAME` for a delayed message exchange.
    pub queue: String,
    /// `ready`, `unacked`, `delayed`, `dead_letter` while it waits for its dead-letter targets, or
    /// `moving` during a redrive.
    pub state: String,
    /// The consumer that holds it, if that is [known](missing-messages.md#search).
    pub consumer_tag: Option<String>,
    /// The end of its delay, in Unix milliseconds.
    pub delayed_until: Option<u64>,
    /// The id under which it is [browsed](http-api.md#browse-messages).
    pub id: String,
    /// The start of the message's age, in Unix milliseconds.
    pub time: u64,
    pub message_id: Option<String>,
    pub correlation_id: Option<String>,
    pub exchange: String,
    pub routing_key: String,
    /// The first death, if the message is a dead letter.
    pub death: Option<Death>,
}

/// A part of the vhost that a search has left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Unsearched {
    /// `not_permitted`, `exclusive`, `no_leader`, `failed` or `node_missing`.
    pub reason: String,
    /// A sentence that names the first few queues, or the node.
    pub explanation: String,
}

/// The way that a message would take.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RouteTest {
    /// The first 1,000 queues that it would reach. Behind a random exchange it reaches only one.
    pub queues: Vec<String>,
    /// The number of those queues.
    pub queue_count: u64,
    /// The first 100 exchanges that it would pass, in order.
    pub exchanges: Vec<RouteHop>,
    /// The number of those exchanges.
    pub exchange_count: u64,
}

/// The passage of a tested message through one exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RouteHop {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// Sentences about the effects that its bindings do not show.
    pub notes: Vec<String>,
    /// The alternate exchange that would receive the message, because no binding matches.
    pub alternate: Option<String>,
    /// The first 100 matching bindings.
    pub matches: Vec<TestedBinding>,
    /// The number of matching bindings.
    pub match_count: u64,
    /// The closest 10 bindings to other destinations.
    pub near_misses: Vec<TestedBinding>,
    /// The exchange's bindings; the default exchange has one per queue.
    pub binding_count: u64,
    /// The bindings that were compared with the message. The queues are complete in any case.
    pub compared_count: u64,
}

/// A binding that matches a tested message, or nearly.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TestedBinding {
    pub destination: String,
    /// `queue` or `exchange`.
    pub destination_type: String,
    pub routing_key: String,
    pub arguments: Object,
    /// The [kind of near miss](missing-messages.md#near-misses).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The near miss as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<String>,
}
