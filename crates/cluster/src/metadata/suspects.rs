//! Replicas whose data may have holes, from feature level 2 on.
//!
//! A repaired store keeps each replica's log position although messages are missing, so log
//! matching would find nothing to send. Rule R3: such a replica gets a new id, which discards its
//! data. That waits until another replica leads, because until then it may be the best copy left.
//!
//! After a power cut, a leader may exist only in the metadata, and its store may need a repair too.
//! From level 3, a replica with data is therefore discarded only when it hears from its leader.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{FeatureLevel, Metadata, QueueAssignment};
use crate::ids::{NodeId, ReplicaId};
use leveret_model::QueueId;

/// The suspect replicas that are not discarded yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Suspects(BTreeSet<ReplicaId>);

impl Suspects {
    /// Forgets the replicas of `before` that `after` no longer has.
    pub(super) fn forget_removed(
        &mut self,
        before: &QueueAssignment,
        after: Option<&QueueAssignment>,
    ) {
        let remains = |rid| after.is_some_and(|it| it.replicas.iter().any(|it| it.rid == rid));
        for replica in before.replicas.iter().filter(|replica| !remains(replica.rid)) {
            self.0.remove(&replica.rid);
        }
    }
}

impl Metadata {
    /// Returns whether any replica is suspect.
    #[doc(hidden)]
    #[must_use]
    pub fn has_suspects(&self) -> bool {
        !self.suspects.0.is_empty()
    }

    /// Returns the queue's replica on `node` if it is suspect.
    #[doc(hidden)]
    #[must_use]
    pub fn suspect_on(&self, queue: QueueId, node: NodeId) -> Option<ReplicaId> {
        let replica = self.queue(queue)?.replica(node)?;
        self.suspects.0.contains(&replica.rid).then_some(replica.rid)
    }

    /// Marks the replica of a node that has registered with another store than before.
    pub(super) fn suspect_replica(&mut self, assignment: &QueueAssignment, node: NodeId) {
        if self.feature_level >= FeatureLevel::V2 {
            self.suspects.0.extend(assignment.replica(node).map(|replica| replica.rid));
        }
    }

    /// Discards the suspect replicas of a queue that has a leader. A suspect replica that leads was
    /// promoted uncleanly, and its data is the queue's new history.
    pub(super) fn discard_suspects(&mut self, assignment: &mut QueueAssignment) {
        let Some(leader) = assignment.leader else { return };
        for replica in &mut assignment.replicas {
            if !self.suspects.0.contains(&replica.rid) {
                continue;
            }
            if replica.node == leader.node {
                self.suspects.0.remove(&replica.rid);
                continue;
            }
            assert!(!replica.is_in_sync(), "a suspect replica has joined the ISR");
            let has_data = self.node(replica.node).is_some_and(|node| node.durable > 0);
            if self.feature_level < FeatureLevel::V3 || !has_data {
                self.suspects.0.remove(&replica.rid);
                replica.rid = self.next_replica();
            }
        }
    }
}
