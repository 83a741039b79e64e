//! When parts of copies may be sent: for as long as publishers keep most of their rate.
//!
//! A disk does not tell whether it has time, since group commits keep it busy under any load. So parts pause now and then, and
//! what is written meanwhile is what publishers want. They pause, too, whenever publishers have fallen behind that.
//!
//! ```text
//!  at a rate of their own:  │ pause │ parts parts parts parts parts parts │ pause │ parts ...
//!  as fast as they can:     │ pause │ parts      parts      parts         │ pause │ parts ...
//! ```

use leveret_engine::Timestamp;

/// What publishers keep of their rate, in percent.
const KEPT_PERCENT: u64 = 90;

/// How long a pause has to be to tell a rate, in milliseconds. None is longer, so that a copy always gets further.
const PAUSE_MS: u64 = 100;

/// How long that rate is believed, in milliseconds.
const BELIEVED_MS: u64 = 1_000;

/// Bytes in a millisecond below which nobody is waiting for the disk, and parts need no pause.
const RATE_MIN: u64 = 128;

/// What a node writes, and has written when no parts were sent.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Bytes in a millisecond without parts.
    wanted: u64,
    /// Since that was measured.
    run: Written,
    /// Since then or since the last parts.
    pause: Written,
    /// Whether no parts were sent since then.
    rested: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Written {
    since: Timestamp,
    bytes: u64,
}

impl Written {
    fn from(since: Timestamp) -> Self {
        Self { since, bytes: 0 }
    }

    fn age(self, now: Timestamp) -> u64 {
        now.0.saturating_sub(self.since.0)
    }

    fn rate(self, now: Timestamp) -> u64 {
        self.bytes / self.age(now).max(1)
    }
}

impl Pace {
    /// So many bytes of ops are on disk.
    pub(super) fn written(&mut self, bytes: u64, now: Timestamp) {
        self.run.bytes += bytes;
        self.pause.bytes += bytes;
        self.measure(now);
    }

    /// Parts were sent.
    pub(super) fn sent(&mut self, now: Timestamp) {
        (self.pause, self.rested) = (Written::from(now), false);
    }

    /// Whether parts may be sent now.
    pub(super) fn allows(&mut self, now: Timestamp) -> bool {
        self.measure(now);
        if self.rested {
            return true;
        }
        let rate = self.run.rate(now);
        if self.wanted == 0 {
            // Publishers may have come since.
            if rate < RATE_MIN && self.run.age(now) >= PAUSE_MS {
                self.run = Written::from(now);
            }
            return self.run.age(now) < PAUSE_MS;
        }
        self.run.age(now) < BELIEVED_MS && rate * 100 >= self.wanted * KEPT_PERCENT
    }

    /// Learns from a pause, if it is long enough.
    fn measure(&mut self, now: Timestamp) {
        if self.pause.age(now) < PAUSE_MS {
            return;
        }
        let wanted = match (self.wanted, self.pause.rate(now)) {
            (_, ..RATE_MIN) => 0,
            (0, rate) => rate,
            // One slow sync says little of what publishers want, and so does what they make up for after it.
            (before, rate) => (3 * before + rate) / 4,
        };
        *self = Self { wanted, run: Written::from(now), pause: Written::from(now), rested: true };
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
        let (mut pace, mut wanted, mut got, mut parts) = (Pace::default(), 1, 1, 0);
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
        assert_eq!(shares(|_| DISK / 3), (100, 90));
    }

    #[test]
    fn publishers_that_want_the_whole_disk_keep_most_of_it_whenever_they_come_and_go() {
        let (kept, parts) = shares(|_| DISK);
        assert!(kept >= 90 && parts >= 15, "{kept} and {parts} percent");
        for begins in [true, false] {
            let (kept, parts) = shares(|ms| if (ms >= 10_000) == begins { DISK } else { 0 });
            assert!(kept >= 89 && parts >= 55, "{kept} and {parts} percent");
        }
    }
}
