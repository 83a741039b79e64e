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
//! A module imports only from the modules below it in this table; `cargo xtask tidy` checks that.
//!
//! | Module | Job |
//! |---|---|
//! | `legacy` | the stored forms of earlier releases |
//! | [`event`] | the events of the event exchange |
//! | [`view`] | the values that operators see |
//! | [`timeline`] | the notes of the timeline |
//! | [`json`] | JSON forms of values and properties |
//! | [`browse`] | names messages, and selects them |
//! | [`dead_letter`] | builds dead letters and forwarded messages |
//! | [`topology`] | all metadata; applies commands and routes messages |
//! | [`command`] | the changes to the topology, and their results |
//! | [`router`] | the public types of routing |
//! | [`exchange`] | bindings, and the index of each exchange type |
//! | [`link`] | the support for shovels and federation |
//! | [`queue_meta`] | the metadata of a queue |
//! | [`policy`] | policies, and their merge with arguments |
//! | [`auth`] | users, passwords, tokens and permissions |
//! | [`footprint`] | estimates the memory of definitions |
//! | [`parameter`] | the values of parameters and policies |
//! | [`behaviour`] | translates a protocol's names and arguments into behaviours |
//! | `arguments` | the table of queue arguments and policy keys |
//! | [`drops`] | accounts for dropped messages |
//! | [`firehose`] | builds the messages of the firehose |
//! | [`queue`] | the values that a queue exchanges with its callers |
//! | [`amendment`] | changes to the headers of a stored message |
//! | [`session`] | the sessions of a queue |
//! | [`annotation`] | the reason and the delay of a settlement |
//! | [`seq`] | sets of message positions |
//! | [`block`] | a run of records in one buffer |
//! | [`record`] | one stored message |
//! | [`names`] | reserved and generated names |
//! | [`error`] | the broker's errors, with RabbitMQ's texts |
//! | [`settings`] | the effective settings of a queue |
//! | `death` | the reasons for dropping a message, and `x-death` |
//! | `trace_context` | W3C trace context and sampling |
//! | [`format`] | the versions of a queue's stored form |
//! | [`wire`] | reads and writes the integers of stored formats |
//! | `counter` | the table of a node's event counters |
//! | `slab` | values in reusable slots |
//! | `future` | the boxed future of the traits |
//! | [`limits`] | the limits and their defaults |
//! | [`ids`] | identifiers and message positions |
//! | [`time`] | timestamps |
//! | [`version`] | the version of the product |
//! | `renamed` | old names and paths, which their modules re-export |

#![doc(hidden)]
#![forbid(unsafe_code)]

// Shared by all parts.
mod death;
pub mod error;
mod future;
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
#[doc(hidden)]
pub mod counter;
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
