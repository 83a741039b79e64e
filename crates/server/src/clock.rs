//! The process clock: monotonic milliseconds since the Unix epoch.

#![expect(clippy::disallowed_methods, reason = "this module is the process clock")]

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leveret_engine::Timestamp;
use leveret_engine::auth::WallClockOffset;
use tokio::time::Instant;

/// The smallest change of the wall clock that counts as a correction, in milliseconds. Smaller
/// differences arise from reading two clocks one after the other.
const CORRECTION_MS_MIN: u64 = 250;

/// A monotonic clock that is anchored to the wall clock once, at startup. A cluster member moves
/// it to the cluster time before it registers, and only forwards afterwards.
///
/// Wall clock corrections therefore neither expire messages early nor delay heartbeats. The clock
/// keeps running while the machine is suspended, so a lease that expired during a suspend is seen
/// as expired immediately.
pub struct Clock {
    /// The value of [`uptime`] at the anchor point.
    start: Duration,
    epoch: AtomicU64,
    wall_offset: WallClockOffset,
}

impl Clock {
    /// Creates a clock anchored to the current wall clock time.
    pub fn start() -> Self {
        Self { epoch: wall_ms().into(), start: uptime(), wall_offset: WallClockOffset::default() }
    }

    /// Returns the current time.
    pub fn now(&self) -> Timestamp {
        Timestamp(self.epoch.load(Ordering::Relaxed) + self.elapsed().as_millis() as u64)
    }

    /// Converts `at` to a timer deadline, which is never earlier than `at`. Timers pause while the
    /// machine is suspended and then fire late by that duration.
    pub fn instant(&self, at: Timestamp) -> Instant {
        let since_start =
            Duration::from_millis(at.0.saturating_sub(self.epoch.load(Ordering::Relaxed)));
        Instant::now() + since_start.saturating_sub(self.elapsed())
    }

    /// Moves the clock by `step_ms`. Timers that are already set keep their deadlines.
    pub(crate) fn step(&self, step_ms: i64) {
        // Only one task steps the clock.
        let epoch = self.epoch.load(Ordering::Relaxed).saturating_add_signed(step_ms);
        self.epoch.store(epoch, Ordering::Relaxed);
        self.wall_offset();
    }

    /// Measures the lead of the wall clock over this clock, and updates all clones of the result.
    pub(crate) fn wall_offset(&self) -> &WallClockOffset {
        let lead_ms = wall_ms().cast_signed() - self.now().0.cast_signed();
        if lead_ms.abs_diff(self.wall_offset.ms()) >= CORRECTION_MS_MIN {
            self.wall_offset.set_ms(lead_ms);
        }
        &self.wall_offset
    }

    fn elapsed(&self) -> Duration {
        uptime().saturating_sub(self.start)
    }
}

impl leveret_auth::Clock for Clock {
    fn now(&self) -> Timestamp {
        self.now()
    }

    fn wall_offset(&self) -> &WallClockOffset {
        self.wall_offset()
    }
}

/// Returns the wall clock time, for comparison with the times of other machines.
pub(crate) fn wall_time() -> SystemTime {
    SystemTime::now()
}

fn wall_ms() -> u64 {
    wall_time().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// Returns the CPU time of this thread, to within a millisecond. Reading it takes a system call, so
/// the last reading is used for that long.
#[cfg(target_os = "linux")]
pub(crate) fn thread_time() -> Duration {
    use std::cell::Cell;
    thread_local!(static LAST: Cell<(Duration, Duration)> = Cell::default());
    let now = uptime();
    let (read_at, reading) = LAST.get();
    if now < read_at + Duration::from_millis(1) {
        return reading;
    }
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    LAST.set((now, Duration::new(time.tv_sec as u64, time.tv_nsec as u32)));
    LAST.get().1
}

/// Returns a time that passes at least as fast as the CPU time of this thread.
#[cfg(not(target_os = "linux"))]
pub(crate) fn thread_time() -> Duration {
    uptime()
}

/// Returns the time since boot, including time spent suspended.
#[cfg(target_os = "linux")]
fn uptime() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the time since the first call. Whether it includes suspends depends on the system.
#[cfg(not(target_os = "linux"))]
fn uptime() -> Duration {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    START.get_or_init(Instant::now).elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_matches_its_timestamp() {
        let clock = Clock::start();
        let before = Instant::now();
        let due = clock.instant(clock.now().plus(5_000));
        // Timestamps have millisecond resolution.
        assert!(due > before + Duration::from_millis(4_998));
        assert!(due <= Instant::now() + Duration::from_millis(5_000));
    }

    #[test]
    fn stepped_clock_reports_its_skew_and_keeps_deadlines_relative() {
        let clock = Clock::start();
        clock.step(-45_000);
        assert!(clock.wall_offset.ms().abs_diff(45_000) < 5_000);
        assert!(clock.instant(clock.now().plus(60_000)) > Instant::now() + Duration::from_secs(50));
    }

    #[test]
    fn past_timestamp_is_due_immediately() {
        let clock = Clock::start();
        assert!(clock.instant(Timestamp(1)) <= Instant::now());
    }
}
