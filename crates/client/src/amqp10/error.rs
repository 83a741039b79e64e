//! The errors of an AMQP 1.0 session. They may quote the peer, so escape them before display.

use std::fmt;

use leveret_amqp10::DecodeError;

/// The reason why a session cannot go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The peer has answered with another protocol header.
    #[error("the peer does not speak AMQP 1.0 with SASL (check the port and the scheme)")]
    WrongProtocol,
    /// The peer does not offer the mechanism of the credentials.
    #[error("login failed: the broker offers '{offered}', but not {wanted}")]
    NoMechanism {
        /// The mechanism of the credentials.
        wanted: &'static str,
        /// The peer's mechanisms.
        offered: String,
    },
    /// The peer has refused the credentials, with this SASL code.
    #[error("login failed: the broker refused the credentials (SASL code {0})")]
    Refused(u8),
    /// The peer has ended the connection, the session or a link.
    #[error("the broker closed the {scope}: {condition}: {description}")]
    Ended {
        /// The part that has ended.
        scope: Scope,
        /// The error condition, such as `amqp:not-found`.
        condition: String,
        /// The peer's text.
        description: String,
    },
    /// The peer has sent nothing for this many milliseconds.
    #[error("missed heartbeats: no data for {0} ms")]
    Silent(u32),
    /// An arriving message exceeds this many bytes.
    #[error("a message exceeds {0} bytes")]
    MessageTooLarge(usize),
    /// An arriving message has this format, which is not the standard one.
    #[error("a message has the unknown format {0:#x}")]
    UnknownFormat(u32),
    /// A link's name, address and filters exceed the peer's frame size.
    #[error("the link's name and address do not fit the broker's frames of {0} bytes")]
    AttachTooLarge(u32),
    /// A frame is malformed.
    #[error("AMQP 1.0 protocol violation: {0}")]
    Malformed(#[from] DecodeError),
    /// A frame is not allowed.
    #[error("AMQP 1.0 protocol violation: {0}")]
    Violation(&'static str),
}

/// A part of a connection that the peer can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// One link. The session stays open.
    Link,
    /// The session.
    Session,
    /// The connection.
    Connection,
}

impl Error {
    pub(super) fn ended(scope: Scope, error: Option<leveret_amqp10::Error<'_>>) -> Self {
        let condition = error.map_or("no error", |it| it.condition).to_owned();
        let description = error.and_then(|it| it.description).unwrap_or("no reason given");
        Self::Ended { scope, condition, description: description.to_owned() }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Link => "link",
            Self::Session => "session",
            Self::Connection => "connection",
        })
    }
}
