//! Changes the type and the arguments of a durable queue in place.
//!
//! An operator's [`ArgumentPatch`] becomes a [`QueueChange`], which has the whole result. The
//! caller checks its permissions, asks for its [`ChangePreview`], and proposes it.

mod patch;
mod preview;

use super::queues::settings_of;
use super::vhost::Vhost;
use super::{Changes, Topology};
use crate::arguments::{self, compare_table_value, table};
use crate::auth::{Resource, User};
use crate::behaviour::NUMBERS_ARGUMENT;
use crate::command::{Outcome, QueueChange, QueueDeclare};
use crate::error::{BrokerError, Permission, ResourceName};
use crate::exchange::check::{self, BindingCheck};
use crate::ids::QueueId;
use crate::queue_meta::QueueMeta;
use crate::queue_meta::history::{FormerArguments, QueueHistory};
use crate::settings::QueueKind;
use crate::time::Timestamp;
use leveret_codec::Table;
use std::fmt::Display;
use std::sync::Arc;

pub use patch::{ArgumentPatch, MIRRORED, Requester};
pub use preview::{ChangePreview, SettingChange};

/// The arguments that shape the stored state of a queue, each with the reason.
const FIXED_ARGUMENTS: [(&str, &str); 4] = [
    (table::MESSAGE_DEDUPLICATION.name(), "the queue's stored deduplication keys depend on it"),
    (table::CACHE_SIZE.name(), "the queue's stored deduplication keys depend on it"),
    (NUMBERS_ARGUMENT, "the sequence numbers of the stored messages depend on it"),
    (table::REQUIRES_SESSION.name(), "the sessions of the stored messages depend on it"),
];

/// The settings that decide which messages are dead-lettered, and where to. Those that keep a
/// message from its consumers can let it expire.
const DEAD_LETTER_SETTINGS: [&str; 17] = [
    "message-ttl",
    "max-length",
    "max-length-bytes",
    "overflow",
    "single-active-consumer",
    "delivery-limit",
    "visibility-timeout",
    "consumer-timeout",
    "message-group-header",
    "delayed-retry-min",
    "delayed-retry-max",
    "delayed-retry-type",
    "delayed-retry-multiplier",
    "delayed-retry-jitter",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-expired",
];

impl QueueChange {
    /// Returns the type that the queue gets.
    pub(super) fn kind(&self) -> Result<QueueKind, BrokerError> {
        arguments::queue_kind(&self.arguments, QueueKind::Classic, &self.resource())
    }

    fn resource(&self) -> ResourceName {
        ResourceName::queue(&self.vhost, Arc::clone(&self.name))
    }
}

impl Topology {
    /// Returns the history of a queue that has been changed in place.
    #[doc(hidden)]
    #[must_use]
    pub fn history_of(&self, queue: &QueueMeta) -> Option<&QueueHistory> {
        self.vhost(&queue.vhost)?.histories.get(&queue.id)
    }

    /// Returns the change after which a declare must have the queue's present arguments, or `None`
    /// if it must already.
    #[doc(hidden)]
    #[must_use]
    pub fn end_of_former_arguments(&self, queue: &QueueMeta) -> Option<QueueChange> {
        let history = self.history_of(queue).filter(|history| !history.former.is_empty())?;
        let history = QueueHistory { former: Vec::new(), backlog: history.backlog };
        Some(QueueChange::of_history(queue, history))
    }

    /// Returns the change that gives an imported queue these sets of former arguments.
    #[doc(hidden)]
    #[must_use]
    pub fn import_of_former_arguments(
        &self,
        queue: &QueueMeta,
        sets: &[Table],
        user: &Arc<str>,
        now: Timestamp,
    ) -> QueueChange {
        let mut backlog = self.history_of(queue).map(|history| history.backlog).unwrap_or_default();
        let mut former = Vec::new();
        for arguments in sets {
            backlog.changed_at = now.max(backlog.changed_at.plus(1));
            former.push(FormerArguments {
                arguments: arguments.clone(),
                replaced_at: backlog.changed_at,
                replaced_by: Arc::clone(user),
            });
        }
        QueueChange::of_history(queue, QueueHistory { former, backlog })
    }

    /// Checks a change before it is proposed.
    pub(super) fn admit_queue_change(&self, change: &QueueChange) -> Result<(), BrokerError> {
        let queue = self.queue_to_change(change)?;
        if !change.changes_arguments() {
            return Ok(());
        }
        let kind = change.kind()?;
        check_changeable(&queue, kind)?;
        for (name, reason) in FIXED_ARGUMENTS {
            if compare_table_value(name, &queue.resource(), &queue.arguments, &change.arguments)
                .is_err()
            {
                return Err(refusal(&queue, format_args!("{name} is fixed, because {reason}")));
            }
        }
        // Without a type, a declare would get the vhost's default.
        let mut arguments = change.arguments.clone();
        arguments.insert(arguments::QUEUE_TYPE, kind.name());
        self.check_new_queue(&QueueDeclare { arguments, ..queue.declaration() })?;
        self.require_vhost(&change.vhost)?.check_bindings(&queue, kind, Bindings::All)
    }

    /// Applies a committed change.
    pub(super) fn change_queue(
        &mut self,
        change: &QueueChange,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let old = self.queue_to_change(change)?;
        let kind = change.kind()?;
        let vhost = self.vhost_mut(&change.vhost)?;
        if change.expected.is_some() {
            // A snapshot with a binding that the new type cannot have would be unreadable.
            vhost.check_bindings(&old, kind, Bindings::Durable)?;
        }
        let queue = vhost.changed(&old, change, kind);
        let mut history = change.history.clone();
        // A new type can change the TTL through its policies.
        if change.expected.is_some() && settings_of(&queue).message_ttl != old.settings.message_ttl
        {
            history.backlog.ttl_changed_at = Some(history.backlog.changed_at);
        }
        vhost.object_bytes += history.bytes();
        let replaced = vhost.histories.insert(old.id, history);
        vhost.object_bytes -= replaced.map_or(0, |history| history.bytes());
        vhost.replace_queue(queue, changes);
        Ok(Outcome::Done)
    }

    /// Returns the commands that restore the histories, once their queues exist.
    pub(super) fn snapshot_histories(&self) -> impl Iterator<Item = QueueChange> {
        let changed = self.vhosts.values().flat_map(|vhost| vhost.histories.keys());
        changed.map(|id| {
            let Some(queue) = self.queue_by_id(*id) else {
                unreachable!("a history ends with its queue")
            };
            self.restoring_change(queue, &queue.arguments)
        })
    }

    /// Returns the unconditional change that gives a queue the arguments from a snapshot.
    pub(super) fn restoring_change(&self, queue: &QueueMeta, arguments: &Table) -> QueueChange {
        let history = self.history_of(queue).cloned().unwrap_or_default();
        let change = QueueChange::of_history(queue, history);
        QueueChange { expected: None, arguments: arguments.clone(), ..change }
    }

    fn queue_to_change(&self, change: &QueueChange) -> Result<Arc<QueueMeta>, BrokerError> {
        let found = self.queue(&change.vhost, &change.name);
        let Some(queue) = found.filter(|queue| queue.id == change.id && queue.durable) else {
            return Err(BrokerError::NotFound(change.resource()));
        };
        let present = queue.arguments.to_bytes();
        if change.expected.as_ref().is_some_and(|expected| expected.to_bytes() != present) {
            return Err(refusal(queue, "another change came first; check it, and try again"));
        }
        Ok(Arc::clone(queue))
    }

    /// Checks the permissions for the dead letters of a change, also if a policy sets the exchange.
    ///
    /// # Errors
    /// The user may not read the queue, or write to that exchange.
    #[doc(hidden)]
    pub fn authorise_dead_letters(
        &self,
        user: &User,
        preview: &ChangePreview,
    ) -> Result<(), BrokerError> {
        let queue = &preview.after;
        let Some(target) = &queue.settings.dead_letter else { return Ok(()) };
        if preview.settings.iter().any(|setting| DEAD_LETTER_SETTINGS.contains(&&*setting.name)) {
            self.check(user, &queue.vhost, Permission::Read, Resource::Queue(&queue.name))?;
            self.check(
                user,
                &queue.vhost,
                Permission::Write,
                Resource::Exchange(&target.exchange),
            )?;
        }
        Ok(())
    }
}

/// The bindings that a check covers.
#[derive(Clone, Copy, PartialEq)]
enum Bindings {
    All,
    /// Those that every node has at the same position of the Raft log.
    Durable,
}

impl Vhost {
    /// Returns the histories of the queues that have been changed in place.
    #[doc(hidden)]
    pub fn histories(&self) -> impl Iterator<Item = (QueueId, &QueueHistory)> {
        self.histories.iter().map(|(queue, history)| (*queue, history))
    }

    /// Returns a queue's metadata after a change, except for its settings.
    fn changed(&self, old: &QueueMeta, change: &QueueChange, kind: QueueKind) -> QueueMeta {
        let queue = QueueMeta { kind, arguments: change.arguments.clone(), ..old.clone() };
        if kind == old.kind { queue } else { self.with_policies(queue) }
    }

    /// Checks that the exchanges to which a queue is bound accept a queue of type `kind`.
    fn check_bindings(
        &self,
        queue: &QueueMeta,
        kind: QueueKind,
        which: Bindings,
    ) -> Result<(), BrokerError> {
        let is_checked = |is_durable| kind != queue.kind && (is_durable || which == Bindings::All);
        let bindings = self.bindings_to_queue(&queue.name);
        for binding in bindings.filter(|binding| is_checked(binding.durable)) {
            let Some(source) = self.exchange(&binding.source) else { continue };
            let wanted = BindingCheck {
                key: &binding.key,
                arguments: &binding.arguments,
                queue: Some(kind),
            };
            if check::binding(source, wanted).is_err() {
                let exchange = &binding.source;
                let kind = kind.name();
                let reason = format!("exchange '{exchange}' cannot be bound to a {kind} queue");
                return Err(refusal(queue, reason));
            }
        }
        Ok(())
    }
}

/// Checks that a queue can be changed at all, and can get the type `kind`.
fn check_changeable(queue: &QueueMeta, kind: QueueKind) -> Result<(), BrokerError> {
    let reason = if queue.is_backing_queue() || queue.is_state_stream() {
        "it is an internal queue"
    } else if !queue.durable {
        "it is not durable, so its clients would recreate it with their own arguments; a policy \
         can change its settings"
    } else if (queue.kind == QueueKind::Stream) != (kind == QueueKind::Stream) {
        "a stream keeps the messages that consumers have read and a queue does not, so neither can \
         become the other; move the messages with a shovel"
    } else {
        return Ok(());
    };
    Err(refusal(queue, reason))
}

/// Returns the error for a change that is refused.
#[must_use]
pub fn refusal(queue: &QueueMeta, reason: impl Display) -> BrokerError {
    BrokerError::Validation(format!("cannot change {}: {reason}", queue.resource()).into())
}

/// Returns an error's text, without the heading that RabbitMQ gives validation errors.
#[doc(hidden)]
#[must_use]
pub fn reason_of(error: &BrokerError) -> String {
    match error {
        BrokerError::Validation(reason) => reason.to_string(),
        other => other.explain(),
    }
}
