//! Streams: the clients of the stream protocol, groups and their lag, and super streams.

use crate::{Object, QueueName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A publisher of the stream protocol. A sub-entry batch counts as one message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamPublisher {
    pub publisher_id: u8,
    /// The name for deduplication, or empty.
    pub reference: String,
    pub published: u64,
    pub confirmed: u64,
    pub errored: u64,
    pub queue: QueueName,
    pub connection_details: StreamConnectionDetails,
}

/// A consumer of the stream protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamConsumer {
    pub subscription_id: u8,
    /// The chunks that the broker may send.
    pub credits: u64,
    /// The messages sent.
    pub consumed: u64,
    /// The offset before the next message to send, or 0.
    pub offset: u64,
    /// The messages that it has yet to get; 0 before its first and while it waits, and `null` if
    /// the stream's leader does not answer.
    pub offset_lag: Option<u64>,
    pub active: bool,
    /// `up`, or in a group `single_active` or `waiting`.
    pub activity_status: String,
    pub properties: BTreeMap<String, String>,
    pub queue: QueueName,
    pub connection_details: StreamConnectionDetails,
}

/// The connection of a stream publisher or consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamConnectionDetails {
    pub name: String,
    pub node: String,
    pub peer_host: String,
    pub peer_port: u16,
    pub user: String,
}

/// A stream's stored offsets and publisher sequences, by reference.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamTracking {
    pub offsets: BTreeMap<String, u64>,
    pub writers: BTreeMap<String, u64>,
}

/// A stream's extent, and its clients that have names.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Stream {
    /// The offset of the oldest message. The stream is empty if it equals `next_offset`.
    pub first_offset: u64,
    /// The offset that the next message gets.
    pub next_offset: u64,
    /// The arrival of the oldest message in Unix milliseconds, or a little earlier.
    pub first_timestamp: Option<u64>,
    /// The arrival of the newest message in Unix milliseconds.
    pub last_timestamp: Option<u64>,
    /// Ordered by name.
    pub groups: Vec<StreamGroup>,
    /// The highest publishing id of each named publisher; `null` if it has published nothing.
    pub writers: BTreeMap<String, Option<u64>>,
}

/// A name that has a stored offset, or members, or both, in one stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamGroup {
    pub vhost: String,
    pub stream: String,
    pub name: String,
    /// The stored offset, which is that of the last processed message.
    pub offset: Option<u64>,
    /// The retained messages after it; `null` if the stream has no position for the group.
    pub lag: Option<u64>,
    /// The age of the oldest of them, or 0; `null` like `lag`.
    pub lag_ms: Option<u64>,
    /// The messages after the stored offset that the stream no longer has.
    pub missed: u64,
    /// How far the stored offset is beyond the offset of the stream's next message.
    pub ahead: u64,
    /// The number of members. A client that only stores offsets is not a member.
    pub consumers: u64,
    /// The stream's order in its super stream, if the members share the partitions.
    pub partition_index: Option<u32>,
    /// In the order in which they get their turns. Lists of groups omit them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub members: Option<Vec<StreamGroupMember>>,
}

/// A consumer in a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamGroupMember {
    pub consumer_tag: String,
    /// `waiting`, `activating`, `active` or `deactivating`.
    pub state: String,
    /// Whether the stream's leader reaches its node.
    pub connected: bool,
    /// `null` for another user's connection, unless the caller has the `monitoring` tag.
    pub connection_name: Option<String>,
    /// The name that the client gave the connection. It is hidden like `connection_name`.
    pub user_provided_name: Option<String>,
}

/// A position in a stream. Give exactly one field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct StreamPosition {
    /// `first` for the oldest message, or `next` for the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// The message with this offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The first message that arrived at or after this time, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<u64>,
}

/// The result of resetting a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OffsetReset {
    /// The offset of the group's next message. It is within the stream, or its end.
    pub next_offset: u64,
    /// Whether the stream had no group of this name.
    pub created: bool,
    /// Why some clients may not continue there, in a sentence.
    pub warning: Option<String>,
}

/// Selects the messages to remove from a stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TruncateRequest {
    /// The first message to keep.
    pub before: StreamPosition,
    /// Only reports the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<bool>,
}

/// The result of truncating a stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Truncation {
    /// The offset of the oldest message that stays.
    pub first_offset: u64,
    /// The number of messages removed.
    pub removed: u64,
    /// The groups whose stored offsets are before some of those.
    pub unread_by: Vec<String>,
}

/// Creates a super stream. Give `partitions` or `binding-keys`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SuperStreamRequest {
    /// The number of partitions, whose keys count from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// The keys, separated by commas. Each partition is named `NAME-KEY`.
    #[serde(rename = "binding-keys", skip_serializing_if = "Option::is_none")]
    pub binding_keys: Option<String>,
    /// `max-age`, `max-length-bytes`, `stream-max-segment-size-bytes`, `stream-filter-size-bytes`,
    /// `initial-cluster-size` and `queue-leader-locator`, for each partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Object>,
}

/// A super stream.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SuperStream {
    /// The names of its streams, in order.
    pub partitions: Vec<String>,
}
