//! [`IdleTimer`]: the heartbeats of both directions.

use leveret_model::Timestamp;

/// The intervals of an [`IdleTimer`], of which 0 means none.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdleTimeouts {
    /// The negotiated interval, for the management API and the log.
    pub heartbeat_s: u16,
    /// The silence after which the client is closed.
    pub receive_ms: u32,
    /// The interval of the checks for output. A check that finds none sends a heartbeat.
    pub send_ms: u32,
    /// Replaces a `send_ms` of 0 while the socket is not read, because only a write can then detect
    /// that the client is gone.
    pub paused_send_ms: u32,
}

/// Decides when the broker sends a heartbeat, and when a client has been silent for too long.
#[derive(Debug, Default)]
pub struct IdleTimer {
    timeouts: IdleTimeouts,
    /// When the client last sent anything, or could not be read.
    heard_at: Timestamp,
    /// The time of the last check for output.
    checked_at: Timestamp,
    /// The bytes that had been written by then.
    n_written: u64,
    /// Whether the socket is not read, so that the client's silence means nothing.
    is_paused: bool,
}

impl IdleTimer {
    /// Starts both directions.
    #[must_use]
    pub fn new(timeouts: IdleTimeouts, now: Timestamp) -> Self {
        Self { timeouts, heard_at: now, checked_at: now, n_written: 0, is_paused: false }
    }

    /// Returns the negotiated interval in seconds.
    #[must_use]
    pub fn heartbeat_s(&self) -> u16 {
        self.timeouts.heartbeat_s
    }

    /// Suspends or resumes the timeout, which then starts again.
    #[inline]
    pub fn set_paused(&mut self, is_paused: bool, now: Timestamp) {
        if self.is_paused || is_paused {
            self.heard_at = now;
        }
        if !self.is_paused && is_paused && self.timeouts.send_ms == 0 {
            self.checked_at = now;
        }
        self.is_paused = is_paused;
    }

    /// Keeps the heartbeat that was just written from counting as output, so that the next check
    /// sends another. `n_written` counts all output so far.
    pub fn discount_heartbeat(&mut self, n_written: u64) {
        self.n_written = n_written;
    }

    /// Returns when the timer is due. A paused timeout is due too, to learn that the pause is over.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.next_check().into_iter().chain(self.silence_deadline()).min()
    }

    #[inline]
    pub(super) fn note_input(&mut self, now: Timestamp) {
        self.heard_at = now;
    }

    pub(super) fn has_timed_out(&self, now: Timestamp) -> bool {
        !self.is_paused && self.silence_deadline().is_some_and(|at| now >= at)
    }

    /// Returns whether to send a heartbeat. `n_written` counts all output so far.
    pub(super) fn take_heartbeat(&mut self, n_written: u64, now: Timestamp) -> bool {
        if self.next_check().is_none_or(|at| now < at) {
            return false;
        }
        self.checked_at = now;
        std::mem::replace(&mut self.n_written, n_written) == n_written
    }

    #[inline]
    fn next_check(&self) -> Option<Timestamp> {
        let ms = match self.timeouts.send_ms {
            0 if self.is_paused => self.timeouts.paused_send_ms,
            ms => ms,
        };
        (ms > 0).then(|| self.checked_at.plus(ms.into()))
    }

    #[inline]
    fn silence_deadline(&self) -> Option<Timestamp> {
        let ms = self.timeouts.receive_ms;
        (ms > 0).then(|| self.heard_at.plus(ms.into()))
    }
}
