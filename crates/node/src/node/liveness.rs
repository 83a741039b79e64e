//! A node's lease, and the delays that must not count as failures.

use leveret_cluster::ids::NodeId;
use leveret_cluster::liveness::delivery_end;
use leveret_cluster::metadata::FeatureLevel;
use leveret_cluster::replication::{Awaited, Backlog};
use leveret_engine::Timestamp;

use super::Node;

/// The part of a node that the server's lease thread and peer connections drive.
#[derive(Clone, Copy)]
pub struct Liveness<'a> {
    pub(super) node: &'a Node,
}

impl Liveness<'_> {
    /// The first half of [`Node::set_lease`]. It visits no queue, so it is brief on any node.
    /// `long_until` is the end of the latest long lease.
    pub fn extend_lease(self, until: Timestamp, long_until: Timestamp, now: Timestamp) {
        // Below level 3, a successor waits for the whole lease.
        let delivers_until = if self.node.state.peers().feature_level() < FeatureLevel::V3 {
            until
        } else {
            long_until.clamp(delivery_end(until), until)
        };
        self.node.applier.transient().renew_transients(until, now);
        let previous = self.node.state.set_lease(until, delivers_until, now);
        self.node.replicas.watch_lease();
        self.node.replicas.note_renewal(previous, now);
    }

    /// Returns when deliveries must stop.
    #[must_use]
    pub fn delivers_until(self) -> Timestamp {
        self.node.state.lease().delivers_until()
    }

    /// Returns whether input that is read now may have waited for a pause or a late lease renewal.
    #[must_use]
    pub fn is_late(self, now: Timestamp) -> bool {
        self.node.state.is_late(now)
    }

    /// Returns how often this node may have missed other clients' work, by a fence or a lapse of
    /// its lease.
    #[must_use]
    pub fn n_interruptions(self) -> u64 {
        self.node.state.n_interruptions()
    }

    /// The second half of [`Node::set_lease`], which may visit every queue. It needs current
    /// metadata, so `now` is the time of the latest extension. One call serves several of them, and
    /// further ones may be made meanwhile.
    pub fn run_lease_work(self, now: Timestamp) {
        self.node.applier.convert_due(now);
        self.declare_schedule_queues(now);
        self.node.cluster_events.publish_due_events(now);
        self.node.auth.admission().review_limits();
        self.node.origin.failover().apply_timeouts(now);
        if self.node.memory().is_short() {
            self.node.origin.failover().rewind_paused_readers(now);
        }
        self.node.leader.roll_call().review_roll_calls(now);
        self.node.leader.sweep().run_if_due(now);
        self.node.resume_senders(now);
        self.node.deletions.retry_deletions(now);
        self.node.applier.recent().expire(now);
        self.node.replicas.room().review_all(now);
        self.node.replicas.resume_deliveries(now);
    }

    /// Gives topics the schedule queues that they lack. This is part of the lease's work, so only a
    /// standalone broker calls it: after its start, and when its feature level has risen.
    pub fn declare_schedule_queues(self, now: Timestamp) {
        self.node.applier.schedule_queues().declare_missing(now);
    }

    /// Reports that a dial at `asked_at` has found a peer that exchanges no frames yet.
    pub fn note_starting_peer(self, peer: NodeId, asked_at: Timestamp) {
        self.node.applier.transient().note_starting(peer, asked_at);
    }

    /// Reports that a peer's frames wait at least `lag_ms` until this node handles them. Any of its
    /// acks may be among them.
    pub fn note_own_read_lag(self, from: NodeId, lag_ms: u64, now: Timestamp) {
        self.note_delay(from, Awaited::Fsync, lag_ms, now);
    }

    /// Reports that this node's frames wait at least `lag_ms` until a peer handles them.
    pub fn note_peer_read_lag(self, peer: NodeId, lag_ms: u64, now: Timestamp) {
        self.note_delay(peer, Awaited::Receipt, lag_ms, now);
    }

    fn note_delay(self, peer: NodeId, awaited: Awaited, delay_ms: u64, now: Timestamp) {
        let mut seen = Backlog::default();
        seen.note(awaited, delay_ms, now);
        self.node.state.peers().note_backlog(peer, &seen);
    }
}
