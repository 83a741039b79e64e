//! `cargo xtask unit`: runs the Rust tests, with cargo-nextest if it is installed.

use clap::Args;

use crate::checkout::Checkout;
use crate::process;

#[derive(Args, Default)]
pub(crate) struct Options {
    /// Arguments for the test runner, such as part of a test name.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let runner: &[&str] = if process::output_of("cargo", &["nextest", "--version"]).is_some() {
        &["nextest", "run", "--workspace", "--no-fail-fast"]
    } else {
        // Doc tests run separately with either runner.
        &["test", "--workspace", "--lib", "--bins", "--tests", "--no-fail-fast"]
    };
    // The black-box tests need the binary and the preload library, which no test runner builds.
    process::build(checkout.root(), "leveret")?;
    let preloaded = ["build", "--package", "leveret-power-loss"];
    process::show(&mut process::cargo(checkout.root(), &preloaded))?;
    process::show(process::cargo(checkout.root(), runner).args(&options.args))?;
    if options.args.is_empty() {
        process::show(&mut process::cargo(checkout.root(), &["test", "--workspace", "--doc"]))?;
    }
    Ok(())
}
