//! Publishes. Hot path.

use super::Queue;
use crate::block::Block;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::effects::{Effects, PublishBatch};
use crate::queue::log::admission::{Admission, part_of};
use crate::queue::log::append::Attempt;
use crate::time::Timestamp;

impl Queue {
    /// Publishes a batch. Messages that are assigned to a consumer at once never count as ready.
    #[inline]
    pub fn publish(&mut self, batch: PublishBatch, now: Timestamp, fx: &mut Effects) {
        self.publish_as(batch, Attempt::Final, now, fx);
    }

    /// Like [`Self::publish`], for any kind of attempt.
    #[doc(hidden)]
    pub fn publish_as(
        &mut self,
        batch: PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.log.replica.is_leader() {
            let all = 0..batch.block.len();
            return self.log.refuse_records(&batch.block, all, &batch.confirms, fx);
        }
        if self.log.is_closed() {
            return self.log.drop_batch(&batch, fx);
        }
        if Admission::is_needed(&self.log, &batch.block) && !self.admit(&batch, attempt, now, fx) {
            return;
        }
        self.delivery.publish(&mut self.log, batch, attempt, now, fx);
    }

    /// Returns `true` if a batch can be published as it is. Otherwise publishes copies of the runs
    /// that pass the filters, as a queue with a deduplication window always does.
    #[inline(never)]
    fn admit(
        &mut self,
        batch: &PublishBatch,
        attempt: Attempt,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let mut admission = Admission::default();
        while let Some(run) = admission.next_run(&mut self.log, batch, now, fx) {
            if run == (0..batch.block.len()) && self.log.tables.window().is_none() {
                return true;
            }
            self.delivery.publish(&mut self.log, part_of(batch, run), attempt, now, fx);
        }
        false
    }

    /// Whether the backlog is long although consumers are making progress. A queue without active
    /// consumption never asks for backpressure, because its job is to buffer. Nor does a stream.
    #[must_use]
    pub fn needs_backpressure(&mut self, now: Timestamp) -> bool {
        match &mut self.delivery {
            Work(work) => work.needs_backpressure(&self.log, now),
            Stream(_) => false,
        }
    }

    /// Returns whether a block should be published only once deliveries are no longer held: the
    /// queue would refuse it, perhaps only because messages that consumers hold count as ready.
    #[doc(hidden)]
    pub fn should_postpone(&mut self, block: &Block) -> bool {
        match &mut self.delivery {
            Work(work) => work.should_postpone(&self.log, block),
            Stream(_) => false,
        }
    }
}
