//! Moves queue leaders away from the partial partitions that no exclusion resolves.
//!
//! A move is an ordinary transfer to an in-sync replica, so it loses nothing. Each one strictly
//! improves the leader's reach, so the leaders settle while the cuts stay the same.

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::metadata::{ClusterCommand, Metadata, QueueAssignment};

/// The most leaders that move per heartbeat, which keeps the Raft entry small. The others follow
/// with the next heartbeats.
pub(super) const MOVES_MAX: usize = 1_024;

/// Pairs of serving nodes without a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Cuts(pub(super) Vec<[NodeId; 2]>);

impl Cuts {
    fn n_of(&self, node: NodeId) -> usize {
        self.0.iter().filter(|cut| cut.contains(&node)).count()
    }

    /// Ranks a node as the leader of a queue; lower is better. Reaching enough replicas to confirm
    /// matters most, and then reaching the nodes of its clients.
    fn rank(&self, node: NodeId, queue: &QueueAssignment, metadata: &Metadata) -> (bool, usize) {
        let is_cut = |peer| self.0.contains(&[node, peer]) || self.0.contains(&[peer, node]);
        let reached =
            queue.replicas.iter().filter(|it| metadata.is_live(it.node) && !is_cut(it.node));
        (reached.count() < queue.min_in_sync as usize, self.n_of(node))
    }
}

/// Returns the transfers to `fit` nodes that reach more than the current leaders. Only `lasting`
/// cuts count against a leader, but `all` against its successor.
pub(super) fn plan(
    lasting: &Cuts,
    all: &Cuts,
    fit: &BTreeSet<NodeId>,
    metadata: &Metadata,
) -> Vec<ClusterCommand> {
    let transfers = metadata.queues().filter_map(|(id, queue)| {
        let leader = queue.leader.filter(|it| lasting.n_of(it.node) > 0)?.node;
        let current = lasting.rank(leader, queue, metadata);
        let candidates = queue.in_sync().filter(|node| fit.contains(node));
        let ranked = candidates.map(|node| (all.rank(node, queue, metadata), node));
        // The placement would take the leadership back from a replica that it is about to drop.
        let (_, to) = ranked
            .filter(|(rank, node)| *rank < current && metadata.target_nodes(queue).contains(node))
            .min_by_key(|(rank, _)| *rank)?;
        Some(ClusterCommand::Transfer { queue: id, to, epoch: queue.epoch, stopped: false })
    });
    transfers.take(MOVES_MAX).collect()
}
