//! Adds the replicas that quorum queues and streams lack, a limited number per node at a time.
//! Below feature level 3 it also starts the sync of mirrors that replace an in-sync replica.

use std::collections::{BTreeMap, BTreeSet};

use leveret_model::QueueId;

use crate::bugs::Regression;
use crate::ids::{NodeId, ReplicaId};
use crate::limits::Limits;
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata, NodeInfo, ReplicaRole, SyncMode};

/// The part of the Raft leader's controller that restores replica counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Restorer {
    /// The additions of the last round. One that is not applied yet is repeated for the same node,
    /// because a second choice would give the queue a replica too many.
    proposed: BTreeMap<QueueId, NodeId>,
    /// The out-of-sync replicas that have been seen with automatic sync. If one has manual sync
    /// again, an operator has cancelled the copy.
    copying: BTreeSet<ReplicaId>,
}

/// A node's replicas, including those that this round adds.
#[derive(Clone, Copy, Default)]
struct Load {
    n_replicas: u64,
    n_copying: usize,
}

impl Restorer {
    /// Returns the commands that copy the mirrors which replace an in-sync replica. From feature
    /// level 3 on, the metadata does that itself.
    pub(super) fn syncs(&mut self, metadata: &Metadata) -> Vec<ClusterCommand> {
        let earlier = std::mem::take(&mut self.copying);
        let mut commands = Vec::new();
        if metadata.feature_level() >= FeatureLevel::V3 {
            return commands;
        }
        for (queue, assignment) in metadata.queues() {
            for replica in assignment.replicas.iter().filter(|replica| !replica.is_in_sync()) {
                let is_copied = replica.role == ReplicaRole::Learner(SyncMode::Copy);
                if is_copied || earlier.contains(&replica.rid) {
                    self.copying.insert(replica.rid);
                }
            }
            let restored = metadata.mirrors_to_restore(queue, assignment);
            let mut replicas = restored.iter().filter_map(|node| assignment.replica(*node));
            if replicas.any(|replica| !earlier.contains(&replica.rid)) {
                commands.push(ClusterCommand::SetSync { queue, mode: SyncMode::Copy });
            }
        }
        commands
    }

    /// Returns the additions to commit now, at most one per queue.
    pub(super) fn additions(&mut self, metadata: &Metadata) -> Vec<ClusterCommand> {
        if Regression::ReplicasStayLost.is_planted() {
            return Vec::new();
        }
        let earlier = std::mem::take(&mut self.proposed);
        // Only a leader can fill a new replica.
        let mut short = Vec::from_iter(
            metadata.restorable_queues().filter(|(_, queue)| queue.leader.is_some()),
        );
        if short.is_empty() {
            return Vec::new();
        }
        short.sort_by_key(|(id, queue)| (!earlier.contains_key(id), queue.in_sync().count()));
        let mut loads = loads(metadata);
        let copies_max = Limits::get().copies_per_node;
        for (id, queue) in short {
            let free = metadata.free_nodes(queue).filter(|node| loads[node].n_copying < copies_max);
            let rank = |node: &NodeId| {
                let is_new_choice = earlier.get(&id) != Some(node);
                (is_new_choice, metadata.is_short_of_room(*node), loads[node].n_replicas)
            };
            if let Some(node) = free.min_by_key(rank) {
                let load = loads.entry(node).or_default();
                (load.n_replicas, load.n_copying) = (load.n_replicas + 1, load.n_copying + 1);
                self.proposed.insert(id, node);
            }
        }
        let add = |(&queue, &node)| ClusterCommand::AddReplica { queue, node };
        self.proposed.iter().map(add).collect()
    }
}

/// Returns the load of every node. A copy that lacks a leader or disk space takes no place.
fn loads(metadata: &Metadata) -> BTreeMap<NodeId, Load> {
    let load =
        |(id, it): (NodeId, &NodeInfo)| (id, Load { n_replicas: it.n_replicas, n_copying: 0 });
    let mut loads: BTreeMap<_, _> = metadata.nodes().map(load).collect();
    for (_, queue) in metadata.queues().filter(|(_, queue)| queue.leader.is_some()) {
        let copies = queue.replicas.iter().filter(|replica| replica.is_first_copy());
        for replica in copies.filter(|replica| metadata.needed_room(replica).is_none()) {
            loads.entry(replica.node).or_default().n_copying += 1;
        }
    }
    loads
}
