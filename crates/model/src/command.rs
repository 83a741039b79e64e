//! Commands, the only way to change the topology, and their results. Commands are serializable
//! because they are sent to other nodes and stored in the Raft log and in snapshots.

mod claims;
mod open;
mod outcome;

use crate::auth::PasswordHash;
use crate::behaviour::forward;
use crate::exchange::rules;
use crate::ids::{ConnectionId, QueueId};
use crate::parameter::ParameterValue;
use crate::queue_meta::QueueMeta;
use crate::settings::QueueKind;
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::auth::spec::{PermissionSpec, TopicPermissionSpec};
pub use crate::exchange::binding::{BindingSpec, Destination};
pub use crate::policy::spec::{ApplyTo, PolicySpec};
#[doc(hidden)]
pub use claims::{ClaimNumber, QueueClaim, Unclaimed};
#[doc(hidden)]
pub use open::{ArgumentsSpec, Creation, LinkSpec, Pause, PauseSpec, QueueChange, TopologyCommand};
pub use outcome::{Applied, Change, Outcome};

/// One change to the topology. This enum is released and complete; later commands are variants of
/// `TopologyCommand`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    // ---- vhosts -------------------------------------------------------------------------------
    /// Creates a vhost with its predeclared exchanges, or changes its description, tags and default
    /// queue type.
    PutVhost(VhostSpec),
    /// Deletes a vhost and everything in it.
    DeleteVhost {
        /// The vhost.
        name: Arc<str>,
    },
    /// Sets or clears one limit of a vhost.
    SetVhostLimit {
        /// The vhost.
        vhost: Arc<str>,
        /// The limit to set.
        limit: VhostLimit,
        /// The new value. `None` clears the limit, and 0 allows nothing.
        value: Option<u64>,
    },
    /// Turns the firehose of a vhost on or off.
    SetTracing {
        /// The vhost.
        vhost: Arc<str>,
        /// Whether tracing is enabled.
        on: bool,
    },

    // ---- users --------------------------------------------------------------------------------
    /// Creates a user or replaces its password and tags.
    PutUser(UserSpec),
    /// Deletes a user and its permissions.
    DeleteUser {
        /// The user.
        name: Arc<str>,
    },
    /// Replaces the tags of a user.
    SetUserTags {
        /// The user.
        name: Arc<str>,
        /// The new tags.
        tags: Vec<Arc<str>>,
    },
    /// Replaces the password of a user.
    SetUserPassword {
        /// The user.
        name: Arc<str>,
        /// The new hash; `None` forbids logging in with a password.
        password: Option<PasswordHash>,
    },
    /// Sets or clears one limit of a user.
    SetUserLimit {
        /// The user.
        user: Arc<str>,
        /// The limit to set.
        limit: UserLimit,
        /// The new value. `None` clears the limit, and 0 allows nothing.
        value: Option<u64>,
    },
    /// Sets the three patterns of a user in a vhost.
    SetPermission(PermissionSpec),
    /// Revokes a user's access to a vhost.
    ClearPermission {
        /// The user.
        user: Arc<str>,
        /// The vhost.
        vhost: Arc<str>,
    },
    /// Sets the topic patterns of a user for one exchange.
    SetTopicPermission(TopicPermissionSpec),
    /// Removes the topic patterns of a user, for one exchange or for all.
    ClearTopicPermission {
        /// The user.
        user: Arc<str>,
        /// The vhost.
        vhost: Arc<str>,
        /// The exchange, or `None` for all exchanges.
        exchange: Option<Arc<str>>,
    },

    // ---- policies and parameters --------------------------------------------------------------
    /// Creates or replaces a policy and applies it to the matching queues and exchanges.
    PutPolicy(PolicySpec),
    /// Deletes a policy.
    DeletePolicy {
        /// The vhost.
        vhost: Arc<str>,
        /// The policy name.
        name: Arc<str>,
    },
    /// Creates or replaces an operator policy.
    PutOperatorPolicy(PolicySpec),
    /// Deletes an operator policy.
    DeleteOperatorPolicy {
        /// The vhost.
        vhost: Arc<str>,
        /// The policy name.
        name: Arc<str>,
    },
    /// Sets a runtime parameter. The components `policy`, `operator_policy` and `vhost-limits` set
    /// policies and limits.
    PutParameter {
        /// The vhost.
        vhost: Arc<str>,
        /// The component.
        component: Arc<str>,
        /// The name.
        name: Arc<str>,
        /// The value.
        value: ParameterValue,
    },
    /// Removes a runtime parameter.
    DeleteParameter {
        /// The vhost.
        vhost: Arc<str>,
        /// The component.
        component: Arc<str>,
        /// The name.
        name: Arc<str>,
    },
    /// Sets a global parameter.
    PutGlobalParameter {
        /// The name.
        name: Arc<str>,
        /// The value.
        value: ParameterValue,
    },
    /// Removes a global parameter.
    DeleteGlobalParameter {
        /// The name.
        name: Arc<str>,
    },

    // ---- exchanges, queues, bindings ----------------------------------------------------------
    /// Creates an exchange, or succeeds if an equivalent one exists.
    DeclareExchange(ExchangeDeclare),
    /// Deletes an exchange and its bindings.
    DeleteExchange {
        /// The vhost.
        vhost: Arc<str>,
        /// The exchange.
        name: Arc<str>,
        /// Fails if the exchange is the source of a binding.
        if_unused: bool,
    },
    /// Deletes an auto-delete exchange that has no bindings left. Only the broker issues this
    /// command.
    // rabbitmq: exchange auto_delete
    CollectExchange {
        /// The vhost.
        vhost: Arc<str>,
        /// The exchange.
        name: Arc<str>,
    },
    /// Creates a queue, or succeeds if an equivalent one exists.
    DeclareQueue(QueueDeclare),
    /// Deletes a queue and its bindings. The caller checks `if-empty` and `if-unused`.
    DeleteQueue {
        /// The vhost.
        vhost: Arc<str>,
        /// The queue.
        name: Arc<str>,
        /// If set, the queue is deleted only if it still has this id.
        id: Option<QueueId>,
    },
    /// Deletes the exclusive queues of a closed connection.
    DeleteOwned {
        /// The connection.
        connection: ConnectionId,
    },
    /// Adds a binding unless it exists.
    Bind(BindingSpec),
    /// Removes a binding if it exists.
    Unbind(BindingSpec),

    // ---- snapshots ----------------------------------------------------------------------------
    /// Sets the id of the next durable queue, so that ids are never reused. Occurs only in
    /// snapshots.
    SetNextQueue(QueueId),

    // ---- acting user --------------------------------------------------------------------------
    /// Wraps a command with the user who issued it, for events. Created by [`Command::by`].
    By {
        /// The acting user.
        user: Arc<str>,
        /// The wrapped command.
        command: Box<Self>,
    },

    // ---- from cluster feature level 1 on ------------------------------------------------------
    /// A [`Command::DeleteQueue`] initiated by the queue's leader. The cluster skips it if the
    /// leader has changed since, because the new leader may have accepted consumers and messages.
    InEpoch {
        /// The epoch of that leader.
        epoch: u64,
        /// The deletion.
        command: Box<Self>,
    },
    /// The declare of a non-durable queue or delayed exchange that is committed through Raft, so
    /// that it can have mirrors.
    Mirrored {
        /// The id of the queue, or of the exchange's backing queue, if it exists already.
        queue: Option<QueueId>,
        /// The declare.
        command: Box<Self>,
    },
}

impl QueueMeta {
    /// Returns the command that deletes exactly this queue, and no later one of the same name.
    #[doc(hidden)]
    #[must_use]
    pub fn delete_command(&self) -> Command {
        let vhost = Arc::clone(&self.vhost);
        let name = Arc::clone(&self.name);
        Command::DeleteQueue { vhost, name, id: Some(self.id) }
    }
}

impl Command {
    /// Attributes the command to `user`.
    #[must_use]
    pub fn by(self, user: &Arc<str>) -> Self {
        Self::By { user: user.clone(), command: Box::new(self) }
    }

    /// Returns the command without its `By`, `InEpoch` and `Mirrored` wrappers.
    #[must_use]
    pub fn inner(&self) -> &Self {
        match self {
            Self::By { command, .. }
            | Self::InEpoch { command, .. }
            | Self::Mirrored { command, .. } => command.inner(),
            inner => inner,
        }
    }

    /// Returns whether the command deletes a queue, an exchange or a binding.
    #[doc(hidden)]
    #[must_use]
    pub fn is_removal(&self) -> bool {
        matches!(
            self.inner(),
            Self::DeleteQueue { .. } | Self::DeleteExchange { .. } | Self::Unbind(_)
        )
    }

    /// Returns a key that 0.1.0 does not know, if the command sets a policy with one. A cluster
    /// must not propose such a command at feature level 0, because only some nodes would apply it.
    #[must_use]
    pub fn new_policy_key(&self) -> Option<&'static str> {
        match self.inner() {
            Self::PutPolicy(spec) | Self::PutOperatorPolicy(spec) => {
                crate::policy::level_1_key(&spec.definition)
            }
            _ => None,
        }
    }

    /// Returns the name of a feature of level 2, if the command declares something that has one.
    #[doc(hidden)]
    #[must_use]
    pub fn level_2_feature(&self) -> Option<&'static str> {
        match self.inner() {
            Self::DeclareExchange(it) => (&*it.kind == rules::TYPE).then_some(rules::TYPE),
            Self::DeclareQueue(it) => forward::target_of(&it.arguments).map(|_| "forwarding"),
            _ => None,
        }
    }

    /// Returns the `queue` of a [`Command::Mirrored`], or `None` for any other command.
    #[must_use]
    pub fn mirrored(&self) -> Option<Option<QueueId>> {
        match self {
            Self::By { command, .. } => command.mirrored(),
            Self::Mirrored { queue, .. } => Some(*queue),
            _ => None,
        }
    }

    /// Returns the user who issued the command, if any.
    #[must_use]
    pub fn actor(&self) -> Option<&Arc<str>> {
        match self {
            Self::By { user, .. } => Some(user),
            _ => None,
        }
    }
}

/// The definition of a vhost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VhostSpec {
    /// The name, which may be empty.
    pub name: Arc<str>,
    /// A free-form description.
    pub description: Arc<str>,
    /// Free-form tags.
    pub tags: Vec<Arc<str>>,
    /// The type of durable queues declared without one. `None` means classic.
    pub default_queue_type: Option<QueueKind>,
    /// Whether the vhost is protected from deletion.
    pub protected: bool,
}

/// A per-vhost limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VhostLimit {
    /// `max-connections`.
    Connections,
    /// `max-queues`.
    Queues,
}

/// The definition of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserSpec {
    /// The name.
    pub name: Arc<str>,
    /// The password hash. `None` disables password login.
    pub password: Option<PasswordHash>,
    /// The tags, such as `administrator` or `monitoring`.
    pub tags: Vec<Arc<str>>,
}

/// A per-user limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserLimit {
    /// `max-channels`.
    Channels,
    /// `max-connections`.
    Connections,
}

/// The parameters of an exchange declaration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExchangeDeclare {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name, without line breaks ([`crate::names::strip`]).
    pub name: Arc<str>,
    /// The exchange type, as named on the wire.
    pub kind: Arc<str>,
    /// Whether the exchange survives a restart.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// Whether the exchange is internal: clients cannot publish to it directly.
    pub internal: bool,
    /// The arguments.
    pub arguments: Table,
    /// The declaring user.
    pub user: Arc<str>,
}

/// The parameters of a queue declaration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueDeclare {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name, without line breaks; for a server-named queue the generated one
    /// ([`crate::names::server_named`]).
    pub name: Arc<str>,
    /// Whether the server generated the name, which allows the `amq.` prefix.
    pub server_named: bool,
    /// Whether the queue survives a restart. An exclusive queue never does.
    pub durable: bool,
    /// The connection that owns the queue, if it is exclusive.
    pub exclusive_owner: Option<ConnectionId>,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// The arguments.
    pub arguments: Table,
    /// The declaring user.
    pub user: Arc<str>,
    /// The id of an existing queue. Set only in snapshots.
    pub id: Option<QueueId>,
}
