//! The assignments of mirrored non-durable queues, from feature level 1 on.
//!
//! Such a queue is replicated like a durable one, but lives only as long as a process that has all
//! its messages. A restarted node is therefore never in sync, and the queue is deleted when it has
//! no leader.
// rabbitmq: non-durable mirrored queues in 3.x

use std::sync::Arc;

use leveret_model::{BrokerError, Command, QueueId, QueueMeta, Topology};

use super::{
    ClusterCommand, FeatureLevel, Metadata, MetadataChanges, NodeRole, Placement, SyncMode,
};
use crate::ids::NodeId;

/// Returns the result of a request that has waited while its node was fenced.
#[doc(hidden)]
#[must_use]
pub fn late_request_error() -> BrokerError {
    let text = "this node was cut off from its cluster; try again on a node that is in service";
    BrokerError::Unsettled(text.into())
}

impl Metadata {
    /// Assigns replicas to the queue of a [`Command::Mirrored`] that `topology` has applied. A
    /// queue that was transient stays on its node, and its other replicas start out of sync.
    pub fn place_mirrored(
        &mut self,
        command: &Command,
        topology: &Topology,
        from: NodeId,
        changes: &mut MetadataChanges,
    ) {
        if let Some(queue) = topology.mirrored_queue_of(command) {
            self.assign_mirrored(queue, from, changes);
        }
    }

    /// Assigns replicas to a mirrored queue that has none. If no data node is up, a draining node
    /// keeps the queue that it has declared, as it would an unmirrored one.
    pub(super) fn assign_mirrored(
        &mut self,
        queue: &QueueMeta,
        from: NodeId,
        changes: &mut MetadataChanges,
    ) {
        if self.queues.contains_key(&queue.id) {
            return;
        }
        let placement = Placement::at_level(queue, self.feature_level);
        let nodes = self.initial_nodes(queue.id, &placement, from);
        let can_lead = self.node(from).is_some_and(|it| it.role == NodeRole::Data && it.is_live());
        match self.live_home(queue.id).or_else(|| (nodes.is_empty() && can_lead).then_some(from)) {
            Some(home) => {
                self.assign(queue.id, &[home], placement, changes);
                self.converge(queue.id, changes);
            }
            None => {
                self.assign(queue.id, &nodes, placement, changes);
                self.note_missing_mirrors(queue.id);
            }
        }
    }

    /// Returns the non-durable queues that the applied `command` has left without a leader. The
    /// caller deletes them before it applies the next command.
    #[must_use]
    pub fn lost_queues(
        &self,
        command: &ClusterCommand,
        topology: &Topology,
    ) -> Vec<Arc<QueueMeta>> {
        if !matches!(command, ClusterCommand::Register { .. } | ClusterCommand::Fence { .. }) {
            return Vec::new();
        }
        let is_lost = |id| self.queue(id).is_none_or(|assignment| assignment.leader.is_none());
        topology.mirrored_queues().filter(|queue| is_lost(queue.id)).cloned().collect()
    }

    /// Returns whether `command` commits a transient queue whose node has been fenced or restarted
    /// since. Its name may have been used again.
    pub(crate) fn is_late_conversion(&self, command: &Command) -> bool {
        command.mirrored().flatten().is_some_and(|queue| self.live_home(queue).is_none())
    }

    /// Returns whether `command` comes from a fenced node and could undo what clients have done on
    /// the others, from feature level 4 on. A declare would replace a non-durable queue.
    pub(crate) fn is_late_request(&self, command: &Command, from: NodeId) -> bool {
        let is_declare = matches!(command.inner(), Command::DeclareQueue(_));
        let is_addition = matches!(command.inner(), Command::DeclareExchange(_) | Command::Bind(_));
        self.feature_level >= FeatureLevel::V4
            && (is_declare || command.actor().is_some() && !is_addition)
            && self.node(from).is_some_and(|node| !node.is_live())
    }

    /// Keeps the stored data of a restarted node from sustaining a non-durable queue. Call it
    /// before `command` is applied, which holds the elections.
    pub(super) fn discount_restarted_replicas(
        &mut self,
        command: &ClusterCommand,
        topology: &Topology,
        changes: &mut MetadataChanges,
    ) {
        match *command {
            ClusterCommand::Register { node, .. } => {
                for queue in topology.mirrored_queues() {
                    self.update_assignment(queue.id, changes, |assignment, _| {
                        assignment.lose_sync(node);
                        if let Some(replica) = assignment.replica_mut(node) {
                            replica.member = false;
                        }
                    });
                }
            }
            ClusterCommand::Fence { node, incarnation, .. }
                if self.node(node).is_some_and(|it| it.incarnation == incarnation) =>
            {
                for queue in topology.mirrored_queues() {
                    self.drop_unpromotable(queue.id, node, changes);
                }
            }
            _ => {}
        }
    }

    /// Drops the followers of a failing leader if none has been in sync since its node started, so
    /// that no policy promotes one. With manual sync they may hold the newer messages, and stay.
    fn drop_unpromotable(&mut self, queue: QueueId, leader: NodeId, changes: &mut MetadataChanges) {
        let is_hopeless = self.queue(queue).is_some_and(|assignment| {
            assignment.is_led_by(leader)
                && assignment.placement.sync == SyncMode::Copy
                && assignment.replicas.iter().all(|it| it.node == leader || !it.member)
        });
        if is_hopeless {
            self.update_assignment(queue, changes, |assignment, _| {
                assignment.replicas.retain(|replica| replica.node == leader);
            });
        }
    }

    /// Returns the node whose current process created a transient queue, unless it is down.
    fn live_home(&self, queue: QueueId) -> Option<NodeId> {
        let mut live = self.nodes().filter(|(_, node)| node.is_live());
        live.find(|(_, node)| queue.is_from_boot(node.incarnation.0)).map(|(id, _)| id)
    }
}
