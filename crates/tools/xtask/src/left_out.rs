//! The checks that cannot run on this machine.
//!
//! A developer's machine may lack root or Docker, so such a check is only reported. In CI it is a
//! failure, unless `left-out.txt` names it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use anyhow::ensure;

/// Starts each report, also in the output of a suite or of another step.
const LABEL: &str = "LEFT OUT: ";

/// A test that is skipped with these words in its reason could not run on any machine.
const NOT_APPLICABLE: &str = "does not apply";

/// Parts of the reports that CI accepts, one on each line.
const ACCEPTED_IN_CI: &str = include_str!("../left-out.txt");

static REPORTED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Reports a check that cannot run.
///
/// # Errors
/// Fails in CI, unless the list names the check.
pub(crate) fn report(what: &str) -> anyhow::Result<()> {
    println!("{LABEL}{what}");
    let mut reported = REPORTED.lock().unwrap_or_else(PoisonError::into_inner);
    if !reported.iter().any(|earlier| earlier == what) {
        reported.push(what.to_owned());
    }
    check(what, std::env::var("CI").is_ok_and(|value| is_true(&value)))
}

/// Reports the checks that a child process has left out, and returns whether there are any.
///
/// # Errors
/// As for [`report`].
pub(crate) fn report_from(output: &str) -> anyhow::Result<bool> {
    let checks = parse(output);
    for what in &checks {
        report(what)?;
    }
    Ok(!checks.is_empty())
}

/// Repeats all reports of this process.
pub(crate) fn print_summary() {
    for what in REPORTED.lock().unwrap_or_else(PoisonError::into_inner).iter() {
        println!("{LABEL}{what}");
    }
}

fn is_true(value: &str) -> bool {
    !["", "0", "false"].contains(&value)
}

fn check(what: &str, is_ci: bool) -> anyhow::Result<()> {
    let mut accepted =
        ACCEPTED_IN_CI.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    ensure!(
        !is_ci || accepted.any(|part| what.contains(part)),
        "CI must run every check that crates/tools/xtask/left-out.txt does not name; left out: \
         {what}"
    );
    Ok(())
}

/// Returns the labelled lines of an output, and its skipped tests by reason.
fn parse(output: &str) -> Vec<String> {
    let mut checks = Vec::new();
    let mut skipped = BTreeMap::<&str, u32>::new();
    for line in output.lines() {
        if let Some(what) = line.strip_prefix(LABEL) {
            checks.push(what.to_owned());
        } else if let Some((n_tests, reason)) = parse_skip(line) {
            *skipped.entry(reason).or_default() += n_tests;
        }
    }
    for (reason, n_tests) in skipped {
        if n_tests > 0 && !reason.contains(NOT_APPLICABLE) {
            checks.push(format!("{n_tests} of the tests, because {reason}"));
        }
    }
    checks
}

/// Reads pytest's `SKIPPED [COUNT] PLACE: REASON`, or the count in the summary of node's runner.
fn parse_skip(line: &str) -> Option<(u32, &str)> {
    if let Some(count) = line.strip_prefix("ℹ skipped ") {
        return Some((count.parse().ok()?, "node's test runner skips them"));
    }
    let (count, rest) = line.strip_prefix("SKIPPED [")?.split_once("] ")?;
    let (_place, reason) = rest.split_once(": ")?;
    Some((count.parse().ok()?, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_start_with_the_label_are_reports() {
        let output = "..ss\nLEFT OUT: 2 tests\nE assert 'LEFT OUT: x'\n2 passed, 2 skipped in 1s";
        assert_eq!(parse(output), ["2 tests"]);
    }

    #[test]
    fn skipped_tests_are_reports_unless_they_do_not_apply() {
        let output = "SKIPPED [2] test_chart.py:30: helm is not on PATH\n\
                      SKIPPED [1] test_table.py:28: a token does not apply to STOMP: it has none\n\
                      SKIPPED [3] test_chart.py: helm is not on PATH\n\
                      ℹ skipped 0";
        assert_eq!(parse(output), ["5 of the tests, because helm is not on PATH"]);
        assert_eq!(parse("ℹ skipped 2").len(), 1);
    }

    #[test]
    fn ci_accepts_only_the_listed_checks() {
        let chart = "5 of the tests, because helm is not on PATH";
        let links =
            "9 of the tests, because LEVERET_RABBITMQ_4 names no installation of RabbitMQ 4";
        assert!(check(chart, false).is_ok());
        assert!(check(chart, true).unwrap_err().to_string().ends_with(chart));
        assert!(check(links, true).is_ok());
    }
}
