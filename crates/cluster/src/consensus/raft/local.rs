//! The state that this process reports about itself to its peers: the speed of its Raft log, its
//! health, and the feature levels that it allows.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use leveret_model::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;

use crate::consensus::encoding::Batch;
use crate::ids::Incarnation;
use crate::legacy::raft::StoredChange;
use crate::liveness::{HealthReport, Partitions};
use crate::metadata::{ClusterCommand, FeatureLevel};
use crate::wire::LevelReport;

/// The commit delay from which a leader looks for a successor, in milliseconds.
pub(super) const SLOW_MS: u64 = 150;

/// How long all writes must have been slow before the leader blames its disk.
const SLOW_DISK_AFTER: Duration = Duration::from_secs(5);

/// The speed of the writes to the Raft log.
#[derive(Default)]
pub(super) struct WriteTimes {
    pub(super) last_ms: u64,
    /// The start of the current series of slow writes.
    slow_since: Option<Instant>,
    /// Whether that series has lasted for [`SLOW_DISK_AFTER`].
    is_lasting: bool,
}

impl WriteTimes {
    pub(super) fn note(&mut self, started: Instant, took: Duration) {
        self.last_ms = took.as_millis() as u64;
        self.slow_since = (self.last_ms >= SLOW_MS).then(|| self.slow_since.unwrap_or(started));
        self.is_lasting = self.slow_since.is_some_and(|since| started - since >= SLOW_DISK_AFTER);
    }

    pub(super) fn lasting_ms(&self) -> u64 {
        if self.is_lasting { self.last_ms } else { 0 }
    }
}

/// The latest report of this node, and the latest response of a Raft leader.
#[derive(Default)]
pub(super) struct LocalHealth {
    /// `None` until the node exchanges frames.
    pub(super) report: Mutex<Option<HealthReport>>,
    pub(super) partitions: Mutex<Option<Partitions>>,
    /// The latest response that came directly from a leader, and when. Relayed ones are not passed
    /// on again, so none outlives its leader.
    pub(super) direct: Mutex<Option<(Partitions, Timestamp)>>,
    pub(super) resigned_at: Mutex<Option<Timestamp>>,
}

impl LocalHealth {
    /// Sets the report to send, and takes the response that has arrived since the last call.
    pub(super) fn exchange(&self, report: HealthReport) -> Option<Partitions> {
        *self.report.lock() = Some(report);
        self.partitions.lock().take()
    }
}

/// This process's state for raising the feature level.
pub(super) struct LocalLevel {
    /// The operator's limit.
    max: AtomicU8,
    /// Set once this process has registered.
    incarnation: OnceLock<Incarnation>,
    /// Held exclusively while the level is being raised, and shared while a join or registration is
    /// appended.
    gate: RwLock<()>,
}

impl Default for LocalLevel {
    fn default() -> Self {
        Self { max: AtomicU8::new(u8::MAX), incarnation: OnceLock::new(), gate: RwLock::new(()) }
    }
}

impl LocalLevel {
    pub(super) fn set_max(&self, max: FeatureLevel) {
        self.max.store(max.0, Ordering::Release);
    }

    pub(super) fn register(&self, incarnation: Incarnation) {
        let is_first = self.incarnation.set(incarnation).is_ok();
        assert!(is_first, "a process registers once");
    }

    pub(super) fn report(&self) -> LevelReport {
        LevelReport {
            incarnation: self.incarnation.get().copied().unwrap_or_default(),
            supported: FeatureLevel::SUPPORTED,
            max: FeatureLevel(self.max.load(Ordering::Acquire)),
        }
    }

    /// Returns the entry that takes a new Raft log to the highest allowed level, unless that is 0.
    pub(super) fn first_entry(&self) -> Option<StoredChange> {
        let level = allowed_by(self.report());
        let raise = ClusterCommand::RaiseFeatureLevel { level, members: Vec::new() };
        (level > FeatureLevel::V0).then_some(StoredChange::Cluster(raise))
    }

    /// Blocks joins and registrations while the guard is held.
    pub(super) async fn block_arrivals(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Waits while the level is being raised, if `batch` adds or registers a node. Hold the guard
    /// until it is appended.
    pub(super) async fn admit(&self, batch: &Batch) -> Option<RwLockReadGuard<'_, ()>> {
        if batch.adds_or_registers_node() { Some(self.gate.read().await) } else { None }
    }
}

/// Returns the highest level that both this build and the reporting process allow.
pub(super) fn allowed_by(report: LevelReport) -> FeatureLevel {
    report.supported.min(report.max).min(FeatureLevel::SUPPORTED)
}
