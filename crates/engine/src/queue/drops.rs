//! Reports the messages that a queue drops permanently, through [`Effects::dropped`].

use super::effects::{ConfirmOutcome, ConfirmRun, confirms_for, n_unconfirmed};
use super::storage::ops::DropReason;
use super::{Effects, Queue};
use crate::drops::{DropCause, Dropped};
use crate::exchange::history;
use std::ops::Range;

impl Queue {
    /// Reports `n` messages as dropped. The queue of a recent-history exchange reports nothing: it
    /// holds copies of messages that were routed.
    pub fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        if !history::is_queue(&self.name) {
            Dropped::in_queue(&mut fx.dropped, (&self.vhost, &self.name), cause, n);
        }
    }

    /// Returns how many messages a deletion would drop: ready, unacknowledged or parked.
    #[must_use]
    pub fn n_messages(&self) -> u64 {
        let counts = self.counts();
        let unacked = if self.is_stream() { 0 } else { counts.unacked + counts.in_flight };
        counts.ready + unacked + counts.dead + counts.delayed
    }

    /// Reports messages that leave by a drop op and are not dead-lettered.
    pub(super) fn report_drop_op(&self, reason: DropReason, n: u64, fx: &mut Effects) {
        // The deletion of a queue has reported all its messages, unacknowledged ones included.
        if let Some(cause) = DropCause::of_op(reason).filter(|_| !self.closed) {
            self.report_drop(cause, n, fx);
        }
    }

    /// Refuses records. Those without a publisher confirm are reported as dropped, because their
    /// publisher is not notified.
    pub(super) fn refuse_records(
        &self,
        confirms: &[ConfirmRun],
        records: Range<u32>,
        fx: &mut Effects,
    ) {
        self.report_drop(DropCause::Refused, n_unconfirmed(confirms, records.clone()), fx);
        fx.settled.extend(confirms_for(confirms, records, ConfirmOutcome::Rejected));
    }
}
