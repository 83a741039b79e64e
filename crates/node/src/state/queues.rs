//! The table of queues on this node. Each queue has its own lock, in a [`QueueCell`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use foldhash::HashSet;
use leveret_cluster::ids::Epoch;
use leveret_engine::command::Change;
use leveret_engine::queue::storage::ops::{LogMode, OpIndex, Persistence, Visibility};
use leveret_engine::settings::DeliveryLimitRules;
use leveret_engine::view::{MessageStats, Totals};
use leveret_engine::{
    BrokerError, Effects, Queue, QueueId, QueueKind, QueueMeta, ResourceName, Timestamp,
};
use leveret_frontend::Counts;
use parking_lot::{Mutex, RwLock};

use super::demand::{DemandCell, DemandObservers};
use super::ids::IdMap;
use super::journal::JournalState;
use super::replica::ReplicaCell;
use super::timers::Armed;
use super::work::count_visits;

/// How many deleted queues a cluster member knows by name, for the publishes that were on their way
/// to them. The drops of an older one are recorded under its id.
const RECENTLY_DELETED_MAX: usize = 256;

/// A queue with its node-level state. Its lock is taken once per batch, and never together with
/// another queue's lock.
pub(crate) struct QueueCell {
    pub(crate) id: QueueId,
    pub(crate) queue: Mutex<Queue>,
    /// The deadline of its timer.
    pub(crate) armed: Armed,
    /// Whether the queue's deletion is decided. It is then not proposed again, and only its
    /// replica's deadlines are armed.
    pub(crate) deleting: AtomicBool,
    /// Whether the [`UsageLedger`] has the queue's current figures. Written under its lock.
    pub(crate) is_measured: AtomicBool,
    /// The demand that federation links last received.
    pub(crate) demand: DemandCell,
    /// Which messages are stored on disk while the queue has a log and is a classic queue, if any.
    persistence: Option<Persistence>,
    /// The queue's slot and checkpoint progress.
    pub(crate) journal: JournalState,
    /// The local replica, if the queue is replicated.
    pub(crate) replica: ReplicaCell,
}

// The 16 bytes are the `Arc`'s counters. The allocator's next size class is 640.
const _: () = assert!(size_of::<QueueCell>() + 16 <= 512);

impl QueueCell {
    fn new(meta: &QueueMeta, table: &QueueTable, now: Timestamp) -> Self {
        let QueueTable { is_persistent, clustered, rules, .. } = *table;
        let mut queue = Queue::create(
            meta.id,
            Arc::clone(&meta.vhost),
            Arc::clone(&meta.name),
            meta.effective_settings(rules),
            now,
        );
        if clustered {
            queue.log_mut().always_park_dead_letters();
        } else {
            // Until the fan-out of its dead-letter exchange is known.
            queue.log_mut().limit_unparked_letters(Some(1));
        }
        let persistence = if is_persistent { persistence(meta, clustered) } else { None };
        let mut cell = Self { persistence, ..Self::detached(queue) };
        // A transient queue gets its log if it becomes mirrored.
        if !meta.id.is_transient() {
            let log = cell.log_mode(meta.kind, OpIndex(1));
            cell.queue.get_mut().set_log(log, now, &mut Effects::default());
        }
        cell
    }

    /// A cell that is in no table, for stored messages whose queue is not in the topology.
    pub(super) fn detached(queue: Queue) -> Self {
        Self {
            id: queue.id(),
            queue: Mutex::new(queue),
            armed: Armed::default(),
            deleting: AtomicBool::new(false),
            is_measured: AtomicBool::new(false),
            demand: DemandCell::default(),
            persistence: None,
            journal: JournalState::default(),
            replica: ReplicaCell::default(),
        }
    }

    /// Frees the messages and the log of a closed queue. Commit records and idle connections keep
    /// its cell alive for any length of time.
    pub(crate) fn empty(&self, now: Timestamp) {
        let mut queue = self.queue.lock();
        if queue.n_messages() == 0 && !self.replica.is_present() {
            return;
        }
        self.discard_replica(&queue);
        let fx = &mut Effects::default();
        let was_leader = queue.is_leader();
        queue.reset(LogMode::Memory, now, fx);
        // A closed leader confirms the publishes that were routed before the deletion.
        if was_leader {
            queue.become_leader(OpIndex(0), now, fx);
        }
        queue.close(now, fx);
    }

    /// Drops the replica and the pending disk work of a closed queue, under its lock.
    pub(crate) fn discard_replica(&self, _locked: &Queue) {
        self.journal.void_work();
        *self.replica.lock() = None;
        self.replica.set_present(false);
    }

    /// Returns whether the replica still leads in an epoch before `epoch`. Locks the queue.
    pub(crate) fn leads_before(&self, epoch: Epoch) -> bool {
        if !self.replica.is_present() {
            return false;
        }
        let _queue = self.queue.lock();
        let driver = self.replica.lock();
        driver.as_ref().and_then(|it| it.replica()?.leader_epoch()).is_some_and(|own| own < epoch)
    }

    /// Returns whether any messages are stored on disk while the queue has a log.
    pub(crate) fn is_stored(&self) -> bool {
        self.persistence.is_some()
    }

    /// Returns which messages are stored on disk while the queue has this type and a log.
    pub(crate) fn persistence(&self, kind: QueueKind) -> Option<Persistence> {
        self.persistence.map(|own| if kind == QueueKind::Classic { own } else { Persistence::All })
    }

    /// Returns the log mode while the queue has this type and no followers. Its next op is `next`.
    pub(crate) fn log_mode(&self, kind: QueueKind, next: OpIndex) -> LogMode {
        let kept = |keep| LogMode::Kept { next, keep, shown: Visibility::AtOnce };
        self.persistence(kind).map_or(LogMode::Memory, kept)
    }

    /// Runs a `basic.get` on the locked queue.
    ///
    /// `upto` is the queue's last op when the call arrived. The result is `Pending` if the next
    /// message is paged out, or if earlier publishes or settlements that affect the result have yet
    /// to take effect. It is never `Pending` for a deleted queue.
    // rabbitmq: `basic.get` sees a message as soon as it is published
    pub(crate) fn get<T>(
        &self,
        queue: &mut Queue,
        upto: OpIndex,
        get: impl FnOnce(&mut Queue) -> Option<T>,
    ) -> Poll<Option<T>> {
        let found = if queue.log().may_hide_higher_priority(upto) { None } else { get(queue) };
        let must_wait = found.is_none()
            && (queue.should_retry_get()
                || queue.log().has_hidden_messages(upto)
                || queue.may_free_group(upto));
        if must_wait && !self.journal.is_deleted() { Poll::Pending } else { Poll::Ready(found) }
    }

    /// Returns whether the queue's deletion is decided.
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

/// Counters of queue declarations, creations and deletions. Only the node that makes a change
/// counts it, so that the sum over a cluster is right.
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

    pub(crate) fn count(&self, change: &Change) {
        let counter = match change {
            Change::QueueAdded(_) => &self.created,
            Change::QueueRemoved(_) => &self.deleted,
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_to(&self, totals: &mut Totals) {
        totals.queues_declared += self.declared.load(Ordering::Relaxed);
        totals.queues_created += self.created.load(Ordering::Relaxed);
        totals.queues_deleted += self.deleted.load(Ordering::Relaxed);
    }
}

/// Delivery counters by queue type, in the order of [`QueueKind::ALL`].
pub(crate) type DeliveredByKind = [MessageStats; QueueKind::ALL.len()];

/// The counters of deleted queues, retained so that totals over all queues never decrease.
#[derive(Clone, Default)]
pub(crate) struct DeletedQueues {
    /// Queues that are removed from the table but not closed yet. They still count individually.
    /// The key has the cell's address, because a transient queue can return under the same id.
    pub(crate) closing: BTreeMap<(QueueId, usize), Arc<QueueCell>>,
    /// The summed counters of the closed queues.
    pub(crate) delivered: DeliveredByKind,
}

/// All queues by id. They are added and removed under the topology's write lock, so a route never
/// names a queue that is not in the table yet.
#[derive(Default)]
pub(crate) struct QueueTable {
    cells: RwLock<IdMap<QueueId, Arc<QueueCell>>>,
    /// Locked after `cells`. No queue is locked under it.
    deleted: Mutex<DeletedQueues>,
    /// Newest first.
    recently_deleted: Mutex<VecDeque<Arc<QueueMeta>>>,
    churn: Churn,
    usage: UsageLedger,
    demand: DemandObservers,
    /// Whether durable queues are stored on disk.
    is_persistent: bool,
    /// Whether this node is a cluster member.
    clustered: bool,
    rules: DeliveryLimitRules,
}

impl QueueTable {
    pub(crate) fn new(is_persistent: bool, clustered: bool, rules: DeliveryLimitRules) -> Self {
        Self { is_persistent, clustered, rules, ..Self::default() }
    }

    /// Returns the delivery limit rules of the queues that this node leads.
    pub(crate) fn rules(&self) -> DeliveryLimitRules {
        self.rules
    }

    pub(crate) fn get(&self, id: QueueId) -> Option<Arc<QueueCell>> {
        self.cells.read().get(&id).cloned()
    }

    pub(crate) fn add(&self, meta: &QueueMeta, now: Timestamp) -> Arc<QueueCell> {
        let cell = Arc::new(QueueCell::new(meta, self, now));
        self.cells.write().insert(meta.id, Arc::clone(&cell));
        self.usage.request(meta.id);
        self.demand.note_added(&cell);
        cell
    }

    pub(crate) fn remove(&self, meta: &Arc<QueueMeta>) -> Option<Arc<QueueCell>> {
        if self.clustered {
            let mut recent = self.recently_deleted.lock();
            recent.truncate(RECENTLY_DELETED_MAX - 1);
            recent.push_front(Arc::clone(meta));
        }
        let mut cells = self.cells.write();
        let cell = cells.remove(&meta.id)?;
        self.deleted.lock().closing.insert((cell.id, Arc::as_ptr(&cell).addr()), Arc::clone(&cell));
        Some(cell)
    }

    pub(crate) fn recently_deleted(&self, id: QueueId) -> Option<Arc<QueueMeta>> {
        self.recently_deleted.lock().iter().find(|meta| meta.id == id).cloned()
    }

    /// Adds the final counters of a removed queue to the totals, once it is closed.
    pub(crate) fn closed(&self, cell: &Arc<QueueCell>, delivered: &DeliveredByKind) {
        let mut deleted = self.deleted.lock();
        deleted.closing.remove(&(cell.id, Arc::as_ptr(cell).addr()));
        for (sum, of_queue) in deleted.delivered.iter_mut().zip(delivered) {
            sum.add(of_queue);
        }
        drop(deleted);
        self.usage.request(cell.id);
    }

    /// Returns a queue that is removed and not closed yet.
    pub(crate) fn closing(&self, id: QueueId) -> Option<Arc<QueueCell>> {
        let deleted = self.deleted.lock();
        deleted.closing.range((id, 0)..=(id, usize::MAX)).next().map(|(_, cell)| Arc::clone(cell))
    }

    /// Returns a consistent view of all queues and the counters of deleted ones.
    pub(crate) fn all_and_deleted(&self) -> (Vec<Arc<QueueCell>>, DeletedQueues) {
        let cells = self.cells.read();
        let deleted = self.deleted.lock().clone();
        (cells.values().cloned().collect(), deleted)
    }

    pub(crate) fn churn(&self) -> &Churn {
        &self.churn
    }

    #[inline]
    pub(crate) fn usage(&self) -> &UsageLedger {
        &self.usage
    }

    #[inline]
    pub(crate) fn demand(&self) -> &DemandObservers {
        &self.demand
    }

    pub(crate) fn len(&self) -> usize {
        self.cells.read().len()
    }

    pub(crate) fn all(&self) -> Vec<Arc<QueueCell>> {
        let cells = self.cells.read();
        count_visits(cells.len());
        cells.values().cloned().collect()
    }
}

/// The decision of a queue's leader to delete it.
#[derive(Clone, Copy)]
pub(crate) struct Deletion {
    pub(crate) queue: QueueId,
    /// The epoch of the decision. A later leader does not know of it, and may accept consumers.
    pub(crate) epoch: Epoch,
}

/// Returns which messages are stored on disk if the queue is a classic one. In a cluster, any queue
/// that is not exclusive may become mirrored.
fn persistence(meta: &QueueMeta, clustered: bool) -> Option<Persistence> {
    // rabbitmq: messages that an exchange holds survive a restart in any delivery mode
    let which = if meta.is_backing_queue() { Persistence::All } else { Persistence::Persistent };
    (meta.settings.durable || clustered && meta.exclusive_owner.is_none()).then_some(which)
}

/// Returns whether a queue holds the broker's own state, which counts in no total of messages.
pub(crate) fn is_state_stream(queue: &Queue) -> bool {
    **queue.name() == *leveret_engine::names::MQTT_STORE
}

/// Adds a queue's delivery counters to `sum`.
pub(crate) fn add_delivered(sum: &mut DeliveredByKind, queue: &Queue) {
    if is_state_stream(queue) {
        return;
    }
    for (kind, delivered) in queue.log().deliveries_by_kind() {
        sum[kind as usize].add(&delivered);
    }
}

/// Returns the counts for `queue.declare-ok`.
pub(crate) fn declare_counts(queue: &Queue) -> Counts {
    let counts = queue.counts();
    // rabbitmq: a stream reports 0 consumers
    let consumers = if queue.is_stream() { 0 } else { counts.consumers };
    Counts { ready: counts.ready, consumers }
}

/// The resources that one queue holds, or the sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The blocks in memory, besides their large bodies.
    pub(crate) small_bytes: usize,
    /// Those bodies, which carry their own charge.
    pub(crate) large_bytes: usize,
    /// The memory that paging cannot free.
    pub(crate) index_bytes: usize,
    pub(crate) n_obsolete_chunks: usize,
    /// The unacknowledged messages of a queue whose consumers take turns.
    pub(crate) n_interleaved: usize,
}

impl Usage {
    pub(crate) fn memory_bytes(self) -> usize {
        self.small_bytes + self.large_bytes + self.index_bytes
    }
}

/// The last measurement of each queue, and the queues that need a new one.
#[derive(Default)]
pub(crate) struct UsageLedger {
    /// `None` until the first measurement, so that nothing accumulates without one.
    changed: Mutex<Option<HashSet<QueueId>>>,
    measured: Mutex<Measured>,
}

#[derive(Default)]
struct Measured {
    by_queue: IdMap<QueueId, Usage>,
    total: Usage,
}

impl UsageLedger {
    /// Records that a queue may have changed. The caller holds its lock. It costs one atomic load
    /// until the queue is measured again.
    #[inline]
    pub(crate) fn note_changed(&self, cell: &QueueCell) {
        if cell.is_measured.load(Ordering::Relaxed) {
            cell.is_measured.store(false, Ordering::Relaxed);
            self.request(cell.id);
        }
    }

    /// Includes a queue in the next measurement. Call it after adding or removing the queue.
    pub(crate) fn request(&self, queue: QueueId) {
        if let Some(changed) = &mut *self.changed.lock() {
            changed.insert(queue);
        }
    }

    /// Takes the queues to measure. Returns `None` the first time, when all queues are due.
    pub(crate) fn take_changed(&self) -> Option<HashSet<QueueId>> {
        self.changed.lock().replace(HashSet::default())
    }

    /// Returns the total as of the last measurement.
    pub(crate) fn total(&self) -> Usage {
        self.measured.lock().total
    }

    /// Replaces the figures of these queues, and returns the total. A deleted queue has the
    /// default.
    pub(crate) fn update(&self, measurements: Vec<(QueueId, Usage)>) -> Usage {
        let Measured { by_queue, total } = &mut *self.measured.lock();
        for (queue, usage) in measurements {
            let is_empty = usage == Usage::default();
            let before =
                if is_empty { by_queue.remove(&queue) } else { by_queue.insert(queue, usage) };
            let before = before.unwrap_or_default();
            total.small_bytes = total.small_bytes - before.small_bytes + usage.small_bytes;
            total.index_bytes = total.index_bytes - before.index_bytes + usage.index_bytes;
            total.large_bytes = total.large_bytes - before.large_bytes + usage.large_bytes;
            total.n_interleaved = total.n_interleaved - before.n_interleaved + usage.n_interleaved;
            total.n_obsolete_chunks =
                total.n_obsolete_chunks - before.n_obsolete_chunks + usage.n_obsolete_chunks;
        }
        *total
    }
}
