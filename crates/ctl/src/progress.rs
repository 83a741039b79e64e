//! Long work in front of a person: a line on the terminal that is renewed, and nothing where nobody looks.

use crate::target::Target;
use std::future::Future;
use std::io::{IsTerminal as _, Write as _};
use std::pin::pin;
use std::time::Duration;

/// How often the line is renewed.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Whether a person looks.
pub(crate) fn is_watched() -> bool {
    std::io::stderr().is_terminal()
}

/// Does the work, and shows a person meanwhile how long it goes on and what `look` finds.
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

/// How many queues and exchanges a broker has by now, for whoever watches an import.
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

/// Shows another text in the same line.
pub(super) fn write_over(text: &str) {
    // Nobody may be looking.
    let _unseen = std::io::stderr().write_all(format!("\r\x1b[K{text}").as_bytes());
}
