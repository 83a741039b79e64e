//! Connects the node to the peer transport and to the Raft lease.

use crate::clock::Clock;
use leveret_cluster::RaftConsensus;
use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::transport::PeerFrameHandler;
use leveret_cluster::wire::PeerFrame;
use leveret_engine::Timestamp;
use leveret_node::Node;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

/// How often the node's lease is updated; a small fraction of the lease duration.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a node may be without a lease, in milliseconds, before it closes its client connections
/// so that clients can reconnect to another node. A longer `cluster.node_timeout` overrides it.
const CLOSE_CLIENTS_AFTER_MS: u64 = 10_000;

/// The reply text for those connections.
const NO_MAJORITY_TEXT: &str = "this node cannot reach a majority of its cluster";

/// Passes lease renewals to the node and its health reports to Raft. Closes client connections
/// during a long loss of the majority or a long pause. Runs until it is dropped.
pub(crate) async fn watch_lease(node: Arc<Node>, consensus: Arc<RaftConsensus>, clock: Arc<Clock>) {
    let mut last_until = Timestamp(0);
    let mut last_valid_at = clock.now();
    loop {
        let (until, now) = (consensus.lease_until(), clock.now());
        if until != last_until {
            last_until = until;
            node.set_lease(until, now);
        }
        if let Some(partitions) = consensus.report_health(node.health().report(now)) {
            node.health().set_partitions(&partitions, now);
        }
        let pause = node.health().pause_reason(now);
        if now < until && pause.is_none() {
            last_valid_at = now;
        } else if now.since(last_valid_at)
            >= CLOSE_CLIENTS_AFTER_MS.max(consensus.node_timeout_ms())
        {
            last_valid_at = now;
            if node.connection_count() > 0 {
                let reason = pause.as_deref().unwrap_or(NO_MAJORITY_TEXT);
                warn!("{reason}; closing client connections (see `leveret cluster status`)");
                node.close_all(reason);
            }
        }
        tokio::time::sleep(LEASE_POLL_INTERVAL).await;
    }
}

/// Adapts the node to the peer transport's callbacks.
pub(crate) struct PeerHandler {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
}

impl PeerFrameHandler for PeerHandler {
    fn take_for(
        &self,
        waker: &Waker,
        has_room: &dyn Fn(NodeId) -> bool,
    ) -> Vec<(NodeId, PeerFrame)> {
        let frames = self.node.take_peer_frames(waker, has_room);
        self.node.resume_senders(self.clock.now());
        frames
    }

    fn frame(&self, from: NodeId, frame: PeerFrame) {
        self.node.receive_peer_frame(from, frame, self.clock.now());
    }

    fn up(&self, node: NodeId, incarnation: Incarnation) {
        self.node.peer_up(node, incarnation, self.clock.now());
    }

    fn silent(&self, node: NodeId) {
        self.node.peer_silent(node, self.clock.now());
    }

    fn down(&self, node: NodeId) {
        self.node.peer_down(node, self.clock.now());
    }
}
