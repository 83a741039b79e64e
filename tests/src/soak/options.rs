//! The command line of the soak test.

use std::fmt;

use clap::Parser;

/// One mebibyte.
pub(super) const MIB: u64 = 1 << 20;

/// The smallest memory cap that the broker supports.
const MIN_MEMORY_BYTES: u64 = 128 * MIB;

/// Runs a seeded mix of applications against brokers under a memory cap.
#[derive(Clone, Debug, Parser)]
#[command(name = "leveret-soak")]
pub struct Options {
    /// Duration of the load, in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) seconds: u32,
    /// Number of nodes: 1 or 3.
    #[arg(long, default_value_t = 1, value_parser = parse_nodes)]
    pub(super) nodes: usize,
    /// Seed of the applications' choices.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Memory cap of each node, such as 512MiB or 2GB.
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = parse_memory)]
    pub(super) memory: u64,
    /// Factor for message rates, backlog sizes and queue counts, from 0.1 to 10.
    #[arg(long, default_value_t = 1.0, value_parser = parse_scale)]
    pub(super) scale: f64,
    /// Longest round trip of a bystander, not counting the machine's own delay.
    #[arg(long, value_name = "MS", default_value_t = 10_000)]
    pub(super) max_latency: u64,
    /// Run only this application and the bystanders; may be repeated.
    #[arg(long, value_name = "APPLICATION", value_parser = super::applications::parse_name)]
    pub(super) only: Vec<String>,
}

/// Formats the options as the arguments that repeat the run.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seconds, nodes, seed, memory, scale, max_latency, only } = self;
        write!(f, "--seconds {seconds} --nodes {nodes} --seed {seed} ")?;
        match memory % MIB {
            0 => write!(f, "--memory {}MiB", memory / MIB)?,
            _ => write!(f, "--memory {memory}")?,
        }
        write!(f, " --scale {scale} --max-latency {max_latency}")?;
        only.iter().try_for_each(|name| write!(f, " --only {name}"))
    }
}

fn parse_nodes(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|n| matches!(n, 1 | 3)).ok_or("expected 1 or 3")
}

fn parse_scale(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|scale| (0.1..=10.0).contains(scale)).ok_or("expected 0.1 to 10")
}

fn parse_memory(text: &str) -> Result<u64, &'static str> {
    let units = [("MiB", MIB), ("GiB", 1024 * MIB), ("MB", 1_000_000), ("GB", 1_000_000_000)];
    let with_unit = units.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)));
    let (digits, unit) = with_unit.unwrap_or((text, 1));
    let bytes = digits.parse::<u64>().ok().and_then(|n| n.checked_mul(unit));
    bytes
        .filter(|bytes| *bytes >= MIN_MEMORY_BYTES)
        .ok_or("expected at least 128MiB, in bytes, MB, MiB, GB or GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(["soak"].into_iter().chain(line.split_whitespace()))
    }

    #[test]
    fn printed_options_repeat_the_run() {
        let options = parse("--nodes 3 --seed 7 --memory 1GB --only backlog").unwrap();
        assert_eq!((options.nodes, options.seed, options.memory), (3, 7, 1_000_000_000));
        let again = parse(&options.to_string()).unwrap();
        assert_eq!(format!("{again:?}"), format!("{options:?}"));
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for line in ["--nodes 2", "--memory 64MiB", "--memory much", "--scale 0", "--only nothing"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
