//! A copy that does not lead: it holds what the ops made of it and does nothing by itself. No consumer is served, nothing
//! expires, no limit is enforced, no op is emitted; [`Queue::apply`] is the one way in which it changes.

use super::storage::level::Level;
use super::storage::ops::{LogMode, OpIndex, Visibility};
use super::{Effects, Queue};
use crate::ids::Seq;
use crate::queue::stats::Amount;
use crate::time::Timestamp;

/// Bits of a position that count messages; those above count leaders.
const MESSAGE_BITS: u32 = 40;

/// The last leader that is counted.
const LEADER_MAX: u64 = (1 << (Seq::INDEX_BITS - MESSAGE_BITS)) - 1;

/// The replication role of one replica of a queue. The node sets it; the queue only reads it.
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
    /// Whether the queue has other replicas. A stored chunk is then never rewritten, because a
    /// snapshot transfer may be reading it.
    pub(super) is_replicated: bool,
    /// Whether dead letters are parked until their targets confirm, whatever the strategy.
    pub(super) always_parks_dead_letters: bool,
}

impl ReplicaState {
    /// The state of a new queue: the leader and only replica.
    pub(super) const STANDALONE: Self = Self {
        is_leader: true,
        delivery_enabled: true,
        was_interrupted: false,
        is_replicated: false,
        always_parks_dead_letters: false,
    };
}

impl Queue {
    /// Whether this copy leads: it takes publishes, serves consumers and emits ops. A queue with one copy always does.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.replica.is_leader
    }

    /// What [`Queue::set_delivery_enabled`] has said, unless it has rested or stood down since.
    #[must_use]
    pub fn is_delivery_enabled(&self) -> bool {
        self.replica.delivery_enabled
    }

    /// Stops leading. What consumers have is ready again, and they are served no more until they are taken elsewhere;
    /// publishers that still wait for an answer are told no: what they published may be there or not.
    pub fn step_down(&mut self, fx: &mut Effects) {
        self.replica.is_leader = false;
        self.replica.delivery_enabled = false;
        if let Some(log) = &mut self.log {
            log.refuse_all(fx);
        }
        self.requeue_all();
    }

    /// Nobody leads for a while, and no other copy could: what consumers have is ready again, and nothing is delivered until
    /// [`Queue::set_delivery_enabled`] says so. Publishers are answered as before.
    pub fn pause(&mut self) {
        self.replica.delivery_enabled = false;
        self.requeue_all();
    }

    /// Makes everything ready again that anybody has.
    fn requeue_all(&mut self) {
        self.replica.was_interrupted = true;
        self.unassign_all();
        if let Some(mut consumers) = self.consumers.take() {
            // Or one that is handed a message again would have it twice, and settle it once.
            consumers.clear_unacked();
            self.restore_consumers(consumers);
        }
        let again = !self.is_stream();
        let ready = self.levels.iter_mut().map(|level| level.requeue_all(again));
        self.ready = ready.fold(Amount::default(), |sum, part| sum + part);
        (self.unacked, self.in_flight) = (Amount::default(), Amount::default());
        self.unsettled_gets = 0;
        self.requeue_order = None;
        self.rebuild_parked();
    }

    /// Holds nothing any more, and does not lead. Its consumers stay until they are taken elsewhere.
    pub fn reset(&mut self, log: LogMode, now: Timestamp, fx: &mut Effects) {
        let (vhost, name) = (self.vhost.clone(), self.name.clone());
        let empty = Self::new(self.id, vhost, name, self.settings.clone(), now);
        let before = std::mem::replace(self, empty);
        (self.consumers, self.stats) = (before.consumers, before.stats);
        self.last_used = before.last_used;
        self.replica.always_parks_dead_letters = before.replica.always_parks_dead_letters;
        (self.consumer_wait, self.consumer_left) = (before.consumer_wait, before.consumer_left);
        self.set_log(log, now, fx);
        self.step_down(fx);
    }

    /// Begins to lead, with the op after `last` as its next one. All that is here is taken for delivered before. Nothing is
    /// delivered until [`Queue::set_delivery_enabled`] says so.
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
        self.truncate(now, fx);
        self.drop_excess(fx);
    }

    /// Leads after `n` others, who may have delivered what was lost with them. Clients still settle that, so what is published
    /// from now on gets positions that nothing has had.
    pub fn skip_earlier_epochs(&mut self, n: u64) {
        if !self.is_stream() {
            self.min_position = n.min(LEADER_MAX) << MESSAGE_BITS;
        }
    }

    /// Takes back what consumers have assigned and did not take yet: it must not be delivered any more.
    pub fn unassign_all(&mut self) {
        let Some(mut consumers) = self.consumers.take() else { return };
        let ids: Vec<_> = consumers.iter().map(|(consumer, _)| consumer.spec.id).collect();
        let keys: Vec<_> = ids.into_iter().filter_map(|id| consumers.key(id)).collect();
        self.unassign(&mut consumers, &keys);
        keys.into_iter().for_each(|key| consumers.add_to_ring(key));
        self.restore_consumers(consumers);
    }

    /// Whether there are other copies: they have to know a message before it is delivered, and a chunk that is written stays
    /// as it is, since it may be on its way to one of them.
    pub fn set_replicated(&mut self, replicated: bool, now: Timestamp, fx: &mut Effects) {
        self.replica.is_replicated = replicated;
        if replicated {
            // The records of a copy are another matter.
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

    /// No message that an op before this one published is here; 0 if that is not known.
    #[must_use]
    pub fn oldest_op(&self) -> OpIndex {
        let oldest = self.levels.iter().filter_map(Level::oldest_op).min();
        OpIndex(oldest.unwrap_or_else(|| self.last_op().unwrap_or_default().0 + 1))
    }
}
