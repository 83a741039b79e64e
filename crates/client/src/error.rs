//! The errors of the client.

use std::io;

use leveret_codec::DecodeError;
use thiserror::Error;

/// An error in opening or using a connection.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The URI is invalid or unsupported.
    #[error("{0}")]
    Uri(String),
    /// There is no broker.
    #[error(
        "nothing listens at {address}; start a broker there (`leveret serve`) or give another --uri"
    )]
    NothingListens {
        /// `host:port`.
        address: String,
    },
    /// The connection could not be opened for another reason.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// `host:port`.
        address: String,
        /// What the system said.
        source: io::Error,
    },
    /// This process may not open that many sockets or threads.
    #[error("{what}: {source}; raise the limit with `ulimit -n` or ask for fewer connections")]
    Resources {
        /// What could not be made.
        what: String,
        /// What the system said.
        source: io::Error,
    },
    /// The broker refused the login.
    #[error("the broker refused the login of user '{user}': {text}")]
    Login {
        /// The user of --uri.
        user: String,
        /// The broker's words, or ours when it just closed the socket.
        text: String,
    },
    /// The broker sent connection.close.
    #[error("the broker closed the connection: {code} {text}")]
    ConnectionClosed {
        /// Reply code.
        code: u16,
        /// Reply text.
        text: String,
    },
    /// The broker sent channel.close.
    #[error("the broker closed the channel: {code} {text}")]
    ChannelClosed {
        /// Reply code.
        code: u16,
        /// Reply text.
        text: String,
    },
    /// The socket broke.
    #[error("the connection to the broker broke: {0}")]
    Socket(#[from] io::Error),
    /// The broker closed the socket without connection.close.
    #[error("the broker closed the socket without a word")]
    Eof,
    /// The broker does not answer.
    #[error("the broker did not answer {what} within {seconds} s")]
    NoAnswer {
        /// The method we wait for.
        what: &'static str,
        /// How long we waited.
        seconds: u64,
    },
    /// The broker sent something that is not AMQP.
    #[error("the broker sent what is not AMQP 0-9-1: {0}")]
    Protocol(String),
}

impl From<DecodeError> for ClientError {
    fn from(error: DecodeError) -> Self {
        Self::Protocol(error.to_string())
    }
}
