//! Work that replicas need from the store's writer between two group commits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use leveret_cluster::limits::Limits;
use leveret_cluster::replication::FatalError;
use leveret_engine::{QueueId, Timestamp};
use parking_lot::Mutex;

use super::flushes::Flushes;
use crate::state::{Armed, Generation, IdMap, NodeState, QueueCell, Timer, count_visits};

/// The tasks that wait for the store's writer.
pub(crate) struct StoreTasks {
    state: Arc<NodeState>,
    /// The number of the next group to be written.
    next_group: AtomicU64,
    /// Queues to rebuild from the store, each once the group with that number is written.
    rebuilds: Mutex<IdMap<QueueId, (Arc<QueueCell>, u64)>>,
    /// The earliest time for the next rebuilds, in milliseconds.
    rebuilds_from: AtomicU64,
    rebuild_timer: Armed,
    /// Queues that need a checkpoint for an incoming or outgoing snapshot.
    checkpoints: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    /// Queues that need a checkpoint to replace or delete damaged chunks.
    replacements: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    /// Queues that have snapshot parts to send.
    snapshots: Mutex<BTreeMap<QueueId, Arc<QueueCell>>>,
    flushes: Flushes,
    /// The reason why the process must stop.
    fatal: Mutex<Option<FatalError>>,
}

impl StoreTasks {
    pub(super) fn new(state: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self {
            state: Arc::clone(state),
            next_group: AtomicU64::default(),
            rebuilds: Mutex::default(),
            rebuilds_from: AtomicU64::default(),
            rebuild_timer: Armed::default(),
            checkpoints: Mutex::default(),
            replacements: Mutex::default(),
            snapshots: Mutex::default(),
            flushes: Flushes::default(),
            fatal: Mutex::default(),
        })
    }

    pub(crate) fn flushes(&self) -> &Flushes {
        &self.flushes
    }

    /// Makes the store's writer end the process.
    pub(crate) fn stop_for(&self, fatal: FatalError) {
        self.fatal.lock().get_or_insert(fatal);
        self.state.journal().request_tasks();
    }

    /// Requests a checkpoint of the whole queue, for an incoming or outgoing snapshot.
    pub(crate) fn request_snapshot(&self, cell: &Arc<QueueCell>) {
        self.retry_checkpoint(cell);
        self.state.journal().request_checkpoints();
    }

    /// Like [`Self::request_snapshot`], but leaves it to the next group that is written anyway.
    pub(crate) fn retry_checkpoint(&self, cell: &Arc<QueueCell>) {
        self.checkpoints.lock().insert(cell.id, Arc::clone(cell));
    }

    /// Requests a checkpoint that replaces or deletes a queue's damaged chunks.
    pub(crate) fn request_replacement(&self, cell: &Arc<QueueCell>) {
        self.retry_replacement(cell);
        self.state.journal().request_checkpoints();
    }

    /// Like [`Self::request_replacement`], but leaves it to the next group that is written anyway.
    pub(crate) fn retry_replacement(&self, cell: &Arc<QueueCell>) {
        self.replacements.lock().insert(cell.id, Arc::clone(cell));
    }

    /// Takes the queues with damaged chunks to replace.
    pub(crate) fn take_replacements(&self) -> impl Iterator<Item = Arc<QueueCell>> + use<> {
        std::mem::take(&mut *self.replacements.lock()).into_values()
    }

    /// Returns the reason why the process must stop, if there is one.
    pub(crate) fn fatal_error(&self) -> Option<FatalError> {
        *self.fatal.lock()
    }

    /// Adds a queue to those with snapshot work.
    pub(crate) fn add_snapshot(&self, cell: &Arc<QueueCell>) {
        self.snapshots.lock().insert(cell.id, Arc::clone(cell));
    }

    /// Returns whether any queue has snapshot work.
    pub(crate) fn has_snapshots(&self) -> bool {
        !self.snapshots.lock().is_empty()
    }

    /// Takes the queue with the lowest id among those with snapshot work.
    pub(crate) fn pop_snapshot(&self) -> Option<Arc<QueueCell>> {
        self.snapshots.lock().pop_first().map(|(_, cell)| cell)
    }

    /// Takes the queues that need a checkpoint for a snapshot.
    pub(crate) fn take_checkpoint_requests(&self) -> impl Iterator<Item = Arc<QueueCell>> + use<> {
        let requests = std::mem::take(&mut *self.checkpoints.lock());
        count_visits(requests.len());
        requests.into_values()
    }

    /// Requests that a queue be rebuilt from the store once `group` is written.
    pub(super) fn request_rebuild(&self, cell: &Arc<QueueCell>, group: u64) {
        let mut rebuilds = self.rebuilds.lock();
        // Under this lock, so that an earlier request is never taken with the new generation.
        cell.journal.renew_queue();
        rebuilds.insert(cell.id, (Arc::clone(cell), group));
        drop(rebuilds);
        self.state.journal().request_tasks();
    }

    /// Records that a group is written, so that reads of the store see it.
    pub(crate) fn group_written(&self, number: u64) {
        self.next_group.fetch_max(number + 1, Ordering::Release);
    }

    /// Takes the queues that can be rebuilt now, each with its generation. The writer is called
    /// again for the others.
    pub(crate) fn take_due_rebuilds(
        &self,
        now: Timestamp,
    ) -> IdMap<QueueId, (Arc<QueueCell>, Generation)> {
        let from = Timestamp(self.rebuilds_from.load(Ordering::Relaxed));
        if now < from {
            self.state.timers().arm(Timer::Rebuilds, &self.rebuild_timer, Some(from));
            return IdMap::default();
        }
        let next = self.next_group.load(Ordering::Acquire);
        let mut rebuilds = self.rebuilds.lock();
        let due = rebuilds.extract_if(|_, (_, group)| *group < next);
        let due = due.map(|(id, (cell, _))| {
            let generation = cell.journal.generation();
            (id, (cell, generation))
        });
        let due: IdMap<_, _> = due.collect();
        let has_more = !rebuilds.is_empty();
        drop(rebuilds);
        if has_more {
            self.state.journal().request_tasks();
        }
        if !due.is_empty() {
            let n_queues = self.state.queues().len();
            count_visits(n_queues);
            let pause_ms = (n_queues / Limits::get().queues_per_rebuild_pause_ms) as u64;
            self.rebuilds_from.store(now.plus(pause_ms).0, Ordering::Relaxed);
        }
        due
    }

    /// Calls the writer at the end of the pause between two rebuilds.
    pub(crate) fn resume_rebuilds(&self) {
        self.rebuild_timer.reset();
        self.state.journal().request_tasks();
    }
}
