//! A small blocking AMQP 0-9-1 client, used by `leveret perf` and `leveret migrate`.
//!
//! Start with [`Client`], which connects to a [`Uri`], performs the handshake and calls synchronous
//! methods. It has no publish or consume API and sends no heartbeats. Callers encode frames with
//! `leveret-codec`, and either exchange them through [`Client::queue_frames`] and [`Client::poll`]
//! or take over the socket with [`Client::into_parts`].
//!
//! The URI syntax, the handshake and [`ReadBuffer`] do not depend on the kind of IO, so shovels and
//! federation use them on asynchronous sockets.
//! The same holds for the whole AMQP 1.0 client in `amqp10`.
//!
//! [`socket`] holds the socket options that the broker also uses, [`tls`] builds connectors, and
//! [`http`] is the client for all outgoing HTTP.
//! [`escape`] makes the text of a peer safe for terminals and logs.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod amqp10;
#[expect(clippy::disallowed_methods, reason = "socket timeouts use the real clock")]
mod connection;
mod error;
pub mod escape;
#[doc(hidden)]
pub mod handshake;
pub mod http;
pub mod socket;
pub mod tls;
mod uri;
mod wire;

pub use connection::{
    Client, POLL_INTERVAL, RESPONSE_TIMEOUT, close_error, connection_close, tcp_connect,
};
pub use error::ClientError;
pub use uri::Uri;
#[doc(hidden)]
pub use uri::syntax as uri_syntax;
pub use wire::{ReadBuffer, decode_method_frame, is_timeout};
