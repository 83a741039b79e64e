//! The role of a queue replica, and what it may do in that role.
//!
//! A follower changes only through [`Queue::apply_op`]. It serves no consumers, expires nothing,
//! enforces no limits and emits no ops.

use crate::ids::Seq;
#[cfg(doc)]
use crate::queue::Queue;
use crate::settings::QueueSettings;

/// The low bits of a position count messages; the bits above them count leader epochs.
const MESSAGE_BITS: u32 = Seq::INDEX_BITS - u16::BITS;

/// Whether other nodes may have consumers that the queue does not know yet. A greater value
/// restricts the queue more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerWait {
    /// All consumers are known.
    #[default]
    None,
    /// Some may be missing, so the queue is not deleted for being unused.
    KeepQueue,
    /// As `KeepQueue`, and no message is assigned, expired or dropped: a missing consumer may hold
    /// it, or may be the single active consumer.
    HoldDeliveries,
}

/// The replication role of one replica of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Replica {
    /// Whether this replica is the queue leader.
    is_leader: bool,
    /// Whether messages may be delivered, expired or dead-lettered. True only on a leader, and
    /// false while that leader cannot be sure that it still leads.
    delivery_enabled: bool,
    /// Whether this replica ever stepped down or paused. Clients may then still settle messages
    /// that were delivered before the interruption.
    was_interrupted: bool,
    /// Whether delivery has not been enabled since the last step-down or pause. The messages that
    /// consumers hold count as ready meanwhile.
    is_taking_over: bool,
    /// Whether the queue has other replicas. A stored chunk is then never extended, because a
    /// snapshot transfer may be reading it.
    is_replicated: bool,
    /// The dead letters of one call beyond which they are parked until their targets confirm,
    /// whatever the strategy; [`u8::MAX`] means any number.
    unparked_letters_max: u8,
    /// Whether other nodes may have consumers that are not known here yet.
    consumer_wait: ConsumerWait,
    /// The number of earlier leaders, whose positions no new message may get.
    n_earlier_leaders: u16,
    /// Whether an operator has paused deliveries. Messages still expire and are dead-lettered.
    is_paused: bool,
}

impl Replica {
    /// The state of a new queue: the leader and only replica.
    pub(super) const STANDALONE: Self = Self {
        is_leader: true,
        delivery_enabled: true,
        was_interrupted: false,
        is_taking_over: false,
        is_replicated: false,
        unparked_letters_max: u8::MAX,
        consumer_wait: ConsumerWait::None,
        n_earlier_leaders: 0,
        is_paused: false,
    };

    pub(super) fn is_leader(&self) -> bool {
        self.is_leader
    }

    pub(super) fn is_delivery_enabled(&self) -> bool {
        self.delivery_enabled
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether delivery is enabled and not paused.
    pub(super) fn may_deliver(&self) -> bool {
        self.delivery_enabled && !self.is_paused
    }

    pub(super) fn was_interrupted(&self) -> bool {
        self.was_interrupted
    }

    pub(super) fn is_replicated(&self) -> bool {
        self.is_replicated
    }

    pub(super) fn consumer_wait(&self) -> ConsumerWait {
        self.consumer_wait
    }

    /// Whether deliveries wait for consumers that may be missing.
    pub(super) fn holds_deliveries(&self) -> bool {
        self.consumer_wait == ConsumerWait::HoldDeliveries
    }

    /// Whether ready messages may be delivered or expire.
    pub(super) fn is_serving(&self) -> bool {
        self.delivery_enabled && !self.holds_deliveries()
    }

    /// Whether consumers that have yet to resume may hold ready messages. None expires or is
    /// dropped meanwhile, because those limits do not apply to unacknowledged messages.
    pub(super) fn awaits_holders(&self) -> bool {
        self.is_taking_over || self.holds_deliveries()
    }

    /// Whether all of the queue's consumers are known. A leader without a lease may have been
    /// replaced, and its successor may have consumers.
    pub(super) fn knows_consumers(&self) -> bool {
        self.delivery_enabled && self.consumer_wait == ConsumerWait::None
    }

    /// Whether dead letters are parked whatever the strategy. With replicas, the removal here could
    /// otherwise be replicated before the arrival at the target.
    pub(super) fn parks_dead_letters(&self) -> bool {
        self.is_replicated || self.unparked_letters_max == 0
    }

    /// Whether the confirms of persistent messages wait until their op is durable. They do in a
    /// replicated non-durable queue too, because a failover preserves only durable ops.
    pub(super) fn confirms_when_durable(&self, settings: &QueueSettings) -> bool {
        settings.durable || self.is_replicated
    }

    /// Returns the lowest position that a newly published message may get, in any priority.
    pub(super) fn min_position(&self) -> u64 {
        u64::from(self.n_earlier_leaders) << MESSAGE_BITS
    }

    /// Enables or disables delivery. On a follower it stays disabled.
    pub(super) fn set_delivery_enabled(&mut self, enabled: bool) {
        self.delivery_enabled = enabled && self.is_leader;
    }

    /// Ends a takeover once delivery is enabled, and returns whether it has ended now.
    pub(super) fn end_takeover(&mut self) -> bool {
        self.delivery_enabled && std::mem::take(&mut self.is_taking_over)
    }

    /// Disables delivery, after which the messages that consumers hold count as ready.
    pub(super) fn interrupt(&mut self) {
        (self.delivery_enabled, self.was_interrupted, self.is_taking_over) = (false, true, true);
    }

    pub(super) fn step_down(&mut self) {
        (self.is_leader, self.delivery_enabled) = (false, false);
    }

    /// Returns `false` if this replica was the leader already.
    pub(super) fn become_leader(&mut self) -> bool {
        !std::mem::replace(&mut self.is_leader, true)
    }

    /// Returns the state for an emptied queue, which keeps what the node has set.
    pub(super) fn emptied(&self) -> Self {
        let Self { unparked_letters_max, consumer_wait, is_paused, .. } = *self;
        Self { unparked_letters_max, consumer_wait, is_paused, ..Self::STANDALONE }
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub(super) fn set_replicated(&mut self, replicated: bool) {
        self.is_replicated = replicated;
    }

    pub(super) fn unparked_letters_max(&self) -> Option<u8> {
        (self.unparked_letters_max < u8::MAX).then_some(self.unparked_letters_max)
    }

    pub(super) fn limit_unparked_letters(&mut self, max: Option<u8>) {
        self.unparked_letters_max = max.unwrap_or(u8::MAX);
    }

    /// Returns the previous value.
    pub(super) fn replace_consumer_wait(&mut self, wait: ConsumerWait) -> ConsumerWait {
        std::mem::replace(&mut self.consumer_wait, wait)
    }

    pub(super) fn set_earlier_leaders(&mut self, n: u64) {
        self.n_earlier_leaders = u16::try_from(n).unwrap_or(u16::MAX);
    }
}
