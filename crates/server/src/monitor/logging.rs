//! Logging to standard error. A connection logs one line when it opens and one when it closes.
//! Nothing is logged per message, and passwords are never logged.

mod rate_limit;

use crate::config::{Log, LogFormat};
use rate_limit::RateLimit;
use std::io::IsTerminal as _;
use tracing::warn;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _, Registry, reload};

/// Installs the global subscriber. Must be called only once.
///
/// # Errors
/// Fails if the level is invalid or a subscriber is already installed.
pub fn start(log: &Log) -> Result<LogControl, LogError> {
    let (filter, control) = reload::Layer::new(filter(&log.level)?);
    let rate_limit = RateLimit::default();
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let lines = match log.format {
        LogFormat::Plain => {
            let lines = lines.with_ansi(std::io::stderr().is_terminal()).with_target(false);
            lines.with_filter(rate_limit.clone()).boxed()
        }
        LogFormat::Json => lines.json().flatten_event(true).with_filter(rate_limit.clone()).boxed(),
    };
    let started = tracing_subscriber::registry().with(filter).with(lines).try_init();
    started.map_err(|error| LogError(error.to_string()))?;
    Ok(LogControl { control, rate_limit })
}

/// A handle for changing the log level at runtime.
#[derive(Clone, Debug)]
pub struct LogControl {
    control: reload::Handle<EnvFilter, Registry>,
    rate_limit: RateLimit,
}

impl LogControl {
    /// Replaces the log level or filter.
    ///
    /// # Errors
    /// Fails without a change if `level` is invalid.
    pub fn set_level(&self, level: &str) -> Result<(), LogError> {
        let filter = filter(level)?;
        self.control.reload(filter).map_err(|error| LogError(error.to_string()))
    }

    /// Starts a new rate limit interval and logs how many lines the last one suppressed.
    pub(crate) fn next_second(&self) {
        let lines = self.rate_limit.next_second();
        if lines > 0 {
            warn!(lines, "suppressed repeated log lines in the last second");
        }
    }
}

/// An error in setting up logging.
#[derive(Debug, thiserror::Error)]
#[error("log.level: {0}")]
pub struct LogError(String);

fn filter(level: &str) -> Result<EnvFilter, LogError> {
    let wrong = || {
        LogError(format!(
            "`{level}` is not a level: expected error, warn, info, debug or trace, or a filter such \
             as info,leveret_server=debug"
        ))
    };
    // A directive without `=` must be a level. `EnvFilter` would treat a misspelt level as a module
    // name and log nothing.
    const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
    for part in level.split(',').map(str::trim) {
        if !part.contains('=') && !LEVELS.contains(&part.to_ascii_lowercase().as_str()) {
            return Err(wrong());
        }
    }
    // openraft's logs are off unless the filter names it. leveret itself logs fatal Raft errors and
    // unreachable nodes.
    let quiet = if level.contains("openraft") { "" } else { ",openraft=off" };
    EnvFilter::try_new(format!("{level}{quiet}")).map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_filters_are_validated() {
        for good in ["info", "WARN", "off", "info,leveret_server=debug"] {
            assert!(filter(good).unwrap().to_string().contains("openraft=off"), "{good}");
        }
        assert!(filter("info,openraft=debug").unwrap().to_string().contains("openraft=debug"));
        for bad in ["loud", "", "leveret=loud", "inf,leveret_server=debug"] {
            assert!(filter(bad).unwrap_err().to_string().contains("is not a level"), "{bad}");
        }
    }
}
