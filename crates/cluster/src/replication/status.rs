//! A read-only view of a replica's progress, for metrics and diagnosis.

use super::replica::{Replica, Role};
use crate::ids::{Epoch, NodeId};
use leveret_model::{OpIndex, Timestamp};

/// The state of a [`Replica`] beyond its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// The highest epoch that the replica has seen.
    pub epoch: Epoch,
    /// The followers; empty unless the replica leads.
    pub followers: Vec<FollowerStatus>,
}

/// A follower's progress, as its leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower's node.
    pub node: NodeId,
    /// The last index that it has fsynced; `None` until it responds in this epoch.
    pub durable: Option<OpIndex>,
    /// With manual sync, the index up to which it has reported that it lacks the queue's history.
    pub lacks_upto: OpIndex,
    /// The last entry before the leader's epoch.
    pub before_epoch: OpIndex,
    /// When it last made progress or was idle.
    pub progress_at: Timestamp,
    /// The index of the snapshot that it is being sent, and the number of acknowledged parts.
    pub snapshot: Option<(OpIndex, u32)>,
}

impl ReplicaStatus {
    /// Returns the status of `replica`.
    #[must_use]
    pub fn of(replica: &Replica) -> Self {
        let Role::Leader(leader) = &replica.role else {
            return Self { epoch: replica.promised, followers: Vec::new() };
        };
        let followers = leader.followers.iter().map(|follower| FollowerStatus {
            node: follower.node,
            durable: follower.incarnation.map(|_| follower.durable),
            lacks_upto: follower.lacks_upto,
            before_epoch: OpIndex(leader.start.0 - 1),
            progress_at: follower.progress_at,
            snapshot: follower.snapshot_index().zip(follower.n_parts_acked()),
        });
        Self { epoch: leader.epoch, followers: followers.collect() }
    }
}
