//! The responses of the control socket, which is not part of the OpenAPI document.

use serde::{Deserialize, Serialize};

/// The status of a cluster, or of a standalone broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    /// The cluster's ID, or `null` for a standalone broker.
    pub cluster: Option<String>,
    /// Whether a standalone broker has the settings to create or join a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// The number of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The number of the Raft leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<Option<u64>>,
    /// Absent in releases without feature levels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u8>,
    pub feature_level_supported: u8,
    pub feature_level_blockers: Vec<LevelBlocker>,
    /// What higher feature levels will change for the queues and clients of this cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub feature_level_changes: Vec<LevelChange>,
    /// The queues that the broker has not converted by itself, and why, as sentences.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped_conversions: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<Member>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub under_replicated: Option<UnderReplicated>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

/// One effect of a rise of the feature level.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LevelChange {
    /// The level from which it applies.
    pub level: u8,
    pub change: String,
}

/// A node that keeps the feature level from rising.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LevelBlocker {
    pub node: Option<u64>,
    pub name: Option<String>,
    pub reason: String,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub node: u64,
    pub name: String,
    pub address: Option<String>,
    pub role: String,
    pub state: String,
    pub voter: bool,
    pub raft_leader: bool,
    /// Whether this node has a peer connection to it.
    pub connected: Option<bool>,
    /// The round trip of this node's link to it, if the link is up.
    pub round_trip_ms: Option<u64>,
    /// How much longer than the round trip the link takes now.
    pub lateness_ms: Option<u64>,
    /// The number of queues that it leads.
    pub leads: u64,
    pub replicas: u64,
    /// `null` if the node does not answer, or runs 0.2.0 or older.
    pub version: Option<String>,
    /// `null` if the node does not answer, or runs 0.2.0 or older.
    pub commit: Option<String>,
    /// The former name of `voter`, which every release sends.
    pub votes: bool,
    /// The former name of `raft_leader`.
    pub leads_agreement: bool,
    /// The former name of `replicas`.
    pub copies: u64,
}

/// The queues that have fewer in-sync replicas than their target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnderReplicated {
    pub count: u64,
    /// Those with the fewest.
    pub queues: Vec<UnderReplicatedQueue>,
}

/// A queue that lacks replicas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnderReplicatedQueue {
    pub vhost: String,
    pub name: String,
    pub in_sync: u64,
    pub target: u64,
    pub restoring: bool,
    /// The obstacle to its restoration, such as a lack of disk space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The result of creating or joining a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Joined {
    /// If `true`, nothing has changed and the other fields are absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub already_member: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
}

/// The result of a reset.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResetOutcome {
    /// Whether the node leaves its cluster only at its next start.
    pub pending: bool,
}

/// The result of starting a stopped broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Started {
    /// The reason why a pending reset has failed.
    pub not_reset: Option<String>,
}
