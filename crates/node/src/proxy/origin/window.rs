//! Bounds the large publishes that one client has on their way to replicated or remote queues.
//!
//! The queues of a fan-out share one body, but each replication log copies it, on every replica.
//! The limit on a client's unconfirmed bytes only stops the next read, and so comes too late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leveret_cluster::limits::Limits;
use leveret_engine::{ConnectionId, QueueId};
use leveret_frontend::memory::MemoryBudget;
use parking_lot::Mutex;

use crate::state::ConnectionHandle;

/// The divisor of the memory budget that gives a client's window.
const WINDOW_SHARE: usize = 4;

/// The clients whose window is full.
pub(super) struct PublishWindows {
    memory: Arc<MemoryBudget>,
    /// No other lock is taken under this one.
    full: Mutex<BTreeMap<ConnectionId, Held>>,
}

struct Held {
    client: Arc<ConnectionHandle>,
    /// The queues for which its publishes wait. There is at least one.
    queues: BTreeSet<QueueId>,
}

impl PublishWindows {
    pub(super) fn new(memory: &Arc<MemoryBudget>) -> Self {
        Self { memory: Arc::clone(memory), full: Mutex::default() }
    }

    /// Returns whether a client may send a large block. If not, [`Self::take_open`] has it later.
    pub(super) fn admits(&self, client: &Arc<ConnectionHandle>, queue: QueueId) -> bool {
        let is_open = self.is_open(client);
        if !is_open {
            let new = || Held { client: Arc::clone(client), queues: BTreeSet::new() };
            self.full.lock().entry(client.id).or_insert_with(new).queues.insert(queue);
        }
        is_open
    }

    /// Takes a client whose window has room again, with one of its queues.
    pub(super) fn take_open(&self) -> Option<(ConnectionId, QueueId)> {
        let mut full = self.full.lock();
        let (&id, held) = full.iter_mut().find(|(_, held)| self.is_open(&held.client))?;
        let Some(queue) = held.queues.pop_first() else { unreachable!("it waits for a queue") };
        if held.queues.is_empty() {
            full.remove(&id);
        }
        Some((id, queue))
    }

    fn is_open(&self, client: &ConnectionHandle) -> bool {
        let window = Limits::get().unconfirmed_bytes.max(self.memory.limits().total / WINDOW_SHARE);
        client.large_in_flight.load(Ordering::Relaxed) < window
    }
}
