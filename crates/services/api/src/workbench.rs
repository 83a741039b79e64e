//! Browsing, replaying and redriving the messages of a queue.

use crate::{Amqp10Message, Message, Object};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// One page of a queue's messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BrowsePage<M: Default> {
    pub messages: Vec<M>,
    #[serde(flatten)]
    pub progress: ScanProgress,
}

/// The extent of one request's scan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ScanProgress {
    /// The `from` of the next request, or `null` at the end.
    pub next: Option<String>,
    /// The `until` of the next request.
    pub until: String,
    /// Messages that this request examined.
    pub scanned: u64,
    /// Those among them that may match, but whose [compressed body](http-api.md#filters) could not
    /// be read to its end.
    pub unsearched: u64,
    /// The queue's ready messages.
    pub ready: u64,
    /// The queue's unacknowledged messages.
    pub unacked: u64,
    /// The queue's delayed retries.
    pub delayed: u64,
}

/// A message with its place in a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BrowsedMessage {
    /// The message's id in this queue.
    pub id: String,
    /// The start of the message's age, in Unix milliseconds.
    pub time: u64,
    /// The first death, if the message is a dead letter.
    pub death: Option<Death>,
    /// The header `x-dead-letter-reason`.
    pub dead_letter_reason: Option<String>,
    /// The header `x-dead-letter-description`.
    pub dead_letter_description: Option<String>,
    /// The end of its [delayed retry](queue-types.md#delayed-retries) in Unix
    /// milliseconds, or `null` if it is ready.
    pub delayed_until: Option<u64>,
    /// Whether `payload` is incomplete.
    pub truncated: bool,
    /// The offset, in a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(flatten)]
    pub message: Message,
    /// The AMQP encoding of the properties, in an export and with `lossless`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties_base64: Option<String>,
    /// The parts of an AMQP 1.0 or MQTT message that its other fields lack, in the broker's own
    /// encoding. Only in an export and with `lossless`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sections_base64: Option<String>,
    /// Present if the AMQP 1.0 form has more than the other fields show. Absent in an export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amqp10: Option<Amqp10Message>,
}

/// The first time that a message was dead-lettered.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Death {
    pub queue: String,
    pub reason: String,
    pub exchange: String,
    pub routing_key: String,
    /// Unix milliseconds.
    pub time: Option<u64>,
}

/// The messages of one scan, counted by their first death.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Summary {
    /// The largest comes first.
    pub groups: Vec<SummaryGroup>,
    /// Messages beyond the [limit](http-api.md#limits) on groups.
    pub other: u64,
    /// All messages that match.
    pub matched: u64,
    #[serde(flatten)]
    pub progress: ScanProgress,
}

/// The messages with one source queue and reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SummaryGroup {
    /// The queue of the first death, or `null` for messages that are not dead letters.
    pub queue: Option<String>,
    /// The reason of the first death.
    pub reason: Option<String>,
    /// The header `x-dead-letter-reason`.
    pub dead_letter_reason: Option<String>,
    pub count: u64,
    pub bytes: u64,
    /// Unix milliseconds.
    pub oldest: u64,
    /// Unix milliseconds.
    pub newest: u64,
}

/// Edits a message and sends it to a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReplayRequest {
    /// The target queue. The default is the queue that first dead-lettered the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The new body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// `string`, the default, or `base64`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_encoding: Option<String>,
    /// The properties and `headers` to change; `null` removes one. The others keep their AMQP
    /// types.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties: Option<Value>,
    /// If `true`, the original stays.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<bool>,
}

/// The result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Replayed {
    /// The target queue.
    pub queue: String,
    /// Whether the original is removed.
    pub removed: bool,
}

/// Starts a redrive, a move or a deletion.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RedriveRequest {
    pub vhost: String,
    /// The source queue.
    pub queue: String,
    /// The target queue. Without it, each message returns to the queue that first dead-lettered it,
    /// if the
    /// [dead-letter routes confirm that](dead-letters.md#forged-x-death-headers), and
    /// other messages stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Move only messages that were first dead-lettered from this queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub died_in: Option<String>,
    /// Move only messages that were first dead-lettered for this reason: `rejected`, `expired`,
    /// `maxlen` or `delivery_limit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Move only messages that were dead-lettered at least this many seconds ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_than: Option<u64>,
    /// Select only messages that match this [filter](http-api.md#filters).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<Object>,
    /// Select only messages that have one of these ids.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ids: Option<Vec<String>>,
    /// `redrive`, `move` (with `to`) or `delete`. The default follows from `to`. A deletion needs
    /// `ids` or `counted`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
    /// Maximum messages per second. A dry run ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
    /// Maximum number of messages to examine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// If `true`, count the messages and change nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
    /// The id of a completed dry run of the same request. Only the messages that it counted are
    /// touched. After a restart or a leader change the status is 409.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counted: Option<u64>,
}

/// The request and the progress of a redrive, a move or a deletion.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Redrive {
    /// The number of the job.
    pub id: u64,
    /// As in the request, like the other fields of the same names.
    pub vhost: String,
    pub queue: String,
    pub to: Option<String>,
    pub died_in: Option<String>,
    pub reason: Option<String>,
    /// The cutoff computed from `older_than`, in Unix milliseconds.
    pub before: Option<u64>,
    pub rate: Option<u32>,
    pub limit: Option<u64>,
    pub dry_run: bool,
    /// The user who started it.
    pub user: String,
    /// `running`, `done`, `cancelled` or `failed`.
    pub state: String,
    /// The reason for a failure.
    pub error: Option<String>,
    /// Unix milliseconds.
    pub started: u64,
    /// Unix milliseconds.
    pub ended: Option<u64>,
    /// Messages to scan.
    pub total: u64,
    /// Messages scanned so far.
    pub looked: u64,
    /// Messages skipped because they do not match.
    pub passed: u64,
    /// Messages moved.
    pub moved: u64,
    /// Messages moved, per target queue.
    pub moved_to: BTreeMap<String, u64>,
    /// Messages that could not be moved.
    pub failed: u64,
    /// The first 100 of them.
    pub failures: Vec<RedriveFailure>,
    /// `redrive`, `move` or `delete`.
    pub action: String,
    pub filter: Value,
    pub counted: Option<u64>,
    /// Messages deleted.
    pub deleted: u64,
    /// Selected messages that were no longer ready.
    pub missing: u64,
}

/// A message that could not be moved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RedriveFailure {
    /// The id under which the message is browsed.
    pub id: Option<String>,
    /// Its position in the source queue.
    pub position: u64,
    /// Its `message_id` property.
    pub message_id: Option<String>,
    /// The queue that it was meant for.
    pub queue: Option<String>,
    /// Why it was not moved.
    pub reason: String,
}
