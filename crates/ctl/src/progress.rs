//! A progress line on standard error for long operations, shown only on a terminal.

use crate::target::Target;
use leveret_client::escape;
use std::future::Future;
use std::io::{IsTerminal as _, Write as _};
use std::pin::pin;
use std::time::Duration;

/// Interval between updates of the line.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether standard error is a terminal.
pub(crate) fn is_interactive() -> bool {
    std::io::stderr().is_terminal()
}

/// Runs `work`. On a terminal, shows `label`, the elapsed seconds and the text from `detail` until
/// it completes.
pub async fn shown<T>(
    label: &str,
    work: impl Future<Output = T>,
    detail: impl AsyncFn() -> String,
) -> T {
    if !is_interactive() {
        return work.await;
    }
    let mut work = pin!(work);
    let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
    let mut seconds = 0;
    loop {
        tokio::select! {
            done = &mut work => {
                overwrite_line("");
                return done;
            }
            _ = refresh.tick() => {
                overwrite_line(&format!("{label}: {seconds} s{}", detail().await));
                seconds += 1;
            }
        }
    }
}

/// Describes the broker's current exchange and queue counts, as the detail of an import's progress
/// line.
pub(crate) async fn object_counts(target: &Target) -> String {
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
pub(super) fn overwrite_line(text: &str) {
    let text = escape::line(text);
    // A closed terminal is not an error.
    let _ = std::io::stderr().write_all(format!("\r\x1b[K{text}").as_bytes());
}
