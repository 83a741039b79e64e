//! The queue's part in `ha-sync-mode: manual`. The rules are in the cluster crate's
//! `replication::manual_sync`.
//!
//! A follower with manual sync joins the ISR once all older messages are gone. The log treats ops
//! as opaque, so the leader's queue tells it when that is the case.

use leveret_cluster::bugs::Regression;
use leveret_cluster::replication::{self, Replica};
use leveret_engine::queue::Queue;
use leveret_engine::queue::storage::ops::OpIndex;
use leveret_engine::{Effects, Timestamp};

/// A leader's state for its followers with manual sync.
#[derive(Debug, Default)]
pub(super) struct ManualSync {
    sample: Option<Sample>,
    /// The oldest op that was last reported.
    reported: OpIndex,
}

#[derive(Debug)]
struct Sample {
    /// The oldest op with a live message.
    oldest: OpIndex,
    /// The queue's last op at that time.
    last: OpIndex,
}

impl ManualSync {
    /// Reports the oldest op with a live message to the log if it has changed, and returns the
    /// log's effects.
    ///
    /// A sample is reported only after the ops before it are committed, since they could otherwise
    /// be undone.
    pub(super) fn report_oldest(
        &mut self,
        log: &mut Replica,
        queue: &Queue,
        now: Timestamp,
    ) -> Option<replication::Effects> {
        if !log.has_manual_followers() {
            return None;
        }
        let commit = log.commit();
        let last = queue.log().last_op().unwrap_or_default();
        let earlier = self.sample.take_if(|sample| sample.last <= commit);
        self.sample.get_or_insert_with(|| {
            let window = window_complete_from(queue).unwrap_or(OpIndex(u64::MAX));
            Sample { oldest: queue.log().oldest_op().min(window), last }
        });
        let sample = self.sample.take_if(|sample| sample.last <= commit).or(earlier)?;
        if std::mem::replace(&mut self.reported, sample.oldest) == sample.oldest {
            return None;
        }
        let mut effects = replication::Effects::default();
        log.set_oldest_live(sample.oldest, now, &mut effects);
        Some(effects)
    }
}

/// Sends the deduplication window through the log to followers with manual sync, once they lack
/// nothing else.
pub(super) fn repeat_window(log: &Replica, queue: &mut Queue, fx: &mut Effects) {
    let Some(complete_from) = window_complete_from(queue) else { return };
    let lacking = log.manual_sync_starts().filter(|start| *start >= complete_from);
    if let Some(after) = lacking.filter(|start| *start < queue.log().oldest_op()).max() {
        queue.repeat_window(after, fx);
    }
}

fn window_complete_from(queue: &Queue) -> Option<OpIndex> {
    if Regression::JoinsWithoutWindow.is_planted() {
        return None;
    }
    queue.log().window_complete_from()
}
