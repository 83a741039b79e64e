//! leveret-node: what a broker process is, without its threads.
//!
//! A [`Node`] holds the topology, the queues and the connections. A [`ClientSession`] is one client
//! connection on it. Both are plain functions of their input and of `now`: the server calls them from its
//! tasks, a simulator calls them from its one loop.
//!
//! ```text
//!   bytes in ──► Session::receive ──► pending blocks, pending settles (per queue, no lock)
//!                                          │ end of the batch, or before any other call
//!                                          ▼
//!                                     one lock per queue: publish, settle, take, ...
//!                                          │ Effects
//!                                          ▼
//!   bytes out ◄── Session::run ◄── mailboxes: events, queues that have something for a consumer
//! ```
//!
//! *Invariants:* no thread, no clock, no IO and no randomness of its own. At most one queue lock is held at a
//! time, and never while the topology is locked for writing by the same call.
#![forbid(unsafe_code)]

mod alarms;
mod auth;
mod client;
mod commit;
mod dedup;
mod dispatch;
mod events;
mod executor;
mod metadata;
mod node;
mod proposals;
mod proxy;
mod remote;
mod renamed;
mod replication;
mod routing;
mod state;
mod stats;
#[cfg(test)]
mod testing;
mod views;

pub use auth::BlockingRunner;
pub use client::ClientSession;
pub use commit::{
    Delivered, QuarantinedReplica, Recovered, RecoveryError, ReplicaError, SealedGroup,
};
pub use events::{ClusterEventBatch, PendingClusterEvent};
pub use node::{Node, NodeConfig};
#[cfg(feature = "amqp")]
#[expect(deprecated, reason = "the alias keeps its released path")]
pub use renamed::Session;
#[expect(deprecated, reason = "the aliases keep their released paths")]
pub use renamed::{CopiesError, Load, OldCopy, Sealed, SlowWork, Taken, Untold};
pub use state::{ChunkLoad, Endpoints, Leads, Membership};
pub use stats::{Span, Spans, Step, distribution};
pub use views::Peeked;
