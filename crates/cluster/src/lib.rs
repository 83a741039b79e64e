//! Clustering for leveret: Raft for metadata, primary-backup replication for queues, and the peer
//! protocol.
//!
//! Every durable topology change is a command that is proposed through
//! [`MetaConsensus`]. [`RaftConsensus`] applies it once a majority of voters has it on disk; a
//! standalone broker is a Raft group of one. Transient changes are applied at once, but callers
//! must always be ready for an asynchronous result.
//!
//! Each module imports only from the rows above it:
//!
//! | Module | Contents | IO |
//! |---|---|---|
//! | [`ids`], [`limits`] | identifiers; budgets and windows | no |
//! | [`bugs`], [`rare`] | fault injection and branch counters for tests | no |
//! | [`metadata`] | members, queue leaders, in-sync replicas (ISR), placement | no |
//! | `admission` | whether a starting or duplicate process may act as a member | no |
//! | [`liveness`] | leases, failure detection and fencing | no |
//! | [`replication`] | the leader and follower state machines of one queue | no |
//! | [`wire`] | frames of the peer protocol | no |
//! | [`transport`] | TCP connections between nodes | network |
//! | `consensus` (exported here) | Raft, on openraft | disk, network |
//!
//! `legacy` converts from and to the formats of earlier feature levels.
//!
//! `docs/internals/replication.md` describes the protocols and lists the safety rules R1 to R16.
//!
//! *Invariant:* this crate does not speak AMQP.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod admission;
pub mod bugs;
mod consensus;
pub mod ids;
mod legacy;
pub mod limits;
pub mod liveness;
pub mod metadata;
pub mod rare;
#[cfg(test)]
mod released;
mod renamed;
pub mod replication;
mod shared_bytes;
pub mod transport;
pub mod wire;

pub use consensus::{
    ApplyResult, ClusterCallback, ClusterCommandError, ClusterResult, JoinError, JoinRequest,
    JoinResponse, LevelBlocker, LocalConsensus, MemberConfig, MetaConsensus, MetadataEntry,
    OpenError, OpenedRaft, ProposalCallback, ProposalResult, RaftConsensus, RaftOptions, RaftState,
    RaftStatus, StateMachine, StateSnapshot, TopologyOutcome, join, stored_member_addresses,
};
#[doc(hidden)]
pub use consensus::{
    DurableState, EntryTimes, Interest, LogCommand, Offer, SnapshotCommands, command_bytes,
    trim_salvaged_log,
};
pub use renamed::root::*;
