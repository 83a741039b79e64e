//! Passes lease renewals from Raft to the node, and the node's health reports to Raft.
//!
//! This has a thread of its own. On the main runtime it would wait behind work on all queues, and
//! the lapse of the lease would then cause more such work.

use crate::clock::Clock;
use leveret_cluster::RaftConsensus;
use leveret_cluster::transport::Transport;
use leveret_engine::Timestamp;
use leveret_node::Node;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::info;

/// How often health reports are exchanged. A renewal wakes the thread at once.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The least time between two log lines about late renewals, in milliseconds.
const LATE_LOG_INTERVAL_MS: u64 = 10_000;

/// The handle of the thread. Dropping it stops the thread.
pub(super) struct LeaseRelay {
    /// The time of the latest renewal. The thread ends once this is dropped.
    renewed_at: Option<watch::Receiver<Timestamp>>,
    thread: Option<JoinHandle<()>>,
}

impl LeaseRelay {
    /// Starts the thread.
    ///
    /// # Panics
    /// If the system has no thread to give, as the runtime does.
    pub(super) fn start(
        node: &Arc<Node>,
        consensus: &Arc<RaftConsensus>,
        transport: Arc<Transport>,
        clock: &Arc<Clock>,
    ) -> Self {
        let node = Arc::clone(node);
        let consensus = Arc::clone(consensus);
        let clock = Arc::clone(clock);
        let (sender, renewed_at) = watch::channel(Timestamp(0));
        let runtime = Handle::current();
        let run = move || {
            let _entered = runtime.enter();
            relay(&node, &consensus, &transport, &clock, &sender);
        };
        let thread = thread::Builder::new().name("leveret-lease".into()).spawn(run);
        let thread = thread.unwrap_or_else(|error| panic!("cannot start a thread: {error}"));
        Self { renewed_at: Some(renewed_at), thread: Some(thread) }
    }

    /// Waits briefly for a renewal since the last call, and returns the time of the latest one.
    pub(super) async fn next_renewal(&mut self) -> Option<Timestamp> {
        let renewed_at = self.renewed_at.as_mut()?;
        let changed = tokio::time::timeout(LEASE_POLL_INTERVAL, renewed_at.changed()).await.ok()?;
        assert!(changed.is_ok(), "the lease thread panicked");
        Some(*renewed_at.borrow_and_update())
    }
}

impl Drop for LeaseRelay {
    fn drop(&mut self) {
        self.renewed_at = None;
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The thread must release the node before the store closes. A panic has been reported.
            let _ = thread.join();
        }
    }
}

fn relay(
    node: &Node,
    consensus: &RaftConsensus,
    transport: &Transport,
    clock: &Clock,
    renewed_at: &watch::Sender<Timestamp>,
) {
    consensus.watch_lease(thread::current());
    let mut last_until = Timestamp(0);
    let mut late_renewals = LateRenewals::default();
    while !renewed_at.is_closed() {
        let until = consensus.lease_until();
        let now = clock.now();
        let round_trip = |peer| Some(transport.link_timing(peer)?.round_trip);
        node.health().note_round_trips(&consensus.status(), round_trip);
        if let Some(partitions) = consensus.report_health(node.health().report(now)) {
            node.health().set_partitions(&partitions, now);
        }
        if until != last_until {
            last_until = until;
            late_renewals.observe(node.liveness().delivers_until(), now);
            node.liveness().extend_lease(until, consensus.long_lease_until(), now);
            renewed_at.send_replace(now);
        }
        thread::park_timeout(LEASE_POLL_INTERVAL);
    }
}

/// Counts and logs the renewals that came after deliveries had to stop.
#[derive(Default)]
struct LateRenewals {
    total: u64,
    logged_at: Timestamp,
}

impl LateRenewals {
    /// Records the renewal of a lease whose deliveries end at `previous`.
    fn observe(&mut self, previous: Timestamp, now: Timestamp) {
        let paused_ms = now.since(previous);
        if previous == Timestamp(0) || paused_ms == 0 {
            return;
        }
        self.total += 1;
        if now.since(self.logged_at) >= LATE_LOG_INTERVAL_MS {
            self.logged_at = now;
            info!(paused_ms, total = self.total, "a late lease renewal has paused deliveries");
        }
    }
}
