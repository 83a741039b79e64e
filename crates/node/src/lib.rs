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

mod admission;
mod alarms;
mod answers;
mod connections;
mod counters;
mod deaths;
mod dedup;
mod drops;
mod effects;
mod exchanges;
mod firehose;
mod id_map;
mod journal;
mod letters;
mod links;
mod logins;
mod mailbox;
mod node;
mod notices;
mod operators;
mod passwords;
mod peek;
mod peers;
mod pending;
mod ports;
mod published;
mod queues;
mod remote;
mod renamed;
mod replicas;
mod replies;
mod session;
mod spans;
mod stages;
#[cfg(test)]
mod testing;
mod timers;
mod topology;
mod views;

pub use journal::{
    ChunkLoad, Delivered, QuarantinedReplica, Recovered, RecoveryError, SealedGroup,
};
pub use node::{Node, NodeConfig};
pub use operators::{ClusterEventBatch, PendingClusterEvent};
pub use passwords::BlockingRunner;
pub use peek::Peeked;
pub use peers::{Leads, Membership};
#[cfg(feature = "amqp")]
#[expect(deprecated, reason = "the alias keeps its released path")]
pub use renamed::Session;
#[expect(deprecated, reason = "the aliases keep their released paths")]
pub use renamed::{CopiesError, Load, OldCopy, Sealed, SlowWork, Taken, Untold};
pub use replicas::ReplicaError;
pub use session::ClientSession;
pub use spans::{Span, Spans, Step};
pub use stages::distribution;
pub use views::Endpoints;
