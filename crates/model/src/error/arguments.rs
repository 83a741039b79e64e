//! Errors about the arguments of declares and binds, with values formatted as in RabbitMQ.

use super::{ResourceName, term};
use crate::settings::QueueKind;
use leveret_codec::{Value, ValueKind};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A difference between a redeclare and the existing resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inequivalent {
    /// The attribute or argument.
    pub argument: Arc<str>,
    /// The queue or exchange.
    pub resource: ResourceName,
    /// The value that the client sent.
    pub received: Option<Compared>,
    /// The value of the existing resource.
    pub current: Option<Compared>,
}

/// One side of a comparison, formatted as in RabbitMQ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compared {
    /// The quoted value.
    pub value: Arc<str>,
    /// The name of the value's type.
    pub kind: Arc<str>,
}

impl Compared {
    /// Formats a table value.
    #[must_use]
    pub fn value(value: &Value) -> Self {
        Self { value: term::quoted(value).into(), kind: value.kind().name().into() }
    }

    /// Formats a flag such as `durable`.
    #[must_use]
    pub fn flag(value: bool) -> Self {
        Self { value: format!("'{value}'").into(), kind: "bool".into() }
    }

    /// Formats a name such as an exchange type.
    #[must_use]
    pub fn word(word: &str) -> Self {
        Self { value: format!("'{word}'").into(), kind: "longstr".into() }
    }
}

/// An invalid argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArgumentError {
    /// An invalid value: `invalid arg 'x' for queue 'q' in vhost '/': reason`.
    Invalid {
        /// The argument name.
        argument: Arc<str>,
        /// The queue or exchange.
        resource: ResourceName,
        /// The reason, as an Erlang term.
        reason: Arc<str>,
    },
    /// The argument belongs to other queue types.
    NotForType {
        /// The argument name.
        argument: Arc<str>,
        /// The queue.
        resource: ResourceName,
        /// The queue type.
        kind: QueueKind,
    },
    /// An argument that names an exchange is not a string.
    WrongType {
        /// The actual type.
        found: Arc<str>,
        /// The argument name.
        argument: Arc<str>,
        /// The queue or exchange.
        resource: ResourceName,
    },
    /// `x-match` has an unknown value.
    MatchValue(
        /// The value, as an Erlang term.
        Arc<str>,
    ),
    /// `x-match` is not a string.
    MatchType {
        /// The actual type.
        found: Arc<str>,
        /// The value, as an Erlang term.
        value: Arc<str>,
    },
    /// The exchange type rejects an argument or a binding key.
    ExchangeType(
        /// The exchange type's error text.
        Arc<str>,
    ),
}

impl ArgumentError {
    /// Creates the error for an argument that must name an exchange but is not a string.
    #[must_use]
    pub fn wrong_type(found: ValueKind, argument: &str, resource: ResourceName) -> Self {
        Self::WrongType { found: found.name().into(), argument: argument.into(), resource }
    }
}
