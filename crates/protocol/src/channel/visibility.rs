//! The visibility timeout, which requeues a delivery that is not settled in time.
//!
//! The channel times its deliveries, not the queue. A timeout is then an ordinary settlement,
//! wherever the queue is led, and a late ack ends here instead of reaching a queue that has
//! delivered the message again.

use std::collections::BTreeMap;

use leveret_engine::{ConsumerId, QueueId, QueueMeta, Settlement, Timestamp};
use leveret_frontend::{Broker, Delivered, Run, RunValue, TagRuns};

use crate::channel::Channel;
use crate::connection::shared::Context;
use crate::limits::{VISIBILITY_GRACE_MS, VISIBILITY_TICK_MS_MAX, VISIBILITY_TICKS};

/// A connection's timer for its visibility timeouts. It is never later than the earliest deadline,
/// except while the connection is not read. Settling does not move it.
#[derive(Debug, Default)]
pub(crate) struct VisibilityTimer {
    earliest: Option<Timestamp>,
    /// Whether the connection was not being read when the timer was last due.
    was_paused: bool,
}

/// The state of a channel that has had a delivery with a visibility timeout.
#[derive(Debug, Default)]
pub(super) struct Visibility {
    /// The deadlines of unsettled deliveries, including those settled in an open transaction.
    deadlines: TagRuns<Deadline>,
    /// The highest delivery tag that has timed out; 0 if none has.
    last_timed_out: u64,
    /// The consumers that may be resting, with their queues.
    resting: BTreeMap<ConsumerId, QueueId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deadline {
    at: Timestamp,
    /// The queue's timeout at the time of the delivery.
    timeout_ms: u64,
}

impl RunValue for Deadline {
    fn advanced(self, _: u32) -> Self {
        self
    }

    fn continued_by(self, _: u32, next: Self) -> bool {
        self == next
    }
}

/// Returns the visibility timeout of a queue's deliveries in milliseconds; 0 means none.
pub(super) fn visibility_timeout_ms(queue: &QueueMeta, no_ack: bool) -> u64 {
    // A queue with a visibility timeout counts deliveries, which is cheaper to check.
    let may_have_one = !no_ack && queue.settings.counts_deliveries;
    may_have_one.then(|| queue.extensions().visibility_timeout).flatten().unwrap_or(0)
}

impl VisibilityTimer {
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.earliest
    }

    /// Clears the timer if it is due, and returns whether it was. The caller must then check every
    /// channel, which sets it again.
    ///
    /// While the broker does not read the connection, and shortly afterwards, the timer is
    /// postponed instead: the client may have settled in time.
    pub(crate) fn take_if_due(&mut self, now: Timestamp, is_paused: bool) -> bool {
        if self.earliest.take_if(|earliest| *earliest <= now).is_none() {
            return false;
        }
        let is_postponed = std::mem::replace(&mut self.was_paused, is_paused) || is_paused;
        if is_postponed {
            self.watch(now.plus(VISIBILITY_GRACE_MS));
        }
        !is_postponed
    }

    /// Returns and watches the end of a timeout that starts now. It is rounded up, so that
    /// deliveries share deadlines and few checks cover them all.
    fn start(&mut self, ms: u64, now: Timestamp) -> Timestamp {
        let tick = (ms / VISIBILITY_TICKS).clamp(1, VISIBILITY_TICK_MS_MAX);
        let at = Timestamp(now.plus(ms).0.div_ceil(tick).saturating_mul(tick));
        self.watch(at);
        at
    }

    fn watch(&mut self, at: Timestamp) {
        self.earliest = Some(self.earliest.map_or(at, |earliest| earliest.min(at)));
    }
}

impl Visibility {
    /// Forgets the deadlines of deliveries that are settled.
    pub(super) fn on_settle(&mut self, run: &Run<Delivered>) {
        self.deadlines.take_range(run.first, run.n, |_| ());
    }

    /// Watches the deadlines that have passed while a transaction had settled their deliveries.
    pub(super) fn on_rollback(&self, timer: &mut VisibilityTimer) {
        self.deadlines.iter().for_each(|run| timer.watch(run.value.at));
    }
}

impl Channel {
    /// Starts the visibility timeout of the last `n` deliveries, unless `timeout_ms` is 0.
    #[inline]
    pub(crate) fn start_visibility_timeout(
        &mut self,
        n: u32,
        timeout_ms: u64,
        timer: &mut VisibilityTimer,
        now: Timestamp,
    ) {
        if timeout_ms > 0 {
            let value = Deadline { at: timer.start(timeout_ms, now), timeout_ms };
            let first = self.next_delivery_tag - u64::from(n);
            self.visibility.get_or_insert_default().deadlines.push(Run { first, n, value });
        }
    }

    /// Lets a delivery time out `ms` from now. Returns `false` if it has no visibility timeout.
    pub(super) fn restart_visibility_timeout<B>(
        &mut self,
        tag: u64,
        ms: u64,
        context: &mut Context<'_, B>,
    ) -> bool {
        let Some(visibility) = &mut self.visibility else { return false };
        let Some(mut run) = visibility.deadlines.take(tag) else { return false };
        run.value.at = context.shared.visibility_timer.start(ms, context.now);
        visibility.deadlines.restore(run);
        true
    }

    /// Requeues the deliveries that have timed out, and sets the timer for the others.
    pub(crate) fn check_visibility_timeouts<B: Broker>(&mut self, context: &mut Context<'_, B>) {
        let Some(visibility) = &mut self.visibility else { return };
        let (timer, mut late) = (&mut context.shared.visibility_timer, Vec::new());
        // The rest of each late consumer, and its queue.
        let mut rests = BTreeMap::new();
        for due in visibility.deadlines.iter() {
            if due.value.at > context.now {
                timer.watch(due.value.at);
            } else if self.buffered_bytes > 0 {
                // A settlement may be waiting behind a pending call.
                timer.watch(context.now.plus(VISIBILITY_GRACE_MS));
            } else {
                self.unacked.take_range(due.first, due.n, |run| {
                    let rest = (run.value.queue, due.value.timeout_ms);
                    rests.extend(run.value.consumer.map(|consumer| (consumer, rest)));
                    late.push(run);
                });
            }
        }
        let Some(last) = late.last() else { return };
        let last_tag = last.first + u64::from(last.n) - 1;
        visibility.last_timed_out = visibility.last_timed_out.max(last_tag);
        // Rest first, so that the messages do not go back to the same consumer.
        for (consumer, (queue, ms)) in rests {
            visibility.resting.insert(consumer, queue);
            context.broker.rest(queue, consumer, ms);
        }
        visibility.resting.retain(|consumer, _| context.shared.consumers.contains_key(consumer));
        context.broker.count_visibility_timeouts(late.iter().map(|run| u64::from(run.n)).sum());
        for run in late {
            self.free_credit(run.value.queue, context.shared);
            self.send_settlement(&run, Settlement::RequeueFailed, context);
        }
    }

    /// Returns whether the settlement of a tag that is not outstanding counts as late instead of
    /// unknown. Only the highest timed-out tag is kept, since a client need never settle them.
    pub(super) fn may_be_late(&self, tag: u64) -> bool {
        self.visibility.as_ref().is_some_and(|it| (1..=it.last_timed_out).contains(&tag))
    }

    /// Ends the rests of the channel's consumers, because the client has settled something.
    #[inline]
    pub(super) fn end_rests<B: Broker>(&mut self, broker: &mut B) {
        let Some(visibility) = &mut self.visibility else { return };
        while let Some((consumer, queue)) = visibility.resting.pop_first() {
            broker.rest(queue, consumer, 0);
        }
    }
}
