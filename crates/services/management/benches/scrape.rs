//! Measures Prometheus scrapes of a broker with 10,000 queues.
//!
//! Run with `cargo bench -p leveret-management`. A per-object scrape must take less than 500 ms.
//! The broker is the fake from the unit tests, so the result covers collecting and encoding, but
//! not contention on queue locks or the network.

#![expect(clippy::print_stdout, reason = "the measurements are the output")]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]
#![allow(clippy::unwrap_used, reason = "a benchmark may panic on failure")]

#[path = "../src/testing.rs"]
#[expect(dead_code, reason = "the unit tests use the rest")]
mod testing;

use testing::Fake;
// `testing` imports these names from the crate root.
use leveret_management::{Client, Management, PasswordHasher, Samples, admin};
use std::time::Instant;

const QUEUES: u64 = 10_000;
const ROUNDS: usize = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let fake = Fake::new();
    for n in 0..QUEUES {
        let name = format!("orders.region-{n:05}");
        let reply = fake.call("PUT", &format!("/api/queues/%2F/{name}"), None).await;
        assert!(reply.status.is_success(), "{}", reply.body);
        fake.fill(&name, n * 37, n * 1009);
    }
    let peak_before = peak_memory_kb();
    println!("{QUEUES} queues, median of {ROUNDS} scrapes");
    for path in ["/metrics", "/metrics/detailed?family=queue_coarse_metrics", "/metrics/per-object"]
    {
        let mut times = Vec::new();
        let (mut series, mut bytes) = (0, 0);
        for _ in 0..ROUNDS {
            let start = Instant::now();
            let text = fake.scrape(path).await;
            times.push(start.elapsed());
            series = text.lines().filter(|line| !line.starts_with('#')).count();
            bytes = text.len();
        }
        times.sort();
        let (ms, mb) = (times[ROUNDS / 2].as_secs_f64() * 1e3, bytes as f64 / 1e6);
        println!("{path:<46} {ms:>7.1} ms {series:>7} series {mb:>5.1} MB");
    }
    if let Some((before, after)) = peak_before.zip(peak_memory_kb()) {
        println!("peak memory grew by {} MB", (after - before) / 1000);
    }
}

/// Returns the peak resident set size of this process, or `None` on systems other than Linux.
fn peak_memory_kb() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.split_whitespace().next()?.parse().ok()
}
