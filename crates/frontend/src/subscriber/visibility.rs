//! The visibility timeout, which requeues a delivery that is not settled in time.
//!
//! The channel times its deliveries, not the queue. A timeout is then an ordinary settlement,
//! wherever the queue is led, and a late ack ends here instead of reaching a queue that has
//! delivered the message again.
//!
//! A delivery may wait in the client's buffer behind earlier ones. Its timeout therefore restarts
//! whenever the client settles an earlier delivery of the channel, or keeps one alive.

mod progress;

use std::collections::BTreeMap;

use leveret_model::settings::DeliveryLimitRules;
use leveret_model::{ConsumerId, QueueId, QueueMeta, Timestamp, Topology};

use self::progress::Progress;
use super::deadline::{DeliveryDeadline, round_up};
use super::{Input, SubscribeContext, Tags};
use crate::broker::{Broker, Report};
use crate::limits::VISIBILITY_GRACE_MS;
use crate::tag_runs::{Run, RunValue, TagRuns};
use crate::unacked::{Delivered, Unacked};

/// The state of a channel that has had a delivery with a visibility timeout.
#[derive(Debug, Default)]
pub(super) struct Visibility {
    /// The deadlines of unsettled deliveries, including those settled in an open transaction.
    deadlines: TagRuns<Deadline>,
    /// The highest delivery tag that has timed out; 0 if none has.
    last_timed_out: u64,
    /// The consumers that are late, each with its queue and its highest tag that has timed out.
    late: BTreeMap<ConsumerId, (QueueId, u64)>,
    progress: Progress,
    /// The shortest and the longest timeout so far, in milliseconds.
    timeouts_ms: Option<(u64, u64)>,
    /// Set if the timeouts are locks, whose ends the client knows. Only a renewal moves them, and
    /// they rest no consumer. The number of a lock is this plus its tag.
    lock_base: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deadline {
    at: Timestamp,
    /// The queue's timeout at the time of the delivery.
    timeout_ms: u64,
    /// Whether the client relies on `at`, so that progress with other deliveries does not move it.
    is_fixed: bool,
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
pub(super) fn timeout_ms(queue: &QueueMeta, no_ack: bool) -> u64 {
    // A queue with a visibility timeout counts deliveries, which is cheaper to check.
    let may_have_one = !no_ack && queue.settings.counts_deliveries;
    let timeout = || queue.effective_settings(DeliveryLimitRules::default()).visibility_timeout_ms;
    may_have_one.then(timeout).flatten().unwrap_or(0)
}

/// Returns the visibility timeout that a queue has now, in milliseconds.
pub(super) fn current_timeout_ms(topology: &Topology, queue: QueueId) -> Option<u64> {
    Some(timeout_ms(topology.queue_by_id(queue)?, false)).filter(|ms| *ms > 0)
}

impl Visibility {
    pub(super) fn use_locks(&mut self, base: u64) {
        self.lock_base = Some(base);
    }

    pub(super) fn lock_base(&self) -> Option<u64> {
        self.lock_base
    }

    pub(super) fn are_locks(&self) -> bool {
        self.lock_base.is_some()
    }

    /// Returns when a delivery times out and the length of its timeout, if it has one.
    pub(super) fn lock_of(&self, tag: u64) -> Option<(Timestamp, u64)> {
        let value = self.deadlines.get(tag)?;
        Some((self.deadline(&Run { first: tag, n: 1, value }), value.timeout_ms))
    }

    /// Forgets the deadlines of deliveries that are settled.
    pub(super) fn on_settle(&mut self, run: &Run<Delivered>) {
        self.deadlines.take_range(run.first, run.n, |_| ());
    }

    /// Restarts the timeouts of the deliveries after `tag`.
    fn note_progress(&mut self, tag: u64, now: Timestamp) {
        let Some((shortest, longest)) = self.timeouts_ms else { return };
        let since = Timestamp(now.0.saturating_sub(longest));
        self.progress.note(tag, round_up(now, shortest), since);
    }

    /// Notes a settlement in time, which shows that its consumer has caught up.
    #[inline]
    pub(super) fn on_timely_settle(&mut self, run: &Run<Delivered>, broker: &mut impl Broker) {
        if let Some(consumer) = run.value.consumer
            && let Some((queue, _)) = self.late.remove(&consumer)
        {
            broker.rest(queue, consumer, 0);
        }
    }

    /// Notes a client's settlement of `tags`, in time or not. A late consumer has caught up once it
    /// reaches the last of its deliveries that timed out.
    pub(super) fn on_client_settle(
        &mut self,
        tags: Tags,
        now: Timestamp,
        broker: &mut impl Broker,
    ) {
        let (progress, covered) = match tags {
            Tags::One(tag) => (tag, tag..=tag),
            Tags::Through(tag) => (tag, 0..=tag),
            Tags::All => (0, 0..=u64::MAX),
        };
        self.note_progress(progress, now);
        for (consumer, (queue, _)) in
            self.late.extract_if(.., |_, (_, last)| covered.contains(last))
        {
            broker.rest(queue, consumer, 0);
        }
    }

    /// Returns when deliveries time out.
    fn deadline(&self, run: &Run<Deadline>) -> Timestamp {
        let Deadline { at, timeout_ms, is_fixed } = run.value;
        let last_tag = run.first + u64::from(run.n) - 1;
        let restarted = if is_fixed { None } else { self.progress.before(last_tag) };
        restarted.map_or(at, |restarted| at.max(restarted.plus(timeout_ms)))
    }

    /// Watches the deadlines that have passed while a transaction had settled their deliveries.
    pub(super) fn on_rollback(&self, timer: &mut DeliveryDeadline) {
        self.deadlines.iter().for_each(|run| timer.watch(run.value.at));
    }

    /// Starts the timeout of deliveries.
    pub(super) fn start(
        &mut self,
        run: &Run<Delivered>,
        timeout_ms: u64,
        timer: &mut DeliveryDeadline,
        now: Timestamp,
    ) {
        let at = timer.start(timeout_ms, now);
        let value = Deadline { at, timeout_ms, is_fixed: self.are_locks() };
        self.deadlines.push(Run { first: run.first, n: run.n, value });
        let (shortest, longest) = self.timeouts_ms.unwrap_or((u64::MAX, 0));
        self.timeouts_ms = Some((shortest.min(timeout_ms), longest.max(timeout_ms)));
    }

    /// Lets a delivery time out `ms` from now. Returns `false` if it has no visibility timeout.
    pub(super) fn restart(
        &mut self,
        tag: u64,
        ms: u64,
        timer: &mut DeliveryDeadline,
        now: Timestamp,
    ) -> bool {
        let Some(mut run) = self.deadlines.take(tag) else { return false };
        run.value.at = timer.start(ms, now);
        run.value.is_fixed = true;
        self.deadlines.restore(run);
        self.note_progress(tag, now);
        true
    }

    /// Keeps a delivery from timing out in the check that is due now.
    pub(super) fn postpone(&mut self, tag: u64, now: Timestamp) {
        if let Some(mut run) = self.deadlines.take(tag) {
            run.value.at = run.value.at.max(now.plus(VISIBILITY_GRACE_MS));
            self.deadlines.restore(run);
        }
    }

    /// Removes the deliveries that have timed out from `unacked` and returns them, for the caller
    /// to requeue. Rests their consumers, and sets the timer for the other deliveries.
    pub(super) fn take_late<B: Broker>(
        &mut self,
        unacked: &mut Unacked,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Vec<Run<Delivered>> {
        let timer = cx.consumers.deadline();
        let mut late = Vec::new();
        // The queue, the rest and the last late tag of each late consumer.
        let mut rests = BTreeMap::new();
        for due in self.deadlines.iter() {
            let deadline = self.deadline(due);
            if deadline > cx.now {
                timer.watch(deadline);
            } else if input == Input::HeldBack {
                timer.watch(cx.now.plus(VISIBILITY_GRACE_MS));
            } else {
                unacked.take_range(due.first, due.n, |run| {
                    let rest =
                        (run.value.queue, due.value.timeout_ms, run.first + u64::from(run.n) - 1);
                    rests.extend(run.value.consumer.map(|consumer| (consumer, rest)));
                    late.push(run);
                });
            }
        }
        let Some(last) = late.last() else { return late };
        self.last_timed_out = self.last_timed_out.max(last.first + u64::from(last.n) - 1);
        // Rest first, so that the messages do not go back to the same consumer.
        let are_locks = self.are_locks();
        if !are_locks {
            for (consumer, (queue, ms, last_tag)) in rests {
                let (_, highest) = self.late.entry(consumer).or_insert((queue, 0));
                *highest = last_tag.max(*highest);
                cx.broker.rest(queue, consumer, ms);
            }
        }
        self.late.retain(|consumer, _| cx.consumers.get(*consumer).is_some());
        cx.broker.report(Report::VisibilityTimeouts(late.iter().map(|run| u64::from(run.n)).sum()));
        late
    }

    /// Returns whether the settlement of a tag that is not outstanding counts as late instead of
    /// unknown. Only the highest timed-out tag is kept, since a client need never settle them.
    pub(super) fn may_be_late(&self, tag: u64) -> bool {
        (1..=self.last_timed_out).contains(&tag)
    }
}
