//! Leader changes, and the consumers and claims of clients on other nodes.

use super::Queue;
use crate::error::BrokerError;
use crate::ids::{ChannelKey, ConsumerId, SeqRange};
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::credit::ChannelCredit;
use crate::queue::delivery::failover;
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::delivery::work::claims::Holder;
use crate::queue::delivery::work::groups::sessions::Sessions;
use crate::queue::effects::Effects;
use crate::queue::features::last_use::LastUse;
use crate::queue::features::session_states::SessionStates;
use crate::queue::identity::Identity;
use crate::queue::storage::level::Level;
use crate::queue::storage::messages::transition::{Return, Taker, Transition};
use crate::queue::storage::ops::{LogMode, OpIndex, Visibility};
use crate::queue::{Settle, Settlement};
use crate::time::Timestamp;
use std::sync::Arc;

/// Roles.
impl Queue {
    /// Whether this replica is the leader, which accepts publishes, serves consumers and emits ops.
    /// The only replica of a queue always is.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    /// Whether the queue has other replicas.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        self.replica.is_replicated()
    }

    /// Returns the value from [`Queue::set_delivery_enabled`], or `false` after a pause or
    /// step-down.
    #[must_use]
    pub fn is_delivery_enabled(&self) -> bool {
        self.replica.is_delivery_enabled()
    }

    /// Enables or disables delivery and expiry. Both must be disabled on a follower, and on a
    /// leader that is not sure that it still leads.
    pub fn set_delivery_enabled(&mut self, enabled: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.set_delivery_enabled(enabled);
        self.send_dead_letters(fx);
        self.release_due(now, fx);
        self.expire(now, fx);
        self.review_all_groups(now, fx);
        self.assign(now, fx);
        if self.replica.end_takeover() {
            self.drop_excess(fx);
        }
    }

    /// Becomes a follower. Unacknowledged messages become ready, and consumers are not served until
    /// they move to the new leader. Pending publishes are nacked, although their messages may
    /// survive.
    pub fn step_down(&mut self, fx: &mut Effects) {
        self.replica.step_down();
        self.stream.iter_mut().for_each(|stream| stream.groups.forget_progress());
        self.log.refuse_all(fx);
        self.pause();
    }

    /// Pauses delivery while the queue is leaderless and no other replica could take over.
    /// Unacknowledged messages become ready, and nothing is delivered until
    /// [`Queue::set_delivery_enabled`]. Publisher confirms continue.
    pub fn pause(&mut self) {
        self.replica.interrupt();
        self.lookups.end_term();
        self.unassign_all();
        // Otherwise a redelivered message would count twice against the consumer's prefetch, but be
        // settled only once.
        self.consumers.iter_mut().for_each(|consumers| consumers.clear_unacked());
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.unsettled_gets = 0;
        self.claims.forget_reserved();
        let (messages, observers) = self.observed_messages();
        messages.requeue_all(observers);
    }

    /// Discards all messages and becomes a follower. Consumers stay until they move to the new
    /// leader.
    pub fn reset(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let Identity { id, vhost, name } = self.identity.clone();
        let empty = Self::create(id, vhost, name, self.settings.clone(), now);
        let before = std::mem::replace(self, empty);
        (self.consumers, self.stats) = (before.consumers, before.stats);
        (self.format, self.has_released_ops) = (before.format, before.has_released_ops);
        (self.last_used, self.groups) = (before.last_used, before.groups);
        if let Some(sessions) = self.groups.sessions_mut() {
            sessions.states = SessionStates::default();
        }
        if let Some((own, before)) = self.stream.as_mut().zip(before.stream) {
            own.groups = before.groups;
            own.groups.forget_progress();
        }
        self.throttle_letters(before.letter_flow.is_throttled());
        if let Some((own, before)) = self.seen.window_mut().zip(before.seen.window()) {
            own.set_key_source(before.key_source());
        }
        (self.replica, self.consumer_left) = (before.replica.emptied(), before.consumer_left);
        self.claims = before.claims;
        self.lookups = before.lookups;
        self.behaviours = before.behaviours;
        self.carryover = before.carryover;
        self.set_log(log, now, fx);
        self.step_down(fx);
    }

    /// Becomes the leader, continuing the log after op `last`. All stored messages are marked as
    /// delivered before. Nothing is delivered or dropped until [`Queue::set_delivery_enabled`].
    pub fn become_leader(&mut self, last: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.skip_op(last);
        if !self.replica.become_leader() {
            return;
        }
        if self.is_stream() {
            self.mark_group_backlogs();
        } else {
            self.mark_all_redelivered();
        }
        self.last_used = LastUse::at(now);
        self.inherit_session_states(now);
        self.review_backlog();
        let keys =
            self.seen.window_mut().and_then(|seen| seen.take_unremembered(&self.identity.name));
        self.emit_all(keys, fx);
        self.take_over_schedules(now);
        self.park_undelayed(now, fx);
        self.truncate(now, fx);
    }

    /// Moves new messages to positions that none of the `n` earlier leaders used. Those leaders may
    /// have delivered messages that were lost with them, and clients may still settle these
    /// positions. Streams are exempt.
    pub fn skip_earlier_epochs(&mut self, n: u64) {
        if !self.is_stream() {
            self.replica.set_earlier_leaders(n);
        }
    }

    /// Sets whether the queue has other replicas. If so, messages are delivered only once
    /// replicated, and stored chunks are never extended, because a snapshot transfer may be
    /// reading them.
    pub fn set_replicated(&mut self, replicated: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.set_replicated(replicated);
        if replicated {
            // From here on ops go to the replication log, so earlier record locations do not apply.
            self.forget_commit_records();
            self.log.make_persistent(&mut self.messages);
        }
        let visibility = if replicated || self.delivers_when_durable() {
            Visibility::WhenVisible
        } else {
            Visibility::AtOnce
        };
        self.log.set_visibility(visibility);
        if visibility == Visibility::AtOnce {
            self.mark_visible(OpIndex(u64::MAX), now, fx);
        }
    }
}

/// Consumers on other nodes.
impl Queue {
    /// Sets whether consumers may be missing. A deletion that had to wait is requested now.
    pub fn set_consumer_wait(&mut self, wait: ConsumerWait, now: Timestamp, fx: &mut Effects) {
        let sessions = self.groups.sessions_mut().filter(|_| wait == ConsumerWait::None);
        let awaited_owners = sessions.is_some_and(|it| std::mem::take(&mut it.awaits_owners));
        let stream = self.stream.as_mut().filter(|_| wait == ConsumerWait::None);
        if stream.is_some_and(|it| std::mem::take(&mut it.groups.awaits_members)) {
            self.review_all_groups(now, fx);
        }
        if self.replica.replace_consumer_wait(wait) != wait || awaited_owners {
            // Clients that the outage kept away get the whole of `x-expires` to come back.
            self.last_used = LastUse::at(now);
            self.delete_if_abandoned(fx);
            self.assign(now, fx);
            self.enforce_suspended_limits(now, fx);
        }
    }

    /// Returns whether consumers may be missing.
    #[must_use]
    pub fn consumer_wait(&self) -> ConsumerWait {
        self.replica.consumer_wait()
    }

    /// Returns the consumer that the next leader is to make the single active one. While deliveries
    /// are held, the first consumer to resume only stands in for one that may be missing.
    #[must_use]
    pub fn established_active_consumer(&self) -> Option<ConsumerId> {
        failover::established_active(self.consumers.as_ref()?, &self.replica)
    }

    /// Removes all consumers without notifying them, and returns their specs so that they can
    /// resume on the new queue leader. A stream consumer's spec starts at its current offset.
    /// Unacknowledged messages are not requeued here.
    pub fn detach_consumers(&mut self) -> Vec<ConsumerSpec> {
        self.replica.replace_consumer_wait(ConsumerWait::None);
        self.consumer_left = false;
        self.unassign_all();
        self.groups.sessions_mut().into_iter().for_each(Sessions::detach_all);
        let consumers = self.consumers.take();
        let mut specs =
            consumers.map_or_else(Vec::new, |all| failover::detach(&all, &self.settings));
        if let Some(groups) = self.stream.as_mut().map(|it| std::mem::take(&mut it.groups)) {
            for spec in &mut specs {
                groups.standing(spec.id).into_iter().for_each(|it| it.write(&mut spec.arguments));
            }
        }
        specs
    }

    /// Stops serving a consumer until [`Self::resume`]. Unknown consumers are ignored.
    pub fn suspend(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        let Some(consumers) = &mut self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            consumers.set_suspended(key, true);
            self.unassign(&[key]);
        }
        self.stream.iter_mut().for_each(|stream| stream.groups.suspend(consumer));
        self.review_groups(now, fx);
        self.review_rests(now, fx);
        self.assign(now, fx);
    }

    /// Adds a consumer that existed before, or resumes a suspended one. Returns the part of
    /// [`Resumed::held`] that was ready and now belongs to the consumer, so that it is not
    /// delivered twice. A stream replaces the consumer, which reads from the start in `spec`.
    ///
    /// # Errors
    ///
    /// As [`Self::consume`].
    pub fn resume(
        &mut self,
        spec: ConsumerSpec,
        resumed: Resumed<'_>,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<Vec<SeqRange>, BrokerError> {
        if self.is_stream() {
            return self.add_reader(spec, resumed, now, fx);
        }
        let wait = self.replica.replace_consumer_wait(ConsumerWait::HoldDeliveries);
        let id = spec.id;
        self.release_taken(Some(id), resumed.lost, now, fx);
        let adopted = self.rejoin(spec, now, fx).map(|()| self.adopt(id, resumed));
        self.replica.replace_consumer_wait(wait);
        self.assign(now, fx);
        self.enforce_suspended_limits(now, fx);
        adopted
    }

    /// Requeues messages that were sent towards a client and were lost on the way, or whose
    /// client is unreachable. They are marked as redelivered, but no delivery count changes.
    pub fn release_taken(
        &mut self,
        consumer: Option<ConsumerId>,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if ranges.is_empty() || !self.replica.is_leader() {
            return;
        }
        if self.is_stream() {
            let how = Settlement::Requeue;
            let settles: Vec<_> =
                ranges.iter().map(|&range| Settle { consumer, range, how }).collect();
            return self.settle(&settles, now, fx);
        }
        for range in ranges {
            self.latency.on_left(*range);
            self.requeue_uncounted(*range);
        }
        let n = ranges.iter().map(|range| range.n).sum();
        match consumer {
            Some(consumer) => self.discount_duplicates(consumer, n, now, fx),
            None => self.unsettled_gets = self.unsettled_gets.saturating_sub(n),
        }
        self.expire(now, fx);
        self.assign(now, fx);
        self.drop_excess(fx);
    }

    /// Returns this queue's credit for a remote channel, with its limit set to `limit`; 0 means
    /// unlimited.
    ///
    /// The queue leader cannot ask the remote channel for credit per message, so it keeps a local
    /// limit of the same size for that channel's consumers. If other queues have used up the real
    /// limit, deliveries wait on the origin node, and are [returned](Self::return_undelivered) when
    /// another consumer could take them.
    #[must_use]
    pub fn remote_credit(&self, channel: ChannelKey, limit: u32) -> Arc<ChannelCredit> {
        let mut on_it = self.consumers.iter().flat_map(|consumers| consumers.on_channel(channel));
        let known = on_it.find_map(|consumer| consumer.spec.channel_credit.clone());
        let credit = known.unwrap_or_default();
        credit.set_limit(limit);
        credit
    }

    /// Updates the limit of a remote consumer's channel, and serves the consumer if there is room.
    pub fn remote_credit_changed(
        &mut self,
        consumer: ConsumerId,
        limit: u32,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        let Some(view) = self.consumer(consumer) else { return };
        self.share_credit(consumer, self.remote_credit(view.spec.channel, limit));
        self.credit_changed(consumer, now, fx);
    }

    /// Whether a consumer on a different channel from `consumer` is waiting for messages.
    #[must_use]
    pub fn is_wanted_by_other_channel(&self, consumer: ConsumerId) -> bool {
        let Some(view) = self.consumer(consumer) else { return false };
        let mut waiting = self.consumers.iter().flat_map(|consumers| consumers.eligible());
        // Stream consumers do not compete for messages.
        !self.is_stream() && waiting.any(|other| other.spec.channel != view.spec.channel)
    }

    /// Makes messages ready again that a consumer took but its client never received, as if they
    /// had only been assigned. The consumer is skipped until [`Self::remote_credit_changed`].
    /// Positions that are not outstanding are ignored.
    pub fn return_undelivered(
        &mut self,
        consumer: ConsumerId,
        ranges: &[SeqRange],
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if self.is_stream() {
            return self.return_unread(consumer, ranges, now, fx);
        } else if !self.replica.is_leader() {
            return;
        }
        let Some(consumers) = &self.consumers else { return };
        if let Some(key) = consumers.key(consumer) {
            self.unassign(&[key]);
            // Go from last to first, so that no range counts as overtaken by a later one.
            for range in ranges.iter().rev() {
                self.latency.on_left(*range);
                for part in self.messages.unacked_in(*range).rev() {
                    self.transition(part, Transition::Ready(Return::Unassigned { no_ack: false }));
                }
                self.consumers.iter_mut().for_each(|all| all.note_settled(key, range.n));
            }
            self.consumers.iter_mut().for_each(|all| all.remove_from_ring(key));
        }
        self.consumers.take_if(|consumers| consumers.is_vacant());
        self.assign(now, fx);
        self.drop_excess(fx);
        self.expire(now, fx);
    }

    fn rejoin(
        &mut self,
        spec: ConsumerSpec,
        now: Timestamp,
        fx: &mut Effects,
    ) -> Result<(), BrokerError> {
        if let Some(consumers) = &mut self.consumers
            && let Some(key) = consumers.key(spec.id)
        {
            if consumers.get(key).is_some_and(|it| !it.is_cancelled()) {
                self.unassign(&[key]);
                self.groups.sessions_mut().into_iter().for_each(|it| it.repeat_notice(&spec));
                if let Some(consumers) = &mut self.consumers {
                    failover::unsuspend(consumers, key, spec.channel_credit);
                }
                return Ok(());
            }
            // Cancelled here, but its node missed the response: it is added again.
            consumers.note_settled(key, u32::MAX);
            self.consumers.take_if(|consumers| consumers.is_vacant());
        }
        self.consume(spec, now, fx)
    }

    /// Takes the ready part of `held` out of the queue as if the consumer had just taken it.
    fn adopt(&mut self, consumer: ConsumerId, resumed: Resumed<'_>) -> Vec<SeqRange> {
        let mut adopted = Vec::new();
        let may_adopt = self.replica.is_leader();
        for range in resumed.held.iter().filter(|_| may_adopt) {
            let reserved = self.claims.unreserve(*range);
            self.release_reserved(reserved);
            if self.has_groups() {
                self.unpark_held(*range);
            }
            while let Some(part) = self.messages.first_ready_in(*range) {
                self.transition(part, Transition::Outstanding(Taker::Claim));
                adopted.push(part);
            }
        }
        failover::restore(self.consumers.as_deref_mut(), consumer, &adopted, resumed);
        adopted
    }

    /// Enforces the TTL and length limits, which the wait for missing consumers may have suspended.
    fn enforce_suspended_limits(&mut self, now: Timestamp, fx: &mut Effects) {
        self.expire(now, fx);
        self.drop_excess(fx);
    }
}

/// Claims.
impl Queue {
    /// Replaces a holder's claim with the messages in `held`.
    #[doc(hidden)]
    pub fn claim(&mut self, holder: Holder, held: &[SeqRange], now: Timestamp, fx: &mut Effects) {
        if self.is_stream() || held.is_empty() && self.claims.is_empty() {
            return;
        }
        self.claims.set(holder, held);
        let consumers = self.consumers.as_deref();
        if consumers.is_some_and(|all| held.iter().any(|range| all.is_assigned_any(*range))) {
            self.unassign_all();
        }
        if self.replica.is_leader() {
            held.iter().for_each(|range| self.unpark_held(*range));
        }
        self.review_claims(now, fx);
    }

    /// Ends the claims of the holders that `is_over` selects, and requeues their messages. That
    /// does not count as a failed delivery.
    #[doc(hidden)]
    pub fn end_claims(
        &mut self,
        is_over: impl Fn(Holder) -> bool,
        now: Timestamp,
        fx: &mut Effects,
    ) {
        if !self.claims.is_empty() {
            self.claims.end(is_over);
            self.review_claims(now, fx);
        }
    }

    /// Forgets all claims at the end of an epoch, after which their holders report them again. The
    /// reserved messages stay so until then.
    #[doc(hidden)]
    pub fn forget_claims(&mut self) {
        self.claims.forget_holders();
    }

    /// Like [`Self::forget_claims`], and reserves all unacknowledged messages. Their holders have
    /// been detached, so no later hand-over may take them for this node's own deliveries.
    #[doc(hidden)]
    pub fn reserve_outstanding(&mut self) {
        self.forget_claims();
        for range in if self.is_stream() { Vec::new() } else { self.unacked_ranges() } {
            self.claims.reserve(range);
        }
    }

    /// Returns whether a client of `node` has a claim.
    #[doc(hidden)]
    #[must_use]
    pub fn has_claims(&self, node: u64) -> bool {
        self.claims.has(node)
    }

    /// Returns the ranges that are delivered and unacknowledged. First makes assigned but untaken
    /// messages ready again.
    pub fn unacked_ranges(&mut self) -> Vec<SeqRange> {
        self.unassign_all();
        if self.is_stream() { Vec::new() } else { self.messages.ranges(Level::unacked_ranges) }
    }

    /// Like [`Self::unacked_ranges`], without the messages that are only reserved.
    #[doc(hidden)]
    pub fn unreserved_ranges(&mut self) -> Vec<SeqRange> {
        let unacked = self.unacked_ranges();
        self.claims.without_reserved(unacked)
    }

    /// Ends the claims of a node on messages that it settles. Returns those that were reserved,
    /// which the caller must now settle.
    #[doc(hidden)]
    pub fn unclaim(&mut self, node: u64, range: SeqRange) -> Vec<SeqRange> {
        self.claims.unclaim(node, range)
    }

    /// Settles messages that a client of `node` holds without a delivery from this leader. A
    /// delivery of the same message to another client stays as it is.
    #[doc(hidden)]
    pub fn settle_claimed(&mut self, node: u64, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        let reserved = self.unclaim(node, settle.range);
        self.settle_from_earlier_leader(settle, fx);
        if !reserved.is_empty() {
            // They have used no consumer's prefetch.
            let (consumer, how) = (Some(ConsumerId::GET), settle.how);
            let parts = reserved.into_iter().map(|range| Settle { consumer, range, how });
            self.settle(&Vec::from_iter(parts), now, fx);
        }
    }

    /// Reserves the claimed messages that are ready. Call it before ready messages are assigned,
    /// expired or dropped.
    #[inline]
    pub(super) fn reserve_claimed(&mut self) {
        if !self.claims.is_empty() && self.replica.is_leader() {
            for range in self.claims.reserve_ready(&self.messages) {
                self.transition(range, Transition::Outstanding(Taker::Claim));
            }
        }
    }

    /// Makes the reservations match the claims, and serves the messages that this frees.
    fn review_claims(&mut self, now: Timestamp, fx: &mut Effects) {
        let unclaimed = self.claims.unreserve_unclaimed();
        self.release_reserved(unclaimed);
        self.expire(now, fx);
        self.assign(now, fx);
        self.drop_excess(fx);
    }

    /// Makes messages ready whose reservations have ended.
    fn release_reserved(&mut self, ranges: Vec<SeqRange>) {
        for range in ranges {
            // An operator or a length limit on dead letters may have removed some.
            for part in self.messages.unacked_in(range) {
                self.transition(part, Transition::Ready(Return::Unclaimed));
            }
        }
    }
}
