//! The handshake messages, by which two nodes check cluster id, protocol version and clocks. A
//! refusal gives the reason and the remedy.

use super::HANDSHAKE_BYTES_MAX;
use super::auth::Nonce;
use crate::ids::{Incarnation, NodeId};
use leveret_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The largest allowed clock difference between two nodes, in milliseconds. Messages expire by the
/// leader's clock, so a failover shifts their expiry by that difference.
pub const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// The longest node name, in bytes, so that a handshake frame fits its size limit.
const NAME_BYTES_MAX: usize = HANDSHAKE_BYTES_MAX / 4;

/// A cluster's random id, generated when it is founded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The first frame of the handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest protocol version that the sender supports.
    pub oldest: u16,
    /// The newest protocol version that the sender supports.
    pub newest: u16,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender's node id; 0 before it has joined.
    pub node: NodeId,
    /// The sender's incarnation; 0 before it has registered.
    pub incarnation: Incarnation,
    /// The last Raft log index on the sender's disk.
    pub log: u64,
    /// The sender's node name.
    pub name: Arc<str>,
    /// The sender's current time.
    pub now: Timestamp,
    /// The challenge for the other side's [`AuthProof`](super::AuthProof).
    pub nonce: Nonce,
}

/// Why a handshake was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HandshakeRefusal {
    /// The nodes have no protocol version in common.
    #[error(
        "node '{name}' speaks versions {oldest} to {newest} of the cluster protocol, and this node version {ours}; \
         upgrade one node at a time, and do not skip a release"
    )]
    Version {
        /// The name of the refused node.
        name: Arc<str>,
        /// Its oldest protocol version.
        oldest: u16,
        /// Its newest protocol version.
        newest: u16,
        /// The refusing node's protocol version.
        ours: u16,
    },
    /// The nodes belong to different clusters.
    #[error(
        "node '{name}' belongs to cluster {theirs}, and its peer to cluster {ours}; \
         check for a wrong address or data directory. A node must leave its cluster before joining another"
    )]
    Cluster {
        /// The name of the refused node.
        name: Arc<str>,
        /// Its cluster.
        theirs: ClusterId,
        /// The refusing node's cluster.
        ours: ClusterId,
    },
    /// The node does not have the cluster secret.
    #[error(
        "node '{name}' does not have this cluster's secret; set the same `cluster.secret` on all nodes"
    )]
    Secret {
        /// The name of the refused node.
        name: Arc<str>,
    },
    /// The node is not a member.
    #[error(
        "node '{name}' ({node}) is not a member of this cluster, or was forgotten; \
         it must start with an empty data directory and join again"
    )]
    Unknown {
        /// The name of the refused node.
        name: Arc<str>,
        /// Its node id.
        node: NodeId,
    },
    /// The clocks differ by more than [`CLOCK_SKEW_MAX_MS`].
    #[error(
        "the clocks of node '{name}' and of this node are {apart_ms} ms apart; synchronise them with NTP"
    )]
    Clock {
        /// The name of the refused node.
        name: Arc<str>,
        /// The difference, in milliseconds.
        apart_ms: u64,
    },
    /// The node's name is too long.
    #[error("a node name must not exceed {NAME_BYTES_MAX} bytes")]
    Name,
    /// The called node is not in any cluster.
    #[error("the called node belongs to no cluster yet, so node '{name}' cannot connect to it")]
    NoCluster {
        /// The name of the refused node.
        name: Arc<str>,
    },
    /// The node's Raft log has been rolled back.
    #[error(
        "node '{name}' ({node}) has lost Raft entries that it had acknowledged: its data directory is an older copy \
         (last index {has}, previously {had}). Stop it, run `leveret cluster forget {name}` on another node, \
         and rejoin it with an empty directory"
    )]
    SetBack {
        /// The name of the refused node.
        name: Arc<str>,
        /// Its node id.
        node: NodeId,
        /// Its last Raft log index.
        has: u64,
        /// A later index that it had acknowledged.
        had: u64,
    },
}

impl Hello {
    /// Checks a peer's hello against this one, and returns the newest protocol version that both
    /// support. The secret and the membership are checked separately.
    ///
    /// # Errors
    /// [`HandshakeRefusal`].
    pub fn check(&self, theirs: &Self, now: Timestamp) -> Result<u16, HandshakeRefusal> {
        let name = || theirs.name.clone();
        if theirs.name.len() > NAME_BYTES_MAX {
            return Err(HandshakeRefusal::Name);
        }
        let version = self.newest.min(theirs.newest);
        if version < self.oldest.max(theirs.oldest) {
            let Self { oldest, newest, .. } = *theirs;
            return Err(HandshakeRefusal::Version {
                name: name(),
                oldest,
                newest,
                ours: self.newest,
            });
        }
        if theirs.cluster != self.cluster {
            let theirs = theirs.cluster;
            let ours = self.cluster;
            return Err(HandshakeRefusal::Cluster { name: name(), theirs, ours });
        }
        let apart_ms = now.since(theirs.now).max(theirs.now.since(now));
        if apart_ms > CLOCK_SKEW_MAX_MS {
            return Err(HandshakeRefusal::Clock { name: name(), apart_ms });
        }
        Ok(version)
    }
}
