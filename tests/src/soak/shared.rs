//! The state that the monitor and the application threads share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use super::latency::Latencies;
use super::options::Options;
use super::report::Report;
use crate::Deadline;

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Load,
    Rest,
    Finish,
    /// The run is over, and nothing more is checked.
    Aborted,
}

/// The shared state of a run.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: Options,
    pub(super) report: Arc<Report>,
    pub(super) latencies: Latencies,
    /// The body bytes that all ledgers have outstanding.
    pub(super) live_bytes: Arc<AtomicU64>,
    load_end: OnceLock<Deadline>,
    phase: Mutex<Phase>,
    phase_changed: Condvar,
}

impl Shared {
    pub(super) fn new(options: Options, report: Arc<Report>) -> Self {
        Self {
            options,
            report,
            latencies: Latencies::default(),
            live_bytes: Arc::default(),
            load_end: OnceLock::new(),
            phase: Mutex::new(Phase::Load),
            phase_changed: Condvar::new(),
        }
    }

    /// Starts the clock of the load phase.
    pub(super) fn start_load(&self) {
        let duration = Duration::from_secs(self.options.seconds.into());
        self.load_end.get_or_init(|| Deadline::after(duration));
    }

    /// Returns the remaining time of the load phase.
    pub(super) fn load_left(&self) -> Duration {
        self.load_end.get().map_or(Duration::ZERO, Deadline::left)
    }

    pub(super) fn phase(&self) -> Phase {
        *self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances to `phase`, unless the run is already past it.
    pub(super) fn enter(&self, phase: Phase) {
        let mut current = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        *current = phase.max(*current);
        self.phase_changed.notify_all();
    }

    /// Waits at most `limit` for the run to reach `phase`, and returns whether it has.
    pub(super) fn wait_for(&self, phase: Phase, limit: Duration) -> bool {
        let current = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.phase_changed.wait_timeout_while(current, limit, |now| *now < phase);
        *waited.unwrap_or_else(PoisonError::into_inner).0 >= phase
    }
}
