//! The consumer timeout, for deliveries that stay unacknowledged too long.
//!
//! On a quorum queue the late messages are requeued and their consumer is cancelled with
//! basic.cancel; the channel stays open and ignores their late settlement. The channel is closed
//! instead if the queue has another type, the client lacks `consumer_cancel_notify`, or the client
//! has already cancelled the consumer.
// rabbitmq: consumer timeout, as in 4.3

use std::collections::BTreeSet;
use std::ops::Range;

use leveret_codec::amqp::{AMQPClass, basic};
use leveret_codec::short_string;
use leveret_engine::seq::RangeSet;
use leveret_engine::{ConsumerId, HandOver, QueueKind, Settlement, Timestamp};
use leveret_frontend::{Broker, Call, Delivered};

use crate::channel::Channel;
use crate::connection::shared::Context;
use crate::error::ChannelError;
use crate::limits::{CONSUMER_TIMEOUT_TICK_MS, TIMED_OUT_RANGES_MAX};

/// A connection's timer for its deliveries. It is never later than the earliest deadline. Settling
/// does not move it, so it may fire with nothing to do.
#[derive(Debug, Default)]
pub(crate) struct AckTimer {
    /// A [`Delivered::deadline`].
    earliest: Option<u32>,
}

impl AckTimer {
    /// Returns and watches the deadline of a delivery made now, or 0 if `timeout_ms` is 0. It is
    /// rounded up, so that a timeout never fires early.
    #[inline]
    pub(crate) fn start(&mut self, timeout_ms: u64, now: Timestamp) -> u32 {
        if timeout_ms == 0 {
            return 0;
        }
        let deadline = now.plus(timeout_ms).0.div_ceil(CONSUMER_TIMEOUT_TICK_MS);
        // A deadline after the year 2106 counts as none.
        let deadline = u32::try_from(deadline).unwrap_or(0);
        self.watch(deadline);
        deadline
    }

    /// Makes the timer fire no later than `deadline`, unless that is 0.
    #[inline]
    pub(super) fn watch(&mut self, deadline: u32) {
        if deadline > 0 && self.earliest.is_none_or(|earliest| deadline < earliest) {
            self.earliest = Some(deadline);
        }
    }

    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.earliest.map(time_of)
    }

    /// Clears the timer if it is due, and returns whether it was. The caller must then check every
    /// channel, which sets it again.
    pub(crate) fn take_if_due(&mut self, now: Timestamp) -> bool {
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

impl Channel {
    /// Handles the deliveries that have timed out, and sets the timer for the others.
    pub(crate) fn check_ack_timeouts<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), ChannelError> {
        let mut late = Vec::new();
        for run in self.unacked.iter().filter(|run| run.value.deadline > 0) {
            if time_of(run.value.deadline) <= context.now {
                late.push(*run);
            } else {
                context.shared.ack_timer.watch(run.value.deadline);
            }
        }
        if late.is_empty() {
            return Ok(());
        }
        // Cancel first, so that no message is requeued to a consumer that is about to time out.
        for run in &late {
            self.cancel_timed_out(&run.value, context)?;
        }
        let mut timed_out = self.timed_out.take().unwrap_or_default();
        for run in late {
            self.unacked.take_range(run.first, run.n, |_| ());
            self.free_credit(run.value.queue, context.shared);
            self.send_settlement(&run, Settlement::Requeue, context);
            timed_out.tags.insert(run.first..run.first + u64::from(run.n));
        }
        while timed_out.tags.n_ranges() > TIMED_OUT_RANGES_MAX
            && let Some(oldest) = timed_out.tags.first()
        {
            timed_out.tags.remove(oldest);
        }
        let holding = self.unacked.iter().filter_map(|run| run.value.consumer);
        timed_out.consumers = holding.filter(|id| timed_out.consumers.contains(id)).collect();
        self.timed_out = Some(timed_out);
        Ok(())
    }

    /// Lets a delivery time out `ms` from now, if it has a consumer timeout.
    pub(super) fn restart_ack_timeout<B>(
        &mut self,
        tag: u64,
        ms: u64,
        context: &mut Context<'_, B>,
    ) {
        let Some(mut run) = self.unacked.take(tag) else { return };
        if run.value.deadline > 0 {
            // A timeout of 0 would mean none.
            run.value.deadline = context.shared.ack_timer.start(ms.max(1), context.now);
            run.value.timeout_ms = u32::try_from(ms).unwrap_or(u32::MAX);
        }
        self.unacked.restore(run);
    }

    /// Cancels the consumer of a late delivery, or fails if the channel must be closed instead.
    fn cancel_timed_out<B: Broker>(
        &mut self,
        late: &Delivered,
        context: &mut Context<'_, B>,
    ) -> Result<(), ChannelError> {
        let kind = context.broker.topology().queue_by_id(late.queue).map(|queue| queue.kind);
        // A deleted queue waits for no acknowledgement.
        let (Some(kind), Some(id)) = (kind, late.consumer) else { return Ok(()) };
        if self.timed_out.as_ref().is_some_and(|timed_out| timed_out.consumers.contains(&id)) {
            return Ok(());
        }
        let can_notify =
            kind == QueueKind::Quorum && context.shared.capabilities.consumer_cancel_notify;
        let tag = context.shared.consumers.get(&id).map(|consumer| consumer.tag.clone());
        let Some(tag) = tag.filter(|tag| can_notify && self.consumers.contains_key(tag)) else {
            let (channel, timeout_ms) = (self.key.number, late.timeout_ms.into());
            return Err(ChannelError::AckTimeout { channel, timeout_ms });
        };
        self.consumers.remove(&tag);
        context.shared.consumers.remove(&id);
        self.timed_out.get_or_insert_default().consumers.insert(id);
        let hand_over = HandOver::WhenSettled;
        self.cancel_call(Call::Cancel { queue: late.queue, consumer: id, hand_over }, context);
        let cancel = basic::Cancel { consumer_tag: short_string(&tag), nowait: true };
        self.reply(AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)), context);
        Ok(())
    }

    /// Returns whether the delivery has timed out and the client has not settled it since.
    pub(super) fn has_timed_out(&self, tag: u64) -> bool {
        self.timed_out.as_ref().is_some_and(|timed_out| timed_out.tags.contains(tag))
    }

    /// Accepts the late settlement of timed-out deliveries, and returns whether there were any.
    pub(super) fn forget_timed_out(&mut self, tags: Range<u64>) -> bool {
        self.timed_out.as_mut().is_some_and(|timed_out| timed_out.tags.remove(tags) > 0)
    }
}
