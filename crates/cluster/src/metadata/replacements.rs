//! Mirrors that replace an in-sync replica. They are copied in every sync mode, so
//! `ha-sync-mode: manual` only decides about mirrors that a queue gets in addition.
//!
//! From feature level 3 the metadata remembers how many in-sync replicas a queue has had, and a
//! replacement starts with automatic sync. Below that level any forgotten node may have had one,
//! and the Raft leader's controller starts the sync.

use std::collections::BTreeMap;

use leveret_model::QueueId;
use serde::{Deserialize, Serialize};

use super::{
    FeatureLevel, HaMode, Metadata, MetadataChanges, QueueAssignment, REPLICAS_MAX,
    ReplicaAssignment, ReplicaRole, SyncMode,
};
use crate::ids::NodeId;

/// The in-sync replicas that mirrored queues have lost. It is empty below feature level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Replacements {
    /// The number of in-sync replicas that a queue has had, while it has fewer members.
    wanted: BTreeMap<QueueId, usize>,
    /// The forgotten nodes that no new node has followed yet.
    n_vacancies: usize,
}

impl Replacements {
    pub(super) fn remove(&mut self, queue: QueueId) {
        self.wanted.remove(&queue);
    }

    pub(super) fn fill_vacancy(&mut self) {
        self.n_vacancies = self.n_vacancies.saturating_sub(1);
    }

    fn set_wanted(&mut self, queue: QueueId, assignment: &QueueAssignment, n_wanted: usize) {
        let n_wanted = n_wanted.min(policy_count(assignment));
        if n_wanted > n_members(assignment) {
            self.wanted.insert(queue, n_wanted);
        } else {
            self.wanted.remove(&queue);
        }
    }
}

impl ReplicaAssignment {
    fn has_manual_sync(&self) -> bool {
        self.role == ReplicaRole::Learner(SyncMode::Natural)
    }
}

impl Metadata {
    /// Returns the nodes whose mirrors have manual sync although they replace an in-sync replica.
    pub(crate) fn mirrors_to_restore(
        &self,
        queue: QueueId,
        assignment: &QueueAssignment,
    ) -> Vec<NodeId> {
        if !assignment.replicas.iter().any(ReplicaAssignment::has_manual_sync) {
            return Vec::new();
        }
        let targets = self.target_nodes(assignment);
        let mut restored = Vec::new();
        let mut candidates = Vec::new();
        let mut n_covered = 0;
        for replica in assignment.replicas.iter().filter(|replica| targets.contains(&replica.node))
        {
            if replica.has_manual_sync() && !replica.member {
                candidates.push(replica);
                continue;
            }
            restored.extend(replica.has_manual_sync().then_some(replica.node));
            n_covered += usize::from(self.is_lasting(replica));
        }
        candidates.retain(|replica| self.is_live(replica.node) && self.is_lasting(replica));
        candidates.truncate(self.n_wanted(queue, assignment).saturating_sub(n_covered));
        restored.extend(candidates.iter().map(|replica| replica.node));
        restored
    }

    /// Switches the mirrors that replace an in-sync replica to automatic sync.
    pub(super) fn restore_mirrors(&mut self, queue: QueueId, changes: &mut MetadataChanges) {
        if !self.remembers_losses() {
            return;
        }
        let Some(assignment) = self.queue(queue) else { return };
        for node in self.mirrors_to_restore(queue, assignment) {
            self.update_assignment(queue, changes, |assignment, _| {
                if let Some(replica) = assignment.replica_mut(node) {
                    replica.role = ReplicaRole::Learner(SyncMode::Copy);
                }
            });
        }
    }

    /// Remembers the members that a queue loses with a change of its assignment.
    pub(super) fn note_lost_mirrors(
        &mut self,
        queue: QueueId,
        before: &QueueAssignment,
        after: &QueueAssignment,
    ) {
        if self.remembers_losses() {
            let n_wanted = self.n_wanted(queue, before);
            self.replacements.set_wanted(queue, after, n_wanted);
        }
    }

    /// Remembers the mirrors that a new queue lacks because a node is down or being replaced.
    pub(super) fn note_missing_mirrors(&mut self, queue: QueueId) {
        if self.remembers_losses()
            && let Some(assignment) = self.queues.get(&queue)
        {
            let n_nodes = self.data_nodes().count() + self.replacements.n_vacancies;
            self.replacements.set_wanted(queue, assignment, n_nodes);
        }
    }

    /// Records that a data node has been forgotten.
    pub(super) fn note_vacancy(&mut self) {
        self.replacements.n_vacancies += usize::from(self.remembers_losses());
    }

    /// Stores the losses that level 2 has assumed, just before the cluster reaches level 3.
    pub(super) fn inherit_losses(&mut self) {
        let mut inherited = Replacements::default();
        for (queue, assignment) in self.queues() {
            inherited.set_wanted(queue, assignment, self.n_wanted(queue, assignment));
        }
        self.replacements = inherited;
    }

    fn remembers_losses(&self) -> bool {
        self.feature_level >= FeatureLevel::V3
    }

    /// Returns how many replicas of a mirrored queue are kept in sync whatever its sync mode.
    fn n_wanted(&self, queue: QueueId, assignment: &QueueAssignment) -> usize {
        let n_had = if self.remembers_losses() {
            self.replacements.wanted.get(&queue).copied().unwrap_or(0)
        } else {
            let n_added = usize::try_from(self.last_node.0).unwrap_or(usize::MAX);
            n_added.saturating_sub(self.nodes.len()).saturating_add(n_members(assignment))
        };
        n_had.max(n_members(assignment)).min(policy_count(assignment))
    }
}

fn n_members(assignment: &QueueAssignment) -> usize {
    assignment.replicas.iter().filter(|replica| replica.member).count()
}

/// Returns the most replicas that a mirroring policy asks for, and 0 for other queue types.
fn policy_count(assignment: &QueueAssignment) -> usize {
    match &assignment.placement.mode {
        HaMode::One => 1,
        HaMode::All => REPLICAS_MAX,
        HaMode::Exactly(n) => *n as usize,
        HaMode::Nodes(names) => names.len(),
        HaMode::AtFirst(_) => 0,
    }
}
