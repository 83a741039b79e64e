//! The queues whose deliveries an operator has paused.
//!
//! The pause of a committed queue is in the Raft log and in snapshots. That of a transient queue is
//! known only to the queue's node, and ends with the queue.

use super::{Changes, Topology};
use crate::command::{Applied, Change, Outcome, Pause, PauseSpec, TopologyCommand};
use crate::error::{BrokerError, ResourceName};
use crate::ids::QueueId;
use crate::queue_meta::QueueMeta;
use std::sync::Arc;

/// A pause as a vhost stores it.
#[derive(Debug)]
pub(super) struct StoredPause {
    pause: Pause,
    /// Whether it is in the Raft state. A queue can become committed after it was paused.
    is_committed: bool,
}

impl Topology {
    /// Returns the pause of a queue, if it is paused.
    #[doc(hidden)]
    #[must_use]
    pub fn pause_of(&self, queue: &QueueMeta) -> Option<&Pause> {
        Some(&self.vhost(&queue.vhost)?.pauses.get(&queue.id)?.pause)
    }

    /// Applies the command at once if its queue is transient, and otherwise leaves it to Raft.
    pub(super) fn submit_pause(
        &mut self,
        spec: &PauseSpec,
    ) -> Result<Option<Applied>, BrokerError> {
        let queue = self.queue_to_pause(spec)?;
        if self.is_committed(queue.id) {
            return Ok(None);
        }
        let mut changes = Changes::default();
        let outcome = self.store_pause(queue, spec, &mut changes)?;
        Ok(Some(Applied { outcome, changes: changes.0 }))
    }

    /// Applies a committed command.
    pub(super) fn set_pause(
        &mut self,
        spec: &PauseSpec,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let queue = self.queue_to_pause(spec)?;
        if !self.is_committed(queue.id) {
            return Err(BrokerError::NotFound(queue.resource()));
        }
        self.store_pause(queue, spec, changes)
    }

    /// Returns the commands that restore the committed pauses, once their queues exist.
    pub(super) fn snapshot_pauses(&self) -> impl Iterator<Item = TopologyCommand> {
        let all = self.vhosts.values().flat_map(|vhost| &vhost.pauses);
        all.filter(|(_, stored)| stored.is_committed).map(|(id, stored)| {
            PauseSpec::command(self.paused_queue(*id), Some(stored.pause.clone()))
        })
    }

    fn paused_queue(&self, id: QueueId) -> &QueueMeta {
        self.queue_by_id(id).unwrap_or_else(|| unreachable!("a pause ends with its queue"))
    }

    fn queue_to_pause(&self, spec: &PauseSpec) -> Result<Arc<QueueMeta>, BrokerError> {
        let found = self.queue(&spec.vhost, &spec.name).filter(|queue| queue.id == spec.id);
        let name = || ResourceName::queue(&spec.vhost, Arc::clone(&spec.name));
        found.cloned().ok_or_else(|| BrokerError::NotFound(name()))
    }

    /// A second pause keeps the author and the time of the first.
    fn store_pause(
        &mut self,
        queue: Arc<QueueMeta>,
        spec: &PauseSpec,
        changes: &mut Changes,
    ) -> Result<Outcome, BrokerError> {
        let is_committed = self.is_committed(queue.id);
        let pauses = &mut self.vhost_mut(&queue.vhost)?.pauses;
        let is_changed = match (spec.pause.clone(), pauses.get(&queue.id)) {
            (None, _) => pauses.remove(&queue.id).is_some(),
            (Some(_), Some(stored)) if stored.is_committed == is_committed => false,
            (Some(pause), _) => {
                pauses.insert(queue.id, StoredPause { pause, is_committed });
                true
            }
        };
        if is_changed {
            changes.push(Change::QueueChanged(queue));
        }
        Ok(Outcome::Done)
    }
}
