//! Runs the soak test against the broker binary beside this one, or the one named by `LEVERET_BIN`.
//! `cargo xtask soak` builds both and calls this program.

use std::process::ExitCode;

use clap::Parser as _;
use leveret_tests::soak::{Options, run};

fn main() -> ExitCode {
    if run(&Options::parse()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
