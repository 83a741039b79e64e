//! The consumer timeout, for deliveries that stay unacknowledged too long.
//!
//! On a quorum queue the late messages are requeued and their consumer is cancelled; the channel
//! stays open and ignores their late settlement. The channel is closed instead if the queue has
//! another type, the client cannot be told of a cancellation, or it has already cancelled the
//! consumer.
// rabbitmq: consumer timeout, as in 4.3

use std::collections::BTreeSet;
use std::ops::Range;

use leveret_model::seq::RangeSet;
use leveret_model::{ConsumerId, Timestamp};

use crate::error::ErrorReply;
use crate::limits::{CONSUMER_TIMEOUT_TICK_MS, TIMED_OUT_RANGES_MAX};
use crate::tag_runs::Run;
use crate::unacked::{Delivered, Unacked};

/// A connection's timer for its deliveries. It is never later than the earliest deadline. Settling
/// does not move it, so it may fire with nothing to do.
#[derive(Debug, Default)]
pub(super) struct AckTimer {
    /// A [`Delivered::deadline`].
    earliest: Option<u32>,
}

impl AckTimer {
    /// Returns and watches the deadline of a delivery made now, or 0 if `timeout_ms` is 0. It is
    /// rounded up, so that a timeout never fires early.
    #[inline]
    pub(super) fn start(&mut self, timeout_ms: u64, now: Timestamp) -> u32 {
        if timeout_ms == 0 {
            return 0;
        }
        let deadline = now.plus(timeout_ms).0.div_ceil(CONSUMER_TIMEOUT_TICK_MS);
        // A deadline after the year 2106 counts as none.
        let deadline = u32::try_from(deadline).unwrap_or(0);
        self.watch(deadline);
        deadline
    }

    /// Lets a delivery time out `ms` from now, if it has a consumer timeout.
    pub(super) fn restart(&mut self, delivered: &mut Delivered, ms: u64, now: Timestamp) {
        if delivered.deadline > 0 {
            // A timeout of 0 would mean none.
            delivered.deadline = self.start(ms.max(1), now);
            delivered.timeout_ms = u32::try_from(ms).unwrap_or(u32::MAX);
        }
    }

    /// Makes the timer fire no later than `deadline`, unless that is 0.
    #[inline]
    pub(super) fn watch(&mut self, deadline: u32) {
        if deadline > 0 && self.earliest.is_none_or(|earliest| deadline < earliest) {
            self.earliest = Some(deadline);
        }
    }

    pub(super) fn due(&self) -> Option<Timestamp> {
        self.earliest.map(time_of)
    }

    /// Clears the timer if it is due, and returns whether it was. The caller must then check every
    /// channel, which sets it again.
    pub(super) fn take_if_due(&mut self, now: Timestamp) -> bool {
        self.earliest.take_if(|earliest| time_of(*earliest) <= now).is_some()
    }
}

fn time_of(deadline: u32) -> Timestamp {
    Timestamp(u64::from(deadline) * CONSUMER_TIMEOUT_TICK_MS)
}

/// A channel's record of its timeouts.
#[derive(Debug, Default)]
pub(super) struct TimedOut {
    /// The delivery tags that were requeued and that the client has not settled.
    tags: RangeSet,
    /// The consumers that a timeout has cancelled, while they have other deliveries.
    consumers: BTreeSet<ConsumerId>,
}

impl TimedOut {
    /// Records requeued deliveries. `unacked` has the remaining ones.
    pub(super) fn record(&mut self, late: &[Run<Delivered>], unacked: &Unacked) {
        for run in late {
            self.tags.insert(run.first..run.first + u64::from(run.n));
        }
        while self.tags.n_ranges() > TIMED_OUT_RANGES_MAX
            && let Some(oldest) = self.tags.first()
        {
            self.tags.remove(oldest);
        }
        let holding = unacked.iter().filter_map(|run| run.value.consumer);
        self.consumers = holding.filter(|id| self.consumers.contains(id)).collect();
    }

    /// Returns whether the delivery has timed out and the client has not settled it since.
    pub(super) fn contains(&self, tag: u64) -> bool {
        self.tags.contains(tag)
    }

    /// Accepts the late settlement of timed-out deliveries.
    pub(super) fn forget(&mut self, tags: Range<u64>) {
        self.tags.remove(tags);
    }

    pub(super) fn note_cancelled(&mut self, consumer: ConsumerId) {
        self.consumers.insert(consumer);
    }

    pub(super) fn has_cancelled(&self, consumer: ConsumerId) -> bool {
        self.consumers.contains(&consumer)
    }
}

/// Returns the deliveries that have timed out, and sets the timer for the others.
pub(super) fn overdue(
    unacked: &Unacked,
    timer: &mut AckTimer,
    now: Timestamp,
) -> Vec<Run<Delivered>> {
    let mut late = Vec::new();
    for run in unacked.iter().filter(|run| run.value.deadline > 0) {
        if time_of(run.value.deadline) <= now {
            late.push(*run);
        } else {
            timer.watch(run.value.deadline);
        }
    }
    late
}

/// Returns the error that closes a channel with a late delivery.
pub(super) fn error(channel: u16, timeout_ms: u32) -> ErrorReply {
    super::precondition_failed(&format!(
        "delivery acknowledgement on channel {channel} timed out. Timeout value used: \
         {timeout_ms} ms. This timeout value can be configured, see consumers doc guide to learn \
         more"
    ))
}
