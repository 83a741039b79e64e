//! Consumers, and the assignment and delivery of messages to them. Hot path.

use super::WorkDelivery;
use crate::error::{BrokerError, ResourceName};
use crate::ids::ConsumerId;
use crate::queue::delivery::consumers::{Consumer, ConsumerSpec, Consumers, HandOver};
use crate::queue::delivery::grant::Grant;
use crate::queue::delivery::reader::Reader;
use crate::queue::delivery::resting;
use crate::queue::delivery::work::assign;
use crate::queue::delivery::work::assign::{Assignment, SCAN};
use crate::queue::effects::{Budget, Delivery, Effects};
use crate::queue::log::Log;
use crate::queue::stats::Amount;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::{AckRanges, OpIndex, QueueOp};
use crate::queue::storage::take;
use crate::time::Timestamp;
use crate::view::holders::REST_UNTIL_SETTLED;
use leveret_model::behaviour::Behaviour;
use smallvec::SmallVec;

/// Consumers.
impl WorkDelivery {
    pub(in crate::queue) fn consume(
        &mut self,
        log: &mut Log,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        let consumers = self.consumers.as_ref();
        let n = consumers.map_or(0, |consumers| consumers.len());
        let taken = consumers.is_some_and(|consumers| consumers.is_exclusive());
        let refused = spec.exclusive && (n > 0 || log.settings.single_active_consumer);
        if (taken || refused) && !log.settings.quorum_consumers {
            return Err(BrokerError::ExclusiveUse(ResourceName::queue(
                &log.identity.vhost,
                log.identity.name.clone(),
            )));
        }
        self.claim_session(log, &spec)?;
        let single_active = log.settings.single_active_consumer && !self.requires_session();
        let consumers = self.consumers.get_or_insert_with(|| {
            Box::new(Consumers::new(single_active, log.settings.quorum_consumers))
        });
        consumers.add(spec, Reader::default());
        // The first consumer of a priority queue must receive everything published before it in
        // priority order.
        if n == 0 && log.settings.max_priority.is_some() {
            log.ops.wait_for_hidden();
        }
        self.assign(log, now, fx);
        Ok(())
    }

    /// Cancels a consumer, and returns whether it was the last.
    pub(in crate::queue) fn cancel(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        hand_over: HandOver,
        now: Timestamp,
        fx: &mut Effects,
    ) -> bool {
        let Some(consumers) = &mut self.consumers else { return false };
        let Some(key) = consumers.key(consumer) else { return false };
        let is_link = consumers.is_link(consumer);
        if !consumers.leave(key, hand_over) {
            return false;
        }
        let was_last = consumers.len() == 0;
        if let Some(sessions) = self.backlog.groups.sessions_mut() {
            sessions.leave(consumer);
        }
        self.unassign(log, &[key]);
        if let Some(consumers) = &mut self.consumers {
            consumers.forget_if_done(key);
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
        if was_last && !is_link {
            self.note_consumer_left(log, fx);
        }
        self.review_rests(log, now, fx);
        self.assign(log, now, fx);
        self.enforce_limits(log, now, fx);
        was_last
    }

    /// Removes all consumers without notifying them.
    pub(in crate::queue) fn forget_consumers(&mut self) {
        self.consumers = None;
        if let Some(sessions) = self.backlog.groups.sessions_mut() {
            sessions.detach_all();
        }
    }

    pub(in crate::queue) fn rest_consumer(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        ms: u64,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        // An expired lock is routine, but an operator's release is not.
        let is_lock =
            log.behaviours.has(Behaviour::LocksDeliveries) && (1..REST_UNTIL_SETTLED).contains(&ms);
        if is_lock {
            return;
        }
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer)
            && resting::rest(consumers, key, ms, &log.settings, now)
        {
            self.unassign(log, &[key]);
        }
        self.assign(log, now, fx);
    }

    /// Ends the rests that are over, or all rests if no consumer is left to be served.
    pub(super) fn review_rests(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        if self.consumers.as_mut().is_some_and(|consumers| resting::review(consumers, now)) {
            self.assign(log, now, fx);
        }
    }

    /// Takes the assigned messages back from stalled consumers, and offers them to the others.
    pub(in crate::queue) fn pass_over(
        &mut self,
        log: &mut Log,
        stalled: &[u32],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.unassign(log, stalled);
        if let Some(consumers) = &mut self.consumers {
            // A single active consumer that was yielding may now have nothing left.
            stalled.iter().for_each(|key| consumers.add_to_ring(*key));
        }
        self.assign(log, now, fx);
        self.enforce_limits(log, now, fx);
    }

    pub(in crate::queue) fn has_ready_consumer(&self, log: &Log) -> bool {
        !log.replica.is_paused() && self.consumers.as_deref().is_some_and(Consumers::any_eligible)
    }

    pub(in crate::queue) fn has_demand(&self, log: &Log) -> bool {
        if !log.replica.is_serving()
            || log.replica.is_paused()
            || !self.length_limits(log).has_room_for_upstream()
        {
            return false;
        }
        let has_credit = |consumer: &Consumer| {
            consumer.spec.channel_credit.as_ref().is_none_or(|credit| credit.admits_no_ack())
        };
        let eligible = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        eligible.take_while(|consumer| consumer.spec.priority >= 0).any(has_credit)
    }

    /// Returns the consumer count that clients see. A quorum queue also counts each cancelled
    /// consumer with unsettled messages, and each unsettled `basic.get`. With single active
    /// consumer it does not count the waiting consumers.
    // rabbitmq: seen with 4.3 and 3.10
    pub(in crate::queue) fn consumer_count(&self, consumers: Option<&Consumers>, log: &Log) -> u32 {
        if !log.settings.quorum_consumers {
            return consumers.map_or(0, |consumers| consumers.len());
        }
        if log.settings.single_active_consumer {
            return consumers.map_or(0, |consumers| {
                consumers.n_with_cancelled() - consumers.len().saturating_sub(1)
            });
        }
        consumers.map_or(0, |consumers| consumers.n_with_cancelled()) + self.unsettled_gets
    }

    /// Returns the number of ready messages that a consumer could get.
    pub(in crate::queue) fn n_available(&self, log: &Log, id: ConsumerId) -> u64 {
        self.backlog.groups.sessions().map_or_else(|| log.messages.ready().n, |it| it.n_ready(id))
    }

    /// Whether messages that the queue had at a drain may yet become deliverable to its consumer.
    /// `is_hidden` is whether some of them are not visible yet.
    pub(in crate::queue) fn may_deliver_more(
        &self,
        log: &Log,
        consumer: &Consumer,
        grant: &Grant,
        is_hidden: bool,
    ) -> bool {
        if let Some(sessions) = self.backlog.groups.sessions() {
            let id = consumer.spec.id;
            return is_hidden
                || sessions.may_deliver_to(id, &log.messages)
                    && !sessions.awaits_former_owner(id, &self.backlog.claims);
        }
        consumer.is_in_turn()
            && log.messages.ready().n > 0
            && (is_hidden
                || self.backlog.is_loading(log)
                || self.backlog.head_waits
                || self.backlog.groups.have_changed()
                || self.may_free_group(log, grant.asked_at))
    }
}

/// Assignment.
impl WorkDelivery {
    /// Assigns ready messages to eligible consumers. A message that has expired by `expired_by` is
    /// never assigned; it is discarded when it reaches the head.
    pub(in crate::queue) fn assign(
        &mut self,
        log: &mut Log,
        expired_by: Timestamp,
        fx: &mut Effects,
    ) {
        self.backlog.reserve_claimed(log);
        if self.requires_session() {
            return self.serve_sessions(log, expired_by, fx);
        }
        if log.messages.ready().n == 0 || !log.replica.may_deliver() || log.ops.waits_for_hidden() {
            return;
        }
        if log.replica.holds_deliveries()
            || self.awaits_predecessor(log)
            || self.backlog.is_of_stream
        {
            return;
        }
        let Some(consumers) = self.consumers.as_deref_mut() else { return };
        while consumers.any_in_turn() && !self.backlog.defers_load(log, consumers) {
            log.disk.set_head_evicted(false);
            let alone = consumers.sole_in_turn().map(|consumer| consumer.room().max(1));
            let Some((at, range)) = self.backlog.head(log, alone.unwrap_or(SCAN), expired_by, fx)
            else {
                break;
            };
            let assignment = if alone.is_some() {
                assign::to_sole(consumers, &log.messages[at], range, fx)
            } else {
                let turn_length = assign::turn_length(consumers, log.messages.unacked().n);
                assign::in_turn(consumers, &log.messages[at], range, turn_length, fx)
            };
            if let Some(Assignment { range, taker }) = assignment {
                log.transition(range, Transition::Outstanding(taker), &mut self.backlog);
            }
        }
        if log.disk.reads_ahead() {
            self.backlog.read_ahead(&mut log.messages, fx);
        }
    }

    /// Whether a delivery could pass a message that may still return from another consumer.
    #[inline]
    fn awaits_predecessor(&self, log: &Log) -> bool {
        let awaits = |all: &Consumers| {
            all.awaits_predecessor(log.messages.unacked().n, |id| {
                self.backlog.claims.has_foreign(id)
            })
        };
        log.behaviours.has(Behaviour::KeepsOrder) && self.consumers.as_deref().is_some_and(awaits)
    }

    /// Continues the deliveries that expired messages at the head have held up.
    pub(super) fn resume_head(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.backlog.head_waits = false;
        self.assign(log, now, fx);
    }

    pub(in crate::queue) fn unassign_all(&mut self, log: &mut Log) {
        let Some(consumers) = &self.consumers else { return };
        let keys = consumers.keys();
        self.unassign(log, &keys);
        if let Some(consumers) = &mut self.consumers {
            keys.into_iter().for_each(|key| consumers.add_to_ring(key));
        }
    }

    /// Makes the messages assigned to these consumers ready again.
    pub(in crate::queue) fn unassign(&mut self, log: &mut Log, keys: &[u32]) {
        let Some(consumers) = &mut self.consumers else { return };
        for (range, no_ack) in assign::withdraw(consumers, keys) {
            // A reset keeps the consumers, but not the messages.
            if log.messages.level(range.first.level()).is_some() {
                log.transition(
                    range,
                    Transition::Ready(Return::Unassigned { no_ack }),
                    &mut self.backlog,
                );
            }
        }
    }
}

/// Deliveries.
impl WorkDelivery {
    pub(in crate::queue) fn take(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let Some(consumers) = &self.consumers else { return false };
        let Some(key) = consumers.key(consumer) else { return false };
        let mut left = budget;
        if let Some(burst) = consumers.get(key).and_then(Consumer::burst) {
            left.records = left.records.min(burst);
        }
        loop {
            let Some(consumers) = &mut self.consumers else { return false };
            if let Some(consumer) = consumers.get_mut(key) {
                self.backlog.take_assigned(log, consumer, &mut left, now, out, fx);
            }
            consumers.set_awake(key, true);
            // Taking messages has freed room in the consumer's window.
            consumers.add_to_ring(key);
            self.assign(log, now, fx);
            let Some(consumers) = &mut self.consumers else { return false };
            let more = consumers.get(key).is_some_and(|consumer| consumer.has_assigned());
            if !more || left.is_spent() {
                consumers.set_awake(key, more);
                return more;
            }
        }
    }

    // spec: 4.7 content ordering
    pub(in crate::queue) fn take_in_order(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        budget: Budget,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) -> bool {
        let mut left = budget;
        while !left.is_spent()
            && let Some((next, n)) =
                self.consumers.as_ref().and_then(|all| next_on_channel(all, consumer))
        {
            let before = out.len();
            let turn = Budget { records: left.records.min(n), bytes: left.bytes };
            self.take(log, next, turn, now, out, fx);
            let Some(taken) = out.get(before..).filter(|taken| !taken.is_empty()) else { break };
            for Delivery { block, first, n, .. } in taken {
                left.spend(*n, block.body_bytes(*first..first + n));
            }
        }
        self.take(log, consumer, left, now, out, fx)
    }

    pub(in crate::queue) fn next_in_order(&self, consumer: ConsumerId) -> ConsumerId {
        let next = self.consumers.as_ref().and_then(|all| next_on_channel(all, consumer));
        next.map_or(consumer, |(next, _)| next)
    }

    pub(in crate::queue) fn take_remaining(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        now: Timestamp,
        out: &mut Vec<Delivery>,
        fx: &mut Effects,
    ) {
        let mut left =
            self.consumers.as_ref().map_or(0, |all| n_assigned_on_channel(all, consumer));
        while left > 0 {
            let before = out.len();
            let budget = Budget { records: left, bytes: u32::MAX };
            self.take_in_order(log, consumer, budget, now, out, fx);
            let taken: u32 = out.iter().skip(before).map(|delivery| delivery.n).sum();
            if taken == 0 {
                return;
            }
            left = left.saturating_sub(taken);
        }
    }

    pub(in crate::queue) fn get(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(log, now, fx)?;
        log.stats.got += 1;
        self.backlog.latency.on_taken(delivery.range(), log.stats.n_delivered(), now, fx);
        self.unsettled_gets += u32::from(log.settings.quorum_consumers);
        Some((delivery, log.messages.ready().n))
    }

    pub(in crate::queue) fn get_no_ack(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Option<(Delivery, u64)> {
        let delivery = self.fetch(log, now, fx)?;
        log.stats.got_no_ack += 1;
        self.backlog.latency.on_taken(delivery.range(), log.stats.n_delivered(), now, fx);
        log.emit(QueueOp::Ack(AckRanges::from([delivery.range()])), fx, &mut self.backlog);
        Some((delivery, log.messages.ready().n))
    }

    /// A paused queue loads nothing, and `basic.get` finds it empty at once.
    pub(in crate::queue) fn get_waits_for_head(&self, log: &Log) -> bool {
        !log.replica.is_paused() && (self.backlog.is_loading(log) || self.backlog.head_waits)
    }

    pub(in crate::queue) fn may_free_group(&self, log: &Log, upto: OpIndex) -> bool {
        log.messages.ready().n > 0 && self.backlog.groups.may_free(upto, &log.replica, &log.ops)
    }

    pub(in crate::queue) fn delivery_awaits_step(&self) -> bool {
        self.backlog.head_waits
    }

    fn fetch(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) -> Option<Delivery> {
        let may_deliver = log.replica.is_serving() && !log.replica.is_paused();
        let head = if may_deliver { self.backlog.head(log, 1, now, fx) } else { None };
        let delivery = head.and_then(|(at, range)| {
            let level = &log.messages[at];
            let (delivery, unacked) =
                take::single(level, level.piece(range)?, log.settings.counts_deliveries);
            let taker = Taker::Consumers { unacked, in_flight: Amount::default() };
            log.transition(delivery.range(), Transition::Outstanding(taker), &mut self.backlog);
            self.backlog.groups.set_aside(delivery.range());
            Some(delivery)
        });
        // The new head may have expired, and must not count among the remaining messages.
        self.backlog.expire(log, now, fx);
        match &delivery {
            Some(delivery) => log.stats.redelivered += u64::from(delivery.redelivered),
            None => log.stats.got_empty += u64::from(!self.get_waits_for_head(log)),
        }
        delivery
    }
}

/// Returns the number of messages assigned to all consumers on this consumer's channel.
fn n_assigned_on_channel(consumers: &Consumers, consumer: ConsumerId) -> u32 {
    let Some(consumer) = consumers.find(consumer) else { return 0 };
    consumers.on_channel(consumer.spec.channel).map(Consumer::assigned).sum()
}

/// Returns the consumer on this consumer's channel with the earliest assignment, and the length
/// of that assignment. Returns `None` unless at least two consumers have assigned messages.
fn next_on_channel(consumers: &Consumers, consumer: ConsumerId) -> Option<(ConsumerId, u32)> {
    if !consumers.share_channels() {
        return None;
    }
    let channel = consumers.find(consumer)?.spec.channel;
    let waiting: SmallVec<[_; 4]> = consumers
        .on_channel(channel)
        .filter_map(|other| Some((*other.assigned.front()?, other.spec.id)))
        .collect();
    if waiting.len() < 2 {
        return None;
    }
    let next = waiting.iter().min_by_key(|(next, _)| next.turn);
    next.map(|(next, id)| (*id, next.n))
}
