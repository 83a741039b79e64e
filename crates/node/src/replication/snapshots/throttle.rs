//! When parts of copies may be sent: for as long as publishers keep most of their rate.
//!
//! A disk does not tell whether it has time, since group commits keep it busy under any load. So parts pause now and then, and
//! what is written meanwhile is what publishers want. They pause, too, whenever publishers have fallen behind that.
//!
//! ```text
//!  at a rate of their own:  │ pause │ parts parts parts parts parts parts parts │ pause │ parts ...
//!  as fast as they can:     │ pause │ parts │ pause │ parts │ pause │ parts │ pause │ parts ...
//! ```

use leveret_engine::Timestamp;

/// How long a pause lasts, in milliseconds: enough to tell a rate.
const PAUSE_MS: u64 = 100;

/// How long that rate is believed, in milliseconds.
const RATE_VALID_MS: u64 = 1_000;

/// What publishers have to keep of it, in percent.
const RETAINED_PERCENT: u64 = 90;

/// By how many milliseconds they may be late with that: a sync or two. Those that would take the whole disk lose as much for
/// each pause.
const LATE_MS: u64 = 3;

/// Bytes in a millisecond below which nobody is waiting for the disk, and parts need no pause.
const RATE_MIN: u64 = 128;

/// What a node writes, and has written when no parts were sent.
#[derive(Debug, Default)]
pub(crate) struct SnapshotThrottle {
    phase: Phase,
    /// When that began, and the bytes of ops since then.
    since: Timestamp,
    bytes: u64,
    /// Bytes in a millisecond without parts.
    publish_rate: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Parts may be sent, and none were for long.
    #[default]
    Idle,
    Sending,
    Pausing,
}

impl SnapshotThrottle {
    /// So many bytes of ops are on disk.
    pub(super) fn written(&mut self, bytes: u64, now: Timestamp) {
        self.bytes += bytes;
        self.advance(now);
        // Only now: publishers that rest between two batches are not behind.
        let due =
            self.publish_rate * self.age(now).saturating_sub(LATE_MS) * RETAINED_PERCENT / 100;
        if self.phase == Phase::Sending && bytes > 0 && self.bytes < due {
            self.begin(Phase::Pausing, now);
        }
    }

    /// Parts were sent.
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
        let rate = self.bytes.checked_div(age).filter(|_| age >= PAUSE_MS);
        match (self.phase, rate) {
            (_, Some(..RATE_MIN)) => {
                self.publish_rate = 0;
                self.begin(Phase::Idle, now);
            }
            (Phase::Sending, _) => {
                let have_come = rate.is_some_and(|rate| rate > 2 * self.publish_rate);
                if have_come || age >= RATE_VALID_MS {
                    self.begin(Phase::Pausing, now);
                }
            }
            (_, Some(rate)) => {
                // One slow sync is no reason to think that publishers want much less.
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

    /// Bytes that the disk takes in a millisecond.
    const DISK: u64 = 100_000;

    /// Twenty seconds in which parts take half of the disk whenever they may, and publishers what they want of the rest: in
    /// percent, how much of that they have got, and for how much of the time parts were sent.
    fn shares(wanted_at: impl Fn(u64) -> u64) -> (u64, u64) {
        let (mut pace, mut wanted, mut got, mut parts) = (SnapshotThrottle::default(), 1, 1, 0);
        for ms in 0..20_000 {
            let (now, mut room) = (Timestamp(1_000_000 + ms), DISK);
            if pace.allows(now) {
                pace.sent(now);
                (parts, room) = (parts + 1, DISK / 2);
            }
            let bytes = wanted_at(ms).min(room);
            pace.written(bytes, now);
            (wanted, got) = (wanted + wanted_at(ms), got + bytes);
        }
        (got * 100 / wanted, parts / 200)
    }

    #[test]
    fn parts_take_what_publishers_leave() {
        assert_eq!(shares(|_| 0), (100, 100));
        assert_eq!(shares(|_| RATE_MIN / 2), (100, 100));
        for every_ms in [1, 50] {
            let (kept, parts) = shares(|ms| if ms % every_ms == 0 { DISK / 3 } else { 0 });
            assert!(kept == 100 && parts >= 85, "{kept} and {parts} percent");
        }
    }

    #[test]
    fn publishers_that_want_the_whole_disk_keep_most_of_it_whenever_they_come_and_go() {
        let (kept, parts) = shares(|_| DISK);
        assert!(kept >= 90 && parts >= 5, "{kept} and {parts} percent");
        for begins in [true, false] {
            let (kept, parts) = shares(|ms| if (ms >= 10_000) == begins { DISK } else { 0 });
            assert!(kept >= 89 && parts >= 50, "{kept} and {parts} percent");
        }
    }
}
