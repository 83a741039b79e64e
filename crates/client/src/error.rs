//! The client's error type.

use std::io;

use leveret_codec::DecodeError;
use thiserror::Error;

/// An error in opening or using a connection.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The URI is invalid or unsupported.
    #[error("{0}")]
    Uri(String),
    /// The TCP connection was refused.
    #[error("no broker is listening at {address}; start one with `leveret serve` or check the URI")]
    ConnectionRefused {
        /// `host:port`.
        address: String,
    },
    /// The connection could not be opened for another reason.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// `host:port`.
        address: String,
        /// The operating system error.
        source: io::Error,
    },
    /// The process reached its limit on sockets or threads.
    #[error("{what}: {source}; raise the limit with `ulimit -n` or use fewer connections")]
    Resources {
        /// The operation that failed.
        what: String,
        /// The operating system error.
        source: io::Error,
    },
    /// The broker refused the login.
    #[error("the broker refused the login of user '{user}': {text}")]
    Login {
        /// The user name in the URI.
        user: String,
        /// The broker's reply code and text, or a note that it closed the socket.
        text: String,
    },
    /// The broker sent `connection.close`.
    #[error("the broker closed the connection: {code} {text}")]
    ConnectionClosed {
        /// Reply code.
        code: u16,
        /// Reply text.
        text: String,
    },
    /// The broker sent `channel.close`.
    #[error("the broker closed the channel: {code} {text}")]
    ChannelClosed {
        /// Reply code.
        code: u16,
        /// Reply text.
        text: String,
    },
    /// A socket read or write failed.
    #[error("the connection to the broker failed: {0}")]
    Socket(#[from] io::Error),
    /// The broker closed the socket without sending `connection.close`.
    #[error("the broker closed the socket unexpectedly")]
    Eof,
    /// The broker did not respond in time.
    #[error("the broker did not respond to {request} within {seconds} s")]
    Timeout {
        /// The request that timed out.
        request: &'static str,
        /// The timeout in seconds.
        seconds: u64,
    },
    /// The peer violated AMQP 0-9-1.
    #[error("AMQP 0-9-1 protocol violation: {0}")]
    Protocol(String),
}

impl From<DecodeError> for ClientError {
    fn from(error: DecodeError) -> Self {
        Self::Protocol(error.to_string())
    }
}
