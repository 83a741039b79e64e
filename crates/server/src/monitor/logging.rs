//! Logging to standard error. A connection logs one line when it opens and one when it closes.
//! Nothing is logged per message, and passwords are never logged. Control characters are escaped.

mod escaping;
mod level;
mod rate_limit;

use crate::config::{Log, LogFormat};
use escaping::{EscapedFields, EscapedJson};
use level::{LevelGate, LevelHandle};
use rate_limit::{RateLimit, Suppressed};
use std::io::IsTerminal as _;
use tracing::{Subscriber, warn};
use tracing_subscriber::Layer as _;
use tracing_subscriber::filter::FilterExt as _;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Installs the global subscriber. Must be called only once.
///
/// # Errors
/// Fails if the level is invalid or a subscriber is already installed.
pub fn start(log: &Log) -> Result<LogControl, LogError> {
    let (subscriber, control) = subscriber(log, std::io::stderr, std::io::stderr().is_terminal())?;
    subscriber.try_init().map_err(|error| LogError(error.to_string()))?;
    Ok(control)
}

/// Builds a subscriber that writes to `writer`. `color` enables ANSI colours in the text format.
pub(crate) fn subscriber<W>(
    log: &Log,
    writer: W,
    color: bool,
) -> Result<(impl Subscriber + Send + Sync + use<W>, LogControl), LogError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (gate, level) = LevelGate::new(&log.level)?;
    let rate_limit = RateLimit::default();
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    let lines = match log.format {
        LogFormat::Plain => {
            lines.with_ansi(color).with_target(false).fmt_fields(EscapedFields).boxed()
        }
        LogFormat::Json => lines
            .json()
            .flatten_event(true)
            .with_span_list(false)
            .map_event_format(EscapedJson)
            .boxed(),
    };
    let lines = lines.with_filter(gate.and(rate_limit.clone()));
    Ok((tracing_subscriber::registry().with(lines), LogControl { level, rate_limit }))
}

/// A handle for changing the log level at runtime.
#[derive(Clone, Debug)]
pub struct LogControl {
    level: LevelHandle,
    rate_limit: RateLimit,
}

impl LogControl {
    /// Replaces the log level or filter.
    ///
    /// # Errors
    /// Fails without a change if `level` is invalid.
    pub fn set_level(&self, level: &str) -> Result<(), LogError> {
        self.level.set(level)
    }

    /// Starts a new rate limit interval and logs how many lines the last one suppressed.
    pub(crate) fn next_second(&self) {
        for Suppressed { message, n_lines } in self.rate_limit.next_second() {
            let like = message.as_str();
            warn!(lines = n_lines, like, "suppressed repeated log lines in the last second");
        }
    }
}

/// An error in setting up logging.
#[derive(Debug, thiserror::Error)]
#[error("log.level: {0}")]
pub struct LogError(String);
