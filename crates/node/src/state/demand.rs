//! Notifies federation links of a queue's [demand](Queue::has_demand).
//!
//! *Invariant:* observers are called under the queue's lock. They therefore see the changes in
//! order, and learn of the effect of a publish before its confirm is sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use leveret_engine::{Queue, QueueId};
use parking_lot::Mutex;

use super::NodeState;
use super::ids::IdMap;
use super::queues::QueueCell;

/// The values of a [`DemandCell`].
const UNWATCHED: u8 = 0;
const ABSENT: u8 = 1;
const PRESENT: u8 = 2;

/// Receives a queue's demand. It runs under the queue's lock, so it must not block or call the
/// node, and it may be called with an unchanged value.
pub type DemandObserver = Box<dyn Fn(bool) + Send + Sync>;

/// A subscription to a queue's demand, which ends when it is dropped.
pub struct DemandWatch {
    state: Arc<NodeState>,
    queue: QueueId,
    key: u64,
}

impl DemandWatch {
    /// Subscribes `observer`, and calls it with the current demand if the queue exists.
    pub(crate) fn new(state: &Arc<NodeState>, queue: QueueId, observer: DemandObserver) -> Self {
        let observers = state.queues().demand();
        let key = observers.add(queue, observer);
        if let Some(cell) = state.queues().get(queue) {
            let locked = cell.queue.lock();
            observers.notify(&cell, has_demand(&cell, &locked));
        }
        Self { state: Arc::clone(state), queue, key }
    }
}

impl Drop for DemandWatch {
    fn drop(&mut self) {
        self.state.queues().demand().remove(self.queue, self.key);
    }
}

/// The demand that a queue's observers last received. After the last one has left, the next change
/// of demand resets it to [`UNWATCHED`].
#[derive(Default)]
pub(crate) struct DemandCell(AtomicU8);

/// The observers of all queues.
#[derive(Default)]
pub(crate) struct DemandObservers(Mutex<Observers>);

#[derive(Default)]
struct Observers {
    by_queue: IdMap<QueueId, Vec<(u64, DemandObserver)>>,
    next_key: u64,
}

impl DemandObservers {
    /// Notifies a queue's observers if its demand has changed. The caller holds its lock. A queue
    /// without observers costs one atomic load.
    #[inline]
    pub(crate) fn note_changed(&self, cell: &QueueCell, queue: &Queue) {
        let last = cell.demand.0.load(Ordering::Relaxed);
        if last != UNWATCHED {
            let demand = has_demand(cell, queue);
            if demand != (last == PRESENT) {
                self.notify(cell, demand);
            }
        }
    }

    /// Connects a new cell to its observers, because a transient queue can return under its id.
    pub(super) fn note_added(&self, cell: &QueueCell) {
        if self.0.lock().by_queue.contains_key(&cell.id) {
            // A failure means that a new observer has connected the cell already.
            let order = Ordering::Relaxed;
            let _ = cell.demand.0.compare_exchange(UNWATCHED, ABSENT, order, order);
        }
    }

    fn notify(&self, cell: &QueueCell, demand: bool) {
        let observers = self.0.lock();
        let Some(of_queue) = observers.by_queue.get(&cell.id) else {
            return cell.demand.0.store(UNWATCHED, Ordering::Relaxed);
        };
        cell.demand.0.store(if demand { PRESENT } else { ABSENT }, Ordering::Relaxed);
        for (_, observer) in of_queue {
            observer(demand);
        }
    }

    fn add(&self, queue: QueueId, observer: DemandObserver) -> u64 {
        let Observers { by_queue, next_key } = &mut *self.0.lock();
        *next_key += 1;
        by_queue.entry(queue).or_default().push((*next_key, observer));
        *next_key
    }

    fn remove(&self, queue: QueueId, key: u64) {
        let by_queue = &mut self.0.lock().by_queue;
        let Some(of_queue) = by_queue.get_mut(&queue) else {
            unreachable!("a watch has its observer until it is dropped")
        };
        of_queue.retain(|(own, _)| *own != key);
        if of_queue.is_empty() {
            by_queue.remove(&queue);
        }
    }
}

fn has_demand(cell: &QueueCell, queue: &Queue) -> bool {
    !cell.is_deleting() && queue.has_demand()
}
