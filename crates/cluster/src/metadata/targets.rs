//! The target replica count of each queue.
//!
//! A mirrored queue's target follows from its policy. That of a quorum queue or stream is stored,
//! from feature level 2 on: it starts as the declared size, and only an operator's command changes
//! it. The Raft leader's controller adds the missing replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_model::QueueId;
use leveret_model::view::{Redundancy, ReplicaSetView, ReplicaView};
use serde::{Deserialize, Serialize};

use super::{
    FeatureLevel, HaMode, Metadata, MetadataChanges, NodeState, QueueAssignment, REPLICAS_MAX,
    ReplicaAssignment, ReplicaRole, SyncMode,
};
use crate::ids::NodeId;

/// The targets of all quorum queues and streams. It is empty below feature level 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct ReplicaTargets(BTreeMap<QueueId, ReplicaTarget>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct ReplicaTarget {
    /// The cluster adds replicas up to this count, as far as it has nodes for them.
    restored: usize,
    /// The queue is reported while it has fewer, even if no node is free. This is the count that it
    /// has had, or that an inherited queue was declared with.
    expected: usize,
}

impl ReplicaTargets {
    pub(super) fn remove(&mut self, queue: QueueId) {
        self.0.remove(&queue);
    }
}

impl ReplicaAssignment {
    /// Returns whether the replica is being copied, and has never been in sync.
    pub(crate) fn is_first_copy(&self) -> bool {
        !self.member && self.role == ReplicaRole::Learner(SyncMode::Copy)
    }
}

impl Metadata {
    /// Describes a queue's replicas by node name. Returns `None` without an assignment.
    #[doc(hidden)]
    #[must_use]
    pub fn replica_set(&self, queue: QueueId) -> Option<ReplicaSetView> {
        let assignment = self.queue(queue)?;
        let name = |id: NodeId| self.node(id).map(|node| Arc::clone(&node.name));
        let copies = assignment.replicas.iter().filter_map(|replica| {
            let online = self.is_live(replica.node);
            Some(ReplicaView { node: name(replica.node)?, in_sync: replica.is_in_sync(), online })
        });
        Some(ReplicaSetView {
            leader: assignment.leader.and_then(|leader| name(leader.node)),
            copies: copies.collect(),
            min_in_sync: assignment.min_in_sync,
            lost: assignment.is_lost(),
        })
    }

    /// Compares a queue's replicas with its target. Returns `None` without an assignment.
    #[doc(hidden)]
    #[must_use]
    pub fn redundancy(&self, queue: QueueId) -> Option<Redundancy> {
        let assignment = self.queue(queue)?;
        let n_nodes = self.data_nodes().count().min(REPLICAS_MAX);
        let target = match &assignment.placement.mode {
            HaMode::One => 1,
            HaMode::All => n_nodes,
            HaMode::Exactly(n) => n_nodes.min(*n as usize),
            HaMode::Nodes(_) => self.target_nodes(assignment).len().min(REPLICAS_MAX),
            HaMode::AtFirst(_) => {
                let stored = self.targets.0.get(&queue).copied();
                let target = stored.or_else(|| self.inherited_target(assignment))?;
                target.expected.max(target.restored.min(n_nodes))
            }
        };
        let n_in_sync = assignment.in_sync().filter(|node| self.is_live(*node)).count();
        let awaits_new_node = n_in_sync < target && target > 1 && self.has_joining_node();
        let is_restoring = awaits_new_node || self.is_restoring(queue, assignment);
        Some(Redundancy { target, n_in_sync, is_restoring })
    }

    /// Returns whether a quorum queue or stream lacks a replica that a node could take.
    pub(super) fn can_restore(&self, queue: QueueId, assignment: &QueueAssignment) -> bool {
        let lacks = |target: &ReplicaTarget| self.lasting(assignment).count() < target.restored;
        self.targets.0.get(&queue).is_some_and(lacks)
            && assignment.replicas.len() < REPLICAS_MAX
            && self.free_nodes(assignment).next().is_some()
    }

    /// Returns the queues for which [`Self::can_restore`] holds. It runs with every heartbeat, so
    /// it visits only those with a target, and just counts their replicas while all of them last.
    pub(crate) fn restorable_queues(&self) -> impl Iterator<Item = (QueueId, &QueueAssignment)> {
        let do_all_last = self.nodes().all(|(id, it)| !it.replaced && !self.is_short_of_room(id));
        self.targets.0.iter().filter_map(move |(&id, target)| {
            let assignment = &**self.queue(id)?;
            let is_complete = do_all_last && assignment.replicas.len() >= target.restored;
            (!is_complete && self.can_restore(id, assignment)).then_some((id, assignment))
        })
    }

    /// Returns the data nodes that are up and have no replica of a queue.
    pub(crate) fn free_nodes(&self, assignment: &QueueAssignment) -> impl Iterator<Item = NodeId> {
        let up = self.data_nodes().filter(|(_, node)| node.state == NodeState::Up);
        up.map(|(id, _)| id).filter(move |id| assignment.replica(*id).is_none())
    }

    /// Stores the target of a queue that has just been assigned.
    pub(super) fn set_initial_target(&mut self, queue: QueueId, assignment: &QueueAssignment) {
        if let Some(declared) = declared_size(assignment)
            && self.feature_level >= FeatureLevel::V2
        {
            let expected = assignment.replicas.len();
            let target = ReplicaTarget { restored: declared.max(expected), expected };
            self.targets.0.insert(queue, target);
        }
    }

    /// Stores the targets of the existing queues, when the cluster reaches feature level 2.
    pub(super) fn inherit_targets(&mut self) {
        let target = |(queue, assignment)| Some((queue, self.inherited_target(assignment)?));
        self.targets = ReplicaTargets(self.queues().filter_map(target).collect());
    }

    /// Returns the target of a queue that predates feature level 2. An operator may have removed
    /// its missing replicas on purpose, so they are reported and not restored.
    fn inherited_target(&self, assignment: &QueueAssignment) -> Option<ReplicaTarget> {
        let declared = declared_size(assignment)?;
        let n_replicas = assignment.replicas.len();
        let possible = declared.min(self.data_nodes().count());
        let restored = if n_replicas < possible { n_replicas } else { declared.max(n_replicas) };
        Some(ReplicaTarget { restored, expected: possible.max(n_replicas) })
    }

    /// Raises a queue's target if the replica that was just `added` exceeds it.
    pub(super) fn raise_target(&mut self, queue: QueueId, added: NodeId) {
        let n_lasting = self.queue(queue).map_or(0, |assignment| self.lasting(assignment).count());
        let n_replicas = n_lasting + usize::from(self.is_replaced(added));
        if let Some(target) = self.targets.0.get_mut(&queue) {
            target.restored = target.restored.max(n_replicas);
            target.expected = target.expected.max(n_replicas);
        }
    }

    /// Makes the replicas that an operator has left to a queue its target.
    pub(super) fn lower_target(&mut self, queue: QueueId) {
        let Some(assignment) = self.queues.get(&queue) else { return };
        let mut n_replicas = assignment.replicas.len();
        let lacks_room = assignment.replicas.iter().any(|other| self.needed_room(other).is_some());
        if let Some(target) = self.targets.0.get_mut(&queue) {
            if lacks_room {
                // Several nodes may have been tried for one replica.
                n_replicas = n_replicas.min(target.restored);
            }
            *target = ReplicaTarget { restored: n_replicas, expected: n_replicas };
        }
    }

    /// Ends the replacement of replicas that were down for long or lacked disk space. Drops the old
    /// replica if the new one has been in sync, and the new one if the old has become usable first.
    pub(super) fn drop_surplus(&mut self, queue: QueueId, changes: &mut MetadataChanges) {
        while let Some(node) = self.surplus_replica(queue) {
            self.update_assignment(queue, changes, |assignment, _| {
                assignment.replicas.retain(|replica| replica.node != node);
            });
        }
    }

    fn surplus_replica(&self, queue: QueueId) -> Option<NodeId> {
        let target = self.targets.0.get(&queue)?.restored;
        let assignment = self.queue(queue)?;
        if self.lasting(assignment).count() > target
            && let Some(newest) = self.lasting(assignment).filter(|it| !it.member).last()
        {
            return Some(newest.node);
        }
        // Rule R15: the old replica may be electable, so the ISR must be a majority without it.
        let n_members = assignment.replicas.iter().filter(|it| it.member).count();
        let is_replaced = self.lasting(assignment).filter(|it| it.member).count() >= target
            && 2 * assignment.in_sync().count() >= n_members;
        let mut old = assignment.replicas.iter().filter(|replica| !self.is_lasting(replica));
        old.find(|it| is_replaced && !it.is_in_sync()).map(|it| it.node)
    }

    /// Returns the replicas that count towards the target.
    fn lasting<'a>(
        &'a self,
        assignment: &'a QueueAssignment,
    ) -> impl Iterator<Item = &'a ReplicaAssignment> {
        assignment.replicas.iter().filter(|replica| self.is_lasting(replica))
    }

    /// Returns whether a replica is neither on a replaced node nor waits for disk space.
    pub(super) fn is_lasting(&self, replica: &ReplicaAssignment) -> bool {
        !self.is_replaced(replica.node) && self.needed_room(replica).is_none()
    }

    fn is_replaced(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.replaced)
    }
}

/// Returns the replica count that a quorum queue or stream was declared with.
fn declared_size(assignment: &QueueAssignment) -> Option<usize> {
    let HaMode::AtFirst(n) = assignment.placement.mode else { return None };
    Some(REPLICAS_MAX.min(n as usize))
}
