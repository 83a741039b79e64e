//! The status of shovels and federation links.

use crate::NumberOrWord;
use serde::{Deserialize, Serialize};

/// The status of a shovel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Shovel {
    pub name: String,
    /// `dynamic` or `static`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Absent for a static shovel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// `starting`, `running` or `terminated`.
    pub state: String,
    /// A number of messages, or `unlimited`.
    pub remaining_unacked: NumberOrWord,
    /// A number of messages, or `unlimited`.
    pub remaining: NumberOrWord,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_uri: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_exchange: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_exchange_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_protocol: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_uri: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_exchange: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_exchange_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_tag: Option<String>,
    #[serde(flatten)]
    pub status: LinkStatus,
}

/// The status of the link of a federated exchange or queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FederationLink {
    /// `exchange` or `queue`.
    #[serde(rename = "type")]
    pub kind: String,
    pub vhost: String,
    pub upstream: String,
    /// The same on every node.
    pub id: String,
    /// `starting`, `running` or `error`.
    pub status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_exchange: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Without credentials.
    pub uri: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_tag: Option<String>,
    #[serde(flatten)]
    pub link: LinkStatus,
}

/// The fields that shovels and federation links share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LinkStatus {
    /// Empty if no node runs the link.
    pub node: String,
    /// The time of the last change of state.
    pub timestamp: String,
    /// `running` or `blocked`, while the link is connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked_status: Option<String>,
    /// The reason why messages do not move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// Messages that reached no queue at the destination, once there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unroutable: Option<u64>,
    pub forwarded: u64,
    pub forwarded_bytes: u64,
    pub pending: u64,
    pub refused: u64,
    pub failures: u64,
    /// The [state](links.md#states): `starting`, `running`, `blocked`, `failed` or
    /// `stopped`.
    pub leveret_state: String,
    /// The start of that state, in Unix milliseconds.
    pub leveret_since: u64,
}
