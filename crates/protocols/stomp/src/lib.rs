//! STOMP 1.0, 1.1 and 1.2 with RabbitMQ's destinations and headers, as a state machine without IO.
//!
//! A connection is one channel of the frontend. Messages are stored in AMQP 0-9-1 encoding.
//!
//! | Module | Job |
//! |---|---|
//! | `connection` | implements the shell's `Wire`: the frames and the phases of a connection |
//! | `handshake` | reads the version, heart-beats, credentials and vhost of a CONNECT |
//! | `session` | executes the frames of an open connection, in order |
//! | `context` | the state that a frame borrows from its connection |
//! | `responses` | holds back receipts until the earlier messages are confirmed |
//! | `subscriptions`, `transactions` | the state that those frames leave |
//! | `usage` | the memory of each vhost's transactions |
//! | `destination`, `declare`, `message` | map destinations and headers onto the broker's terms |
//! | `frame`, `writer` | the wire format |
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod connection;
mod context;
mod declare;
mod destination;
mod fault;
mod frame;
mod handshake;
mod limits;
mod message;
mod responses;
mod session;
mod subscriptions;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transactions;
mod usage;
mod writer;

pub use connection::{Connection, Stomp};
pub use handshake::Transport;
pub use leveret_settings::stomp::Stomp as Settings;
pub use usage::TransactionUsage;
pub use writer::frame_len;

/// The WebSocket subprotocols, the preferred one first.
pub const SUBPROTOCOLS: &[&str] = &["v12.stomp", "v11.stomp", "v10.stomp"];
