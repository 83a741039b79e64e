//! Matches names against the regular expressions of one request, within a budget for the request.

use crate::budget::Workers;
use crate::error::ApiError;
use leveret_model::BrokerError;
use leveret_model::auth::Pattern;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The threads for API requests with a [`Filter`].
pub(crate) static FILTERING: Workers = Workers::new(2);

/// The time that one request may spend matching.
const MATCHING_TIME_MAX: Duration = Duration::from_secs(5);

/// The number of searches in one request that may reach the backtracking limit.
const OVERRUNS_MAX: u32 = 16;

/// Selects the names that match any of its patterns. Use it on a blocking thread, under no lock.
#[derive(Default)]
pub(crate) struct Filter {
    patterns: Vec<Pattern>,
    spent: Cell<Duration>,
    n_overruns: Cell<u32>,
}

impl Filter {
    /// Compiles the patterns. Without any, the filter selects every name.
    pub(crate) fn new(sources: &[String]) -> Result<Self, BrokerError> {
        Ok(Self { patterns: Pattern::filters(sources)?, ..Self::default() })
    }

    /// Compiles one pattern. Returns `None` if it is malformed, and fails if it is too large.
    pub(crate) fn lenient(source: String) -> Result<Option<Self>, ApiError> {
        match Self::new(&[source]) {
            Err(BrokerError::InvalidPattern { reason, .. }) if &*reason == Pattern::TOO_LARGE => {
                Err(ApiError::bad_request(Pattern::TOO_LARGE))
            }
            compiled => Ok(compiled.ok()),
        }
    }

    /// Returns whether `name` is selected. Once the budget is spent no name is, and
    /// [`Self::check_budget`] fails.
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| self.search(pattern, name))
    }

    fn search(&self, pattern: &Pattern, name: &str) -> bool {
        if self.is_spent() {
            return false;
        }
        #[expect(clippy::disallowed_methods, reason = "the budget is real time on a real thread")]
        let started = Instant::now();
        let found = pattern.try_match(name);
        self.spent.set(self.spent.get() + started.elapsed());
        self.n_overruns.set(self.n_overruns.get() + u32::from(found.is_none()));
        found.unwrap_or(false)
    }

    fn is_spent(&self) -> bool {
        self.spent.get() > MATCHING_TIME_MAX || self.n_overruns.get() > OVERRUNS_MAX
    }

    /// Fails with 400 if the budget is spent, because the selection is then incomplete.
    pub(crate) fn check_budget(&self) -> Result<(), ApiError> {
        if self.is_spent() {
            return Err(ApiError::bad_request("regular expression takes too long to match"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_stops_when_its_time_is_spent() {
        let filter = Filter::new(&["a".to_owned()]).unwrap();
        assert!(filter.matches("a") && filter.check_budget().is_ok());
        filter.spent.set(MATCHING_TIME_MAX * 2);
        assert!(!filter.matches("a") && filter.check_budget().is_err());
    }
}
