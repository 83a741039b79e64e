//! Consumers, and the assignment and delivery of messages to them. Hot path.

use super::Queue;
use crate::error::{BrokerError, ResourceName};
use crate::ids::ConsumerId;
use crate::queue::delivery::consumers::{Consumer, ConsumerSpec, Consumers, HandOver};
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::delivery::failover::Resumed;
use crate::queue::delivery::reader::Reader;
use crate::queue::delivery::resting;
use crate::queue::delivery::stream::readers::Readers;
use crate::queue::delivery::work::assign::{Assignment, SCAN};
use crate::queue::delivery::work::{assign, in_order};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::features::expiry;
use crate::queue::features::last_use::LastUse;
use crate::queue::stats::Amount;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::{AckRanges, DropReason, OpIndex, QueueOp};
use crate::queue::storage::{loads, paging, take};
use crate::time::Timestamp;
use crate::view::holders::REST_UNTIL_SETTLED;
use leveret_model::behaviour::Behaviour;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

impl Queue {
    /// Adds a consumer and assigns messages to it at once. The caller must send `consume-ok` before
    /// the first delivery.
    ///
    /// # Errors
    ///
    /// [`BrokerError::ExclusiveUse`] if the queue has an exclusive consumer, or if this consumer is
    /// exclusive and the queue has other consumers or uses single active consumer. Streams and
    /// quorum queues never return this error. [`BrokerError::Validation`] if it cannot join the
    /// group of a stream.
    // rabbitmq: basic.consume, exclusive
    pub fn consume(
        &mut self,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        if self.is_stream() {
            return self.add_reader(spec, Resumed::default(), now, fx).map(drop);
        }
        let consumers = self.consumers.as_ref();
        let n = consumers.map_or(0, |consumers| consumers.len());
        let taken = consumers.is_some_and(|consumers| consumers.is_exclusive());
        let refused = spec.exclusive && (n > 0 || self.settings.single_active_consumer);
        if (taken || refused) && !self.settings.quorum_consumers {
            return Err(BrokerError::ExclusiveUse(ResourceName::queue(
                &self.identity.vhost,
                self.identity.name.clone(),
            )));
        }
        self.claim_session(&spec)?;
        let single_active = self.settings.single_active_consumer && !self.requires_session();
        let consumers = self.consumers.get_or_insert_with(|| {
            Box::new(Consumers::new(single_active, self.settings.quorum_consumers))
        });
        let id = spec.id;
        consumers.add(spec, Reader::default());
        // The first consumer of a priority queue must receive everything published before it in
        // priority order.
        if n == 0 && self.settings.max_priority.is_some() {
            self.log.wait_for_hidden();
        }
        self.serve_after_change_of(id, now, fx);
        Ok(())
    }

    /// Cancels a consumer. Unknown consumers are ignored.
    ///
    /// Assigned messages that it has not taken return to their positions, and are marked as
    /// redelivered only if a later message was already handed out. Messages that it has taken stay
    /// with its channel until they are settled.
    // rabbitmq: basic.cancel
    pub fn cancel(
        &mut self,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(consumers) = &mut self.consumers else { return };
        let is_link = consumers.is_link(consumer);
        let left = consumers.key(consumer).filter(|key| consumers.leave(*key, hand_over));
        let Some(key) = left else { return };
        let n_left = consumers.len();
        self.groups.sessions_mut().into_iter().for_each(|sessions| sessions.leave(consumer));
        self.stream.iter_mut().for_each(|stream| stream.groups.leave(consumer, now));
        self.unassign(&[key]);
        self.consumers.iter_mut().for_each(|consumers| consumers.forget_if_done(key));
        self.consumers.take_if(|consumers| consumers.is_vacant());
        if n_left == 0 {
            self.last_used = LastUse::at(now);
            if !is_link {
                self.note_consumer_left(fx);
            }
        }
        self.review_rests(now, fx);
        self.review_groups(now, fx);
        self.serve_after_change_of(consumer, now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    /// Assigns messages after a consumer has joined or left. In a stream that concerns no other
    /// consumer, so they are not visited.
    pub(super) fn serve_after_change_of(
        &mut self,
        consumer: ConsumerId,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.is_stream() {
            self.assign(now, fx);
        } else if self.messages.ready().n > 0
            && !self.log.waits_for_hidden()
            && let Some(mut readers) = self.readers()
        {
            readers.wake(consumer, fx);
        }
    }

    /// Notifies the queue that the prefetch limit a consumer shares with its channel may have room
    /// again. See [`ChannelCredit`].
    pub fn credit_changed(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(consumer)
        {
            consumers.add_to_ring(key);
            self.assign(now, fx);
        }
    }

    /// Subjects a consumer to its channel's shared prefetch limit, unless it already is. Its
    /// unacknowledged messages count against the limit even if they exceed it.
    pub fn share_credit(&mut self, consumer: ConsumerId, credit: Arc<ChannelCredit>) {
        if let Some(consumer) = self.consumers.as_mut().and_then(|all| all.find_mut(consumer)) {
            consumer.share(credit);
        }
    }

    /// Assigns nothing to a consumer for `ms` milliseconds, or ends its rest if `ms` is 0. If all
    /// other consumers rest, it takes their place. A sole or single active consumer never rests.
    /// Any consumer with a prefetch limit is late from such a call until one with an `ms` of 0. A
    /// single active one that stays late for too many calls makes way for the next.
    ///
    /// After a rest of `u64::MAX` milliseconds has begun, even a sole consumer gets nothing until
    /// that call, and a single active one makes way for the next.
    pub fn rest_consumer(
        &mut self,
        consumer: ConsumerId,
        ms: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        // An expired lock is routine, but an operator's release is not.
        let is_lock = self.behaviours.has(Behaviour::LocksDeliveries)
            && (1..REST_UNTIL_SETTLED).contains(&ms);
        let may_rest = !self.is_stream() && !is_lock;
        let Some(consumers) = self.consumers.as_mut().filter(|_| may_rest) else { return };
        if let Some(key) = consumers.key(consumer)
            && resting::rest(consumers, key, ms, &self.settings, now)
        {
            self.unassign(&[key]);
        }
        self.assign(now, fx);
    }

    /// Ends the rests that are over, or all rests if no consumer is left to be served.
    pub(super) fn review_rests(&mut self, now: Timestamp, fx: &mut Effects) {
        if self.consumers.as_mut().is_some_and(|consumers| resting::review(consumers, now)) {
            self.assign(now, fx);
        }
    }

    /// Takes a consumer's assigned messages within the budget, including those assigned during the
    /// call. Returns `true` if more remain, in which case the caller must call again.
    pub fn take(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        if self.is_stream() {
            return self.read(consumer, budget, now, out, fx);
        }
        let Some(consumers) = &self.consumers else { return false };
        let Some(key) = consumers.key(consumer) else { return false };
        let mut left = budget;
        if let Some(burst) = consumers.get(key).and_then(Consumer::burst) {
            left.records = left.records.min(burst);
        }
        loop {
            let Some(mut consumers) = self.consumers.take() else { return false };
            self.take_assigned(&mut consumers, key, &mut left, now, out, fx);
            consumers.set_awake(key, true);
            // Taking messages has freed room in the consumer's window.
            consumers.add_to_ring(key);
            self.consumers = Some(consumers);
            self.assign(now, fx);
            let Some(consumers) = &mut self.consumers else { return false };
            let more = consumers.get(key).is_some_and(|consumer| consumer.has_assigned());
            if !more || left.is_spent() {
                consumers.set_awake(key, more);
                return more;
            }
        }
    }

    /// Like [`Self::take`], but interleaves the messages assigned to other consumers on the same
    /// channel.
    pub fn take_in_order(
        &mut self,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let mut left = budget;
        while !left.is_spent()
            && let Some((next, n)) =
                self.consumers.as_ref().and_then(|all| in_order::next(all, consumer))
        {
            let before = out.len();
            let turn = Budget { records: left.records.min(n), bytes: left.bytes };
            self.take(next, turn, now, out, fx);
            let Some(taken) = out.get(before..).filter(|taken| !taken.is_empty()) else { break };
            for Delivery { block, first, n, .. } in taken {
                left.spend(*n, block.body_bytes(*first..first + n));
            }
        }
        self.take(consumer, left, now, out, fx)
    }

    /// Takes everything currently assigned to a consumer that is about to be cancelled. Earlier
    /// messages for other consumers on its channel are taken too.
    // rabbitmq: seen with 4.3: messages published before basic.cancel are delivered before
    // cancel-ok
    pub fn take_remaining(
        &mut self,
        consumer: ConsumerId,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        let mut left = self.consumers.as_ref().map_or(0, |all| in_order::n_assigned(all, consumer));
        while left > 0 {
            let before = out.len();
            let budget = Budget { records: left, bytes: u32::MAX };
            self.take_in_order(consumer, budget, now, out, fx);
            let taken: u32 = out.iter().skip(before).map(|delivery| delivery.n).sum();
            if taken == 0 {
                return;
            }
            left = left.saturating_sub(taken);
        }
    }

    fn take_assigned(
        &mut self,
        consumers: &mut Consumers,
        key: u32,
        left: &mut Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        let Some(consumer) = consumers.get_mut(key) else { return };
        consumer.note_asked();
        let (no_ack, counts) = (consumer.spec.no_ack, self.settings.counts_deliveries);
        let mut done = AckRanges::new();
        while let Some((delivery, amount)) =
            assign::next_assigned(consumer, &self.messages, counts, left)
        {
            let range = delivery.range();
            self.stats.count_delivery(amount.n, no_ack, delivery.redelivered);
            out.push(delivery);
            self.latency.on_taken(range, self.stats.n_delivered(), now, fx);
            if no_ack {
                self.transition(range, Transition::Sent(amount));
                done.push(range);
            }
        }
        // No-ack deliveries are done immediately.
        if !done.is_empty() {
            self.emit(QueueOp::Ack(done), fx);
        }
    }

    /// Fetches the next message for `basic.get`, bypassing consumers, and returns it with the
    /// number of ready messages left. The message must be settled later. The call counts as use for
    /// `x-expires`.
    ///
    /// `None` means that the queue is empty, unless [`Self::should_retry_get`] is true.
    // rabbitmq: basic.get
    pub fn get(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(now, fx)?;
        self.stats.got += 1;
        self.latency.on_taken(delivery.range(), self.stats.n_delivered(), now, fx);
        self.unsettled_gets += u32::from(self.settings.quorum_consumers);
        Some((delivery, self.messages.ready().n))
    }

    /// Like [`Self::get`], but acknowledges the message at once.
    pub fn get_no_ack(&mut self, now: Timestamp, fx: &mut Effects) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(now, fx)?;
        self.stats.got_no_ack += 1;
        self.latency.on_taken(delivery.range(), self.stats.n_delivered(), now, fx);
        self.emit(QueueOp::Ack(AckRanges::from([delivery.range()])), fx);
        Some((delivery, self.messages.ready().n))
    }

    /// Whether a `basic.get` that found nothing should be retried, because the next message is
    /// being loaded or is behind expired ones, or delivery is disabled or held.
    #[must_use]
    pub fn should_retry_get(&self) -> bool {
        self.get_waits_for_head() || !self.replica.is_serving()
    }

    /// A paused queue loads nothing, and `basic.get` finds it empty at once.
    fn get_waits_for_head(&self) -> bool {
        !self.replica.is_paused() && (self.is_loading() || self.head_waits)
    }

    /// Whether a `basic.get` that found nothing may find a message once the settlements among the
    /// ops up to `upto` are durable, or once the consumers of an earlier leader have resumed.
    #[must_use]
    pub fn may_free_group(&self, upto: OpIndex) -> bool {
        self.messages.ready().n > 0 && self.groups.may_free(upto, &self.replica, &self.log)
    }

    /// Whether a `basic.get` may wait for the next step, and is to be retried after it.
    #[doc(hidden)]
    #[must_use]
    pub fn delivery_awaits_step(&self) -> bool {
        self.head_waits
    }

    fn fetch(&mut self, now: Timestamp, fx: &mut Effects) -> Option<Delivery> {
        self.last_used = LastUse::at(now);
        let may_deliver = self.replica.is_serving() && !self.replica.is_paused();
        let head = if may_deliver { self.head(1, now, fx) } else { None };
        let delivery = head.and_then(|(at, range)| {
            let level = &self.messages[at];
            let (delivery, unacked) =
                take::single(level, level.piece(range)?, self.settings.counts_deliveries);
            let taker = Taker::Consumers { unacked, in_flight: Amount::default() };
            self.transition(delivery.range(), Transition::Outstanding(taker));
            self.groups.sessions_mut().into_iter().for_each(|it| it.set_aside(delivery.range()));
            Some(delivery)
        });
        // The new head may have expired, and must not count among the remaining messages.
        self.expire(now, fx);
        match &delivery {
            Some(delivery) => self.stats.redelivered += u64::from(delivery.redelivered),
            None => self.stats.got_empty += u64::from(!self.get_waits_for_head()),
        }
        delivery
    }

    /// Assigns ready messages to eligible consumers. A message that has expired by `expired_by` is
    /// never assigned; it is discarded when it reaches the head.
    pub(super) fn assign(&mut self, expired_by: Timestamp, fx: &mut Effects) {
        self.reserve_claimed();
        if self.requires_session() {
            return self.serve_sessions(expired_by, fx);
        }
        if self.messages.ready().n == 0
            || !self.replica.may_deliver()
            || self.log.waits_for_hidden()
        {
            return;
        }
        if self.is_stream() {
            return self.readers().into_iter().for_each(|mut readers| readers.wake_all(fx));
        }
        if self.replica.holds_deliveries() || self.awaits_predecessor() {
            return;
        }
        let Some(mut consumers) = self.consumers.take() else { return };
        while consumers.any_in_turn() && !self.defers_load(&consumers) {
            self.disk.set_head_evicted(false);
            let alone = consumers.sole_in_turn().map(|consumer| consumer.room().max(1));
            let Some((at, range)) = self.head(alone.unwrap_or(SCAN), expired_by, fx) else {
                break;
            };
            let assignment = if alone.is_some() {
                assign::to_sole(&mut consumers, &self.messages[at], range, fx)
            } else {
                assign::in_turn(&mut consumers, &self.messages[at], range, fx)
            };
            if let Some(Assignment { range, taker }) = assignment {
                self.transition(range, Transition::Outstanding(taker));
            }
        }
        self.consumers = Some(consumers);
        if self.disk.reads_ahead() {
            paging::read_ahead(&mut self.messages, &self.groups, fx);
        }
    }

    /// Whether a delivery could pass a message that may still return from another consumer.
    #[inline]
    fn awaits_predecessor(&self) -> bool {
        let awaits = |all: &Consumers| all.awaits_predecessor(self.messages.unacked().n);
        self.behaviours.has(Behaviour::KeepsOrder) && self.consumers.as_deref().is_some_and(awaits)
    }

    /// Continues the deliveries that expired messages at the head have held up.
    pub(super) fn resume_head(&mut self, now: Timestamp, fx: &mut Effects) {
        self.head_waits = false;
        self.assign(now, fx);
    }

    /// Returns the level index and positions of up to `want` deliverable messages at the head, all
    /// in one block. Discards expired messages on the way. Returns `None` while the head is being
    /// loaded from disk or dead-lettered. With message groups, the head is the first message whose
    /// group is free.
    fn head(
        &mut self,
        want: u32,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> Option<(usize, Range<u64>)> {
        loop {
            let head = if self.groups.header().is_some() {
                if !self.groups.prepare(&mut self.messages, &mut self.parked, fx) {
                    return None;
                }
                let expired_by = self.discards_expired_by(expired_by);
                self.groups.next(&self.messages, &self.replica, &self.log, expired_by)?
            } else {
                self.requeue_order.next(&self.messages, Level::visible_head)?
            };
            if let ControlFlow::Break(part) = self.deliverable_part(head, want, expired_by, fx) {
                return part;
            }
        }
    }

    /// Returns the first `want` messages of a run as [`Self::head`] does, or discards expired ones
    /// and continues.
    #[inline(always)]
    pub(super) fn deliverable_part(
        &mut self,
        (at, head): (usize, Range<u64>),
        want: u32,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) -> ControlFlow<Option<(usize, Range<u64>)>> {
        let Some(piece) = self.messages[at].piece(head.clone()) else {
            if self.disk.is_short_of_memory() {
                self.messages[at].request_chunks(head.start, 1, &mut fx.loads);
            } else {
                loads::load_from(&mut self.messages[at], head.start, fx);
            }
            return ControlFlow::Break(None);
        };
        let n = piece.n.min(want);
        if !piece.block.any_expires() {
            return ControlFlow::Break(Some((at, piece.start..piece.start + u64::from(n))));
        }
        let expired_by = self.discards_expired_by(expired_by);
        let alive = expiry::count_leading(&piece, n, |expires| expires > expired_by);
        if alive > 0 {
            return ControlFlow::Break(Some((at, piece.start..piece.start + u64::from(alive))));
        }
        let dead = expiry::count_leading(&piece, piece.n, |expires| expires <= expired_by);
        if dead == 0 {
            return ControlFlow::Break(None);
        }
        let range = piece.start..piece.start + u64::from(dead);
        let Some(range) = self.granted_part(at, range).filter(|_| !self.is_step_full(fx)) else {
            self.head_waits = true;
            return ControlFlow::Break(None);
        };
        self.discard(at, range, DropReason::Expired, fx);
        ControlFlow::Continue(())
    }

    /// Returns the time up to which expired messages are discarded instead of delivered. Only
    /// consumers can free the space of messages that cannot be dead-lettered.
    fn discards_expired_by(&self, expired_by: Timestamp) -> Timestamp {
        let is_denied = self.is_denied_letters() && self.settings.dead_letter.is_some();
        if is_denied { Timestamp(0) } else { expired_by }
    }

    /// Makes all assigned but untaken messages ready again, because they must no longer be
    /// delivered.
    pub fn unassign_all(&mut self) {
        let Some(consumers) = &self.consumers else { return };
        let keys: Vec<_> =
            consumers.iter().filter_map(|(it, _)| consumers.key(it.spec.id)).collect();
        self.unassign(&keys);
        if let Some(consumers) = &mut self.consumers {
            keys.into_iter().for_each(|key| consumers.add_to_ring(key));
        }
    }

    /// Makes the messages assigned to these consumers ready again.
    pub(super) fn unassign(&mut self, keys: &[u32]) {
        let withdrawn = self.consumers.as_mut().map(|all| assign::withdraw(all, keys));
        for (range, no_ack) in withdrawn.into_iter().flatten() {
            // A reset keeps the consumers, but not the messages.
            if self.messages.level(range.first.level()).is_some() {
                self.transition(range, Transition::Ready(Return::Unassigned { no_ack }));
            }
        }
    }

    /// Returns the consumers of a stream, if there are any.
    pub(super) fn readers(&mut self) -> Option<Readers<'_>> {
        let consumers = self.consumers.as_mut()?;
        let groups = &mut self.stream.as_mut()?.groups;
        let readers =
            Readers::new(consumers, &mut self.messages, &self.replica, &mut self.stats, groups);
        Some(if self.disk.is_short_of_memory() { readers.without_read_ahead() } else { readers })
    }
}
