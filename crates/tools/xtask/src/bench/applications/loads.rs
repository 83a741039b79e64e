//! The application loads, as options of `leveret perf`.

use std::fmt::{self, Display};

use anyhow::bail;

/// One row of the comparison.
#[derive(Debug)]
pub(crate) struct Load {
    /// The word that selects it with `--only`.
    key: &'static str,
    pub(super) title: &'static str,
    pub(super) detail: &'static str,
    /// Options of `leveret perf`, separated by spaces.
    pub(super) options: &'static str,
    pub(super) tls: bool,
    pub(super) metric: Metric,
}

/// The result that a load reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Metric {
    /// Messages or round trips per second.
    Throughput,
    /// The 99th percentile in microseconds.
    Latency,
}

impl Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.title, self.detail)
    }
}

const fn load(
    key: &'static str,
    title: &'static str,
    detail: &'static str,
    options: &'static str,
) -> Load {
    Load { key, title, detail, options, tls: false, metric: Metric::Throughput }
}

const LOADS: &[Load] = &[
    load(
        "rpc",
        "RPC by direct reply-to",
        "256 B, 16 callers, 4 servers",
        "--pattern rpc --size 256 -x 16 -y 4",
    ),
    load("rpc-1", "RPC, one at a time", "256 B, 1 caller, 1 server", "--pattern rpc --size 256"),
    load(
        "drain",
        "Draining a queue",
        "256 B, 20 workers, prefetch 1",
        "--size 256 --persistent --properties --prefill 200000 -y 20 --prefetch 1 --ack-every 1",
    ),
    load(
        "work",
        "50 publishers confirming each",
        "1 KiB, 20 workers, prefetch 1",
        "--size 1k --persistent --properties -x 50 --confirms 1 -y 20 --prefetch 1 --ack-every 1",
    ),
    load(
        "quorum",
        "50 publishers, quorum queue",
        "1 KiB, 20 workers, prefetch 10",
        "--size 1k --persistent --properties -x 50 --confirms 1 -y 20 --prefetch 10 --ack-every 1 \
         --queue-args x-queue-type=quorum",
    ),
    load(
        "confirm-1",
        "1 publisher confirming each",
        "1 KiB, 1 worker, prefetch 10",
        "--size 1k --persistent --properties --confirms 1 --prefetch 10 --ack-every 1",
    ),
    load(
        "churn",
        "Connect, declare, publish, close",
        "256 B, 8 clients",
        "--pattern churn --size 256 -x 8",
    ),
    load(
        "get",
        "Publish and basic.get",
        "256 B, 4 clients",
        "--pattern get --size 256 -x 4 --queues 4",
    ),
    load(
        "queues",
        "200 publishers confirming each",
        "1 KiB, 200 queues, prefetch 10",
        "--size 1k --persistent --properties -x 200 --confirms 1 --queues 200 -y 200 \
         --prefetch 10 --ack-every 1",
    ),
    load(
        "large",
        "1 MiB persistent",
        "8 confirms in flight",
        "--size 1M --persistent --properties --confirms 8 --prefetch 10 --ack-every 1",
    ),
    load(
        "topic",
        "Topic routing",
        "256 B, 10 queues, 10,000 keys",
        "--size 256 --properties --topic-keys 1000 --queues 10 -y 10",
    ),
    Load {
        tls: true,
        ..load(
            "tls-rpc",
            "RPC over TLS",
            "256 B, 16 callers, 4 servers",
            "--pattern rpc --size 256 -x 16 -y 4",
        )
    },
    Load {
        tls: true,
        ..load("tls-flood", "16 KiB transient over TLS", "as fast as possible", "--size 16k")
    },
    load("flood-16k", "16 KiB transient", "as fast as possible", "--size 16k"),
    load(
        "confirms",
        "1 KiB persistent",
        "1,000 confirms in flight",
        "--size 1k --persistent --properties --confirms 1000 --prefetch 1000 --ack-every 100",
    ),
    load("flood-16", "16 B transient", "as fast as possible", "--size 16"),
    Load {
        metric: Metric::Latency,
        ..load("p99", "Latency at 5,000/s", "16 B, 99th percentile", "--size 16 --rate 5000")
    },
];

/// Returns the loads with these keys, or all loads if there are no keys.
pub(crate) fn select(keys: &[String]) -> anyhow::Result<Vec<&'static Load>> {
    if let Some(key) = keys.iter().find(|key| LOADS.iter().all(|load| load.key != *key)) {
        let all: Vec<_> = LOADS.iter().map(|load| format!("{:<10} {load}", load.key)).collect();
        bail!("unknown load `{key}`; available:\n  {}", all.join("\n  "));
    }
    let is_selected = |load: &&Load| keys.is_empty() || keys.iter().any(|key| key == load.key);
    Ok(LOADS.iter().filter(is_selected).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_selects_one_load() {
        assert_eq!(select(&[]).unwrap().len(), LOADS.len());
        for load in LOADS {
            assert_eq!(select(&[load.key.to_owned()]).unwrap().len(), 1, "{}", load.key);
        }
        let error = select(&["rpc".to_owned(), "typo".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("`typo`") && error.contains("flood-16k"), "{error}");
    }
}
