//! The handling of a damaged chunk below feature level 3, where no replica can be asked for it.
//!
//! Nothing shows that another replica is whole, so none is discarded. A leader that needs the chunk
//! passes the leadership on instead, and each replica in turn delivers the messages that it has.

use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, Metadata, ReplicaAssignment};
use leveret_engine::QueueId;

/// How long a leader waits for a damaged chunk before it hands over, in milliseconds. It exceeds a
/// new leader's wait for the old one's lease, so that each delivers the messages before the chunk.
const HANDOVER_AFTER_MS: u64 = 4_000;

/// Returns whether another replica may have the messages of the leader's damaged chunk. `lacking`
/// lists the followers whose snapshots wait for that chunk; a former member has its old copy too.
pub(crate) fn may_have_chunk(replica: &ReplicaAssignment, lacking: &[NodeId]) -> bool {
    replica.member || !lacking.contains(&replica.node)
}

/// Returns the transfer to the next live in-sync replica, if the leader has waited long enough.
pub(crate) fn handover(
    metadata: &Metadata,
    queue: QueueId,
    leader: NodeId,
    blocked_ms: u64,
) -> Option<ClusterCommand> {
    if blocked_ms < HANDOVER_AFTER_MS {
        return None;
    }
    let assignment = metadata.queue(queue)?;
    let later = assignment.in_sync().skip_while(|node| *node != leader);
    let mut in_turn = later.chain(assignment.in_sync());
    let to = in_turn.find(|node| *node != leader && metadata.is_live(*node))?;
    Some(ClusterCommand::Transfer { queue, to, epoch: assignment.epoch, stopped: false })
}
