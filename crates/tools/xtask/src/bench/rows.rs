//! The benchmark table: each row is a `leveret perf` workload and its baseline.

/// One row of the table.
pub(super) struct Row {
    /// The group that selects this row on the command line.
    pub(super) group: &'static str,
    /// The row's label.
    pub(super) name: &'static str,
    /// The measurement.
    pub(super) work: Work,
    /// The baseline's label.
    pub(super) baseline: &'static str,
}

/// Options of `leveret perf`, separated by spaces.
pub(super) type Load = &'static str;

/// A workload and the result field that is reported.
pub(super) enum Work {
    /// The rate of `load` relative to the baseline's.
    Rate { load: Load, per_second: &'static str, baseline: Baseline },
    /// The median and 99th percentile latency of `load` relative to the baseline's.
    Latency { load: Load, field: &'static str, baseline: Baseline },
    /// Fills a queue and measures the rate at which it drains, then does the same with `baseline`.
    Drain { fill: Load, baseline: Load, messages: u64 },
    /// The broker's memory with this many idle connections.
    Idle { connections: u32 },
}

/// The reference that a result is compared with.
pub(super) enum Baseline {
    /// The same load on the null relay.
    Relay,
    /// Another load on the same broker.
    Broker(Load),
    /// The same bytes appended to a file and fsynced.
    RawLog(Load),
    /// The same load on the broker that `--against` names.
    OtherBroker,
}

/// Fields of the output of `leveret perf --json`.
pub(super) const SENT: &str = "sent_per_second";
const RECEIVED: &str = "received_per_second";
const CONFIRMED: &str = "confirmed_per_second";
const LATENCY: &str = "latency_us";
const CONFIRM_LATENCY: &str = "confirm_latency_us";

const fn relayed(name: &'static str, load: Load) -> Row {
    let work = Work::Rate { load, per_second: RECEIVED, baseline: Baseline::Relay };
    Row { group: "transient", name, work, baseline: "null relay" }
}

const fn confirmed(name: &'static str, load: Load, raw: Load) -> Row {
    let baseline = Baseline::RawLog(raw);
    let work = Work::Rate { load, per_second: CONFIRMED, baseline };
    Row { group: "persistent", name, work, baseline: "raw log" }
}

const fn versus_transient(
    name: &'static str,
    load: Load,
    per_second: &'static str,
    transient: Load,
) -> Row {
    let work = Work::Rate { load, per_second, baseline: Baseline::Broker(transient) };
    Row { group: "persistent", name, work, baseline: "transient" }
}

const fn versus_plain(name: &'static str, load: Load) -> Row {
    let baseline = Baseline::Broker("--size 128");
    let work = Work::Rate { load, per_second: RECEIVED, baseline };
    Row { group: "shapes", name, work, baseline: "one producer, queue and consumer" }
}

const fn compared(name: &'static str, load: Load, per_second: &'static str) -> Row {
    let work = Work::Rate { load, per_second, baseline: Baseline::OtherBroker };
    Row { group: COMPARE, name, work, baseline: "other broker" }
}

/// The group of rows that need `--against`.
pub(super) const COMPARE: &str = "compare";

/// All rows.
pub(super) const ROWS: &[Row] = &[
    relayed("16 B, auto-ack", "--size 16"),
    relayed("1 KiB, auto-ack", "--size 1k"),
    relayed("16 KiB, auto-ack", "--size 16k"),
    Row {
        group: "transient",
        name: "16 B, manual ack, prefetch 1,000, ack every 100",
        work: Work::Rate {
            load: "--size 16 --prefetch 1000 --ack-every 100",
            per_second: RECEIVED,
            baseline: Baseline::Broker("--size 16"),
        },
        baseline: "auto-ack",
    },
    Row {
        group: "latency",
        name: "latency at 5,000/s",
        work: Work::Latency {
            load: "--size 16 --rate 5000",
            field: LATENCY,
            baseline: Baseline::Relay,
        },
        baseline: "null relay",
    },
    Row {
        group: "memory",
        name: "1,000 idle connections",
        work: Work::Idle { connections: 1000 },
        baseline: "-",
    },
    versus_plain(
        "128 B, 4 producers, queues and consumers",
        "--size 128 --producers 4 --queues 4 --consumers 4",
    ),
    versus_plain(
        "128 B, fanout to 10 queues with a consumer each",
        "--size 128 --fanout 10 --consumers 10",
    ),
    versus_plain("128 B, a queue with priorities", "--size 128 --queue-args x-max-priority=5"),
    versus_plain(
        "128 B, a stream with 10 consumers that ack every 100",
        "--size 128 --durable --queue-args x-queue-type=stream --consumers 10 --prefetch 1000 --ack-every 100",
    ),
    confirmed(
        "1 KiB, 1,000 confirms in flight, no consumer",
        "--size 1k --persistent --durable --confirms 1000 --consumers 0",
        "--size 1k --confirms 1000",
    ),
    confirmed(
        "1 KiB, 1,000 confirms in flight, ack every 100",
        "--size 1k --persistent --durable --confirms 1000 --ack-every 100",
        "--size 1k --confirms 1000",
    ),
    confirmed(
        "1 KiB, 100 confirms in flight, ack every 100",
        "--size 1k --persistent --durable --confirms 100 --ack-every 100",
        "--size 1k --confirms 100",
    ),
    Row {
        group: "persistent",
        name: "1 KiB, confirm latency with 1 in flight",
        work: Work::Latency {
            load: "--size 1k --persistent --durable --confirms 1 --ack-every 100",
            field: CONFIRM_LATENCY,
            baseline: Baseline::RawLog("--size 1k --confirms 1"),
        },
        baseline: "raw log",
    },
    versus_transient(
        "16 B, no confirm, no consumer",
        "--size 16 --persistent --durable --consumers 0",
        SENT,
        "--size 16 --durable --consumers 0",
    ),
    Row {
        group: "persistent",
        name: "16 B, draining 10 million",
        work: Work::Drain {
            fill: "--size 16 --persistent --durable",
            baseline: "--size 16 --durable",
            messages: 10_000_000,
        },
        baseline: "transient",
    },
    versus_transient(
        "16 B, no confirm, auto-ack",
        "--size 16 --persistent --durable",
        RECEIVED,
        "--size 16 --durable",
    ),
    versus_transient(
        "1 KiB, no confirm, auto-ack",
        "--size 1k --persistent --durable",
        RECEIVED,
        "--size 1k --durable",
    ),
    Row {
        group: "persistent",
        name: "1 KiB, confirm latency at 1,000/s",
        work: Work::Latency {
            load: "--size 1k --persistent --durable --rate 1000 --confirms 1000",
            field: CONFIRM_LATENCY,
            baseline: Baseline::RawLog("--size 1k --confirms 1 --rate 1000"),
        },
        baseline: "raw log",
    },
    compared("16 B, transient", "--size 16 --durable", RECEIVED),
    compared("1 KiB, transient", "--size 1k --durable", RECEIVED),
    compared(
        "1 KiB, persistent, 1,000 confirms in flight, ack every 100",
        "--size 1k --persistent --durable --confirms 1000 --prefetch 1000 --ack-every 100",
        CONFIRMED,
    ),
];

impl Row {
    /// Whether one of the words is this row's group or, if it names no group, part of its name.
    pub(super) fn is_selected(&self, words: &[String]) -> bool {
        let is_group = |word: &str| ROWS.iter().any(|row| row.group == word);
        let selects = |word: &String| {
            if is_group(word) { self.group == word } else { self.name.contains(word.as_str()) }
        };
        words.is_empty() || words.iter().any(selects)
    }

    /// Whether the workload writes to disk.
    pub(super) fn is_stored(&self) -> bool {
        self.group == "persistent"
    }
}
