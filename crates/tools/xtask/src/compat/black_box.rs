//! Runs the black-box tests of a release, each in a process of its own and with a timeout.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;

use super::failure::Failure;
use super::subject::Subject;
use crate::tally::Tally;
use crate::upgrade::release::Build;
use crate::{lanes, left_out, process};

/// The name of these tests among the interop suites.
pub(super) const SUITE: &str = "black-box";

/// Timeout for one test, like the longest one in `.config/nextest.toml`.
const RUN_LIMIT: Duration = Duration::from_mins(6);

/// Returns the tests whose name starts with one of the prefixes. No prefix, or [`SUITE`], selects
/// all.
///
/// # Errors
/// Fails if a prefix selects nothing.
pub(super) fn list(build: &Build, prefixes: &[String]) -> anyhow::Result<Vec<String>> {
    let listing = process::stdout(harness(build).args(["--list", "--format", "terse"]))?;
    let mut tests: Vec<_> = listing.lines().filter_map(|it| it.strip_suffix(": test")).collect();
    ensure!(!tests.is_empty(), "the release has no black-box test");
    let selects = |prefix: &String, test: &str| prefix == SUITE || test.starts_with(prefix);
    for prefix in prefixes {
        let is_known = tests.iter().any(|test| selects(prefix, test));
        ensure!(is_known, "the release has no black-box test whose name starts with `{prefix}`");
    }
    if !prefixes.is_empty() {
        tests.retain(|test| prefixes.iter().any(|prefix| selects(prefix, test)));
    }
    Ok(tests.into_iter().map(str::to_owned).collect())
}

/// Runs `n_lanes` tests at a time, with their logs in `folder`, and returns those that fail.
pub(super) fn run(
    build: &Build,
    tests: &[String],
    subject: &Subject,
    n_lanes: u16,
    folder: &Path,
) -> anyhow::Result<BTreeSet<Failure>> {
    let log_of = |test: &str| folder.join(format!("{SUITE}.{}.log", test.replace("::", ".")));
    let run_one = |test: &String, _lane: &u16| {
        let mut command = harness(build);
        subject.configure(command.args(["--exact", test, "--nocapture"]));
        let ended = process::logged(&mut command, &log_of(test), RUN_LIMIT)?;
        if let Some(reason) = why_not_run(&process::read_log(&log_of(test))?) {
            left_out::report(&format!("the release's test {test}: {reason}"))?;
        }
        Ok(ended)
    };
    let mut sum = Tally::default();
    let mut failures = BTreeSet::new();
    lanes::run(tests, &Vec::from_iter(0..n_lanes), run_one, |test, ended, _time| {
        if ended.is_success() {
            sum.passed += 1;
        } else {
            sum.failed += 1;
            println!("{SUITE} {test} failed; its log is {}", log_of(test).display());
            failures.insert(Failure::new(SUITE, test));
        }
        Ok(())
    })?;
    println!("{SUITE}: {sum}");
    Ok(failures)
}

/// Returns the reason that a test has printed before it passed without running.
fn why_not_run(output: &str) -> Option<&str> {
    let rest = ["NOT RUN: ", "not run: "].into_iter().find_map(|label| output.split_once(label));
    rest?.1.lines().next()
}

/// Returns the test program, in the directory where cargo would start it.
fn harness(build: &Build) -> Command {
    let mut command = process::command(build.black_box_tests());
    command.current_dir(build.source().join("tests"));
    // This variable would name another broker to test.
    command.env_remove("LEVERET_TEST_AMQP");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_returns_early_is_noticed() {
        let output = "running 1 test\ntest a::b ... NOT RUN: this test needs nftables\nok";
        assert_eq!(why_not_run(output), Some("this test needs nftables"));
        assert_eq!(why_not_run("test a::b ... ok"), None);
    }
}
