//! Queues and exchanges whose deletion is decided but not yet applied.
//!
//! A durable deletion takes effect only once it is committed. Until then the queue is marked as
//! deleting: nothing is routed or bound to it, and a declare treats it as absent. The marks are
//! local to this node, and no committed command depends on them.

use std::sync::Arc;

use super::Topology;
use super::vhost::Vhost;
use crate::command::{Command, Destination};
use crate::ids::QueueId;

/// The longest chain of auto-delete exchanges that is followed. An exchange further upstream counts
/// as in use.
const CHAIN_MAX: usize = 8;

impl Topology {
    /// Marks a queue as deleting until `deletion` removes it. Returns false if there is no such
    /// queue.
    pub fn mark_queue_deleting(&mut self, queue: QueueId, deletion: Command) -> bool {
        let Some(meta) = self.queues.get(&queue) else { return false };
        let Some(vhost) = self.vhosts.get_mut(&meta.vhost) else { return false };
        let Some(slot) = vhost.queues.slot(&*meta.name) else { return false };
        if vhost.deleting.insert(slot, deletion).is_none() {
            self.route_versions.note_queue(vhost, &meta.name);
            self.route_versions.publish();
        }
        true
    }

    /// Unmarks the queues whose deletion `is_void`, and returns them.
    pub fn unmark_deleting_queues(
        &mut self,
        is_void: impl Fn(QueueId, &Command) -> bool,
    ) -> Vec<QueueId> {
        let mut unmarked = Vec::new();
        for Vhost { deleting, queue_ids, .. } in self.vhosts.values_mut() {
            let id = |slot: u32| queue_ids.get(slot as usize).copied().unwrap_or_default();
            let void = deleting.extract_if(.., |slot, deletion| is_void(id(*slot), deletion));
            unmarked.extend(void.map(|(slot, _)| id(slot)));
        }
        for meta in unmarked.iter().filter_map(|id| self.queue_by_id(*id)) {
            if let Some(vhost) = self.vhost(&meta.vhost) {
                self.route_versions.note_queue(vhost, &meta.name);
            }
        }
        if !unmarked.is_empty() {
            self.route_versions.publish();
        }
        unmarked
    }

    /// Returns the deletion that must complete before `command`, if that declares a queue or
    /// exchange that is being deleted.
    #[must_use]
    pub fn pending_deletion(&self, command: &Command) -> Option<Command> {
        match command.inner() {
            Command::DeclareQueue(it) => self.vhost(&it.vhost)?.queue_deletion(&it.name).cloned(),
            Command::DeclareExchange(it) => self.vhost(&it.vhost)?.exchange_deletion(&it.name),
            _ => None,
        }
    }
}

impl Vhost {
    /// Returns the pending deletion of a queue.
    pub(super) fn queue_deletion(&self, name: &str) -> Option<&Command> {
        self.deleting.get(&self.queues.slot(name)?)
    }

    /// Returns the next pending deletion that leads to the removal of an auto-delete exchange: its
    /// own if it has lost its last binding, or that of a destination if all of them are being
    /// deleted.
    pub(super) fn exchange_deletion(&self, name: &str) -> Option<Command> {
        self.deletion_within(name, CHAIN_MAX)
    }

    fn deletion_within(&self, name: &str, depth: usize) -> Option<Command> {
        let entry = self.exchanges.get(name).filter(|entry| entry.meta.auto_delete)?;
        if entry.unused {
            let vhost = Arc::clone(self.name());
            return Some(Command::CollectExchange { vhost, name: Arc::clone(&entry.meta.name) });
        }
        let mut next = None;
        for binding in self.bindings_from(name) {
            next = Some(match &binding.destination {
                Destination::Queue(queue) => self.queue_deletion(queue)?.clone(),
                Destination::Exchange(to) => self.deletion_within(to, depth.checked_sub(1)?)?,
            });
        }
        next
    }
}
