//! The queues whose transient messages have become persistent, until a checkpoint has them.

use std::collections::BTreeMap;
use std::sync::Arc;

use leveret_engine::QueueId;
use parking_lot::Mutex;

use crate::state::{Generation, QueueCell, Scope};

/// The queues that need a checkpoint of all their messages. No other lock is taken under its own.
#[derive(Default)]
pub(crate) struct Flushes(Mutex<BTreeMap<QueueId, Flush>>);

struct Flush {
    cell: Arc<QueueCell>,
    generation: Generation,
    /// The number of the checkpoint, once it is built.
    checkpoint: Option<u64>,
}

impl Flush {
    /// A queue that was rebuilt from the store has no other messages than durable ones.
    fn is_needed(&self) -> bool {
        let journal = &self.cell.journal;
        !journal.is_deleted() && journal.is_current(self.generation, Scope::Queue)
    }
}

impl Flushes {
    /// Adds a queue, whose lock the caller holds.
    pub(super) fn request(&self, cell: &Arc<QueueCell>) {
        let generation = cell.journal.generation();
        let flush = Flush { cell: Arc::clone(cell), generation, checkpoint: None };
        self.0.lock().insert(cell.id, flush);
    }

    /// Returns whether a queue's checkpoint is not fsynced yet.
    pub(crate) fn is_pending(&self, queue: QueueId) -> bool {
        self.0.lock().get(&queue).is_some_and(Flush::is_needed)
    }

    /// Returns the queues whose checkpoint has yet to be built.
    pub(crate) fn due(&self) -> Vec<Arc<QueueCell>> {
        let mut all = self.0.lock();
        all.retain(|_, flush| flush.is_needed());
        let due = all.values().filter(|flush| flush.checkpoint.is_none());
        due.map(|flush| Arc::clone(&flush.cell)).collect()
    }

    /// Records the number of a queue's checkpoint. The caller holds the queue's lock.
    pub(crate) fn note_built(&self, queue: QueueId, number: u64) {
        if let Some(flush) = self.0.lock().get_mut(&queue) {
            flush.checkpoint = Some(number);
        }
    }

    /// Records that a checkpoint of any queue is fsynced.
    pub(crate) fn note_synced(&self, queue: QueueId, number: u64) {
        let mut all = self.0.lock();
        if all.get(&queue).is_some_and(|flush| flush.checkpoint == Some(number)) {
            all.remove(&queue);
        }
    }
}
