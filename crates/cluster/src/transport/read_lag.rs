//! Measures how far the receiver of a frame connection is behind its sender.
//!
//! The receiver's task handles frames itself, on a runtime that it shares with other work. It
//! cannot report that it is busy, so another task reads this measurement.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::watchdog::PROBE_INTERVAL;

/// The shortest lag that is reported. Timers are that late on any busy machine.
const LAG_MIN: Duration = Duration::from_millis(100);

/// How long a receiver that handles no frame at all counts as busy. After that it has hung.
pub(super) const BUSY_MAX: Duration = Duration::from_secs(10);

/// The progress of one connection's receiver.
pub(super) struct ReadLag(Mutex<Position>);

struct Position {
    /// The frames that had arrived by this time are handled.
    handled_upto: Instant,
    /// When the receiver's task last ran.
    ran_at: Instant,
}

impl ReadLag {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Position { handled_upto: now(), ran_at: now() }))
    }

    /// Records that no frame waits. An idle receiver calls it once per [`PROBE_INTERVAL`].
    pub(super) fn note_drained(&self) {
        let now = now();
        *self.0.lock() = Position { handled_upto: now, ran_at: now };
    }

    /// Records a keepalive, which was sent one [`PROBE_INTERVAL`] after the previous one. A
    /// connection that is saturated is never drained, and may still have little lag.
    pub(super) fn note_keepalive(&self) {
        let mut position = self.0.lock();
        position.handled_upto = now().min(position.handled_upto + PROBE_INTERVAL);
    }

    /// Records that the receiver's task runs.
    pub(super) fn note_running(&self) {
        self.0.lock().ran_at = now();
    }

    /// Returns the least time for which a frame may have been waiting, unless the receiver keeps up
    /// or has hung.
    pub(super) fn get(&self) -> Option<Duration> {
        let position = self.0.lock();
        let lag = position.handled_upto.elapsed().saturating_sub(PROBE_INTERVAL);
        (lag >= LAG_MIN && position.ran_at.elapsed() <= BUSY_MAX).then_some(lag)
    }
}

#[expect(clippy::disallowed_methods, reason = "connections time out by the local monotonic clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn saturated_receiver_lags_only_by_the_keepalives_that_it_has_not_reached() {
        let lag = ReadLag::new();
        for _ in 0..20 {
            advance(PROBE_INTERVAL).await;
            lag.note_running();
            assert_eq!(lag.get(), None);
            lag.note_keepalive();
        }
        advance(3 * PROBE_INTERVAL).await;
        assert_eq!(lag.get(), Some(2 * PROBE_INTERVAL));
        lag.note_keepalive();
        assert_eq!(lag.get(), Some(PROBE_INTERVAL));
        lag.note_drained();
        assert_eq!(lag.get(), None);
    }
}
