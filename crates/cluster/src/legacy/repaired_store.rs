//! Discards the replicas of a repaired store below feature level 2, where a registration leaves
//! them their ids. The node reports them as corrupt before it registers, so that a crash in between
//! cannot make them pass for complete.

use crate::ids::{DataDirId, NodeId};
use crate::metadata::{ClusterCommand, FeatureLevel, Metadata};

/// The next step of a node that is about to register.
#[derive(Debug, PartialEq)]
pub(crate) enum Preparation {
    /// Commit these commands, if there are any, and register once all have succeeded.
    Discard(Vec<ClusterCommand>),
    /// Wait: this node has the complete replica of a queue, and is down.
    Await(NodeId),
}

/// Decides what `node` does before it registers with `store`, which has `durable` group commits.
pub(crate) fn prepare(
    metadata: &Metadata,
    node: NodeId,
    (store, durable): (DataDirId, u64),
) -> Preparation {
    let known = metadata.node(node).and_then(|node| node.store);
    let may_have_holes = known.is_some_and(|known| known != store) && durable > 0;
    let mut commands = Vec::new();
    if may_have_holes && metadata.feature_level() < FeatureLevel::V2 {
        for (queue, assignment) in metadata.queues() {
            let Some(replica) = assignment.replica(node) else { continue };
            if metadata.can_spare(queue, node) {
                commands.push(ClusterCommand::Damaged { queue, node, rid: replica.rid });
            } else if let Some(other) = assignment.complete().find(|other| *other != node) {
                return Preparation::Await(other);
            }
        }
    }
    Preparation::Discard(commands)
}
