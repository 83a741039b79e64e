//! `cargo xtask fuzz`: a short mutation fuzzing run of every parser, on the stable toolchain.

use clap::Args;

use crate::checkout::Checkout;
use crate::process;

/// The fuzzers, each an example of the crate under test. Their argument is a duration in seconds.
const PROGRAMS: [&str; 11] = [
    "fuzz_smoke",
    "fuzz_amqp10_codec",
    "fuzz_amqp10_connections",
    "fuzz_connections",
    "fuzz_stomp",
    "fuzz_frames",
    "fuzz_mqtt",
    "fuzz_proxy_headers",
    "fuzz_tokens",
    "fuzz_terms",
    "fuzz_expressions",
];

#[derive(Args)]
pub(crate) struct Options {
    /// Duration of each fuzzer's run, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u32,
}

pub(crate) fn run(checkout: &Checkout, options: &Options) -> anyhow::Result<()> {
    let mut build = process::cargo(checkout.root(), &["build", "--workspace"]);
    process::show(build.args(PROGRAMS.iter().flat_map(|program| ["--example", program])))?;
    for program in PROGRAMS {
        let path = checkout.dev_program("examples").join(program);
        process::show(process::command(path).arg(options.seconds.to_string()))?;
    }
    Ok(())
}
