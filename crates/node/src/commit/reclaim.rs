//! Reclaims the disk space of settled messages: rewrites sparse chunks, and retires commit records
//! that are mostly garbage before the window is full.
//!
//! A periodic survey plans the work, and steps carry it out. A step requests chunks from the
//! store's readers and a group commit, in which the store's writer rewrites the chunks that have
//! arrived. No step is taken while publishers are throttled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leveret_store::Batch;
use parking_lot::Mutex;

use super::encode::WrittenCheckpoint;
use super::pending::PendingCheckpoints;
use super::window::Window;
use crate::state::{NodeState, QueueCell};

/// The least that a queue is charged against the budget of a step, in bytes. It bounds the number
/// of checkpoints in a group commit.
const QUEUE_BYTES_MIN: u64 = 16 * 1024;

/// Plans and paces the reclaiming of disk space.
pub(crate) struct Reclaimer {
    state: Arc<NodeState>,
    pending: Arc<PendingCheckpoints>,
    /// The queues with sparse chunks that have not had their turn yet.
    waiting: Mutex<VecDeque<Arc<QueueCell>>>,
    /// The queues of the current step.
    current: Mutex<Vec<Arc<QueueCell>>>,
    /// Whether the next group commit should rewrite chunks.
    is_step_due: AtomicBool,
}

impl Reclaimer {
    pub(super) fn new(state: &Arc<NodeState>, pending: &Arc<PendingCheckpoints>) -> Self {
        Self {
            state: Arc::clone(state),
            pending: Arc::clone(pending),
            waiting: Mutex::default(),
            current: Mutex::default(),
            is_step_due: AtomicBool::default(),
        }
    }

    /// Surveys all queues and plans the next steps. Less garbage than one step of the window is
    /// left alone, which includes the head of a queue that is being drained.
    pub(super) fn survey(&self, window: &Mutex<Window>) {
        let mut unflushed = 0;
        let mut garbage = 0;
        let mut has_obsolete = false;
        let mut sparse = Vec::new();
        let mut retiring_cost = 0;
        let log_bytes_max = window.lock().bytes_max();
        for cell in self.state.queues().all() {
            let mut queue = cell.queue.lock();
            // An idle replica gets no further checkpoint that would compact its log.
            if cell.replica.is_present()
                && let Some(driver) = cell.replica.lock().as_mut()
            {
                driver.drop_retained_entries(log_bytes_max);
            }
            let survey = queue.log_mut().survey_disk();
            has_obsolete |= queue.log().n_obsolete_chunks() > 0;
            // Garbage is tolerated while it is cheaper than the checkpoint that would free it.
            let cost = queue.log().checkpoint_cost();
            unflushed += survey.unflushed;
            if queue.log().last_op().is_some_and(|last| last > cell.journal.retired()) {
                retiring_cost += cost;
            }
            if survey.garbage > cost {
                garbage += survey.garbage;
                sparse.push(Arc::clone(&cell));
            }
        }
        let step = {
            let mut window = window.lock();
            window.plan_early_retirement(unflushed, retiring_cost);
            window.step()
        };
        if garbage < step {
            sparse.clear();
        }
        sparse.sort_unstable_by_key(|cell| cell.id);
        *self.waiting.lock() = sparse.into();
        if has_obsolete {
            self.state.journal().request_sweep();
        }
        // An idle replica causes no group commit that would release its checkpoint.
        if !self.pending.is_empty() {
            self.state.journal().request_checkpoints();
        }
    }

    /// Starts the next step. Returns whether there is planned work.
    pub(super) fn step(&self, window: &Mutex<Window>) -> bool {
        let journal = self.state.journal();
        let retires = window.lock().has_early_retirement();
        let mut waiting = self.waiting.lock();
        if journal.is_congested() {
            return retires || !waiting.is_empty();
        }
        let mut budget = journal.step_bytes() as u64;
        let mut current = Vec::new();
        while budget > 0
            && let Some(cell) = waiting.pop_front()
        {
            if self.load(&cell, &mut budget) {
                budget = budget.saturating_sub(QUEUE_BYTES_MIN);
                current.push(cell);
            }
        }
        // A queue keeps its turn until it is done, so that few loaded chunks wait in memory.
        current.iter().rev().for_each(|cell| waiting.push_front(Arc::clone(cell)));
        drop(waiting);
        let has_work = retires || !current.is_empty();
        *self.current.lock() = current;
        if has_work {
            self.is_step_due.store(true, Ordering::Release);
            journal.request_checkpoints();
        }
        has_work
    }

    /// Requests a queue's sparse chunks. Returns false if it has none or cannot rewrite them now;
    /// the next survey then finds it again.
    fn load(&self, cell: &Arc<QueueCell>, budget: &mut u64) -> bool {
        if cell.journal.is_deleted() || self.pending.contains(cell) {
            return false;
        }
        let mut loads = Vec::new();
        let mut queue = cell.queue.lock();
        let is_due =
            cell.replica.may_rewrite() && queue.log_mut().load_sparse_chunks(budget, &mut loads);
        if !loads.is_empty() {
            self.state.journal().loads().request(cell, &mut loads);
        }
        is_due
    }

    /// Adds the checkpoints of the current step to a batch. This also precedes paging, which would
    /// otherwise evict the chunks that were loaded for it.
    pub(super) fn rewrite_chunks(&self, batch: &mut Batch, written: &mut Vec<WrittenCheckpoint>) {
        let journal = self.state.journal();
        let is_paging = journal.has_paging_request();
        if !self.is_step_due.swap(false, Ordering::Acquire) && !is_paging {
            return;
        }
        let mut budget = journal.step_bytes() as u64;
        let current = self.current.lock().clone();
        for cell in current {
            self.pending.add_checkpoint(batch, written, &cell, |queue, _| {
                let is_due = cell.replica.may_rewrite()
                    && (is_paging || !queue.log().awaits_sparse_chunks());
                is_due.then(|| queue.rewrite_sparse_chunks(&mut budget))?
            });
        }
    }
}
