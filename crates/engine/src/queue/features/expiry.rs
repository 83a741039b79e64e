//! Message TTL and queue TTL (`x-expires`). Messages expire only at the head of their priority.

use crate::block::Block;
use crate::queue::delivery::failover::ConsumerWait;
use crate::queue::storage::level::{Level, Piece};
use crate::queue::{DeleteCause, DropReason, Effects, Queue};
use crate::time::Timestamp;
use std::ops::Range;

/// Counts the leading records of a piece, up to `n`, whose expiry satisfies `condition`. A record
/// without expiry is treated as expiring at the maximum timestamp.
pub(in crate::queue) fn count_leading(
    piece: &Piece<'_>,
    n: u32,
    condition: impl Fn(Timestamp) -> bool,
) -> u32 {
    let records = piece.first..piece.first + n.min(piece.n);
    let met =
        |record: &u32| condition(piece.block.expires_at(*record).unwrap_or(Timestamp(u64::MAX)));
    records.take_while(met).count() as u32
}

/// How long a message may spend in transit between nodes and still count as newly arrived.
const REPLICATION_GRACE_MS: u64 = 1000;

/// Returns the earliest expiry in a block.
pub(in crate::queue) fn first_expiry(block: &Block) -> Option<Timestamp> {
    let records = 0..if block.any_expires() { block.len() } else { 0 };
    records.filter_map(|record| block.expires_at(record)).min()
}

/// Returns the expiry cutoff for the first delivery attempt of new messages, given their earliest
/// expiry. The cutoff lies just before that expiry, so that a message with a TTL of 0 gets its one
/// chance of delivery.
pub(in crate::queue) fn expired_by(first_expiry: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let earliest = now.0.saturating_sub(REPLICATION_GRACE_MS);
    first_expiry.map_or(now, |first| Timestamp(first.0.saturating_sub(1).max(earliest)).min(now))
}

/// Returns the expiry of the head of a level.
fn level_expiry(level: &Level) -> Option<Timestamp> {
    let head = level.visible_head()?;
    match level.piece(head.clone()) {
        Some(piece) => piece.block.expires_at(piece.first),
        // The head is paged out. While its chunk is loading there is no deadline.
        None => level.slot(head.start)?.paged_out_expiry(),
    }
}

impl Queue {
    /// Discards expired messages at the head, that is, at the front of the highest priority with
    /// ready and visible messages. An expired message behind an unexpired one stays, whatever its
    /// priority. In a quorum queue every priority has its own head.
    // rabbitmq: ttl, per-message
    pub(in crate::queue) fn expire(&mut self, now: Timestamp, fx: &mut Effects) {
        self.reserve_claimed();
        if !self.may_expire() || self.is_stream() {
            return;
        }
        if self.settings.quorum_consumers {
            (0..self.levels.len()).for_each(|at| _ = self.expire_level(at, now, fx));
            return;
        }
        while let Some(at) = self.head_level()
            && self.expire_level(at, now, fx)
        {}
    }

    fn may_expire(&self) -> bool {
        self.replica.delivery_enabled && self.consumer_wait != ConsumerWait::HoldDeliveries
    }

    /// Discards expired messages at the head of a level, and returns whether there were any.
    fn expire_level(&mut self, at: usize, now: Timestamp, fx: &mut Effects) -> bool {
        let mut any = false;
        while let Some(range) = self.expired_head(at, now, fx) {
            self.discard(at, range, DropReason::Expired, fx);
            any = true;
        }
        any
    }

    /// Returns the expired range at the head of a level, limited to one block.
    fn expired_head(&mut self, at: usize, now: Timestamp, fx: &mut Effects) -> Option<Range<u64>> {
        let level = self.levels.get(at).filter(|level| level.any_expires())?;
        let head = level.visible_head()?;
        let Some(piece) = level.piece(head.clone()) else {
            if level.slot(head.start)?.paged_out_expiry().is_some_and(|expires| expires <= now) {
                self.load_from(at, head.start, fx);
            }
            return None;
        };
        if !piece.block.any_expires() {
            return None;
        }
        let n = count_leading(&piece, piece.n, |expires| expires <= now);
        let expired = piece.start..piece.start + u64::from(n);
        if n == 0 || self.is_step_full(fx) { None } else { self.granted_part(at, expired) }
    }

    /// Runs the timers that are due: stream retention, parked messages, resting consumers, the
    /// next step of a length limit, message TTL, freed message groups, a held-back auto-delete and
    /// `x-expires`.
    pub fn tick(&mut self, now: Timestamp, fx: &mut Effects) {
        if !self.replica.is_leader {
            return;
        }
        self.truncate(now, fx);
        self.release_due(now, fx);
        self.review_rests(now, fx);
        if self.has_excess {
            self.drop_excess(fx);
        }
        self.expire(now, fx);
        if self.replica.head_waits {
            self.resume_head(now, fx);
        }
        self.serve_changed_groups(now, fx);
        self.delete_if_abandoned(fx);
        if self.unused_until().is_some_and(|until| now >= until) {
            fx.delete = Some(DeleteCause::Expired);
        }
    }

    /// Returns the next time at which [`Self::tick`] has work, given the current state.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        if !self.replica.is_leader {
            return None;
        }
        if self.is_stream() {
            return self.truncation_due();
        }
        let is_blocked = self.wants_letter_grant();
        if self.has_excess
            || self.have_groups_changed()
            || self.is_auto_delete_due()
            || self.replica.head_waits && !is_blocked
        {
            // Any time in the past makes the next step due.
            return Some(self.last_used);
        }
        let head = if self.may_expire() && !is_blocked { self.head_expiry() } else { None };
        let others = [self.unused_until(), self.next_parked_deadline(), self.next_rest_end()];
        head.into_iter().chain(others.into_iter().flatten()).min()
    }

    /// Returns the index of the level that holds the next message.
    fn head_level(&self) -> Option<usize> {
        self.levels.iter().position(|level| level.visible_head().is_some())
    }

    fn head_expiry(&self) -> Option<Timestamp> {
        if !self.levels.iter().any(Level::any_expires) {
            return None;
        }
        if self.settings.quorum_consumers {
            return self.levels.iter().filter_map(level_expiry).min();
        }
        level_expiry(self.levels.get(self.head_level()?)?)
    }

    /// Returns the time at which the queue expires if it stays unused.
    // rabbitmq: ttl, queue ttl
    fn unused_until(&self) -> Option<Timestamp> {
        let expires = self.settings.expires?;
        // A leader without a lease may have been replaced, and its successor may have consumers.
        let knows_consumers =
            self.replica.delivery_enabled && self.consumer_wait == ConsumerWait::None;
        (knows_consumers && self.counts().consumers == 0 && !self.owes_dead_letters())
            .then(|| self.last_used.plus(expires))
            .filter(|until| !self.dead_letters_head_by(*until))
    }

    /// Whether the message at the head is dead-lettered by its TTL no later than `until`.
    fn dead_letters_head_by(&self, until: Timestamp) -> bool {
        self.settings.dead_letter.is_some() && self.head_expiry().is_some_and(|at| at <= until)
    }
}
