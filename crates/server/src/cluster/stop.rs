//! Graceful stop of a cluster node. It hands over queue and Raft leadership and fences itself, so
//! that its peers do not have to wait for a failure timeout.

use crate::clock::Clock;
use leveret_cluster::ids::NodeId;
use leveret_cluster::metadata::{ClusterCommand, NodeState};
use leveret_cluster::{MetaConsensus as _, RaftConsensus};
use leveret_node::{Membership, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::warn;

/// How long each step may take to commit. It needs milliseconds, and never commits without a
/// majority.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the Raft leadership transfer may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The steps of a graceful stop.
pub(crate) struct GracefulStop {
    pub(crate) me: Membership,
    pub(crate) node: Arc<Node>,
    pub(crate) consensus: Arc<RaftConsensus>,
    pub(crate) clock: Arc<Clock>,
}

impl GracefulStop {
    /// Drains the node: in-sync replicas on other nodes take over the queues that it leads.
    pub(crate) async fn drain(&self) {
        self.decide(ClusterCommand::Drain { node: self.me.node }).await;
    }

    /// Transfers Raft leadership to another voter, which avoids an election timeout.
    pub(crate) async fn transfer_raft_leadership(&self) {
        let me = self.me.node;
        let status = self.consensus.status();
        if status.leader != Some(me) {
            return;
        }
        let next = self.node.with_metadata(|metadata| {
            let is_up =
                |id: &NodeId| metadata.node(*id).is_some_and(|it| it.state == NodeState::Up);
            status.voters.into_iter().find(|id| *id != me && is_up(id))
        });
        let Some(next) = next else { return };
        self.consensus.transfer_leader(next);
        let handed_over = async {
            while self.consensus.status().leader.is_none_or(|leader| leader == me) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(TRANSFER_TIMEOUT, handed_over).await.is_err() {
            warn!("Raft leadership transfer timed out; the other nodes will elect a leader");
        }
    }

    /// Fences this node after it has stopped serving clients, so that confirms do not wait for its
    /// replicas.
    pub(crate) async fn fence(&self) {
        let Membership { node, incarnation } = self.me;
        self.decide(ClusterCommand::Fence { node, incarnation, lease_over: true }).await;
    }

    async fn decide(&self, command: ClusterCommand) {
        let me = self.me.node;
        let is_needed = self.node.with_metadata(|metadata| {
            let mut peers = metadata.nodes().filter(|(id, _)| *id != me);
            // When all nodes stop together, their replicas stay in sync for the next start.
            metadata.is_live(me) && peers.any(|(_, other)| other.state == NodeState::Up)
        });
        if !is_needed {
            return;
        }
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |decided| {
            // The receiver may have timed out.
            let _ = sender.send(decided);
        });
        self.consensus.decide(command, self.clock.now(), done);
        if !matches!(tokio::time::timeout(COMMIT_TIMEOUT, receiver).await, Ok(Ok(Ok(_)))) {
            warn!(
                "cannot announce the shutdown to the cluster; the other nodes will detect it by timeout"
            );
        }
    }
}
