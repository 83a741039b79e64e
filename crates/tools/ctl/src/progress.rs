//! The progress of long operations, drawn by indicatif on standard error if that is a terminal.

use crate::target::Target;
use indicatif::{ProgressBar, ProgressStyle};
use leveret_api::{ObjectTotals, Overview};
use leveret_client::escape;
use std::future::Future;
use std::io::IsTerminal as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Interval between requests for the detail of [`shown`].
const DETAIL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between redraws, which go on while the operation blocks its thread.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

const SPINNER: &str = "{spinner} {msg} ({elapsed})";
const BAR: &str = "[{bar:20}] {human_pos} of {human_len} {msg} ({elapsed})";

/// Returns whether standard error is a terminal.
pub(crate) fn is_interactive() -> bool {
    std::io::stderr().is_terminal()
}

/// A progress display. Dropping it erases it, so that a result or an error starts on a clean line.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Shows `text` and the elapsed time, for work of unknown length.
    pub(crate) fn spinner(text: &str) -> Self {
        Self::start(SPINNER, text)
    }

    /// Shows a bar and "N of M `text`"; see [`Self::set_count`].
    pub(crate) fn bar(text: &str) -> Self {
        Self::start(BAR, text)
    }

    fn start(template: &str, text: &str) -> Self {
        let bar = ProgressBar::no_length()
            .with_style(style(template))
            .with_message(escape::line(text).into_owned());
        if !bar.is_hidden() {
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        Self(bar)
    }

    pub(crate) fn set_text(&self, text: &str) {
        self.0.set_message(escape::line(text).into_owned());
    }

    pub(crate) fn set_count(&self, done: u64, total: u64) {
        self.0.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        // The redrawing thread may hold the bar, and would otherwise erase it too late.
        self.0.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template);
    style.unwrap_or_else(|_| ProgressStyle::default_spinner()).progress_chars("=> ")
}

/// Replaces the text of the process's progress line. Empty text erases the line, which the caller
/// must do before it prints anything else.
pub(super) fn overwrite_line(text: &str) {
    static LINE: Mutex<Option<Progress>> = Mutex::new(None);
    let mut line = LINE.lock().unwrap_or_else(PoisonError::into_inner);
    match &*line {
        _ if text.is_empty() => *line = None,
        Some(progress) => progress.set_text(text),
        None => *line = Some(Progress::spinner(text)),
    }
}

/// Runs `work`. On a terminal, shows `label`, the text from `detail` and the elapsed time until it
/// completes.
pub async fn shown<T>(
    label: &str,
    work: impl Future<Output = T>,
    detail: impl AsyncFn() -> String,
) -> T {
    if !is_interactive() {
        return work.await;
    }
    let progress = Progress::spinner(label);
    let mut work = std::pin::pin!(work);
    loop {
        let next_detail = async {
            tokio::time::sleep(DETAIL_INTERVAL).await;
            detail().await
        };
        tokio::select! {
            done = &mut work => return done,
            text = next_detail => progress.set_text(&format!("{label}{text}")),
        }
    }
}

/// Describes the broker's current exchange and queue counts, as the detail of an import's progress
/// line.
pub(crate) async fn object_counts(target: &Target) -> String {
    let overview = target.read::<Overview>("/api/overview?columns=object_totals").await;
    let Ok(Overview { object_totals: ObjectTotals { exchanges, queues, .. }, .. }) = overview
    else {
        return String::new();
    };
    format!(", the broker has {exchanges} exchanges and {queues} queues")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_valid_and_text_is_escaped() {
        assert!([SPINNER, BAR].iter().all(|it| ProgressStyle::with_template(it).is_ok()));
        let progress = Progress(ProgressBar::hidden());
        progress.set_text("a\u{1b}[2J");
        progress.set_count(2, 5);
        let bar = &progress.0;
        assert_eq!((&*bar.message(), bar.position(), bar.length()), ("a\\u{1b}[2J", 2, Some(5)));
    }
}
