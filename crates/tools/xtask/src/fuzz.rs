//! `cargo xtask fuzz`: a short mutation fuzzing run of every parser, on the stable toolchain.
//!
//! The fuzzer is in `tests/fuzz`.

use clap::Args;

use crate::checkout::Checkout;
use crate::process;

#[derive(Args)]
pub(crate) struct Options {
    /// The fuzzer's `--seconds`, `--seed` and targets; `cargo xtask fuzz -- --help` lists them.
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let mut fuzzer = process::cargo(checkout.root(), &["run", "--example", "fuzz", "--"]);
    process::show(fuzzer.args(&options.arguments))
}
