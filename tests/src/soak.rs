//! The soak test: a seeded mix of applications runs against real brokers under a memory cap, while
//! a monitor checks memory, disk, logs and progress. `cargo xtask soak` runs it.
//!
//! A run has three phases. Under load, every application repeats its step. At rest, the
//! applications keep a few messages and the disk must shrink to its bound. Finally they read those
//! messages back.

mod applications;
mod checks;
mod context;
mod latency;
mod ledger;
mod monitor;
mod options;
mod publisher;
mod report;
mod run_queue;
mod shared;
mod supervisor;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tokio::signal::unix::{SignalKind, signal};

use crate::node::{Node, SECRET, cluster_with};
use monitor::Monitor;
pub use options::Options;
use report::Report;
use shared::{Phase, Shared};
use supervisor::Supervisor;

/// Runs the soak test and returns whether it found no violation.
///
/// It takes over the process's panic hook, SIGINT and SIGTERM, so a process calls it only once.
#[must_use]
pub fn run(options: &Options) -> bool {
    let report = Arc::new(Report::new());
    report.note(&format!("soak {options}"));
    report_panics(Arc::clone(&report));
    let shared = Arc::new(Shared::new(options.clone(), Arc::clone(&report)));
    if let Err(error) = abort_on_signal(Arc::clone(&shared)) {
        report.violation("harness", &format!("cannot handle signals: {error}"));
    }
    if let Ok(nodes) = catch_unwind(|| start_nodes(options)) {
        let mut monitor = Monitor::new(nodes, Arc::clone(&shared));
        // The panic hook reports a failure, and the brokers are stopped in either case.
        let _ = catch_unwind(AssertUnwindSafe(|| run_phases(&shared, &mut monitor)));
        shared.enter(Phase::Aborted);
        monitor.stop_brokers();
    }
    report.conclude(&options.to_string())
}

fn run_phases(shared: &Arc<Shared>, monitor: &mut Monitor) {
    context::define_mirroring(&monitor.targets());
    shared.start_load();
    latency::start_probes(shared);
    let supervisors: Vec<Supervisor> = applications::selected(&shared.options)
        .map(|entry| Supervisor::start(entry, shared, monitor.targets()))
        .collect();
    monitor.watch(supervisors);
    monitor.run_load();
    shared.enter(Phase::Rest);
    monitor.run_rest();
    shared.enter(Phase::Finish);
    monitor.run_finish();
    monitor.summarise();
}

fn start_nodes(options: &Options) -> Vec<Node> {
    let settings = [
        ("LEVERET_RESOURCES_TOTAL_MEMORY_AVAILABLE_OVERRIDE_VALUE", options.memory.to_string()),
        // The ledgers allow for no failover, so a busy machine must not cause one.
        ("LEVERET_CLUSTER_NODE_TIMEOUT", "60000".to_owned()),
    ];
    let nodes = match options.nodes {
        1 => Node::with(1, SECRET, &settings).map(|node| vec![node]),
        _ => cluster_with(&settings),
    };
    nodes.unwrap_or_else(|| panic!("the soak test starts its own brokers: unset LEVERET_TEST_AMQP"))
}

/// Turns every panic into a violation, because the test client panics on an unexpected event.
fn report_panics(report: Arc<Report>) {
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let text = panic.payload_as_str().unwrap_or("panic");
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        report.violation(thread.name().unwrap_or("harness"), &format!("{text} ({place})"));
    }));
}

/// Ends the run on SIGINT or SIGTERM, so that the brokers are stopped and their data is removed.
fn abort_on_signal(shared: Arc<Shared>) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let (mut interrupt, mut terminate) = {
        let _entered = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    std::thread::spawn(move || {
        runtime.block_on(futures_lite::future::or(interrupt.recv(), terminate.recv()));
        shared.report.violation("harness", "interrupted by a signal");
        shared.enter(Phase::Aborted);
    });
    Ok(())
}
