//! Feature level 0, where peers send plain commands without tags or log positions. This node adopts
//! them as its own entries.
//!
//! An adopted entry is *provisional* until it is installed in the routing table while this node
//! holds a lease. Until then, the Raft entries that this node applies may predate the entry, and
//! must not remove it. A missed unbind is not repaired at this level.

use leveret_cluster::ids::NodeId;
use leveret_cluster::liveness::LEASE_OVER_MS;
use leveret_cluster::wire::routing::{Entry, Item, LogPosition, Tag};
use leveret_engine::{BindingSpec, Command, Destination, QueueId, Timestamp, Topology};

use super::key::Key;
use super::reconcile::is_installed;
use super::{Registry, queue_id, tags};

impl Registry {
    /// Forgets a node's queues and their bindings, before its full list is adopted. Queues that it
    /// lists again stay in the routing table.
    pub(crate) fn forget_queues_of(&mut self, node: NodeId) {
        let matching = tags(self.set.all().filter(|entry| {
            let queue = queue_id(entry).or_else(|| bound_queue(entry));
            queue.and_then(|id| self.home(id)).is_some_and(|home| home.node == node)
        }));
        self.set.retract(matching);
    }

    /// Adopts a command of a peer, and returns the entry that it adds.
    pub(crate) fn adopt(&mut self, from: NodeId, command: Command, now: Timestamp) -> Option<Tag> {
        let item = match command {
            Command::DeclareQueue(declare) => {
                self.forget_queue(&Key::queue(&declare.vhost, &declare.name), declare.id);
                Item::Queue(declare)
            }
            Command::DeclareExchange(declare) => {
                let key = Key::exchange(&declare.vhost, &declare.name);
                // As in 0.1.0, the first definition wins.
                let declare = match self.set.at(&key).next().map(|entry| &entry.item) {
                    Some(Item::Exchange { declare, .. }) => declare.clone(),
                    _ => declare,
                };
                self.retract_key(&key);
                Item::Exchange { declare, bound: false }
            }
            Command::Bind(spec) => {
                let queue = self.queue_of_sender(from, &spec);
                self.forget_binding(&spec, queue);
                self.mark_bound(&spec);
                Item::Binding { spec, queue }
            }
            removal => {
                self.adopt_removal(from, &removal);
                return None;
            }
        };
        let tag = self.set.add(item, LogPosition::MAX);
        self.provisional.insert(tag, now);
        Some(tag)
    }

    fn adopt_removal(&mut self, from: NodeId, command: &Command) {
        match command {
            Command::Unbind(spec) => self.forget_binding(spec, self.queue_of_sender(from, spec)),
            Command::DeleteQueue { vhost, name, id } => {
                let key = Key::queue(vhost, name);
                self.forget_queue(&key, *id);
                let matching = tags(self.set.bindings_to(&key).filter(|it| bound_queue(it) == *id));
                self.set.retract(matching);
            }
            Command::DeleteExchange { vhost, name, if_unused } => {
                self.retract_exchange(Key::exchange(vhost, name), *if_unused);
            }
            _ => {
                tracing::error!(node = %from, "ignoring a durable change sent as a non-durable one")
            }
        }
    }

    pub(crate) fn has_provisional(&self) -> bool {
        !self.provisional.is_empty()
    }

    /// Settles those of `tags` that are installed. This node must hold a lease.
    pub(crate) fn settle_installed(&mut self, topology: &Topology, tags: &[Tag]) {
        for tag in tags {
            if self.set.get(*tag).is_none_or(|entry| is_installed(topology, &entry.item)) {
                self.settle(topology, *tag);
            }
        }
    }

    /// Settles the installed entries, and those old enough that any Raft entry they depend on has
    /// been applied. Called at a lease renewal.
    pub(crate) fn settle_due(&mut self, topology: &Topology, now: Timestamp) {
        for (tag, arrived) in self.provisional.clone() {
            if now.since(arrived) >= LEASE_OVER_MS {
                self.settle(topology, tag);
            } else {
                self.settle_installed(topology, &[tag]);
            }
        }
    }

    /// Starts to replicate the set. All entries adopted so far form this node's first batch,
    /// numbered `batch`.
    pub(crate) fn begin_replication(&mut self, topology: &Topology, batch: u64) {
        for tag in self.provisional.clone().into_keys() {
            self.settle(topology, tag);
        }
        self.set.close_first_batch(batch);
    }

    /// Ends an entry's provisional state: assigns the current log position, and ties a binding to
    /// the queue that currently has its destination name.
    fn settle(&mut self, topology: &Topology, tag: Tag) {
        self.provisional.remove(&tag);
        let Some(mut item) = self.set.get(tag).map(|entry| entry.item.clone()) else { return };
        if let Item::Binding { spec, queue: queue @ None } = &mut item
            && let Destination::Queue(name) = &spec.destination
        {
            *queue = topology.queue(&spec.vhost, name).map(|queue| queue.id);
        }
        self.set.retract([tag]);
        self.set.add(item, self.position);
    }

    /// Returns the sender's own queue with the binding's destination name. On this node another
    /// queue may have that name.
    fn queue_of_sender(&self, from: NodeId, spec: &BindingSpec) -> Option<QueueId> {
        let mut queues = self.set.at(&Key::destination(spec)).filter_map(queue_id);
        queues.find(|id| self.home(*id).is_none_or(|home| home.node == from))
    }

    fn forget_queue(&mut self, key: &Key, id: Option<QueueId>) {
        let matching = tags(self.set.at(key).filter(|entry| queue_id(entry) == id));
        self.set.retract(matching);
    }

    /// Removes a binding; with `queue`, only the one to that queue.
    fn forget_binding(&mut self, spec: &BindingSpec, queue: Option<QueueId>) {
        let entries = self.set.at(&Key::binding(spec));
        let matching = tags(entries.filter(|entry| queue.is_none() || bound_queue(entry) == queue));
        self.set.retract(matching);
    }

    /// Notes that the source of a binding is in use, so that auto-delete applies to it.
    fn mark_bound(&mut self, spec: &BindingSpec) {
        let entries: Vec<_> = self.set.at(&Key::source(spec)).cloned().collect();
        for Entry { tag, made_at, item } in entries {
            let Item::Exchange { declare, bound: false } = item else { continue };
            if !declare.auto_delete {
                continue;
            }
            self.set.retract([tag]);
            let new = self.set.add(Item::Exchange { declare, bound: true }, made_at);
            if let Some(arrived) = self.provisional.remove(&tag) {
                self.provisional.insert(new, arrived);
            }
        }
    }
}

/// The queue of a binding entry.
fn bound_queue(entry: &Entry) -> Option<QueueId> {
    let Item::Binding { queue, .. } = entry.item else { return None };
    queue
}
