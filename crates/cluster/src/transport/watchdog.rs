//! Tells a dead connection from a slow one. TCP alone takes minutes to detect a network partition.
//!
//! A response can wait behind megabytes in socket buffers, so the receiver also reports once per
//! [`PROBE_INTERVAL`] that bytes are arriving. The sender closes the connection only when nothing
//! at all comes back.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Interval, MissedTickBehavior};

use super::stream::StreamError;

/// How long a connection may be silent while a response is due before it is closed.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(4);

/// How often that timeout is checked, and how often a receiver reports progress.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The first protocol version whose receivers report progress and accept bulk connections.
pub(super) const PROGRESS_VERSION: u16 = 4;

/// An older peer counts as alive whenever its socket has accepted this many bytes of a long write.
const PIECE_BYTES: usize = 1 << 20;

/// Returns a timer that ticks every [`PROBE_INTERVAL`]. A pause of this process counts as one tick.
pub(super) fn probe_timer() -> Interval {
    let mut timer = tokio::time::interval(PROBE_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer.reset();
    timer
}

/// Counts the probe intervals since a connection's last sign of life.
pub(super) struct Watchdog {
    version: u16,
    n_silent: AtomicU32,
}

impl Watchdog {
    /// Creates the watchdog of a connection with this protocol version.
    pub(super) fn new(version: u16) -> Self {
        Self { version, n_silent: AtomicU32::new(0) }
    }

    /// Records a sign of life.
    pub(super) fn reset(&self) {
        self.n_silent.store(0, Ordering::Relaxed);
    }

    /// Counts a probe interval, and fails after [`SILENCE_MAX`] of silence.
    pub(super) fn tick(&self) -> Result<(), StreamError> {
        let n_silent = self.n_silent.fetch_add(1, Ordering::Relaxed) + 1;
        if PROBE_INTERVAL * n_silent > SILENCE_MAX { Err(StreamError::TimedOut) } else { Ok(()) }
    }

    /// Writes `bytes`, however long that takes. The caller ticks the watchdog concurrently.
    pub(super) async fn write<W: AsyncWrite + Unpin>(
        &self,
        writer: &mut W,
        bytes: &[u8],
    ) -> Result<(), StreamError> {
        for piece in bytes.chunks(PIECE_BYTES) {
            writer.write_all(piece).await?;
            if piece.len() == PIECE_BYTES && self.version < PROGRESS_VERSION {
                self.reset();
            }
        }
        // TLS may buffer the tail.
        Ok(writer.flush().await?)
    }
}
