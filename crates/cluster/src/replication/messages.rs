//! The messages between the replicas of one queue. They are postcard-encoded: never reorder
//! variants or fields.

use super::log::Entry;
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::shared_bytes;
use leveret_model::{OpIndex, QueueId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// For each priority, the position up to which a follower already has the queue's remaining
/// messages.
pub type RetainedPositions = Vec<(u8, u64)>;

/// A message between two replicas of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaMessage {
    /// Log entries from the leader.
    Append(Append),
    /// A follower's progress.
    Ack(Ack),
    /// A follower's rejection of entries that do not match its log.
    Conflict(Conflict),
    /// A rejection of a message from an old epoch.
    Stale(StaleEpoch),
    /// A snapshot part from the leader.
    Part(SnapshotPart),
    /// A follower's acknowledgement of snapshot parts.
    PartAck(SnapshotAck),
}

/// Log entries from the leader to one follower, like Raft's `AppendEntries`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Append {
    /// The queue.
    pub queue: QueueId,
    /// The id of the receiving replica.
    pub rid: ReplicaId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// The position just before the entries.
    pub prev: Position,
    /// The entries; may be empty.
    pub entries: Vec<Entry>,
    /// The leader's commit index.
    pub commit: OpIndex,
}

/// A follower's progress in one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// The queue.
    pub queue: QueueId,
    /// The follower's node.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The replica id.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// The follower's log matches the leader's up to this index.
    pub received: OpIndex,
    /// The matching log is fsynced up to this index.
    pub durable: OpIndex,
    /// With manual sync, the follower lacks the effects of the ops up to this index; 0 for a
    /// complete replica.
    pub lacks_upto: OpIndex,
    /// The follower's commit index.
    pub commit: OpIndex,
}

/// A follower's log does not contain the `prev` position of an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Conflict {
    /// The queue.
    pub queue: QueueId,
    /// The follower's node.
    pub node: NodeId,
    /// The replica id.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// The `prev` position of the rejected message.
    pub prev: Position,
    /// The follower's last entry whose epoch is not above that of `prev`.
    pub end: Position,
}

/// Tells a leader that it has been deposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StaleEpoch {
    /// The queue.
    pub queue: QueueId,
    /// The highest epoch that the sender has seen.
    pub promised: Epoch,
}

/// One part of a queue snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The queue.
    pub queue: QueueId,
    /// The id of the receiving replica.
    pub rid: ReplicaId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// The config version of the leader's assignment.
    pub cfg: ConfigVersion,
    /// The last entry that the snapshot includes.
    pub at: Position,
    /// The part number, from 0.
    pub part: u32,
    /// Whether this is the last part.
    pub last: bool,
    /// Manual sync: the part is empty, and the follower's log starts at `at` without the older
    /// messages.
    pub natural: bool,
    /// In the last part, the committed publishes of each producer, in the form of
    /// [`PublishSet::flatten`](super::PublishSet::flatten).
    pub sessions: Vec<(ProducerId, u64)>,
    /// The encoded [`SnapshotPayload`](super::stored::SnapshotPayload), which is opaque to the
    /// replica.
    #[serde(with = "shared_bytes")]
    pub state: Arc<[u8]>,
}

/// A follower's acknowledgement of snapshot parts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotAck {
    /// The queue.
    pub queue: QueueId,
    /// The follower's node.
    pub node: NodeId,
    /// The replica id.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// The position of the snapshot.
    pub at: Position,
    /// The number of the next part that the follower expects.
    pub next: u32,
    /// The messages that the follower already has. Its queue fills this in for the first part.
    pub has: RetainedPositions,
}

impl ReplicaMessage {
    /// Returns the queue that the message belongs to.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        match self {
            Self::Append(it) => it.queue,
            Self::Ack(it) => it.queue,
            Self::Conflict(it) => it.queue,
            Self::Stale(it) => it.queue,
            Self::Part(it) => it.queue,
            Self::PartAck(it) => it.queue,
        }
    }

    /// Returns the approximate size of the entries or snapshot data, in bytes.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Append(it) => it.entries.iter().map(Entry::byte_len).sum(),
            Self::Part(it) => it.state.len(),
            Self::Ack(_) | Self::Conflict(_) | Self::Stale(_) | Self::PartAck(_) => 0,
        }
    }
}
