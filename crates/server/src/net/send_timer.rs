//! The send timeout: detects a client that has stopped reading its socket. This module does no IO.
//!
//! The timer runs while output waits for a full socket. It restarts when the socket takes bytes or
//! the client settles a delivery. The latter matters because a slow consumer can work through its
//! receive buffer for minutes before TCP reopens the window.
//!
//! The kernel reports a socket as writable only once a third of its buffer is free, which can be
//! megabytes. The connection therefore also *probes* a full socket with a write at each deadline.
// rabbitmq: tcp_listen_options.send_timeout

use leveret_engine::Timestamp;

/// The interval between probes in milliseconds, which is also the precision of the timeout.
const PROBE_INTERVAL_MS: u64 = 1000;

/// The send timer of one connection.
pub(super) struct SendTimer {
    timeout_ms: Option<u64>,
    /// `None` while no output waits.
    running: Option<Running>,
}

struct Running {
    expires_at: Timestamp,
    next_probe: Timestamp,
    /// The client's settle count at the last restart.
    n_settles: u64,
}

impl SendTimer {
    /// Creates a stopped timer. Without a timeout it never runs.
    pub(super) fn new(timeout_ms: Option<u64>) -> Self {
        Self { timeout_ms, running: None }
    }

    /// Records that all output is written.
    pub(super) fn stop(&mut self) {
        self.running = None;
    }

    /// Records that a write has left output waiting, and returns whether the timeout has expired.
    /// The timeout starts afresh with `restart`, or if `n_settles` has changed.
    pub(super) fn on_full_socket(&mut self, now: Timestamp, restart: bool, n_settles: u64) -> bool {
        let Some(timeout_ms) = self.timeout_ms else { return false };
        let expires_at = Timestamp(now.0.saturating_add(timeout_ms));
        let next_probe = now.plus(PROBE_INTERVAL_MS);
        let running = self.running.get_or_insert(Running { expires_at, next_probe, n_settles });
        if restart || running.n_settles != n_settles {
            (running.expires_at, running.n_settles) = (expires_at, n_settles);
        }
        if now >= running.next_probe {
            running.next_probe = next_probe;
        }
        now >= running.expires_at
    }

    /// Returns when the socket must be probed next.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.running.as_ref().map(|running| running.next_probe.min(running.expires_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Follows the timer's deadlines from time 0, and returns when it expires.
    fn expiry(mut timer: SendTimer, progress: impl Fn(u64) -> (bool, u64)) -> Option<u64> {
        let mut now = Timestamp(0);
        loop {
            let (restart, n_settles) = progress(now.0);
            if timer.on_full_socket(now, restart, n_settles) {
                return Some(now.0);
            }
            now = timer.deadline()?;
        }
    }

    #[test]
    fn timeout_counts_from_the_last_write_or_settle() {
        let timer = || SendTimer::new(Some(2500));
        assert_eq!(expiry(timer(), |_| (false, 7)), Some(2500));
        assert_eq!(expiry(timer(), |now| (now <= 9000, 0)), Some(11_500));
        assert_eq!(expiry(timer(), |now| (false, now.min(9000))), Some(11_500));
    }

    #[test]
    fn stopped_or_disabled_timer_has_no_deadline() {
        assert_eq!(expiry(SendTimer::new(None), |_| (false, 0)), None);
        let mut timer = SendTimer::new(Some(10));
        timer.on_full_socket(Timestamp(0), false, 0);
        timer.stop();
        assert_eq!(timer.deadline(), None);
        assert!(!timer.on_full_socket(Timestamp(100), false, 0));
    }
}
