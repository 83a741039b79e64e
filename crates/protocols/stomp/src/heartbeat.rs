//! The heart-beats of both directions.
// rabbitmq: the client's intervals apply, in whole seconds

use leveret_model::Timestamp;

use crate::fault::{Fault, Outcome};
use crate::frame::{Frame, parse_number};
use crate::limits::PAUSED_HEARTBEAT_MS;

/// The intervals after which a silent client is closed.
const MISSED_MAX: u64 = 3;

/// The negotiated intervals, of which 0 means none, and the timers.
#[derive(Debug, Default)]
pub(crate) struct Heartbeat {
    pub(crate) send_ms: u64,
    pub(crate) receive_ms: u64,
    last_input: Timestamp,
    /// The time of the last check for output, and the bytes that had been written by then.
    checked: (Timestamp, u64),
    /// Whether the socket is not read, so that the client's silence means nothing.
    is_paused: bool,
}

impl Heartbeat {
    pub(crate) fn negotiate(connect: Frame<'_>, now: Timestamp) -> Outcome<Self> {
        let interval = |text: &str| match parse_number::<u64>(text.as_bytes())? {
            0 => Some(0),
            ms => Some((ms / 1000).clamp(1, u16::MAX.into()) * 1000),
        };
        let text = connect.text("heart-beat")?;
        let pair = text.as_deref().unwrap_or("0,0").split_once(',');
        let Some((receive_ms, send_ms)) = pair.and_then(|(a, b)| interval(a).zip(interval(b)))
        else {
            return Err(Fault::invalid_header("heart-beat", "two numbers, such as 10000,10000"));
        };
        Ok(Self { send_ms, receive_ms, last_input: now, checked: (now, 0), is_paused: false })
    }

    pub(crate) fn seconds(&self) -> u16 {
        (self.receive_ms / 1000) as u16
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

    /// Returns whether to send a heart-beat of one byte. `n_written` counts all output so far.
    pub(crate) fn take_beat(&mut self, now: Timestamp, n_written: u64) -> bool {
        if self.next_check().is_none_or(|at| now < at) {
            return false;
        }
        let is_idle = n_written == self.checked.1;
        self.checked = (now, n_written + u64::from(is_idle));
        is_idle
    }

    fn next_check(&self) -> Option<Timestamp> {
        match self.send_ms {
            0 => self.is_paused.then(|| self.checked.0.plus(PAUSED_HEARTBEAT_MS)),
            ms => Some(self.checked.0.plus(ms / 2)),
        }
    }

    fn silence_deadline(&self) -> Option<Timestamp> {
        let is_timed = self.receive_ms > 0 && !self.is_paused;
        is_timed.then(|| self.last_input.plus(MISSED_MAX * self.receive_ms))
    }
}
