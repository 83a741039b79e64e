//! Throttles snapshot parts so that publishers keep most of their throughput.
//!
//! Disk utilization does not show spare capacity, because group commits keep the disk busy under
//! any load. Sending therefore pauses periodically, and the write rate during a pause is taken as
//! the publishers' demand. Sending also pauses whenever publishers fall behind that rate.
//!
//! ```text
//!  publishers at a fixed rate:  │ pause │ parts parts parts parts parts parts │ pause │ parts ...
//!  publishers at full speed:    │ pause │ parts │ pause │ parts │ pause │ parts │ pause │ ...
//! ```

use leveret_engine::Timestamp;

/// The length of a pause, in milliseconds; long enough to measure a rate.
const PAUSE_MS: u64 = 100;

/// How long a measured rate stays valid, in milliseconds.
const RATE_VALID_MS: u64 = 1_000;

/// The share of the measured rate that publishers must keep, in percent.
const RETAINED_PERCENT: u64 = 90;

/// How far publishers may lag behind that share, in milliseconds: one or two fsyncs. Publishers
/// that saturate the disk lose about this much per pause.
const LATE_MS: u64 = 3;

/// The write rate, in bytes per millisecond, below which the disk counts as idle and sending never
/// pauses.
const RATE_MIN: u64 = 128;

/// Compares the current write rate with the rate measured while no parts were sent.
#[derive(Debug, Default)]
pub(crate) struct SnapshotThrottle {
    phase: Phase,
    /// The start of the current phase, and the bytes of ops synced since then.
    since: Timestamp,
    bytes: u64,
    /// The write rate without snapshot traffic, in bytes per millisecond.
    publish_rate: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Parts may be sent, but none have been since this phase began.
    #[default]
    Idle,
    Sending,
    Pausing,
}

impl SnapshotThrottle {
    /// Records that `bytes` of ops were synced.
    pub(super) fn written(&mut self, bytes: u64, now: Timestamp) {
        self.bytes += bytes;
        self.advance(now);
        // Checked only after a write: publishers that are idle between batches are not behind.
        let due =
            self.publish_rate * self.age(now).saturating_sub(LATE_MS) * RETAINED_PERCENT / 100;
        if self.phase == Phase::Sending && bytes > 0 && self.bytes < due {
            self.begin(Phase::Pausing, now);
        }
    }

    /// Records that parts were sent.
    pub(super) fn sent(&mut self, now: Timestamp) {
        if self.phase == Phase::Idle {
            self.begin(Phase::Sending, now);
        }
    }

    /// Whether parts may be sent now.
    pub(super) fn allows(&mut self, now: Timestamp) -> bool {
        self.advance(now);
        self.phase != Phase::Pausing
    }

    fn advance(&mut self, now: Timestamp) {
        let age = self.age(now);
        let rate = if age >= PAUSE_MS { self.bytes.checked_div(age) } else { None };
        match (self.phase, rate) {
            (_, Some(..RATE_MIN)) => {
                self.publish_rate = 0;
                self.begin(Phase::Idle, now);
            }
            (Phase::Sending, _) => {
                let has_demand_risen = rate.is_some_and(|rate| rate > 2 * self.publish_rate);
                if has_demand_risen || age >= RATE_VALID_MS {
                    self.begin(Phase::Pausing, now);
                }
            }
            (_, Some(rate)) => {
                // Smooth a decrease: one slow fsync does not mean that demand has fallen.
                self.publish_rate = rate.max(rate.midpoint(self.publish_rate));
                self.begin(Phase::Idle, now);
            }
            (_, None) => {}
        }
    }

    fn age(&self, now: Timestamp) -> u64 {
        now.0.saturating_sub(self.since.0)
    }

    fn begin(&mut self, phase: Phase, now: Timestamp) {
        (self.phase, self.since, self.bytes) = (phase, now, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The disk's throughput, in bytes per millisecond.
    const DISK: u64 = 100_000;

    /// Simulates 20 seconds in which parts use half of the disk whenever allowed, and publishers
    /// use the rest. Returns two percentages: the publishers' demand that was met, and the time in
    /// which parts were sent.
    fn shares(wanted_at: impl Fn(u64) -> u64) -> (u64, u64) {
        let (mut throttle, mut wanted, mut got, mut parts) = (SnapshotThrottle::default(), 1, 1, 0);
        for ms in 0..20_000 {
            let (now, mut room) = (Timestamp(1_000_000 + ms), DISK);
            if throttle.allows(now) {
                throttle.sent(now);
                (parts, room) = (parts + 1, DISK / 2);
            }
            let bytes = wanted_at(ms).min(room);
            throttle.written(bytes, now);
            (wanted, got) = (wanted + wanted_at(ms), got + bytes);
        }
        (got * 100 / wanted, parts / 200)
    }

    #[test]
    fn snapshots_use_spare_disk_bandwidth() {
        assert_eq!(shares(|_| 0), (100, 100));
        assert_eq!(shares(|_| RATE_MIN / 2), (100, 100));
        for every_ms in [1, 50] {
            let (kept, parts) = shares(|ms| if ms % every_ms == 0 { DISK / 3 } else { 0 });
            assert!(kept == 100 && parts >= 85, "{kept} and {parts} percent");
        }
    }

    #[test]
    fn saturating_publishers_keep_most_of_their_throughput() {
        let (kept, parts) = shares(|_| DISK);
        assert!(kept >= 90 && parts >= 5, "{kept} and {parts} percent");
        for begins in [true, false] {
            let (kept, parts) = shares(|ms| if (ms >= 10_000) == begins { DISK } else { 0 });
            assert!(kept >= 89 && parts >= 50, "{kept} and {parts} percent");
        }
    }
}
