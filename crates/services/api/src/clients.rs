//! Connections, channels and consumers.

use crate::{Details, ExchangeFlow, MessageStats, Object, QueueFlow};
use serde::{Deserialize, Serialize};

/// A client connection. Without TLS, the `ssl_*` and `peer_cert_*` fields are `null` in a list and
/// empty in a single connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Connection {
    /// The client's address and the broker's, as `PEER -> LOCAL`.
    pub name: String,
    pub node: String,
    pub vhost: String,
    pub user: String,
    pub user_who_performed_action: String,
    pub protocol: String,
    pub auth_mechanism: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub state: String,
    pub channels: u32,
    pub channel_max: u16,
    pub frame_max: u32,
    /// The heartbeat interval in seconds.
    pub timeout: u16,
    /// Unix milliseconds.
    pub connected_at: u64,
    pub host: String,
    pub port: u16,
    pub peer_host: String,
    pub peer_port: u16,
    pub ssl: bool,
    pub client_properties: Object,
    /// Bytes received.
    pub recv_oct: u64,
    /// Bytes sent.
    pub send_oct: u64,
    pub recv_cnt: u64,
    pub send_cnt: u64,
    pub send_pend: u64,
    pub garbage_collection: Object,
    pub reductions: u64,
    pub recv_oct_details: Details,
    pub send_oct_details: Details,
    pub reductions_details: Details,
    pub ssl_protocol: Option<String>,
    pub ssl_key_exchange: Option<String>,
    pub ssl_cipher: Option<String>,
    pub ssl_hash: Option<String>,
    pub peer_cert_subject: Option<String>,
    pub peer_cert_issuer: Option<String>,
    pub peer_cert_validity: Option<String>,
    pub peer_cert_serial_number: Option<String>,
    /// The client's container id. Only in AMQP 1.0, whose sessions count as `channels`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_id: Option<String>,
    /// The name that the client gave the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_provided_name: Option<String>,
    /// Whether the node does not read it until the [memory budget](sizing.md#the-memory-budget) has
    /// room for its message.
    pub leveret_waits_for_memory: bool,
    /// The connection's ID, in responses between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_number: Option<u64>,
}

/// The short form of a connection that other objects embed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ConnectionDetails {
    pub name: String,
    pub peer_host: String,
    pub peer_port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_provided_name: Option<String>,
}

/// A channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Channel {
    /// The connection's name, and the number in parentheses.
    pub name: String,
    pub number: u16,
    pub node: String,
    pub vhost: String,
    pub user: String,
    pub user_who_performed_action: String,
    pub connection_details: ConnectionDetails,
    pub state: String,
    pub pending_raft_commands: u64,
    pub cached_segments: u64,
    pub garbage_collection: Object,
    pub reductions: u64,
    pub reductions_details: Details,
    pub transactional: bool,
    /// Whether publisher confirms are on.
    pub confirm: bool,
    pub consumer_count: u32,
    pub messages_unacknowledged: u64,
    pub messages_unconfirmed: u64,
    pub messages_uncommitted: u64,
    pub acks_uncommitted: u64,
    pub prefetch_count: u32,
    pub global_prefetch_count: u32,
    /// The time of the last change, in RFC 3339.
    pub idle_since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_stats: Option<MessageStats>,
    /// The exchanges to which it publishes. Only in a single channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publishes: Option<Vec<ExchangeFlow>>,
    /// The queues from which it receives. Only in a single channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliveries: Option<Vec<QueueFlow>>,
    /// Only in a single channel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_details: Option<Vec<Consumer>>,
}

/// A consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Consumer {
    pub consumer_tag: String,
    pub ack_required: bool,
    pub active: bool,
    /// `up`, `blocked` at its prefetch limit, `single_active` or `waiting`.
    pub activity_status: String,
    pub exclusive: bool,
    pub prefetch_count: u16,
    /// Milliseconds.
    pub consumer_timeout: Option<u64>,
    pub arguments: Object,
    pub queue: QueueName,
    pub channel_details: ChannelDetails,
}

/// The name of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueName {
    pub name: String,
    pub vhost: String,
}

/// The channel of a consumer. It has only `number` and `user` if its node does not answer. The
/// session of an AMQP 1.0 link has no `name`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChannelDetails {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    pub number: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_port: Option<u16>,
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_provided_name: Option<String>,
    /// The connection's ID, in responses between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leveret_number: Option<u64>,
}
