//! Detects a node that holds up many queues a little each, as behind a link that loses packets.

use leveret_model::Timestamp;

use super::{KEEP_UP_MS, PERIOD_MS, SLOW_PERIODS};

/// The least mean time per entry that a slow node holds, in milliseconds. It is higher than that of
/// one follower, because it costs every active queue an in-sync replica.
const PEER_HELD_MIN_MS: u64 = 50;

/// The time that a follower has taken for an entry, or the sum over several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Hold {
    pub(super) total_ms: u64,
    /// The part of it in which a majority had fsynced the entry, and had nothing else to receive.
    pub(super) held_ms: u64,
}

/// The measurement of one peer, over all quorum queues and streams that this node leads.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerPace {
    period_start: Timestamp,
    sum: Hold,
    n_entries: u64,
    /// The time in this period for which it has held any entry. Holds that overlap count once.
    holding_ms: u64,
    last_hold_end: Timestamp,
    /// The recent slow periods less the other ones. Packet loss spares some periods by chance.
    n_slow_periods: u64,
    slow_until: Timestamp,
}

impl PeerPace {
    /// Returns whether the peer's followers should stay out of the ISR.
    #[must_use]
    pub fn is_slow(&self, now: Timestamp) -> bool {
        now < self.slow_until
    }

    pub(super) fn add(&mut self, hold: Hold, now: Timestamp) {
        let elapsed_ms = now.since(self.period_start);
        // One burst or stall counts for one period, however long its entries take.
        if hold.total_ms > elapsed_ms {
            return;
        }
        self.sum.total_ms += hold.total_ms;
        self.sum.held_ms += hold.held_ms;
        self.n_entries += 1;
        self.holding_ms += hold.held_ms.min(now.since(self.last_hold_end));
        self.last_hold_end = now;
        if elapsed_ms >= PERIOD_MS {
            self.end_period(elapsed_ms, now);
        }
    }

    fn end_period(&mut self, elapsed_ms: u64, now: Timestamp) {
        let Hold { total_ms, held_ms } = std::mem::take(&mut self.sum);
        let n_entries = std::mem::take(&mut self.n_entries);
        let holding_ms = std::mem::take(&mut self.holding_ms);
        self.period_start = now;
        let was_slow = 2 * holding_ms >= elapsed_ms
            && 3 * held_ms >= 2 * total_ms
            && held_ms >= PEER_HELD_MIN_MS * n_entries;
        if !was_slow {
            self.n_slow_periods = self.n_slow_periods.saturating_sub(elapsed_ms / PERIOD_MS);
        } else if self.n_slow_periods + 1 < u64::from(SLOW_PERIODS) {
            self.n_slow_periods += 1;
        } else {
            self.n_slow_periods = u64::from(SLOW_PERIODS);
            self.slow_until = now.plus(KEEP_UP_MS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a peer is ever slow, given the time and the hold of each of 100 entries.
    fn turns_slow(entry: impl Fn(u64) -> (u64, u64, u64)) -> bool {
        let mut peer = PeerPace::default();
        (0..100).map(entry).any(|(at_ms, total_ms, held_ms)| {
            let now = Timestamp(100_000 + at_ms);
            peer.add(Hold { total_ms, held_ms }, now);
            peer.is_slow(now)
        })
    }

    #[test]
    fn only_a_peer_that_keeps_holding_up_most_of_the_work_is_slow() {
        assert!(turns_slow(|n| (200 * n, 200, 190)));
        assert!(!turns_slow(|n| (1_000 * n, 200, 190)), "a light load");
        assert!(!turns_slow(|n| (n / 10 * 900, 200, 190)), "a light load with a fan-out");
        assert!(!turns_slow(|n| (100 * n, 500, 190)), "a majority that is slow too");
        assert!(!turns_slow(|n| (50 * n, 50, PEER_HELD_MIN_MS - 1)), "a small difference");
        assert!(!turns_slow(|n| (200 * n, 200 * n + 1, 190 * n)), "one burst");
    }
}
