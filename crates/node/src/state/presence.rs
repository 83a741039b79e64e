//! [`Presence`]: whether a client is still there to wait for its requests.
//!
//! A client that gives up repeats its request on another connection, and goes on from there. The
//! first request would undo that later work, so it ends with the connection. A node that is cut off
//! may not see that end, so a removal also ends when the node is fenced.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leveret_cluster::liveness::LEASE_MS;
use leveret_engine::Timestamp;

use super::lease::CATCH_UP_MS;

/// How long the requests of a client that has left stay valid on a node that serves it, in
/// milliseconds. A client need not wait for the response to its last request.
const GRACE_MS: u64 = LEASE_MS;

const PRESENT: u64 = u64::MAX;

/// The interruptions for a client within the process, whose input never waits in a socket.
const NO_SOCKET: u64 = u64::MAX;

/// Whether a connection's client has left, and what that means for its requests.
#[derive(Debug)]
pub(crate) struct Presence {
    /// The time from which its requests are abandoned, in milliseconds.
    abandoned_from: AtomicU64,
    is_overtaken: AtomicBool,
    /// When the node had last handled all its input, in milliseconds.
    drained_at: AtomicU64,
    /// The node's interruptions that precede its current input.
    n_interruptions: AtomicU64,
    /// Whether the node has since left input waiting.
    is_behind: AtomicBool,
    /// The time until which its input may date from an alarm or a lapse of the lease.
    held_until: AtomicU64,
}

impl Default for Presence {
    fn default() -> Self {
        Self {
            abandoned_from: AtomicU64::new(PRESENT),
            is_overtaken: AtomicBool::new(false),
            drained_at: AtomicU64::new(0),
            n_interruptions: AtomicU64::new(NO_SOCKET),
            is_behind: AtomicBool::new(false),
            held_until: AtomicU64::new(0),
        }
    }
}

impl Presence {
    /// Records that the node has handled all input, so that the next is new.
    #[inline]
    pub(crate) fn note_drained(&self, n_interruptions: u64, now: Timestamp) {
        self.drained_at.store(now.0, Ordering::Relaxed);
        self.is_behind.store(false, Ordering::Relaxed);
        self.note_caught_up(n_interruptions, now);
    }

    /// Records that the node has handled the input from the time when it did not serve the client.
    #[inline]
    pub(crate) fn note_caught_up(&self, n_interruptions: u64, now: Timestamp) {
        self.n_interruptions.store(n_interruptions, Ordering::Relaxed);
        if self.held_until.load(Ordering::Relaxed) == u64::MAX {
            self.held_until.store(now.plus(CATCH_UP_MS).0, Ordering::Relaxed);
        }
    }

    /// Records that the node leaves input waiting.
    pub(crate) fn note_behind(&self) {
        self.is_behind.store(true, Ordering::Relaxed);
    }

    /// Records that it does so for an alarm or a lease.
    pub(crate) fn note_held(&self, n_interruptions: u64) {
        self.note_behind();
        self.n_interruptions.fetch_min(n_interruptions, Ordering::Relaxed);
        self.held_until.store(u64::MAX, Ordering::Relaxed);
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    /// Returns whether the current input may have waited for an alarm or a lease.
    pub(crate) fn was_held(&self, now: Timestamp) -> bool {
        now.0 < self.held_until.load(Ordering::Relaxed)
    }

    /// Returns a time before which the client has not sent the current input.
    pub(crate) fn drained_at(&self) -> Timestamp {
        Timestamp(self.drained_at.load(Ordering::Relaxed))
    }

    /// Returns how many of the node's interruptions are known to precede the current input.
    pub(crate) fn interruptions_before_input(&self, n_interruptions: u64) -> u64 {
        n_interruptions.min(self.n_interruptions.load(Ordering::Relaxed))
    }

    /// Records that the client has left a node that serves it. `is_delayed` tells whether its input
    /// has had to wait.
    pub(crate) fn leave(&self, is_delayed: bool, now: Timestamp) {
        self.abandoned_from.fetch_min(now.plus(GRACE_MS).0, Ordering::Relaxed);
        self.is_overtaken.fetch_or(is_delayed || self.is_abandoned(now), Ordering::Relaxed);
    }

    /// Records that the client has left a node that does not serve it.
    pub(crate) fn give_up(&self) {
        self.abandoned_from.store(0, Ordering::Relaxed);
        self.is_overtaken.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_left(&self) -> bool {
        self.abandoned_from.load(Ordering::Relaxed) != PRESENT
    }

    /// Returns whether the client has left, and a successor may have got ahead of its input.
    #[inline]
    pub(crate) fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Ordering::Relaxed)
    }

    /// Returns whether its requests may no longer take effect.
    pub(crate) fn is_abandoned(&self, now: Timestamp) -> bool {
        now.0 >= self.abandoned_from.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_counts_as_held_until_shortly_after_the_node_has_caught_up() {
        let presence = Presence::default();
        presence.note_held(1);
        assert!(presence.was_held(Timestamp(60_000)));
        assert_eq!(presence.interruptions_before_input(2), 1);
        presence.note_caught_up(2, Timestamp(0));
        assert_eq!(presence.interruptions_before_input(2), 2);
        presence.note_drained(2, Timestamp(500));
        assert!(presence.was_held(Timestamp(CATCH_UP_MS - 1)));
        assert!(!presence.was_held(Timestamp(CATCH_UP_MS)));
    }

    #[test]
    fn input_of_a_client_that_has_left_is_valid_for_the_grace_period() {
        for is_delayed in [false, true] {
            let presence = Presence::default();
            presence.leave(is_delayed, Timestamp(0));
            presence.leave(false, Timestamp(GRACE_MS - 1));
            assert!(!presence.is_abandoned(Timestamp(GRACE_MS - 1)));
            assert_eq!(presence.is_overtaken(), is_delayed);
            presence.leave(false, Timestamp(GRACE_MS));
            assert!(presence.is_abandoned(Timestamp(GRACE_MS)) && presence.is_overtaken());
        }
    }
}
