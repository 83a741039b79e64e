//! The name of a failed test, and how it is found in the output of a suite.

use std::fmt;

use crate::interop::Outcome;

/// Stands for the tests of a suite that has crashed or hung.
const WHOLE_SUITE: &str = "(the whole suite)";

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Failure {
    pub(super) suite: String,
    pub(super) test: String,
}

impl Failure {
    pub(super) fn new(suite: &str, test: &str) -> Self {
        Self { suite: suite.to_owned(), test: test.to_owned() }
    }

    /// Returns the failures of a suite that has failed. If its output does not name them all, one
    /// of them is the whole suite, so that listing the named ones does not hide the rest.
    pub(super) fn all_of(suite: &str, outcome: &Outcome) -> Vec<Self> {
        let mut tests: Vec<_> = outcome.output.lines().filter_map(failed_test).collect();
        if !outcome.is_complete || tests.len() < outcome.tally.failed as usize {
            tests.push(WHOLE_SUITE);
        }
        tests.into_iter().map(|test| Self::new(suite, test)).collect()
    }

    pub(super) fn is_whole_suite(&self) -> bool {
        self.test == WHOLE_SUITE
    }

    /// Returns whether both may be failures of the same test.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let is_vague = self.is_whole_suite() || other.is_whole_suite();
        self.suite == other.suite && (self.test == other.test || is_vague)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.suite, self.test)
    }
}

/// Returns the test that a line reports as failed.
fn failed_test(line: &str) -> Option<&str> {
    // Node's runner: `✖ NAME (TIME)`.
    if let Some(rest) = line.trim_start().strip_prefix("✖ ") {
        return Some(rest.strip_suffix("ms)")?.rsplit_once(" (")?.0);
    }
    // Rust's harness.
    if let Some(rest) = line.strip_prefix("---- ") {
        return rest.strip_suffix(" stdout ----");
    }
    // The suite `amqp-tools`.
    if let Some((name, _)) =
        line.strip_prefix("FAILED ").and_then(|it| it.split_once(": expected '"))
        && !name.contains(".py::")
    {
        return Some(name);
    }
    // pytest: `FAILED NODE-ID - MESSAGE`. A captured log line can start with `ERROR` too.
    let rest = line.strip_prefix("FAILED ").or_else(|| line.strip_prefix("ERROR "))?;
    let name = rest.split_once(" - ").map_or(rest, |(name, _)| name);
    name.split_once("::").filter(|(file, _)| file.ends_with(".py")).map(|_| name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tally::Tally;

    fn tests_in(output: &str, n_failed: u32, is_complete: bool) -> Vec<String> {
        let tally = Tally { passed: 1, failed: n_failed };
        let outcome = Outcome { tally, is_complete, problem: None, output: output.to_owned() };
        Failure::all_of("suite", &outcome).into_iter().map(|failure| failure.test).collect()
    }

    #[test]
    fn reads_the_failures_of_every_runner() {
        let output = "FAILED test_a.py::test_b[x y] - AssertionError: expected 'a'\n\
                      ERROR test_a.py::test_c\n\
                      ERROR    pika.adapters:connection.py:10 lost - again\n\
                      ✖ failing tests:\n  ✖ a page (of two) loads (12.5ms)\n\
                      ---- topology::declares stdout ----\n\
                      FAILED a deleted queue is gone: expected 'a', got 'b'";
        let expected = [
            "test_a.py::test_b[x y]",
            "test_a.py::test_c",
            "a page (of two) loads",
            "topology::declares",
            "a deleted queue is gone",
        ];
        assert_eq!(tests_in(output, 5, true), expected);
    }

    #[test]
    fn failures_without_a_name_count_against_the_whole_suite() {
        let output = "FAILED test_a.py::test_b";
        assert_eq!(tests_in(output, 2, true), ["test_a.py::test_b", WHOLE_SUITE]);
        assert_eq!(tests_in(output, 1, false), ["test_a.py::test_b", WHOLE_SUITE]);
        let named = Failure::new("suite", "test");
        assert!(named.overlaps(&Failure::new("suite", WHOLE_SUITE)));
        assert!(!named.overlaps(&Failure::new("other", WHOLE_SUITE)));
        assert!(!named.overlaps(&Failure::new("suite", "other")));
    }
}
