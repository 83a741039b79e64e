//! The harness's only access to real time: deadlines, a stopwatch and polling. Every wait has a
//! timeout.

use std::time::{Duration, Instant};

/// The timeout for operations that should complete immediately. It is generous because test
/// machines are busy; a test about timing sets its own limit.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two attempts of [`eventually`].
const PAUSE: Duration = Duration::from_millis(10);

/// A point in time at which waiting ends.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Creates a deadline `limit` from now.
    #[must_use]
    pub fn after(limit: Duration) -> Self {
        Self(now() + limit)
    }

    /// Returns the remaining time; zero once the deadline has passed.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.0.saturating_duration_since(now())
    }

    /// Returns whether the deadline has passed.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.left().is_zero()
    }
}

/// Measures elapsed time.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts the stopwatch.
    #[must_use]
    pub fn start() -> Self {
        Self(now())
    }

    /// Returns the time since the start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        now().saturating_duration_since(self.0)
    }
}

#[expect(clippy::disallowed_methods, reason = "black-box tests run in real time")]
fn now() -> Instant {
    Instant::now()
}

/// Sleeps. Use it only between polls, or when the test is about time passing.
#[expect(
    clippy::disallowed_methods,
    reason = "sleeps between polls, never instead of waiting for an event"
)]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Polls `attempt` until it returns a value.
///
/// # Panics
/// If there is none after `limit`. The message includes `what`.
#[track_caller]
pub fn eventually<T>(what: &str, limit: Duration, mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Deadline::after(limit);
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(
            !deadline.is_over(),
            "timed out after {} s waiting for: {what}",
            limit.as_secs_f32()
        );
        pause(PAUSE);
    }
}
