//! The messages between the replicas of one queue. They are postcard-encoded: never reorder
//! variants or fields.

use super::log::Entry;
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::shared_bytes;
use leveret_engine::{OpIndex, QueueId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Up to which position of each priority a mirror has whatever is left of a queue.
pub type RetainedPositions = Vec<(u8, u64)>;

/// What copies of a queue tell each other.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaMessage {
    /// Entries, from the leader.
    Append(Append),
    /// How far a mirror is.
    Ack(Ack),
    /// A mirror does not have what is before the entries.
    Conflict(Conflict),
    /// The receiver knows of a later epoch than the sender.
    Stale(StaleEpoch),
    /// A part of a copy, from the leader.
    Part(SnapshotPart),
    /// A part of a copy has arrived.
    PartAck(SnapshotAck),
}

/// Entries, from the leader to one mirror.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Append {
    /// Which queue.
    pub queue: QueueId,
    /// The life of the copy that is addressed.
    pub rid: ReplicaId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// What is before the entries.
    pub prev: Position,
    /// The entries; there may be none.
    pub entries: Vec<Entry>,
    /// How far the leader has committed.
    pub commit: OpIndex,
}

/// How far a mirror is in an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// Which queue.
    pub queue: QueueId,
    /// The mirror's node.
    pub node: NodeId,
    /// Its start.
    pub incarnation: Incarnation,
    /// The life of the copy.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// Up to here it has what the leader has.
    pub received: OpIndex,
    /// Up to here it has that on disk.
    pub durable: OpIndex,
    /// It has nothing of what ops up to here have done; 0 is a whole copy.
    pub lacks_upto: OpIndex,
    /// Up to here it knows to be committed.
    pub commit: OpIndex,
}

/// A mirror does not have the entry before those it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Conflict {
    /// Which queue.
    pub queue: QueueId,
    /// The mirror's node.
    pub node: NodeId,
    /// The life of the copy.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// What it was asked for.
    pub prev: Position,
    /// The last entry it has that is not of a later epoch than that.
    pub end: Position,
}

/// A leader hears that it was deposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StaleEpoch {
    /// Which queue.
    pub queue: QueueId,
    /// The epoch that the receiver knows of.
    pub promised: Epoch,
}

/// A part of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// Which queue.
    pub queue: QueueId,
    /// The life of the copy that is addressed.
    pub rid: ReplicaId,
    /// The leader's epoch.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// The record of the queue that it knows.
    pub cfg: ConfigVersion,
    /// The state of the queue after this entry.
    pub at: Position,
    /// The number of the part, from 0 on.
    pub part: u32,
    /// Whether it is the last.
    pub last: bool,
    /// Whether the copy begins here, without what is older.
    pub natural: bool,
    /// The committed publishes of each session, as [`Numbers::written`](super::Numbers::written) has them; with the last
    /// part.
    pub sessions: Vec<(ProducerId, u64)>,
    /// What the store and the queue make of it.
    #[serde(with = "shared_bytes")]
    pub state: Arc<[u8]>,
}

/// A part of a copy has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotAck {
    /// Which queue.
    pub queue: QueueId,
    /// The mirror's node.
    pub node: NodeId,
    /// The life of the copy.
    pub rid: ReplicaId,
    /// The epoch.
    pub epoch: Epoch,
    /// The state that is copied.
    pub at: Position,
    /// The number of the next part.
    pub next: u32,
    /// What need not be sent; with the answer to the first part. The mirror's queue knows it.
    pub has: RetainedPositions,
}

impl ReplicaMessage {
    /// Which queue it is about.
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

    /// Bytes of entries or of a copy that it carries, about.
    #[must_use]
    pub fn byte_len(&self) -> usize {
        match self {
            Self::Append(it) => it.entries.iter().map(Entry::byte_len).sum(),
            Self::Part(it) => it.state.len(),
            Self::Ack(_) | Self::Conflict(_) | Self::Stale(_) | Self::PartAck(_) => 0,
        }
    }
}
