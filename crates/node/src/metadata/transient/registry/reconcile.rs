//! Reconciles the transient part of the routing table with the registry, one dirty key at a time.
//!
//! Committed queues, exchanges and bindings are never changed here; they follow only the Raft log.
//! A converted queue or exchange keeps its entry until it is deleted, because a node that has not
//! applied the conversion still depends on the entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_cluster::wire::routing::{Entry, Item};
use leveret_engine::{
    BindingSpec, Change, Command, Destination, ExchangeDeclare, QueueId, Topology,
};

use super::key::Key;
use super::{Registry, queue_id, tags};
use crate::state::{count_entries, is_created_by};

impl Registry {
    /// Installs and removes queues, exchanges and bindings until no key is dirty. Returns the
    /// changes to the routing table.
    pub(crate) fn reconcile(&mut self, topology: &mut Topology) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut collected = BTreeMap::new();
        while let Some(key) = self.set.dirty.pop_first() {
            count_entries(1);
            let obsolete =
                tags(self.set.at(&key).filter(|it| self.is_obsolete(topology, &key, it)));
            self.set.retract(obsolete);
            let step = match &key {
                Key::Queue(vhost, name) => {
                    self.note_contest(&key, topology.is_queue_reserved(vhost, name));
                    self.queue_step(topology, &key, vhost, name)
                }
                Key::Exchange(vhost, name) => {
                    self.auto_delete(&key);
                    self.exchange_step(topology, &key, vhost, name)
                }
                Key::Binding(binding) => self.binding_step(topology, &key, &binding.spec),
            };
            // A step can be refused, for example if its vhost does not exist yet. The key becomes
            // dirty again when that changes.
            if let Some(Ok(applied)) = step.map(|command| topology.execute_command(&command.into()))
            {
                for change in &applied.changes {
                    self.note_step_effect(&key, change, &mut collected);
                }
                changes.extend(applied.changes);
            }
        }
        changes
    }

    /// Records an effect of reconciling `key`.
    ///
    /// The table auto-deletes an exchange with its last installed binding, and it is installed
    /// again at once if the set has bindings to a fenced node's queues. Those can be any number and
    /// need no recheck. `collected` has the exchanges in between.
    fn note_step_effect(
        &mut self,
        key: &Key,
        change: &Change,
        collected: &mut BTreeMap<Key, ExchangeDeclare>,
    ) {
        if let Change::ExchangeRemoved(exchange) | Change::ExchangeAdded(exchange) = change {
            let changed = Key::exchange(&exchange.vhost, &exchange.name);
            if matches!(change, Change::ExchangeAdded(_)) {
                if collected.remove(&changed).is_some_and(|it| exchange.is_defined_by(&it)) {
                    return self.set.touch_with_bindings_to(changed);
                }
            } else if changed != *key && !exchange.durable {
                collected.insert(changed.clone(), exchange.declaration());
                return self.set.touch_with_bindings_to(changed);
            }
        }
        self.note_effects(std::slice::from_ref(change));
    }

    /// Returns whether an entry can certainly never be installed again.
    fn is_obsolete(&self, topology: &Topology, key: &Key, entry: &Entry) -> bool {
        // The local state is conclusive only if this node has applied as much of the log as the
        // entry's origin had.
        let is_current = entry.made_at <= self.position;
        let was_deleted = |key: &Key| self.deleted_exchanges.is_after(key, entry.made_at);
        if self.deleted_vhosts.is_after(key.vhost(), entry.made_at) {
            return true;
        }
        let Some(vhost) = topology.vhost(key.vhost()) else { return is_current };
        match &entry.item {
            Item::Queue(declare) => match declare.id {
                Some(id) if is_created_by(id, self.me) => topology.queue_by_id(id).is_none(),
                Some(id) if topology.is_committed(id) => false,
                Some(id) => {
                    let named = vhost.queue(&declare.name);
                    let is_taken = named.is_some_and(|queue| topology.is_committed(queue.id));
                    is_current && (is_taken || self.home(id).is_none())
                }
                None => true,
            },
            Item::Exchange { declare, .. } => {
                let is_taken = vhost.exchange(&declare.name).is_some_and(|it| it.durable);
                was_deleted(key) || is_current && is_taken
            }
            Item::Binding { spec, queue } => {
                was_deleted(&Key::source(spec))
                    || was_deleted(&Key::destination(spec))
                    || is_current
                        && (topology.has_durable_ends(spec)
                            || self.has_lost_queue(topology, entry, spec, *queue))
            }
        }
    }

    fn has_lost_queue(
        &self,
        topology: &Topology,
        binding: &Entry,
        spec: &BindingSpec,
        queue: Option<QueueId>,
    ) -> bool {
        let Some(id) = queue else { return matches!(spec.destination, Destination::Queue(_)) };
        if !id.is_transient() || topology.is_committed(id) {
            return topology.queue_by_id(id).is_none();
        }
        // A binding from a third node may overtake its queue; the queue's own node decides then.
        let follows_queue = is_created_by(id, binding.tag.origin) || !self.is_replicated();
        (follows_queue || is_created_by(id, self.me) || self.home(id).is_none())
            && !self.set.at(&Key::destination(spec)).any(|entry| queue_id(entry) == Some(id))
    }

    /// Returns the command that reconciles a queue name.
    fn queue_step(
        &self,
        topology: &Topology,
        key: &Key,
        vhost: &Arc<str>,
        name: &Arc<str>,
    ) -> Option<Command> {
        let wanted = self.winner(key);
        match topology.queue(vhost, name) {
            None => wanted.cloned().map(Command::DeclareQueue),
            Some(queue) if wanted.is_some_and(|it| it.id == Some(queue.id)) => None,
            Some(queue) if topology.is_committed(queue.id) => None,
            Some(queue) => {
                if is_created_by(queue.id, self.me) {
                    tracing::info!(
                        %vhost, queue = %name,
                        "deleting a non-durable queue: another node has taken or deleted its name"
                    );
                }
                Some(queue.delete_command())
            }
        }
    }

    /// Retracts an auto-delete exchange that has lost its last binding. A later declare has its own
    /// entry, which stays.
    fn auto_delete(&mut self, key: &Key) {
        if self.set.bindings_from(key).next().is_some() {
            return;
        }
        let unused = tags(self.set.at(key).filter(|entry| {
            matches!(&entry.item, Item::Exchange { declare, bound: true } if declare.auto_delete)
        }));
        if self.set.is_merging() && !unused.is_empty() {
            // Its bindings may be among the entries that are not merged yet.
            return self.backlog.postpone(key.clone());
        }
        let is_last = !unused.is_empty() && unused.len() == self.set.at(key).count();
        self.set.retract(unused);
        if is_last {
            self.retract_current(self.bindings_of(key));
        }
    }

    /// Returns the command that reconciles an exchange. Of conflicting definitions, the lowest tag
    /// wins.
    fn exchange_step(
        &self,
        topology: &Topology,
        key: &Key,
        vhost: &Arc<str>,
        name: &Arc<str>,
    ) -> Option<Command> {
        let wanted = self.set.at(key).find_map(|entry| match &entry.item {
            Item::Exchange { declare, .. } => Some(declare),
            _ => None,
        });
        match topology.exchange(vhost, name) {
            None => wanted.cloned().map(Command::DeclareExchange),
            Some(it) if topology.is_committed_exchange(it) => None,
            Some(it) if wanted.is_some_and(|wanted| it.is_defined_by(wanted)) => None,
            Some(_) => Some(Command::DeleteExchange {
                vhost: Arc::clone(vhost),
                name: Arc::clone(name),
                if_unused: false,
            }),
        }
    }

    fn binding_step(&self, topology: &Topology, key: &Key, spec: &BindingSpec) -> Option<Command> {
        if topology.has_durable_ends(spec) {
            return None;
        }
        let is_wanted = self.set.at(key).any(|entry| reaches_its_queue(topology, &entry.item));
        match (is_wanted, topology.is_bound(spec)) {
            (true, false) => Some(Command::Bind(spec.clone())),
            (false, true) => Some(Command::Unbind(spec.clone())),
            _ => None,
        }
    }
}

/// Whether the routing table has an item.
pub(super) fn is_installed(topology: &Topology, item: &Item) -> bool {
    match item {
        Item::Queue(declare) => declare.id.is_some_and(|id| topology.queue_by_id(id).is_some()),
        Item::Exchange { declare, .. } => topology
            .exchange(&declare.vhost, &declare.name)
            .is_some_and(|it| it.is_defined_by(declare)),
        Item::Binding { spec, .. } => topology.is_bound(spec) && reaches_its_queue(topology, item),
    }
}

/// Returns `false` for a binding whose queue is not in the routing table, even if another queue has
/// the same name.
fn reaches_its_queue(topology: &Topology, item: &Item) -> bool {
    match item {
        Item::Binding { queue: Some(id), .. } => topology.queue_by_id(*id).is_some(),
        _ => true,
    }
}
