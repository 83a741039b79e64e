//! The live queues of this node, each behind its own lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use leveret_cluster::ids::Epoch;
use leveret_engine::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use leveret_engine::view::{MessageStats, Totals};
use leveret_engine::{
    BrokerError, Effects, Queue, QueueId, QueueKind, QueueMeta, ResourceName, Timestamp,
};
use leveret_frontend::Counts;
use parking_lot::{Mutex, RwLock};

use super::id_map::IdMap;
use super::journal::JournalState;
use super::replica::ReplicaCell;
use super::timers::Armed;

/// One live queue. Its lock is taken once per batch, and no other queue's lock while it is held.
pub(crate) struct QueueCell {
    pub(crate) id: QueueId,
    pub(crate) queue: Mutex<Queue>,
    /// The deadline of its timer.
    pub(crate) armed: Armed,
    /// Whether it has asked to be deleted, so that it neither asks again nor is looked at until it is.
    pub(crate) deleting: AtomicBool,
    /// Which of its messages are kept on disk, if any.
    pub(crate) persistence: Option<Persistence>,
    /// Where the journal has it.
    pub(crate) journal: JournalState,
    /// Its copy on this node, if other nodes have copies as well.
    pub(crate) replica: ReplicaCell,
}

// With the counts of its `Arc`. The allocator's next size is 640.
const _: () = assert!(size_of::<QueueCell>() + 16 <= 512);

impl QueueCell {
    fn new(meta: &QueueMeta, keeps: bool, clustered: bool, now: Timestamp) -> Self {
        let mut queue = Queue::new(
            meta.id,
            Arc::clone(&meta.vhost),
            Arc::clone(&meta.name),
            meta.settings.clone(),
            now,
        );
        if clustered {
            queue.always_park_dead_letters();
        }
        let persistence = persistence(meta).filter(|_| keeps);
        queue.set_log(log_mode(persistence, OpIndex(1)), now, &mut Effects::default());
        Self {
            id: meta.id,
            queue: Mutex::new(queue),
            armed: Armed::default(),
            deleting: AtomicBool::new(false),
            persistence,
            journal: JournalState::default(),
            replica: ReplicaCell::default(),
        }
    }

    /// A cell that is in no table, for stored messages whose queue is not in the topology.
    pub(super) fn detached(queue: Queue) -> Self {
        Self {
            id: queue.id(),
            queue: Mutex::new(queue),
            armed: Armed::default(),
            deleting: AtomicBool::new(false),
            persistence: None,
            journal: JournalState::default(),
            replica: ReplicaCell::default(),
        }
    }

    /// What a `basic.get` finds in the queue, whose lock the caller holds, unless it is to be tried again. Not when the queue
    /// was deleted: nothing comes any more. It waits for what was published before it: up to which op that was.
    // rabbitmq: a message can be got as soon as it was published
    pub(crate) fn get<T>(
        &self,
        queue: &mut Queue,
        upto: OpIndex,
        get: impl FnOnce(&mut Queue) -> Option<T>,
    ) -> Poll<Option<T>> {
        let found = if queue.may_hide_higher_priority(upto) { None } else { get(queue) };
        let is_early =
            found.is_none() && (queue.should_retry_get() || queue.has_hidden_messages(upto));
        if is_early && !self.journal.is_deleted() { Poll::Pending } else { Poll::Ready(found) }
    }

    /// Whether the deletion of the queue is decided.
    pub(crate) fn is_deleting(&self) -> bool {
        self.deleting.load(Ordering::Relaxed)
    }

    /// Refuses a client with 404 once the deletion is decided. The caller holds the queue's lock.
    pub(crate) fn check_not_deleting(&self, queue: &Queue) -> Result<(), BrokerError> {
        if self.is_deleting() {
            let name = ResourceName::queue(queue.vhost(), Arc::clone(queue.name()));
            return Err(BrokerError::NotFound(name));
        }
        Ok(())
    }
}

/// How often queues came and went. Written as they do, read by whoever asks.
#[derive(Default)]
pub(crate) struct Churn {
    declared: AtomicU64,
    created: AtomicU64,
    deleted: AtomicU64,
}

impl Churn {
    pub(crate) fn declared(&self) {
        self.declared.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_to(&self, totals: &mut Totals) {
        totals.queues_declared += self.declared.load(Ordering::Relaxed);
        totals.queues_created += self.created.load(Ordering::Relaxed);
        totals.queues_deleted += self.deleted.load(Ordering::Relaxed);
    }
}

/// What queues delivered, by their type, in the order of [`QueueKind::ALL`].
pub(crate) type DeliveredByKind = [MessageStats; QueueKind::ALL.len()];

/// What deleted queues leave behind, so that sums over all queues never go down.
#[derive(Clone, Default)]
pub(crate) struct DeletedQueues {
    /// Those that are no longer in the table and still count.
    pub(crate) closing: Vec<Arc<QueueCell>>,
    /// What the others delivered.
    pub(crate) delivered: DeliveredByKind,
}

/// All live queues by id. Written when a queue comes or goes, while the topology is locked for writing, so that
/// a route never names a queue that is not here yet.
#[derive(Default)]
pub(crate) struct QueueTable {
    cells: RwLock<IdMap<QueueId, Arc<QueueCell>>>,
    /// Locked after `cells`, and before no queue.
    deleted: Mutex<DeletedQueues>,
    churn: Churn,
    /// Whether what is durable is kept on disk.
    is_persistent: bool,
    /// Whether there are other nodes.
    clustered: bool,
}

impl QueueTable {
    pub(crate) fn new(keeps: bool, clustered: bool) -> Self {
        Self { is_persistent: keeps, clustered, ..Self::default() }
    }

    pub(crate) fn get(&self, id: QueueId) -> Option<Arc<QueueCell>> {
        self.cells.read().get(&id).cloned()
    }

    pub(crate) fn add(&self, meta: &QueueMeta, now: Timestamp) -> Arc<QueueCell> {
        self.churn.created.fetch_add(1, Ordering::Relaxed);
        let cell = Arc::new(QueueCell::new(meta, self.is_persistent, self.clustered, now));
        self.cells.write().insert(meta.id, Arc::clone(&cell));
        cell
    }

    pub(crate) fn remove(&self, id: QueueId) -> Option<Arc<QueueCell>> {
        self.churn.deleted.fetch_add(1, Ordering::Relaxed);
        let mut cells = self.cells.write();
        let cell = cells.remove(&id)?;
        self.deleted.lock().closing.push(Arc::clone(&cell));
        Some(cell)
    }

    /// A queue that was removed is closed, and had delivered this.
    pub(crate) fn closed(&self, cell: &Arc<QueueCell>, delivered: &DeliveredByKind) {
        let mut gone = self.deleted.lock();
        gone.closing.retain(|own| !Arc::ptr_eq(own, cell));
        for (sum, of_queue) in gone.delivered.iter_mut().zip(delivered) {
            sum.add(of_queue);
        }
    }

    /// All queues, and what those that are not among them leave behind.
    pub(crate) fn all_and_deleted(&self) -> (Vec<Arc<QueueCell>>, DeletedQueues) {
        let cells = self.cells.read();
        let gone = self.deleted.lock().clone();
        (cells.values().cloned().collect(), gone)
    }

    pub(crate) fn churn(&self) -> &Churn {
        &self.churn
    }

    pub(crate) fn all(&self) -> Vec<Arc<QueueCell>> {
        self.cells.read().values().cloned().collect()
    }
}

/// The decision of a queue's leader to delete it.
#[derive(Clone, Copy)]
pub(crate) struct Deletion {
    pub(crate) queue: QueueId,
    /// The epoch in which it was taken. A later leader does not know of it, and may accept consumers.
    pub(crate) epoch: Epoch,
}

/// Which messages of a queue are kept on disk.
fn persistence(meta: &QueueMeta) -> Option<Persistence> {
    let which = match meta.kind {
        // rabbitmq: what exchanges keep survives a restart whatever its delivery mode
        QueueKind::Classic if !meta.is_backing_queue() => Persistence::Persistent,
        _ => Persistence::All,
    };
    meta.settings.durable.then_some(which)
}

/// The log of a queue that keeps `persistence`.
pub(crate) fn log_mode(persistence: Option<Persistence>, next: OpIndex) -> LogMode {
    persistence.map_or(LogMode::Memory, |persistence| LogMode::Kept {
        next,
        keep: persistence,
        shown: Visibility::AtOnce,
    })
}

/// Adds what a queue delivered.
pub(crate) fn add_delivered(sum: &mut DeliveredByKind, queue: &Queue) {
    sum[queue.settings().kind() as usize].add_delivered(queue.stats());
}

/// What is told of a queue by a declare.
pub(crate) fn declare_counts(queue: &Queue) -> Counts {
    let counts = queue.counts();
    // rabbitmq: nobody is told how many read a stream
    let consumers = if queue.is_stream() { 0 } else { counts.consumers };
    Counts { ready: counts.ready, consumers }
}
