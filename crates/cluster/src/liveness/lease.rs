//! A node's lease. Rule R14: a node without a lease delivers nothing from replicated queues,
//! because they may have failed over.
//!
//! The lease only prevents duplicate deliveries. The safety of confirmed messages does not depend
//! on clocks.

use super::{GONE_AFTER_MS, HEARTBEAT_MS};
use leveret_model::Timestamp;
use std::collections::VecDeque;

/// How long a lease lasts after an acknowledged heartbeat was *sent*, in milliseconds. The
/// controller fences a silent node no earlier than [`FENCE_AFTER_MS`](super::FENCE_AFTER_MS) after
/// it *received* the heartbeat. The difference is a wide margin for clock drift.
pub const LEASE_MS: u64 = 2_500;

/// The time after which a lease has expired on any node's clock, in milliseconds: the lease plus
/// 10% for drift.
pub const LEASE_OVER_MS: u64 = LEASE_MS + LEASE_MS / 10;

/// The part of a lease in which a node may deliver, in milliseconds. It ends before the earliest
/// fencing, with 10% for drift, so a new leader need not wait for it. Peers rely on this value from
/// feature level 3.
const DELIVERY_LEASE_MS: u64 = 900;
const _: () = assert!(DELIVERY_LEASE_MS + DELIVERY_LEASE_MS / 10 <= GONE_AFTER_MS);

/// Returns when deliveries must stop under a lease that expires at `lease_until`.
#[must_use]
pub fn delivery_end(lease_until: Timestamp) -> Timestamp {
    Timestamp(lease_until.0.saturating_sub(LEASE_MS - DELIVERY_LEASE_MS))
}

/// The time for a renewal from which a node asks for long leases, in milliseconds. With a little
/// more, deliveries would pause before each renewal.
const SLOW_RENEWAL_MS: u64 = 300;
const _: () = assert!(SLOW_RENEWAL_MS + HEARTBEAT_MS < DELIVERY_LEASE_MS);

/// The leases in all of which a node may deliver, because its renewals are too slow for the usual
/// part. The controller that grants one does not fence the node before it is over.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LongLease {
    wanted_until: Timestamp,
    until: Timestamp,
}

impl LongLease {
    /// Returns whether the next heartbeat asks for one.
    #[must_use]
    pub fn is_wanted(&self, now: Timestamp) -> bool {
        now < self.wanted_until
    }

    /// Records that the renewal for a heartbeat has taken until `now`.
    pub fn note_renewal(&mut self, sent_at: Timestamp, now: Timestamp) {
        if now.since(sent_at) >= SLOW_RENEWAL_MS {
            self.wanted_until = now.plus(LEASE_MS);
        }
    }

    /// Records that a heartbeat which asked for one was acknowledged.
    pub fn note_grant(&mut self, sent_at: Timestamp) {
        self.until = self.until.max(sent_at.plus(LEASE_MS));
    }

    /// Returns the expiry of the latest one.
    #[must_use]
    pub fn until(&self) -> Timestamp {
        self.until
    }
}

/// The most unacknowledged heartbeats that are tracked. Older ones count as lost.
const UNACKED_MAX: usize = 16;

/// A node's permission to serve clients, renewed by heartbeats to the Raft leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    until: Timestamp,
    sent: VecDeque<(u64, Timestamp)>,
    last: u64,
}

impl Lease {
    /// Records that a heartbeat is sent now, and returns its number.
    pub fn heartbeat_sent(&mut self, now: Timestamp) -> u64 {
        self.last += 1;
        if self.sent.len() >= UNACKED_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((self.last, now));
        self.last
    }

    /// Renews the lease. The acknowledgement must come from a node that confirmed its Raft
    /// leadership after receiving the heartbeat.
    pub fn heartbeat_acked(&mut self, number: u64) {
        while let Some((of, at)) = self.sent.pop_front_if(|(of, _)| *of <= number) {
            if of == number {
                self.until = self.until.max(at.plus(LEASE_MS));
            }
        }
    }

    /// Returns whether the node may serve clients at `now`.
    #[must_use]
    pub fn is_valid(&self, now: Timestamp) -> bool {
        now < self.until
    }

    /// Returns the expiry time.
    #[must_use]
    pub fn until(&self) -> Timestamp {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_starts_when_the_acknowledged_heartbeat_was_sent() {
        let mut lease = Lease::default();
        assert!(!lease.is_valid(Timestamp(0)));
        let first = lease.heartbeat_sent(Timestamp(1_000));
        let second = lease.heartbeat_sent(Timestamp(1_500));
        lease.heartbeat_acked(first);
        assert!(lease.is_valid(Timestamp(3_499)) && !lease.is_valid(Timestamp(3_500)));
        lease.heartbeat_acked(second);
        assert_eq!(lease.until(), Timestamp(4_000));
    }

    #[test]
    fn long_leases_are_wanted_for_one_lease_period_after_a_slow_renewal() {
        let mut lease = LongLease::default();
        lease.note_renewal(Timestamp(1_000), Timestamp(1_299));
        assert!(!lease.is_wanted(Timestamp(1_299)));
        lease.note_renewal(Timestamp(1_500), Timestamp(1_800));
        assert!(lease.is_wanted(Timestamp(4_299)) && !lease.is_wanted(Timestamp(4_300)));
    }

    #[test]
    fn ack_of_an_unknown_heartbeat_is_ignored() {
        let mut lease = Lease::default();
        let first = lease.heartbeat_sent(Timestamp(1_000));
        lease.heartbeat_acked(first + 5);
        assert!(!lease.is_valid(Timestamp(1_001)));
    }
}
