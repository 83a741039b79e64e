//! A progress line on standard error for long operations, shown only on a terminal.

use crate::target::Target;
use std::future::Future;
use std::io::{IsTerminal as _, Write as _};
use std::pin::pin;
use std::time::Duration;

/// Interval between updates of the line.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Returns whether standard error is a terminal.
pub(crate) fn is_watched() -> bool {
    std::io::stderr().is_terminal()
}

/// Runs `work`. On a terminal, shows `label`, the elapsed seconds and the text from `detail` until
/// it completes.
pub async fn shown<T>(
    what: &str,
    work: impl Future<Output = T>,
    look: impl AsyncFn() -> String,
) -> T {
    if !is_watched() {
        return work.await;
    }
    let mut work = pin!(work);
    let mut renew = tokio::time::interval(RENEW_EVERY);
    let mut seconds = 0;
    loop {
        tokio::select! {
            done = &mut work => {
                write_over("");
                return done;
            }
            _ = renew.tick() => {
                write_over(&format!("{what}: {seconds} s{}", look().await));
                seconds += 1;
            }
        }
    }
}

/// Describes the broker's current exchange and queue counts, as the detail of an import's progress
/// line.
pub(crate) async fn objects(target: &Target) -> String {
    let overview = target.get("/api/overview?columns=object_totals").await.unwrap_or_default();
    let totals = &overview["object_totals"];
    match (totals["exchanges"].as_u64(), totals["queues"].as_u64()) {
        (Some(exchanges), Some(queues)) => {
            format!(", the broker has {exchanges} exchanges and {queues} queues")
        }
        _ => String::new(),
    }
}

/// Replaces the text of the progress line.
pub(super) fn write_over(text: &str) {
    // A closed terminal is not an error.
    let _unseen = std::io::stderr().write_all(format!("\r\x1b[K{text}").as_bytes());
}
