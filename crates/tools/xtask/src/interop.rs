//! `cargo xtask interop`: runs third-party client tests against a temporary or external broker.
//!
//! The suites mostly wait, so they run side by side, in lanes that share neither a broker nor
//! ports.

mod suite;

use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, bail};
use clap::Args;

use crate::broker::{Address, Broker};
use crate::checkout::Checkout;
use crate::tally::Tally;
use crate::{lanes, process, programs};
pub(crate) use suite::{Outcome, Suite};

/// Number of suites that run at the same time. On two cores, a third only slows down the others
/// and the steps in the background.
const N_LANES: u16 = 2;

/// Names the ports that a suite may give to brokers of its own, as `FIRST-LAST`.
const PORTS_VARIABLE: &str = "LEVERET_TEST_PORTS";

/// The default of [`PORTS_VARIABLE`], below the ports that the system gives to connections.
const DEFAULT_PORTS: &str = "16000-24999";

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
    let mut suites = Suite::find(&checkout.root().join("interop-tests"), &options.names)?;
    let scratch = checkout.scratch("interop")?;
    for suite in &mut suites {
        suite.lapin_tests = programs::lapin_tests().map(Path::to_owned);
        if !options.all && options.names.is_empty() {
            suite.skip_long_runs();
        }
        suite.prepare(&scratch)?;
    }
    let failed = if let Some(amqp) = &options.against {
        let address = Address::parse(amqp, options.management_port)?;
        let ports = lane_ports(1)?.remove(0);
        run_in_lanes(&suites, &[Lane { address, ports }], &scratch)?
    } else {
        process::build(checkout.root(), "leveret")?;
        run_against(&checkout.dev_program("leveret"), &suites, N_LANES, &scratch)?
    };
    if !failed.is_empty() {
        let names: Vec<_> = failed.iter().map(|(suite, _)| suite.name.as_str()).collect();
        bail!("failed: {}; the logs are in {}", names.join(", "), scratch.display());
    }
    Ok(())
}

/// Runs prepared suites in up to `n_lanes` lanes, each with a new broker of `program`, and returns
/// those that fail.
///
/// # Errors
/// Fails if a lane's broker does not start, or exits.
pub(crate) fn run_against(
    program: &Path,
    suites: &[Suite],
    n_lanes: u16,
    scratch: &Path,
) -> anyhow::Result<Vec<(Suite, Outcome)>> {
    let mut lanes = Vec::new();
    let mut brokers = Vec::new();
    for ports in lane_ports(n_lanes)?.into_iter().take(suites.len()) {
        let folder = scratch.join(format!("lane-{}", lanes.len() + 1));
        std::fs::create_dir_all(&folder)?;
        let broker = Broker::start_program(program, &folder)?;
        lanes.push(Lane { address: broker.address().clone(), ports });
        brokers.push(broker);
    }
    let failed = run_in_lanes(suites, &lanes, scratch)?;
    for broker in &mut brokers {
        broker.check_alive()?;
    }
    Ok(failed)
}

/// The broker and the ports that one suite at a time has to itself.
struct Lane {
    address: Address,
    ports: RangeInclusive<u16>,
}

fn lane_ports(n_lanes: u16) -> anyhow::Result<Vec<RangeInclusive<u16>>> {
    let range = std::env::var(PORTS_VARIABLE).unwrap_or_else(|_| DEFAULT_PORTS.to_owned());
    split_ports(&range, n_lanes)
}

/// Divides the range `FIRST-LAST` into equal parts.
fn split_ports(range: &str, n_parts: u16) -> anyhow::Result<Vec<RangeInclusive<u16>>> {
    let split = || {
        let (first, last) = range.split_once('-')?;
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        let size = last.checked_sub(first)?.checked_add(1)? / n_parts;
        let span = size.checked_sub(1)?;
        Some((0..n_parts).map(|n| first + n * size).map(|start| start..=start + span).collect())
    };
    split().with_context(|| format!("{PORTS_VARIABLE} is `{range}`, not a range FIRST-LAST"))
}

/// Runs each suite in the next free lane, and returns those that fail.
fn run_in_lanes(
    suites: &[Suite],
    lanes: &[Lane],
    scratch: &Path,
) -> anyhow::Result<Vec<(Suite, Outcome)>> {
    let mut sum = Tally::default();
    let mut n_ended = 0;
    let mut failed = Vec::new();
    let run = |suite: &Suite, lane: &Lane| suite.run(lane, scratch);
    lanes::run(suites, lanes, run, |suite, outcome, time| {
        sum += outcome.tally;
        n_ended += 1;
        println!(
            "interop {n_ended}/{} {}: {} ({:.1} s){}",
            suites.len(),
            suite.name,
            outcome.tally,
            time.as_secs_f64(),
            outcome.problem.as_deref().map(|text| format!(" - {text}")).unwrap_or_default()
        );
        if outcome.problem.is_some() {
            process::print_tail(&outcome.output);
            failed.push((suite.clone(), outcome));
        }
        Ok(())
    })?;
    println!("{sum}");
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn lanes_get_ports_of_their_own() {
        assert_eq!(split_ports(DEFAULT_PORTS, 2).unwrap(), [16000..=20499, 20500..=24999]);
        assert_eq!(split_ports("65533-65535", 1).unwrap(), std::slice::from_ref(&(65533..=65535)));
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
            .map(|(name, run)| Suite::new(name, run));
        let address = Address::parse("127.0.0.1:1", 1).unwrap();
        let lanes = [1, 2].map(|port| Lane { address: address.clone(), ports: port..=port });
        let failed = run_in_lanes(&suites, &lanes, &scratch).unwrap();
        let has_log = |suite: &&Suite| scratch.join(format!("{}.log", suite.name)).exists();
        let n_logs = suites.iter().filter(has_log).count();
        std::fs::remove_dir_all(&scratch).unwrap();
        let [(suite, outcome)] = &failed[..] else { panic!("{} suites failed", failed.len()) };
        assert_eq!((suite.name.as_str(), outcome.tally), ("b", Tally { passed: 0, failed: 1 }));
        assert_eq!(n_logs, 3);
    }
}
