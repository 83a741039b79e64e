//! How a queue is kept on several nodes, without IO: what the nodes agree on, and what the copies of one queue say to
//! each other.
//!
//! Data goes from the leader of a queue to its mirrors; *who* leads and which copies are in sync is decided only by the
//! state that all nodes agree on ([`Metadata`]). So no two nodes ever lead at the same time, and a copy that is out of
//! date is never promoted unless the policy says so.
//!
//! - [`Metadata`] is the agreed part: nodes and, for every replicated queue, its leader, epoch, copies and which of them
//!   are in sync. It changes by [`ClusterCommand`]s alone and stands beside the topology in one state machine: a
//!   command of the topology is applied first, and what it changed of queues follows here
//!   ([`Metadata::follow`]).
//! - [`Replica`] is one copy of one queue on this node: the log of its ops, as leader or as mirror.
//! - [`Lease`] and [`Controller`] tell who is alive: a node from its own side, and the node that leads the agreement
//!   about all others.
//! - [`stored`] has the bytes of what a disk keeps of a copy.
//! - [`wire`] has the bytes of what nodes send each other.
//!
//! Everything takes `now` and inputs and gives effects. The rules that make it safe are named where they are kept, from
//! R1 to R14; `docs/decisions/009-replication.md` lists them. Tests break them one at a time and see a message lost.

mod effects;
mod follower;
mod leader;
mod log;
mod messages;
mod producers;
mod progress;
mod replica;
pub mod stored;

pub use crate::renamed::replication::*;
pub use effects::{Effects, FatalError, NextPart, ReplicaEvent, SnapshotRead, Write, WriteKind};
pub use log::{Entry, OpBytes, OpLog, Payload, PublishRange, WriteTicket};
pub use messages::{
    Ack, Append, Conflict, ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart, StaleEpoch,
};
pub use producers::{Duplicates, ProducerState, PublishSet, SequenceGap};
pub use progress::{APPEND_BYTES_MAX, RESEND_AFTER_MS, WINDOW_ENTRIES_MAX};
pub use replica::{ISR_LAG_MS, NotLeader, RecoveredReplica, Replica};

#[cfg(test)]
mod tests;
