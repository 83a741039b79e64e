//! MQTT 3.1, 3.1.1 and 5, without IO. This crate is internal: its items are not a stable API.
//!
//! Messages pass through one topic exchange, and a session's subscriptions are the bindings of its
//! queue. All other state (retained messages, sessions, wills and QoS 2 packet ids) is in one
//! *store* per vhost. Each node has a copy in memory, which its [`StoreWorker`] replicates through
//! an internal stream. See `docs/internals/decisions/030-mqtt-store.md`.
//!
//! ```text
//! Connection ── publish, consume ──▶ exchange and queues
//!     │ read, write
//!     ▼
//!   Store ◀── apply, take writes ── StoreWorker ◀──▶ stream ◀──▶ the workers of other nodes
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `codec` | packets and their properties |
//! | `topic` | topic names, filters and routing keys |
//! | `durable_queues` | the type and expiry of the queues of persistent sessions |
//! | `removals` | removes the queues and bindings of sessions, unless a later connection has them |
//! | `message` | converts messages to records and back |
//! | `store` | the state of one vhost |
//! | `hub` | the stores and settings that a node's connections share |
//! | `store_worker` | replicates the stores, publishes wills and ends sessions |
//! | `connection` | one client |
//! | `inspect` | the reads and removals of operators |

#![doc(hidden)]
#![forbid(unsafe_code)]

mod codec;
mod connection;
mod durable_queues;
mod fault;
mod hub;
pub mod inspect;
mod limits;
mod message;
mod removals;
mod store;
mod store_worker;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod topic;

pub use connection::Connection;
pub use hub::Hub;
pub use leveret_settings::mqtt::Mqtt as Settings;
pub use message::CLIENT_ID as CLIENT_ID_HEADER;
pub use store::payload::{DiskPayload, PayloadDisk, RetainedStorage};
pub use store_worker::StoreWorker;
