//! Owns the brokers during a run: samples their memory, disk and logs, prints the progress, and
//! stops them.

use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::checks::{DiskBound, LogCheck, MemoryCheck, disk_bound_at_rest};
use super::options::MIB;
use super::report::Report;
use super::run_queue::RunQueue;
use super::shared::{Phase, Shared};
use super::supervisor::Supervisor;
use crate::node::Node;
use crate::{Deadline, Memory, Stopwatch, Target};

/// The pause between two samples.
const TICK: Duration = Duration::from_secs(1);

/// The time at rest within which the disk must shrink to its bound: the broker's minute, and as
/// much again for a busy machine.
const REST_LIMIT: Duration = Duration::from_secs(120);

/// The longest run, in seconds, that prints its progress every 10 s instead of every minute.
const SHORT_RUN_SECONDS: u32 = 600;

/// The observer of a run.
#[derive(Debug)]
pub(super) struct Monitor {
    shared: Arc<Shared>,
    nodes: Vec<Watched>,
    applications: Vec<Supervisor>,
    disk_bound: DiskBound,
    clock: Stopwatch,
    next_line: Duration,
}

/// A node and its measurements.
#[derive(Debug)]
struct Watched {
    node: Node,
    memory: Memory,
    memory_check: MemoryCheck,
    log_check: LogCheck,
    run_queue: RunQueue,
    anonymous_bytes: u64,
    disk_bytes: u64,
    peak_disk_bytes: u64,
    disk_exceeded: bool,
}

impl Monitor {
    pub(super) fn new(nodes: Vec<Node>, shared: Arc<Shared>) -> Self {
        let nodes = nodes.into_iter().map(|node| Watched::new(node, shared.options.memory));
        Self {
            nodes: nodes.collect(),
            shared,
            applications: Vec::new(),
            disk_bound: DiskBound::default(),
            clock: Stopwatch::start(),
            next_line: Duration::from_secs(10),
        }
    }

    /// Returns the nodes' addresses.
    pub(super) fn targets(&self) -> Vec<Target> {
        let brokers = self.nodes.iter().map(|watched| watched.node.broker());
        brokers.map(|it| Target { amqp: it.amqp(), management: it.management() }).collect()
    }

    /// Starts checking the progress of `applications`.
    pub(super) fn watch(&mut self, applications: Vec<Supervisor>) {
        self.applications = applications;
    }

    /// Samples until the load's time is up.
    pub(super) fn run_load(&mut self) {
        self.sample_until(|monitor| monitor.shared.load_left().is_zero());
    }

    /// Waits until the applications rest, and then until every disk is within its bound.
    pub(super) fn run_rest(&mut self) {
        self.sample_until(|monitor| monitor.applications.iter().all(Supervisor::is_quiet));
        let (clock, deadline) = (Stopwatch::start(), Deadline::after(REST_LIMIT));
        let live_bytes = self.live_bytes();
        let bound = disk_bound_at_rest(live_bytes);
        let fits = |monitor: &Self| monitor.nodes.iter().all(|node| node.disk_bytes <= bound);
        if !self.sample_until(|monitor| fits(monitor) || deadline.is_over()) {
            return;
        }
        let text = format!(
            "{} MiB on disk after {} s at rest, for {} MiB of messages; the bound is {} MiB",
            self.per_node(|node| node.disk_bytes),
            clock.elapsed().as_secs(),
            live_bytes / MIB,
            bound / MIB
        );
        match fits(self) {
            true => self.shared.report.note(&text),
            false => self.shared.report.violation("disk", &format!("L2: {text}")),
        }
    }

    /// Waits until the applications have read their last messages.
    pub(super) fn run_finish(&mut self) {
        if !self.sample_until(|monitor| monitor.applications.iter().all(Supervisor::is_over)) {
            return;
        }
        for application in self.applications.iter().filter(|it| it.n_messages() == 0) {
            self.shared.report.violation(application.name, "L1: no message was delivered");
        }
    }

    /// Prints the figures of the whole run.
    pub(super) fn summarise(&self) {
        let Shared { report, latencies, options, .. } = &*self.shared;
        let counts = self.applications.iter().map(|it| format!("{} {}", it.name, it.n_messages()));
        report.note(&format!("deliveries: {}", counts.collect::<Vec<_>>().join(", ")));
        report.note(&format!(
            "peak memory {} MiB of {} MiB, peak disk {} MiB",
            self.per_node(|node| node.memory_check.peak_bytes()),
            options.memory / MIB,
            self.per_node(|node| node.peak_disk_bytes)
        ));
        report.note(&format!("bystander round trip: {}", latencies.bystander.summary()));
        report.note(&format!("machine's scheduling delay: {}", latencies.scheduling.summary()));
        report.note(&format!("machine's fsync time: {}", latencies.fsync.summary()));
        report.note(&format!("run queue wait per second: {}", latencies.run_queue.summary()));
    }

    /// Kills the brokers and removes their data. Their logs are kept if the run failed.
    pub(super) fn stop_brokers(mut self) {
        let report = &self.shared.report;
        self.nodes.iter_mut().for_each(|watched| watched.check_log(report));
        report.close();
        if report.has_violations() {
            let dir = std::env::temp_dir().join(format!("leveret-soak-{}", std::process::id()));
            match self.save_logs(&dir) {
                Ok(()) => report.note(&format!("the brokers' logs are in {}", dir.display())),
                Err(error) => report.note(&format!("cannot write to {}: {error}", dir.display())),
            }
        }
        for Watched { mut node, .. } in self.nodes {
            // Dropping a broker that has exited panics, and the exit is already reported.
            let _ = catch_unwind(AssertUnwindSafe(move || node.is_alive().then(|| node.kill())));
        }
    }

    fn save_logs(&self, dir: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        self.nodes.iter().try_for_each(|Watched { node, .. }| {
            std::fs::write(dir.join(format!("node-{}.log", node.number)), node.broker().log())
        })
    }

    /// Samples until `done` holds. Returns `false` if the run was aborted instead.
    fn sample_until(&mut self, done: impl Fn(&Self) -> bool) -> bool {
        while !self.shared.wait_for(Phase::Aborted, TICK) {
            self.sample();
            if done(self) {
                return true;
            }
        }
        false
    }

    fn sample(&mut self) {
        let (now, report) = (self.clock.elapsed(), &self.shared.report);
        let disk_bound = self.disk_bound.update(now, self.live_bytes());
        for watched in &mut self.nodes {
            watched.check_log(report);
            if !watched.node.is_alive() {
                report.violation(&watched.source("process"), "the broker has exited");
                return self.shared.enter(Phase::Aborted);
            }
            watched.check_memory(report, now);
            watched.check_disk(report, disk_bound);
            self.shared.latencies.run_queue.record(watched.run_queue.longest_wait());
        }
        for application in &mut self.applications {
            if let Err(error) = application.check_progress(now) {
                report.violation(application.name, &error.to_string());
            }
        }
        if now >= self.next_line {
            let seconds = if self.shared.options.seconds > SHORT_RUN_SECONDS { 60 } else { 10 };
            self.next_line += Duration::from_secs(seconds);
            self.print_progress();
        }
    }

    fn print_progress(&self) {
        let latencies = &self.shared.latencies;
        self.shared.report.note(&format!(
            "{:?}: {} deliveries; MiB: live {}, memory {}, disk {}; \
             max ms: bystander {}, scheduling {}, fsync {}, run queue {}",
            self.shared.phase(),
            self.applications.iter().map(Supervisor::n_messages).sum::<u64>(),
            self.live_bytes() / MIB,
            self.per_node(|node| node.anonymous_bytes),
            self.per_node(|node| node.disk_bytes),
            latencies.bystander.take_recent_max_ms(),
            latencies.scheduling.take_recent_max_ms(),
            latencies.fsync.take_recent_max_ms(),
            latencies.run_queue.take_recent_max_ms(),
        ));
    }

    fn live_bytes(&self) -> u64 {
        self.shared.live_bytes.load(Ordering::Relaxed)
    }

    /// Formats a size of each node in MiB.
    fn per_node(&self, bytes: impl Fn(&Watched) -> u64) -> String {
        self.nodes.iter().map(|node| (bytes(node) / MIB).to_string()).collect::<Vec<_>>().join("/")
    }
}

impl Watched {
    fn new(node: Node, cap_bytes: u64) -> Self {
        let memory = node.broker().memory().unwrap_or_else(|| panic!("the broker is external"));
        Self {
            run_queue: RunQueue::new(memory.pid()),
            memory,
            node,
            memory_check: MemoryCheck::new(cap_bytes),
            log_check: LogCheck::default(),
            anonymous_bytes: 0,
            disk_bytes: 0,
            peak_disk_bytes: 0,
            disk_exceeded: false,
        }
    }

    fn check_log(&mut self, report: &Report) {
        let log = self.node.broker().log();
        for line in self.log_check.check(&log) {
            report.violation(&self.source("log"), line);
        }
    }

    fn check_memory(&mut self, report: &Report, now: Duration) {
        self.anonymous_bytes = self.memory.anonymous_kib() * 1024;
        let peak_bytes = (self.memory.base_kib() + self.memory.peak_growth_kib()) * 1024;
        let peak = self.memory_check.check_peak(peak_bytes);
        let watermark = self.memory_check.check_watermark(now, self.anonymous_bytes);
        for error in [peak, watermark].into_iter().filter_map(Result::err) {
            report.violation(&self.source("memory"), &error.to_string());
        }
    }

    fn check_disk(&mut self, report: &Report, bound_bytes: u64) {
        self.disk_bytes = disk_usage(&self.node.data());
        self.peak_disk_bytes = self.peak_disk_bytes.max(self.disk_bytes);
        let was_exceeded =
            std::mem::replace(&mut self.disk_exceeded, self.disk_bytes > bound_bytes);
        if self.disk_exceeded && !was_exceeded {
            let (used, bound) = (self.disk_bytes / MIB, bound_bytes / MIB);
            let text = format!("{used} MiB on disk, above the bound under load of {bound} MiB");
            report.violation(&self.source("disk"), &text);
        }
    }

    fn source(&self, subject: &str) -> String {
        format!("node {} {subject}", self.node.number)
    }
}

/// Returns the bytes allocated below `dir`. Files that disappear meanwhile count as empty.
fn disk_usage(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}
