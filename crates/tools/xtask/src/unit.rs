//! `cargo xtask unit`: runs the Rust tests, with cargo-nextest if it is installed.

use std::process::Command;

use clap::{Args, ValueEnum};

use crate::checkout::Checkout;
use crate::{long_runs, process, workspace};

/// The number of concurrent tests. `.config/nextest.toml` limits the busy ones to one per core.
const THREADS: &str = "NEXTEST_TEST_THREADS";

/// Selects, for cargo-nextest, the tests that read no real clock, so that they pass however little
/// processor time they get.
const VIRTUAL_TIME: &str = "\
    package(/^leveret-(amqp10|codec|engine|expression|frontend|model|protocol|service-bus)/) \
    | (package(leveret-node) & not test(/^state::peers::/)) \
    | (package(leveret-cluster) & (test(/::simulation::/) | not test(/^(consensus|transport)::/)))";

#[derive(Args)]
pub(crate) struct Options {
    /// Include the tests in crates/tools/xtask/long-runs.txt, as any other argument does.
    #[arg(long)]
    all: bool,
    /// Run one of the two parts of the tests.
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
    /// Arguments for the test runner, such as part of a test name.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

#[derive(Clone, Copy, Eq, PartialEq, ValueEnum)]
enum Part {
    /// The doc tests and, with cargo-nextest, the tests that read no real clock.
    VirtualTime,
    /// All other tests.
    RealTime,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    if process::output_of("cargo", &["nextest", "--version"]).is_some() {
        run_tests(nextest(checkout, options.only), options)?;
    } else if options.only != Some(Part::VirtualTime) {
        run_tests(process::cargo(checkout.root(), &["test"]), options)?;
    }
    if options.args.is_empty() && options.only != Some(Part::RealTime) {
        run_doc_tests(checkout)?;
    }
    Ok(())
}

fn nextest(checkout: &Checkout, part: Option<Part>) -> Command {
    let mut nextest = process::cargo(checkout.root(), &["nextest", "run"]);
    match part {
        Some(Part::VirtualTime) => nextest.args(["--profile", "virtual-time", "-E", VIRTUAL_TIME]),
        Some(Part::RealTime) => nextest.arg("-E").arg(format!("not ({VIRTUAL_TIME})")),
        None => &mut nextest,
    };
    if std::env::var_os(THREADS).is_none() {
        let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
        nextest.env(THREADS, (2 * n_cores).to_string());
    }
    nextest
}

fn run_tests(mut runner: Command, options: &Options) -> anyhow::Result<()> {
    // Without `--tests`, both runners would also link every example. Doc tests run separately.
    runner.args(["--workspace", "--tests"]);
    if !options.args.iter().any(|argument| argument == "--no-run") {
        runner.arg("--no-fail-fast");
    }
    runner.args(&options.args);
    if options.args.is_empty() && !options.all {
        runner.arg("--").args(long_runs::skip_arguments());
    }
    process::show(&mut runner)
}

/// `cargo test --doc` would also start rustdoc for each crate that has `doctest = false`.
fn run_doc_tests(checkout: &Checkout) -> anyhow::Result<()> {
    let mut cargo = process::cargo(checkout.root(), &["test", "--doc"]);
    for package in workspace::packages(checkout.root())? {
        if package.has_doc_tests {
            cargo.arg("--package").arg(package.name);
        }
    }
    process::show(&mut cargo)
}
