//! Changes of a queue's replica set: ISR changes, operator commands, and convergence on the
//! placement policy.

use super::{
    ClusterReply, Handover, IsrChange, Metadata, MetadataChanges, MetadataError, NodeRole,
    QueueAssignment, REPLICAS_MAX, ReplicaAssignment, ReplicaRole, SyncMode,
};
use crate::bugs::Bug;
use crate::ids::{Epoch, NodeId, ReplicaId};
use crate::rare::Rare;
use leveret_model::QueueId;

impl Metadata {
    /// Returns a replica for a new queue. The queue is empty, so a replica on a live node starts in
    /// sync.
    pub(super) fn initial_replica(&mut self, node: NodeId) -> ReplicaAssignment {
        let role = if self.is_live(node) {
            ReplicaRole::InSync
        } else {
            ReplicaRole::Learner(SyncMode::Copy)
        };
        ReplicaAssignment { node, rid: self.next_replica(), role, member: false }
    }

    fn assignment(&self, queue: QueueId) -> Result<&QueueAssignment, MetadataError> {
        self.queues
            .get(&queue)
            .map(|assignment| &**assignment)
            .ok_or(MetadataError::NoSuchQueue(queue))
    }

    /// Applies an ISR change. Rule R11: it applies only to the assignment version that its leader
    /// saw.
    pub(super) fn apply_isr_change(
        &mut self,
        change: &IsrChange,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let IsrChange { queue, node, .. } = *change;
        let assignment = self.assignment(queue)?;
        let is_leader = assignment.leader.is_some_and(|leader| {
            leader.node == change.leader && leader.incarnation == change.incarnation
        });
        if !is_leader || assignment.epoch != change.epoch || assignment.cfg != change.cfg {
            return Err(MetadataError::Outdated(queue));
        }
        let replica = assignment.replica(node).ok_or(MetadataError::NoCopy { queue, node })?;
        if !change.in_sync && replica.role == ReplicaRole::Electable {
            // The leader needs a checkpoint for a snapshot. The other replicas' right to lead is
            // given up only if that can restore the majority.
            let n_live = assignment.replicas.iter().filter(|it| self.is_live(it.node)).count();
            if n_live < assignment.min_in_sync as usize {
                self.bump_config_version(queue, changes);
                return Ok(ClusterReply::Declined);
            }
            self.update_assignment(queue, changes, |assignment, _| assignment.release_electable());
        } else if !change.in_sync {
            if assignment.is_led_by(node) {
                return Err(MetadataError::LeadsQueue { queue, node });
            }
            self.update_assignment(queue, changes, |assignment, this| {
                this.leave_isr(assignment, node)
            });
        } else {
            let as_reported = replica.rid == change.rid
                && self.is_live(node)
                && self.suspect_on(queue, node).is_none()
                && self
                    .nodes
                    .get(&node)
                    .is_some_and(|it| it.incarnation == change.node_incarnation);
            let unchecked =
                Bug::AddsWithoutCheck.is_planted() || Bug::JoinsUnconditionally.is_planted();
            if !as_reported && !unchecked {
                // The leader waits for this follower until it sees a newer assignment, and a
                // duplicate of the request must not succeed later. Bumping the version ensures
                // both.
                self.bump_config_version(queue, changes);
                Rare::IsrChangeDeclined.reached();
                return Ok(ClusterReply::Declined);
            }
            self.update_assignment(queue, changes, |assignment, _| {
                if let Some(replica) = assignment.replica_mut(node) {
                    replica.role = ReplicaRole::InSync;
                }
            });
        }
        self.converge(queue, changes);
        Ok(ClusterReply::Done)
    }

    pub(super) fn transfer(
        &mut self,
        queue: QueueId,
        to: NodeId,
        epoch: Epoch,
        handover: Handover,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let assignment = self.assignment(queue)?;
        if assignment.epoch != epoch {
            return Err(MetadataError::Outdated(queue));
        }
        // Rule R16 may find the longest log on an electable replica.
        let may_lead = assignment.is_in_sync(to)
            || assignment.is_complete(to) && self.feature_level() >= super::FeatureLevel::V2;
        if !may_lead || !self.is_live(to) {
            return Err(MetadataError::CannotLead { queue, node: to });
        }
        if !assignment.is_led_by(to) {
            self.update_assignment(queue, changes, |assignment, this| {
                this.promote(assignment, to, handover)
            });
        }
        Ok(ClusterReply::Done)
    }

    pub(super) fn set_sync(
        &mut self,
        queue: QueueId,
        mode: SyncMode,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        self.assignment(queue)?;
        self.update_assignment(queue, changes, |assignment, _| {
            let learners = assignment
                .replicas
                .iter_mut()
                .filter(|replica| matches!(replica.role, ReplicaRole::Learner(_)));
            learners.for_each(|replica| replica.role = ReplicaRole::Learner(mode));
        });
        Ok(ClusterReply::Done)
    }

    pub(super) fn add_replica(
        &mut self,
        queue: QueueId,
        node: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let assignment = self.assignment(queue)?;
        if assignment.replica(node).is_some() {
            return Err(MetadataError::HasCopy { queue, node });
        }
        if assignment.replicas.len() >= REPLICAS_MAX {
            return Err(MetadataError::TooManyReplicas(REPLICAS_MAX));
        }
        match self.nodes.get(&node) {
            None => return Err(MetadataError::NoSuchNode(node)),
            Some(it) if it.role == NodeRole::Witness => return Err(MetadataError::IsWitness(node)),
            Some(_) => {}
        }
        self.update_assignment(queue, changes, |assignment, this| {
            this.add_learner(assignment, node)
        });
        self.raise_target(queue, node);
        Ok(ClusterReply::Done)
    }

    pub(super) fn drop_replica(
        &mut self,
        queue: QueueId,
        node: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let assignment = self.assignment(queue)?;
        if assignment.is_led_by(node) {
            return Err(MetadataError::LeadsQueue { queue, node });
        }
        if assignment.replica(node).is_none() {
            return Err(MetadataError::NoCopy { queue, node });
        }
        if assignment.complete().eq([node]) {
            return Err(MetadataError::OnlyCopies { node, n_queues: 1 });
        }
        self.update_assignment(queue, changes, |assignment, _| {
            assignment.replicas.retain(|replica| replica.node != node);
        });
        self.lower_target(queue);
        Ok(ClusterReply::Done)
    }

    pub(super) fn promote_stale(
        &mut self,
        queue: QueueId,
        node: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let assignment = self.assignment(queue)?;
        if assignment.leader.is_some() || self.candidate(assignment, None).is_some() {
            return Err(MetadataError::HasLeader(queue));
        }
        if assignment.replica(node).is_none() || !self.is_live(node) {
            return Err(MetadataError::CannotLead { queue, node });
        }
        self.update_assignment(queue, changes, |assignment, this| {
            this.promote_unclean(assignment, node, Handover::LeaseMayRun);
        });
        Ok(ClusterReply::Done)
    }

    /// Returns whether the queue has an in-sync replica on a live node other than `node`.
    #[must_use]
    pub fn can_spare(&self, queue: QueueId, node: NodeId) -> bool {
        let mut in_sync = self.queue(queue).into_iter().flat_map(|assignment| assignment.in_sync());
        in_sync.any(|other| other != node && self.is_live(other))
    }

    pub(super) fn replace_corrupt_replica(
        &mut self,
        queue: QueueId,
        node: NodeId,
        rid: ReplicaId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        if self.assignment(queue)?.replica(node).is_none_or(|replica| replica.rid != rid) {
            return Err(MetadataError::Outdated(queue));
        }
        if !self.can_spare(queue, node) {
            return Err(MetadataError::OnlyCopies { node, n_queues: 1 });
        }
        self.update_assignment(queue, changes, |assignment, this| {
            this.remove_from_isr(assignment, node, false, Handover::LeaseMayRun);
            if let Some(replica) = assignment.replica_mut(node) {
                replica.rid = this.next_replica();
                replica.role = ReplicaRole::Learner(SyncMode::Copy);
            }
        });
        Ok(ClusterReply::Done)
    }

    fn add_learner(&mut self, assignment: &mut QueueAssignment, node: NodeId) {
        let rid = self.next_replica();
        let role = ReplicaRole::Learner(assignment.placement.sync);
        assignment.replicas.push(ReplicaAssignment { node, rid, role, member: false });
    }

    pub(super) fn converge_all(&mut self, changes: &mut MetadataChanges) {
        let queues: Vec<_> = self.queues.keys().copied().collect();
        for queue in queues {
            self.converge(queue, changes);
        }
    }

    /// Moves an assignment as far towards its placement as is safe now. Missing replicas are added
    /// first. A leader outside the target set hands over to an in-sync target. Surplus replicas are
    /// dropped once all targets are in sync.
    pub(super) fn converge(&mut self, queue: QueueId, changes: &mut MetadataChanges) {
        let Some(assignment) = self.queues.get(&queue) else { return };
        let Some(leader) = assignment.leader else { return };
        let targets = self.target_nodes(assignment);
        self.update_assignment(queue, changes, |assignment, this| {
            for node in &targets {
                if assignment.replica(*node).is_none() && assignment.replicas.len() < REPLICAS_MAX {
                    this.add_learner(assignment, *node);
                }
            }
            let ready = |node: &&NodeId| assignment.is_in_sync(**node) && this.is_live(**node);
            if !targets.contains(&leader.node)
                && let Some(to) = targets.iter().find(ready).copied()
            {
                this.promote(assignment, to, Handover::LeaseMayRun);
            }
            let led_by = assignment.leader.map(|leader| leader.node);
            if targets.iter().all(|node| assignment.is_in_sync(*node)) {
                assignment.replicas.retain(|replica| {
                    targets.contains(&replica.node) || Some(replica.node) == led_by
                });
            }
        });
        self.restore_mirrors(queue, changes);
        self.drop_surplus(queue, changes);
    }
}
