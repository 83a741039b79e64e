//! `cargo xtask interop`: runs third-party client tests against a temporary or external broker.
//!
//! Each suite is a directory of `interop-tests/` with an executable `run`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::Args;

use crate::broker::{Address, Broker};
use crate::checkout::Checkout;
use crate::process::{self, Ended};
use crate::tally::Tally;
use crate::{long_runs, programs, test};

/// Timeout for `run prepare`, which downloads or compiles dependencies once.
const PREPARE_LIMIT: Duration = Duration::from_mins(20);

/// Timeout for one suite's tests. The suite `web` needs seven minutes beside a build on two cores.
const RUN_LIMIT: Duration = Duration::from_mins(15);

/// Timeout for the suite `links`, which may start and kill dozens of RabbitMQ nodes.
const LINKS_RUN_LIMIT: Duration = Duration::from_mins(30);

/// Number of log lines shown for a failed suite.
const LOG_LINES: usize = 80;

#[derive(Args)]
pub(crate) struct Options {
    /// Directories of `interop-tests/`. Default: all.
    names: Vec<String>,
    /// Include the tests in crates/xtask/long-runs.txt, as naming a directory does.
    #[arg(long)]
    all: bool,
    /// Use the broker whose AMQP listener is at HOST:PORT instead of starting one.
    #[arg(long, value_name = "HOST:PORT")]
    against: Option<String>,
    /// The port of that broker's management API.
    #[arg(long, value_name = "PORT", default_value_t = 15672, requires = "against")]
    management_port: u16,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let programs = choose(&checkout.root().join("interop-tests"), options)?;
    let scratch = checkout.scratch("interop")?;
    prepare(&programs, &scratch)?;
    let mut broker = match &options.against {
        Some(_) => None,
        None => Some(Broker::start(checkout, &scratch)?),
    };
    let address = match (&broker, &options.against) {
        (Some(broker), _) => broker.address().clone(),
        (None, Some(amqp)) => Address::parse(amqp, options.management_port)?,
        (None, None) => bail!("neither a broker to start nor one to use"),
    };
    let (sum, failed) = run_all(&programs, &address, &scratch)?;
    println!("{sum}");
    if let Some(broker) = &mut broker {
        broker.check_alive()?;
    }
    if !failed.is_empty() {
        bail!("failed: {}; the logs are in {}", failed.join(", "), scratch.display());
    }
    Ok(())
}

/// One suite of `interop-tests/`.
struct Suite {
    name: String,
    run: PathBuf,
    with_long_runs: bool,
}

impl Suite {
    fn command(&self) -> Command {
        let mut command = process::command(&self.run);
        command.envs(programs::lapin_tests().map(|tests| ("LEVERET_LAPIN_TESTS", tests)));
        if !self.with_long_runs {
            long_runs::deselect(&mut command, &self.name);
        }
        command
    }

    fn run_limit(&self) -> Duration {
        if self.name == "links" { LINKS_RUN_LIMIT } else { RUN_LIMIT }
    }
}

fn choose(folder: &Path, options: &Options) -> anyhow::Result<Vec<Suite>> {
    let names = &options.names;
    let with_long_runs = options.all || !names.is_empty();
    let mut programs = Vec::new();
    let entries = std::fs::read_dir(folder)
        .with_context(|| format!("{} cannot be read", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        let run = path.join("run");
        if let (true, Some(name)) = (run.is_file(), path.file_name()) {
            programs.push(Suite { name: name.to_string_lossy().into_owned(), run, with_long_runs });
        }
    }
    programs.sort_by(|a, b| a.name.cmp(&b.name));
    if let Some(unknown) = names.iter().find(|name| programs.iter().all(|p| p.name != **name)) {
        let known: Vec<_> = programs.iter().map(|program| program.name.as_str()).collect();
        bail!("there is no interop test `{unknown}`; there are: {}", known.join(", "));
    }
    programs.retain(|program| names.is_empty() || names.contains(&program.name));
    if programs.is_empty() {
        bail!("{} holds no test", folder.display());
    }
    Ok(programs)
}

/// Installs each suite's dependencies first, so that `RUN_LIMIT` covers only the tests.
fn prepare(programs: &[Suite], scratch: &Path) -> anyhow::Result<()> {
    for program in programs {
        println!("preparing {}", program.name);
        let log = scratch.join(format!("{}.prepare.log", program.name));
        let ended = process::logged(program.command().arg("prepare"), &log, PREPARE_LIMIT)?;
        if !matches!(ended, Ended::Exited(status) if status.success()) {
            print_log_tail(&log);
            bail!("{} could not be prepared; its log is {}", program.name, log.display());
        }
    }
    Ok(())
}

fn run_all(
    programs: &[Suite],
    address: &Address,
    scratch: &Path,
) -> anyhow::Result<(Tally, Vec<String>)> {
    let mut sum = Tally::default();
    let mut failed = Vec::new();
    for (index, program) in programs.iter().enumerate() {
        let started = Instant::now();
        let log = scratch.join(format!("{}.log", program.name));
        let (tally, problem) = run_one(program, address, &log)?;
        sum += tally;
        println!(
            "interop {}/{} {}: {tally} ({:.1} s){}",
            index + 1,
            programs.len(),
            program.name,
            started.elapsed().as_secs_f64(),
            problem.as_deref().map(|text| format!(" - {text}")).unwrap_or_default()
        );
        if problem.is_some() {
            print_log_tail(&log);
            failed.push(program.name.clone());
        }
    }
    Ok((sum, failed))
}

/// Runs one suite. Returns its counts and, if it failed, the reason.
fn run_one(
    program: &Suite,
    address: &Address,
    log: &Path,
) -> anyhow::Result<(Tally, Option<String>)> {
    let limit = program.run_limit();
    let ended = process::logged(&mut command(program, address), log, limit)?;
    let output = std::fs::read(log).with_context(|| format!("{} is gone", log.display()))?;
    let output = String::from_utf8_lossy(&output);
    let omissions = test::left_out(&output);
    for &what in &omissions {
        test::leave_out(what.to_owned());
    }
    let read = Tally::read(&output);
    let mut tally = read.unwrap_or_default();
    let problem = match ended {
        Ended::TimedOut => Some(format!("timed out after {} s", limit.as_secs())),
        Ended::Exited(status) if !status.success() => Some(status.to_string()),
        Ended::Exited(_) if read.is_none() && !omissions.is_empty() => None,
        Ended::Exited(_) if read.is_none() => Some("no test counts in its output".to_owned()),
        Ended::Exited(_) if tally.passed == 0 => Some("no test passed".to_owned()),
        Ended::Exited(_) if tally.failed > 0 => Some("tests failed".to_owned()),
        Ended::Exited(_) => None,
    };
    if problem.is_some() && tally.failed == 0 {
        // A suite that crashed or hung counts as one failure, so that the total shows it.
        tally.failed = 1;
    }
    Ok((tally, problem))
}

fn command(suite: &Suite, address: &Address) -> Command {
    let Address { host, amqp, management, program } = address;
    let mut command = suite.command();
    command
        .env("AMQP_HOST", host)
        .env("AMQP_PORT", amqp.to_string())
        .env("AMQP_URL", format!("amqp://guest:guest@{host}:{amqp}/%2F"))
        .env("MGMT_PORT", management.to_string());
    if let Some(program) = program {
        command.env("LEVERET_BIN", program);
    }
    command
}

pub(crate) fn print_log_tail(log: &Path) {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    for line in &lines[lines.len().saturating_sub(LOG_LINES)..] {
        println!("    {line}");
    }
}
