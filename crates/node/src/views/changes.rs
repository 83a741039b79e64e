//! [`QueueChanges`]: the part of this node's queues in a change of their type or arguments.

use std::task::Poll;

use leveret_engine::view::changes::{ChangeImpact, FormerClient};
use leveret_engine::{QueueId, QueueKind, QueueMeta, Timestamp};

use crate::executor::QueueExecutor;
use crate::state::NodeState;
use crate::stats::Stats;

/// The argument whose change also applies to the messages that a queue already holds.
const MESSAGE_TTL: &str = "x-message-ttl";

/// The management API's access to queues that are changed in place.
#[doc(hidden)]
pub struct QueueChanges<'a> {
    pub(super) state: &'a NodeState,
    pub(super) stats: &'a Stats,
    pub(super) executor: &'a QueueExecutor,
}

impl QueueChanges<'_> {
    /// Returns the consequences if a queue got the metadata `after`, or `None` unless this node
    /// leads it.
    #[must_use]
    pub fn impact(&self, after: &QueueMeta, now: Timestamp) -> Option<ChangeImpact> {
        let topology = self.state.topology().read();
        let before = topology.queue_by_id(after.id)?;
        let ttl = after.settings.message_ttl;
        let retimes = before.arguments.get(MESSAGE_TTL) != after.arguments.get(MESSAGE_TTL)
            || before.settings.message_ttl != ttl;
        drop(topology);
        let cell = self.state.queues().get(after.id)?;
        let is_led = self.state.peers().leads(after.id);
        let settings = after.effective_settings(self.state.queues().rules());
        let queue = cell.queue.lock();
        if !is_led || !queue.is_leader() {
            return None;
        }
        let new_ttl = if retimes { ttl } else { None };
        Some(queue.impact_of(&settings, new_ttl, now))
    }

    /// Makes a queue store all its messages, as a quorum queue does. Call it again until it is
    /// ready, which means that they are fsynced or that the queue is deleted.
    pub fn persist(&self, queue: QueueId) -> Poll<()> {
        let Some(cell) = self.state.queues().get(queue) else { return Poll::Ready(()) };
        self.executor.set_persistence(&cell, &mut cell.queue.lock(), QueueKind::Quorum);
        if !self.executor.store_tasks().flushes().is_pending(queue) {
            return Poll::Ready(());
        }
        // An earlier checkpoint of the queue may have been in the way.
        self.state.journal().request_checkpoints();
        Poll::Pending
    }

    /// Returns the clients that have declared former arguments which the queue still accepts.
    #[must_use]
    pub fn former_clients(&self, queue: QueueId) -> Vec<FormerClient> {
        let mut clients = self.stats.former_clients().of(queue);
        let topology = self.state.topology().read();
        let history = topology.queue_by_id(queue).and_then(|meta| topology.history_of(meta));
        let former = history.map_or(&[][..], |history| &history.former);
        clients.retain(|client| former.iter().any(|own| own.replaced_at == client.replaced_at));
        clients
    }

    /// Adds a declare to those.
    pub fn note_former_client(&self, queue: QueueId, client: FormerClient) {
        self.stats.former_clients().note(queue, client);
    }
}
