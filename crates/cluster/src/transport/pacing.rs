//! Slows a frame connection down to the speed of the receiver's disk, while its memory is short.
//!
//! The socket is not read meanwhile, so the sender's bulk traffic waits for the peer connection's
//! budget. Heartbeats, leases and Raft use the call connection.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// The payload up to which a frame is never followed by a pause.
const SMALL_BYTES: usize = 32 << 10;

/// The least rate of reading, in bytes per millisecond. Acks and small messages wait behind the
/// large frames, so a stalled disk must not stop those.
const BYTES_PER_MS_MIN: usize = 4 << 10;

/// The longest pause. It is well below the silence at which the sender closes the connection.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often a pause checks whether it can end.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Waits after a frame with a payload of `bytes` while `is_congested`, for a bounded time.
pub(super) async fn pause_after(bytes: usize, is_congested: impl Fn() -> bool) {
    if bytes <= SMALL_BYTES || !is_congested() {
        return;
    }
    let pause = Duration::from_millis((bytes / BYTES_PER_MS_MIN) as u64).min(PAUSE_MAX);
    let relief = async {
        while is_congested() {
            sleep(CHECK_INTERVAL).await;
        }
    };
    // Either outcome ends the pause.
    let _ = timeout(pause, relief).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns whether a pause ends within `ms`, if the first `n_congested` checks find congestion.
    async fn ends_within(ms: u64, bytes: usize, n_congested: u32) -> bool {
        let n_checks = Cell::new(0);
        let is_congested = || n_checks.replace(n_checks.get() + 1) < n_congested;
        timeout(Duration::from_millis(ms), pause_after(bytes, is_congested)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn pause_ends_with_the_congestion_or_at_its_bound() {
        assert!(ends_within(1, SMALL_BYTES, u32::MAX).await);
        assert!(ends_within(50, 16 << 20, 5).await);
        for (bytes, ms) in [(256 << 10, 64), (16 << 20, 1000)] {
            assert!(!ends_within(ms - 10, bytes, u32::MAX).await);
            assert!(ends_within(ms + 10, bytes, u32::MAX).await);
        }
    }
}
