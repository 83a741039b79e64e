//! What a copy of a queue wants done: writes, messages, changes of the agreed state, and what its queue is to know. And
//! the messages between copies. All of it values; somebody else does it.

use super::log::{Entry, WriteTicket};
use super::messages::{ReplicaMessage, RetainedPositions, SnapshotPart};
use crate::ids::{Epoch, NodeId, Position, ProducerId, ReplicaId};
use crate::metadata::IsrChange;
use leveret_engine::{OpIndex, QueueId};

/// What is to be done, each list in its order.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    /// To the disk. When one is on the platter, and so all before it, `Replica::written` is due.
    pub writes: Vec<Write>,
    /// To other nodes. They may be lost; they must not be read in another order than they were sent in.
    pub sends: Vec<(NodeId, ReplicaMessage)>,
    /// To be agreed on. They may be lost.
    pub alterations: Vec<IsrChange>,
    /// Parts of a copy that a mirror needs.
    pub supplies: Vec<SnapshotRead>,
    /// What the queue is to know.
    pub happened: Vec<ReplicaEvent>,
    /// The node has to end: going on would lose what was confirmed.
    pub fatal: Option<FatalError>,
}

/// One write to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Its ticket.
    pub ticket: WriteTicket,
    /// What to write.
    pub what: WriteKind,
}

/// What to write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// Entries that follow one another.
    Append {
        /// The index of the first.
        first: OpIndex,
        /// The entries.
        entries: Vec<Entry>,
    },
    /// Nothing from this entry on counts any more.
    Truncate {
        /// The first that does not.
        first: OpIndex,
    },
    /// What was received part by part replaces all that was there.
    Replace {
        /// The last entry that is in it.
        base: Position,
    },
}

/// A part of a copy that has to be read from the queue and the store: answered by `Replica::supply`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRead {
    /// For whom.
    pub node: NodeId,
    /// The state of the queue after this entry.
    pub at: Position,
    /// The number of the part, from 0 on.
    pub part: u32,
    /// What need not be sent.
    pub has: RetainedPositions,
}

/// What the queue of this copy is to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// This copy leads from now on. Ops are taken from `next` on.
    Leads {
        /// The epoch.
        epoch: Epoch,
        /// The index of the next op.
        next: OpIndex,
    },
    /// This copy leads no more.
    Deposed,
    /// All copies in sync have received the ops up to here: they may be delivered.
    Visible(OpIndex),
    /// The ops up to here are final.
    Committed(OpIndex),
    /// These publishes are safe: on the disks of all copies in sync.
    Confirmed {
        /// Whose.
        session: ProducerId,
        /// The first.
        first: u64,
        /// How many.
        n: u32,
    },
    /// Too few copies are in sync for anything to be committed, but more is [final](super::Replica::final_upto).
    Final,
    /// A part of a copy arrived, to be kept aside until [`WriteWhat::Replace`].
    Received(SnapshotPart),
    /// What this copy holds belongs to a history that was given up (rule R13): it is kept aside, not deleted, and the
    /// copy begins again.
    Quarantined {
        /// The life of the copy that ended.
        rid: ReplicaId,
    },
}

/// What follows a part of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextPart {
    /// The next one, unless too many bytes are on their way.
    AtOnce,
    /// The next one, when the mirror has this one: a batch ends with it.
    // rabbitmq: ha-sync-batch-size
    OnArrival,
    /// None: the copy is complete.
    Nothing,
}

/// Why a node has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// A leader wants to cut off what is committed here.
    #[error(
        "queue {queue}: the leader of epoch {epoch} has another entry {index:?} than the one that is committed here"
    )]
    CommittedEntryDiffers {
        /// The queue.
        queue: QueueId,
        /// The leader's epoch.
        epoch: Epoch,
        /// The entry.
        index: OpIndex,
    },
    /// An entry of the replica's log cannot be decoded, although every entry is checked on arrival and at recovery.
    #[error("queue {queue}: an entry of its replication log cannot be decoded")]
    UnreadableEntry {
        /// The queue.
        queue: QueueId,
    },
}
