//! The out-of-sync replicas for which their nodes have no disk space, from feature level 3 on.
//!
//! Such a replica stays in its assignment, but does not count towards the queue's target. Where
//! the placement leaves a choice, another node therefore gets a replica, and the first of the two
//! to get in sync stays.

use std::collections::BTreeMap;

use leveret_model::QueueId;
use serde::{Deserialize, Serialize};

use super::{
    ClusterReply, Metadata, MetadataChanges, MetadataError, QueueAssignment, ReplicaAssignment,
    ReplicaRole,
};
use crate::ids::{NodeId, ReplicaId};

/// A node's report on whether one of its out-of-sync replicas fits on its disk.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomReport {
    /// The queue.
    pub queue: QueueId,
    /// The replica's node.
    pub node: NodeId,
    /// The replica id.
    pub rid: ReplicaId,
    /// The free space above the disk limit that the copy needs, in bytes; `None` if it fits.
    pub needed_bytes: Option<u64>,
    /// Whether the replica's data is only the start of a copy. A new replica id then frees it.
    pub is_partial: bool,
}

/// The replicas that lack disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Shortages(BTreeMap<(NodeId, ReplicaId), Shortage>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Shortage {
    queue: QueueId,
    needed_bytes: u64,
}

impl Shortages {
    /// Forgets the replicas of `before` that are gone or complete in `after`.
    pub(super) fn forget_ended(
        &mut self,
        before: &QueueAssignment,
        after: Option<&QueueAssignment>,
    ) {
        for replica in &before.replicas {
            let next = after.and_then(|after| after.replica(replica.node));
            if !next.is_some_and(|next| next.rid == replica.rid && is_learner(next)) {
                self.0.remove(&(replica.node, replica.rid));
            }
        }
    }
}

impl Metadata {
    /// Applies a committed report.
    ///
    /// # Errors
    /// [`MetadataError::Outdated`] if the replica has got in sync or been replaced since.
    #[doc(hidden)]
    pub fn apply_room_report(
        &mut self,
        report: &RoomReport,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let RoomReport { queue, node, mut rid, needed_bytes, is_partial } = *report;
        let replica = self.queue(queue).and_then(|assignment| assignment.replica(node));
        if !replica.is_some_and(|replica| replica.rid == rid && is_learner(replica)) {
            return Err(MetadataError::Outdated(queue));
        }
        if is_partial && self.can_spare(queue, node) {
            rid = self.next_replica();
            self.update_assignment(queue, changes, |assignment, _| {
                if let Some(replica) = assignment.replica_mut(node) {
                    replica.rid = rid;
                }
            });
        }
        match needed_bytes {
            Some(needed_bytes) => {
                self.shortages.0.insert((node, rid), Shortage { queue, needed_bytes })
            }
            None => self.shortages.0.remove(&(node, rid)),
        };
        self.converge(queue, changes);
        Ok(ClusterReply::Done)
    }

    /// Returns the free space that a replica waits for, in bytes above its node's disk limit.
    #[doc(hidden)]
    #[must_use]
    pub fn needed_room(&self, replica: &ReplicaAssignment) -> Option<u64> {
        self.shortages.0.get(&(replica.node, replica.rid)).map(|shortage| shortage.needed_bytes)
    }

    /// Returns the queues whose replicas on a node wait for disk space.
    #[doc(hidden)]
    pub fn queues_without_room(&self, node: NodeId) -> impl Iterator<Item = QueueId> {
        let own = self.shortages.0.range((node, ReplicaId(0))..=(node, ReplicaId(u64::MAX)));
        own.map(|(_, shortage)| shortage.queue)
    }

    /// Returns whether any replica on a node waits for disk space. Placement avoids such a node.
    pub(crate) fn is_short_of_room(&self, node: NodeId) -> bool {
        self.queues_without_room(node).next().is_some()
    }
}

fn is_learner(replica: &ReplicaAssignment) -> bool {
    matches!(replica.role, ReplicaRole::Learner(_))
}
