//! An outgoing AMQP 0-9-1 client.

#![forbid(unsafe_code)]

#[expect(clippy::disallowed_methods, reason = "socket timeouts use the real clock")]
pub mod connection;
mod error;
pub mod socket;
pub mod tls;
mod uri;
pub mod wire;

pub use connection::Client;
pub use error::ClientError;
pub use uri::Uri;
