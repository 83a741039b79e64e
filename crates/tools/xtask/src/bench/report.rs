//! Benchmark results and their Markdown table.

use std::fmt::{self, Display, Write as _};

use super::rows::Row;

/// The result of one round of a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Round {
    Rate(Rate),
    Latency(Latency),
    Memory(Memory),
}

/// Messages per second of the broker and of the baseline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    pub(super) broker: f64,
    pub(super) baseline: f64,
}

/// Latency percentiles in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latency {
    pub(super) p50: f64,
    pub(super) p99: f64,
    pub(super) baseline_p50: f64,
    pub(super) baseline_p99: f64,
}

/// Resident memory in bytes, and the part of it that is mapped from files (the binary).
#[derive(Clone, Copy, Debug)]
pub(super) struct Memory {
    pub(super) resident: f64,
    pub(super) file_backed: f64,
}

impl Round {
    fn rate(&self) -> Option<Rate> {
        if let Self::Rate(rate) = self { Some(*rate) } else { None }
    }

    fn latency(&self) -> Option<Latency> {
        if let Self::Latency(latency) = self { Some(*latency) } else { None }
    }

    fn memory(&self) -> Option<Memory> {
        if let Self::Memory(memory) = self { Some(*memory) } else { None }
    }
}

impl Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rate(Rate { broker, baseline }) => {
                write!(f, "{broker:.0}/s, baseline {baseline:.0}/s: {:.2}", broker / baseline)
            }
            Self::Latency(Latency { p50, p99, baseline_p50, baseline_p99 }) => write!(
                f,
                "p50 {p50:.0} µs (baseline {baseline_p50:.0}), p99 {p99:.0} µs (baseline {baseline_p99:.0})"
            ),
            Self::Memory(Memory { resident, file_backed }) => write!(
                f,
                "{:.1} MB resident, {:.1} MB of it file-backed",
                resident / 1e6,
                file_backed / 1e6
            ),
        }
    }
}

/// Sorted samples, displayed as median and range.
pub(super) struct Spread(Vec<f64>);

impl Spread {
    pub(super) fn of(mut all: Vec<f64>) -> Self {
        all.sort_by(f64::total_cmp);
        Self(all)
    }

    pub(super) fn median(&self) -> f64 {
        let n = self.0.len();
        let at = |i: usize| self.0.get(i).copied().unwrap_or_default();
        f64::midpoint(at(n.saturating_sub(1) / 2), at(n / 2))
    }
}

impl Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.0.first();
        let last = self.0.last();
        let (Some(first), Some(last)) = (first, last) else { return f.write_str("-") };
        write!(f, "{:.2} ({first:.2} to {last:.2})", self.median())
    }
}

/// Formats the results as a Markdown table of medians, with ranges in brackets.
pub(super) fn table(measured: &[(&Row, Vec<Round>)]) -> String {
    let mut out =
        String::from("| workload | result | baseline | ratio to baseline |\n|---|---|---|---|\n");
    for (row, rounds) in measured {
        let (ratio, absolute) = columns(rounds);
        // Writing to a String cannot fail.
        let _ = writeln!(out, "| {} | {absolute} | {} | {ratio} |", row.name, row.baseline);
    }
    out
}

/// Returns the relative and the absolute result of a row. All its rounds are of one kind.
fn columns(rounds: &[Round]) -> (String, String) {
    let median = |samples: Vec<f64>| Spread::of(samples).median();
    let rates: Vec<_> = rounds.iter().filter_map(Round::rate).collect();
    if !rates.is_empty() {
        let ratio = Spread::of(rates.iter().map(|rate| rate.broker / rate.baseline).collect());
        let absolute = median(rates.iter().map(|rate| rate.broker).collect());
        return (ratio.to_string(), format!("{absolute:.0}/s"));
    }
    let latencies: Vec<_> = rounds.iter().filter_map(Round::latency).collect();
    if !latencies.is_empty() {
        let times50 = Spread::of(latencies.iter().map(|of| of.p50 / of.baseline_p50).collect());
        let times99 = Spread::of(latencies.iter().map(|of| of.p99 / of.baseline_p99).collect());
        let p50 = median(latencies.iter().map(|of| of.p50).collect());
        let p99 = median(latencies.iter().map(|of| of.p99).collect());
        return (format!("p50 {times50}, p99 {times99}"), format!("{p50:.0} µs, {p99:.0} µs"));
    }
    let memory: Vec<_> = rounds.iter().filter_map(Round::memory).collect();
    if !memory.is_empty() {
        let resident = median(memory.iter().map(|of| of.resident / 1e6).collect());
        let files = median(memory.iter().map(|of| of.file_backed / 1e6).collect());
        let absolute = format!("{resident:.1} MB, {files:.1} MB of it file-backed");
        return (String::from("-"), absolute);
    }
    (String::new(), String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_shows_median_then_range() {
        let rounds: Vec<_> =
            [3.0, 1.0, 2.0, 8.0].map(|broker| Round::Rate(Rate { broker, baseline: 4.0 })).into();
        assert_eq!(columns(&rounds).0, "0.62 (0.25 to 2.00)");
    }
}
