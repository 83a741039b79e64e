//! Leader and follower roles of a queue replica, and the transitions between them.
//!
//! A follower changes only through [`Queue::apply_op`]. It serves no consumers, expires nothing,
//! enforces no limits and emits no ops.

use super::features::throttle::LetterFlow;
use super::storage::level::Level;
use super::storage::ops::{LogMode, OpIndex, Visibility};
use super::{Effects, Queue};
use crate::ids::Seq;
use crate::queue::stats::Amount;
use crate::time::Timestamp;

/// The low bits of a position count messages; the bits above them count leader epochs.
const MESSAGE_BITS: u32 = Seq::INDEX_BITS - u16::BITS;

/// The replication role of one replica of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaState {
    /// Whether this replica is the queue leader.
    pub(super) is_leader: bool,
    /// Whether messages may be delivered, expired or dead-lettered. True only on a leader, and
    /// false while that leader cannot be sure that it still leads.
    pub(super) delivery_enabled: bool,
    /// Whether this replica ever stepped down or paused. Clients may then still settle messages
    /// that were delivered before the interruption.
    pub(super) was_interrupted: bool,
    /// Whether delivery has not been enabled since the last step-down or pause. The messages that
    /// consumers hold count as ready meanwhile.
    pub(super) is_taking_over: bool,
    /// Whether the queue has other replicas. A stored chunk is then never extended, because a
    /// snapshot transfer may be reading it.
    pub(super) is_replicated: bool,
    /// Whether dead letters are parked until their targets confirm, whatever the strategy.
    pub(super) always_parks_dead_letters: bool,
    /// Whether a disk alarm holds back letters.
    pub(super) letter_flow: LetterFlow,
    /// Whether delivery waits until expired messages at the head are dead-lettered.
    pub(super) head_waits: bool,
}

impl ReplicaState {
    /// The state of a new queue: the leader and only replica.
    pub(super) const STANDALONE: Self = Self {
        is_leader: true,
        delivery_enabled: true,
        was_interrupted: false,
        is_taking_over: false,
        is_replicated: false,
        always_parks_dead_letters: false,
        letter_flow: LetterFlow::Free,
        head_waits: false,
    };
}

impl Queue {
    /// Whether this replica is the leader, which accepts publishes, serves consumers and emits ops.
    /// The only replica of a queue always is.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.replica.is_leader
    }

    /// Returns the value from [`Queue::set_delivery_enabled`], or `false` after a pause or
    /// step-down.
    #[must_use]
    pub fn is_delivery_enabled(&self) -> bool {
        self.replica.delivery_enabled
    }

    /// Becomes a follower. Unacknowledged messages become ready, and consumers are not served until
    /// they move to the new leader. Pending publishes are nacked, although their messages may
    /// survive.
    pub fn step_down(&mut self, fx: &mut Effects) {
        self.replica.is_leader = false;
        self.replica.delivery_enabled = false;
        if let Some(log) = &mut self.log {
            log.refuse_all(fx);
        }
        self.requeue_all();
    }

    /// Pauses delivery while the queue is leaderless and no other replica could take over.
    /// Unacknowledged messages become ready, and nothing is delivered until
    /// [`Queue::set_delivery_enabled`]. Publisher confirms continue.
    pub fn pause(&mut self) {
        self.replica.delivery_enabled = false;
        self.requeue_all();
    }

    /// Makes all assigned and unacknowledged messages ready.
    fn requeue_all(&mut self) {
        (self.replica.was_interrupted, self.replica.is_taking_over) = (true, true);
        self.unassign_all();
        if let Some(mut consumers) = self.consumers.take() {
            // Otherwise a redelivered message would count twice against the consumer's prefetch,
            // but be settled only once.
            consumers.clear_unacked();
            self.restore_consumers(consumers);
        }
        let again = !self.is_stream();
        let ready = self.levels.iter_mut().map(|level| level.requeue_all(again));
        self.ready = ready.fold(Amount::default(), |sum, part| sum + part);
        (self.unacked, self.in_flight) = (Amount::default(), Amount::default());
        self.unsettled_gets = 0;
        self.claims.iter_mut().for_each(|claims| claims.forget_reserved());
        self.requeue_order = None;
        self.groups.iter_mut().for_each(|groups| groups.forget_look_ahead());
        self.rebuild_parked();
    }

    /// Discards all messages and becomes a follower. Consumers stay until they move to the new
    /// leader.
    pub fn reset(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let (vhost, name) = (self.vhost.clone(), self.name.clone());
        let empty = Self::create(self.id, vhost, name, self.settings.clone(), now);
        let before = std::mem::replace(self, empty);
        (self.consumers, self.stats) = (before.consumers, before.stats);
        (self.format, self.has_released_ops) = (before.format, before.has_released_ops);
        (self.last_used, self.groups) = (before.last_used, before.groups);
        self.replica.always_parks_dead_letters = before.replica.always_parks_dead_letters;
        self.throttle_letters(before.replica.letter_flow != LetterFlow::Free);
        if let Some((own, before)) = self.dedup.as_mut().zip(before.dedup) {
            own.key_source = before.key_source;
        }
        (self.consumer_wait, self.consumer_left) = (before.consumer_wait, before.consumer_left);
        self.claims = before.claims;
        self.set_log(log, now, fx);
        self.step_down(fx);
    }

    /// Becomes the leader, continuing the log after op `last`. All stored messages are marked as
    /// delivered before. Nothing is delivered or dropped until [`Queue::set_delivery_enabled`].
    pub fn become_leader(&mut self, last: OpIndex, now: Timestamp, fx: &mut Effects) {
        self.skip_op(last);
        if self.replica.is_leader {
            return;
        }
        self.replica.is_leader = true;
        if !self.is_stream() {
            self.levels.iter_mut().for_each(Level::mark_all_redelivered);
        }
        self.last_used = now;
        self.remember_last_replicated(fx);
        self.park_undelayed(now, fx);
        self.truncate(now, fx);
    }

    /// Moves new messages to positions that none of the `n` earlier leaders used. Those leaders may
    /// have delivered messages that were lost with them, and clients may still settle these
    /// positions. Streams are exempt.
    pub fn skip_earlier_epochs(&mut self, n: u64) {
        if !self.is_stream() {
            self.n_earlier_leaders = u16::try_from(n).unwrap_or(u16::MAX);
        }
    }

    /// Returns the lowest position that a newly published message may get, in any priority.
    pub(super) fn min_position(&self) -> u64 {
        u64::from(self.n_earlier_leaders) << MESSAGE_BITS
    }

    /// Makes all assigned but untaken messages ready again, because they must no longer be
    /// delivered.
    pub fn unassign_all(&mut self) {
        let Some(mut consumers) = self.consumers.take() else { return };
        let ids: Vec<_> = consumers.iter().map(|(consumer, _)| consumer.spec.id).collect();
        let keys: Vec<_> = ids.into_iter().filter_map(|id| consumers.key(id)).collect();
        self.unassign(&mut consumers, &keys);
        keys.into_iter().for_each(|key| consumers.add_to_ring(key));
        self.restore_consumers(consumers);
    }

    /// Sets whether the queue has other replicas. If so, messages are delivered only once
    /// replicated, and stored chunks are never extended, because a snapshot transfer may be
    /// reading them.
    pub fn set_replicated(&mut self, replicated: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.is_replicated = replicated;
        if replicated {
            // From here on ops go to the replication log, so earlier record locations do not apply.
            self.forget_commit_records();
            self.levels.iter_mut().for_each(Level::make_persistent);
        }
        let visibility = if replicated || self.is_stream() {
            Visibility::WhenVisible
        } else {
            Visibility::AtOnce
        };
        let Some(log) = &mut self.log else { return };
        log.set_visibility(visibility);
        if visibility == Visibility::AtOnce {
            self.mark_visible(OpIndex(u64::MAX), now, fx);
        }
    }

    /// Returns a lower bound for the ops that published the live messages; 0 if unknown.
    #[must_use]
    pub fn oldest_op(&self) -> OpIndex {
        let oldest = self.levels.iter().filter_map(Level::oldest_op).min();
        OpIndex(oldest.unwrap_or_else(|| self.last_op().unwrap_or_default().0 + 1))
    }
}
