//! Primary-backup replication of one queue's log, without IO.
//!
//! The queue's leader sends log entries to its followers. An entry is committed once every in-sync
//! replica (ISR) has it on disk. The leader and the ISR are decided only through Raft, in
//! [`crate::metadata`]. So an epoch has at most one leader, and an out-of-sync
//! replica is promoted only by policy or by an operator.
//!
//! - [`Replica`] is the state machine of one replica, as leader or follower. It takes inputs and
//!   the time, and returns [`Effects`].
//! - [`OpLog`] is its log, and [`ReplicaMessage`] is the protocol between replicas.
//! - [`ProducerState`] deduplicates publishes that are resent after a failover.
//! - [`stored`] has the disk formats.
//!
//! The safety rules R1 to R16 are cited where they are enforced, and
//! `docs/internals/replication.md` lists them. Tests break the rules one at a time
//! ([`crate::bugs`]) and check that the violation is detected.

mod backlog;
mod candidacy;
mod effects;
mod follower;
mod isr_change;
mod leader;
mod log;
mod manual_sync;
mod messages;
mod pace;
mod producers;
mod progress;
mod replica;
mod status;
pub mod stored;

pub use crate::renamed::replication::*;
#[doc(hidden)]
pub use backlog::{Awaited, BACKLOG_WAIT_MAX_MS, Backlog};
pub use effects::{Effects, FatalError, NextPart, ReplicaEvent, SnapshotRead, Write, WriteKind};
pub use log::{Entry, OpBytes, OpLog, Payload, PublishRange, WriteTicket};
pub use messages::{
    Ack, Append, Conflict, ReplicaMessage, RetainedPositions, SnapshotAck, SnapshotPart, StaleEpoch,
};
#[doc(hidden)]
pub use pace::PeerPace;
pub use producers::{Duplicates, ProducerState, PublishSet, SequenceGap};
pub use progress::{APPEND_BYTES_MAX, ISR_LAG_MS, RESEND_AFTER_MS, WINDOW_ENTRIES_MAX};
pub use replica::{NotLeader, RecoveredReplica, Replica};
pub use status::{FollowerStatus, ReplicaStatus};

#[cfg(test)]
mod tests;
