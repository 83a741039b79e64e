//! Broker errors as structured data. [`BrokerError::explain`] returns RabbitMQ's text for an error
//! and [`BrokerError::reply_code`] its code; both AMQP and HTTP use them. Errors about frames and
//! delivery tags belong to the protocol crate.

mod arguments;
mod explain;
pub(crate) mod term;
pub(crate) mod token;

use crate::settings::QueueKind;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

pub use arguments::{ArgumentError, Compared, Inequivalent};

/// The kind of a named resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ResourceKind {
    /// An exchange.
    Exchange,
    /// A queue.
    Queue,
}

/// A queue or exchange in a vhost, displayed as in error texts: `queue 'q' in vhost '/'`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResourceName {
    /// Queue or exchange.
    pub kind: ResourceKind,
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name, which is empty for the default exchange.
    pub name: Arc<str>,
}

impl ResourceName {
    /// Creates the resource name of a queue.
    pub fn queue(vhost: &Arc<str>, name: impl Into<Arc<str>>) -> Self {
        Self { kind: ResourceKind::Queue, vhost: vhost.clone(), name: name.into() }
    }

    /// Creates the resource name of an exchange.
    pub fn exchange(vhost: &Arc<str>, name: impl Into<Arc<str>>) -> Self {
        Self { kind: ResourceKind::Exchange, vhost: vhost.clone(), name: name.into() }
    }
}

/// A permission on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Permission {
    /// Declare and delete.
    Configure,
    /// Consume from and bind from.
    Read,
    /// Publish to and bind to.
    Write,
}

/// The scope of a connection or channel limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConnectionLimit {
    /// Connections of the node.
    NodeConnections,
    /// Channels of a user.
    UserChannels(Arc<str>),
    /// Connections of a user.
    UserConnections(Arc<str>),
    /// Connections to a vhost.
    VhostConnections {
        /// The vhost that has reached its limit.
        vhost: Arc<str>,
        /// The user who was refused.
        user: Arc<str>,
    },
}

/// The kind of a named record that administrators manage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordKind {
    /// A global parameter.
    GlobalParameter,
    /// An operator policy.
    OperatorPolicy,
    /// A runtime parameter.
    Parameter,
    /// A permission of a user in a vhost.
    Permission,
    /// A policy.
    Policy,
    /// A topic permission of a user in a vhost.
    TopicPermission,
    /// A user.
    User,
    /// A vhost.
    Vhost,
}

/// The reason why the broker rejects a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.explain())]
pub enum BrokerError {
    // ---- access -------------------------------------------------------------------------------
    /// The user lacks a permission on a resource.
    AccessRefused {
        /// The missing permission.
        permission: Permission,
        /// The resource.
        resource: ResourceName,
        /// The user who was refused.
        user: Arc<str>,
    },
    /// The user lacks a permission on a topic of an exchange.
    TopicAccessRefused {
        /// Write for a routing key, read for a binding key.
        permission: Permission,
        /// The key.
        topic: Arc<str>,
        /// The exchange.
        exchange: ResourceName,
        /// The user who was refused.
        user: Arc<str>,
    },
    /// The user has no permissions at all in the vhost.
    VhostAccessRefused {
        /// The vhost.
        vhost: Arc<str>,
        /// The user who was refused.
        user: Arc<str>,
    },
    /// `connection.open` named a vhost that does not exist.
    VhostNotFound(Arc<str>),
    /// A connection or channel limit is reached.
    ConnectionLimit {
        /// The scope of the limit.
        what: ConnectionLimit,
        /// The limit.
        limit: u64,
    },

    // ---- resources ----------------------------------------------------------------------------
    /// There is no such queue or exchange.
    NotFound(ResourceName),
    /// Another connection owns the queue, or `exclusive` differs from the original declaration.
    ResourceLocked(ResourceName),
    /// The queue has an exclusive consumer, or an exclusive consumer was requested on a queue with
    /// consumers.
    ExclusiveUse(ResourceName),
    /// A delete with `if-unused` found the resource in use.
    InUse(ResourceName),
    /// A delete with `if-empty` found messages in the queue.
    NotEmpty(ResourceName),
    /// The name starts with the reserved prefix `amq.`.
    ReservedName(ResourceName),
    /// A client tried to delete a predeclared exchange or the backing queue of an exchange.
    SystemExchange(ResourceName),
    /// The default exchange cannot be declared, deleted or bound.
    DefaultExchange,
    /// Clients may not publish to an internal exchange.
    InternalExchange(ResourceName),
    /// There is no exchange type of this name.
    UnknownExchangeType(Arc<str>),
    /// The exchange type is empty.
    InvalidExchangeType(Arc<str>),
    /// A redeclare differs in an attribute or argument.
    Inequivalent(Box<Inequivalent>),
    /// An argument of a declare or bind is invalid.
    InvalidArgument(Box<ArgumentError>),
    /// A queue of this type cannot have the property.
    InvalidProperty {
        /// `non-durable`, `exclusive-owner` or `auto-delete`.
        property: Arc<str>,
        /// The queue.
        queue: ResourceName,
    },
    /// A queue of this type cannot be server-named.
    ServerNamed(QueueKind),
    /// The name does not fit in a short string.
    NameTooLong(ResourceKind),
    /// The queue limit of the vhost is reached.
    VhostQueueLimit {
        /// The queue being declared.
        queue: ResourceName,
        /// The limit.
        limit: u64,
    },
    /// The queue limit of the broker is reached.
    QueueLimit {
        /// The name of the queue being declared.
        name: Arc<str>,
        /// The limit.
        limit: u64,
    },
    /// The exchange limit of the broker is reached.
    ExchangeLimit {
        /// The name of the exchange being declared.
        name: Arc<str>,
        /// The limit.
        limit: u64,
    },
    /// The binding limit of the vhost is reached.
    BindingLimit {
        /// The vhost.
        vhost: Arc<str>,
        /// The limit.
        limit: u64,
    },

    // ---- operations that some queue types do not support --------------------------------------
    /// `queue.delete` with a flag that the type does not support.
    DeleteFlag {
        /// The queue.
        queue: ResourceName,
        /// `if-unused` or `if-empty`.
        flag: Arc<str>,
        /// The queue type.
        kind: QueueKind,
    },
    /// `basic.get` from a queue with a single active consumer that does not support it.
    GetWithSingleActiveConsumer {
        /// The queue.
        queue: ResourceName,
        /// The queue type.
        kind: QueueKind,
    },
    /// `basic.qos` with `global` and a queue that does not support it.
    GlobalQos(ResourceName),
    /// The feature named in the text is not implemented.
    NotImplemented(Arc<str>),

    // ---- administration -----------------------------------------------------------------------
    /// The vhost, user, policy or other record does not exist.
    NoSuchRecord {
        /// The kind of record.
        kind: RecordKind,
        /// The name.
        name: Arc<str>,
    },
    /// A policy, parameter, limit or user is invalid. The text is RabbitMQ's.
    Validation(Arc<str>),
    /// A pattern is not a valid regular expression.
    InvalidPattern {
        /// The pattern's source.
        pattern: Arc<str>,
        /// The syntax error.
        reason: Arc<str>,
        /// The byte offset at which parsing stopped.
        at: usize,
    },
    /// The limit for a kind of record is reached.
    RecordLimit {
        /// The kind of record.
        kind: RecordKind,
        /// The limit.
        limit: u64,
    },
    /// The vhost limit of the broker is reached.
    VhostLimit(u64),
    /// The vhost is protected from deletion.
    VhostProtected(Arc<str>),

    // ---- the node itself ----------------------------------------------------------------------
    /// The node is shutting down.
    ShuttingDown,
    /// An internal error. The text is meant for the log.
    Internal(Arc<str>),
    /// All nodes with a replica of the queue are down or unreachable.
    HomeNodeDown {
        /// The queue.
        queue: ResourceName,
        /// The queue's home node.
        node: Arc<str>,
    },
    /// The cluster has no majority, so the change was rejected or its outcome is unknown. The text
    /// says which, and what to do.
    Unsettled(Arc<str>),
}

/// The reason why a login failed. It is logged but not disclosed to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The user does not exist, or the password is wrong.
    #[error("invalid credentials")]
    InvalidCredentials,
    /// The user may only connect from localhost.
    #[error("user can only connect via localhost")]
    LoopbackOnly,
    /// Too many logins of this user from this address have failed.
    #[error("too many failed logins from this address, try again in a minute")]
    TooManyFailures,
    /// The bearer token was rejected.
    #[error("token rejected: {0}")]
    Token(#[from] token::TokenError),
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Configure => "configure",
            Self::Read => "read",
            Self::Write => "write",
        })
    }
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            ResourceKind::Exchange => "exchange",
            ResourceKind::Queue => "queue",
        };
        // rabbitmq: permissions on the default exchange are checked as amq.default, and shown so.
        write!(f, "{kind} '{}' in vhost '{}'", self.name, self.vhost)
    }
}

#[cfg(test)]
mod tests;
