//! Tells a follower that waits in line from one that has stopped.
//!
//! All queues share one connection to a peer, and one writer on it. A burst on many queues delays
//! the last of them by seconds, while the peer answers the others. Resending then adds to the
//! backlog, and so does a removal from the ISR. A follower's timeouts therefore do not run while
//! its node is seen to work through a delay that explains the wait.
//!
//! Only the timing of resends and ISR changes depends on this module; rules R8 to R11 keep them
//! safe.

use super::messages::ReplicaMessage;
use super::progress::{ISR_LAG_MS, Progress, RESEND_AFTER_MS};
use super::replica::{Replica, Role};
use crate::ids::NodeId;
use leveret_model::Timestamp;

/// The shortest delay that counts as a backlog, in milliseconds.
const DELAY_MIN_MS: u64 = 64;

/// The number of classes of delays. Each begins at twice the delay of the one before.
const N_CLASSES: usize = 8;

/// A delay explains waits of up to this multiple of its class. A replica that has stopped on a busy
/// node soon waits longer than the others do.
const WAIT_FACTOR: u64 = 4;

/// The longest wait that any backlog explains, in milliseconds.
pub const BACKLOG_WAIT_MAX_MS: u64 = (WAIT_FACTOR * DELAY_MIN_MS) << (N_CLASSES - 1);

/// The resend timeout from the last sign of a backlog, in milliseconds. A message that was dropped
/// is resent in time to prevent a removal from the ISR.
const RESEND_AFTER_BACKLOG_MS: u64 = ISR_LAG_MS / 2;

/// How late a leader's timer must be to show that the leader was not running, in milliseconds.
const LATE_MIN_MS: u64 = 250;

/// The response that a leader waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The ack of the entries' arrival.
    Receipt,
    /// The ack of their fsync. A delay of these acks explains a late receipt too, but not the other
    /// way round: a node with a stalled disk goes on receiving.
    Fsync,
}

/// The recent delays in the work of one peer, over all queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    receipts: Delays,
    fsyncs: Delays,
}

/// For each class of delays, when one was last seen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Delays([Timestamp; N_CLASSES]);

impl Backlog {
    /// Records that the peer is at work, and that its responses take `delay_ms`.
    pub fn note(&mut self, awaited: Awaited, delay_ms: u64, now: Timestamp) {
        let Some(class) = (delay_ms / DELAY_MIN_MS).checked_ilog2() else { return };
        let class = (class as usize).min(N_CLASSES - 1);
        self.receipts.note(class, now);
        if awaited == Awaited::Fsync {
            self.fsyncs.note(class, now);
        }
    }

    /// Adds the delays that `other` has recorded.
    pub fn merge(&mut self, other: &Self) {
        for class in 0..N_CLASSES {
            self.receipts.note(class, other.receipts.0[class]);
            self.fsyncs.note(class, other.fsyncs.0[class]);
        }
    }

    /// Returns the time up to which the backlog explains a wait that began at `since`.
    fn explains_until(&self, awaited: Awaited, since: Timestamp) -> Timestamp {
        let Delays(seen) = match awaited {
            Awaited::Receipt => &self.receipts,
            Awaited::Fsync => &self.fsyncs,
        };
        let explained = |class: usize| {
            let wait_max_ms = (WAIT_FACTOR * DELAY_MIN_MS) << class;
            seen[class].min(since.plus(wait_max_ms))
        };
        (0..N_CLASSES).map(explained).fold(since, Timestamp::max)
    }
}

impl Delays {
    fn note(&mut self, class: usize, at: Timestamp) {
        self.0[class] = self.0[class].max(at);
    }
}

impl Replica {
    /// Records in `backlog` how long this leader has waited for `message`. Call it before
    /// [`Replica::receive`].
    #[doc(hidden)]
    pub fn measure_delay(&self, message: &ReplicaMessage, now: Timestamp, backlog: &mut Backlog) {
        let (Role::Leader(leader), ReplicaMessage::Ack(ack)) = (&self.role, message) else {
            return;
        };
        let is_sender = |follower: &&Progress| {
            follower.node == ack.node && follower.rid == ack.rid && leader.epoch == ack.epoch
        };
        let Some(follower) = leader.followers.iter().find(is_sender) else { return };
        let delay_ms = now.since(follower.progress_at);
        if ack.durable > follower.durable {
            backlog.note(Awaited::Fsync, delay_ms, now);
        } else if ack.received > follower.received {
            backlog.note(Awaited::Receipt, delay_ms, now);
        } else {
            // The response to a probe, a resend or a new commit index.
            backlog.note(Awaited::Receipt, now.since(follower.sent_at), now);
        }
    }

    /// Extends the followers' timeouts by the time that is not their fault: the lateness of this
    /// call, and the backlog of their nodes. Call it before [`Replica::tick`].
    ///
    /// A timer is late if the process was paused, or if the work that set it took long. Responses
    /// may then be waiting to be read, or the entries may have only just been sent.
    #[doc(hidden)]
    pub fn allow_for_delays(&mut self, now: Timestamp, backlog_of: impl Fn(NodeId) -> Backlog) {
        if self.leader_epoch().is_none() {
            return;
        }
        let late_ms = self.next_deadline().map_or(0, |due| now.since(due));
        let Role::Leader(leader) = &mut self.role else { return };
        for follower in &mut leader.followers {
            if late_ms >= LATE_MIN_MS {
                follower.progress_at = follower.progress_at.plus(late_ms).min(now);
            }
            follower.allow_for_backlog(&backlog_of(follower.node));
        }
    }
}

impl Progress {
    fn allow_for_backlog(&mut self, backlog: &Backlog) {
        let awaited = if self.durable < self.received { Awaited::Fsync } else { Awaited::Receipt };
        self.excused_until = backlog.explains_until(awaited, self.progress_at);
        let explained_until = backlog.explains_until(awaited, self.sent_at);
        if explained_until.since(self.sent_at) >= RESEND_AFTER_MS / 2 {
            self.resend_after = explained_until.plus(RESEND_AFTER_BACKLOG_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINCE: Timestamp = Timestamp(100_000);

    /// Returns how much of a wait is explained by one delay that was seen after `after_ms`.
    fn explained_ms(seen: Awaited, delay_ms: u64, after_ms: u64, awaited: Awaited) -> u64 {
        let (mut noted, mut backlog) = (Backlog::default(), Backlog::default());
        noted.note(seen, delay_ms, SINCE.plus(after_ms));
        backlog.merge(&noted);
        backlog.explains_until(awaited, SINCE).since(SINCE)
    }

    #[test]
    fn delay_explains_a_wait_of_its_own_order_until_it_was_last_seen() {
        let explained = |delay_ms, after_ms| {
            explained_ms(Awaited::Receipt, delay_ms, after_ms, Awaited::Receipt)
        };
        assert_eq!(explained(DELAY_MIN_MS - 1, 5_000), 0);
        assert_eq!(explained(300, 5_000), 1_024);
        assert_eq!(explained(3_000, 5_000), 5_000);
        assert_eq!(explained(3_600_000, 3_600_000), BACKLOG_WAIT_MAX_MS);
    }

    #[test]
    fn late_receipts_do_not_explain_a_missing_fsync() {
        assert_eq!(explained_ms(Awaited::Receipt, 3_000, 3_000, Awaited::Fsync), 0);
        assert_eq!(explained_ms(Awaited::Fsync, 3_000, 3_000, Awaited::Receipt), 3_000);
    }
}
