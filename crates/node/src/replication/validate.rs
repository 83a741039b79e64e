//! Keeps data that this build cannot decode out of a follower's log.
//!
//! Entries and snapshot parts are decoded on arrival. An unreadable one is neither stored nor
//! acknowledged, so the leader sees a follower that makes no progress and removes it from the ISR.
//! The follower rejoins only through data that it can read.

use leveret_cluster::ids::NodeId;
use leveret_cluster::replication::stored::SnapshotPayload;
use leveret_cluster::replication::{ReplicaMessage, SnapshotPart};
use leveret_engine::queue::storage::checkpoint::{check_chunk, check_state};
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

use crate::state::{IdMap, QueueCell, decode_entry_ops};

/// How long a follower ignores its leader after an unreadable message, in milliseconds. Responding
/// to the later messages would make the leader resend at once, in a loop. The pause also limits the
/// rate of the log line.
const SUSPENDED_MS: u64 = 5_000;

/// The followers on this node that ignore their leaders, and until when.
#[derive(Default)]
pub(super) struct SuspendedFollowers(Mutex<IdMap<QueueId, Timestamp>>);

impl SuspendedFollowers {
    /// Returns whether the replica of `cell` may process a message. The caller must not hold the
    /// queue's lock.
    pub(super) fn admits(
        &self,
        cell: &QueueCell,
        from: NodeId,
        message: &ReplicaMessage,
        now: Timestamp,
    ) -> bool {
        if !matches!(message, ReplicaMessage::Append(_) | ReplicaMessage::Part(_)) {
            return true;
        }
        if self.0.lock().get(&cell.id).is_some_and(|until| now < *until) {
            return false;
        }
        let Err(error) = check(message) else { return true };
        {
            let mut suspended = self.0.lock();
            suspended.retain(|_, until| now < *until);
            suspended.insert(cell.id, now.plus(SUSPENDED_MS));
        }
        let queue = cell.queue.lock();
        tracing::error!(
            vhost = %queue.vhost(), queue = %queue.name(), leader = %from, %error,
            "cannot decode replication data, so this replica stays out of sync; check that the \
             nodes run compatible versions"
        );
        false
    }
}

fn check(message: &ReplicaMessage) -> Result<(), Box<dyn std::error::Error>> {
    match message {
        ReplicaMessage::Append(append) => {
            append.entries.iter().try_for_each(|entry| decode_entry_ops(entry).map(drop))?;
        }
        // The only part of a manual sync has no content.
        ReplicaMessage::Part(SnapshotPart { natural: true, state, .. }) if state.is_empty() => {}
        ReplicaMessage::Part(part) => match (SnapshotPayload::read(&part.state)?, part.last) {
            (SnapshotPayload::State(state), true) => check_state(&state)?,
            (SnapshotPayload::Chunk(chunk), false) => check_chunk(&chunk.data)?,
            (SnapshotPayload::Begins | SnapshotPayload::Gone, false) => {}
            _ => return Err("a snapshot must end with the queue's state".into()),
        },
        ReplicaMessage::Ack(_)
        | ReplicaMessage::Conflict(_)
        | ReplicaMessage::Stale(_)
        | ReplicaMessage::PartAck(_) => {}
    }
    Ok(())
}
