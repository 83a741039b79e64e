//! The result of a command: the response for its sender, and the changes that the node must act on.

use super::BindingSpec;
use crate::exchange::Exchange;
use crate::queue_meta::QueueMeta;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The result of applying a command.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The response.
    pub outcome: Outcome,
    /// The changes that the node must act on, in order. Empty if nothing changed.
    pub changes: Vec<Change>,
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command succeeded.
    Done,
    /// The record was created or replaced.
    Put {
        /// Whether the record is new.
        created: bool,
    },
    /// The record was deleted, or did not exist.
    Deleted {
        /// Whether the record existed.
        existed: bool,
    },
    /// The exchange exists.
    ExchangeDeclared {
        /// Whether the command created the exchange.
        created: bool,
    },
    /// The queue exists.
    QueueDeclared {
        /// Whether the command created the queue.
        created: bool,
        /// The queue.
        queue: Arc<QueueMeta>,
    },
    /// The binding exists.
    Bound {
        /// Whether the command created the binding.
        created: bool,
    },
    /// The binding was removed, or did not exist.
    Unbound {
        /// Whether the binding existed.
        existed: bool,
    },
}

/// A change made by a command.
#[derive(Clone, Debug)]
pub enum Change {
    /// A vhost was added with its predeclared exchanges, for which there is no
    /// [`Change::ExchangeAdded`].
    VhostAdded(Arc<str>),
    /// A vhost was removed, and its connections must be closed. The removals of its queues and
    /// exchanges precede this change.
    VhostRemoved(Arc<str>),
    /// The limits, metadata or tracing of a vhost changed.
    VhostChanged(Arc<str>),
    /// A user was added.
    UserAdded(Arc<str>),
    /// A user was removed, and its connections must be closed.
    UserRemoved(Arc<str>),
    /// The password, tags or limits of a user changed.
    UserChanged(Arc<str>),
    /// A user's permissions in a vhost changed.
    PermissionChanged {
        /// The user.
        user: Arc<str>,
        /// The vhost.
        vhost: Arc<str>,
    },
    /// A policy, operator policy or parameter changed.
    ParametersChanged {
        /// The vhost, or `None` for a global parameter.
        vhost: Option<Arc<str>>,
    },
    /// A queue was added. The metadata includes its effective settings.
    QueueAdded(Arc<QueueMeta>),
    /// A queue was removed.
    QueueRemoved(Arc<QueueMeta>),
    /// The policies, arguments, type or pause of a queue changed.
    QueueChanged(Arc<QueueMeta>),
    /// A binding was removed together with its source or destination.
    BindingRemoved(Arc<BindingSpec>),
    /// An exchange was added.
    ExchangeAdded(Arc<Exchange>),
    /// An exchange was removed.
    ExchangeRemoved(Arc<Exchange>),
    /// The policy that applies to an exchange changed.
    ExchangeChanged(Arc<Exchange>),
    /// A durable auto-delete exchange lost its last binding. See [`Change::follow_up_command`].
    ExchangeUnused(Arc<Exchange>),
}
