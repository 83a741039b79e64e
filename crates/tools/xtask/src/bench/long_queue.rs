//! The `long-queue` benchmark: memory, recovery time and disk use of a queue far larger than the
//! broker's message memory. It needs about 12 GB of free disk space.

use std::time::{Duration, Instant};

use anyhow::ensure;

use super::runner::{Runner, number};
use crate::broker::Broker;
use crate::process;

const MESSAGES: u64 = 10_000_000;

/// The messages that are consumed after the restart; the remainder is purged.
const DRAINED: u64 = 4_000_000;

/// Time for the store to reclaim the purged messages' space.
const RECLAIM_TIME: Duration = Duration::from_mins(1);

const QUEUE: [&str; 6] = ["--queue", "long", "--durable", "--keep", "--duration", "1800s"];

pub(super) fn run(runner: &Runner) -> anyhow::Result<()> {
    let broker = runner.fresh_broker()?;
    let fill = "--consumers 0 --size 1k --persistent --confirms 1000";
    let report = perf(runner, &broker, fill, MESSAGES)?;
    println!(
        "publish: {:.0}/s, confirm latency p50 {:.1} ms, p99 {:.1} ms, peak memory {:.0} MB",
        number(&report, &["confirmed_per_second"])?,
        number(&report, &["confirm_latency_us", "p50"])? / 1e3,
        number(&report, &["confirm_latency_us", "p99"])? / 1e3,
        broker.memory("VmHWM")? / 1e6,
    );
    println!("data directory: {} MB", disk_mb(runner)?);

    // Dropping the broker kills it with SIGKILL.
    drop(broker);
    let started = Instant::now();
    let broker = Broker::start_program(&runner.program, &runner.dir)?;
    perf(runner, &broker, "--producers 0 --prefetch 1 --ack-every 1", 1)?;
    println!("first delivery after kill -9: {:.1} s", started.elapsed().as_secs_f64());

    let report = perf(runner, &broker, "--producers 0 --prefetch 1000 --ack-every 100", DRAINED)?;
    ensure!(number(&report, &["received"])? >= DRAINED as f64, "messages are missing: {report}");
    println!(
        "consume {DRAINED}: {:.0}/s, peak memory {:.0} MB",
        number(&report, &["received_per_second"])?,
        broker.memory("VmHWM")? / 1e6,
    );

    let started = Instant::now();
    let mut purge = process::command(&runner.program);
    process::show(purge.env("LEVERET_DATA_DIR", runner.data_dir()).args([
        "ctl",
        "purge_queue",
        "long",
    ]))?;
    println!("purge of the remainder: {} ms", started.elapsed().as_millis());
    std::thread::sleep(RECLAIM_TIME);
    println!("data directory after {} s: {} MB", RECLAIM_TIME.as_secs(), disk_mb(runner)?);
    drop(broker);
    std::fs::remove_dir_all(runner.data_dir()).map_err(Into::into)
}

fn perf(
    runner: &Runner,
    broker: &Broker,
    load: &str,
    messages: u64,
) -> anyhow::Result<serde_json::Value> {
    let load: Vec<_> = load.split(' ').chain(QUEUE).collect();
    runner.perf(&load, &["--uri", &broker.address().uri(), "--messages", &messages.to_string()])
}

fn disk_mb(runner: &Runner) -> anyhow::Result<u64> {
    Ok(process::disk_usage_kib(&runner.data_dir(), &[])? * 1024 / 1_000_000)
}
