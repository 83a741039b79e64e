//! The node lifecycle: join, register, fence, unfence, drain, revive and forget.

use super::{
    ClusterReply, Handover, Metadata, MetadataChanges, MetadataError, MetadataEvent, NODES_MAX,
    NodeInfo, NodeRole, NodeState,
};
use crate::bugs::Bug;
use crate::ids::{DataDirId, Incarnation, NodeId};
use leveret_model::QueueId;
use std::sync::Arc;

/// The message store with which a node registers, compared with its last one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disk {
    Intact,
    /// An earlier state of the same store. Each replica has a prefix of its log.
    RolledBack,
    /// A new, restored or repaired store. Its replicas may lack any of their data.
    Other,
}

impl Metadata {
    /// Returns the members that are down and may still hold a lease, for a node that has not seen
    /// when they were fenced. A node is replaced or forgotten only after its lease.
    #[doc(hidden)]
    #[must_use]
    pub fn recently_down(&self) -> Vec<NodeId> {
        let may_hold_lease = |it: &NodeInfo| !it.is_live() && !it.replaced && it.store.is_some();
        self.nodes().filter(|(_, it)| may_hold_lease(it)).map(|(id, _)| id).collect()
    }

    /// Like [`Metadata::recently_down`], with the nodes that were forgotten since `earlier`. A node
    /// that leaves, or that an older release forgets, may still hold a lease.
    #[doc(hidden)]
    #[must_use]
    pub fn recently_down_or_forgotten(&self, earlier: &Self) -> Vec<NodeId> {
        let added = (1..=self.last_node.0).map(NodeId);
        let mut nodes = self.recently_down();
        nodes.extend(added.filter(|id| self.is_forgotten(*id) && !earlier.is_forgotten(*id)));
        nodes
    }

    pub(super) fn add_node(
        &mut self,
        name: &Arc<str>,
        addresses: &[Arc<str>],
        role: NodeRole,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        if self.node_named(name).is_some() {
            return Err(MetadataError::NameTaken(name.clone()));
        }
        if self.nodes.len() >= NODES_MAX {
            return Err(MetadataError::TooManyNodes(NODES_MAX));
        }
        let id = self.last_node.next();
        self.last_node = id;
        let node = NodeInfo {
            name: name.clone(),
            addresses: addresses.to_vec(),
            role,
            store: None,
            incarnation: Incarnation::default(),
            state: NodeState::Fenced,
            durable: 0,
            replaced: false,
            n_replicas: 0,
            n_leaders: 0,
        };
        self.nodes.insert(id, node);
        if role == NodeRole::Data {
            self.replacements.fill_vacancy();
        }
        changes.notices.push(MetadataEvent::NodeAdded(id));
        Ok(ClusterReply::Added(id))
    }

    /// Registers a new process of a node. Rule R2: the queues that the node led move to a new
    /// epoch. Rule R3: a node that lost all or part of its disk leaves every ISR.
    pub(super) fn register(
        &mut self,
        id: NodeId,
        store: DataDirId,
        durable: u64,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let incarnation = self.last_incarnation.next();
        let node = self.nodes.get_mut(&id).ok_or(MetadataError::NoSuchNode(id))?;
        let found = match node.store {
            Some(known) if known != store => Disk::Other,
            Some(_) if durable < node.durable => Disk::RolledBack,
            _ => Disk::Intact,
        };
        self.last_incarnation = incarnation;
        node.store = Some(store);
        node.incarnation = incarnation;
        node.durable = durable;
        node.state = NodeState::Up;
        node.replaced = false;
        changes.notices.push(MetadataEvent::NodeUp(id));
        if found != Disk::Intact {
            changes.notices.push(MetadataEvent::NodeLostData(id));
        }
        let disk = if Bug::TrustsNewDisk.is_planted() { Disk::Intact } else { found };
        for queue in self.queues_on(id) {
            self.restart_replica(queue, id, disk, changes);
        }
        self.converge_all(changes);
        Ok(ClusterReply::Registered(incarnation))
    }

    /// Updates one queue's assignment after the node `id` has restarted.
    fn restart_replica(
        &mut self,
        queue: QueueId,
        id: NodeId,
        disk: Disk,
        changes: &mut MetadataChanges,
    ) {
        let restarted = Bug::LeadsAfterRestart.is_planted();
        self.update_assignment(queue, changes, |assignment, this| {
            if disk != Disk::Intact {
                assignment.lose_sync(id);
            }
            if disk == Disk::Other {
                this.suspect_replica(assignment, id);
            }
            if restarted && assignment.is_led_by(id) {
                assignment.leader = Some(this.leader_ref(id));
            } else if assignment.leader.is_none() || assignment.is_led_by(id) {
                // The node's previous process has exited, so its lease does not matter.
                let was_leader = assignment.is_led_by(id);
                let last = if was_leader { Handover::Settled } else { assignment.handover };
                this.elect(assignment, Some(id), last);
            }
        });
    }

    pub(super) fn note_durable(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        durable: u64,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.current_node(id, incarnation)?;
        node.durable = node.durable.max(durable);
        Ok(ClusterReply::Done)
    }

    pub(super) fn fence(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        handover: Handover,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.current_node(id, incarnation)?;
        let controlled = node.state == NodeState::Draining;
        if !node.is_live() {
            return Ok(ClusterReply::Done);
        }
        node.state = if controlled { NodeState::Stopped } else { NodeState::Fenced };
        changes.notices.push(MetadataEvent::NodeDown(id));
        for queue in self.queues_on(id) {
            self.update_assignment(queue, changes, |assignment, this| {
                this.remove_from_isr(assignment, id, controlled, handover);
            });
            self.converge(queue, changes);
        }
        Ok(ClusterReply::Done)
    }

    pub(super) fn unfence(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.current_node(id, incarnation)?;
        if node.is_live() {
            return Ok(ClusterReply::Done);
        }
        node.state = NodeState::Up;
        node.replaced = false;
        changes.notices.push(MetadataEvent::NodeUp(id));
        for queue in self.queues_on(id) {
            self.update_assignment(queue, changes, |assignment, this| {
                if assignment.leader.is_none() && assignment.is_complete(id) {
                    this.promote(assignment, id, Handover::LeaseMayRun);
                }
            });
        }
        self.converge_all(changes);
        Ok(ClusterReply::Done)
    }

    /// Moves the node's queue leaders to other in-sync replicas. A queue without one keeps its
    /// leader until the node stops; then `ha-promote-on-shutdown` applies.
    // rabbitmq: ha-promote-on-shutdown
    pub(super) fn drain(
        &mut self,
        id: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.nodes.get_mut(&id).ok_or(MetadataError::NoSuchNode(id))?;
        if node.state != NodeState::Up {
            return Ok(ClusterReply::Done);
        }
        node.state = NodeState::Draining;
        for queue in self.queues_on(id) {
            self.update_assignment(queue, changes, |assignment, this| {
                if !assignment.is_led_by(id) {
                    return;
                }
                if let Some(other) =
                    this.candidate(assignment, Some(id)).filter(|other| *other != id)
                {
                    this.promote(assignment, other, Handover::LeaseMayRun);
                }
            });
        }
        Ok(ClusterReply::Done)
    }

    /// Ends a drain. Leaders stay where they are, and policies may place replicas here again.
    pub(super) fn revive(
        &mut self,
        id: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.nodes.get_mut(&id).ok_or(MetadataError::NoSuchNode(id))?;
        if node.state == NodeState::Draining {
            node.state = NodeState::Up;
            self.converge_all(changes);
        }
        Ok(ClusterReply::Done)
    }

    pub(super) fn replace(
        &mut self,
        id: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.nodes.get_mut(&id).ok_or(MetadataError::NoSuchNode(id))?;
        if !node.is_live() && !node.replaced {
            node.replaced = true;
            self.converge_all(changes);
        }
        Ok(ClusterReply::Done)
    }

    pub(super) fn forget(
        &mut self,
        id: NodeId,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let node = self.nodes.get(&id).ok_or(MetadataError::NoSuchNode(id))?;
        if node.is_live() {
            return Err(MetadataError::NodeIsUp(id));
        }
        let is_sole_in_sync = |queue: &QueueId| {
            self.queues.get(queue).is_some_and(|assignment| assignment.complete().eq([id]))
        };
        let queues = self.queues_on(id);
        let n_queues = queues.iter().filter(|queue| is_sole_in_sync(queue)).count();
        if n_queues > 0 {
            return Err(MetadataError::OnlyCopies { node: id, n_queues });
        }
        for queue in queues {
            self.update_assignment(queue, changes, |assignment, _| {
                assignment.replicas.retain(|replica| replica.node != id);
            });
        }
        if self.nodes.remove(&id).is_some_and(|node| node.role == NodeRole::Data) {
            self.note_vacancy();
        }
        changes.notices.push(MetadataEvent::NodeForgotten(id));
        self.converge_all(changes);
        Ok(ClusterReply::Done)
    }

    /// Returns a node if `incarnation` is its current one.
    fn current_node(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
    ) -> Result<&mut NodeInfo, MetadataError> {
        let node = self.nodes.get_mut(&id).ok_or(MetadataError::NoSuchNode(id))?;
        if node.incarnation != incarnation {
            return Err(MetadataError::OldIncarnation(id));
        }
        Ok(node)
    }

    /// Returns the queues that have a replica on a node.
    pub(super) fn queues_on(&self, id: NodeId) -> Vec<QueueId> {
        let has = |(queue, assignment): (QueueId, &super::QueueAssignment)| {
            assignment.replica(id).is_some().then_some(queue)
        };
        self.queues().filter_map(has).collect()
    }
}
