//! The broker's model, without IO: topology and routing, users and permissions, stored messages,
//! the values that queues exchange with their callers, and the views for management.
//!
//! This crate uses no sockets, clock, random number generator, threads or disk. Time and randomness
//! are arguments, and anything to write, send or wake is returned as a value.
//!
//! [`Topology`] holds all metadata and routes a message to queues. It changes only through
//! [`Command`]s, so nodes that apply the same commands have the same state. The queues themselves
//! are in `leveret-engine`, so that a change to them rebuilds no crate that needs only the model.
//!
//! This crate is internal. `leveret_engine` re-exports most of its modules, so a new public item in
//! one of those is `#[doc(hidden)]`. A small function that a queue calls for each message or batch
//! is `#[inline]`, because not every profile optimises across crates.
//!
//! The modules below are listed in reading order.

#![doc(hidden)]
#![forbid(unsafe_code)]

// Shared by all parts.
pub mod error;
pub mod ids;
pub mod limits;
pub mod settings;
pub mod time;
pub mod version;

pub use error::{
    ArgumentError, AuthError, BrokerError, ConnectionLimit, Permission, RecordKind, ResourceKind,
    ResourceName,
};
pub use ids::{ChannelKey, ConnectionId, ConsumerId, QueueId, Seq, SeqRange};
pub use settings::{
    DeadLetterStrategy, DeadLetterTarget, Deduplication, DelayedRetry, EffectiveSettings, Overflow,
    QueueExtensions, QueueKind, QueueSettings, StreamSettings,
};
pub use time::Timestamp;

// The topology.
mod arguments;
pub mod auth;
pub mod behaviour;
pub mod command;
pub mod exchange;
pub mod footprint;
pub mod link;
pub mod names;
pub mod parameter;
pub mod policy;
pub mod queue_meta;
pub mod router;
mod slab;
pub mod topology;

pub use auth::{PeerAddress, Resource, User};
pub use command::{
    Applied, BindingSpec, Change, Command, Destination, ExchangeDeclare, Outcome, QueueDeclare,
    TopologyCommand,
};
pub use exchange::{Exchange, ExchangeKind, ExchangeState, RouteDecision};
pub use leveret_codec::{Table, Value};
pub use parameter::ParameterValue;
pub use policy::Policy;
pub use queue_meta::QueueMeta;
pub use router::{Routable, Routed};
pub use topology::{Examined, Topology, TopologyConfig, Vhost};

// Messages, and the interface of a queue.
pub mod amendment;
pub mod annotation;
pub mod block;
pub mod browse;
pub mod dead_letter;
pub mod drops;
pub mod firehose;
pub mod format;
pub mod queue;
pub mod record;
pub mod seq;
pub mod session;
pub mod wire;

pub use amendment::{AmendError, Amendment};
pub use annotation::{Annotation, Reason};
pub use block::{BLOCK_TARGET, Block};
pub use dead_letter::{DeadLetter, DeathCount, DeathReason, Republished};
pub use format::QueueFormat;
pub use queue::{
    Budget, CREDIT_ARGUMENT, ChannelCredit, Confirm, ConfirmOutcome, ConfirmRun, ConsumerNotice,
    ConsumerSpec, Delivery, DropReason, Flow, HandOver, OpIndex, Probe, PublishBatch, QueueCounts,
    QueueResidence, QueueStats, Report, ReturnCause, ReturnCounts, Settle, Settlement, Stage,
    StreamFilter, StreamOffset, StreamRead, with_returns,
};
pub use record::{BODY_BY_REFERENCE, Body, NewRecord, Record};
pub use wire::Corrupt;

// Events, tracing and management views.
pub mod event;
pub mod json;
pub mod timeline;
mod trace_context;
pub mod view;

pub use trace_context::{TraceContext, TraceSampler};

// The stored forms of earlier releases.
mod legacy;

// Old names of renamed items.
mod renamed;
