//! A queue's id and names, with which it reports the messages that it drops permanently through
//! [`Effects::dropped`].

use crate::drops::{DropCause, Dropped};
use crate::exchange::history;
use crate::ids::QueueId;
use crate::queue::effects::Effects;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) id: QueueId,
    pub(super) vhost: Arc<str>,
    pub(super) name: Arc<str>,
}

impl Identity {
    /// Whether the queue reports its drops. The queue of a recent-history exchange does not: it
    /// holds copies of messages that were routed.
    pub(super) fn reports_drops(&self) -> bool {
        !history::is_queue(&self.name)
    }

    /// Reports `n` messages as dropped.
    pub(super) fn report_drop(&self, cause: DropCause, n: u64, fx: &mut Effects) {
        if self.reports_drops() {
            Dropped::in_queue(&mut fx.dropped, (&self.vhost, &self.name), cause, n);
        }
    }
}
