//! `leveret perf --raw-log`: measures appends with fdatasync, the upper bound for confirmed
//! persistent messages.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use leveret_store::raw_log::{self, Load};
use serde::Serialize;

use super::error::PerfError;
use super::options::PerfArgs;

/// Messages per append if `--confirms` is not given.
const IN_FLIGHT: u32 = 1000;

/// The default `--duration`.
const DURATION: Duration = Duration::from_secs(10);

/// The file grows to this size, like a queue without consumers, before a new one is started. A
/// short-lived file would be cheaper, because the kernel reuses its page cache.
const FILE_BYTES: u64 = 4 << 30;

/// The results. The fields are the keys of `--json`.
#[derive(Debug, Serialize)]
struct Summary {
    size_bytes: usize,
    in_flight: u32,
    measured_seconds: f64,
    messages: u64,
    messages_per_second: f64,
    bytes_per_second: f64,
    sync_us: SyncTimes,
}

#[derive(Debug, Serialize)]
struct SyncTimes {
    p50: f64,
    p99: f64,
    max: f64,
}

/// Appends messages of `--size` bytes to a file in `dir`, `--confirms` per fdatasync, and prints
/// the results.
#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
pub(super) fn run(dir: &Path, args: &PerfArgs) -> Result<(), PerfError> {
    let in_flight = if args.confirms > 0 { args.confirms } else { IN_FLIGHT };
    let limit = args.duration.unwrap_or(DURATION);
    let every = args.rate.map_or(0.0, |rate| f64::from(in_flight) / rate);
    let every = Duration::try_from_secs_f64(every).map_or(limit, |every| every.min(limit));
    let append_bytes = args.size * in_flight as usize;
    let appends = u32::try_from(FILE_BYTES / append_bytes.max(1) as u64).unwrap_or(u32::MAX).max(1);
    let file = dir.join(format!("leveret-raw-log-{}", std::process::id()));
    let mut took = Duration::ZERO;
    let mut each = Vec::new();
    let start = Instant::now();
    while let Some(time) = limit.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        let slice = raw_log::run(&file, Load { append_bytes, appends, time, every })
            .map_err(|error| PerfError::RawLog { dir: dir.to_owned(), error })?;
        took += slice.took;
        each.extend(slice.each);
    }
    each.sort_unstable();
    print_summary(&Summary::new(args.size, in_flight, took, &each), args.json)?;
    Ok(())
}

impl Summary {
    /// Computes the results. `each` holds the durations of the appends, sorted.
    fn new(size: usize, in_flight: u32, took: Duration, each: &[Duration]) -> Self {
        let at = |part: f64| {
            let index = ((each.len() as f64 * part) as usize).min(each.len().saturating_sub(1));
            each.get(index).map_or(0.0, |time| time.as_secs_f64() * 1e6)
        };
        let messages = each.len() as u64 * u64::from(in_flight);
        let seconds = took.as_secs_f64();
        let per_second = messages as f64 / seconds;
        Self {
            size_bytes: size,
            in_flight,
            measured_seconds: seconds,
            messages,
            messages_per_second: per_second,
            bytes_per_second: per_second * size as f64,
            sync_us: SyncTimes { p50: at(0.5), p99: at(0.99), max: at(1.0) },
        }
    }
}

fn print_summary(summary: &Summary, json: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if json {
        serde_json::to_writer(&mut out, summary)?;
        return writeln!(out);
    }
    let Summary { size_bytes, in_flight, measured_seconds, sync_us, .. } = summary;
    writeln!(out, "load        {in_flight} x {size_bytes} bytes appended with each fdatasync")?;
    writeln!(out, "measured    {measured_seconds:.1} s")?;
    writeln!(
        out,
        "raw log     {:.0} msg/s   {:.1} MB/s",
        summary.messages_per_second,
        summary.bytes_per_second / 1e6
    )?;
    writeln!(
        out,
        "append+sync p50 {:.0} µs   p99 {:.0} µs   max {:.0} µs",
        sync_us.p50, sync_us.p99, sync_us.max
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_computed_from_append_times() {
        let each: Vec<_> = (1..=100).map(Duration::from_micros).collect();
        let summary = Summary::new(10, 7, Duration::from_secs(2), &each);
        assert_eq!(summary.messages, 700);
        assert!((summary.bytes_per_second - 3500.0).abs() < 1e-6);
        assert!((summary.sync_us.p50 - 51.0).abs() < 1e-6, "{summary:?}");
        assert!((summary.sync_us.max - 100.0).abs() < 1e-6, "{summary:?}");
    }
}
