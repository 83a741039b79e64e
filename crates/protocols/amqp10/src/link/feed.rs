//! The queue of a link on which the client receives.
//!
//! The queue gets the client's credit in portions that the session can send. It keeps a pre-settled
//! message until the last frame is written, so a message that cannot be sent is requeued.
//!
//! This is on the hot path.

use std::ops::Range;

use leveret_amqp10::Outbound;
use leveret_amqp10::condition::{ILLEGAL_STATE, INVALID_FIELD};
use leveret_frontend::ChannelStats;
use leveret_frontend::contract::Broker;
use leveret_frontend::reuse;
use leveret_frontend::subscriber::{
    Consumer, Consumers, CreditSubscriber, DeliverySink, Input, LinkFlow, Modification,
    ModifyError, Outgoing, SubscribeContext, Tags, failed_deliveries,
};
use leveret_model::format::QueueFormat;
use leveret_model::view::holders::REST_UNTIL_SETTLED;
use leveret_model::{Delivery, Record, Seq, Settlement, Timestamp};

use super::sender::{Parts, Sender, Wire, stored};
use crate::dialect::{Consumption, History, SettlementPlan};
use crate::fault::{Fault, Handled};
use crate::limits::{CANCEL_CAUSE_WAIT_MS, HELD_MAX, HELD_MS_MAX, STREAM_START_MS};
use crate::selector::selects;
use crate::shared::Context;

#[derive(Debug)]
pub(crate) struct QueueFeed {
    pub(crate) plan: Consumption,
    pub(crate) credit: CreditSubscriber,
    /// The limit that the queue has, and whether it drains; `None` if it must be told again.
    pub(super) granted: Option<(u64, bool)>,
    /// Whether a consumer timeout has fired since the client's last settlement.
    pub(super) has_timed_out: bool,
    /// The time before which it takes no message.
    pub(super) starts_at: Option<Timestamp>,
    /// The time at which the held messages return to the queue.
    pub(super) holds_until: Option<Timestamp>,
    /// When the broker cancelled the consumer.
    pub(super) cancelled_at: Option<Timestamp>,
    /// A tag below which the client has settled every delivery.
    settled_below: u64,
    /// The tags of the messages that its condition has excluded, until they are acknowledged.
    pub(super) skipped: Vec<u64>,
}

impl QueueFeed {
    pub(super) fn new(plan: Consumption, mut credit: CreditSubscriber, now: Timestamp) -> Self {
        if let Some(locking) = &plan.locking {
            credit.subscriber.use_locks(locking.base);
        }
        let starts_at = plan.is_stream.then(|| now.plus(STREAM_START_MS));
        Self {
            plan,
            credit,
            granted: Some((0, false)),
            has_timed_out: false,
            starts_at,
            holds_until: None,
            cancelled_at: None,
            settled_below: 1,
            skipped: Vec::new(),
        }
    }

    /// Reads how long the next delivery is locked, if the link has locks.
    pub(crate) fn refresh_lock(&mut self, consumers: &Consumers) {
        if let Some(locking) = &mut self.plan.locking {
            locking.lock_ms = self.credit.subscriber.lock_ms(consumers);
        }
    }

    /// Returns the number of messages to take from the queue, if `n_sendable` could be sent now.
    pub(super) fn portion(&self, n_sendable: u64) -> u64 {
        let reads_ahead = self.plan.condition.is_some() && n_sendable > 0;
        if reads_ahead { HELD_MAX } else { n_sendable.min(HELD_MAX) }
    }

    /// Lets the queue deliver `portion` further messages.
    pub(super) fn grant<B: Broker>(
        &mut self,
        portion: u64,
        drain: bool,
        echo: bool,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let limit = self.credit.delivery_count() + portion;
        if self.granted.replace((limit, drain)) != Some((limit, drain)) || echo {
            self.credit.flow(LinkFlow { limit, drain, echo }, cx);
        }
    }

    /// Applies a client's outcome. A delivery that the broker has taken back is ignored.
    pub(crate) fn settle<B: Broker>(
        &mut self,
        mut tags: Range<u64>,
        SettlementPlan { how, delay_ms, headers, .. }: &SettlementPlan,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Handled {
        if std::mem::take(&mut self.has_timed_out) {
            self.credit.subscriber.resume(cx.broker);
        }
        if delay_ms.is_none() && headers.is_empty() {
            self.settle_unmodified(tags, *how, cx);
            return Ok(());
        }
        tags.try_for_each(|tag| {
            let change = Modification { delay_ms: *delay_ms, headers, ..Modification::default() };
            match self.credit.settle_modified(tag, *how, change, cx) {
                Ok(()) | Err(ModifyError::UnknownTag) => Ok(()),
                Err(error) => Err(Fault::link(INVALID_FIELD, error.to_string())),
            }
        })
    }

    /// Acknowledges a range in one step if it has no earlier delivery to skip.
    fn settle_unmodified<B: Broker>(
        &mut self,
        tags: Range<u64>,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let subscriber = &mut self.credit.subscriber;
        let last = tags.end - 1;
        let is_in_order = tags.start == self.settled_below;
        if is_in_order {
            self.settled_below = tags.end;
        }
        if is_in_order && how == Settlement::Ack && tags.start < last && subscriber.is_unacked(last)
        {
            _ = subscriber.settle(Tags::Through(last), how, cx);
        } else {
            tags.for_each(|tag| _ = subscriber.settle(Tags::One(tag), how, cx));
        }
    }

    /// Acknowledges the pre-settled messages that are written, and those that are skipped.
    pub(super) fn ack_sent<B: Broker>(
        &mut self,
        sender: &mut Sender,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        for tag in self.skipped.drain(..) {
            _ = self.credit.subscriber.settle(Tags::One(tag), Settlement::Ack, cx);
        }
        reuse::release(&mut self.skipped);
        if let Some(tag) = sender.last_settled.take() {
            // It fails only for a message that was taken back while its frames waited.
            _ = self.credit.subscriber.settle(Tags::Through(tag), Settlement::Ack, cx);
        }
    }

    /// Returns the held messages beyond the first `n_kept` to their places in the queue, which then
    /// waits for a new grant.
    pub(super) fn put_back_held<B: Broker>(
        &mut self,
        sender: &mut Sender,
        n_kept: usize,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        if sender.n_held() > n_kept {
            self.credit.put_back(sender.shed(n_kept), cx);
            self.granted = None;
        }
    }

    /// Puts back the held messages that lack credit, or all once they have waited for
    /// [`HELD_MS_MAX`], so that they do not time out unseen. Returns whether that time was over.
    pub(super) fn limit_held<B: Broker>(
        &mut self,
        sender: &mut Sender,
        cx: &mut SubscribeContext<'_, B>,
    ) -> bool {
        let is_over = sender.n_held() > 0 && self.holds_until.is_some_and(|at| at <= cx.now);
        let n_kept = if is_over { 0 } else { sender.credit as usize };
        self.put_back_held(sender, n_kept, cx);
        let until = self.holds_until.unwrap_or_else(|| cx.now.plus(HELD_MS_MAX));
        self.holds_until = (sender.n_held() > 0).then_some(until);
        is_over
    }

    /// Ends the consumer of a Service Bus link. Its message locks pass to the node. A session is
    /// free at once, and all its messages have failed only if its lock or the connection was lost.
    pub(super) fn release_locks<B: Broker>(
        mut self,
        stats: &mut ChannelStats,
        cx: &mut Context<'_, B>,
    ) {
        let (Some(locking), Some(bus)) = (&self.plan.locking, &cx.shared.bus) else {
            unreachable!("the link has no locks");
        };
        let has_failed = bus.is_lost || locking.has_expired(cx.now);
        let cx = &mut cx.for_subscriber(stats);
        if locking.session.is_none() {
            self.credit.detach_locks(cx);
        } else if has_failed {
            self.credit.subscriber.close(cx);
        } else {
            self.credit.subscriber.close_in_order(cx);
        }
    }

    /// Requeues the deliveries that are held too long, and returns the tags of those that have
    /// exceeded the consumer timeout, in ascending order.
    pub(crate) fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Vec<Range<u64>> {
        let late = self.credit.check_timeouts(input, cx);
        self.has_timed_out |= !late.is_empty();
        late
    }

    /// Returns whether the client must get nothing, because it has settled nothing since a timeout.
    #[inline]
    pub(super) fn is_suspended(&self) -> bool {
        self.has_timed_out && !self.plan.is_stream && self.credit.is_suspended()
    }

    /// Puts back what a suspended consumer was sent: a leader does not know of a suspension from
    /// before a failover or a reconnect.
    #[cold]
    pub(super) fn suspend_again<B: Broker>(
        &mut self,
        sender: &mut Sender,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        // An older leader may ignore the suspension, and send the same messages without end.
        if cx.broker.environment().level.queue_format() >= QueueFormat::V4 {
            cx.broker.rest(self.credit.queue(), self.credit.id(), REST_UNTIL_SETTLED);
            self.put_back_held(sender, 0, cx);
        }
    }

    /// Fails if a consumer timeout has fired on a queue with a single active consumer. A Service
    /// Bus client cannot be told of it in another way, and would keep the role.
    pub(super) fn check_single_active(&self, broker: &impl Broker) -> Handled {
        let is_single_active = || {
            let topology = broker.topology();
            let queue = topology.queue_by_id(self.credit.queue());
            queue.is_some_and(|queue| queue.settings.single_active_consumer)
        };
        if self.has_timed_out && is_single_active() {
            return Err(Fault::link(ILLEGAL_STATE, "a delivery has exceeded the consumer timeout"));
        }
        Ok(())
    }

    /// Returns whether the link waits to learn why its consumer was cancelled.
    ///
    /// # Errors
    /// The cause is known. Clients give up on a deleted queue, and retry one that is unavailable.
    pub(super) fn check_cancelled<B: Broker>(&self, cx: &mut Context<'_, B>) -> Handled<bool> {
        let Some(until) = self.cancelled_at.map(|at| at.plus(CANCEL_CAUSE_WAIT_MS)) else {
            return Ok(false);
        };
        if cx.broker.topology().queue_by_id(self.credit.queue()).is_none() {
            return Err(Fault::queue_deleted());
        }
        if cx.now >= until {
            return Err(Fault::link(ILLEGAL_STATE, "the queue is unavailable or has a new leader"));
        }
        cx.shared.consumers.deadline().watch(until);
        Ok(true)
    }
}

/// Filters and encodes the messages of one delivery.
pub(super) struct Sink<'a, 'b, 'w> {
    pub(super) plan: &'a Consumption,
    pub(super) delivery: &'a Delivery,
    pub(super) sender: &'a mut Sender,
    pub(super) converter: &'a mut Outbound,
    pub(super) wire: &'a mut Wire<'w>,
    pub(super) now: Timestamp,
    pub(super) first_tag: u64,
    /// The record that `converter` has converted last, if an equal one would get the same sections.
    pub(super) repeatable: Option<Record<'b>>,
    pub(super) skipped: &'a mut Vec<u64>,
}

impl<'b> DeliverySink<'b> for Sink<'_, 'b, '_> {
    fn begin_run(&mut self, _: &Consumer, _: &'b Delivery, first_tag: u64) {
        self.first_tag = first_tag;
    }

    #[inline]
    fn send(&mut self, _: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, redelivered, record, properties } = message;
        let stored = stored(&record, properties);
        if let Some(condition) = &self.plan.condition
            && !selects(condition, self.converter.head(&stored), self.now)
        {
            return self.skipped.extend(self.plan.is_settling.then_some(tag));
        }
        let n_failed = failed_deliveries(self.delivery, &record);
        let terms = self.wire.terms;
        let position = Seq(self.delivery.first_seq.0 + tag - self.first_tag);
        let locking = if self.sender.is_settled { None } else { self.plan.locking.as_ref() };
        let lock = locking.map(|it| (self.sender.base_token.plus(tag), it.locked_until(self.now)));
        let history = History { is_redelivered: redelivered, n_failed, position, lock };
        let payload = terms.dialect.encode(self.converter, (&stored, &record), history);
        let tag = self.plan.is_settling.then_some(tag);
        self.sender.send(Parts::of_record(tag, payload, &record), self.wire);
    }

    #[inline]
    fn send_unchanged(&mut self, consumer: &Consumer, message: Outgoing<'b, '_>) {
        let Outgoing { tag, record, .. } = message;
        let is_plain = record.sections().is_empty();
        if is_plain
            && self.repeatable.is_some_and(|last| is_alike(&last, &record))
            && let Some(payload) = self.converter.repeat(record.body().bytes())
        {
            let parts = Parts::of_record(Some(tag), payload.into(), &record);
            return self.sender.send(parts, self.wire);
        }
        self.send(consumer, message);
        let may_repeat = !self.plan.is_stream && !self.wire.terms.dialect.marks_each_message();
        self.repeatable = (is_plain && may_repeat).then_some(record);
    }
}

/// Returns whether two records without sections differ only in their bodies, for a receiver.
#[inline]
fn is_alike(one: &Record<'_>, other: &Record<'_>) -> bool {
    one.has_same_metadata(other) && one.failures() == other.failures()
}
