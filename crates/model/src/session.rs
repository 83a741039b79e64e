//! Sessions: the messages of a queue that have the same id go to one consumer, their *owner*.
//!
//! A consumer asks for a session in its arguments, and the queue answers with a [`SessionNotice`].
//! The granted id is then added to those arguments. They accompany the consumer to every later
//! leader, so ownership needs no stored state.

use crate::error::{BrokerError, ResourceName};
use crate::ids::ConsumerId;
use crate::limits::{
    QUEUE_SESSION_STATE_BYTES_MAX, QUEUE_SESSION_STATES_MAX, SESSION_ID_BYTES_MAX,
    SESSION_STATE_BYTES_MAX,
};
use crate::time::Timestamp;
use leveret_codec::{Properties, Table, Value};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The queue argument that enables sessions.
pub const QUEUE_ARGUMENT: &str = "x-requires-session";

/// The consumer argument with the id that it asks for, or void for the next free session.
const WANTED_ARGUMENT: &str = "x-session-wanted";

/// The consumer argument with the id that it has been granted.
const OWNED_ARGUMENT: &str = "x-session-owned";

/// The id of a session. It is empty only for messages that a queue stored before it knew sessions.
pub type SessionId = Arc<str>;

/// Returns a message's session id, which is its `app_id`, if that is valid.
#[must_use]
pub fn id_of(properties: &[u8]) -> Option<&str> {
    let id = std::str::from_utf8(Properties::new(properties).app_id()?).ok()?;
    is_valid_id(id).then_some(id)
}

/// Returns whether a message can have this session id.
#[must_use]
pub fn is_valid_id(id: &str) -> bool {
    (1..=SESSION_ID_BYTES_MAX).contains(&id.len())
}

/// Returns the error for a consumer or a `basic.get` that accepts no session.
#[must_use]
pub fn receiver_required(queue: &ResourceName) -> BrokerError {
    let text = format!("{queue} has {QUEUE_ARGUMENT}, so only session receivers can consume it");
    BrokerError::Validation(text.into())
}

/// The session that a consumer's arguments name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionClaim<'a> {
    /// The next free session that has messages.
    Next,
    /// This session, with or without messages.
    Named(&'a str),
    /// The session that a leader has granted to it.
    Owned(&'a str),
}

impl<'a> SessionClaim<'a> {
    /// Reads the claim from a consumer's arguments.
    #[must_use]
    pub fn of(arguments: &'a Table) -> Option<Self> {
        if let Some(id) = arguments.get(OWNED_ARGUMENT).and_then(Value::as_str) {
            return Some(Self::Owned(id));
        }
        Some(arguments.get(WANTED_ARGUMENT)?.as_str().map_or(Self::Next, Self::Named))
    }

    /// Adds the claim to a consumer's arguments.
    pub fn write(self, arguments: &mut Table) {
        match self {
            Self::Next => arguments.insert(WANTED_ARGUMENT, Value::Void),
            Self::Named(id) => arguments.insert(WANTED_ARGUMENT, id),
            Self::Owned(id) => arguments.insert(OWNED_ARGUMENT, id),
        }
    }
}

/// A queue's answer to a consumer's claim. It is repeated when the consumer resumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionNotice {
    /// The consumer owns this session.
    Granted(SessionId),
    /// Another consumer owns the session. This one gets no messages.
    Refused,
}

/// A request about a queue's sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionCall {
    /// Reads the state of a consumer's session.
    GetState {
        /// The session's owner.
        owner: ConsumerId,
    },
    /// Replaces the state of a consumer's session.
    SetState {
        /// The session's owner.
        owner: ConsumerId,
        /// The new state; `None` clears it.
        state: Option<Vec<u8>>,
    },
    /// Lists the sessions that have messages or a state, sorted by id.
    List {
        /// The number of ids to pass over.
        skip: u32,
        /// The most ids to return, up to [`SESSION_PAGE_MAX`](crate::limits::SESSION_PAGE_MAX).
        top: u32,
    },
    /// Lists the sessions whose state was set after a time, sorted by id. A state that the leader
    /// has inherited counts as set when it took over. From feature level 3 on.
    ListUpdated {
        /// The time.
        after: Timestamp,
        /// As in [`Self::List`].
        skip: u32,
        /// As in [`Self::List`].
        top: u32,
    },
}

/// The result of a [`SessionCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionAnswer {
    /// The state, if the session has one.
    State(Option<Vec<u8>>),
    /// The state is replaced.
    Stored,
    /// A page of ids.
    Ids(Vec<SessionId>),
}

/// Why a claim or a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionError {
    /// Another consumer owns the session.
    Locked,
    /// The consumer does not own the session any more.
    LockLost,
    /// The queue has no sessions.
    NotRequired,
    /// The id is empty or too long.
    InvalidId,
    /// The state exceeds [`SESSION_STATE_BYTES_MAX`].
    StateTooLarge,
    /// The queue has [`QUEUE_SESSION_STATES_MAX`] states.
    TooManyStates,
    /// The queue's states would exceed [`QUEUE_SESSION_STATE_BYTES_MAX`].
    StatesFull,
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Locked => f.write_str("the session is locked by another receiver"),
            Self::LockLost => f.write_str("the session lock is lost; accept the session again"),
            Self::NotRequired => f.write_str("the queue does not use sessions"),
            Self::InvalidId => write!(f, "a session id has 1 to {SESSION_ID_BYTES_MAX} bytes"),
            Self::StateTooLarge => {
                write!(f, "a session's state has at most {SESSION_STATE_BYTES_MAX} bytes")
            }
            Self::TooManyStates => {
                write!(f, "at most {QUEUE_SESSION_STATES_MAX} sessions of a queue have a state")
            }
            Self::StatesFull => write!(
                f,
                "the session states of a queue have at most {QUEUE_SESSION_STATE_BYTES_MAX} bytes"
            ),
        }
    }
}

impl std::error::Error for SessionError {}
