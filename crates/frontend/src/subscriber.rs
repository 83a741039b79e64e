//! The consuming side that all protocols share: validation, prefetch, unacknowledged deliveries,
//! timeouts, receipts and the headers that a delivery adds.
//!
//! A connection has one [`Consumers`], and a [`Subscriber`] for each channel. A request that needs
//! the node returns a [`Call`]. The protocol sends it, holds back the channel's further input, and
//! passes the answer to the matching method:
//!
//! | Request | Answer | Method |
//! |---|---|---|
//! | [`Subscriber::subscribe`] | `Consuming` | [`Subscriber::on_subscribed`] |
//! | [`Subscriber::unsubscribe`] | `Cancelled` | [`Subscriber::on_unsubscribed`] |
//! | [`Subscriber::fetch`] | `Got` | [`Subscriber::on_fetched`] |
//!
//! [`Subscriber::deliver`] and [`Subscriber::settle`] are on the hot path. A run of deliveries is
//! recorded with one update, and acks that arrive in order only trim the oldest run.

mod ack_timeout;
mod activity;
mod bcc;
mod consumers;
mod credit;
mod deadline;
mod delivery_times;
mod detached;
mod locks;
pub(crate) mod member;
mod outstanding;
mod prefetch;
mod receipts;
mod released;
mod session;
mod sink;
mod stream_offset;
mod subscription;
#[cfg(test)]
mod tests;
mod visibility;
mod window;

use std::sync::Arc;

use leveret_codec::ReplyCode;
use leveret_model::view::holders::{HolderId, HolderView, Survey};
use leveret_model::{
    BrokerError, ChannelKey, ConsumerId, Delivery, HandOver, QueueId, QueueKind, Settlement,
    Timestamp,
};

use crate::access::Access;
use crate::broker::{Answer, Broker, Call};
use crate::client::ClientState;
use crate::error::ErrorReply;
use crate::info::ConsumerInfo;
use crate::limits::CANCELS_PER_STEP;
use crate::publisher::message::Message;
use crate::small_map::SmallMap;
use crate::stats::ChannelStats;
use crate::unacked::Delivered;
use outstanding::LazyOutstanding;
use prefetch::Prefetch;
use subscription::Pacing;

pub use crate::lock::{LockHandOver, LockId, LockRequest, LockResult, LockSettlement};
pub use consumers::{Consumer, Consumers, Recipient, Role};
pub use credit::{
    CreditEvent, CreditSubscriber, LinkFlow, Modification, ModifyError, failed_deliveries,
};
pub use deadline::DeliveryDeadline;
pub use detached::{DetachedLocks, EndedLock, lock_duration_ms};
pub use locks::{DETACHED_LOCK_BYTES, FORMER_CONSUMER_BYTES};
pub use outstanding::Tags;
pub use receipts::ANNOTATION_ADDRESS;
pub use session::{SessionEvent, SessionLock};
pub use sink::{DeliverySink, FetchedMessage, Outgoing};
pub use subscription::{Subscription, tag_in_use, tag_or_generated};
pub use window::{WindowSlot, WindowSlots};

/// The environment of a subscriber's operation.
#[derive(Debug)]
pub struct SubscribeContext<'a, B> {
    /// The connection's state.
    pub client: &'a mut ClientState,
    /// The connection's consumers.
    pub consumers: &'a mut Consumers,
    /// The channel's statistics.
    pub stats: &'a mut ChannelStats,
    /// The node.
    pub broker: &'a mut B,
    /// The current time.
    pub now: Timestamp,
}

/// The consuming side of one channel. Delivery tags count its deliveries from 1.
#[derive(Debug)]
pub struct Subscriber {
    key: ChannelKey,
    /// The channel's consumers by tag, without one that the client is cancelling.
    by_tag: SmallMap<Arc<str>, ConsumerId>,
    prefetch: Prefetch,
    outstanding: LazyOutstanding,
    pending: Option<Pending>,
    /// The number of unanswered cancellations after a timeout or [`Self::close`].
    n_cancelling: u32,
}

/// The request whose call is unanswered.
#[derive(Debug)]
enum Pending {
    Subscribe(Box<Consumer>),
    Unsubscribe(ConsumerId),
    Fetch { queue: QueueId, no_ack: bool, visibility_ms: u64 },
}

/// Whether the broker keeps up with a client's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// All of it has been processed.
    Processed,
    /// Some is unread or waits behind a pending call, and may contain a settlement.
    HeldBack,
}

impl Subscriber {
    /// Creates the subscriber of a channel. `prefetch` is that of its consumers; 0 means unlimited.
    #[must_use]
    pub fn new(key: ChannelKey, prefetch: u16) -> Self {
        Self {
            key,
            by_tag: SmallMap::default(),
            prefetch: Prefetch::new(prefetch),
            outstanding: LazyOutstanding::default(),
            pending: None,
            n_cancelling: 0,
        }
    }

    /// Sets the prefetch of later consumers, and removes the limit that they share.
    pub fn set_prefetch(&mut self, count: u16) {
        self.prefetch.set_per_consumer(count);
    }

    /// Sets the prefetch that all consumers of the channel share, including the existing ones.
    pub fn set_shared_prefetch<B: Broker>(&mut self, count: u16, cx: &mut SubscribeContext<'_, B>) {
        let Some(credit) = self.prefetch.set_shared(count) else { return };
        for consumer in self.by_tag.values().filter_map(|id| cx.consumers.get(*id)) {
            let queue = consumer.queue;
            let consumer = consumer.id;
            cx.client.call(
                self.key,
                Call::ShareCredit { queue, consumer, credit: credit.clone() },
                cx.broker,
            );
        }
    }

    /// Returns whether [`Self::announce_credit`] must be called before the turn ends.
    #[inline]
    #[must_use]
    pub fn has_credit_to_announce(&self) -> bool {
        self.prefetch.has_changed()
    }

    /// Notifies the queues of all the channel's consumers that shared credit may be available. Only
    /// the queues know whether they were waiting for it.
    pub fn announce_credit<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        self.prefetch.announce(self.by_tag.values().copied(), |consumer| {
            if let Some(queue) = cx.consumers.get(consumer).map(|known| known.queue) {
                cx.client.call(self.key, Call::Credit { queue, consumer }, cx.broker);
            }
        });
    }

    /// Returns whether a consumer of the channel has this tag.
    #[must_use]
    pub fn has_consumer(&self, tag: &str) -> bool {
        self.by_tag.get(tag).is_some()
    }

    /// Validates a new consumer, and returns the call that starts it.
    ///
    /// # Errors
    /// The consumer is refused. Nothing has changed, so the request can be repeated.
    // rabbitmq: basic.consume
    pub fn subscribe<B: Broker>(
        &mut self,
        subscription: Subscription<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Call, ErrorReply> {
        if self.has_consumer(subscription.tag) {
            return Err(tag_in_use(subscription.tag));
        }
        let pacing = Pacing::Prefetch(&self.prefetch);
        let (consumer, spec) = subscription.validate(self.key, self.by_tag.len(), pacing, cx)?;
        cx.stats.prepare(cx.client, cx.broker);
        if consumer.has_receipts {
            self.outstanding.enable_receipts(cx.broker);
        }
        let queue = consumer.queue;
        self.await_answer(Pending::Subscribe(Box::new(consumer)));
        Ok(Call::Consume { queue, spec })
    }

    /// Registers the consumer if its queue has accepted it, and returns its tag.
    ///
    /// # Errors
    /// The queue has refused the consumer.
    pub fn on_subscribed<B: Broker>(
        &mut self,
        result: Result<(), BrokerError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Arc<str>, ErrorReply> {
        let Some(Pending::Subscribe(consumer)) = self.pending.take() else {
            unreachable!("no subscription is pending");
        };
        result.inspect_err(|_| cx.consumers.end_membership(consumer.id))?;
        let tag = consumer.tag.clone();
        self.by_tag.insert(consumer.key().clone(), consumer.id);
        cx.consumers.insert(*consumer, &cx.broker.topology());
        Ok(tag)
    }

    /// Returns the call that cancels a consumer, or `None` if no consumer has this tag.
    // rabbitmq: basic.cancel
    pub fn unsubscribe(&mut self, tag: &str, consumers: &Consumers) -> Option<Call> {
        let consumer = self.by_tag.remove(tag)?;
        let Some(queue) = consumers.get(consumer).map(|it| it.queue) else {
            unreachable!("the connection knows each consumer of its channels");
        };
        self.await_answer(Pending::Unsubscribe(consumer));
        Some(Call::Cancel { queue, consumer, hand_over: HandOver::AtOnce })
    }

    /// Sends the cancelled consumer's remaining deliveries, along with earlier ones for other
    /// consumers. Returns its tag, unless its queue has cancelled it meanwhile.
    pub fn on_unsubscribed<'b, B: Broker>(
        &mut self,
        last: &'b [Delivery],
        cx: &mut SubscribeContext<'_, B>,
        sink: &mut impl DeliverySink<'b>,
    ) -> Option<Arc<str>> {
        for delivery in last {
            let Some(recipient) = cx.consumers.recipient(delivery, cx.now) else { continue };
            let queue = recipient.consumer.queue;
            self.deliver(recipient, cx.client, cx.stats, sink);
            cx.client.tap_if_watched(self.key.number, queue, delivery, cx.broker);
        }
        self.finish_unsubscribe(cx.consumers)
    }

    /// Removes the consumer of an `Event::Cancelled`, and returns its tag unless it was gone.
    pub fn on_cancelled(&mut self, id: ConsumerId, consumers: &mut Consumers) -> Option<Arc<str>> {
        let consumer = consumers.remove(id)?;
        self.by_tag.remove(consumer.key());
        Some(consumer.tag)
    }

    /// Returns the call that fetches one message without a consumer.
    ///
    /// # Errors
    /// As for [`Access::queue_for_get`].
    // rabbitmq: basic.get
    pub fn fetch<B: Broker>(
        &mut self,
        queue: &str,
        no_ack: bool,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Call, ErrorReply> {
        let queue = Access::new(cx.client, &cx.broker.topology()).queue_for_get(queue)?;
        cx.stats.prepare(cx.client, cx.broker);
        let is_timed = cx.consumers.role() != Role::Operator;
        if is_timed && queue.requires_session() {
            return Err(leveret_model::session::receiver_required(&queue.resource()).into());
        }
        let visibility_ms = if is_timed { visibility::timeout_ms(&queue, no_ack) } else { 0 };
        self.await_answer(Pending::Fetch { queue: queue.id, no_ack, visibility_ms });
        Ok(Call::Get { queue: queue.id, no_ack })
    }

    /// Returns the fetched message, or `None` if the queue had none.
    ///
    /// # Errors
    /// The queue has refused the request.
    pub fn on_fetched<B: Broker>(
        &mut self,
        result: Result<Option<(Delivery, u64)>, BrokerError>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Option<FetchedMessage>, ErrorReply> {
        let Some(Pending::Fetch { queue, no_ack, visibility_ms }) = self.pending.take() else {
            unreachable!("no fetch is pending");
        };
        let found = result?;
        cx.stats.record_get(cx.client, queue, found.as_ref().map(|(it, _)| it), no_ack);
        let Some((delivery, remaining)) = found else { return Ok(None) };
        let tag = self.outstanding.take_tags(1);
        if !no_ack {
            let seq = delivery.first_seq;
            let value = Delivered { queue, consumer: None, seq, deadline: 0, timeout_ms: 0 };
            self.outstanding.push(1, value, visibility_ms, cx.consumers.deadline(), cx.now);
        }
        cx.client.tap_if_watched(self.key.number, queue, &delivery, cx.broker);
        Ok(Some(FetchedMessage { tag, remaining, delivery }))
    }

    fn await_answer(&mut self, request: Pending) {
        let earlier = self.pending.replace(request);
        assert!(earlier.is_none(), "a request has overtaken {earlier:?}");
    }

    /// Passes a run of messages to `sink`, and records those that need an acknowledgement.
    #[inline]
    pub fn deliver<'b>(
        &mut self,
        recipient: Recipient<'_, 'b>,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        sink: &mut impl DeliverySink<'b>,
    ) {
        let Recipient { consumer, delivery, .. } = recipient;
        debug_assert_eq!(consumer.channel, self.key.number);
        let outstanding = &mut *self.outstanding;
        let first_tag = outstanding.take_tags(delivery.n);
        let receipts = if consumer.has_receipts { outstanding.receipts() } else { None };
        let mut counted = sink::send_run(consumer, delivery, first_tag, receipts, sink);
        if consumer.no_ack {
            counted.deliver_no_ack = u64::from(delivery.n);
        } else {
            counted.deliver = u64::from(delivery.n);
            outstanding.record(recipient);
        }
        stats.count(client, |counters| counters.add(&counted));
        stats.record_queue(consumer.queue, |stats| {
            stats.deliver += counted.deliver;
            stats.deliver_no_ack += counted.deliver_no_ack;
            stats.redeliver += counted.redeliver;
        });
    }

    /// Reserves the tags of `n` deliveries that come from no queue and need no acknowledgement,
    /// such as direct replies. Returns the first.
    pub fn take_tags(&mut self, n: u32) -> u64 {
        self.outstanding.take_tags(n)
    }

    /// Acknowledges, requeues or rejects deliveries: now, or at the commit of a transaction.
    ///
    /// # Errors
    /// The tag is unknown, or the transaction is full. Nothing is settled then.
    // rabbitmq: ack, nack, reject
    #[inline]
    pub fn settle<B: Broker>(
        &mut self,
        tags: Tags,
        how: Settlement,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<(), Box<ErrorReply>> {
        if let Some(memberships) = &mut cx.consumers.memberships {
            memberships.keep_alive(cx.broker, cx.now);
        }
        let prefetch = &mut self.prefetch;
        let by_tag = &self.by_tag;
        self.outstanding.settle(tags, how, cx, |queue, all| prefetch.free(queue, by_tag, all))
    }

    /// Returns whether a delivery waits for its settlement.
    #[must_use]
    pub fn is_unacked(&self, tag: u64) -> bool {
        self.outstanding.is_unacked(tag)
    }

    /// Checks that [`Self::settle`] would accept a tag.
    ///
    /// # Errors
    /// The tag is unknown, or `is_settled` by an earlier part of the same commit.
    #[doc(hidden)]
    pub fn check_tag(&self, tag: u64, is_settled: bool) -> Result<(), Box<ErrorReply>> {
        self.outstanding.check_tag(tag, is_settled)
    }

    /// Requeues all unacknowledged deliveries that are not settled in an open transaction.
    // rabbitmq: recover
    pub fn recover<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        self.prefetch.free_all();
        self.outstanding.recover(cx);
    }

    /// Makes all later settlements and annotations wait for [`Self::commit`].
    pub fn enable_transactions(&mut self) {
        self.outstanding.enable_transactions();
    }

    /// Applies the settlements and annotations since the last commit or rollback.
    pub fn commit<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        let prefetch = &mut self.prefetch;
        let by_tag = &self.by_tag;
        self.outstanding.commit(cx, |queue, all| prefetch.free(queue, by_tag, all));
    }

    /// Returns the queues of those settlements, with repeats.
    #[doc(hidden)]
    pub fn uncommitted_queues(&self) -> impl Iterator<Item = QueueId> {
        self.outstanding.uncommitted_queues()
    }

    /// Discards them, which makes their deliveries unacknowledged again.
    pub fn rollback(&mut self, consumers: &mut Consumers) {
        self.outstanding.rollback(consumers.deadline());
    }

    /// Applies a message to [`ANNOTATION_ADDRESS`]. Returns `false` if it names no unsettled
    /// delivery of this channel; it is then unroutable, whatever else it contains.
    ///
    /// # Errors
    /// The annotation is invalid, or the user may no longer read the queue.
    pub fn annotate<B: Broker>(
        &mut self,
        message: &Message<'_>,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<bool, ErrorReply> {
        self.outstanding.annotate(message, cx)
    }

    /// Exempts a delivery from the visibility timeouts of the check that is due now.
    #[doc(hidden)]
    pub fn postpone_visibility_timeout(&mut self, tag: u64, now: Timestamp) {
        self.outstanding.postpone_visibility_timeout(tag, now);
    }

    /// Requeues the deliveries that have exceeded their visibility or consumer timeout, and passes
    /// the tags of the consumers that it cancels to `notify`. Call it on every channel once
    /// [`Consumers::deadline`] is due.
    ///
    /// # Errors
    /// A late consumer cannot be cancelled, so the channel must be closed.
    // rabbitmq: consumer timeout, as in 4.3
    pub fn check_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
        mut notify: impl FnMut(&str),
    ) -> Result<(), ErrorReply> {
        self.check_visibility_timeouts(input, cx);
        let late = self.outstanding.overdue(cx.consumers.deadline(), cx.now);
        // Cancel first, so that no message is requeued to a consumer that is about to time out.
        for run in &late {
            if let Some(tag) = self.cancel_timed_out(&run.value, cx)? {
                notify(&tag);
            }
        }
        let prefetch = &mut self.prefetch;
        let by_tag = &self.by_tag;
        self.outstanding.time_out(&late, cx, |queue, all| prefetch.free(queue, by_tag, all));
        Ok(())
    }

    /// Cancels the consumer of a late delivery and returns its tag, unless that has happened.
    fn cancel_timed_out<B: Broker>(
        &mut self,
        late: &Delivered,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Result<Option<Arc<str>>, ErrorReply> {
        let kind = cx.broker.topology().queue_by_id(late.queue).map(|queue| queue.kind);
        // A deleted queue waits for no acknowledgement.
        let (Some(kind), Some(id)) = (kind, late.consumer) else { return Ok(None) };
        if self.outstanding.timed_out().is_some_and(|timed_out| timed_out.has_cancelled(id)) {
            return Ok(None);
        }
        let can_notify = kind == QueueKind::Quorum && cx.consumers.hears_cancels();
        let tag = cx.consumers.get(id).map(|consumer| consumer.tag.clone());
        let Some(tag) = tag.filter(|tag| can_notify && self.has_consumer(tag)) else {
            return Err(ack_timeout::error(self.key.number, late.timeout_ms));
        };
        self.on_cancelled(id, cx.consumers);
        self.outstanding.note_cancelled(id);
        self.cancel_without_waiting(late.queue, id, cx);
        Ok(Some(tag))
    }

    /// Returns whether a consumer timeout has ever fired on the channel.
    #[must_use]
    pub fn has_had_ack_timeout(&self) -> bool {
        self.outstanding.timed_out().is_some()
    }

    fn check_visibility_timeouts<B: Broker>(
        &mut self,
        input: Input,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let prefetch = &mut self.prefetch;
        let by_tag = &self.by_tag;
        self.outstanding.expire(input, cx, |queue, all| prefetch.free(queue, by_tag, all));
    }

    /// Cancels the consumers and then requeues the deliveries, so that none returns to this
    /// channel. Abandons a pending request and a transaction. Returns the number of consumers.
    pub fn close<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) -> u32 {
        self.close_with(Settlement::RequeueFailed, cx)
    }

    /// Like [`Self::close`], after a commit has failed. That is no failure of any delivery, so it
    /// uses up no delivery limit.
    #[doc(hidden)]
    pub fn close_after_failed_commit<B: Broker>(
        &mut self,
        cx: &mut SubscribeContext<'_, B>,
    ) -> u32 {
        self.close_with(Settlement::Requeue, cx)
    }

    fn close_with<B: Broker>(&mut self, how: Settlement, cx: &mut SubscribeContext<'_, B>) -> u32 {
        self.abandon_request(cx);
        let n_consumers = self.by_tag.len() as u32;
        self.cancel_all(cx);
        self.prefetch.close();
        self.outstanding.close(how, cx);
        n_consumers
    }

    /// Undoes the effects that the pending call will have.
    fn abandon_request<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        match self.pending.take() {
            // Cancel the new consumer, so that the messages assigned to it are requeued.
            Some(Pending::Subscribe(new)) => {
                cx.consumers.end_membership(new.id);
                self.cancel_without_waiting(new.queue, new.id, cx);
            }
            // Cancel again without waiting for the consumer's remaining deliveries.
            Some(Pending::Unsubscribe(id)) => self.remove_and_cancel(id, cx),
            Some(Pending::Fetch { queue, no_ack: false, .. }) => {
                cx.client.abandon_get(self.key, queue);
            }
            Some(Pending::Fetch { no_ack: true, .. }) | None => {}
        }
    }

    /// Cancels all consumers: in steps while the connection has many, however they are spread over
    /// its channels.
    fn cancel_all<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        let n_steps = self.by_tag.len().div_ceil(CANCELS_PER_STEP);
        let all = std::mem::take(&mut self.by_tag);
        let mut ids = all.values().copied();
        let mut cancel_some = |cx: &mut SubscribeContext<'_, B>| {
            ids.by_ref().take(CANCELS_PER_STEP).for_each(|id| self.remove_and_cancel(id, cx));
        };
        for _ in 0..n_steps {
            if cx.consumers.len() <= CANCELS_PER_STEP {
                cancel_some(cx);
                continue;
            }
            let SubscribeContext { client, consumers, stats, broker, now } = cx;
            broker.run_step(&mut |broker| {
                cancel_some(&mut SubscribeContext { client, consumers, stats, broker, now: *now });
            });
        }
    }

    fn remove_and_cancel<B: Broker>(&mut self, id: ConsumerId, cx: &mut SubscribeContext<'_, B>) {
        if let Some(consumer) = cx.consumers.remove(id) {
            self.cancel_without_waiting(consumer.queue, id, cx);
        }
    }

    fn cancel_without_waiting<B: Broker>(
        &mut self,
        queue: QueueId,
        consumer: ConsumerId,
        cx: &mut SubscribeContext<'_, B>,
    ) {
        let call = Call::Cancel { queue, consumer, hand_over: HandOver::WhenSettled };
        if cx.client.call(self.key, call, cx.broker).is_none() {
            self.n_cancelling += 1;
        }
    }

    /// Returns whether `answer` belongs to a cancellation that no request waits for, and if so
    /// notes it. Pass every asynchronous answer of the channel here first.
    pub fn absorb(&mut self, answer: &Answer) -> bool {
        let is_own = self.n_cancelling > 0 && matches!(answer, Answer::Cancelled(_));
        self.n_cancelling -= u32::from(is_own);
        is_own
    }

    /// Returns whether such a cancellation is unanswered.
    #[must_use]
    pub fn is_cancelling(&self) -> bool {
        self.n_cancelling > 0
    }

    /// Returns the channel's consumers and other holders of deliveries. Visits every run of
    /// unacknowledged deliveries.
    pub fn holders<B>(&self, survey: Survey, cx: &SubscribeContext<'_, B>) -> Vec<HolderView> {
        let running = self.by_tag.values().filter_map(|id| cx.consumers.get(*id));
        let found = self.outstanding.survey(survey, running.map(|it| (it.queue, Some(it.id))), cx);
        let connection = self.key.connection;
        let channel = self.key.number;
        let complete = |((queue, consumer), view): (activity::Source, HolderView)| {
            let running = consumer.and_then(|id| cx.consumers.get(id));
            HolderView {
                id: HolderId { connection, channel, consumer },
                queue,
                user: Arc::clone(&cx.client.user_name),
                tag: running.map(|it| Arc::clone(&it.tag)),
                no_ack: running.is_some_and(|it| it.no_ack),
                prefetch: running.map_or(0, |it| it.prefetch),
                ..view
            }
        };
        found.into_iter().map(complete).collect()
    }

    /// Requeues the deliveries of a holder, if it is on this channel, and returns their number. The
    /// client's settlements of them are ignored, and a consumer gets no further messages before the
    /// first.
    pub fn release<B: Broker>(
        &mut self,
        queue: QueueId,
        holder: HolderId,
        cx: &mut SubscribeContext<'_, B>,
    ) -> u64 {
        if holder.channel != self.key.number {
            return 0;
        }
        let prefetch = &mut self.prefetch;
        let by_tag = &self.by_tag;
        let source = (queue, holder.consumer);
        self.outstanding.release(source, cx, |queue, all| prefetch.free(queue, by_tag, all))
    }

    /// Returns a snapshot for the management API.
    #[must_use]
    pub fn info(&self, consumers: &Consumers) -> SubscriberInfo {
        let own = self.by_tag.values().filter_map(|id| consumers.get(*id));
        SubscriberInfo {
            consumers: crate::stats::collect_exactly(self.by_tag.len(), own.map(Consumer::info)),
            unacked: self.outstanding.n_unacked(),
            uncommitted_acks: self.outstanding.n_uncommitted(),
            prefetch: self.prefetch.per_consumer(),
            global_prefetch: self.prefetch.shared_limit(),
        }
    }
}

/// Locks: timeouts whose ends the client is told, and deliveries that outlive their consumer.
impl Subscriber {
    /// Makes the visibility timeouts of later deliveries locks. Progress with other deliveries does
    /// not move a lock, and its expiry does not rest the consumer.
    ///
    /// The [number](LockId::number) of a lock is `base` plus its tag. `base` must be random, and
    /// leave room for that sum.
    pub fn use_locks(&mut self, base: u64) {
        self.outstanding.use_locks(base);
    }

    /// Returns for how many milliseconds the first consumer's next delivery is locked, or `None` if
    /// no timeout applies.
    #[must_use]
    pub fn lock_ms(&self, consumers: &Consumers) -> Option<u64> {
        let consumer = consumers.get(*self.by_tag.values().next()?)?;
        Some(consumer.visibility_ms.max(consumer.ack_timeout_ms())).filter(|ms| *ms > 0)
    }

    /// Returns whether a delivery is unsettled and its lock has not expired.
    #[must_use]
    pub fn is_locked(&self, tag: u64, now: Timestamp) -> bool {
        self.outstanding.is_locked(tag, now)
    }

    /// Restarts a lock with the queue's current timeout. Returns its end, or `None` if it is lost.
    pub fn renew_lock<B: Broker>(
        &mut self,
        tag: u64,
        cx: &mut SubscribeContext<'_, B>,
    ) -> Option<Timestamp> {
        self.outstanding.renew_lock(tag, cx)
    }

    /// Returns the number of unsettled deliveries.
    #[must_use]
    pub fn n_locks(&self) -> u64 {
        self.outstanding.n_unacked()
    }

    /// Cancels the consumers. Their deliveries stay until they are settled or time out.
    pub fn stop_consuming<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        self.abandon_request(cx);
        self.cancel_all(cx);
    }

    /// Like [`Self::close`], for a client that has left in order: no delivery counts as failed.
    pub fn close_in_order<B: Broker>(&mut self, cx: &mut SubscribeContext<'_, B>) {
        self.close_with(Settlement::Requeue, cx);
    }
}

/// The subscriber's part of a [`ChannelInfo`](crate::ChannelInfo).
#[derive(Clone, Debug)]
pub struct SubscriberInfo {
    /// The channel's consumers.
    pub consumers: Vec<ConsumerInfo>,
    /// Deliveries that wait for an ack.
    pub unacked: u64,
    /// Deliveries that are settled in the open transaction.
    pub uncommitted_acks: u64,
    /// The prefetch for new consumers.
    pub prefetch: u16,
    /// The prefetch shared by all consumers; 0 means unlimited.
    pub global_prefetch: u32,
}

fn precondition_failed(explanation: &str) -> ErrorReply {
    ErrorReply::new(ReplyCode::PRECONDITION_FAILED, explanation)
}
