//! Whether replicas are being restored. The waits of the runbooks, `drain` and `leave` depend on
//! it, and every node gives the same answer from the same metadata.

use leveret_model::QueueId;

use super::{Metadata, QueueAssignment, ReplicaAssignment, ReplicaRole, SyncMode};
use crate::ids::NodeId;

impl Metadata {
    /// Returns the queues that are being restored and have an in-sync replica on a node.
    #[doc(hidden)]
    pub fn restorations_from(&self, node: NodeId) -> impl Iterator<Item = QueueId> {
        let own = self.queues().filter(move |(_, assignment)| assignment.is_in_sync(node));
        let restoring = own.filter(|(queue, assignment)| self.is_restoring(*queue, assignment));
        restoring.map(|(queue, _)| queue)
    }

    /// Returns whether a node is receiving a new replica, or is about to. A copy that cannot make
    /// progress, for want of a leader or of disk space, does not count.
    #[doc(hidden)]
    #[must_use]
    pub fn is_filling(&self, node: NodeId) -> bool {
        let mut led = self.queues().filter(|(_, assignment)| assignment.leader.is_some());
        led.any(|(queue, assignment)| match assignment.replica(node) {
            Some(replica) if self.needed_room(replica).is_some() => false,
            Some(replica) => {
                replica.is_first_copy()
                    || self.mirrors_to_restore(queue, assignment).contains(&node)
            }
            None => self.can_restore(queue, assignment),
        })
    }

    /// Returns whether a queue has a replica on a running node that is yet to get in sync, or is
    /// about to be given one. A mirror that a policy has added with manual sync does not count.
    pub(super) fn is_restoring(&self, queue: QueueId, assignment: &QueueAssignment) -> bool {
        let mut live = assignment.replicas.iter().filter(|replica| self.is_live(replica.node));
        if assignment.leader.is_none() {
            // The stale replicas may be the best that is left.
            return assignment.replicas.len() > 1 && live.next().is_some();
        }
        live.any(is_due_in_sync)
            || self.can_restore(queue, assignment)
            || self.mirrors_to_restore(queue, assignment).iter().any(|node| self.is_live(*node))
    }

    /// Returns whether a data node has been added, and is still expected to register.
    pub(super) fn has_joining_node(&self) -> bool {
        self.data_nodes().any(|(_, node)| node.store.is_none() && !node.replaced)
    }
}

fn is_due_in_sync(replica: &ReplicaAssignment) -> bool {
    match replica.role {
        ReplicaRole::InSync => false,
        ReplicaRole::Learner(SyncMode::Natural) => replica.member,
        ReplicaRole::Learner(SyncMode::Copy) | ReplicaRole::Electable => true,
    }
}
