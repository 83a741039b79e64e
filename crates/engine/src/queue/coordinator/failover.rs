//! Leader changes, and the consumers and claims of clients on other nodes.

use super::Queue;
use crate::error::BrokerError;
use crate::ids::{ConsumerId, SeqRange};
use crate::queue::Settle;
use crate::queue::delivery::consumers::ConsumerSpec;
use crate::queue::delivery::deliverer::Deliverer::{Stream, Work};
use crate::queue::delivery::failover;
use crate::queue::delivery::failover::{ConsumerWait, Resumed};
use crate::queue::delivery::work::WorkDelivery;
use crate::queue::delivery::work::claims::Holder;
use crate::queue::effects::Effects;
use crate::queue::storage::level::Level;
use crate::queue::storage::ops::{LogMode, OpIndex, Visibility};
use crate::time::Timestamp;

/// Roles.
impl Queue {
    /// Whether this replica is the leader, which accepts publishes, serves consumers and emits ops.
    /// The only replica of a queue always is.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.log.replica.is_leader()
    }

    /// Whether the queue has other replicas.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        self.log.replica.is_replicated()
    }

    /// Returns the value from [`Queue::set_delivery_enabled`], or `false` after a pause or
    /// step-down.
    #[must_use]
    pub fn is_delivery_enabled(&self) -> bool {
        self.log.replica.is_delivery_enabled()
    }

    /// Enables or disables delivery and expiry. Both must be disabled on a follower, and on a
    /// leader that is not sure that it still leads.
    pub fn set_delivery_enabled(&mut self, enabled: bool, now: Timestamp, fx: &mut Effects) {
        self.log.replica.set_delivery_enabled(enabled);
        match &mut self.delivery {
            Work(work) => work.catch_up(&mut self.log, now, fx),
            Stream(stream) => {
                stream.with_work(|work| work.catch_up(&mut self.log, now, fx));
                stream.review_all_groups(&mut self.log, now, fx);
                stream.wake_all(&mut self.log, fx);
            }
        }
        if self.log.replica.end_takeover() {
            self.delivery.with_work(|work| work.drop_excess(&mut self.log, fx));
        }
    }

    /// Becomes a follower. Unacknowledged messages become ready, and consumers are not served until
    /// they move to the new leader. Pending publishes are nacked, although their messages may
    /// survive.
    pub fn step_down(&mut self, fx: &mut Effects) {
        self.log.replica.step_down();
        if let Stream(stream) = &mut self.delivery {
            stream.step_down();
        }
        self.log.ops.refuse_all(fx);
        self.pause();
        // The next leader sends the letters again, and a follower must ignore their answers.
        self.log.parked.rebuild(&self.log.messages);
    }

    /// Pauses delivery while the queue is leaderless and no other replica could take over.
    /// Unacknowledged messages become ready, and nothing is delivered until
    /// [`Queue::set_delivery_enabled`]. Publisher confirms continue. Letters stay in flight,
    /// because their answers still arrive, and no target would recognise the repeat of one without
    /// an id.
    pub fn pause(&mut self) {
        self.log.replica.interrupt();
        self.unassign_all();
        self.delivery.end_term();
        self.log.requeue_all();
    }

    /// Discards all messages and becomes a follower. Consumers stay until they move to the new
    /// leader.
    pub fn reset(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        self.log.clear();
        // A leader would serve its consumers from an index of the discarded messages.
        self.log.replica.step_down();
        self.delivery.reset(&self.log, now);
        self.set_log(log, now, fx);
        self.step_down(fx);
    }

    /// Becomes the leader, continuing the log after op `last`. All stored messages are marked as
    /// delivered before. Nothing is delivered or dropped until [`Queue::set_delivery_enabled`].
    pub fn become_leader(&mut self, last: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.log.skip_op(last);
        if !self.log.replica.become_leader() {
            return;
        }
        self.last_used.advance(now);
        self.log.review_backlog();
        let keys = self
            .log
            .tables
            .window_mut()
            .and_then(|seen| seen.take_unremembered(&self.log.identity.name));
        self.log.emit_all(keys, fx, &mut self.delivery);
        match &mut self.delivery {
            Work(work) => work.take_over(&mut self.log, now, fx),
            Stream(stream) => {
                stream.with_work(|work| work.park_undelayed(&mut self.log, now, fx));
                stream.take_over(&mut self.log, now, fx);
            }
        }
    }

    /// Moves new messages to positions that none of the `n` earlier leaders used. Those leaders may
    /// have delivered messages that were lost with them, and clients may still settle these
    /// positions. Streams are exempt.
    pub fn skip_earlier_epochs(&mut self, n: u64) {
        if !self.is_stream() {
            self.log.replica.set_earlier_leaders(n);
        }
    }

    /// Sets whether the queue has other replicas. If so, messages are delivered only once
    /// replicated, and stored chunks are never extended, because a snapshot transfer may be
    /// reading them.
    pub fn set_replicated(&mut self, replicated: bool, now: Timestamp, fx: &mut Effects) {
        self.log.replica.set_replicated(replicated);
        if replicated {
            // From here on ops go to the replication log, so earlier record locations do not apply.
            self.log.forget_commit_records();
            self.log.ops.make_persistent(&mut self.log.messages);
        }
        let visibility = if replicated || self.log.delivers_when_durable() {
            Visibility::WhenVisible
        } else {
            Visibility::AtOnce
        };
        self.log.ops.set_visibility(visibility);
        if visibility == Visibility::AtOnce {
            self.mark_visible(OpIndex(u64::MAX), now, fx);
        }
    }
}

/// Consumers on other nodes.
impl Queue {
    /// Sets whether consumers may be missing. A deletion that had to wait is requested now.
    pub fn set_consumer_wait(&mut self, wait: ConsumerWait, now: Timestamp, fx: &mut Effects) {
        let mut has_changed = self.log.replica.replace_consumer_wait(wait) != wait;
        if wait == ConsumerWait::None {
            match &mut self.delivery {
                Work(work) => has_changed |= work.end_owner_wait(),
                Stream(stream) => stream.end_member_wait(&mut self.log, now, fx),
            }
        }
        if has_changed {
            // Clients that the outage kept away get the whole of `x-expires` to come back.
            self.last_used.advance(now);
            if let Stream(stream) = &mut self.delivery {
                stream.wake_all(&mut self.log, fx);
            }
            self.delivery.with_work(|work| work.review_consumer_wait(&mut self.log, now, fx));
        }
    }

    /// Returns whether consumers may be missing.
    #[must_use]
    pub fn consumer_wait(&self) -> ConsumerWait {
        self.log.replica.consumer_wait()
    }

    /// Returns the consumer that the next leader is to make the single active one. While deliveries
    /// are held, the first consumer to resume only stands in for one that may be missing.
    #[must_use]
    pub fn established_active_consumer(&self) -> Option<ConsumerId> {
        failover::established_active(self.delivery.consumers()?, &self.log.replica)
    }

    /// Removes all consumers without notifying them, and returns their specs so that they can
    /// resume on the new queue leader. A stream consumer's spec starts at its current offset.
    /// Unacknowledged messages are not requeued here.
    pub fn detach_consumers(&mut self) -> Vec<ConsumerSpec> {
        self.log.replica.replace_consumer_wait(ConsumerWait::None);
        self.unassign_all();
        let mut specs = Vec::from_iter(self.consumers().map(|view| view.spec.clone()));
        if let Stream(stream) = &self.delivery {
            specs.iter_mut().for_each(|spec| stream.write_position(spec));
        }
        self.delivery.with_work(WorkDelivery::cancel_auto_delete);
        self.delivery.forget_consumers(&self.log);
        specs
    }

    /// Stops serving a consumer until [`Self::resume`]. Unknown consumers are ignored.
    pub fn suspend(&mut self, consumer: ConsumerId, now: Timestamp, fx: &mut Effects) {
        match &mut self.delivery {
            Work(work) => work.suspend(&mut self.log, consumer, now, fx),
            Stream(stream) => stream.suspend(&mut self.log, consumer, now, fx),
        }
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
        match &mut self.delivery {
            Work(work) => work.resume(&mut self.log, spec, resumed, now, fx),
            Stream(stream) => stream.resume(&mut self.log, spec, resumed, now, fx),
        }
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
        match &mut self.delivery {
            Work(work) => work.release_taken(&mut self.log, consumer, ranges, now, fx),
            Stream(stream) => stream.release_taken(&mut self.log, consumer, ranges, now, fx),
        }
    }

    /// Whether a consumer on a different channel from `consumer` is waiting for messages.
    #[must_use]
    pub fn is_wanted_by_other_channel(&self, consumer: ConsumerId) -> bool {
        match &self.delivery {
            Work(work) => work.is_wanted_by_other_channel(consumer),
            Stream(_) => false,
        }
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
        match &mut self.delivery {
            Work(work) => work.return_undelivered(&mut self.log, consumer, ranges, now, fx),
            Stream(stream) => stream.return_undelivered(&mut self.log, consumer, ranges, now, fx),
        }
    }
}

#[doc(hidden)]
impl Queue {
    /// Grants no session until all consumers are [known](Self::set_consumer_wait), because those of
    /// an earlier leader may own any session.
    pub fn await_session_owners(&mut self) {
        if let Work(work) = &mut self.delivery {
            work.await_session_owners();
        }
    }

    /// Serves no member of a group until all consumers are [known](Self::set_consumer_wait),
    /// because one of an earlier leader may hold the turn.
    pub fn await_group_members(&mut self) {
        if let Stream(stream) = &mut self.delivery {
            stream.await_group_members();
        }
    }

    /// Returns the unsettled deliveries of the members whose acks advance a stored offset. They
    /// must resume with these.
    #[must_use]
    pub fn held_by_members(&self) -> Vec<(ConsumerId, Vec<SeqRange>)> {
        match &self.delivery {
            Work(_) => Vec::new(),
            Stream(stream) => stream.held_by_members(),
        }
    }

    /// Returns the cancelled members of groups that keep their turn until they have settled their
    /// deliveries. Each must [resume](Self::resume) at a new leader, and be cancelled again.
    #[must_use]
    pub fn leaving_members(&self) -> Vec<ConsumerSpec> {
        match &self.delivery {
            Work(_) => Vec::new(),
            Stream(stream) => stream.leaving_members(),
        }
    }
}

/// Claims. A stream has none, because its consumers do not compete for messages.
impl Queue {
    /// Replaces a holder's claim with the messages in `held`.
    #[doc(hidden)]
    pub fn claim(&mut self, holder: Holder, held: &[SeqRange], now: Timestamp, fx: &mut Effects) {
        if let Work(work) = &mut self.delivery {
            work.claim(&mut self.log, holder, held, now, fx);
        }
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
        if let Work(work) = &mut self.delivery {
            work.end_claims(&mut self.log, is_over, now, fx);
        }
    }

    /// Forgets all claims at the end of an epoch, after which their holders report them again. The
    /// reserved messages stay so until then.
    #[doc(hidden)]
    pub fn forget_claims(&mut self) {
        if let Work(work) = &mut self.delivery {
            work.forget_claims();
        }
    }

    /// Like [`Self::forget_claims`], and reserves all unacknowledged messages. Their holders have
    /// been detached, so no later hand-over may take them for this node's own deliveries.
    #[doc(hidden)]
    pub fn reserve_outstanding(&mut self) {
        if let Work(work) = &mut self.delivery {
            work.reserve_outstanding(&mut self.log);
        }
    }

    /// Returns whether a client of `node` has a claim.
    #[doc(hidden)]
    #[must_use]
    pub fn has_claims(&self, node: u64) -> bool {
        match &self.delivery {
            Work(work) => work.has_claims(node),
            Stream(_) => false,
        }
    }

    /// Returns the ranges that are delivered and unacknowledged. First makes assigned but untaken
    /// messages ready again.
    pub fn unacked_ranges(&mut self) -> Vec<SeqRange> {
        self.unassign_all();
        if self.is_stream() { Vec::new() } else { self.log.messages.ranges(Level::unacked_ranges) }
    }

    /// Like [`Self::unacked_ranges`], without the messages that are only reserved.
    #[doc(hidden)]
    pub fn unreserved_ranges(&mut self) -> Vec<SeqRange> {
        let unacked = self.unacked_ranges();
        match &mut self.delivery {
            Work(work) => work.without_reserved(unacked),
            Stream(_) => unacked,
        }
    }

    /// Ends the claims of a node on messages that it settles. Returns those that were reserved,
    /// which the caller must now settle.
    #[doc(hidden)]
    pub fn unclaim(&mut self, node: u64, range: SeqRange) -> Vec<SeqRange> {
        match &mut self.delivery {
            Work(work) => work.unclaim(node, range),
            Stream(_) => Vec::new(),
        }
    }

    /// Settles messages that a client of `node` holds without a delivery from this leader. A
    /// delivery of the same message to another client stays as it is.
    #[doc(hidden)]
    pub fn settle_claimed(&mut self, node: u64, settle: &Settle, now: Timestamp, fx: &mut Effects) {
        match &mut self.delivery {
            Work(work) => work.settle_claimed(&mut self.log, node, settle, now, fx),
            Stream(stream) => stream.settle_adopted_reads(settle),
        }
    }
}
