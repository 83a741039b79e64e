//! Leader changes, and the consumers and claims of clients on other nodes.

use super::WorkDelivery;
use crate::error::BrokerError;
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::Settle;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::failover;
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::delivery::work::claims::Holder;
use crate::queue::delivery::work::limits::ConsumerProgress;
use crate::queue::effects::Effects;
use crate::queue::latency::LatencySampler;
use crate::queue::log::Log;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::time::Timestamp;

/// Leader changes.
impl WorkDelivery {
    /// Starts a leader's term.
    pub(in crate::queue) fn take_over(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        log.mark_all_redelivered();
        self.inherit_session_states(now);
        self.take_over_schedules(log, now);
        self.park_undelayed(log, now, fx);
    }

    /// Does the work that has waited while delivery was disabled.
    pub(in crate::queue) fn catch_up(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        log.send_dead_letters(fx);
        self.release_due(log, now, fx);
        self.backlog.expire(log, now, fx);
        self.assign(log, now, fx);
    }

    /// Forgets the outstanding messages, which all become ready.
    pub(in crate::queue) fn end_term(&mut self) {
        self.lookups.end_term();
        self.unsettled_gets = 0;
        self.backlog.claims.forget_reserved();
        self.backlog.requeue_order.clear();
        self.backlog.groups.forget_look_ahead();
    }

    /// Forgets the messages of a log that was cleared.
    pub(in crate::queue) fn reset(&mut self, now: Timestamp) {
        self.backlog.requeue_order.clear();
        self.backlog.latency = LatencySampler::default();
        self.backlog.head_waits = false;
        self.progress = ConsumerProgress::new(now);
        self.is_rejecting = false;
        self.has_excess = false;
    }

    /// Does the work that has waited for missing consumers.
    pub(in crate::queue) fn review_consumer_wait(
        &mut self,
        log: &mut Log,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        self.delete_if_abandoned(log, fx);
        self.assign(log, now, fx);
        self.enforce_suspended_limits(log, now, fx);
    }
}

/// Consumers on other nodes.
impl WorkDelivery {
    pub(in crate::queue) fn suspend(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.set_suspended(key, true);
            self.unassign(log, &[key]);
        }
        self.review_rests(log, now, fx);
        self.assign(log, now, fx);
    }

    pub(in crate::queue) fn resume(
        &mut self,
        log: &mut Log,
        spec: ConsumerSpec,
        resumed: Resumed<'_>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Vec<SeqRange>, BrokerError> {
        let wait = log.replica.replace_consumer_wait(ConsumerWait::HoldDeliveries);
        let id = spec.id;
        self.release_taken(log, Some(id), resumed.lost, now, fx);
        let adopted = self.rejoin(log, spec, now, fx).map(|()| self.adopt(log, id, resumed));
        log.replica.replace_consumer_wait(wait);
        self.assign(log, now, fx);
        self.enforce_suspended_limits(log, now, fx);
        adopted
    }

    pub(in crate::queue) fn release_taken(
        &mut self,
        log: &mut Log,
        consumer: Option<ConsumerId>,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if ranges.is_empty() || !log.replica.is_leader() {
            return;
        }
        for range in ranges {
            self.backlog.latency.on_left(*range);
            self.backlog.requeue_uncounted(log, *range);
        }
        let n = ranges.iter().map(|range| range.n).sum();
        match consumer {
            Some(consumer) => self.discount_duplicates(log, consumer, n, now, fx),
            None => self.unsettled_gets = self.unsettled_gets.saturating_sub(n),
        }
        self.backlog.expire(log, now, fx);
        self.assign(log, now, fx);
        self.drop_excess(log, fx);
    }

    pub(in crate::queue) fn is_wanted_by_other_channel(&self, consumer: ConsumerId) -> bool {
        let Some(consumers) = &self.consumers else { return false };
        let Some(own) = consumers.running(consumer) else { return false };
        consumers.eligible().any(|other| other.spec.channel != own.spec.channel)
    }

    pub(in crate::queue) fn return_undelivered(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !log.replica.is_leader() {
            return;
        }
        let Some(consumers) = &self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            self.unassign(log, &[key]);
            // Go from last to first, so that no range counts as overtaken by a later one.
            for range in ranges.iter().rev() {
                self.backlog.latency.on_left(*range);
                for part in log.messages.unacked_in(*range).rev() {
                    log.transition(
                        part,
                        Transition::Ready(Return::Unassigned { no_ack: false }),
                        &mut self.backlog,
                    );
                }
                if let Some(consumers) = &mut self.consumers {
                    consumers.note_settled(key, range.n);
                }
            }
            if let Some(consumers) = &mut self.consumers {
                consumers.remove_from_ring(key);
            }
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.assign(log, now, fx);
        self.enforce_limits(log, now, fx);
    }

    fn rejoin(
        &mut self,
        log: &mut Log,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(spec.id)
        {
            if consumers.get(key).is_some_and(|it| !it.is_cancelled()) {
                self.unassign(log, &[key]);
                if let Some(sessions) = self.backlog.groups.sessions_mut() {
                    sessions.repeat_notice(&spec);
                }
                if let Some(consumers) = &mut self.consumers {
                    failover::unsuspend(consumers, key, spec.channel_credit);
                }
                return Ok(());
            }
            // Cancelled here, but its node missed the response: it is added again.
            consumers.note_settled(key, u32::MAX);
            self.consumers.take_if(|consumers| consumers.is_vacant());
        }
        self.consume(log, spec, now, fx)
    }

    /// Takes the ready part of `held` out of the queue as if the consumer had just taken it.
    fn adopt(
        &mut self,
        log: &mut Log,
        consumer: ConsumerId,
        resumed: Resumed<'_>,
    ) -> Vec<SeqRange> {
        let mut adopted = Vec::new();
        let held = if log.replica.is_leader() { resumed.held } else { &[] };
        for range in held {
            let reserved = self.backlog.claims.unreserve(*range);
            self.backlog.release_reserved(log, reserved);
            if self.backlog.has_groups() {
                self.backlog.unpark_held(log, *range);
            }
            while let Some(part) = log.messages.first_ready_in(*range) {
                log.transition(part, Transition::Outstanding(Taker::Claim), &mut self.backlog);
                adopted.push(part);
            }
        }
        failover::restore(self.consumers.as_deref_mut(), consumer, &adopted, resumed);
        adopted
    }

    /// Enforces the TTL and length limits, which the wait for missing consumers may have suspended.
    fn enforce_suspended_limits(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        self.backlog.expire(log, now, fx);
        self.drop_excess(log, fx);
    }
}

/// Claims.
impl WorkDelivery {
    pub(in crate::queue) fn claim(
        &mut self,
        log: &mut Log,
        holder: Holder,
        held: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if held.is_empty() && self.backlog.claims.is_empty() {
            return;
        }
        self.backlog.claims.set(holder, held);
        let consumers = self.consumers.as_deref();
        if consumers.is_some_and(|all| held.iter().any(|range| all.is_assigned_any(*range))) {
            self.unassign_all(log);
        }
        if log.replica.is_leader() {
            held.iter().for_each(|range| self.backlog.unpark_held(log, *range));
        }
        self.review_claims(log, now, fx);
    }

    pub(in crate::queue) fn end_claims(
        &mut self,
        log: &mut Log,
        is_over: impl Fn(Holder) -> bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.backlog.claims.is_empty() {
            self.backlog.claims.end(is_over);
            self.review_claims(log, now, fx);
        }
    }

    pub(in crate::queue) fn forget_claims(&mut self) {
        self.backlog.claims.forget_holders();
    }

    pub(in crate::queue) fn reserve_outstanding(&mut self, log: &mut Log) {
        self.forget_claims();
        self.unassign_all(log);
        for range in log.messages.ranges(Level::unacked_ranges) {
            self.backlog.claims.reserve(range);
        }
    }

    pub(in crate::queue) fn has_claims(&self, node: u64) -> bool {
        self.backlog.claims.has(node)
    }

    pub(in crate::queue) fn without_reserved(&self, ranges: Vec<SeqRange>) -> Vec<SeqRange> {
        self.backlog.claims.without_reserved(ranges)
    }

    pub(in crate::queue) fn unclaim(&mut self, node: u64, range: SeqRange) -> Vec<SeqRange> {
        self.backlog.claims.unclaim(node, range)
    }

    pub(in crate::queue) fn settle_claimed(
        &mut self,
        log: &mut Log,
        node: u64,
        settle: &Settle,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let reserved = self.unclaim(node, settle.range);
        self.settle_from_earlier_leader(log, settle, fx);
        if !reserved.is_empty() {
            // They have used no consumer's prefetch.
            let consumer = Some(ConsumerId::GET);
            let how = settle.how;
            let parts = reserved.into_iter().map(|range| Settle { consumer, range, how });
            self.settle(log, &Vec::from_iter(parts), now, fx);
        }
    }

    /// Makes the reservations match the claims, and serves the messages that this frees.
    fn review_claims(&mut self, log: &mut Log, now: Timestamp, fx: &mut Effects) {
        let unclaimed = self.backlog.claims.unreserve_unclaimed();
        self.backlog.release_reserved(log, unclaimed);
        self.backlog.expire(log, now, fx);
        self.assign(log, now, fx);
        self.drop_excess(log, fx);
    }
}
