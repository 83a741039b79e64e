//! Publishing, getting and importing messages.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A message from a get or a peek.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Message {
    /// The size of the whole body.
    pub payload_bytes: u64,
    pub redelivered: bool,
    pub exchange: String,
    pub routing_key: String,
    /// The messages that remain behind this one. Absent in a browsed message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_count: Option<u64>,
    /// An object, or an empty list if none is set.
    pub properties: Value,
    pub payload: String,
    /// `string` or `base64`.
    pub payload_encoding: String,
    /// The text of a gzip or deflate body. Absent in a get and in an export.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decompressed: Option<Decompressed>,
}

/// The preview of a compressed body.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Decompressed {
    /// At most 64 KiB, and no more than `truncate`.
    pub text: String,
    /// Whether `text` is only the start of the body.
    pub truncated: bool,
}

/// Gets messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GetRequest {
    /// The maximum number of messages; a negative one gets all.
    pub count: i64,
    /// `ack_requeue_true`, `ack_requeue_false`, `reject_requeue_true` or `reject_requeue_false`.
    pub ackmode: String,
    /// `auto` returns UTF-8 payloads as text and others as base64; `base64` encodes all.
    pub encoding: String,
    /// The maximum bytes of each payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub truncate: Option<u64>,
}

/// Publishes a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PublishRequest {
    pub routing_key: String,
    /// An object of properties and `headers`.
    pub properties: Value,
    /// The AMQP encoding of the properties, which replaces `properties`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub properties_base64: Option<String>,
    pub payload: String,
    /// `string` or `base64`.
    pub payload_encoding: String,
}

/// The result of a publish.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Published {
    /// Whether the message reached a queue.
    pub routed: bool,
}

/// Appends messages to a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ImportRequest {
    pub messages: Vec<ImportedMessage>,
}

/// A message with its original exchange and routing key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ImportedMessage {
    pub exchange: String,
    pub routing_key: String,
    /// The AMQP encoding of the property flags and values, in base64.
    pub properties: String,
    /// In base64.
    pub payload: String,
    /// The `sections_base64` of an exported message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sections: Option<String>,
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
// No default: a tool deletes the originals once it has read `put`.
pub struct Imported {
    /// The number of messages that were stored.
    pub put: u64,
    /// The largest request, in the response to an empty list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_bytes_max: Option<u64>,
    /// `true` in the response to an empty list. A broker without it ignores `sections`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads_sections: Option<bool>,
}

/// A pending message of a delayed message exchange.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DelayedMessage {
    pub id: u64,
    /// Unix milliseconds.
    pub due: u64,
    /// RFC 3339.
    pub due_at: String,
    pub routing_key: Option<String>,
    pub properties: Value,
    pub payload_bytes: Option<u64>,
}
