//! [`Downtime`]: recognises a lease or a link that keeps returning, but is down most of the time.

use leveret_engine::Timestamp;

/// The most that one outage counts, in milliseconds. A long one is noticed by other means, and must
/// not keep a node out of service once it is over.
const OUTAGE_MS_MAX: u64 = 5_000;

/// The excess of downtime over uptime from which a service is unreliable, in milliseconds. It is
/// reliable again when uptime has made up for it.
const UNRELIABLE_MS: u64 = 11_000;

/// The recent outages of one service.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Downtime {
    observed_at: Option<Timestamp>,
    /// The part of the current outage that has been counted, in milliseconds.
    outage_ms: u64,
    excess_ms: u64,
    is_unreliable: bool,
}

impl Downtime {
    /// Attributes the time since the last call to the service's present state.
    pub(super) fn observe(&mut self, is_up: bool, now: Timestamp) {
        let elapsed_ms = self.observed_at.replace(now).map_or(0, |last| now.since(last));
        if is_up {
            self.outage_ms = 0;
            self.excess_ms = self.excess_ms.saturating_sub(elapsed_ms);
            self.is_unreliable &= self.excess_ms > 0;
        } else {
            let counted_ms = elapsed_ms.min(OUTAGE_MS_MAX - self.outage_ms);
            self.outage_ms += counted_ms;
            self.excess_ms = UNRELIABLE_MS.min(self.excess_ms + counted_ms);
            self.is_unreliable |= self.excess_ms == UNRELIABLE_MS;
        }
    }

    /// Returns whether the current outage has lasted for [`OUTAGE_MS_MAX`].
    pub(super) fn has_long_outage(self) -> bool {
        self.outage_ms == OUTAGE_MS_MAX
    }

    pub(super) fn is_unreliable(self) -> bool {
        self.is_unreliable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_outages_that_exceed_the_uptime_count_and_uptime_ends_that() {
        for (down_ms, up_ms, expected) in
            [(700, 300, true), (4_000, 2_000, true), (400, 600, false), (60_000, 0, false)]
        {
            let mut downtime = Downtime::default();
            for ms in (0..60_000).step_by(100) {
                downtime.observe(ms % (down_ms + up_ms) >= down_ms, Timestamp(ms));
            }
            assert_eq!(downtime.is_unreliable(), expected, "down for {down_ms} ms at a time");
            downtime.observe(true, Timestamp(60_000 + UNRELIABLE_MS));
            assert!(!downtime.is_unreliable());
        }
    }
}
