//! A node's answer to a node outside its cluster. Nodes of different releases exchange it as JSON,
//! so fields may only be added.

use serde::{Deserialize, Serialize};

/// Identifies a node and orders the nodes of a new cluster: the lowest one creates it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// Whether its seeds name only other nodes. It then defers to those that list themselves.
    pub is_unlisted: bool,
    pub address: String,
    pub name: String,
}

/// A node's relation to a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub rank: Rank,
    pub role: Role,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It is starting or stopped, and will have one of the other roles.
    Busy,
    /// It is new and looking for a cluster.
    New,
    /// It is a running standalone broker.
    Standalone,
    Member(Member),
}

/// A member's view of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub cluster: String,
    /// The ids of the members. Without a Raft leader, the list may be out of date.
    pub nodes: Vec<u64>,
    pub has_leader: bool,
}
