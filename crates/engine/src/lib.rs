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
//! The modules below are listed in reading order.

#![forbid(unsafe_code)]

// Shared by both halves.
pub mod error;
pub mod ids;
pub mod limits;
pub mod settings;
pub mod time;
#[doc(hidden)]
pub mod version;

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
mod arguments;
pub mod auth;
pub mod command;
pub mod exchange;
#[doc(hidden)]
pub mod footprint;
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod link;
pub mod names;
pub mod parameter;
pub mod policy;
pub mod queue_meta;
pub mod router;
mod slab;
pub mod topology;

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
mod amendment;
pub mod annotation;
pub mod block;
pub mod browse;
pub mod dead_letter;
pub mod drops;
pub mod firehose;
mod format;
pub mod queue;
pub mod record;
pub mod seq;
#[doc(hidden)]
pub mod session;
mod wire;

#[doc(hidden)]
pub use amendment::{AmendError, Amendment};
pub use annotation::{Annotation, Reason};
pub use block::{BLOCK_TARGET, Block};
pub use dead_letter::{DeadLetter, DeathCount, DeathReason, Republished};
#[doc(hidden)]
pub use format::QueueFormat;
#[doc(hidden)]
pub use queue::delivery::claims::Holder;
pub use queue::delivery::consumers::{ConsumerSpec, HandOver};
pub use queue::delivery::credit::ChannelCredit;
pub use queue::delivery::failover::{ConsumerWait, Resumed};
#[doc(hidden)]
pub use queue::delivery::grant::{CREDIT_ARGUMENT, ConsumerNotice, Flow, Probe, Report};
pub use queue::delivery::return_headers::with_returns;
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
pub mod event;
#[doc(hidden)]
pub mod timeline;
mod trace_context;
pub mod view;

pub use trace_context::{TraceContext, TraceSampler};

// The stored forms of earlier releases.
mod legacy;

// Old names of renamed items.
mod renamed;

pub use renamed::root::*;
