//! The two ends of measuring a copy: the follower's query and the leader's estimate.

use leveret_cluster::metadata::{ReplicaAssignment, ReplicaRole, SyncMode};
use leveret_cluster::replication::{Replica, RetainedPositions};
use leveret_cluster::wire::Sizing;
use leveret_engine::{OpIndex, Queue, QueueId};

/// The space that a stored message is assumed to take besides its counted bytes.
const MESSAGE_OVERHEAD_BYTES: u64 = 64;

/// Describes the data of a follower whose assignment is `own`.
pub(super) fn query(
    id: QueueId,
    queue: &Queue,
    replica: &Replica,
    own: ReplicaAssignment,
) -> Sizing {
    let end = Some(replica.log().end().index);
    match own.role {
        _ if replica.replica_id() != own.rid => {
            Sizing::Query { queue: id, end: Some(OpIndex(0)), has: Vec::new() }
        }
        ReplicaRole::Learner(SyncMode::Copy) if replica.lacks_upto() > OpIndex(0) => {
            Sizing::Query { queue: id, end: None, has: Vec::new() }
        }
        _ => Sizing::Query { queue: id, end, has: queue.next_positions() },
    }
}

/// Returns the size of the leader's entries after `end`, or `None` if some are compacted.
pub(super) fn entry_bytes(leader: &Replica, end: Option<OpIndex>) -> Option<u64> {
    let log = leader.log();
    let end = end.filter(|end| *end >= log.base().index)?;
    Some(log.bytes_between(end, log.end().index) as u64)
}

/// Estimates the size of a snapshot without the messages in `has`, from the mean message size.
pub(super) fn snapshot_bytes(queue: &Queue, has: &RetainedPositions) -> u64 {
    let mut n_live = 0;
    let mut n_lacking = 0;
    for (priority, ranges, _) in queue.live_ranges() {
        let known = has.iter().find(|(own, _)| *own == priority).map_or(0, |(_, end)| *end);
        for range in ranges {
            n_live += u64::from(range.n);
            n_lacking += range.end().index().saturating_sub(known).min(u64::from(range.n));
        }
    }
    let counts = queue.counts();
    // The unacked messages of a stream are among its ready ones.
    let unacked_bytes = if queue.is_stream() { 0 } else { counts.unacked_bytes };
    let bytes = counts.ready_bytes + unacked_bytes + counts.dead_bytes + counts.delayed_bytes;
    n_lacking.saturating_mul(bytes / n_live.max(1) + MESSAGE_OVERHEAD_BYTES)
}
