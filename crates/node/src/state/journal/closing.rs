//! The writer's side of the journal: decides when a group commit is due and closes the open group.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use leveret_store::Slot;

use super::cell::JournalState;
use super::{ClosedGroup, HOLD_WAIT, Journal, OpenGroup, wake};
use crate::state::ids::IdMap;
use crate::state::queues::QueueCell;

/// The slots that a group commit deletes, and those among them that must be exported first.
pub(crate) struct DroppedSlots {
    pub(crate) dropped: Vec<Slot>,
    pub(crate) quarantined: IdMap<Slot, Arc<QueueCell>>,
}

impl Journal {
    /// Returns whether a group commit is due. If not, `waker` is woken when there is work.
    pub(crate) fn is_sealable(&self, waker: &Waker) -> bool {
        let mut open = self.open.lock();
        let is_due = open.is_due()
            || (!self.is_writing_checkpoints() && (!open.dropped.is_empty() || self.wants_group()));
        if !is_due && self.has_task_request() {
            // The writer has store tasks to run.
            waker.wake_by_ref();
        } else if !is_due && !open.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            open.waker = Some(waker.clone());
        }
        is_due
    }

    /// Returns whether a separate batch of checkpoints is being written.
    pub(crate) fn is_writing_checkpoints(&self) -> bool {
        self.writing_checkpoints.load(Ordering::Acquire)
    }

    /// Takes the oldest group and the slots to delete with it.
    ///
    /// Closing the open group blocks until its holds end. That normally takes microseconds, while
    /// another thread moves dead letters to their targets.
    pub(crate) fn close(&self) -> (ClosedGroup, DroppedSlots) {
        let mut open = self.open.lock();
        let is_held = |open: &mut OpenGroup| open.full.is_empty() && open.holds > 0;
        if self.released.wait_while_for(&mut open, is_held, HOLD_WAIT).timed_out() {
            self.closing.store(true, Ordering::Relaxed);
            self.released.wait_while(&mut open, is_held);
            self.closing.store(false, Ordering::Relaxed);
            self.closed.notify_all();
        }
        let closed = open.full.pop_front().unwrap_or_else(|| open.close());
        self.waiting_bytes.fetch_sub(closed.bytes, Ordering::Relaxed);
        self.resume_throttled(&mut open);
        // Checkpoints in flight may still write to these slots, so delete them afterwards.
        let dropped = if self.is_writing_checkpoints() {
            Vec::new()
        } else {
            std::mem::take(&mut open.dropped)
        };
        (closed, DroppedSlots { dropped, quarantined: std::mem::take(&mut open.quarantined) })
    }

    /// Returns the number of the group that is sealed next.
    pub(crate) fn next_group(&self) -> u64 {
        let open = self.open.lock();
        open.full.front().map_or(open.number, |full| full.number)
    }

    /// Returns the group with a queue's newest ops, if it follows the one that is sealed next. The
    /// caller holds the queue's lock.
    pub(crate) fn later_group(&self, state: &JournalState) -> Option<u64> {
        let next = self.next_group();
        state.group.load(Ordering::Relaxed).checked_sub(1).filter(|newest| *newest > next)
    }

    /// Records that a separate batch of checkpoints is being written.
    pub(crate) fn begin_checkpoints(&self) {
        self.writing_checkpoints.store(true, Ordering::Release);
    }

    /// Records that those checkpoints are synced, and wakes the store's writer.
    pub(crate) fn end_checkpoints(&self) {
        self.writing_checkpoints.store(false, Ordering::Release);
        let waker = self.open.lock().waker.take();
        wake(waker);
    }

    /// Records whether the previous group is being synced.
    pub(crate) fn set_syncing(&self, syncing: bool) {
        let waker = {
            let mut open = self.open.lock();
            open.syncing = syncing;
            open.waker_if_due()
        };
        wake(waker);
    }

    /// Sets whether a small group may wait if it has only acks on which no confirm or delivery
    /// depends. Such acks then share the fsync of the next publish instead of delaying it. The
    /// writer must end this within a few milliseconds, and before it stops. Returns whether acks
    /// are deferred now, which requires a recent one.
    pub(crate) fn defer_acks(&self, defers: bool) -> bool {
        let mut open = self.open.lock();
        open.defers_acks = defers && open.n_deferrable > 0;
        open.defers_acks
    }

    /// Returns whether a group is due during an fsync. If not, `waker` is woken when one is.
    pub(crate) fn wants_second_writer(&self, waker: &Waker) -> bool {
        let mut open = self.open.lock();
        let wants = open.syncing && open.is_due();
        if !wants {
            open.second_writer = Some(waker.clone());
        }
        wants
    }
}
