//! Converts the assignment of a classic queue into that of a quorum queue, and back.
//!
//! Both types replicate with one protocol, so the leader, the epoch and the replicas stay.

use super::{Metadata, MetadataChanges, Placement, ReplicaRole, SyncMode};
use leveret_model::QueueId;

impl Metadata {
    /// Gives a queue the placement of its new type.
    pub(super) fn change_type(
        &mut self,
        queue: QueueId,
        placement: Placement,
        changes: &mut MetadataChanges,
    ) {
        let is_quorum = placement.quorum;
        self.update_assignment(queue, changes, |assignment, _| {
            assignment.placement = placement;
            if !is_quorum {
                return;
            }
            // A mirrored queue commits without its lagging mirrors, so they join as new replicas
            // do. Counting them could leave the queue without a majority.
            for replica in assignment.replicas.iter_mut().filter(|replica| !replica.is_in_sync()) {
                replica.member = false;
                replica.role = ReplicaRole::Learner(SyncMode::Copy);
            }
        });
        self.targets.remove(queue);
        let Some(assignment) = self.queues.get(&queue).cloned() else {
            unreachable!("the caller has found the assignment")
        };
        self.set_initial_target(queue, &assignment);
    }
}
