//! `cargo xtask search`: runs the simulation with new seeds, or repeats one case.
//!
//! The simulation reads no clock, so this command starts it with one batch of seeds after another.

use std::panic::resume_unwind;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{bail, ensure};
use clap::Args;

use crate::checkout::Checkout;
use crate::process;

const TEST: &str = "replication::tests::simulation::every_invariant_holds_whatever_fails";

/// The start of the lines with which that test reports a finding.
const FINDING: &str = "simulation: ";

const BATCH_SEEDS: u64 = 200;

#[derive(Args)]
pub(crate) struct Options {
    /// The time after which no further seeds are started.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The first seed; by default the time in milliseconds, so that each search has new ones.
    #[arg(long)]
    seed: Option<u64>,
    /// The number of seeds that run at a time; by default one for each core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Repeat one case, and print its events.
    #[arg(long, conflicts_with_all = ["minutes", "seed", "jobs", "state", "options"])]
    case: Option<String>,
    /// Stop at the first seed that reaches this rare state, and print its case.
    #[arg(long)]
    state: Option<String>,
    /// The options of every seed, with commas between them, in place of those that it draws.
    #[arg(long)]
    options: Option<String>,
}

/// A search, which its jobs share.
struct Search<'a> {
    checkout: &'a Checkout,
    options: &'a Options,
    ends_at: Instant,
    next_seed: AtomicU64,
    has_found_fault: AtomicBool,
    has_found_state: AtomicBool,
    /// A job could not run its seeds, so the others stop too.
    has_failed: AtomicBool,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    process::show(&mut cargo_test(checkout, &["--no-run"]))?;
    if let Some(case) = &options.case {
        return process::show(simulation(checkout).arg("--nocapture").env("LEVERET_CASE", case));
    }
    let now = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    let first = options.seed.unwrap_or(now);
    let search = Search {
        checkout,
        options,
        ends_at: Instant::now() + Duration::from_secs(options.minutes.saturating_mul(60)),
        next_seed: AtomicU64::new(first),
        has_found_fault: AtomicBool::new(false),
        has_found_state: AtomicBool::new(false),
        has_failed: AtomicBool::new(false),
    };
    let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
    let n_jobs = options.jobs.unwrap_or(n_cores).max(1);
    println!("searching from seed {first}");
    std::thread::scope(|scope| {
        let jobs = Vec::from_iter((0..n_jobs).map(|_| scope.spawn(|| search.run_batches())));
        jobs.into_iter().try_for_each(|job| job.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    println!("{} seeds from {first}", search.next_seed.into_inner() - first);
    ensure!(!search.has_found_fault.into_inner(), "the simulation has found a new fault");
    let is_missed = options.state.is_some() && !search.has_found_state.into_inner();
    ensure!(!is_missed, "no seed reaches the state");
    Ok(())
}

impl Search<'_> {
    /// Runs at least one batch.
    fn run_batches(&self) -> anyhow::Result<()> {
        loop {
            let first = self.next_seed.fetch_add(BATCH_SEEDS, Ordering::Relaxed);
            self.run_batch(first)
                .inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))?;
            if Instant::now() >= self.ends_at
                || self.has_found_state.load(Ordering::Relaxed)
                || self.has_failed.load(Ordering::Relaxed)
            {
                return Ok(());
            }
        }
    }

    fn run_batch(&self, first: u64) -> anyhow::Result<()> {
        let mut command = simulation(self.checkout);
        command.env("LEVERET_SEED", first.to_string());
        command.env("LEVERET_SEEDS", BATCH_SEEDS.to_string());
        command.envs(self.options.state.iter().map(|state| ("LEVERET_STATE", state)));
        command.envs(self.options.options.iter().map(|options| ("LEVERET_OPTIONS", options)));
        let output = command.output()?;
        let text = [&output.stderr, &output.stdout].map(|it| String::from_utf8_lossy(it)).concat();
        let findings = findings(&text);
        for finding in &findings {
            println!("{finding}");
        }
        // Cargo also succeeds if the name selects no test.
        if text.contains("test result: ok. 1 passed") {
            self.has_found_state.fetch_or(!findings.is_empty(), Ordering::Relaxed);
        } else if findings.is_empty() {
            process::print_tail(&text);
            bail!("the seeds from {first} on did not run to their end");
        } else {
            self.has_found_fault.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

fn cargo_test(checkout: &Checkout, arguments: &[&str]) -> Command {
    let mut cargo =
        process::cargo(checkout.root(), &["test", "--package", "leveret-node", "--lib"]);
    cargo.args(arguments);
    cargo
}

fn simulation(checkout: &Checkout) -> Command {
    let mut command = cargo_test(checkout, &["--quiet", "--", "--exact", TEST]);
    // A backtrace for each run of a shrinking case would take longer than the run.
    command.env("RUST_BACKTRACE", "0");
    command
}

fn findings(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| line.strip_prefix(FINDING)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_simulations_own_lines_are_findings() {
        let output =
            "running 1 test\nsimulation: seed 7: D1: lost\ntests::simulation::run failed\n";
        assert_eq!(findings(output), ["seed 7: D1: lost"]);
    }
}
