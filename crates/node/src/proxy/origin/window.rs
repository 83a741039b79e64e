//! Bounds the large publishes that one publisher has on their way to replicated or remote queues.
//!
//! The queues of a fan-out share one body, but each replication log copies it, on every replica.
//! The limit on a client's unconfirmed bytes only stops the next read, and so comes too late.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_cluster::limits::Limits;
use leveret_engine::{ConnectionId, QueueId};
use leveret_frontend::memory::MemoryBudget;
use parking_lot::Mutex;

use crate::state::PublishWindow;

/// The divisor of the memory budget that gives the size of a window.
const WINDOW_SHARE: usize = 4;

/// The windows that are full.
pub(super) struct PublishWindows {
    memory: Arc<MemoryBudget>,
    /// No other lock is taken under this one.
    full: Mutex<Vec<Held>>,
}

struct Held {
    window: PublishWindow,
    /// The producers whose publishes wait. There is at least one.
    producers: BTreeSet<(ConnectionId, QueueId)>,
}

impl PublishWindows {
    pub(super) fn new(memory: &Arc<MemoryBudget>) -> Self {
        Self { memory: Arc::clone(memory), full: Mutex::default() }
    }

    /// Returns whether a large block may be sent. If not, [`Self::take_open`] has it later.
    pub(super) fn admits(&self, window: &PublishWindow, from: ConnectionId, to: QueueId) -> bool {
        if self.is_open(window) {
            return true;
        }
        let mut full = self.full.lock();
        match full.iter_mut().find(|held| held.window == *window) {
            Some(held) => _ = held.producers.insert((from, to)),
            None => full.push(Held { window: window.clone(), producers: [(from, to)].into() }),
        }
        false
    }

    /// Takes a producer whose window has room again.
    pub(super) fn take_open(&self) -> Option<(ConnectionId, QueueId)> {
        let mut full = self.full.lock();
        let at = full.iter().position(|held| self.is_open(&held.window))?;
        let producer = full[at].producers.pop_first();
        assert!(producer.is_some(), "a held window has a producer");
        if full[at].producers.is_empty() {
            full.remove(at);
        }
        producer
    }

    fn is_open(&self, window: &PublishWindow) -> bool {
        let share = self.memory.limits().total / WINDOW_SHARE;
        window.bytes() < share.max(Limits::get().unconfirmed_bytes)
    }
}
