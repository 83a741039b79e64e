//! One broker without IO: no threads, sockets, clock or randomness of its own.
//!
//! A [`Node`] holds the topology, the queues and the connections. A [`ClientSession`] is one client
//! connection to it. Every entry point is a function of its input and of `now`. The server calls
//! them from its tasks, and the simulator from its one loop.
//!
//! ```text
//! bytes in ──▶ ClientSession::receive ──▶ batches of publishes and settles (per queue, no lock)
//!                                              │ at the end of the input, or before a call
//!                                              ▼
//!                                         one lock per queue: publish, settle, take, ...
//!                                              │ effects
//!                                              ▼
//! bytes out ◀── ClientSession::run ◀── mailbox: confirms, answers, queues with deliveries
//! ```
//!
//! # Modules
//!
//! [`Node`] is a facade over owner types, which keep their state private. A module imports only
//! from the modules below it in this table; `cargo xtask tidy` checks that.
//!
//! | Module | Owner types | Job |
//! |---|---|---|
//! | `renamed` | | deprecated aliases |
//! | `workbench` | `Jobs`, `Job`, `Selector` | jobs that move or delete selected messages |
//! | `node` | `Node` | construction and entry points |
//! | `client` | `ClientSession`, `NodeBroker`, `ClientServices` | client connections |
//! | `commit` | `GroupCommit` | group commit, checkpoints, recovery |
//! | `views` | `NodeViews`, `QueueAdmin`, `QueueBrowser` | the management API's view |
//! | `metadata` | `MetadataApplier`, `TransientSync` | Raft state machine, transient topology |
//! | `dispatch` | `Dispatcher` | drains the work list of a turn |
//! | `routing` | `Router`, `DeadLetterRouter` | messages that the node publishes itself |
//! | `proxy` | `OriginProxy`, `LeaderProxy`, `ConfirmRelay` | using a queue through its leader |
//! | `replication` | `ReplicaManager` | replica assignment, snapshots, repair |
//! | `executor` | `QueueExecutor` | locks a queue and applies its effects |
//! | `remote` | `RemoteClients` | a leader's producers and remote consumers |
//! | `dedup` | `Deduplicator` | deduplication exchanges |
//! | `proposals` | `MetadataProposer`, `Deletions`, `PeerAcks` | proposing metadata changes |
//! | `health` | `Health` | peer connection and disk reports, partial partitions |
//! | `events` | `Events`, `ClusterEvents` | event exchange and cluster events |
//! | `alarms` | `Alarms` | resource alarms |
//! | `auth` | `Authenticator` | logins and connection limits |
//! | `stats` | `Stats` | counters and trace spans |
//! | `state` | `NodeState`, `Peers`, `Journal` | shared tables and their data |
//! | `legacy` | | the forms of older feature levels |
//!
//! Work for a higher module goes on the work list of the current `Turn`. Three traits call upwards
//! where the order of effects matters: `DrainTurn`, `EventSink` and `ProducerConfirms`.
//!
//! # Lock order
//!
//! 1. `AssignmentBacklog::lock`, then the consumer lock, `ProxyTable::lock_consumers`. Both are
//!    reentrant. The order of writes in `Lookups` is locked in their place.
//! 2. The routing lock of one outbox, never two. A turn takes it when it ends.
//! 3. The topology. Under it come either the transient registry and then the peer acknowledgements,
//!    or the deduplication tracker and then one exchange. No queue is locked under any of these,
//!    except under the topology's read lock at startup.
//! 4. The commit window or the reclaimer's waiting queues, then the pending checkpoints.
//! 5. One queue, never two, and then its replica.
//! 6. One queue proxy, then the request table, then the inbox of a proxied consumer.
//! 7. The remaining tables, such as the journal, the Raft metadata, the peer connections, the
//!    timers and the mailboxes. None of the locks above is taken under them.
#![forbid(unsafe_code)]

mod alarms;
mod auth;
mod client;
mod commit;
mod dedup;
mod dispatch;
mod events;
mod executor;
mod health;
mod legacy;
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
#[doc(hidden)]
pub mod workbench;

pub use auth::{Authenticator, BlockingRunner};
pub use client::{ClientSession, OutputState};
#[doc(hidden)]
pub use commit::{ChunkLoader, QueueRescue};
pub use commit::{
    Delivered, QuarantinedReplica, Recovered, RecoveryError, ReplicaError, SealedGroup,
};
#[doc(hidden)]
pub use dedup::KeyStore;
pub use events::{ClusterEventBatch, PendingClusterEvent};
pub use health::Health;
#[doc(hidden)]
pub use node::{Liveness, Resources};
pub use node::{Node, NodeConfig};
#[cfg(feature = "amqp")]
#[expect(deprecated, reason = "the alias keeps its released path")]
pub use renamed::Session;
#[expect(deprecated, reason = "the aliases keep their released paths")]
pub use renamed::{CopiesError, Load, OldCopy, Sealed, SlowWork, Taken, Untold};
#[doc(hidden)]
pub use replication::Scrub;
pub use state::{ChunkLoad, DemandObserver, DemandWatch, Endpoints, Leads, LinkWatch, Membership};
#[doc(hidden)]
pub use stats::{DropSpan, TailSelector};
pub use stats::{Span, Spans, Step, distribution};
#[doc(hidden)]
pub use views::{
    Amqp10Sessions, NodeViews, QueueChanges, StreamAdmin, TrafficView, UnackedDeliveries,
};
pub use views::{Peeked, QueueBrowser};
#[doc(hidden)]
pub use views::{PeekedPage, admin_message};
