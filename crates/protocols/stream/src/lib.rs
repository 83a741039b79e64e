//! RabbitMQ's stream protocol, as a state machine without IO.
//!
//! A stream is an ordinary queue of records; entries and chunks exist only on the wire.
//!
//! | Module | Job |
//! |---|---|
//! | `connection` | implements the shell's `Wire`: the frames and the phases of a connection |
//! | `handshake`, `renewal` | the steps up to an open vhost, and the update of a secret |
//! | `session` | executes the commands of an open connection, and routes its events |
//! | `publishers`, `subscriptions`, `queries`, `changes` | the state that those commands leave |
//! | `directory` | the commands that read the topology |
//! | `intake` | publishes the entries of a frame, within the limits of a turn and of memory |
//! | `entry`, `batch` | convert entries to records and back |
//! | `frame`, `command`, `chunk` | the wire format |
//!
//! This crate is internal.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod batch;
mod changes;
mod chunk;
mod command;
mod connection;
mod context;
mod directory;
mod entry;
mod frame;
mod handshake;
mod intake;
mod limits;
mod publishers;
mod queries;
mod renewal;
mod session;
mod settings;
mod subscriptions;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use connection::{Connection, Stream};
pub use frame::key;
pub use settings::{Address, Settings};

/// The protocol's name in the HTTP API and in metrics.
pub const NAME: &str = "stream";
