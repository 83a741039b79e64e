//! `cargo xtask upgrade`: opens data directories written by the last release, and upgrades and
//! rolls back a cluster of that release under load.
//!
//! The tests are in `tests/upgrade`; this module provides both binaries and runs them.

mod release;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Args;

use crate::checkout::Checkout;
use crate::process::{self, Ended};
use crate::{interop, test};
use release::{COMMIT, VERSION};

/// Timeout for one test file, several times its normal duration. Reaching it kills the tests and
/// their brokers.
const RUN_LIMIT: Duration = Duration::from_mins(8);

#[derive(Args, Default)]
pub(crate) struct Options {
    /// A binary of the last release to use, instead of building one from the git history.
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let given = options.from.as_deref().map(absolute_binary).transpose()?;
    process::build(checkout.root(), "leveret")?;
    process::show(runner(checkout).arg("prepare"))?;
    let scratch = checkout.scratch("upgrade")?;
    run_tests(&mut runner(checkout), "test_data_directories", &scratch)?;
    let released = match given {
        Some(binary) => Some(binary),
        None => release::binary(checkout)?,
    };
    let Some(released) = released else {
        test::leave_out(format!(
            "the rolling upgrade from {VERSION}: this checkout has no git history with commit {COMMIT} to build it from; \
             run `git fetch --unshallow` in a shallow clone, or `cargo xtask upgrade --from PATH` with a {VERSION} binary"
        ));
        return Ok(());
    };
    let mut rolling = runner(checkout);
    run_tests(rolling.env("LEVERET_RELEASED_BIN", released), "test_rolling_upgrade", &scratch)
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
    command
}

fn run_tests(runner: &mut Command, name: &str, scratch: &Path) -> anyhow::Result<()> {
    println!("upgrade: {name}");
    let log = scratch.join(format!("{name}.log"));
    let ended = process::logged(runner.arg("-s").arg(format!("{name}.py")), &log, RUN_LIMIT)?;
    interop::print_log_tail(&log);
    match ended {
        Ended::Exited(status) if status.success() => Ok(()),
        Ended::Exited(status) => bail!("{name} failed ({status}); its log is {}", log.display()),
        Ended::TimedOut => {
            bail!("{name} took over {} s; its log is {}", RUN_LIMIT.as_secs(), log.display())
        }
    }
}
