//! The idle timeouts of both directions.
// spec: 2.4.5

use leveret_model::Timestamp;

use crate::limits::PAUSED_HEARTBEAT_MS;

/// The timeouts, of which 0 means none, and their timers.
#[derive(Debug, Default)]
pub(crate) struct IdleTimers {
    /// The longest silence of the broker that the client accepts.
    send_ms: u64,
    /// The longest silence of the client that the broker accepts.
    receive_ms: u64,
    last_input: Timestamp,
    /// The time of the last check for output, and the bytes that had been written by then.
    checked: (Timestamp, u64),
    /// Whether the socket is not read, so that the client's silence means nothing.
    is_paused: bool,
}

impl IdleTimers {
    pub(crate) fn new(send_ms: u64, receive_ms: u64, now: Timestamp) -> Self {
        Self { send_ms, receive_ms, last_input: now, checked: (now, 0), is_paused: false }
    }

    pub(crate) fn note_input(&mut self, now: Timestamp) {
        self.last_input = now;
    }

    pub(crate) fn set_paused(&mut self, is_paused: bool, now: Timestamp) {
        if self.is_paused {
            self.last_input = now;
        } else if is_paused && self.send_ms == 0 {
            self.checked.0 = now;
        }
        self.is_paused = is_paused;
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.next_check().into_iter().chain(self.silence_deadline()).min()
    }

    pub(crate) fn has_timed_out(&self, now: Timestamp) -> bool {
        self.silence_deadline().is_some_and(|at| now >= at)
    }

    /// Returns whether to send an empty frame. `n_written` counts all output so far. The frame
    /// counts as output, so the longest silence is two checks.
    pub(crate) fn take_beat(&mut self, now: Timestamp, n_written: u64) -> bool {
        if self.next_check().is_none_or(|at| now < at) {
            return false;
        }
        std::mem::replace(&mut self.checked, (now, n_written)).1 == n_written
    }

    fn next_check(&self) -> Option<Timestamp> {
        match self.send_ms {
            0 => self.is_paused.then(|| self.checked.0.plus(PAUSED_HEARTBEAT_MS / 2)),
            ms => Some(self.checked.0.plus(ms / 4)),
        }
    }

    fn silence_deadline(&self) -> Option<Timestamp> {
        (self.receive_ms > 0 && !self.is_paused).then(|| self.last_input.plus(self.receive_ms))
    }
}
