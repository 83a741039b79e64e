//! Counters, queue lengths and their rates.

use serde::{Deserialize, Serialize};

/// The rate of the counter whose name precedes `_details`, and its samples if requested.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Details {
    /// The change per second between the last two samples.
    pub rate: f64,
    /// The mean of the samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub avg: Option<f64>,
    /// The change per second over all samples.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub avg_rate: Option<f64>,
    /// The newest comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub samples: Option<Vec<Sample>>,
    /// Present if the query has `leveret_oldest=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_oldest: Option<OldestSample>,
}

/// The value of a counter at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Sample {
    pub sample: u64,
    /// Unix milliseconds.
    pub timestamp: u64,
}

/// The time since which all nodes have measured. Older samples are padding, or for queue lengths
/// the peaks of the [history](timeline.md#history).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OldestSample {
    /// Unix milliseconds.
    pub timestamp: u64,
}

/// Message counters. A group of them is absent until one of its counters is not 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MessageStats {
    /// Messages published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_details: Option<Details>,
    /// Publishes confirmed. Queues do not report it, nor the next two counters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirm: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirm_details: Option<Details>,
    /// Unroutable messages returned to their publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub return_unroutable: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub return_unroutable_details: Option<Details>,
    /// Unroutable messages dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drop_unroutable: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drop_unroutable_details: Option<Details>,
    /// Messages fetched with `basic.get` that need an acknowledgement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get_no_ack: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get_no_ack_details: Option<Details>,
    /// Messages delivered to consumers that acknowledge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_no_ack: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_no_ack_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redeliver: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redeliver_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ack_details: Option<Details>,
    /// The sum of `get`, `get_no_ack`, `deliver` and `deliver_no_ack`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_get: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_get_details: Option<Details>,
    /// Calls of `basic.get` that found no message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get_empty: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub get_empty_details: Option<Details>,
    /// Messages published to an exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_in: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_in_details: Option<Details>,
    /// Messages that an exchange has routed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_out: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_out_details: Option<Details>,
    /// Group commits of the message store. Only in the overview.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_writes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_writes_details: Option<Details>,
    /// Chunks read from the message store. Only in the overview.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_reads: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_reads_details: Option<Details>,
}

/// The number of messages in a set of queues.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueTotals {
    pub messages: u64,
    pub messages_ready: u64,
    pub messages_unacknowledged: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ready_details: Option<Details>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_unacknowledged_details: Option<Details>,
}

/// The number of objects that were created and deleted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChurnRates {
    pub connection_created: u64,
    pub connection_closed: u64,
    pub channel_created: u64,
    pub channel_closed: u64,
    pub queue_declared: u64,
    pub queue_created: u64,
    pub queue_deleted: u64,
    pub connection_created_details: Details,
    pub connection_closed_details: Details,
    pub channel_created_details: Details,
    pub channel_closed_details: Details,
    pub queue_declared_details: Details,
    pub queue_created_details: Details,
    pub queue_deleted_details: Details,
}
