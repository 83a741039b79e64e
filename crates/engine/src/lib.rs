//! The broker's rules, without IO: vhosts, exchanges, bindings, queues, dead-lettering, policies,
//! permissions and limits.
//!
//! This crate uses no sockets, clock, random number generator, threads or disk. Time and randomness
//! are arguments, and anything to write, send or wake is returned as a value.
//!
//! It has two halves, which the node connects:
//!
//! - [`Topology`] holds all metadata and routes a message to queues. It changes only through
//!   [`Command`]s, so nodes that apply the same commands have the same state.
//! - [`Queue`] stores messages as a log of [`Block`]s and assigns them to consumers. Its messages
//!   change only through ops, which the node stores and replicates.
//!
//! This crate defines the modules of this table, and re-exports the others from the internal crate
//! `leveret-model`. A module imports only from those below it; `cargo xtask tidy` checks that.
//!
//! | Module | Job |
//! |---|---|
//! | [`browse`] | reads the messages of a queue without changing it |
//! | `queue/coordinator` | [`Queue`], which joins a log with its delivery |
//! | `queue/delivery/deliverer` | either kind of delivery |
//! | `queue/delivery/stream` | the delivery of streams |
//! | `queue/delivery/work` | the delivery of classic and quorum queues |
//! | `queue/delivery` | consumers and their credit |
//! | `queue/log` | the stored messages, and the ops that change them |
//! | [`queue`] | the parts of the log |
//! | [`limits`] | the limits of the model, which unit tests lower |
//! | `renamed` | old names and paths, which their modules re-export |

#![forbid(unsafe_code)]

// Shared by both halves.
#[cfg(test)]
mod limits;

#[cfg(not(test))]
pub use leveret_model::limits;
pub use leveret_model::{error, ids, settings, time};

pub use ids::{ChannelKey, ConnectionId, ConsumerId, QueueId, Seq, SeqRange};
#[doc(hidden)]
pub use settings::EffectiveSettings;
pub use settings::{
    DeadLetterStrategy, DeadLetterTarget, Deduplication, DelayedRetry, Overflow, QueueExtensions,
    QueueKind, QueueSettings, StreamSettings,
};
pub use time::Timestamp;

pub use error::{
    ArgumentError, AuthError, BrokerError, ConnectionLimit, Permission, RecordKind, ResourceKind,
    ResourceName,
};

// The topology half.
pub use leveret_model::{
    auth, command, exchange, names, parameter, policy, queue_meta, router, topology,
};
#[doc(hidden)]
pub use leveret_model::{behaviour::Behaviour, footprint, link};

pub use auth::{PeerAddress, Resource, User};
#[doc(hidden)]
pub use command::TopologyCommand;
pub use command::{
    Applied, BindingSpec, Change, Command, Destination, ExchangeDeclare, Outcome, QueueDeclare,
};
pub use exchange::{Exchange, ExchangeKind, ExchangeState, RouteDecision};
/// AMQP field tables, used for the arguments of commands.
pub use leveret_codec::{Table, Value};
pub use parameter::ParameterValue;
pub use policy::Policy;
pub use queue_meta::QueueMeta;
pub use router::{Routable, Routed};
pub use topology::{Examined, Topology, TopologyConfig, Vhost};

// The queue half.
pub mod browse;
pub mod queue;

#[doc(hidden)]
pub use leveret_model::session;
use leveret_model::{amendment, format, wire};
pub use leveret_model::{annotation, block, dead_letter, drops, firehose, record, seq};

#[doc(hidden)]
pub use amendment::{AmendError, Amendment};
pub use annotation::{Annotation, Reason};
pub use block::{BLOCK_TARGET, Block};
pub use dead_letter::{DeadLetter, DeathCount, DeathReason, Republished};
#[doc(hidden)]
pub use format::QueueFormat;
pub use queue::delivery::consumers::{ConsumerSpec, HandOver};
pub use queue::delivery::credit::ChannelCredit;
pub use queue::delivery::failover::{ConsumerWait, Resumed};
#[doc(hidden)]
pub use queue::delivery::grant::{CREDIT_ARGUMENT, ConsumerNotice, Flow, Probe, Report};
pub use queue::delivery::return_headers::with_returns;
#[doc(hidden)]
pub use queue::delivery::work::claims::Holder;
pub use queue::effects::{
    Budget, Confirm, ConfirmOutcome, ConfirmRun, DeleteCause, Delivery, Effects, PublishBatch,
};
pub use queue::features::stream::{StreamFilter, StreamOffset, StreamRead};
pub use queue::latency::{LatencySample, Stage};
pub use queue::stats::{Discarded, QueueCounts, QueueResidence, QueueStats};
pub use queue::storage::checkpoint::{Checkpoint, ChunkId, ChunkMeta, StoredChunk};
pub use queue::storage::ops::encode::{LoggedChunk, decode_ops, encode_ops};
pub use queue::storage::ops::{
    DiskFootprint, DropReason, LogMode, LoggedOp, Op, OpIndex, Persistence, ReturnCause,
    ReturnCounts, Visibility,
};
pub use queue::storage::paging::PagedOut;
pub use queue::storage::recovery::Recovery;
pub use queue::{ConsumerView, Queue, Settle, Settlement};
pub use record::{BODY_BY_REFERENCE, Body, NewRecord, Record};
pub use wire::Corrupt;

// Events, tracing and management views.
#[doc(hidden)]
pub use leveret_model::counter;
#[doc(hidden)]
pub use leveret_model::timeline;
pub use leveret_model::{event, view};

pub use leveret_model::{TraceContext, TraceSampler};

// Old names of renamed items.
mod renamed;

pub use renamed::root::*;
