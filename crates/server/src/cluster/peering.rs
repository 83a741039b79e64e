//! Connects the node to the peer transport and to the Raft lease.

use crate::clock::Clock;
use leveret_cluster::RaftConsensus;
use leveret_cluster::ids::{Incarnation, NodeId};
use leveret_cluster::transport::FrameHandler;
use leveret_cluster::wire::Frame;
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

/// Passes lease renewals to the node, and closes client connections during a long loss of the
/// majority, such as in a network partition. Runs until it is dropped.
pub(crate) async fn watch_lease(node: Arc<Node>, consensus: Arc<RaftConsensus>, clock: Arc<Clock>) {
    let mut last_until = Timestamp(0);
    let mut last_valid_at = clock.now();
    loop {
        let (until, now) = (consensus.lease_until(), clock.now());
        if until != last_until {
            last_until = until;
            node.set_lease(until, now);
        }
        if now < until {
            last_valid_at = now;
        } else if now.since(last_valid_at)
            >= CLOSE_CLIENTS_AFTER_MS.max(consensus.node_timeout_ms())
        {
            last_valid_at = now;
            if node.connection_count() > 0 {
                warn!(
                    "cannot reach a majority of the cluster; closing client connections (see `leveret cluster status`)"
                );
                node.close_all(NO_MAJORITY_TEXT);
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

impl FrameHandler for PeerHandler {
    fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.take_for(waker, &|_| true)
    }

    fn take_for(&self, waker: &Waker, has_room: &dyn Fn(NodeId) -> bool) -> Vec<(NodeId, Frame)> {
        let frames = self.node.take_frames_for(waker, has_room);
        self.node.resume_senders(self.clock.now());
        frames
    }

    fn frame(&self, from: NodeId, frame: Frame) {
        self.node.receive_frame(from, frame, self.clock.now());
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
