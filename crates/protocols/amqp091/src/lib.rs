//! The AMQP 0-9-1 connection and channel state machines.
//!
//! This crate does no IO, reads no clock, draws no random numbers and starts no tasks. The node
//! drives a [`Connection`] through [`leveret_frontend::Protocol`] with socket input and events, and
//! the server writes its [`Output`]. The connection reaches the rest of the broker through
//! [`Broker`]. The broker's rules are in [`leveret_frontend`]; this crate maps frames onto them.
//!
//! ```text
//!                    ┌ handshake ┐                    ┌ publish  → Publisher  ┐
//! bytes → Connection ┤  frames   ├→ Channel (methods) ┤ consume  → Subscriber ├→ Broker
//!                    └ heartbeat ┘                    └ topology → Declarer   ┘
//! Broker → Event / Delivery → Channel → confirms, deliver → Output → bytes
//! ```
//!
//! Start reading at `connection.rs`, then `channel.rs`. The hot path is in `channel/publish.rs`,
//! `channel/deliver.rs` and `channel/consume.rs`.

#![forbid(unsafe_code)]

mod channel;
#[doc(hidden)]
pub mod connection;
mod error;
mod handshake;
pub mod limits;
mod renamed;
#[cfg(feature = "testing")]
pub mod testing;

pub use renamed::*;
