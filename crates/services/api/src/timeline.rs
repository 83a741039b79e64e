//! The timeline of events, and the history of queue lengths, rates and resources.

use serde::{Deserialize, Serialize};

/// The entries of the [timeline](timeline.md) that match a query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Timeline {
    /// The newest comes first.
    pub entries: Vec<TimelineEntry>,
    /// The number of matching entries, including those beyond `limit`.
    pub total: u64,
}

/// One [event](timeline.md#events), or a tally of similar events within a minute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TimelineEntry {
    /// The same on every node.
    pub id: String,
    /// The time of the first event, in Unix milliseconds.
    pub timestamp: u64,
    /// The time of the last event.
    pub last_timestamp: u64,
    /// The name of the event, such as `queue.purged`.
    pub event: String,
    /// Whether the event needs an operator's attention.
    pub warning: bool,
    /// The number of events.
    pub count: u64,
    /// The node concerned.
    pub node: Option<String>,
    pub vhost: Option<String>,
    /// Up to ten of the objects concerned, such as queues, policies or users.
    pub names: Vec<String>,
    /// The author: `rmq-cli` for the control socket, and `null` if the broker acted by itself.
    pub user: Option<String>,
    pub detail: String,
    /// The user tag that is needed to read the entry.
    pub tag: String,
}

/// The [history](timeline.md#history) of the cluster, a node, a vhost or a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct History {
    /// The start of the range, in Unix milliseconds.
    pub since: u64,
    /// The end of the range.
    pub until: u64,
    /// The time that each point covers, in seconds.
    pub step: u64,
    /// The oldest comes first. A step without measurements has no point.
    pub points: Vec<HistoryPoint>,
    /// The queues with the highest peaks in the range, highest first.
    pub busiest: Vec<BusyQueue>,
}

/// The peaks within one step. Rates are in messages per second.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct HistoryPoint {
    /// The start of the step, in Unix milliseconds.
    pub timestamp: u64,
    /// Whether the figures of a node or a vhost are missing for a part of the step.
    pub partial: bool,
    pub messages_ready: u64,
    pub messages_unacknowledged: u64,
    pub publish: f64,
    pub deliver_get: f64,
    pub ack: f64,
    pub redeliver: f64,
    pub confirm: f64,
    pub return_unroutable: f64,
    pub drop_unroutable: f64,
    pub get_empty: f64,
    /// Only for the cluster or a node, as are the next two fields.
    pub connections: Option<u64>,
    /// The most memory that one node used, in bytes.
    pub mem_used: Option<u64>,
    /// The least disk space that one node had free, in bytes.
    pub disk_free: Option<u64>,
}

/// The peaks of one queue within a range.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BusyQueue {
    pub vhost: String,
    pub name: String,
    pub messages_ready: u64,
    pub messages_unacknowledged: u64,
    /// Messages per second, as is the next field.
    pub publish: f64,
    pub deliver_get: f64,
}
