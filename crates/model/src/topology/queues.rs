//! Declaring and deleting queues.
// rabbitmq: queue.declare, queue.delete

use super::access::Examined;
use super::policies::takes_policies;
use super::vhost::{QueueEntry, Vhost};
use super::{Changes, OwnedQueue, Topology};
use crate::arguments::{self, QUEUE_TYPE, table};
use crate::behaviour::is_state_stream;
use crate::command::{Applied, Change, Outcome, QueueDeclare};
use crate::error::{ArgumentError, BrokerError, ResourceKind, ResourceName};
use crate::footprint;
use crate::ids::{ConnectionId, QueueId};
use crate::limits::OWNED_QUEUES_PER_STEP;
use crate::names;
use crate::policy::{Subject, merge};
use crate::queue_meta::QueueMeta;
use crate::settings::{QueueKind, QueueSettings};
use leveret_codec::Value;
use std::sync::Arc;

const DEAD_LETTER_EXCHANGE: &str = table::DEAD_LETTER_EXCHANGE.name();

impl QueueDeclare {
    /// Returns the resource name used in error texts.
    #[must_use]
    pub fn resource(&self) -> ResourceName {
        ResourceName::queue(&self.vhost, self.name.clone())
    }

    /// Returns whether the queue would survive a restart. An exclusive queue never does.
    #[must_use]
    pub fn effective_durable(&self) -> bool {
        self.durable && self.exclusive_owner.is_none()
    }

    /// Checks that the client may declare this name. RabbitMQ does this before it checks
    /// permissions.
    ///
    /// # Errors
    /// [`BrokerError::ReservedName`], [`BrokerError::NameTooLong`].
    pub fn check_name(&self) -> Result<(), BrokerError> {
        if self.server_named {
            return names::check_length(ResourceKind::Queue, &self.name);
        }
        names::check(ResourceKind::Queue, &self.vhost, &self.name)
    }
}

impl Vhost {
    /// Returns the queue type of a declare. The vhost's default applies only to a durable queue
    /// that is neither exclusive nor auto-delete.
    // rabbitmq: default_queue_type
    pub(super) fn queue_kind(&self, declare: &QueueDeclare) -> Result<QueueKind, BrokerError> {
        let plain = declare.effective_durable() && !declare.auto_delete;
        let default = match self.info.default_queue_type {
            Some(kind) if plain => kind,
            _ => QueueKind::default(),
        };
        arguments::queue_kind(&declare.arguments, default, &declare.resource())
    }

    /// Returns the metadata with the policies that apply to it. Its settings are unchanged.
    pub(super) fn with_policies(&self, mut queue: QueueMeta) -> QueueMeta {
        if takes_policies(&queue) {
            let subject = Subject::queue(&queue.name, queue.kind);
            queue.policy = self.policies.choose(&subject);
            queue.operator_policy = self.operator_policies.choose(&subject);
        }
        queue
    }

    /// Returns the metadata with the settings that follow from its arguments and policies.
    pub(super) fn with_settings(&mut self, queue: QueueMeta) -> QueueMeta {
        let settings = settings_of(&queue);
        if settings != *self.last_settings {
            self.last_settings = Arc::new(settings);
        }
        QueueMeta { settings: Arc::clone(&self.last_settings), ..queue }
    }

    /// Replaces the metadata of an existing queue, and computes its settings.
    pub(super) fn replace_queue(&mut self, queue: QueueMeta, changes: &mut Changes) {
        let queue = Arc::new(self.with_settings(queue));
        let slot = self.queues.slot(&*queue.name);
        let slot = slot.unwrap_or_else(|| unreachable!("the caller has found the queue"));
        self.note_status(slot, queue.status());
        let Some(entry) = self.queues.at_mut(slot) else { unreachable!("the slot is in use") };
        self.object_bytes += footprint::object(&queue.arguments);
        self.object_bytes -= footprint::object(&entry.meta.arguments);
        entry.meta = Arc::clone(&queue);
        changes.push(Change::QueueChanged(queue));
    }

    pub(super) fn add_queue(&mut self, meta: &Arc<QueueMeta>) {
        self.object_bytes += footprint::object(&meta.arguments);
        let entry = QueueEntry { meta: meta.clone(), incoming: Vec::new() };
        let slot = self.queues.insert(meta.name.clone(), entry);
        self.note_status(slot, meta.status());
        let slot = slot as usize;
        if self.queue_ids.len() <= slot {
            self.queue_ids.resize(slot + 1, QueueId::default());
        }
        if let Some(id) = self.queue_ids.get_mut(slot) {
            *id = meta.id;
        }
    }

    /// Removes a queue and its bindings. Returns the number of auto-delete exchanges removed with
    /// them.
    pub(super) fn remove_queue(&mut self, meta: &Arc<QueueMeta>, changes: &mut Changes) -> u64 {
        let Some(slot) = self.queues.slot(&*meta.name) else { return 0 };
        let incoming = self.queues.at(slot).map(|e| e.incoming.clone()).unwrap_or_default();
        let mut n = 0;
        changes.push(Change::QueueRemoved(meta.clone()));
        for binding in incoming {
            if let Some(source) = self.drop_binding(binding, changes) {
                n += self.collect_unused(source, changes);
            }
        }
        let removed = self.queues.remove(&meta.name);
        self.object_bytes -= removed.map_or(0, |it| footprint::object(&it.meta.arguments));
        self.deleting.remove(&slot);
        self.closed_queues.remove(&slot);
        self.mirrored.remove(&meta.id);
        self.pauses.remove(&meta.id);
        self.claims.remove(&meta.id);
        self.object_bytes -= self.histories.remove(&meta.id).map_or(0, |history| history.bytes());
        n
    }
}

/// Computes the settings that follow from a queue's arguments and policies.
pub(super) fn settings_of(queue: &QueueMeta) -> QueueSettings {
    if let Some(exchange) = names::delayed_exchange_of(&queue.name) {
        let delays_for = Some(exchange.into());
        return QueueSettings { durable: queue.durable, delays_for, ..QueueSettings::default() };
    }
    let policy = queue.policy.as_deref();
    let operator = queue.operator_policy.as_deref();
    let policies = merge::Policies { policy, operator };
    let flags = merge::Flags { durable: queue.durable, auto_delete: queue.auto_delete };
    let sources = merge::Sources { kind: queue.kind, arguments: &queue.arguments, policies };
    merge::settings(flags, sources)
}

/// Rejects the flags that the queue type does not support.
// rabbitmq: quorum queues and streams are durable, shared and named by clients
fn check_properties(declare: &QueueDeclare, kind: QueueKind) -> Result<(), BrokerError> {
    if kind == QueueKind::Classic {
        return Ok(());
    }
    if declare.server_named && !is_internal(&declare.name) {
        return Err(BrokerError::ServerNamed(kind));
    }
    let unsupported = if declare.auto_delete {
        Some("auto-delete")
    } else if declare.exclusive_owner.is_some() {
        Some("exclusive-owner")
    } else if !declare.durable {
        Some("non-durable")
    } else {
        None
    };
    match unsupported {
        None => Ok(()),
        Some(property) => {
            let queue = declare.resource();
            Err(BrokerError::InvalidProperty { property: property.into(), queue })
        }
    }
}

/// Returns whether a declare is the broker's own.
fn is_internal(queue: &str) -> bool {
    is_state_stream(queue) || names::scheduling_topic_of(queue).is_some()
}

/// Returns whether `n` queues in these vhosts reach the limit. Backing queues do not count.
fn is_limit_reached<'a>(limit: u64, n: u64, vhosts: impl Iterator<Item = &'a Vhost>) -> bool {
    let backing_queues =
        |vhost: &Vhost| vhost.queues().filter(|queue| queue.is_backing_queue()).count() as u64;
    // Backing queues are counted only when they can change the result.
    n >= limit && n - vhosts.map(backing_queues).sum::<u64>() >= limit
}

impl Topology {
    /// Looks up the queue of a declare and checks that it is equivalent or can be created. The
    /// caller checks permissions, including those for a dead-letter exchange, before it submits the
    /// command. The other arguments and the limits are checked on submission.
    ///
    /// # Errors
    /// [`BrokerError::ReservedName`], [`BrokerError::ResourceLocked`],
    /// [`BrokerError::Inequivalent`], or an invalid queue type or dead-letter exchange.
    pub fn examine_queue_declare(
        &self,
        declare: &QueueDeclare,
    ) -> Result<Examined<Arc<QueueMeta>>, BrokerError> {
        declare.check_name()?;
        let vhost = self.require_vhost(&declare.vhost)?;
        if vhost.queue_deletion(&declare.name).is_none()
            && let Some(queue) = self.redeclared(vhost, declare)?
        {
            return Ok(Examined::Existing(queue.clone()));
        }
        vhost.queue_kind(declare)?;
        match declare.arguments.get(DEAD_LETTER_EXCHANGE) {
            None | Some(Value::LongString(_)) => Ok(Examined::Absent),
            Some(other) => {
                let kind = other.kind();
                let resource = declare.resource();
                let error = ArgumentError::wrong_type(kind, DEAD_LETTER_EXCHANGE, resource);
                Err(BrokerError::InvalidArgument(Box::new(error)))
            }
        }
    }

    pub(super) fn declare_queue(
        &mut self,
        declare: &QueueDeclare,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        self.remove_shadowed_queue(declare, changes)?;
        let vhost = self.require_vhost(&declare.vhost)?;
        if let Some(queue) = vhost.declared(declare)?.cloned() {
            return Ok(Outcome::QueueDeclared { created: false, queue });
        }
        vhost.check_topic_of(declare)?;
        let kind = vhost.queue_kind(declare)?;
        let queue = self.add_queue(declare, kind)?;
        changes.push(Change::QueueAdded(queue.clone()));
        Ok(Outcome::QueueDeclared { created: true, queue })
    }

    /// Removes a transient queue that has the name of a new durable one. Committed state takes
    /// precedence.
    fn remove_shadowed_queue(
        &mut self,
        declare: &QueueDeclare,
        changes: &mut Changes,
    ) -> Result<(), BrokerError> {
        let known = || self.queue(&declare.vhost, &declare.name);
        if declare.effective_durable() && known().is_some_and(|it| !self.is_committed(it.id)) {
            self.delete_queue(&declare.vhost, &declare.name, None, changes)?;
        }
        Ok(())
    }

    /// Validates the arguments and flags of a new queue.
    pub(super) fn check_new_queue(&self, declare: &QueueDeclare) -> Result<(), BrokerError> {
        let kind = self.require_vhost(&declare.vhost)?.queue_kind(declare)?;
        arguments::validate(&declare.arguments, kind, &declare.resource())?;
        check_properties(declare, kind)?;
        crate::behaviour::forward::check_arguments(&declare.arguments)?;
        if kind == QueueKind::Stream {
            arguments::check_stream_sizes(&declare.arguments)?;
        }
        Ok(())
    }

    /// Checks that the queue limits allow one more queue, counting uncommitted declares.
    pub(super) fn check_queue_limits(&self, declare: &QueueDeclare) -> Result<(), BrokerError> {
        let vhost = self.require_vhost(&declare.vhost)?;
        let here = || vhost.queues.len() as u64 + self.n_proposed_queues(Some(vhost));
        let all = || self.n_queues() + self.n_proposed_queues(None);
        match (vhost.limits.queues, self.config.limits.queues) {
            _ if is_internal(&declare.name) => Ok(()),
            (Some(limit), _) if is_limit_reached(limit, here(), std::iter::once(vhost)) => {
                Err(BrokerError::VhostQueueLimit { queue: declare.resource(), limit })
            }
            (_, Some(limit)) if is_limit_reached(limit, all(), self.vhosts()) => {
                Err(BrokerError::QueueLimit { name: declare.name.clone(), limit })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn add_queue(
        &mut self,
        declare: &QueueDeclare,
        kind: QueueKind,
    ) -> Result<Arc<QueueMeta>, BrokerError> {
        let durable = declare.effective_durable();
        let id = match declare.id {
            Some(id) => id,
            None => self.ids.take(durable),
        };
        self.ids.restored(id);
        let vhost = self.vhost_mut(&declare.vhost)?;
        let mut arguments = declare.arguments.clone();
        // rabbitmq: a default type is written into the arguments
        if kind != QueueKind::default() && !arguments.contains_key(QUEUE_TYPE) {
            arguments.insert(QUEUE_TYPE, kind.name());
        }
        let queue = QueueMeta {
            id,
            vhost: vhost.info.name.clone(),
            name: declare.name.clone(),
            durable,
            auto_delete: declare.auto_delete,
            kind,
            exclusive_owner: declare.exclusive_owner,
            arguments,
            settings: Arc::default(),
            policy: None,
            operator_policy: None,
            created_by: declare.user.clone(),
        };
        let queue = vhost.with_policies(queue);
        let queue = Arc::new(vhost.with_settings(queue));
        vhost.add_queue(&queue);
        if let Some(owner) = queue.exclusive_owner {
            let owned = OwnedQueue { vhost: queue.vhost.clone(), name: queue.name.clone() };
            self.owned.entry(owner).or_default().insert(queue.id, owned);
        }
        Ok(queue)
    }

    pub(super) fn delete_queue(
        &mut self,
        vhost: &str,
        name: &str,
        id: Option<QueueId>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.vhost_mut(vhost)?;
        let queue = vhost.queue(name).filter(|queue| id.is_none_or(|id| id == queue.id)).cloned();
        let Some(queue) = queue else { return Ok(Outcome::Deleted { existed: false }) };
        let n = vhost.remove_queue(&queue, changes);
        self.n_exchanges -= n;
        self.disown(&queue);
        Ok(Outcome::Deleted { existed: true })
    }

    pub(super) fn disown(&mut self, queue: &QueueMeta) {
        let Some(owner) = queue.exclusive_owner else { return };
        let Some(owned) = self.owned.get_mut(&owner) else { return };
        owned.remove(&queue.id);
        if owned.is_empty() {
            self.owned.remove(&owner);
        }
    }

    /// Returns whether a connection has exclusive queues, and so needs
    /// [`crate::command::Command::DeleteOwned`] when it closes.
    #[must_use]
    pub fn owns_queues(&self, connection: ConnectionId) -> bool {
        self.owned.contains_key(&connection)
    }

    /// Deletes [`OWNED_QUEUES_PER_STEP`] of a connection's exclusive queues, ahead of
    /// [`crate::command::Command::DeleteOwned`]. Returns `None` once that command has no more than
    /// one step's work left.
    pub fn delete_owned_step(&mut self, connection: ConnectionId) -> Option<Applied> {
        let owned = self.owned.get(&connection).filter(|all| all.len() > OWNED_QUEUES_PER_STEP)?;
        let step = owned.iter().take(OWNED_QUEUES_PER_STEP);
        let step: Vec<_> = step.map(|(id, queue)| (*id, queue.clone())).collect();
        let outcome = Outcome::Deleted { existed: true };
        let mut changes = Changes::default();
        for (id, OwnedQueue { vhost, name }) in step {
            // The vhost exists: deleting it would have disowned the queue.
            let _ = self.delete_queue(&vhost, &name, Some(id), &mut changes);
        }
        self.note_changes(None, &changes);
        (!changes.0.is_empty()).then_some(Applied { outcome, changes: changes.0 })
    }

    pub(super) fn delete_owned(
        &mut self,
        connection: ConnectionId,
        changes: &mut Changes,
    ) -> Outcome {
        let Some(owned) = self.owned.remove(&connection) else {
            return Outcome::Deleted { existed: false };
        };
        for (id, OwnedQueue { vhost, name }) in owned {
            // The vhost exists: deleting it would have disowned the queue.
            let _ = self.delete_queue(&vhost, &name, Some(id), changes);
        }
        Outcome::Deleted { existed: true }
    }
}
