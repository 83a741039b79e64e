//! The contract between a client protocol and the node, and the logic that all protocols share.
//!
//! The node drives a connection through the [`Protocol`] trait. The connection calls back through
//! the [`Broker`] trait, and receives asynchronous results as [`Event`]s. Neither side does IO or
//! reads a clock. The workspace imports these three and [`Call`] from the hidden module `contract`.
//!
//! ```text
//!         receive, event, deliver, tick            publish, settle, call
//! node ─────────────────────────────────→ Protocol ─────────────────────→ Broker (the node)
//!                                            └→ Output → socket
//! ```
//!
//! Each protocol crate has an implementation, such as `leveret_protocol::Connection` for AMQP
//! 0-9-1, and `LocalClient` is one for requests from within the process.
//! Messages are stored in AMQP 0-9-1 encoding; other protocols convert at the edge.
//!
//! An implementation of [`Protocol`] is built from these parts, so that permissions, limits, error
//! texts and statistics are the same for every client. A module imports only those below it:
//!
//! | Module | Job |
//! |---|---|
//! | `contract` | the names of the contract |
//! | `internal` | `LocalClient`, a protocol without frames |
//! | `shell` | `Shell`: the inbox, timers, draining and reports around a protocol's frames |
//! | `protocol` | `Protocol`, through which the node drives a connection |
//! | `connection` | heartbeats, the login, token expiry, and waits for an external backend |
//! | `stream` | publishes to a stream with deduplication, and reads it without acks |
//! | `subscriber` | consumers, prefetch, settlements, timeouts and receipts |
//! | `declarer` | declare, delete, purge, bind and unbind |
//! | `publisher` | admission, routing, publisher confirms and the commit of a transaction |
//! | `confirms` | the publishes that wait for a confirm |
//! | `route_cache` | a channel's recent routes |
//! | `stats` | a channel's counters by exchange and queue |
//! | `room` | charges the memory of cached routes and counters |
//! | `firehose` | reports messages to the firehose and to traces |
//! | `objects` | charges the memory of what a client creates |
//! | `access` | permission checks and topology lookups |
//! | `client` | [`ClientState`]: identity, counters and the batching of settlements |
//! | `turn_budget` | the messages that one turn may route |
//! | `broker` | `Broker`, with its calls, events and reports |
//! | `environment` | `Environment`: the settings, feature level, budgets and counters of a node |
//! | `lock` | the locks on deliveries that outlast their consumers |
//! | `ledger` | the totals and bounds of what clients create |
//! | `memory` | the budget for messages |
//! | `interceptors` | stamps published messages |
//! | `alarm` | blocks publishers during a resource alarm |
//! | `info` | snapshots of connections, channels and consumers |
//! | `error` | reply codes and texts |
//! | `config` | a connection's settings and its peer |
//! | `output` | the bytes for the socket |
//! | `unacked` | unacknowledged deliveries |
//! | `tag_runs` | runs of consecutive tags |
//! | `assembly` | collects a large message in one buffer |
//! | `deferred` | polls a backend's future |
//! | `small_map` | a map whose first entry needs no allocation |
//! | `limits` | the fixed limits |
//! | `reuse` | the size of the buffers that a connection keeps |

#![forbid(unsafe_code)]

mod access;
mod alarm;
#[doc(hidden)]
pub mod assembly;
mod broker;
mod client;
mod config;
mod confirms;
#[doc(hidden)]
pub mod connection;
#[doc(hidden)]
pub mod contract;
#[doc(hidden)]
pub mod declarer;
mod deferred;
#[doc(hidden)]
pub mod environment;
mod error;
mod firehose;
mod info;
mod interceptors;
pub mod internal;
mod ledger;
pub mod limits;
mod lock;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod objects;
mod output;
mod protocol;
mod publisher;
mod renamed;
#[doc(hidden)]
pub mod reuse;
mod room;
mod route_cache;
#[doc(hidden)]
pub mod shell;
mod small_map;
mod stats;
#[doc(hidden)]
pub mod stream;
#[doc(hidden)]
pub mod subscriber;
mod tag_runs;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod turn_budget;
mod unacked;

pub use access::Access;
pub use alarm::AlarmState;
pub use broker::{Answer, Counts, Declared, Screening, Tap, TapEvent, Watchers};
#[doc(hidden)]
pub use broker::{FanOut, publish_copies};
#[doc(hidden)]
pub use broker::{Unstored, UnstoredCause};
pub use client::ClientState;
#[doc(hidden)]
pub use config::ConnectionSettings;
pub use config::{Mechanism, Peer};
pub use confirms::{ConfirmTracker, Confirmation};
#[doc(hidden)]
pub use declarer::Declarer;
pub use deferred::Deferred;
#[doc(hidden)]
pub use environment::NodeProcess;
pub use error::{ChannelException, ErrorReply, PublishError, format_octets};
pub use info::{
    ChannelInfo, ConnectionCounters, ConnectionEnd, ConnectionInfo, ConnectionState, ConsumerInfo,
    FlowsInfo, MessageCounters,
};
#[doc(hidden)]
pub use interceptors::{Interceptors, StampMode};
pub use internal::InternalClient;
#[doc(hidden)]
pub use internal::LocalClient;
pub use leveret_model::version::PRODUCT_VERSION;
pub use output::Output;
#[doc(hidden)]
pub use output::withheld::{OutputFile, Withheld, WithheldSet};
#[doc(hidden)]
pub use protocol::Container;
#[doc(hidden)]
pub use publisher::TopicKeys;
#[doc(hidden)]
pub use publisher::commit::{Commit, CommitHooks};
pub use publisher::message::{
    Message, PlainMessage, Put, REPLY_PREFIX, check_body_size, encode_address, message_ttl,
};
#[doc(hidden)]
pub use publisher::outcomes::{PublishOutcome, RefusalReason};
#[doc(hidden)]
pub use publisher::reserved::permitted_headers;
#[doc(hidden)]
pub use publisher::route::route_deferred_at;
#[doc(hidden)]
pub use publisher::staged::{StagedMessages, StagingFailure};
pub use publisher::{PublishContext, PublishHooks, Publisher, Staged};
pub use renamed::{Broker, Call, CloseReason, ConnectionConfig, Event, Protocol, route_deferred};
pub use stats::{ChannelStats, ExchangeIndex};
#[doc(hidden)]
pub use subscriber::Subscriber;
pub use tag_runs::{Run, RunValue, TagRuns};
pub use turn_budget::TurnBudget;
#[doc(hidden)]
pub use turn_budget::copied_bytes_max;
pub use unacked::{Delivered, Unacked};
