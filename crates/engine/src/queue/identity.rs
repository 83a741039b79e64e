//! A queue's id and names, with which it reports the messages that it drops permanently through
//! [`Effects::dropped`].

use crate::drops::{DropCause, Dropped};
use crate::exchange::history;
use crate::ids::QueueId;
use crate::queue::effects::{ConfirmOutcome, ConfirmRun, Effects, confirms_for, n_unconfirmed};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) id: QueueId,
    pub(super) vhost: Arc<str>,
    pub(super) name: Arc<str>,
}

impl Identity {
    /// Reports `n` messages as dropped. The queue of a recent-history exchange reports nothing: it
    /// holds copies of messages that were routed.
    pub(super) fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        if !history::is_queue(&self.name) {
            Dropped::in_queue(&mut fx.dropped, (&self.vhost, &self.name), cause, n);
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
