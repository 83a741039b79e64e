//! `cargo xtask upgrade`: opens data directories written by every release, and upgrades and rolls
//! back a standalone broker and a loaded cluster of the last one.
//!
//! The tests are in `tests/upgrade`; this module provides the binaries and runs them.

pub(crate) mod release;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;

use crate::checkout::Checkout;
use crate::left_out;
use crate::process::{self, Ended};
use release::Release;

/// Timeout for one test file, with its long runs and on a slow machine. Reaching it kills the tests
/// and their brokers.
const RUN_LIMIT: Duration = Duration::from_mins(30);

#[derive(Args)]
pub(crate) struct Options {
    /// A binary of the last release to use, instead of building one from the git history.
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
    /// Include the long runs, and the upgrades from every earlier release.
    #[arg(long)]
    all: bool,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let given = options.from.as_deref().map(absolute_binary).transpose()?;
    process::build(checkout.root(), "leveret")?;
    process::show(runner(checkout).arg("prepare"))?;
    let scratch = checkout.scratch("upgrade")?;
    let run = |name: &str, released: Option<(&Release, &Path)>| {
        let mut command = runner(checkout);
        command.arg("-s").arg(format!("{name}.py"));
        if !options.all {
            command.args(["-m", "not long"]);
        }
        let Some((release, binary)) = released else {
            return run_tests(&mut command, name, &scratch);
        };
        command.env("LEVERET_RELEASED_BIN", binary);
        run_tests(&mut command, &format!("{name}-{}", release.version), &scratch)
    };
    run("test_data_directories", None)?;
    let last = match given {
        Some(binary) => Some(binary),
        None => built(checkout, &release::LAST)?,
    };
    if let Some(binary) = last {
        run("test_standalone_upgrade", Some((&release::LAST, &binary)))?;
        run("test_rolling_upgrade", Some((&release::LAST, &binary)))?;
    }
    if !options.all {
        return Ok(());
    }
    for release in &release::EARLIER {
        if let Some(binary) = built(checkout, release)? {
            // The probes store data that 0.1.0 does not have.
            if release.version != "0.1.0" {
                run("test_standalone_upgrade", Some((release, &binary)))?;
            }
            run("test_rolling_upgrade", Some((release, &binary)))?;
        }
    }
    Ok(())
}

/// The binary of a release, unless the git history lacks it.
fn built(checkout: &Checkout, release: &Release) -> anyhow::Result<Option<PathBuf>> {
    Ok(release.build(checkout, "the upgrade")?.map(|build| build.binary()))
}

/// The tests run in another working directory, so they need an absolute path.
fn absolute_binary(path: &Path) -> anyhow::Result<PathBuf> {
    if !path.is_file() {
        bail!("--from {}: there is no such file", path.display());
    }
    path.canonicalize().with_context(|| format!("--from {}", path.display()))
}

fn runner(checkout: &Checkout) -> Command {
    let mut command = process::command(checkout.root().join("tests/upgrade/run"));
    command.env("LEVERET_BIN", checkout.dev_program("leveret"));
    process::configure_pytest(&mut command, "");
    command
}

fn run_tests(runner: &mut Command, name: &str, scratch: &Path) -> anyhow::Result<()> {
    println!("upgrade: {name}");
    let log = scratch.join(format!("{name}.log"));
    let ended = process::logged(runner, &log, RUN_LIMIT)?;
    let output = process::read_log(&log)?;
    process::print_tail(&output);
    left_out::report_from(&output)?;
    match ended {
        Ended::Exited(status) if status.success() => Ok(()),
        Ended::Exited(status) => bail!("{name} failed ({status}); its log is {}", log.display()),
        Ended::TimedOut => {
            bail!("{name} took over {} s; its log is {}", RUN_LIMIT.as_secs(), log.display())
        }
    }
}
