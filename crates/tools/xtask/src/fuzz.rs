//! `cargo xtask fuzz`: a short mutation fuzzing run of every parser, on the stable toolchain.
//!
//! The fuzzer is in `tests/fuzz`.

use clap::Args;

use crate::checkout::Checkout;
use crate::process;

#[derive(Args)]
pub(crate) struct Options {
    /// Duration of each target's run, in seconds.
    #[arg(long, default_value = "20")]
    seconds: String,
    /// The seed of the generated inputs.
    #[arg(long, default_value = "1")]
    seed: String,
    /// The targets to run; all by default.
    targets: Vec<String>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let mut fuzzer = process::cargo(checkout.root(), &["run", "--example", "fuzz", "--"]);
    fuzzer.args(["--seconds", &options.seconds, "--seed", &options.seed]);
    process::show(fuzzer.args(&options.targets))
}
