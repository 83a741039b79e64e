//! [`Message`]: what clients know of one message, and of its [`Fate`] in each queue.

use super::{Actor, Outcome, Target};

/// A message as its client sends it.
#[derive(Clone, Copy)]
pub(crate) struct Publication {
    pub(crate) publisher: Actor,
    pub(crate) target: Target,
    pub(crate) is_persistent: bool,
    /// Its own TTL.
    pub(crate) ttl_ms: Option<u64>,
    /// The time for which it is scheduled.
    pub(crate) due_at: Option<u64>,
    /// Whether it has the headers of earlier deaths, which are part of its deduplication key.
    pub(crate) is_retry: bool,
}

pub(super) struct Message {
    pub(super) sent: Publication,
    pub(super) sent_at: u64,
    pub(super) outcome: Outcome,
    /// Its publishes without an answer. A repeat can have none although `outcome` is final.
    pub(super) n_unanswered: u32,
    /// Whether a client has published it again after its confirm.
    pub(super) is_repeated: bool,
    /// Whether a later publisher has sent it too, so that the earlier one's entry may be refused.
    pub(super) is_resent: bool,
    /// Whether a publish of it was unanswered while a queue that it may reach had been unavailable
    /// for a minute.
    pub(super) may_time_out: bool,
    /// Whether its commit may have failed after passing its check, so that the outcome is unknown.
    pub(super) may_fail_after_check: bool,
    /// Whether a fault may have interrupted a move of it, whose drop is then counted again.
    pub(super) may_be_recounted: bool,
    /// Its fate in each queue.
    pub(super) fates: Vec<Fate>,
}

/// The way by which a message can reach a queue.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Arrival {
    #[default]
    Never,
    Published,
    /// Through an exchange that routes it after its confirm.
    Delayed,
    /// As a dead letter of the previous queue.
    DeadLettered,
}

/// The fate of one message in one queue.
#[derive(Clone, Default)]
pub(super) struct Fate {
    pub(super) arrival: Arrival,
    /// Whether a confirm promises that the queue has it.
    pub(super) is_promised: bool,
    /// Whether it was promised to a queue that is deleted, which must then have counted it.
    pub(super) was_promised: bool,
    /// Whether the queue may have been missing at some time since the publish.
    pub(super) may_lack_queue: bool,
    /// The last time at which it may have gone with the queue, or with the queue's memory.
    pub(super) gone_at: Option<u64>,
    /// Whether it may be enqueued a second time.
    pub(super) may_repeat: bool,
    /// Whether its one copy may reach the next queue twice.
    pub(super) may_leave_twice: bool,
    /// Whether a change to a quorum queue has made it persistent.
    pub(super) is_converted: bool,
    /// Whether a purge may have removed it, and whether that purge may not have counted it.
    pub(super) may_be_purged: bool,
    pub(super) may_be_uncounted: bool,
    /// The time of its first delivery.
    pub(super) delivered_at: Option<u64>,
    /// For a delivered message of a delayed exchange: whether a crash may have undone its release,
    /// and whether its route has been in doubt since the delivery.
    pub(super) may_be_released_again: bool,
    pub(super) has_lost_route: bool,
    /// Whether it was delivered without `redelivered`.
    pub(super) is_delivered_as_new: bool,
    /// The delivery that a client has not settled yet.
    pub(super) hold: Option<Hold>,
    /// The delivery that a client has acked, until the next one.
    pub(super) acked: Option<Hold>,
    /// The delivery whose ack is in a transaction, until the next one.
    pub(super) staged: Option<Hold>,
    /// The commits with an ack of it that have no answer, and whether one has failed since its last
    /// delivery.
    pub(super) n_open_commits: u32,
    pub(super) has_failed_commit: bool,
    /// The requeues that its consumers have asked for, and its other returns to the queue.
    pub(super) n_requeues: u32,
    pub(super) n_returns: u32,
    pub(super) is_acked: bool,
    pub(super) is_rejected: bool,
    /// Whether it has come out of the dead-letter queue.
    pub(super) is_dead: bool,
    /// The time at which it first did so without `redelivered`.
    pub(super) dead_as_new_at: Option<u64>,
    pub(super) n_deliveries: u32,
    /// Whether a consumer has annotated it, and whether one has rejected it without doing so.
    pub(super) is_annotated: bool,
    pub(super) is_rejected_bare: bool,
    /// The first delivery, if it was requeued with a delay, and the end of that delay.
    pub(super) delayed: Option<(Hold, u64)>,
}

/// A delivery to a client.
#[derive(Clone, Copy)]
pub(crate) struct Hold {
    pub(crate) since: u64,
    /// `None` for a `basic.get`, and once the consumer has ended.
    pub(crate) consumer: Option<Actor>,
}

impl Message {
    /// Checks that no queue has shown a message of a transaction that was rolled back.
    pub(super) fn check_is_not_withdrawn(&self, number: usize) {
        let is_withdrawn = self.outcome == Outcome::RolledBack;
        assert!(!is_withdrawn || !self.was_seen(), "D5: {number} was rolled back");
    }

    /// Returns whether any queue has delivered it.
    pub(super) fn was_seen(&self) -> bool {
        self.fates.iter().any(|fate| fate.delivered_at.is_some() || fate.is_dead)
    }

    pub(super) fn may_reach(&self, queue: usize) -> bool {
        self.fates[queue].arrival != Arrival::Never
    }

    /// Returns whether a queue must keep it in the order of its publisher's messages.
    pub(super) fn is_ordered(&self, queue: usize) -> bool {
        self.fates[queue].arrival == Arrival::Published && self.sent.due_at.is_none()
    }
}

impl Fate {
    /// Returns whether the broker moves the message to the queue.
    pub(super) fn is_moved(&self) -> bool {
        matches!(self.arrival, Arrival::Delayed | Arrival::DeadLettered)
    }

    /// Returns whether a delivery or a dead letter shows that it had arrived before `time`.
    pub(super) fn was_seen_before(&self, time: u64) -> bool {
        [self.delivered_at, self.dead_as_new_at].into_iter().flatten().any(|at| at < time)
    }

    /// Returns whether a client may have taken the message out of the broker.
    pub(super) fn has_ended(&self) -> bool {
        self.is_acked || self.is_dead || self.n_open_commits > 0
    }
}

impl Hold {
    /// Returns whether the queue must still regard the delivery as unacknowledged.
    pub(super) fn is_kept(self, disturbed_until: u64) -> bool {
        disturbed_until < self.since
    }
}
