//! `cargo xtask compat`: runs the tests of a release, unchanged, against this build.
//!
//! A test of the checkout changes together with the behaviour that it checks, so it cannot notice
//! that a released program has stopped working. The release's own tests are such programs.

mod black_box;
mod exceptions;
mod failure;
mod subject;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};

use crate::checkout::Checkout;
use crate::interop::{self, Suite};
use crate::upgrade::release::{self, Build, Release};
use crate::{long_runs, process};
use exceptions::Exceptions;
use failure::Failure;
use subject::Subject;

/// The suites of releases below this feature level call cargo, and choose their own ports.
const FIRST_LEVEL: u8 = 2;

/// Number of black-box tests or suites that run at the same time, with no build beside them.
const N_LANES: u16 = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// Directories of the release's `interop-tests/`, `black-box`, or the start of a black-box
    /// test's name, such as `limits::`. Default: all.
    names: Vec<String>,
    /// The release whose tests run.
    #[arg(long, value_name = "VERSION", default_value = release::LAST.version)]
    release: String,
    /// Run only at this feature level. Default: at both.
    #[arg(long)]
    level: Option<Level>,
    /// Include the tests in crates/tools/xtask/long-runs.txt.
    #[arg(long)]
    all: bool,
}

/// The feature level of the brokers in one run.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
enum Level {
    /// The highest level of this build.
    Newest,
    /// The level of the release.
    Held,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let release = find_release(&options.release)?;
    let exceptions = Exceptions::read(checkout.root(), release.version)?;
    process::build(checkout.root(), "leveret")?;
    let Some(build) = release.build(checkout, "the tests")? else { return Ok(()) };
    let scratch = checkout.scratch(&format!("compat-{}", release.version))?;
    let tests = Tests::select(&build, options)?;
    for suite in &tests.suites {
        suite.prepare(&scratch)?;
    }
    let newest = Subject::new(&checkout.dev_program("leveret"), &build, &scratch)?;
    let mut problems = Vec::new();
    let mut failed_anywhere = BTreeSet::new();
    for (level, subject) in runs(newest, release, options.level, &scratch)? {
        let at = format!("level {}", subject.level());
        println!("compat: the tests of {} at feature {at}", release.version);
        let folder = scratch.join(format!("level-{}", subject.level()));
        let failures = tests.run_twice(&subject, &folder)?;
        for failure in failures.iter().filter(|failure| !exceptions.covers(failure, level)) {
            problems.push(format!("fails at {at}: {failure}"));
        }
        failed_anywhere.extend(failures);
    }
    if options.names.is_empty() && options.level.is_none() {
        for listed in exceptions.tests() {
            let has_run = options.all || !long_runs::contains(&listed.test);
            if has_run && !failed_anywhere.contains(listed) {
                problems.push(format!("is listed, but did not fail: {listed}"));
            }
        }
    }
    conclude(release, &problems, failed_anywhere.len(), &scratch)
}

/// Returns the broker of each run: at the `chosen` level, or else at both.
fn runs(
    newest: Subject,
    release: &Release,
    chosen: Option<Level>,
    scratch: &Path,
) -> anyhow::Result<Vec<(Level, Subject)>> {
    if newest.level() == u64::from(release.level) {
        println!("compat: this build has no level above the release's, so one run covers both");
        return Ok(vec![(Level::Held, newest)]);
    }
    if chosen == Some(Level::Newest) {
        return Ok(vec![(Level::Newest, newest)]);
    }
    let held = newest.held_at(release.level, scratch)?;
    if chosen == Some(Level::Held) {
        return Ok(vec![(Level::Held, held)]);
    }
    Ok(vec![(Level::Newest, newest), (Level::Held, held)])
}

fn find_release(version: &str) -> anyhow::Result<&'static Release> {
    let has_usable_tests = |release: &&Release| release.level >= FIRST_LEVEL;
    let all = || [&release::LAST].into_iter().chain(&release::EARLIER).filter(has_usable_tests);
    all().find(|release| release.version == version).with_context(|| {
        let known: Vec<_> = all().map(|release| release.version).collect();
        format!("cannot run the tests of {version}, only those of {}", known.join(", "))
    })
}

fn conclude(
    release: &Release,
    problems: &[String],
    n_failed: usize,
    scratch: &Path,
) -> anyhow::Result<()> {
    let version = release.version;
    if problems.is_empty() {
        println!("compat: the tests of {version} pass, except {n_failed} that are listed");
        return Ok(());
    }
    for problem in problems {
        println!("compat: {problem}");
    }
    bail!(
        "the results of the tests of {version} differ from {}. Restore the released behaviour, or \
         list the test there with the evidence that its result was wrong. The logs are in {}",
        exceptions::FILE,
        scratch.display()
    )
}

/// Some tests of a release.
struct Tests<'a> {
    build: &'a Build,
    black_box: Vec<String>,
    suites: Vec<Suite>,
}

impl<'a> Tests<'a> {
    fn select(build: &'a Build, options: &Options) -> anyhow::Result<Self> {
        let selects_all = options.names.is_empty();
        let (prefixes, names): (Vec<_>, Vec<_>) = (options.names.iter().cloned())
            .partition(|name| name == black_box::SUITE || name.contains("::"));
        let mut black_box = Vec::new();
        if selects_all || !prefixes.is_empty() {
            black_box = black_box::list(build, &prefixes)?;
        }
        let mut suites = Vec::new();
        if selects_all || !names.is_empty() {
            suites = Suite::find(&build.source().join("interop-tests"), &names)?;
        }
        for suite in &mut suites {
            suite.lapin_tests = Some(build.lapin_tests());
        }
        if !options.all {
            black_box.retain(|test| prefixes.contains(test) || !long_runs::contains(test));
            suites.iter_mut().for_each(Suite::skip_long_runs);
        }
        Ok(Self { build, black_box, suites })
    }

    /// Returns the tests that fail, and fail again with the machine to themselves. A released test
    /// that depends on timing cannot be repaired, so a single failure is only printed.
    fn run_twice(&self, subject: &Subject, folder: &Path) -> anyhow::Result<BTreeSet<Failure>> {
        let first = self.run(subject, N_LANES, folder.join("first"))?;
        if first.is_empty() {
            return Ok(first);
        }
        println!("compat: repeating the failures, one at a time");
        let mut second = self.narrowed_to(&first).run(subject, 1, folder.join("second"))?;
        // A suite that names no test can hide any of its failures, in either run.
        let is_repeated = |failure: &Failure, other: &BTreeSet<Failure>| {
            other.iter().any(|candidate| candidate.overlaps(failure))
        };
        second.retain(|failure| is_repeated(failure, &first));
        for failure in first.iter().filter(|failure| !is_repeated(failure, &second)) {
            println!("compat: passed at the second attempt: {failure}");
        }
        Ok(second)
    }

    fn run(
        &self,
        subject: &Subject,
        n_lanes: u16,
        folder: PathBuf,
    ) -> anyhow::Result<BTreeSet<Failure>> {
        std::fs::create_dir_all(&folder)?;
        let mut failures = BTreeSet::new();
        let mut black_box = self.black_box.clone();
        black_box.retain(|test| subject.suits(test));
        if !black_box.is_empty() {
            failures = black_box::run(self.build, &black_box, subject, n_lanes, &folder)?;
        }
        if !self.suites.is_empty() {
            let failed = interop::run_against(subject.launcher(), &self.suites, n_lanes, &folder)?;
            for (suite, outcome) in failed {
                failures.extend(Failure::all_of(&suite.name, &outcome));
            }
        }
        Ok(failures)
    }

    /// Returns the failed black-box tests and the failed suites. A suite stays whole, because a
    /// failure may depend on what its earlier tests have done to the broker.
    fn narrowed_to(&self, failures: &BTreeSet<Failure>) -> Self {
        let mut black_box = self.black_box.clone();
        black_box.retain(|test| failures.contains(&Failure::new(black_box::SUITE, test)));
        let mut suites = self.suites.clone();
        suites.retain(|suite| failures.iter().any(|failure| failure.suite == suite.name));
        Self { build: self.build, black_box, suites }
    }
}
