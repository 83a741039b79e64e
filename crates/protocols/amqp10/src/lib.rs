//! The server side of AMQP 1.0, as state machines without IO.
//!
//! A session counts as a channel of the frontend, and each link has a publisher or a subscriber of
//! its own. Frames and events only change state and mark their link. The end of each call *flushes*
//! the marked links, so outcomes leave as ranges and credit reaches a queue once per batch.
//!
//! A module imports only those below it:
//!
//! | Module | Job |
//! |---|---|
//! | `connection` | implements `Protocol`: input, timers and the phases of a connection |
//! | `handshake` | the protocol headers, SASL and `open` |
//! | `close_search` | finds the client's `close` after the broker's |
//! | `late_login` | the login by a Service Bus token, which follows `open` |
//! | `key_login` | the login by a Service Bus key as a password |
//! | `responder` | the requests of Service Bus |
//! | `discharge` | commits and rolls back transactions |
//! | `sessions` | passes frames and events to their session |
//! | `session` | passes them to their link, and ends links |
//! | `link` | a link from its attach to its detach, in either direction |
//! | `outbox` | the batches of Service Bus |
//! | `publish` | passes a message to the frontend or to its transaction |
//! | `job` | runs the operations of an attach or a request, which may wait for the node |
//! | `shared` | the state that all sessions share |
//! | `transactions` | keeps the work of transactions |
//! | `dialect` | the meaning of addresses, outcomes and annotations, and the management nodes |
//! | `receipt` | answers a client's transfer |
//! | `channel` | a session's windows and unsettled deliveries |
//! | `terminus` | the address and the filters of an attach |
//! | `selector` | applies a stream's filter to a message |
//! | `fault` | errors and their scopes |
//! | `settings` | the listener's settings |
//! | `limits` | the fixed limits |
//!
//! `leveret-amqp10` has the wire format and the conversion of messages. This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod channel;
mod close_search;
mod connection;
mod dialect;
mod discharge;
mod fault;
mod handshake;
mod job;
mod key_login;
mod late_login;
mod limits;
mod link;
mod outbox;
mod publish;
mod receipt;
mod responder;
mod selector;
mod session;
mod sessions;
mod settings;
mod shared;
mod terminus;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transactions;

use leveret_amqp10::ProtocolHeader;

pub use connection::Connection;
pub use settings::{Settings, Transport};

/// The protocol headers that start a connection of AMQP 1.0.
pub const HEADERS: &[&[u8]] =
    &[&ProtocolHeader::Sasl.bytes(), &ProtocolHeader::Amqp.bytes(), &ProtocolHeader::Tls.bytes()];

/// The WebSocket subprotocols.
pub const SUBPROTOCOLS: &[&str] = &["amqp"];
