//! Connects the node to the peer transport and to the Raft lease.

use super::lease_relay::LeaseRelay;
use crate::clock::Clock;
use crate::net::workers::run_blocking;
use leveret_cluster::RaftConsensus;
use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::transport::{PeerFrameHandler, Transport};
use leveret_cluster::wire::PeerFrame;
use leveret_engine::Timestamp;
use leveret_node::Node;
use std::sync::Arc;
use std::task::Waker;
use tracing::warn;

/// How long a node may be without a lease, in milliseconds, before it closes its client connections
/// so that clients can reconnect to another node. A longer `cluster.node_timeout` overrides it.
const CLOSE_CLIENTS_AFTER_MS: u64 = 10_000;

/// The reply text for those connections.
const NO_MAJORITY_TEXT: &str = "this node cannot reach a majority of its cluster";

/// Runs the node's work after each lease renewal. Closes client connections during a long loss of
/// the majority or a long pause. Runs until it is dropped.
pub(crate) async fn watch_lease(
    node: Arc<Node>,
    consensus: Arc<RaftConsensus>,
    transport: Arc<Transport>,
    clock: Arc<Clock>,
) {
    let mut relay = LeaseRelay::start(&node, &consensus, transport, &clock);
    let mut last_valid_at = clock.now();
    loop {
        if let Some(renewed_at) = relay.next_renewal().await {
            node.liveness().run_lease_work(renewed_at);
        }
        let until = consensus.lease_until();
        let now = clock.now();
        let pause = node.health().pause_reason(now);
        if pause.is_none() {
            // This task may not have run for most of the lease.
            last_valid_at = last_valid_at.max(until.min(now));
        }
        if now.since(last_valid_at) >= CLOSE_CLIENTS_AFTER_MS.max(consensus.node_timeout_ms()) {
            last_valid_at = now;
            if node.connection_count() > 0 {
                let reason = pause.as_deref().unwrap_or(NO_MAJORITY_TEXT);
                warn!("{reason}; closing client connections (see `leveret cluster status`)");
                node.close_all(reason);
            }
        }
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

    fn is_congested(&self) -> bool {
        self.node.is_congested()
    }

    fn is_starting(&self, node: NodeId, asked_at: Timestamp) {
        self.node.liveness().note_starting_peer(node, asked_at);
    }

    fn up(&self, node: NodeId, incarnation: Incarnation) {
        // This visits every queue, and the connection's task must send meanwhile.
        run_blocking(|| self.node.peer_up(node, incarnation, self.clock.now()));
    }

    fn silent(&self, node: NodeId) {
        self.node.peer_silent(node, self.clock.now());
    }

    fn down(&self, node: NodeId) {
        self.node.peer_down(node, self.clock.now());
    }

    fn reads_late(&self, from: NodeId, lag_ms: u64) {
        self.node.liveness().note_own_read_lag(from, lag_ms, self.clock.now());
    }

    fn is_read_late(&self, by: NodeId, lag_ms: u64) {
        self.node.liveness().note_peer_read_lag(by, lag_ms, self.clock.now());
    }
}
