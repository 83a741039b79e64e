//! Warns while this machine's wall clock differs from the cluster time, and records both.

use super::TimeFile;
use crate::clock::Clock;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The skew from which the node warns, in milliseconds. It reports the end below half of that.
const WARN_FROM_MS: u64 = 2_000;

/// Runs until it is dropped.
pub(crate) async fn watch_skew(clock: Arc<Clock>, mut file: TimeFile) {
    let mut is_skewed = false;
    loop {
        let skew_ms = clock.wall_offset().ms();
        if !is_skewed && skew_ms.unsigned_abs() >= WARN_FROM_MS {
            is_skewed = true;
            warn!(
                skew_ms,
                "this machine's clock differs from the cluster time, which the node uses instead; \
                 synchronise the clocks with NTP"
            );
        } else if is_skewed && skew_ms.unsigned_abs() < WARN_FROM_MS / 2 {
            is_skewed = false;
            info!("this machine's clock agrees with the cluster time again");
        }
        file.update(&clock).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
