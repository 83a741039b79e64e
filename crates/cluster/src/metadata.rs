//! What the nodes of a cluster agree on besides the topology: the nodes themselves, and for every durable queue its
//! leader, its epoch, its copies and which of them are in sync. Deterministic: the same commands in the same order give
//! the same state.
//!
//! It stands beside the [`Topology`](leveret_engine::Topology) and not in it, since the engine knows nothing of nodes: one
//! agreed command goes to one of the two, and what a command of the topology changed of queues is told here
//! ([`Metadata::follow`]) before anything else is applied. Everything that makes a change valid is looked at when it is
//! applied, whatever was looked at when it was proposed.
//!
//! A node that is alone has no nodes in here and no records: it leads all its queues.

mod command;
mod elections;
mod level;
mod nodes;
mod placement;
mod records;
mod replicas;

use crate::ids::{Incarnation, NodeId, ReplicaId};
use leveret_engine::command::Change;
use leveret_engine::{QueueId, QueueMeta, Topology};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub use command::{
    ClusterCommand, ClusterReply, IsrChange, MetadataChanges, MetadataError, MetadataEvent,
    TimedEvent,
};
pub use level::FeatureLevel;
pub use placement::{HaMode, LeaderLocator, Placement, PromotionPolicy, sync_batch_size};
pub use records::{
    Handover, LeaderRef, NodeInfo, NodeRole, NodeState, QueueAssignment, ReplicaAssignment,
    ReplicaRole, SyncMode,
};

/// Nodes of a cluster, at most. Every node sends to every other one, and placement looks at all of them.
pub const NODES_MAX: usize = 64;

/// Copies of one queue, at most: each confirm waits for all of them.
pub const REPLICAS_MAX: usize = 16;

/// The agreed state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Metadata {
    nodes: BTreeMap<NodeId, NodeInfo>,
    /// Shared with the copies of the queues here.
    queues: BTreeMap<QueueId, Arc<QueueAssignment>>,
    last_node: NodeId,
    last_incarnation: Incarnation,
    last_replica: ReplicaId,
    /// The serialised form of this type is that of 0.1.0; a snapshot stores the level separately.
    #[serde(skip)]
    feature_level: FeatureLevel,
}

impl Metadata {
    /// A node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        self.nodes.get(&id)
    }

    /// Whether a node was here and is no more.
    #[must_use]
    pub fn is_forgotten(&self, id: NodeId) -> bool {
        id <= self.last_node && !self.nodes.contains_key(&id)
    }

    /// A node by its name.
    #[must_use]
    pub fn node_named(&self, name: &str) -> Option<(NodeId, &NodeInfo)> {
        self.nodes().find(|(_, node)| &*node.name == name)
    }

    /// All nodes.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeInfo)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// The record of a queue; none if the node is alone or the queue is nobody else's business.
    #[must_use]
    pub fn queue(&self, id: QueueId) -> Option<&Arc<QueueAssignment>> {
        self.queues.get(&id)
    }

    /// The records of all queues.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &QueueAssignment)> {
        self.queues.iter().map(|(id, queue)| (*id, &**queue))
    }

    /// Whether a node is there and heard of.
    #[must_use]
    pub fn is_live(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(NodeInfo::is_live)
    }

    /// Applies an agreed command. What it changed is added to `changes`.
    ///
    /// # Errors
    /// [`Refusal`] when it does not fit what the commands before it have made; then nothing has changed.
    pub fn apply(
        &mut self,
        command: &ClusterCommand,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        use ClusterCommand as C;
        match command {
            C::AddNode { name, addresses, role } => self.add_node(name, addresses, *role, changes),
            C::Register { node, store, durable } => self.register(*node, *store, *durable, changes),
            C::NoteDurable { node, incarnation, durable } => {
                self.note_durable(*node, *incarnation, *durable)
            }
            C::Fence { node, incarnation, lease_over } => {
                let handover = if *lease_over { Handover::Settled } else { Handover::LeaseMayRun };
                self.fence(*node, *incarnation, handover, changes)
            }
            C::Unfence { node, incarnation } => self.unfence(*node, *incarnation, changes),
            C::Drain { node } => self.drain(*node, changes),
            C::Replace { node } => self.replace(*node, changes),
            C::Forget { node } => self.forget(*node, changes),
            C::Alter(alteration) => self.apply_isr_change(alteration, changes),
            C::Transfer { queue, to, epoch, stopped } => {
                let handover = if *stopped { Handover::Settled } else { Handover::LeaseMayRun };
                self.transfer(*queue, *to, *epoch, handover, changes)
            }
            C::SetSync { queue, mode } => self.set_sync(*queue, *mode, changes),
            C::AddReplica { queue, node } => self.add_replica(*queue, *node, changes),
            C::DropReplica { queue, node } => self.drop_replica(*queue, *node, changes),
            C::PromoteStale { queue, node } => self.promote_stale(*queue, *node, changes),
            C::Damaged { queue, node, rid } => {
                self.replace_corrupt_replica(*queue, *node, *rid, changes)
            }
            C::NoteLog { .. } => Ok(ClusterReply::Done),
            C::RaiseFeatureLevel { level, members } => self.raise_feature_level(*level, members),
        }
    }

    /// Applies an agreed command where the topology is at hand: with the first node that registers, the queues that were
    /// there before there was a cluster get their records.
    ///
    /// # Errors
    /// As [`Metadata::apply`].
    pub fn apply_with_topology(
        &mut self,
        command: &ClusterCommand,
        topology: &Topology,
        changes: &mut MetadataChanges,
    ) -> Result<ClusterReply, MetadataError> {
        let reply = self.apply(command, changes)?;
        if let ClusterCommand::Register { node, .. } = command {
            let vhosts = topology.vhosts();
            let mut queues: Vec<_> = vhosts.flat_map(|vhost| vhost.queues()).collect();
            queues.sort_by_key(|queue| queue.id);
            queues.iter().for_each(|queue| self.queue_added(queue, *node, changes));
        }
        Ok(reply)
    }

    /// Follows what a command of the topology changed: a new queue gets its copies, one under another policy gets others,
    /// one that is gone has none. `from` is the node on which the command was given.
    pub fn apply_topology_changes(
        &mut self,
        of: &[Change],
        from: NodeId,
        changes: &mut MetadataChanges,
    ) {
        if self.nodes.is_empty() {
            return;
        }
        for change in of {
            match change {
                Change::QueueAdded(queue) => self.queue_added(queue, from, changes),
                Change::QueueChanged(queue) => self.queue_changed(queue, changes),
                Change::QueueRemoved(queue) => {
                    if let Some(record) = self.queues.remove(&queue.id) {
                        self.adjust_node_counts(&record, -1);
                        changes.touch(queue.id);
                    }
                }
                _ => {}
            }
        }
    }

    /// Makes a record for a queue that has none: for one that is new, or that was there before its node had a cluster.
    pub fn queue_added(&mut self, queue: &QueueMeta, from: NodeId, changes: &mut MetadataChanges) {
        if !queue.durable || self.queues.contains_key(&queue.id) {
            return;
        }
        let placement = Placement::of(queue);
        let chosen = self.initial_nodes(queue.id, &placement, from);
        let Some((first, _)) = chosen.split_first() else { return };
        let leader = self.leader_ref(*first);
        let replicas = chosen.iter().map(|node| self.initial_replica(*node)).collect();
        let mut record = QueueAssignment::new(leader, replicas, placement);
        record.recount_majority();
        self.adjust_node_counts(&record, 1);
        self.queues.insert(queue.id, Arc::new(record));
        changes.touch(queue.id);
    }

    fn queue_changed(&mut self, queue: &QueueMeta, changes: &mut MetadataChanges) {
        let placement = Placement::of(queue);
        if self.queues.get(&queue.id).is_some_and(|record| record.placement != placement) {
            self.update_assignment(queue.id, changes, |record, _| record.placement = placement);
            self.converge(queue.id, changes);
        }
    }

    fn next_replica(&mut self) -> ReplicaId {
        self.last_replica = self.last_replica.next();
        self.last_replica
    }

    /// The one door through which a record changes: the counts of nodes follow, and `cfg` grows.
    fn update_assignment<R>(
        &mut self,
        queue: QueueId,
        changes: &mut MetadataChanges,
        work: impl FnOnce(&mut QueueAssignment, &mut Self) -> R,
    ) -> Option<R> {
        let before = self.queues.remove(&queue)?;
        let mut record = QueueAssignment::clone(&before);
        let out = work(&mut record, self);
        if record == *before {
            self.queues.insert(queue, before);
            return Some(out);
        }
        record.cfg = before.cfg.next();
        record.recount_majority();
        self.adjust_node_counts(&before, -1);
        self.adjust_node_counts(&record, 1);
        changes.record_events(queue, &before, &record);
        self.queues.insert(queue, Arc::new(record));
        Some(out)
    }

    /// Makes everything outdated that was asked for so far.
    fn bump_config_version(&mut self, queue: QueueId, changes: &mut MetadataChanges) {
        if let Some(record) = self.queues.get_mut(&queue) {
            let record = Arc::make_mut(record);
            record.cfg = record.cfg.next();
            changes.touch(queue);
        }
    }

    /// Counts the copies and leaderships of a record in, or out again.
    fn adjust_node_counts(&mut self, record: &QueueAssignment, by: i64) {
        for replica in &record.replicas {
            if let Some(node) = self.nodes.get_mut(&replica.node) {
                node.n_replicas = node.n_replicas.saturating_add_signed(by);
            }
        }
        if let Some(node) = record.leader.and_then(|leader| self.nodes.get_mut(&leader.node)) {
            node.n_leaders = node.n_leaders.saturating_add_signed(by);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
