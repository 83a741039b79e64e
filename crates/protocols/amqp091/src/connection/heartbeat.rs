//! Heartbeat timers for both directions.
//!
//! A heartbeat is sent after half an interval without output. Input is checked once per interval,
//! and the peer times out after two checks without any. A client that disabled heartbeats is still
//! sent some while its socket is not read, because only a write can then detect that it is gone.
// rabbitmq: heartbeats

use leveret_model::Timestamp;

use crate::limits::PAUSED_HEARTBEAT_MS;

/// The result of a heartbeat tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeartbeatAction {
    /// A heartbeat must be sent.
    pub(crate) send: bool,
    /// The peer has been silent for too long.
    pub(crate) timed_out: bool,
}

/// The heartbeat state of a connection. Disabled before tuning and with an interval of 0.
#[derive(Debug, Default)]
pub(crate) struct Heartbeat {
    interval_ms: u64,
    next_send: Timestamp,
    sent: u64,
    next_check: Timestamp,
    received: u64,
    silent_checks: u32,
    paused: bool,
}

impl Heartbeat {
    pub(crate) fn start(&mut self, seconds: u16, now: Timestamp) {
        self.interval_ms = u64::from(seconds) * 1000;
        self.next_send = now.plus(self.interval_ms / 2);
        self.next_check = now.plus(self.interval_ms);
    }

    pub(crate) fn seconds(&self) -> u16 {
        (self.interval_ms / 1000) as u16
    }

    /// Suspends or resumes the timeout. The peer's silence cannot be measured while the socket is
    /// not read.
    pub(crate) fn pause(&mut self, paused: bool, now: Timestamp) {
        if !self.paused && paused && self.interval_ms == 0 {
            self.next_send = now.plus(PAUSED_HEARTBEAT_MS);
        }
        if self.paused && !paused {
            self.silent_checks = 0;
            self.next_check = now.plus(self.interval_ms);
        }
        self.paused = paused;
    }

    /// Returns the interval between checks for idle output, in milliseconds.
    fn send_interval(&self) -> Option<u64> {
        match (self.interval_ms, self.paused) {
            (0, false) => None,
            (0, true) => Some(PAUSED_HEARTBEAT_MS),
            (interval, _) => Some(interval / 2),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.send_interval()?;
        Some(if self.paused { self.next_send } else { self.next_send.min(self.next_check) })
    }

    /// Runs the timers. `sent` and `received` are the connection's total byte counts.
    pub(crate) fn tick(&mut self, now: Timestamp, sent: u64, received: u64) -> HeartbeatAction {
        let mut due = HeartbeatAction::default();
        let Some(send_interval) = self.send_interval() else { return due };
        if now >= self.next_send {
            due.send = sent == self.sent;
            self.sent = sent;
            self.next_send = now.plus(send_interval);
        }
        if now >= self.next_check && !self.paused {
            self.silent_checks = if received == self.received { self.silent_checks + 1 } else { 0 };
            self.received = received;
            self.next_check = now.plus(self.interval_ms);
            due.timed_out = self.silent_checks >= 2;
        }
        due
    }

    /// Records that a heartbeat was sent, so that it does not count as traffic.
    pub(crate) fn note_sent(&mut self, sent: u64) {
        self.sent = sent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_is_sent_after_an_idle_half_interval() {
        let mut heartbeat = Heartbeat::default();
        heartbeat.start(10, Timestamp(0));
        assert_eq!(heartbeat.next_deadline(), Some(Timestamp(5000)));
        assert!(!heartbeat.tick(Timestamp(5000), 100, 1).send);
        assert!(heartbeat.tick(Timestamp(10_000), 100, 2).send);
        heartbeat.note_sent(108);
        assert!(heartbeat.tick(Timestamp(15_000), 108, 3).send);
    }

    #[test]
    fn silent_peer_times_out_after_two_to_three_intervals() {
        let mut heartbeat = Heartbeat::default();
        heartbeat.start(1, Timestamp(0));
        assert!(!heartbeat.tick(Timestamp(1000), 0, 5).timed_out);
        assert!(!heartbeat.tick(Timestamp(2000), 0, 5).timed_out);
        assert!(heartbeat.tick(Timestamp(3000), 0, 5).timed_out);
    }

    #[test]
    fn paused_peer_does_not_time_out() {
        let mut heartbeat = Heartbeat::default();
        heartbeat.start(1, Timestamp(0));
        heartbeat.pause(true, Timestamp(0));
        for second in 1..10 {
            assert!(!heartbeat.tick(Timestamp(second * 1000), 0, 0).timed_out);
        }
        heartbeat.pause(false, Timestamp(10_000));
        assert!(!heartbeat.tick(Timestamp(11_000), 0, 5).timed_out);
    }

    #[test]
    fn paused_peer_gets_heartbeats_even_if_they_are_disabled() {
        let mut heartbeat = Heartbeat::default();
        heartbeat.start(0, Timestamp(0));
        heartbeat.pause(true, Timestamp(1000));
        let first = Timestamp(1000).plus(PAUSED_HEARTBEAT_MS);
        assert_eq!(heartbeat.next_deadline(), Some(first));
        assert!(!heartbeat.tick(first, 100, 1).send, "earlier output counts as traffic");
        let second = first.plus(PAUSED_HEARTBEAT_MS);
        assert_eq!(
            heartbeat.tick(second, 100, 1),
            HeartbeatAction { send: true, timed_out: false }
        );
        heartbeat.pause(false, second);
        assert_eq!(heartbeat.next_deadline(), None);
    }

    #[test]
    fn zero_interval_disables_heartbeats() {
        let mut heartbeat = Heartbeat::default();
        heartbeat.start(0, Timestamp(0));
        assert_eq!(heartbeat.next_deadline(), None);
        assert_eq!(heartbeat.tick(Timestamp(1 << 40), 0, 0), HeartbeatAction::default());
    }
}
