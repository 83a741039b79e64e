//! `cargo xtask run`: builds the binary with the `quick` profile and runs a broker.

use std::os::unix::process::CommandExt;

use anyhow::Context;
use clap::Args;

use crate::build::{self, Profile};
use crate::checkout::Checkout;
use crate::process;

#[derive(Args)]
pub(crate) struct Options {
    /// Arguments for `leveret serve`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

const INSTRUCTIONS: &str = "
leveret is starting. Unless options or a configuration file say otherwise:
  AMQP 0-9-1        amqp://guest:guest@localhost:5672
  management        http://localhost:15672 (guest / guest)
  Prometheus        http://localhost:15692/metrics
Point any RabbitMQ client at the first address. Ctrl-C stops the broker.
";

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let binary = build::binary(checkout, Profile::Quick)?;
    println!("{INSTRUCTIONS}");
    // The broker replaces this process, so that signals reach it directly.
    let error = process::command(binary).arg("serve").args(&options.args).exec();
    Err(error).context("cannot start leveret")
}
