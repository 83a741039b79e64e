//! The node, as the connections to other nodes know it.

use crate::clock::Clock;
use leveret_cluster::RaftConsensus;
use leveret_cluster::replication::wire::Frame;
use leveret_cluster::replication::{Incarnation, NodeId};
use leveret_cluster::transport::Frames;
use leveret_engine::Timestamp;
use leveret_node::Node;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tracing::warn;

/// How often the node learns until when it may deliver: a small part of what a lease lasts.
const LEASE_EVERY: Duration = Duration::from_millis(100);

/// How long a node hears nothing from a majority before its clients are sent away, in milliseconds: others may serve them.
/// A longer `cluster.node_timeout` takes its place.
const CLIENTS_GO_AFTER_MS: u64 = 10_000;

/// What they are told.
const CLIENTS_GO_TEXT: &str = "this node does not reach a majority of its cluster";

/// Tells the node until when it may serve clients. Runs until it is dropped.
pub(crate) async fn lease(node: Arc<Node>, consensus: Arc<RaftConsensus>, clock: Arc<Clock>) {
    let mut told = Timestamp(0);
    let mut current_at = clock.now();
    loop {
        let (until, now) = (consensus.lease_until(), clock.now());
        if until != told {
            told = until;
            node.set_lease(until, now);
        }
        if now < until {
            current_at = now;
        } else if now.since(current_at) >= CLIENTS_GO_AFTER_MS.max(consensus.node_timeout_ms()) {
            current_at = now;
            if node.connection_count() > 0 {
                warn!(
                    "no majority of the cluster is heard of: clients are sent away, see `leveret cluster status`"
                );
                node.close_all(CLIENTS_GO_TEXT);
            }
        }
        tokio::time::sleep(LEASE_EVERY).await;
    }
}

/// A node and the clock of the process.
pub(crate) struct Peering {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<Clock>,
}

impl Frames for Peering {
    fn take(&self, waker: &Waker) -> Vec<(NodeId, Frame)> {
        self.take_for(waker, &|_| true)
    }

    fn take_for(&self, waker: &Waker, has_room: &dyn Fn(NodeId) -> bool) -> Vec<(NodeId, Frame)> {
        let frames = self.node.take_frames_for(waker, has_room);
        self.node.resume_senders(self.clock.now());
        frames
    }

    fn frame(&self, from: NodeId, frame: Frame) {
        self.node.frame(from, frame, self.clock.now());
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
