//! The bounds on memory, disk, progress and log content, as functions of samples and time.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::options::MIB;

/// The disk space that a node at rest may use beyond [`DISK_FACTOR`] times the live bytes.
const DISK_FIXED_BYTES: u64 = 256 * MIB;

/// The disk space that a node may use per live byte.
const DISK_FACTOR: u64 = 3;

/// The further disk space that a node may use under load, when collection lags behind.
const DISK_LOAD_BYTES: u64 = 1024 * MIB;

/// The time for which settled messages still count as live under load.
const DISK_LAG: Duration = Duration::from_secs(120);

/// The broker's default `resources.vm_memory_high_watermark`.
const WATERMARK: f64 = 0.6;

/// The time for which a node may stay above its watermark.
const WATERMARK_LIMIT: Duration = Duration::from_secs(10);

/// The time for which an application may make no progress. It exceeds the clients' own timeouts,
/// whose messages say more.
const PROGRESS_LIMIT: Duration = Duration::from_secs(90);

/// Returns the disk space that a node at rest may use.
pub(super) fn disk_bound_at_rest(live_bytes: u64) -> u64 {
    DISK_FACTOR * live_bytes + DISK_FIXED_BYTES
}

/// The disk space that a node may use under load, which follows the recent peak of live bytes.
#[derive(Debug, Default)]
pub(super) struct DiskBound {
    samples: VecDeque<(Duration, u64)>,
}

impl DiskBound {
    /// Adds a sample and returns the bound in bytes.
    pub(super) fn update(&mut self, now: Duration, live_bytes: u64) -> u64 {
        self.samples.retain(|(at, bytes)| *at + DISK_LAG >= now && *bytes > live_bytes);
        self.samples.push_back((now, live_bytes));
        let peak_bytes = self.samples.front().map_or(live_bytes, |(_, bytes)| *bytes);
        disk_bound_at_rest(peak_bytes) + DISK_LOAD_BYTES
    }
}

/// Checks one node's memory against the cap and the watermark.
#[derive(Debug)]
pub(super) struct MemoryCheck {
    cap_bytes: u64,
    peak_bytes: u64,
    above_since: Option<Duration>,
}

impl MemoryCheck {
    pub(super) fn new(cap_bytes: u64) -> Self {
        Self { cap_bytes, peak_bytes: 0, above_since: None }
    }

    /// Fails for each new peak of resident memory above the cap.
    pub(super) fn check_peak(&mut self, peak_bytes: u64) -> Result<()> {
        let is_new = peak_bytes > self.peak_bytes;
        self.peak_bytes = self.peak_bytes.max(peak_bytes);
        ensure!(
            !is_new || peak_bytes <= self.cap_bytes,
            "resident memory reached {} MiB, above the cap of {} MiB",
            peak_bytes / MIB,
            self.cap_bytes / MIB
        );
        Ok(())
    }

    /// Fails once for each [`WATERMARK_LIMIT`] that anonymous memory stays above the watermark.
    pub(super) fn check_watermark(&mut self, now: Duration, anonymous_bytes: u64) -> Result<()> {
        let watermark_bytes = (self.cap_bytes as f64 * WATERMARK) as u64;
        let since = self.above_since.take().unwrap_or(now);
        if anonymous_bytes > watermark_bytes {
            ensure!(
                now - since < WATERMARK_LIMIT,
                "memory is {} MiB, and has been above the watermark of {} MiB for {} s",
                anonymous_bytes / MIB,
                watermark_bytes / MIB,
                (now - since).as_secs()
            );
            self.above_since = Some(since);
        }
        Ok(())
    }

    pub(super) fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }
}

/// Checks that a counter keeps changing.
#[derive(Debug, Default)]
pub(super) struct ProgressCheck {
    count: u64,
    changed_at: Duration,
}

impl ProgressCheck {
    /// Fails once `count` has been the same for [`PROGRESS_LIMIT`].
    pub(super) fn check(&mut self, now: Duration, count: u64) -> Result<()> {
        if count != self.count {
            *self = Self { count, changed_at: now };
        }
        let idle = now - self.changed_at;
        ensure!(idle < PROGRESS_LIMIT, "L1: no progress for {} s", idle.as_secs());
        Ok(())
    }
}

/// Finds errors and panics in a growing log.
#[derive(Debug, Default)]
pub(super) struct LogCheck {
    checked_bytes: usize,
}

impl LogCheck {
    /// Returns the offending lines among the complete lines that are new since the last call.
    pub(super) fn check<'a>(&mut self, log: &'a str) -> Vec<&'a str> {
        let new = log.get(self.checked_bytes..).unwrap_or_default();
        let complete = &new[..new.rfind('\n').map_or(0, |at| at + 1)];
        self.checked_bytes += complete.len();
        let offends = |line: &&str| line.contains(" ERROR ") || line.contains("panicked at");
        complete.lines().filter(offends).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn disk_bound_follows_the_recent_peak() {
        let mut bound = DiskBound::default();
        let fixed = DISK_FIXED_BYTES + DISK_LOAD_BYTES;
        assert_eq!(bound.update(at(0), 10), fixed + 30);
        assert_eq!(bound.update(at(1), 100), fixed + 300);
        assert_eq!(bound.update(at(60), 20), fixed + 300);
        assert_eq!(bound.update(at(2) + DISK_LAG, 5), fixed + 60);
    }

    #[test]
    fn each_new_peak_above_the_cap_fails_once() {
        let mut check = MemoryCheck::new(100);
        let passed = [100, 101, 101, 102].map(|peak| check.check_peak(peak).is_ok());
        assert_eq!(passed, [true, false, true, false]);
    }

    #[test]
    fn only_a_long_stay_above_the_watermark_fails() {
        let mut check = MemoryCheck::new(100);
        let samples = [(0, 70), (9, 70), (10, 50), (11, 70), (20, 70), (21, 70), (22, 70)];
        let passed = samples.map(|(now, bytes)| check.check_watermark(at(now), bytes).is_ok());
        assert_eq!(passed, [true, true, true, true, true, false, true]);
    }

    #[test]
    fn a_counter_that_stands_still_fails() {
        let mut check = ProgressCheck::default();
        check.check(PROGRESS_LIMIT, 1).unwrap();
        check.check(2 * PROGRESS_LIMIT - at(1), 1).unwrap();
        check.check(2 * PROGRESS_LIMIT, 1).unwrap_err();
    }

    #[test]
    fn errors_and_panics_are_found_once_their_lines_are_complete() {
        let mut check = LogCheck::default();
        let log = "1 WARN slow\n2 ERROR broken\nthread 'a' panicked at b\n";
        assert!(check.check(&log[..22]).is_empty());
        assert_eq!(check.check(log), ["2 ERROR broken", "thread 'a' panicked at b"]);
        assert!(check.check(log).is_empty());
    }
}
