//! The idle timeouts of both peers.

// spec: 2.4.5 idle timeout of a connection

use bytes::BytesMut;
use leveret_amqp10::put_heartbeat;

use super::Error;

/// The shortest time between two ticks, whatever a peer asks for.
const INTERVAL_MS_MIN: u32 = 25;

/// The number of heartbeats within the peer's timeout.
const BEATS_PER_TIMEOUT: u32 = 3;

#[derive(Debug)]
pub(super) struct Idle {
    /// The announced timeout. The real one is twice as long, as the specification advises.
    timeout_ms: Option<u32>,
    beat_interval_ms: Option<u32>,
    silent_ms: u32,
    since_beat_ms: u32,
}

impl Idle {
    pub(super) fn new(timeout_ms: Option<u32>) -> Self {
        Self { timeout_ms, beat_interval_ms: None, silent_ms: 0, since_beat_ms: 0 }
    }

    pub(super) fn set_peer_timeout(&mut self, timeout_ms: Option<u32>) {
        self.beat_interval_ms = timeout_ms.filter(|ms| *ms > 0).map(|ms| ms / BEATS_PER_TIMEOUT);
    }

    pub(super) fn interval_ms(&self) -> Option<u32> {
        let shortest = self.timeout_ms.into_iter().chain(self.beat_interval_ms).min()?;
        Some((shortest / 2).max(INTERVAL_MS_MIN))
    }

    pub(super) fn tick(
        &mut self,
        elapsed_ms: u32,
        has_heard: bool,
        out: &mut BytesMut,
    ) -> Result<(), Error> {
        self.silent_ms = if has_heard { 0 } else { self.silent_ms.saturating_add(elapsed_ms) };
        if self.timeout_ms.is_some_and(|ms| self.silent_ms >= ms.saturating_mul(2)) {
            return Err(Error::Silent(self.silent_ms));
        }
        self.since_beat_ms = self.since_beat_ms.saturating_add(elapsed_ms);
        if self.beat_interval_ms.is_some_and(|ms| self.since_beat_ms >= ms) && out.is_empty() {
            self.since_beat_ms = 0;
            put_heartbeat(out);
        }
        Ok(())
    }
}
