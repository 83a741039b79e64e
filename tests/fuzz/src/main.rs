//! Mutation fuzzing of every parser, on a stable toolchain. `cargo xtask fuzz` runs this program.
//!
//! Each module generates inputs for one parser. A violated invariant prints the input and panics.

#![expect(clippy::print_stdout, reason = "the counts are the output")]
#![allow(clippy::expect_used, reason = "failures are reported by panicking")]

mod amqp091;
mod amqp10;
mod amqp10_codec;
mod codec;
mod expressions;
mod mqtt;
mod peer_frames;
mod proxy_headers;
mod run;
mod stomp;
mod stream;
mod terms;
mod tokens;

use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::run::Run;

/// A target's name and entry point.
type Target = (&'static str, fn(&Run));

const TARGETS: [Target; 14] = [
    ("codec-streams", codec::fuzz_streams),
    ("codec-tables", codec::fuzz_tables),
    ("codec-properties", codec::fuzz_property_lists),
    ("amqp10-codec", amqp10_codec::fuzz),
    ("amqp091", amqp091::fuzz),
    ("amqp10", amqp10::fuzz),
    ("mqtt", mqtt::fuzz),
    ("stomp", stomp::fuzz),
    ("stream", stream::fuzz),
    ("peer-frames", peer_frames::fuzz),
    ("proxy-headers", proxy_headers::fuzz),
    ("tokens", tokens::fuzz),
    ("terms", terms::fuzz),
    ("expressions", expressions::fuzz),
];

/// Fuzz leveret's parsers.
#[derive(Parser)]
struct Options {
    /// Duration of each target's run, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The seed of the generated inputs.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The targets to run; all by default.
    #[arg(value_parser = PossibleValuesParser::new(TARGETS.map(|(name, _)| name)))]
    targets: Vec<String>,
}

fn main() {
    let options = Options::parse();
    for (target, fuzz) in TARGETS {
        if options.targets.is_empty() || options.targets.iter().any(|name| name == target) {
            fuzz(&Run { target, limit: Duration::from_secs(options.seconds), seed: options.seed });
        }
    }
}
