//! [`TopologyCommand`]: the open set of commands. New commands are added here, because
//! [`Command`] is a released enum that cannot grow.

use super::{Command, QueueClaim, Unclaimed};
use crate::auth::{Dialect, Dialects};
use crate::behaviour::Status;
use crate::error::ResourceKind;
use crate::exchange::Exchange;
use crate::ids::QueueId;
use crate::link::ProgressSpec;
use crate::parameter::ParameterValue;
use crate::parameter::owner::Ownership;
use crate::queue_meta::QueueMeta;
use crate::queue_meta::history::QueueHistory;
use crate::time::Timestamp;
use leveret_codec::Table;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// One change to the topology, as the Raft log and snapshots store it from feature level 2 on.
/// Variants are serialized by position, so new ones must be added at the end.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TopologyCommand {
    /// A command whose patterns, parameter values and exchange types are as the user wrote them.
    /// Its patterns are [`Dialect::Ascii`], and a link that it defines has no owner.
    Basic(Command),
    /// Wraps a command that has no [basic](Self::basic) part with the user who issued it.
    By {
        /// The acting user.
        user: Arc<str>,
        /// The wrapped command.
        command: Box<Self>,
    },
    /// Sets a permission or a policy with a pattern in another dialect.
    WithDialects {
        /// The command.
        command: Command,
        /// The dialect of each of its patterns.
        dialects: Dialects,
    },
    /// Sets a shovel, an upstream or an upstream set together with its owner.
    PutLink(LinkSpec),
    /// Stores or removes the progress of a link.
    SetLinkProgress(Box<ProgressSpec>),
    /// Pauses or resumes the deliveries of a queue.
    SetPause(Box<PauseSpec>),
    /// Replaces the arguments of a durable queue or a Service Bus topic.
    SetArguments(Box<ArgumentsSpec>),
    /// Changes the type and the arguments of a durable queue, from feature level 3 on.
    ChangeQueue(Box<QueueChange>),
    /// Creates several durable objects, all or none, from feature level 3 on.
    Create(Box<Creation>),
    /// Claims a queue, from feature level 4 on.
    ClaimQueue(Box<QueueClaim>),
    /// Deletes a queue or removes one of its bindings, from feature level 4 on. It fails with
    /// `InUse` after a later claim, and with `NotFound` if the binding leads to another queue.
    IfUnclaimed {
        /// The condition.
        condition: Unclaimed,
        /// The deletion, which has the queue's id, or the unbind.
        command: Command,
    },
}

/// Durable objects that are created together. The outcome is `Put`, whose `created` is false if a
/// name is taken; nothing is created then.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Creation {
    /// The vhost.
    pub vhost: Arc<str>,
    /// A name that no queue and no exchange may have yet, in any ASCII case.
    pub name: Option<Arc<str>>,
    /// Declares of durable queues and exchanges, and binds from an existing or earlier exchange to
    /// a queue that an earlier one declares.
    pub commands: Vec<Command>,
}

impl From<Creation> for TopologyCommand {
    fn from(creation: Creation) -> Self {
        Self::Create(Box::new(creation))
    }
}

/// The new type, arguments and history of a queue.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueueChange {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub name: Arc<str>,
    /// The queue's id, so that a later queue of the same name is not affected.
    pub id: QueueId,
    /// The arguments that the queue must still have, so that concurrent changes do not undo each
    /// other. `None` in a snapshot.
    pub expected: Option<Table>,
    /// All arguments. Without `x-queue-type` the queue becomes a classic queue.
    pub arguments: Table,
    /// The queue's history after the change.
    pub history: QueueHistory,
}

impl QueueChange {
    /// Returns the change that gives a queue another history and keeps its arguments.
    #[must_use]
    pub fn of_history(queue: &QueueMeta, history: QueueHistory) -> Self {
        Self {
            vhost: Arc::clone(&queue.vhost),
            name: Arc::clone(&queue.name),
            id: queue.id,
            expected: Some(queue.arguments.clone()),
            arguments: queue.arguments.clone(),
            history,
        }
    }

    /// Returns whether the queue gets other arguments, and not only another history.
    #[must_use]
    pub fn changes_arguments(&self) -> bool {
        let arguments = self.arguments.to_bytes();
        self.expected.as_ref().is_none_or(|expected| expected.to_bytes() != arguments)
    }
}

impl From<QueueChange> for TopologyCommand {
    fn from(change: QueueChange) -> Self {
        Self::ChangeQueue(Box::new(change))
    }
}

/// The new arguments of a queue or a topic.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArgumentsSpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The name.
    pub name: Arc<str>,
    /// Whether it is a queue or a topic.
    pub kind: ResourceKind,
    /// If set, a queue is changed only if it still has this id.
    pub id: Option<QueueId>,
    /// All arguments.
    pub arguments: Table,
}

impl ArgumentsSpec {
    /// Returns the change of a queue.
    #[must_use]
    pub fn of_queue(queue: &QueueMeta, arguments: Table) -> Self {
        let vhost = Arc::clone(&queue.vhost);
        let name = Arc::clone(&queue.name);
        Self { vhost, name, kind: ResourceKind::Queue, id: Some(queue.id), arguments }
    }

    /// Returns the change of a topic.
    #[must_use]
    pub fn of_topic(topic: &Exchange, arguments: Table) -> Self {
        let vhost = Arc::clone(&topic.vhost);
        let name = Arc::clone(&topic.name);
        Self { vhost, name, kind: ResourceKind::Exchange, id: None, arguments }
    }

    /// Returns the name of its event and of its note in the timeline.
    pub(crate) fn event(&self) -> &'static str {
        match self.kind {
            ResourceKind::Queue => "queue.updated",
            ResourceKind::Exchange => "exchange.updated",
        }
    }
}

impl From<ArgumentsSpec> for TopologyCommand {
    fn from(spec: ArgumentsSpec) -> Self {
        Self::SetArguments(Box::new(spec))
    }
}

/// The definition of a shovel, an upstream or an upstream set that has an owner.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkSpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The parameter's component.
    pub component: Arc<str>,
    /// The parameter's name.
    pub name: Arc<str>,
    /// The user's JSON.
    pub value: ParameterValue,
    /// The owner.
    pub ownership: Ownership,
}

/// A request to pause or resume a queue.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseSpec {
    /// The vhost.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub name: Arc<str>,
    /// The queue's id, so that a later queue of the same name is not affected.
    pub id: QueueId,
    /// `None` resumes the queue.
    pub pause: Option<Pause>,
}

/// An operator's pause of a queue's deliveries.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// The user who paused the queue.
    pub by: Arc<str>,
    /// The start of the pause.
    pub at: Timestamp,
}

impl PauseSpec {
    /// Returns the command that pauses a queue, or resumes it if `pause` is `None`.
    #[must_use]
    pub fn command(queue: &QueueMeta, pause: Option<Pause>) -> TopologyCommand {
        let vhost = Arc::clone(&queue.vhost);
        let name = Arc::clone(&queue.name);
        TopologyCommand::SetPause(Box::new(Self { vhost, name, id: queue.id, pause }))
    }
}

impl From<Command> for TopologyCommand {
    fn from(command: Command) -> Self {
        Self::Basic(command)
    }
}

impl TopologyCommand {
    /// Returns the command that sets a parameter. A link without `ownership` is stored stopped.
    #[must_use]
    pub fn put_parameter(
        vhost: Arc<str>,
        component: Arc<str>,
        name: Arc<str>,
        value: ParameterValue,
        ownership: Option<Ownership>,
    ) -> Self {
        match ownership {
            Some(ownership) => Self::PutLink(LinkSpec { vhost, component, name, value, ownership }),
            None => Command::PutParameter { vhost, component, name, value }.into(),
        }
    }

    /// Returns the shortest form of a command with these dialects, so that equal commands compare
    /// as equal.
    pub(crate) fn with_dialects(command: Command, dialects: Dialects) -> Self {
        if dialects == Dialect::ALL_ASCII {
            Self::Basic(command)
        } else {
            Self::WithDialects { command, dialects }
        }
    }

    /// Attributes the command to `user`.
    #[must_use]
    pub fn by(self, user: &Arc<str>) -> Self {
        match self {
            Self::Basic(command) => Self::Basic(command.by(user)),
            Self::WithDialects { command, dialects } => {
                Self::WithDialects { command: command.by(user), dialects }
            }
            Self::IfUnclaimed { condition, command } => condition.guard(command.by(user)),
            other => Self::By { user: Arc::clone(user), command: Box::new(other) },
        }
    }

    /// Returns the user who issued the command, if any.
    #[must_use]
    pub fn actor(&self) -> Option<&Arc<str>> {
        match self {
            Self::By { user, .. } => Some(user),
            other => other.basic()?.actor(),
        }
    }

    /// Returns the pause or resume that this command is, if it is one.
    #[must_use]
    pub fn pause_spec(&self) -> Option<&PauseSpec> {
        match self {
            Self::By { command, .. } => command.pause_spec(),
            Self::SetPause(spec) => Some(spec),
            _ => None,
        }
    }

    /// Returns the change of arguments that this command is, if it is one.
    #[must_use]
    pub fn arguments_spec(&self) -> Option<&ArgumentsSpec> {
        match self {
            Self::By { command, .. } => command.arguments_spec(),
            Self::SetArguments(spec) => Some(spec),
            _ => None,
        }
    }

    /// Returns the change of a queue that this command is, if it is one.
    #[must_use]
    pub fn queue_change(&self) -> Option<&QueueChange> {
        match self {
            Self::By { command, .. } => command.queue_change(),
            Self::ChangeQueue(change) => Some(change),
            _ => None,
        }
    }

    /// Returns the creation that this command is, if it is one.
    #[must_use]
    pub fn creation(&self) -> Option<&Creation> {
        match self {
            Self::By { command, .. } => command.creation(),
            Self::Create(creation) => Some(creation),
            _ => None,
        }
    }

    /// Returns the commands of a creation, or the one that [`Self::basic`] returns.
    #[doc(hidden)]
    pub fn basic_commands(&self) -> impl Iterator<Item = &Command> {
        let parts = self.creation().into_iter().flat_map(|creation| &creation.commands);
        parts.chain(self.basic())
    }

    /// Returns the commands of a creation, each with its actor. Any other command has none.
    pub fn parts(&self) -> impl Iterator<Item = Self> {
        let commands = self.creation().into_iter().flat_map(|creation| &creation.commands);
        commands.map(|command| {
            let part = Self::from(command.clone());
            match self.actor() {
                Some(user) => part.by(user),
                None => part,
            }
        })
    }

    /// Names what the command does that needs feature level 3, if anything.
    #[must_use]
    pub fn level_3_feature(&self) -> Option<&'static str> {
        // An older node would ignore it.
        let has_status = || {
            let arguments = match self.basic().map(Command::inner) {
                Some(Command::DeclareQueue(declare)) => Some(&declare.arguments),
                Some(Command::DeclareExchange(declare)) => Some(&declare.arguments),
                _ => self.arguments_spec().map(|spec| &spec.arguments),
            };
            arguments.is_some_and(|arguments| Status::of_arguments(arguments) != Status::Active)
        };
        if self.queue_change().is_some() {
            Some("changing a queue")
        } else if self.creation().is_some() {
            Some("creating several objects at once")
        } else {
            has_status().then_some("a status other than Active")
        }
    }

    /// Names what the command does that needs feature level 4, if anything.
    #[must_use]
    pub fn level_4_feature(&self) -> Option<&'static str> {
        match self {
            Self::By { command, .. } => command.level_4_feature(),
            Self::ClaimQueue(_) | Self::IfUnclaimed { .. } => Some("a claim to a queue"),
            _ => None,
        }
    }

    /// Returns whether its result must wait until every serving node has applied it. A claim
    /// changes nothing that the clients of other nodes could miss.
    #[must_use]
    pub fn is_visible(&self) -> bool {
        !matches!(self, Self::ClaimQueue(_))
    }

    /// Returns the [`Command`] that this one consists of, with its wrappers. Only such commands are
    /// announced to peers as transient topology.
    #[must_use]
    pub fn basic(&self) -> Option<&Command> {
        match self {
            Self::Basic(command)
            | Self::WithDialects { command, .. }
            | Self::IfUnclaimed { command, .. } => Some(command),
            Self::By { command, .. } => command.basic(),
            Self::PutLink(_)
            | Self::SetLinkProgress(_)
            | Self::SetPause(_)
            | Self::SetArguments(_)
            | Self::ChangeQueue(_)
            | Self::Create(_)
            | Self::ClaimQueue(_) => None,
        }
    }
}

impl LinkSpec {
    /// Returns the command that sets the same parameter without an owner.
    #[must_use]
    pub fn unowned(&self) -> Command {
        let Self { vhost, component, name, value, .. } = self.clone();
        Command::PutParameter { vhost, component, name, value }
    }
}
