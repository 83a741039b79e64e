//! [`QueueCloser`]: closes deleted queues, and frees their memory and their stored data.
//!
//! A client that rejects messages and then deletes their queue expects the dead letters to arrive.
//! They may be paged out, or too many to route at once, so the closed queue sends them in steps and
//! is freed after the last one. Its name is free meanwhile.

use std::sync::Arc;

use leveret_engine::drops::DropCause;
use leveret_engine::queue::features::last_letters::LastLetters;
use leveret_engine::{Effects, Queue, QueueMeta, Timestamp};
use parking_lot::Mutex;

use crate::dispatch::Dispatcher;
use crate::executor::QueueExecutor;
use crate::state::{
    Armed, DeletedSource, DeliveredByKind, LetterRoom, NodeState, Originator, QueueCell, Timer,
    Turn, add_delivered,
};

/// The pause between two steps, in milliseconds.
const STEP_PAUSE_MS: u64 = 2;

/// The unconfirmed copies of its letters at which a closed queue waits for their targets.
const UNANSWERED_COPIES_MAX: usize = 4096;

/// The time without a step after which a closed queue gives up, in milliseconds. It then sends the
/// letters that are in memory, and counts the others as dropped.
const STALL_MS_MAX: u64 = 60_000;

/// Closes deleted queues.
pub(crate) struct QueueCloser {
    state: Arc<NodeState>,
    executor: Arc<QueueExecutor>,
    dispatcher: Arc<Dispatcher>,
    sending: Mutex<Vec<Sending>>,
    timer: Armed,
}

/// A closed queue that has dead letters left.
struct Sending {
    cell: Arc<QueueCell>,
    meta: Arc<QueueMeta>,
    letters: LastLetters,
    last_step: Timestamp,
}

impl QueueCloser {
    pub(super) fn new(
        state: &Arc<NodeState>,
        executor: &Arc<QueueExecutor>,
        dispatcher: &Arc<Dispatcher>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            executor: Arc::clone(executor),
            dispatcher: Arc::clone(dispatcher),
            sending: Mutex::default(),
            timer: Armed::default(),
        }
    }

    /// Closes a queue that has left the table. `inspect` sees it just before, under the same lock.
    pub(super) fn close(
        &self,
        cell: &Arc<QueueCell>,
        meta: &Arc<QueueMeta>,
        turn: &mut Turn<'_>,
        inspect: impl FnOnce(&Queue),
    ) {
        let now = turn.now;
        let letters = self.executor.with_queue(cell, turn, |queue, fx| {
            inspect(queue);
            let letters = queue.close_with_letters(drop_cause(cell), now, fx);
            if letters.is_some() {
                self.note_deleted(cell, queue);
            } else {
                self.report_rest(cell, queue, fx);
                queue.close(now, fx);
            }
            letters
        });
        self.executor.retry_gets(cell, turn);
        // Its last dead letters take their ids from its messages.
        self.dispatcher.finish(turn);
        let Some(letters) = letters else { return self.free(cell, now) };
        cell.discard_replica(&cell.queue.lock());
        self.state.journal().request_tasks();
        let sending =
            Sending { cell: Arc::clone(cell), meta: Arc::clone(meta), letters, last_step: now };
        self.advance(sending, now);
    }

    /// Runs the next step of each closed queue.
    pub(crate) fn tick(&self, now: Timestamp) {
        self.timer.reset();
        let all = std::mem::take(&mut *self.sending.lock());
        for sending in all {
            self.advance(sending, now);
        }
    }

    fn advance(&self, mut sending: Sending, now: Timestamp) {
        let mut turn = Turn::new(now);
        if self.may_continue(&sending, now) {
            self.step(&mut sending, &mut turn);
            if !sending.letters.is_empty() {
                self.sending.lock().push(sending);
                let next = Some(now.plus(STEP_PAUSE_MS));
                return self.state.timers().arm(Timer::ClosedQueues, &self.timer, next);
            }
        }
        let cell = &sending.cell;
        self.executor.with_queue(cell, &mut turn, |queue, fx| self.report_rest(cell, queue, fx));
        self.dispatcher.finish(&mut turn);
        self.free(cell, now);
    }

    /// During a disk alarm a deletion must free the disk, instead of moving a backlog.
    fn may_continue(&self, sending: &Sending, now: Timestamp) -> bool {
        now.since(sending.last_step) < STALL_MS_MAX
            && !self.state.letter_throttle().is_on()
            && self.state.queues().get(sending.cell.id).is_none()
            && self.state.topology().read().vhost(&sending.meta.vhost).is_some()
    }

    fn step(&self, sending: &mut Sending, turn: &mut Turn<'_>) {
        let Sending { cell, meta, letters, last_step } = sending;
        if self.state.index_growth().pauses(Originator::Broker) {
            // Consumers end that wait, so it is no stall. Even a letter for one queue can be behind
            // a paused copy.
            *last_step = turn.now;
        }
        let n_unanswered = self.state.letters().n_unanswered(cell.id);
        let n_max = LetterRoom(&self.state).step_of(meta, n_unanswered > 0);
        // A node that is not current may be missing a binding.
        if n_max == 0 || !self.state.is_current(turn.now) || n_unanswered >= UNANSWERED_COPIES_MAX {
            return;
        }
        let send = |queue: &mut Queue, fx: &mut Effects| {
            queue.log_mut().send_last_letters(letters, n_max, fx)
        };
        let sent = self.executor.with_queue(cell, turn, send);
        self.dispatcher.finish(turn);
        if !sent.is_empty() {
            *last_step = turn.now;
            self.executor.with_queue(cell, turn, |queue, fx| queue.forget_letters(sent, fx));
            self.dispatcher.finish(turn);
        }
    }

    /// Sends the dead letters that are in memory, and reports the other messages as dropped. A
    /// letter in flight is reported if it fails. Only the leader does this.
    fn report_rest(&self, cell: &QueueCell, queue: &mut Queue, fx: &mut Effects) {
        if !queue.is_leader() {
            return;
        }
        let n_in_flight = queue.log().flush_dead_letters(fx);
        if n_in_flight > 0 {
            self.note_deleted(cell, queue);
        }
        let n_lost = queue.n_messages() - n_in_flight;
        queue.log_mut().report_deleted(drop_cause(cell), n_lost, fx);
    }

    fn note_deleted(&self, cell: &QueueCell, queue: &Queue) {
        let source = DeletedSource {
            vhost: Arc::clone(queue.vhost()),
            name: Arc::clone(queue.name()),
            cause: drop_cause(cell),
        };
        let is_closing = |id| self.state.queues().closing(id).is_some();
        self.state.letters().note_deleted(cell.id, source, is_closing);
    }

    fn free(&self, cell: &Arc<QueueCell>, now: Timestamp) {
        let mut delivered = DeliveredByKind::default();
        add_delivered(&mut delivered, &cell.queue.lock());
        self.state.queues().closed(cell, &delivered);
        let had_replica = cell.replica.is_present();
        cell.empty(now);
        self.state.journal().forget(cell);
        if had_replica {
            // Other snapshots may have waited for those of this queue.
            self.state.journal().request_tasks();
        }
    }
}

fn drop_cause(cell: &QueueCell) -> DropCause {
    if cell.is_deleting() { DropCause::QueueUnused } else { DropCause::QueueDeleted }
}
