//! `cargo xtask interop`: runs third-party client tests against a temporary or external broker.
//!
//! Each suite is a directory of `interop-tests/` with an executable `run`. The suites mostly wait,
//! so they run side by side, in lanes that share neither a broker nor ports.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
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

/// Number of suites that run at the same time. More would compete for two cores, and time out.
const N_LANES: u16 = 2;

/// These suites start first, so that the lanes end at about the same time.
const LONGEST: [&str; 4] = ["web", "links", "failover", "guide"];

/// Names the ports that a suite may give to brokers of its own, as `FIRST-LAST`.
const PORTS_VARIABLE: &str = "LEVERET_TEST_PORTS";

/// The default of [`PORTS_VARIABLE`], below the ports that the system gives to connections.
const DEFAULT_PORTS: &str = "16000-24999";

/// Number of log lines shown for a failed suite.
const LOG_LINES: usize = 80;

#[derive(Args)]
pub(crate) struct Options {
    /// Directories of `interop-tests/`. Default: all.
    names: Vec<String>,
    /// Include the tests in crates/tools/xtask/long-runs.txt, as naming a directory does.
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
    let n_lanes = if options.against.is_some() || programs.len() == 1 { 1 } else { N_LANES };
    let ports = std::env::var(PORTS_VARIABLE).unwrap_or_else(|_| DEFAULT_PORTS.to_owned());
    let (mut lanes, mut brokers) = (Vec::new(), Vec::new());
    for ports in split_ports(&ports, n_lanes)? {
        let address = if let Some(amqp) = &options.against {
            Address::parse(amqp, options.management_port)?
        } else {
            let folder = scratch.join(format!("lane-{}", lanes.len() + 1));
            std::fs::create_dir_all(&folder)?;
            let broker = Broker::start(checkout, &folder)?;
            let address = broker.address().clone();
            brokers.push(broker);
            address
        };
        lanes.push(Lane { address, ports });
    }
    let (sum, failed) = run_all(&programs, &lanes, &scratch)?;
    println!("{sum}");
    for broker in &mut brokers {
        broker.check_alive()?;
    }
    if !failed.is_empty() {
        bail!("failed: {}; the logs are in {}", failed.join(", "), scratch.display());
    }
    Ok(())
}

/// The broker and the ports that one suite at a time has to itself.
struct Lane {
    address: Address,
    ports: RangeInclusive<u16>,
}

/// Divides the range `FIRST-LAST` into equal parts.
fn split_ports(range: &str, n_parts: u16) -> anyhow::Result<Vec<RangeInclusive<u16>>> {
    let split = || {
        let (first, last) = range.split_once('-')?;
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        let size = last.checked_sub(first)?.checked_add(1)? / n_parts;
        let span = size.checked_sub(1)?;
        Some((0..n_parts).map(|n| first + n * size).map(|start| start..=start + span).collect())
    };
    split().with_context(|| format!("{PORTS_VARIABLE} is `{range}`, not a range FIRST-LAST"))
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
    let rank = |name: &str| LONGEST.iter().position(|long| *long == name).unwrap_or(LONGEST.len());
    programs.sort_by_key(|program| rank(&program.name));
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

/// Runs each suite in the next free lane. Returns the counts and the names of the failed suites.
fn run_all(
    programs: &[Suite],
    lanes: &[Lane],
    scratch: &Path,
) -> anyhow::Result<(Tally, Vec<String>)> {
    let next = AtomicUsize::new(0);
    let take = || programs.get(next.fetch_add(1, Ordering::Relaxed));
    let log_of = |program: &Suite| scratch.join(format!("{}.log", program.name));
    let (report, reports) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        for lane in lanes {
            let report = report.clone();
            scope.spawn(move || {
                while let Some(program) = take() {
                    let started = Instant::now();
                    let result = run_one(program, lane, &log_of(program));
                    if report.send((program, result, started.elapsed())).is_err() {
                        // An error has ended the run.
                        break;
                    }
                }
            });
        }
        drop(report);
        let (mut sum, mut failed) = (Tally::default(), Vec::new());
        for (index, (program, result, time)) in reports.into_iter().enumerate() {
            let (tally, problem) = result?;
            sum += tally;
            println!(
                "interop {}/{} {}: {tally} ({:.1} s){}",
                index + 1,
                programs.len(),
                program.name,
                time.as_secs_f64(),
                problem.as_deref().map(|text| format!(" - {text}")).unwrap_or_default()
            );
            if problem.is_some() {
                print_log_tail(&log_of(program));
                failed.push(program.name.clone());
            }
        }
        Ok((sum, failed))
    })
}

/// Runs one suite. Returns its counts and, if it failed, the reason.
fn run_one(program: &Suite, lane: &Lane, log: &Path) -> anyhow::Result<(Tally, Option<String>)> {
    let limit = program.run_limit();
    let ended = process::logged(&mut command(program, lane), log, limit)?;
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

fn command(suite: &Suite, lane: &Lane) -> Command {
    let Address { host, amqp, management, program } = &lane.address;
    let mut command = suite.command();
    command
        .env(PORTS_VARIABLE, format!("{}-{}", lane.ports.start(), lane.ports.end()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_get_ports_of_their_own() {
        assert_eq!(split_ports(DEFAULT_PORTS, 2).unwrap(), [16000..=20499, 20500..=24999]);
        assert_eq!(split_ports("65533-65535", 1).unwrap(), [65533..=65535]);
        for range in ["", "7", "9-8", "8-8", "1-65536"] {
            assert!(split_ports(range, 2).is_err(), "{range}");
        }
    }

    #[test]
    fn suites_run_side_by_side_and_each_once() {
        let scratch = std::env::temp_dir().join(format!("leveret-lanes-{}", std::process::id()));
        std::fs::create_dir_all(&scratch).unwrap();
        // A suite passes only once both lanes have started one.
        let script = r#"#!/bin/sh
            cd "$(dirname "$0")" && touch "$LEVERET_TEST_PORTS"
            timeout 30 sh -c 'until [ -e 1-1 ] && [ -e 2-2 ]; do sleep 0.01; done' && echo 1 passed
        "#;
        let passing = scratch.join("run");
        // A child writes the file: a fork of another test could keep it open, and so unexecutable.
        let write = ["-c", r#"echo "$1" > "$0" && chmod +x "$0""#];
        assert!(
            Command::new("sh").args(write).arg(&passing).arg(script).status().unwrap().success()
        );
        let suites = [("a", passing.clone()), ("b", "false".into()), ("c", passing)]
            .map(|(name, run)| Suite { name: name.to_owned(), run, with_long_runs: true });
        let address = Address::parse("127.0.0.1:1", 1).unwrap();
        let lanes = [1, 2].map(|port| Lane { address: address.clone(), ports: port..=port });
        let outcome = run_all(&suites, &lanes, &scratch).unwrap();
        std::fs::remove_dir_all(&scratch).unwrap();
        assert_eq!(outcome, (Tally { passed: 2, failed: 1 }, vec!["b".to_owned()]));
    }
}
