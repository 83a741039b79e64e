//! The copies of a queue: changes that leaders and operators ask for, and the way to what a policy wants.

use super::{
    ClusterReply, Handover, IsrChange, Metadata, MetadataChanges, MetadataError, NodeRole,
    QueueAssignment, REPLICAS_MAX, ReplicaAssignment, ReplicaRole, SyncMode,
};
use crate::bugs::Bug;
use crate::ids::{Epoch, NodeId, ReplicaId};
use leveret_engine::QueueId;

impl Metadata {
    /// A copy of a queue that has no message yet.
    pub(super) fn initial_replica(&mut self, node: NodeId) -> ReplicaAssignment {
        let role = if self.is_live(node) {
            ReplicaRole::InSync
        } else {
            ReplicaRole::Learner(SyncMode::Copy)
        };
        ReplicaAssignment { node, rid: self.next_replica(), role, member: false }
    }

    fn assignment(&self, queue: QueueId) -> Result<&QueueAssignment, MetadataError> {
        self.queues.get(&queue).map(|record| &**record).ok_or(MetadataError::NoSuchQueue(queue))
    }

    /// Rule R11: it counts only for what its proposer knew.
    pub(super) fn apply_isr_change(
        &mut self,
        wanted: &IsrChange,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let IsrChange { queue, node, .. } = *wanted;
        let record = self.assignment(queue)?;
        let leads = record.leader.is_some_and(|leader| {
            leader.node == wanted.leader && leader.incarnation == wanted.incarnation
        });
        if !leads || record.epoch != wanted.epoch || record.cfg != wanted.cfg {
            return Err(MetadataError::Outdated(queue));
        }
        let replica = record.replica(node).ok_or(MetadataError::NoCopy { queue, node })?;
        if !wanted.in_sync {
            if record.is_led_by(node) {
                return Err(MetadataError::LeadsQueue { queue, node });
            }
            self.update_assignment(queue, changes, |record, _| record.lose_sync(node));
        } else {
            let as_reported = replica.rid == wanted.rid
                && self.is_live(node)
                && self
                    .nodes
                    .get(&node)
                    .is_some_and(|it| it.incarnation == wanted.node_incarnation);
            let unchecked =
                Bug::AddsWithoutCheck.is_planted() || Bug::JoinsUnconditionally.is_planted();
            if !as_reported && !unchecked {
                // The leader counts the copy until it learns that it need not. The same request must not come true later,
                // so the record moves on.
                self.bump_config_version(queue, changes);
                return Ok(ClusterReply::Declined);
            }
            self.update_assignment(queue, changes, |record, _| {
                if let Some(replica) = record.replica_mut(node) {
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
        let record = self.assignment(queue)?;
        if record.epoch != epoch {
            return Err(MetadataError::Outdated(queue));
        }
        if !record.is_in_sync(to) || !self.is_live(to) {
            return Err(MetadataError::CannotLead { queue, node: to });
        }
        if !record.is_led_by(to) {
            self.update_assignment(queue, changes, |record, this| {
                this.promote(record, to, handover)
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
        self.update_assignment(queue, changes, |record, _| {
            let learners = record.replicas.iter_mut().filter(|replica| !replica.is_in_sync());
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
        let record = self.assignment(queue)?;
        if record.replica(node).is_some() {
            return Err(MetadataError::HasCopy { queue, node });
        }
        if record.replicas.len() >= REPLICAS_MAX {
            return Err(MetadataError::TooManyReplicas(REPLICAS_MAX));
        }
        match self.nodes.get(&node) {
            None => return Err(MetadataError::NoSuchNode(node)),
            Some(it) if it.role == NodeRole::Witness => return Err(MetadataError::IsWitness(node)),
            Some(_) => {}
        }
        self.update_assignment(queue, changes, |record, this| this.add_learner(record, node));
        Ok(ClusterReply::Done)
    }

    pub(super) fn drop_replica(
        &mut self,
        queue: QueueId,
        node: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let record = self.assignment(queue)?;
        if record.is_led_by(node) {
            return Err(MetadataError::LeadsQueue { queue, node });
        }
        if record.replica(node).is_none() {
            return Err(MetadataError::NoCopy { queue, node });
        }
        if record.in_sync().eq([node]) {
            return Err(MetadataError::OnlyCopies { node, n_queues: 1 });
        }
        self.update_assignment(queue, changes, |record, _| {
            record.replicas.retain(|replica| replica.node != node);
        });
        Ok(ClusterReply::Done)
    }

    pub(super) fn promote_stale(
        &mut self,
        queue: QueueId,
        node: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let record = self.assignment(queue)?;
        if record.leader.is_some() || self.candidate(record, None).is_some() {
            return Err(MetadataError::HasLeader(queue));
        }
        if record.replica(node).is_none() || !self.is_live(node) {
            return Err(MetadataError::CannotLead { queue, node });
        }
        self.update_assignment(queue, changes, |record, this| {
            this.promote_unclean(record, node, Handover::LeaseMayRun);
        });
        Ok(ClusterReply::Done)
    }

    /// Whether a queue could go on without its copy on a node: another one is in sync and heard of.
    #[must_use]
    pub fn can_spare(&self, queue: QueueId, node: NodeId) -> bool {
        let mut in_sync = self.queue(queue).into_iter().flat_map(|record| record.in_sync());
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
        self.update_assignment(queue, changes, |record, this| {
            this.remove_from_isr(record, node, false, Handover::LeaseMayRun);
            if let Some(replica) = record.replica_mut(node) {
                replica.rid = this.next_replica();
                replica.role = ReplicaRole::Learner(SyncMode::Copy);
            }
        });
        Ok(ClusterReply::Done)
    }

    fn add_learner(&mut self, record: &mut QueueAssignment, node: NodeId) {
        let rid = self.next_replica();
        let role = ReplicaRole::Learner(record.placement.sync);
        record.replicas.push(ReplicaAssignment { node, rid, role, member: false });
    }

    pub(super) fn converge_all(&mut self, changes: &mut MetadataChanges) {
        let queues: Vec<_> = self.queues.keys().copied().collect();
        for queue in queues {
            self.converge(queue, changes);
        }
    }

    /// Goes as far towards what the policy wants as is safe now: first copies are added; one that is not wanted is dropped
    /// when all that are wanted are in sync, and a leader that is not wanted hands over before that.
    pub(super) fn converge(&mut self, queue: QueueId, changes: &mut MetadataChanges) {
        let Some(record) = self.queues.get(&queue) else { return };
        let Some(leader) = record.leader else { return };
        let wanted = self.target_nodes(record);
        self.update_assignment(queue, changes, |record, this| {
            for node in &wanted {
                if record.replica(*node).is_none() && record.replicas.len() < REPLICAS_MAX {
                    this.add_learner(record, *node);
                }
            }
            let ready = |node: &&NodeId| record.is_in_sync(**node) && this.is_live(**node);
            if !wanted.contains(&leader.node)
                && let Some(to) = wanted.iter().find(ready).copied()
            {
                this.promote(record, to, Handover::LeaseMayRun);
            }
            let led_by = record.leader.map(|leader| leader.node);
            if wanted.iter().all(|node| record.is_in_sync(*node)) {
                record.replicas.retain(|replica| {
                    wanted.contains(&replica.node) || Some(replica.node) == led_by
                });
            }
        });
    }
}
