//! How two nodes find out whether they belong together. Whoever is refused is told why, and what to do.

use super::HANDSHAKE_BYTES_MAX;
use super::auth::Nonce;
use crate::ids::{Incarnation, NodeId};
use leveret_engine::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// How far the clocks of two nodes may be apart, in milliseconds. Messages expire by the clock of the leader, so that
/// a leader change would make them live longer or shorter by as much.
pub const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// Bytes of a node's name, at most, so that a greeting fits its limit.
const NAME_BYTES_MAX: usize = HANDSHAKE_BYTES_MAX / 4;

/// The name of a cluster, drawn when it was founded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The first thing a node says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The oldest version of frames it speaks.
    pub oldest: u16,
    /// The newest.
    pub newest: u16,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its number there; 0 before it has one.
    pub node: NodeId,
    /// Its start; 0 before it has registered.
    pub incarnation: Incarnation,
    /// The last entry of the log of what is agreed on that it has on disk.
    pub log: u64,
    /// Its name.
    pub name: Arc<str>,
    /// Its clock.
    pub now: Timestamp,
    /// What the other side has to answer for.
    pub nonce: Nonce,
}

/// Why a node is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HandshakeRefusal {
    /// They have no version of frames in common.
    #[error(
        "node '{name}' speaks versions {oldest} to {newest} of the cluster protocol, and this node version {ours}; \
         upgrade one node after the other, no more than one release at a time"
    )]
    Version {
        /// The node that is refused.
        name: Arc<str>,
        /// Its oldest version.
        oldest: u16,
        /// Its newest version.
        newest: u16,
        /// The version here.
        ours: u16,
    },
    /// They belong to different clusters.
    #[error(
        "node '{name}' belongs to cluster {theirs}, and the one that it calls to cluster {ours}; \
         see whether an address or a data directory is another node's. Who is to change its cluster leaves the old one first"
    )]
    Cluster {
        /// The node that is refused.
        name: Arc<str>,
        /// Its cluster.
        theirs: ClusterId,
        /// The cluster here.
        ours: ClusterId,
    },
    /// It does not know the secret.
    #[error(
        "node '{name}' does not have this cluster's secret; set the same `cluster.secret` on all nodes"
    )]
    Secret {
        /// The node that is refused.
        name: Arc<str>,
    },
    /// It is no member.
    #[error(
        "node '{name}' ({node}) is not a member of this cluster, or was forgotten; \
         it must start with an empty data directory and join again"
    )]
    Unknown {
        /// The node that is refused.
        name: Arc<str>,
        /// Its number.
        node: NodeId,
    },
    /// Its clock is wrong, or the one here.
    #[error(
        "the clocks of node '{name}' and of this node are {apart_ms} ms apart; set them by NTP"
    )]
    Clock {
        /// The node that is refused.
        name: Arc<str>,
        /// How far, in milliseconds.
        apart_ms: u64,
    },
    /// Its name is too long.
    #[error("the name of a node has at most {NAME_BYTES_MAX} bytes")]
    Name,
    /// There is no cluster here.
    #[error(
        "it belongs to no cluster that node '{name}' could join; found one there first, with `leveret cluster init`"
    )]
    NoCluster {
        /// The node that is refused.
        name: Arc<str>,
    },
    /// It has less than it once had.
    #[error(
        "node '{name}' ({node}) has forgotten what it had agreed to: its data directory is an older copy ({has} entries, and it \
         had {had}). Stop it, `leveret cluster forget {name}` on another node, and let it join with an empty directory"
    )]
    SetBack {
        /// The node that is refused.
        name: Arc<str>,
        /// Its number.
        node: NodeId,
        /// The last entry of the log that it has.
        has: u64,
        /// One that it had.
        had: u64,
    },
}

impl Hello {
    /// Whether to talk to a node that has greeted, from the point of view of this one: the newest version that both offer. That
    /// it knows the secret, and that it is a member, is found out after this.
    ///
    /// # Errors
    /// [`Refused`].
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
            let (theirs, ours) = (theirs.cluster, self.cluster);
            return Err(HandshakeRefusal::Cluster { name: name(), theirs, ours });
        }
        let apart_ms = now.since(theirs.now).max(theirs.now.since(now));
        if apart_ms > CLOCK_SKEW_MAX_MS {
            return Err(HandshakeRefusal::Clock { name: name(), apart_ms });
        }
        Ok(version)
    }
}
