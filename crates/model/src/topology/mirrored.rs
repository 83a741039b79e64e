//! Mirrored non-durable queues and delayed exchanges.
//!
//! Replicas are assigned in Raft, so such a queue is *committed*: it is in the log and in snapshots
//! like a durable one, although clients see it as non-durable. [`Command::Mirrored`] declares it,
//! or commits an existing transient queue under its id. A non-durable delayed exchange is committed
//! together with its backing queue. Bindings of either stay transient.

use crate::names;
use std::sync::Arc;

use super::exchanges::backing_declare;
use super::snapshot::{declare, declare_exchange};
use super::vhost::Vhost;
use super::{Changes, Topology};
use crate::command::{Change, Command, ExchangeDeclare, Outcome, QueueDeclare};
use crate::error::BrokerError;
use crate::exchange::{Exchange, ExchangeKind, delay};
use crate::ids::QueueId;
use crate::policy::Subject;
use crate::policy::{Policy, effective_definition};
use crate::queue_meta::QueueMeta;
use crate::settings::QueueKind;

const HA_MODE: &str = "ha-mode";

impl QueueMeta {
    /// Returns whether the queue is non-durable and should have mirrors: it backs a delayed
    /// exchange, or it is not exclusive and its policy asks for them.
    #[must_use]
    pub fn wants_mirrors(&self) -> bool {
        !self.durable
            && self.exclusive_owner.is_none()
            && (self.is_backing_queue()
                || asks_for_mirrors(self.policy.as_deref(), self.operator_policy.as_deref()))
    }

    /// Returns the command that deletes the queue, together with its delayed exchange if it backs
    /// one.
    #[must_use]
    pub fn removal(&self) -> Command {
        let vhost = Arc::clone(&self.vhost);
        match names::delayed_exchange_of(&self.name) {
            Some(name) => Command::DeleteExchange { vhost, name: name.into(), if_unused: false },
            None => self.delete_command(),
        }
    }
}

impl Topology {
    /// Returns whether a queue exists and is in the Raft state, as a durable or a mirrored one.
    #[must_use]
    pub fn is_committed(&self, queue: QueueId) -> bool {
        let Some(meta) = self.queue_by_id(queue) else { return false };
        self.vhost(&meta.vhost).is_some_and(|vhost| vhost.is_committed(meta))
    }

    /// Returns whether an exchange is in the Raft state, as a durable or a mirrored one.
    #[must_use]
    pub fn is_committed_exchange(&self, exchange: &Exchange) -> bool {
        self.vhost(&exchange.vhost).is_some_and(|vhost| vhost.is_committed_exchange(exchange))
    }

    /// Returns the committed non-durable queues, in the same order on every node.
    pub fn mirrored_queues(&self) -> impl Iterator<Item = &Arc<QueueMeta>> {
        let ids = self.vhosts.values().flat_map(|vhost| &vhost.mirrored);
        ids.filter_map(|id| self.queue_by_id(*id))
    }

    /// Returns the committed non-durable queue that a [`Command::Mirrored`] names.
    #[must_use]
    pub fn mirrored_queue_of(&self, command: &Command) -> Option<&Arc<QueueMeta>> {
        command.mirrored()?;
        let queue = match command.inner() {
            Command::DeclareQueue(it) => self.queue(&it.vhost, &it.name),
            Command::DeclareExchange(it) => self.queue(&it.vhost, &delay::queue_name(&it.name)),
            _ => None,
        };
        queue.filter(|queue| !queue.durable && self.is_committed(queue.id))
    }

    /// Returns the [`Command::Mirrored`] form of a client's declare, if it would create a
    /// non-durable queue or exchange that should have mirrors, or names a committed one. Like that
    /// of a durable object, such a repeat may have to wait for nodes that lack the first declare.
    #[must_use]
    pub fn mirrored_declare(&self, command: &Command) -> Option<Command> {
        let is_wanted = match command.inner() {
            Command::DeclareQueue(it) if !it.durable && it.exclusive_owner.is_none() => {
                let vhost = self.vhost(&it.vhost)?;
                match vhost.queue(&it.name) {
                    Some(known) => vhost.mirrored.contains(&known.id),
                    // The policy may have ended while an earlier declare is on its way.
                    None => vhost.mirrors_name(&it.name) || self.reservations.has_mirrored(it),
                }
            }
            Command::DeclareExchange(it) if !it.durable => {
                let known = self.exchange(&it.vhost, &it.name);
                *it.kind == *ExchangeKind::DelayedMessage.name()
                    && known.is_none_or(|known| !known.durable && self.is_committed_exchange(known))
            }
            _ => false,
        };
        (is_wanted && command.mirrored().is_none()).then(|| {
            let wrapped = mirrored(None, command.inner().clone());
            match command.actor() {
                Some(user) => wrapped.by(user),
                None => wrapped,
            }
        })
    }

    /// Returns at most `n` commands that commit transient queues and delayed exchanges which should
    /// have mirrors. `own` selects this node's queues. Any node commits a delayed exchange whose
    /// backing queue was lost.
    #[must_use]
    pub fn conversions(&self, own: impl Fn(QueueId) -> bool, n: usize) -> Vec<Command> {
        let mut out = Vec::new();
        for vhost in self.vhosts.values() {
            let is_due = |queue: &QueueMeta| own(queue.id) && !vhost.is_committed(queue);
            let delayed = vhost.exchanges().filter(|it| !it.durable && it.kind.delays());
            let exchanges = delayed.filter_map(|exchange| {
                let queue = vhost.queue(&delay::queue_name(&exchange.name));
                let command = || mirrored(queue.map(|it| it.id), declare_exchange(exchange));
                queue.is_none_or(|queue| is_due(queue)).then(command)
            });
            let queues = vhost
                .queues()
                .filter(|queue| is_due(queue) && !queue.is_backing_queue() && queue.wants_mirrors())
                .map(|queue| mirrored(Some(queue.id), declare(queue)));
            let room = n - out.len();
            out.extend(exchanges.chain(queues).take(room));
        }
        out
    }

    /// Returns whether a command declares an existing delayed exchange that has lost its queue.
    pub(super) fn lacks_backing_queue(&self, command: &Command) -> bool {
        let Command::DeclareExchange(it) = command else { return false };
        let name = self.exchange(&it.vhost, &it.name).and_then(|known| known.backing_queue());
        name.is_some_and(|name| self.queue(&it.vhost, &name).is_none())
    }

    /// Executes the declare inside a [`Command::Mirrored`].
    pub(super) fn declare_mirrored(
        &mut self,
        command: &Command,
        id: Option<QueueId>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        match command {
            Command::DeclareQueue(it) => self.commit_queue(it, id, changes),
            Command::DeclareExchange(it) => self.commit_exchange(it, id, changes),
            _ => Err(BrokerError::Internal("only a declare can be mirrored".into())),
        }
    }

    /// Commits the transient queue `id` in place. Any other transient queue of the name is
    /// replaced, so the result is the same on every node.
    fn commit_queue(
        &mut self,
        declare: &QueueDeclare,
        id: Option<QueueId>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.require_vhost(&declare.vhost)?;
        let queue = match vhost.queue(&declare.name).cloned() {
            Some(queue) if vhost.is_committed(&queue) => {
                return self.declare_queue(declare, changes);
            }
            Some(queue) if Some(queue.id) == id => queue,
            _ => {
                self.delete_queue(&declare.vhost, &declare.name, None, changes)?;
                let id = Some(id.unwrap_or_else(|| self.ids.take(true)));
                let declare = QueueDeclare { id, ..declare.clone() };
                let queue = self.add_queue(&declare, QueueKind::Classic)?;
                changes.push(Change::QueueAdded(Arc::clone(&queue)));
                queue
            }
        };
        self.vhost_mut(&declare.vhost)?.mirrored.insert(queue.id);
        Ok(Outcome::QueueDeclared { created: true, queue })
    }

    /// Commits a delayed exchange and its backing queue. An equal transient exchange is kept, with
    /// its bindings.
    fn commit_exchange(
        &mut self,
        declare: &ExchangeDeclare,
        id: Option<QueueId>,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let vhost = self.vhost_mut(&declare.vhost)?;
        match vhost.exchange(&declare.name).cloned() {
            Some(known) if vhost.is_committed_exchange(&known) => {
                return self.declare_exchange(declare, changes);
            }
            Some(known) if known.is_defined_by(declare) => vhost.set_creator(declare),
            _ => {
                let n = vhost.remove_exchange_cascading(&declare.name, changes);
                self.n_exchanges -= n;
            }
        }
        let queue = backing_declare(delay::queue_name(&declare.name), declare);
        self.commit_queue(&queue, id, changes)?;
        self.declare_exchange(declare, changes)
    }
}

impl Exchange {
    /// Returns whether the exchange has exactly the type, flags and arguments of a declare.
    #[must_use]
    pub fn is_defined_by(&self, declare: &ExchangeDeclare) -> bool {
        let own = self.declaration();
        declare.kind == own.kind
            && (declare.durable, declare.auto_delete, declare.internal)
                == (own.durable, own.auto_delete, own.internal)
            // As bytes, since a NaN is not equal to itself.
            && declare.arguments.to_bytes() == own.arguments.to_bytes()
    }
}

impl Vhost {
    pub(super) fn is_committed(&self, queue: &QueueMeta) -> bool {
        queue.durable || self.mirrored.contains(&queue.id)
    }

    pub(super) fn is_committed_exchange(&self, exchange: &Exchange) -> bool {
        let backing = || self.queue(&exchange.backing_queue()?);
        exchange.durable || backing().is_some_and(|queue| self.mirrored.contains(&queue.id))
    }

    /// Returns whether the policies ask for mirrors of a classic queue with this name. No pattern
    /// is matched unless a policy has an `ha-mode`.
    fn mirrors_name(&self, name: &Arc<str>) -> bool {
        let sets = [&self.policies, &self.operator_policies];
        sets.iter().flat_map(|set| set.iter()).any(|policy| policy.get(HA_MODE).is_some()) && {
            let [policy, operator] =
                sets.map(|set| set.choose(&Subject::queue(name, QueueKind::Classic)));
            asks_for_mirrors(policy.as_deref(), operator.as_deref())
        }
    }

    /// Records the declaring user, who may differ between nodes for a transient exchange.
    fn set_creator(&mut self, declare: &ExchangeDeclare) {
        let slot = self.exchanges.slot(&*declare.name);
        if let Some(entry) = slot.and_then(|slot| self.exchanges.at_mut(slot)) {
            Arc::make_mut(&mut entry.meta).created_by = Arc::clone(&declare.user);
        }
    }
}

pub(super) fn mirrored(queue: Option<QueueId>, declare: Command) -> Command {
    Command::Mirrored { queue, command: Box::new(declare) }
}

/// Returns whether the policies have an `ha-mode` other than `exactly` one replica.
fn asks_for_mirrors(policy: Option<&Policy>, operator: Option<&Policy>) -> bool {
    if policy.into_iter().chain(operator).all(|policy| policy.get(HA_MODE).is_none()) {
        return false;
    }
    let definition = effective_definition(policy, operator);
    let get = |key: &str| definition.iter().find(|(name, _)| &**name == key).map(|(_, it)| it);
    get(HA_MODE).and_then(|mode| mode.as_str()) != Some("exactly")
        || get("ha-params").and_then(|n| n.as_i64()).is_some_and(|n| n > 1)
}
