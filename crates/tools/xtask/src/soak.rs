//! `cargo xtask soak`: runs a seeded mix of applications against brokers under a memory cap.
//!
//! The `leveret-soak` binary starts the brokers, checks the values of the options and holds their
//! defaults; this module builds and calls it.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::checkout::Checkout;
use crate::process;

/// The binary that runs the test.
const RUNNER: &str = "leveret-soak";

#[derive(Args)]
pub(crate) struct Options {
    /// Duration of the load, in seconds. Default: 60.
    #[arg(long, value_name = "N")]
    seconds: Option<String>,
    /// Number of nodes. Default: 1.
    #[arg(long, value_name = "1|3")]
    nodes: Option<String>,
    /// Seed of the applications' choices. Default: 1.
    #[arg(long, value_name = "N")]
    seed: Option<String>,
    /// Memory cap of each node. Default: 512MiB.
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Factor for message rates, backlog sizes and queue counts, from 0.1 to 10. Default: 1.
    #[arg(long, value_name = "FACTOR")]
    scale: Option<String>,
    /// Longest round trip of a bystander, not counting the machine's own delay. Default: 10000.
    #[arg(long, value_name = "MS")]
    max_latency: Option<String>,
    /// Run only this application and the bystanders; may be repeated.
    #[arg(long, value_name = "APPLICATION")]
    only: Vec<String>,
    /// Test this `leveret` binary instead of building one with the dev profile.
    #[arg(long, value_name = "BIN")]
    program: Option<PathBuf>,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let program = match &options.program {
        Some(path) => path.canonicalize().with_context(|| format!("{}", path.display()))?,
        None => {
            process::build(checkout.root(), "leveret")?;
            checkout.dev_program("leveret")
        }
    };
    process::build(checkout.root(), RUNNER)?;
    let mut runner = process::command(checkout.dev_program(RUNNER));
    runner.env("LEVERET_BIN", program);
    let flags = [
        ("--seconds", &options.seconds),
        ("--nodes", &options.nodes),
        ("--seed", &options.seed),
        ("--memory", &options.memory),
        ("--scale", &options.scale),
        ("--max-latency", &options.max_latency),
    ];
    for (flag, value) in flags {
        runner.args(value.iter().flat_map(|value| [flag, value]));
    }
    runner.args(options.only.iter().flat_map(|name| ["--only", name]));
    process::show(&mut runner)
}
