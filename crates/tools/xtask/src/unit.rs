//! `cargo xtask unit`: runs the Rust tests, with cargo-nextest if it is installed.

use clap::Args;

use crate::checkout::Checkout;
use crate::{long_runs, process, workspace};

/// The number of concurrent tests. `.config/nextest.toml` limits the busy ones to one per core.
const THREADS: &str = "NEXTEST_TEST_THREADS";

#[derive(Args)]
pub(crate) struct Options {
    /// Include the tests in crates/tools/xtask/long-runs.txt, as any other argument does.
    #[arg(long)]
    all: bool,
    /// Arguments for the test runner, such as part of a test name.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let runner: &[&str] = if process::output_of("cargo", &["nextest", "--version"]).is_some() {
        &["nextest", "run"]
    } else {
        &["test"]
    };
    let mut tests = process::cargo(checkout.root(), runner);
    // Without `--tests`, both runners would also link every example. Doc tests run separately.
    tests.args(["--workspace", "--tests"]);
    if !options.args.iter().any(|argument| argument == "--no-run") {
        tests.arg("--no-fail-fast");
    }
    if std::env::var_os(THREADS).is_none() {
        let n_cores = std::thread::available_parallelism().map_or(1, usize::from);
        tests.env(THREADS, (2 * n_cores).to_string());
    }
    tests.args(&options.args);
    if options.args.is_empty() && !options.all {
        tests.arg("--").args(long_runs::skip_arguments());
    }
    process::show(&mut tests)?;
    if options.args.is_empty() {
        run_doc_tests(checkout)?;
    }
    Ok(())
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
