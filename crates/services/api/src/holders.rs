//! Unacknowledged messages and their holders, stuck queues, and pauses.

use crate::QueueName;
use serde::{Deserialize, Serialize};

/// The consumers of a queue, and the channels that hold its messages in other ways.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HolderList {
    /// At most 1,000. The one with the oldest delivery comes first.
    pub consumers: Vec<Holder>,
    /// The number of further ones.
    pub omitted: u64,
}

/// A consumer, or a channel that fetches from one queue with `basic.get`. Times are Unix
/// milliseconds, and up to a second early.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Holder {
    /// Identifies it among the queue's holders.
    pub id: String,
    pub queue: QueueName,
    /// `consumer`, `get`, or `cancelled` for a consumer that still holds messages.
    pub kind: String,
    /// `null` unless `kind` is `consumer`.
    pub consumer_tag: Option<String>,
    pub user: String,
    /// The node to which the client is connected.
    pub node: String,
    /// `null` for another user's connection, unless the caller has the `monitoring` tag.
    pub connection_name: Option<String>,
    /// The name that the client gave the connection. It is hidden like `connection_name`.
    pub user_provided_name: Option<String>,
    pub channel: u16,
    pub ack_required: bool,
    pub prefetch_count: u16,
    /// `idle`, `working`, `stuck`, `overdue`, `requeuing` or `released`; see
    /// [states](consumers.md#states).
    pub state: String,
    /// Deliveries that it has not settled.
    pub unacked: u64,
    /// The time of the oldest of them.
    pub oldest_delivery: Option<u64>,
    pub oldest_delivery_age_ms: Option<u64>,
    pub acks: u64,
    /// Per second, over the last 10 to 20 seconds.
    pub ack_rate: f64,
    pub last_ack: Option<u64>,
    pub last_ack_age_ms: Option<u64>,
    /// Deliveries that it has requeued or let time out.
    pub requeues: u64,
    /// Per second, over the last 10 to 20 seconds.
    pub requeue_rate: f64,
    /// The time for which it has held deliveries without settling any.
    pub silent_ms: u64,
    /// The longest time that it has recently needed for its next ack; 0 if it is unknown.
    pub pace_ms: u64,
}

/// The oldest unacknowledged messages of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UnackedList {
    /// The oldest delivery comes first.
    pub messages: Vec<UnackedMessage>,
    /// The number of further ones.
    pub omitted: u64,
}

/// An unacknowledged message. The fields from `exchange` on are `null` while it is only on disk.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct UnackedMessage {
    /// The `id` of its [`Holder`](http-types.md#holder), whose next four fields are repeated here.
    pub holder: String,
    pub consumer_tag: Option<String>,
    pub user: String,
    pub connection_name: Option<String>,
    pub user_provided_name: Option<String>,
    pub delivery_tag: u64,
    /// Unix milliseconds, up to a second early.
    pub delivered_at: u64,
    pub age_ms: u64,
    /// Its position in the queue, in responses between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    pub exchange: Option<String>,
    pub routing_key: Option<String>,
    pub message_id: Option<String>,
    /// The first 100 bytes of the payload, as text.
    pub payload_start: Option<String>,
    pub payload_bytes: Option<u64>,
}

/// The result of releasing a consumer's messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Released {
    /// The number of messages that were requeued.
    pub released: u64,
}

/// The queues that are paused, or whose consumers make no progress.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StuckList {
    /// At most 100, by vhost and name. A queue with several problems is listed for each.
    pub queues: Vec<StuckQueue>,
    /// There are at least this many further ones.
    pub omitted: u64,
    /// The holders that matter for the judgement, in responses between nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
}

/// A queue with one finding of its explanation.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StuckQueue {
    pub vhost: String,
    pub name: String,
    /// The [cause](../guide/troubleshooting.md#a-slow-or-stuck-queue), for programs.
    pub cause: String,
    pub problem: String,
}

/// The pause of a queue's deliveries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Pause {
    /// The user who paused the queue.
    pub by: String,
    /// Unix milliseconds.
    pub since: u64,
    /// The settings by which the queue loses or refuses messages meanwhile, in a sentence.
    pub warning: Option<String>,
}
