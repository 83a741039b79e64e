//! `leveret perf`: a load generator for any AMQP 0-9-1 broker, also over AMQP 1.0, and two
//! baselines to compare its results with.
//!
//! [`run`] executes the command described by [`PerfArgs`]. Start reading at `session`, which spawns
//! the `producer` and `consumer` threads, or the clients of `round_trip`, and aggregates their
//! counters. `relay` (a server without queues) is the baseline for the network, and `raw_log` for
//! the disk.
//!
//! The load generator shares only the codec and the socket options with the broker.

#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a load generator measures real time")]

mod amqp10;
mod broker_cpu;
mod consumer;
mod error;
mod idle;
mod latency;
mod measure;
mod options;
mod order;
mod producer;
mod raw_log;
mod relay;
mod report;
mod round_trip;
mod scan;
mod session;
mod shared;
mod stream;
mod template;
mod topology;
mod window;

use std::fs;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use leveret_client::escape;

pub use self::error::PerfError;
pub use self::options::PerfArgs;
use self::options::{Protocol, RunPlan};

/// Runs the load test, the null relay or the disk test, and prints the results.
///
/// # Errors
/// Fails if the options are invalid, the broker is unreachable or closes a connection, or the
/// listen address or the directory is unusable.
pub fn run(args: &PerfArgs) -> Result<(), PerfError> {
    if args.protocol == Protocol::Amqp10 && (args.null_relay.is_some() || args.raw_log.is_some()) {
        let text = "--null-relay and --raw-log cannot be used with --protocol amqp10";
        return Err(PerfError::Options(text.to_owned()));
    }
    if let Some(address) = args.null_relay {
        return relay::serve(address, args.duration);
    }
    if let Some(dir) = &args.raw_log {
        return raw_log::run(dir, args);
    }
    let plan = RunPlan::new(args)?;
    let json = plan.json;
    minimize_timer_slack();
    let interrupt = Arc::new(AtomicBool::new(false));
    handle_ctrl_c(&interrupt);
    let summary = session::run(plan, &interrupt, &mut io::stderr())?;
    // The summary quotes the broker.
    let text = if json {
        format!("{}\n", escape::json(&serde_json::to_string(&summary).unwrap_or_default()))
    } else {
        escape::lines(&summary.to_string()).into_owned()
    };
    // A closed pipe is not an error.
    let _ = io::stdout().write_all(text.as_bytes());
    Ok(())
}

/// Minimises the Linux timer slack, which otherwise delays wake-ups by up to 50 µs. New threads
/// inherit the setting. A failure shows up as send lag in the summary.
fn minimize_timer_slack() {
    let _ = fs::write("/proc/self/timerslack_ns", "1");
}

/// Installs the Ctrl-C handler. The first signal stops the run gracefully, so that its queues are
/// deleted; the second exits the process.
fn handle_ctrl_c(interrupt: &Arc<AtomicBool>) {
    let interrupt = interrupt.clone();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            while tokio::signal::ctrl_c().await.is_ok() {
                if interrupt.swap(true, Relaxed) {
                    std::process::exit(130);
                }
            }
        });
    });
}

#[cfg(test)]
mod tests;
