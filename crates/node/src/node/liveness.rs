//! The entry points of [`Node`] for its lease, and for the delays that must not count as failures.

use leveret_cluster::ids::NodeId;
use leveret_cluster::replication::{Awaited, Backlog};
use leveret_engine::Timestamp;

use super::Node;

impl Node {
    /// Extends the lease after an answered heartbeat. Until `until`, this node may serve clients
    /// and deliver from replicated queues. Also runs the cluster's periodic work.
    pub fn set_lease(&self, until: Timestamp, now: Timestamp) {
        self.extend_lease(until, now);
        self.run_lease_work(now);
    }

    /// The first half of [`Node::set_lease`]. It visits no queue, so it is brief on any node.
    #[doc(hidden)]
    pub fn extend_lease(&self, until: Timestamp, now: Timestamp) {
        self.applier.transient().renew_transients(until, now);
        let previous = self.state.set_lease(until, now);
        self.replicas.watch_lease();
        self.replicas.note_renewal(previous, now);
    }

    /// The second half of [`Node::set_lease`], which may visit every queue. It needs current
    /// metadata, so `now` is the time of the latest extension. One call serves several of them, and
    /// further ones may be made meanwhile.
    #[doc(hidden)]
    pub fn run_lease_work(&self, now: Timestamp) {
        self.applier.convert_due(now);
        self.cluster_events.publish_due_events(now);
        self.auth.admission().review_limits();
        self.origin.failover().apply_timeouts(now);
        self.leader.roll_call().review_roll_calls(now);
        self.leader.sweep().run_if_due(now);
        self.resume_senders(now);
        self.deletions.retry_deletions(now);
        self.applier.recent().expire(now);
        self.replicas.room().review_all(now);
        self.replicas.resume_deliveries(now);
    }

    /// Reports that a peer's frames wait at least `lag_ms` until this node handles them. Any of its
    /// acks may be among them.
    #[doc(hidden)]
    pub fn note_own_read_lag(&self, from: NodeId, lag_ms: u64, now: Timestamp) {
        self.note_delay(from, Awaited::Fsync, lag_ms, now);
    }

    /// Reports that this node's frames wait at least `lag_ms` until a peer handles them.
    #[doc(hidden)]
    pub fn note_peer_read_lag(&self, peer: NodeId, lag_ms: u64, now: Timestamp) {
        self.note_delay(peer, Awaited::Receipt, lag_ms, now);
    }

    fn note_delay(&self, peer: NodeId, awaited: Awaited, delay_ms: u64, now: Timestamp) {
        let mut seen = Backlog::default();
        seen.note(awaited, delay_ms, now);
        self.state.peers().note_backlog(peer, &seen);
    }
}
