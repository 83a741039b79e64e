//! Compares the store with a raw append-and-fsync log on the same disk: `cargo run --release
//! --example store_bench -p leveret-store [DIRECTORY]`.
//!
//! Each group is written and synced. Above 16 MiB the older half of the records is retired, as a
//! node does when messages are consumed quickly. Wall time is the latency seen by one writer; CPU
//! time is the user and system time of the whole process, including RocksDB's threads.
#![allow(
    clippy::print_stdout,
    clippy::expect_used,
    clippy::disallowed_methods,
    reason = "a benchmark"
)]

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use leveret_store::raw_log::{self, Load};
use leveret_store::{
    Batch, Gcn, LATENCY_BOUNDS_MICROS, MessageStore, RocksOptions, RocksStore, StoreId,
};

/// Bytes per message in a record apart from the body: op, positions, properties and routing key.
const OVERHEAD: usize = 60;
const WINDOW_BYTES: usize = 16 << 20;
const TIME: Duration = Duration::from_secs(2);

fn main() {
    let base = std::env::args().nth(1).map_or_else(std::env::temp_dir, PathBuf::from);
    let directory = base.join(format!("leveret-store-bench-{}", std::process::id()));
    std::fs::create_dir_all(&directory).expect("access directory");
    println!(
        "{:>6} {:>6} | {:>9} {:>10} {:>9} {:>8} {:>8} | {:>9} {:>10} | {:>5}",
        "body",
        "group",
        "syncs/s",
        "msg/s",
        "CPU ns",
        "p50 us",
        "p99 us",
        "raw/s",
        "raw msg/s",
        "ratio"
    );
    for body in [16, 1024] {
        for group in [1, 100, 1000] {
            line(&directory, body, group);
        }
    }
    std::fs::remove_dir_all(&directory).expect("file exists");
}

fn line(directory: &Path, body: usize, group: usize) {
    let bytes = (body + OVERHEAD) * group;
    let measured = store(&directory.join(format!("{body}-{group}")), bytes);
    let appends = u32::try_from(measured.groups.clamp(100, 20_000)).expect("bounded");
    let (time, every) = (Duration::MAX, Duration::ZERO);
    let load = Load { append_bytes: bytes, appends, time, every };
    let raw = raw_log::run(&directory.join("raw"), load).expect("disk IO succeeds");
    let per_second = measured.groups as f64 / measured.took.as_secs_f64();
    let raw_per_second = f64::from(appends) / raw.took.as_secs_f64();
    let messages = (measured.groups * group as u64) as f64;
    println!(
        "{body:>6} {group:>6} | {per_second:>9.0} {:>10.0} {:>9.0} {:>8} {:>8} | {raw_per_second:>9.0} {:>10.0} | {:>5.2}",
        per_second * group as f64,
        measured.cpu.as_nanos() as f64 / messages,
        measured.p50,
        measured.p99,
        raw_per_second * group as f64,
        per_second / raw_per_second,
    );
}

struct Measured {
    groups: u64,
    took: Duration,
    cpu: Duration,
    p50: u64,
    p99: u64,
}

fn store(path: &Path, bytes: usize) -> Measured {
    let store = RocksStore::open(path, &RocksOptions::new(StoreId(1))).expect("create store");
    let mut window: VecDeque<Gcn> = VecDeque::new();
    let (cpu, start) = (cpu(), Instant::now());
    let mut groups = 0;
    while start.elapsed() < TIME {
        let is_full = window.len() * bytes > WINDOW_BYTES;
        let retire_upto =
            if is_full { window.drain(..=window.len() / 2).next_back() } else { None };
        // Reserve room for the checksum, as a node does.
        let mut record = Vec::with_capacity(bytes + 8);
        record.resize(bytes, groups as u8);
        let batch = Batch { record, retire_upto, ..Batch::default() };
        window.push_back(store.write(batch).expect("disk IO succeeds"));
        store.sync().expect("disk IO succeeds");
        groups += 1;
    }
    let (took, cpu) = (start.elapsed(), self::cpu() - cpu);
    let syncs = store.figures().sync_micros;
    let quantile = |fraction| syncs.quantile(&LATENCY_BOUNDS_MICROS, fraction).unwrap_or(u64::MAX);
    Measured { groups, took, cpu, p50: quantile(0.5), p99: quantile(0.99) }
}

/// Returns the user and system time of this process, read from `/proc` in ticks of 10 ms.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let fields: Vec<&str> = stat.rsplit(") ").next().expect("fields").split(' ').collect();
    let ticks = |at: usize| fields[at].parse::<u64>().expect("a number");
    Duration::from_millis((ticks(11) + ticks(12)) * 10)
}
